//! A 429 needs a recent ledger: that of a leader, or the node's replica while the node has a permit. 503
//! means that no decision was possible.
//!
//! A node without a majority cannot renew its permit, which lasts 5 s. A leader's rejection expires sooner. A
//! node that has had no majority for longer than that must therefore not respond with 429. The simulated
//! network determines whether it has a majority.
//!
//! A node rejects requests for accounts from its own replica, so those rejections are exempt. So are routes
//! with a local share under `rate_limits: whole`, which [`outage_service`](super::outage_service) checks.
//!
//! The converse is not guaranteed: a request that needs tokens of two contended quotas may stay undecided
//! although there is a leader.

use std::collections::BTreeMap;

use config::quorum_loss::RateLimits;
use config::quota::OnQuorumLoss;

use super::accounts::ACCOUNT_REJECTIONS;
use super::{Invariant, Verdict};
use crate::history::event::{Event, Request, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::revision::Revision;

/// The life of a permit, on the slowest clock of a plan.
const REJECTION_VALID_NS: TrueNs = 7_200 * MS_NS;

#[derive(Default)]
pub struct LeaderRejection {
    gateway: Vec<Revision>,
    sent: BTreeMap<RequestNumber, TrueNs>,
    /// Nodes that reach no majority, and since when.
    alone: BTreeMap<HostNumber, TrueNs>,
    checked: u64,
}

impl LeaderRejection {
    pub fn new(plan: &Plan) -> Self {
        Self { gateway: plan.setup.gateway.clone(), ..Self::default() }
    }
}

fn has_whole_limit(revision: &Revision, request: &Request) -> bool {
    if revision.document.outage_rate_limits() != RateLimits::Whole {
        return false;
    }

    let Some(route) = revision.takes(&request.route) else { return false };
    let mut quotas = route.charges.iter().filter_map(|charge| revision.quota(charge.quota.as_str()));
    quotas.any(|quota| quota.limit.rate().is_some() && quota.on_quorum_loss == OnQuorumLoss::LocalShare)
}

impl Invariant for LeaderRejection {
    fn name(&self) -> &'static str {
        "refusals"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::Majority { host, reached: true } => {
                self.alone.remove(host);
            }
            Event::Majority { host, reached: false } => {
                self.alone.insert(*host, at);
            }
            Event::RequestSent(request) if !self.gateway.iter().any(|it| has_whole_limit(it, request)) => {
                self.sent.insert(request.number, at);
            }
            Event::RequestEnded { number, node, end: RequestEnd::Responded { status, why, .. } } => {
                let Some(sent_at) = self.sent.remove(number) else { return Ok(()) };
                let alone = self.alone.get(node).filter(|since| sent_at > **since + REJECTION_VALID_NS);
                self.checked += u64::from(alone.is_some());

                if let Some(since) = alone
                    && *status == 429
                    && !ACCOUNT_REJECTIONS.contains(&why.as_str())
                {
                    return Err(format!(
                        "request {number} got 429 from node {node}, which has reached no majority since \
                         {:.3} s",
                        *since as f64 / 1e9
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([("responses during quorum loss".to_owned(), self.checked)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{responded, sent};
    use super::*;
    use crate::history::request::Token;

    const S: TrueNs = 1_000 * MS_NS;

    /// A node has no majority from 1 s until `back`, and responds with `status` to a request sent at
    /// `sent_at`.
    fn check(back: TrueNs, sent_at: TrueNs, status: u16) -> Verdict {
        let mut refusals = LeaderRejection::default();
        refusals.observe(S, &Event::Majority { host: 1, reached: false })?;
        if back <= sent_at {
            refusals.observe(back, &Event::Majority { host: 1, reached: true })?;
        }
        refusals.observe(sent_at, &sent(1, Token::Good))?;
        refusals.observe(sent_at + S / 10, &responded(1, status, None))
    }

    #[test]
    fn a_429_without_a_leader_is_detected() {
        assert!(check(20 * S, 9 * S, 429).is_err());
        assert_eq!(check(20 * S, 9 * S, 503), Ok(()));
        assert_eq!(check(20 * S, 3 * S, 429), Ok(()), "a leader may have refused it before");
        assert_eq!(check(7 * S, 9 * S, 429), Ok(()), "it is back");
    }
}
