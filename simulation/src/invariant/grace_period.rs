//! A node without a quorum accepts credentials for no longer than its view lease and the route's
//! `serve_stale_for`, whatever restarts and wall clocks do. Source: `docs/operate/quorum-loss.md`.

use std::collections::BTreeMap;

use config::route::Access;

use super::clock_drift::exceeds_drift_bound;
use super::{Invariant, Verdict};
use crate::history::event::{Event, Request};
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::revision::Revision;

/// This long after a node has lost its majority, its view lease has expired.
pub const LEASE_EXPIRED_NS: TrueNs = 5_500 * MS_NS;

pub struct GracePeriod {
    gateway: Vec<Revision>,
    exceeds_drift_bound: bool,
    /// Since when each node has reached no majority.
    alone_since: BTreeMap<HostNumber, TrueNs>,
    /// Requests that were sent after the grace period, with the start of their node's outage.
    late: BTreeMap<RequestNumber, TrueNs>,
    counts: Counts,
}

impl GracePeriod {
    pub fn new(plan: &Plan) -> Self {
        Self {
            gateway: plan.setup.gateway.clone(),
            exceeds_drift_bound: exceeds_drift_bound(plan),
            alone_since: BTreeMap::new(),
            late: BTreeMap::new(),
            counts: Counts::new(),
        }
    }

    /// The longest of all revisions. `None` if the request may need no credentials.
    fn grace_ns(&self, request: &Request) -> Option<u128> {
        let mut longest = 0;
        for route in self.gateway.iter().filter_map(|revision| revision.takes(&request.route)) {
            if route.access == Access::Public {
                return None;
            }
            longest = route.access.serve_stale_for().as_nanos().max(longest);
        }
        Some(longest)
    }

    fn request_sent(&mut self, at: TrueNs, request: &Request) {
        let Some(&since) = self.alone_since.get(&request.node) else { return };
        let Some(grace_ns) = self.grace_ns(request) else { return };

        // The thousandth covers clock drift.
        if u128::from(at - since) > u128::from(LEASE_EXPIRED_NS) + grace_ns + grace_ns / 1_000 {
            self.late.insert(request.number, since);
            *self.counts.entry("requests after a grace period".to_owned()).or_default() +=
                u64::from(grace_ns > 0);
        }
    }
}

impl Invariant for GracePeriod {
    fn name(&self) -> &'static str {
        "grace-period"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::Majority { host, reached: false } if !self.exceeds_drift_bound => {
                self.alone_since.insert(*host, at);
            }
            Event::Majority { host, reached: true } => {
                self.alone_since.remove(host);
            }
            Event::RequestSent(request) => self.request_sent(at, request),
            Event::Arrived { number, node, .. } => {
                if let Some(since) = self.late.get(number)
                    && self.alone_since.get(node) == Some(since)
                {
                    return Err(format!(
                        "node {node} forwarded request {number} after {:.3} s without a majority",
                        (at - since) as f64 / 1e9
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        self.counts.clone()
    }
}
