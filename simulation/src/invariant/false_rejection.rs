//! No false rejections: a client is not rate-limited while its buckets must still have tokens, however their
//! limits change. A raise adds its tokens at once, and neither a lowering nor a rollback takes more than was
//! spent.
//!
//! Every 429 is [compared with a reference bucket](comparison), within a margin that does not apply after
//! a [pause](pauses). Slow limits have two further rules, which also hold right after a change of the limit, and during any fault.
//!
//! Faults lose leased tokens, so the first rule is conservative. The leader leases
//! ahead of demand only from the upper half of a slow bucket. Whatever is lost, the bucket therefore has its
//! burst, minus half of the largest burst so far, minus what requests have needed. Every request counts
//! twice, and refill is ignored. Source: `docs/internals/limit-changes.md` and
//! `docs/internals/lease-sizing.md`.
//!
//! A limit per minute or hour that has draws and has not changed is checked without that margin: a tenant
//! gets no 429 until it has requested more than its burst, less one draw or cap of approvals for each permit
//! that faults may have let expire.
//!
//! Those two rules do not cover quotas that are not keyed by tenant, routes that a node serves without a valid
//! view, and local shares. Plans with excessive clock drift are not checked at all.

mod comparison;
mod least_level;
mod losses;
mod margin;
mod pauses;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use config::quota::{Limit, OnQuorumLoss};
use config::route::Access;
use state::approvals::approval_cap;
use state::draws::draw_size;
use state::leader::is_prefetched;
use state::rate_shares::share_limit;
use state::times::{TTL_NODE, ns};

