//! Requests under rate limits cause at most 100 log entries per second, whatever clients send.
//!
//! Operators' changes, accounts, idempotency keys and cache purges may cause more, and a fault can delay
//! commits so that they arrive together. So plans with one of those are not checked, and others only before
//! their first fault. Source: `docs/internals/over-limit.md`, the pace of the log.

use config::quota::Limit;
use state::perfect_bucket::{CLOCK_ERROR_PPM, PerfectBucket};

use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::revision::Revision;

/// The burst covers the 25 entries that may run ahead, the 32 in flight, and the nodes' registrations.
const PACE: Limit = Limit { tokens: 102, per_ns: 1_000 * MS_NS, burst: 90 };

pub struct LogPace {
    is_exempt: bool,
    /// Present while entries are checked.
    allowed: Option<PerfectBucket>,
    last_index: u64,
}

impl LogPace {
    pub fn new(plan: &Plan) -> Self {
        let may_exceed = |revision: &Revision| {
            revision.has_accounts()
                || !revision.document.cached_upstreams().is_empty()
                || revision.document.routes.iter().any(|route| route.idempotency_keys.is_some())
        };
        Self { is_exempt: plan.setup.gateway.iter().any(may_exceed), allowed: None, last_index: 0 }
    }
}

impl Invariant for LogPace {
    fn name(&self) -> &'static str {
        "log-pace"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::TrafficBegan if !self.is_exempt => {
                self.allowed = Some(PerfectBucket::full(PACE, CLOCK_ERROR_PPM));
            }
            Event::FaultBegan(_) => self.allowed = None,
            Event::Applied { index, .. } if *index > self.last_index => {
                self.last_index = *index;
                if self.allowed.as_mut().is_some_and(|allowed| !allowed.admit(at, 1)) {
                    return Err(format!("entry {index} exceeds the pace of 100 log entries per second"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(every_ms: u64) -> Verdict {
        let mut pace = LogPace { is_exempt: false, allowed: None, last_index: 0 };
        pace.observe(0, &Event::TrafficBegan)?;
        for index in 1..1_000 {
            for host in 1..=3 {
                let applied = Event::Applied { host, index, term: 1, digest: 0, given: 0 };
                pace.observe(index * every_ms * MS_NS, &applied)?;
            }
        }
        Ok(())
    }

    #[test]
    fn more_than_a_hundred_entries_per_second_are_detected() {
        assert_eq!(check(10), Ok(()));
        assert!(check(8).is_err());
    }
}