use self::comparison::Comparison;
use super::clock_drift::{Slack, exceeds_drift_bound};
use super::leader_failover::{ELSEWHERE, disturbance_ns};
use super::limit_changes::LimitChanges;
use super::{Invariant, Verdict};
use crate::faults::Fault;
use crate::faults::panic_points::QUOTAS;
use crate::history::event::{Event, Request, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::revision::bucket::{Bucket, ExpectedCharge, Requester, expected_charges};

/// A rejection under an older limit may be on its way to a node, which then repeats it for a second.
const REJECTION_LASTS_NS: TrueNs = 2_000 * MS_NS;
/// A limit is slow if a token takes at least this long.
const SLOW_TOKEN_NS: u64 = 1_000 * MS_NS;

pub struct FalseRejection {
    is_checked: bool,
    nodes: u64,
    /// The most permits that may have expired so far.
    expired_permits: u64,
    limits: LimitChanges,
    open: BTreeMap<RequestNumber, (TrueNs, Request)>,
    /// The cost of all requests so far that a bucket may have had to pay for.
    requested: BTreeMap<Bucket, u64>,
    checked: u64,
    checked_after_a_change: u64,
    comparison: Comparison,
    broken_at: Option<TrueNs>,
}

impl FalseRejection {
    pub fn new(plan: &Plan) -> Self {
        Self {
            is_checked: !exceeds_drift_bound(plan),
            nodes: plan.setup.nodes.into(),
            expired_permits: 0,
            limits: LimitChanges::new(plan, Slack::NONE),
            open: BTreeMap::new(),
            requested: BTreeMap::new(),
            checked: 0,
            checked_after_a_change: 0,
            comparison: Comparison::new(plan),
            broken_at: None,
        }
    }

    fn charges(&self, revision: usize, request: &Request) -> Vec<ExpectedCharge<'_>> {
        let revision = &self.limits.gateway()[revision];
        let who = Requester::of(request, self.limits.gateway());
        revision.takes(&request.route).map_or_default(|route| expected_charges(revision, route, &who))
    }

    /// Counts a request for the buckets of every revision, at the highest cost.
    fn count(&mut self, at: TrueNs, request: &Request) {
        let mut costs: BTreeMap<Bucket, u64> = BTreeMap::new();
        for charge in (0..self.limits.gateway().len()).flat_map(|revision| self.charges(revision, request)) {
            let cost = costs.entry(charge.bucket).or_default();
            *cost = charge.cost.max(*cost);
        }
        for (bucket, cost) in &costs {
            *self.requested.entry(bucket.clone()).or_default() += cost;
        }

        self.comparison.sent(at, request, costs);
    }

    /// The most permits that can expire because of an event.
    fn permits_at_risk(&self, event: &Event) -> u64 {
        match event {
            Event::ProcessKilled { .. }
            | Event::ProcessEnded { .. }
            | Event::DiskFailed { .. }
            | Event::Panicked { point: QUOTAS, .. }
            | Event::ProcessPaused { paused: true, .. } => 1,
            // No node has a permit while the cluster forms.
            Event::Majority { reached: false, .. } => u64::from(!self.requested.is_empty()),
            Event::FaultBegan(sentence) => {
                let fault: Fault = sentence.parse().expect("faults round-trip");
                if ELSEWHERE.contains(&fault.kind.name()) {
                    return 0;
                }
                // With a bad network or disk, every node can lose one permit after another.
                self.nodes * (1 + disturbance_ns(&fault) / ns(TTL_NODE))
            }
            _ => 0,
        }
    }

    /// The limits that a bucket has had so far. `None` if it is not checked.
    fn history(&self, bucket: &Bucket) -> Option<Vec<Limit>> {
        // Other buckets also pay for clients that hang up, whose requests are not in the history.
        bucket.tenant()?;
        let limit_in = |revision: usize| bucket.limit(&self.limits.gateway()[revision]);
        let mut limits = vec![limit_in(0)];
        for window in self.limits.revisions().windows() {
            let limit = limit_in(window.revision);
            if limits.last() != Some(&limit) {
                limits.push(limit);
            }
        }
        Some(limits.into_iter().flatten().collect())
    }

    /// The most that a bucket with this history of limits may lack after requests of this cost. `None` if it
    /// is not checked.
    fn lacks_at_most(&self, history: &[Limit], requested: u64) -> Option<u64> {
        if let [limit] = history
            && !is_prefetched(limit)
            && draw_size(limit, 1) > 0
        {
            return Some(requested + self.expired_permits * draw_size(limit, 1).max(approval_cap(limit)));
        }

        let is_slow =
            |limit: &Limit| limit.per_ns / limit.tokens >= SLOW_TOKEN_NS && share_limit(limit, 1).is_none();
        let lost = history.iter().map(|limit| limit.burst).max()?.div_ceil(2);
        history.iter().all(is_slow).then_some(lost + 2 * requested)
    }

    /// If all buckets of a request must have tokens under this revision: whether any of their limits has
    /// changed.
    fn must_admit(&self, number: usize, request: &Request) -> Option<bool> {
        let revision = &self.limits.gateway()[number];
        let access = &revision.takes(&request.route).filter(|route| revision.is_plain_route(route))?.access;
        if *access == Access::Public || access.serve_stale_for() > Duration::ZERO {
            return None;
        }
        let has_tokens = |charge: &ExpectedCharge<'_>| {
            let history = self.history(&charge.bucket)?;
            let lacking = self.lacks_at_most(&history, *self.requested.get(&charge.bucket)?)?;
            let is_enough = charge.bucket.limit(revision)?.burst >= lacking;
            (is_enough && charge.quota.on_quorum_loss != OnQuorumLoss::LocalShare)
                .then_some(history.len() > 1)
        };
        let changed: Option<Vec<bool>> = self.charges(number, request).iter().map(has_tokens).collect();
        changed?.into_iter().max()
    }

    fn check(&mut self, at: TrueNs, number: RequestNumber, end: &RequestEnd) -> Verdict {
        let Some((sent_at, request)) = self.open.remove(&number) else { return Ok(()) };
        let revisions = self.limits.revisions().between(sent_at.saturating_sub(REJECTION_LASTS_NS), at);
        let changed: Option<Vec<bool>> =
            revisions.map(|revision| self.must_admit(revision, &request)).collect();
        let Some(changed) = changed else { return Ok(()) };
        self.checked += 1;
        self.checked_after_a_change += u64::from(changed.contains(&true));
        if matches!(end, RequestEnd::Responded { why, .. } if why == "over-quota") {
            return Err(format!(
                "request {number} of {} on route {} was rejected with 429 by node {}, although its quotas \
                 must have tokens left",
                request.tenant, request.route.route, request.node
            ));
        }
        Ok(())
    }
}

impl Invariant for FalseRejection {
    fn name(&self) -> &'static str {
        "entitled"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        self.limits.observe(at, event);
        self.comparison.observe(at, event);
        self.expired_permits += self.permits_at_risk(event);
        match event {
            Event::RequestSent(request) if self.is_checked => {
                self.count(at, request);
                self.open.insert(request.number, (at, request.clone()));
                Ok(())
            }
            Event::RequestEnded { number, end, .. } => self.check(at, *number, end),
            _ => Ok(()),
        }
    }

    fn end(&mut self) -> Verdict {
        self.comparison.check(&self.limits).map_err(|(at, description)| {
            self.broken_at = Some(at);
            description
        })
    }

    fn broken_at(&self) -> Option<TrueNs> {
        self.broken_at
    }

    fn counts(&self) -> Counts {
        let mut counts = self.comparison.counts();
        counts.extend([
            ("requests entitled to a token".to_owned(), self.checked),
            ("requests entitled to a token after a limit change".to_owned(), self.checked_after_a_change),
        ]);
        counts
    }
}
