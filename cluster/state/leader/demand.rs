//! The leader's estimate of each gateway's demand for each key, and the pacing of recalls.
//!
//! The quota bound does not depend on it. A new leader starts empty, and catches up after one batch from each
//! gateway.

mod over_limit;

use std::collections::BTreeMap;
use std::ops::Bound;

use world::MonoNs;

use self::over_limit::OverLimitReport;
pub(crate) use self::over_limit::TopUpTurn;
use crate::ids::{Key, SessionId};

const MS: u64 = 1_000_000;

/// Reported demand counts in full for this long, about the window over which gateways average it. With a
/// longer time, a client that moves between gateways would get too little at its current one.
const FRESH_NS: u64 = 200 * MS;
/// After that, it halves once per this interval.
const HALVED_EVERY_NS: u64 = 200 * MS;
/// It is dropped at this age.
const EXPIRES_NS: u64 = 10_000 * MS;
/// Minimum interval between recalls of one key from one gateway.
const RECALL_EVERY_NS: u64 = 20 * MS;
/// A gateway that ignores recalls for this long counts as dead: it is recalled rarely, and waited for only by
/// the reply that sends a recall. This is longer than a busy gateway needs to finish its current batch and
/// send the next.
const UNANSWERED_MAX_NS: u64 = 300 * MS;
/// How often a dead gateway is recalled.
const RECALL_DEAD_EVERY_NS: u64 = 500 * MS;
/// Keys visited by each [`Demands::prune`].
const PRUNED_KEYS: usize = 64;

/// One gateway's last report for one key.
#[derive(Clone, Copy, Debug, Default)]
struct Report {
    demand_per_ks: u64,
    at: MonoNs,
    recalled_at: Option<MonoNs>,
    /// The first recall since that report.
    unanswered_since: Option<MonoNs>,
    over_limit: OverLimitReport,
}

/// The result of trying to recall tokens from a gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recalled {
    /// Send the recall now.
    Now,
    /// A recall was sent recently.
    Before,
    /// The gateway does not respond and its next recall is not due, or there is no room to track it.
    Dead,
}

/// The last report per key and session. Reports beyond [`Demands::REPORTS_MAX`] are ignored.
#[derive(Debug, Default)]
pub(crate) struct Demands {
    keys: BTreeMap<Key, BTreeMap<SessionId, Report>>,
    /// Entries in all of `keys`.
    reported: usize,
    /// Where pruning resumes.
    next: Option<Key>,
}

impl Demands {
    /// About 150 bytes each.
    pub const REPORTS_MAX: usize = 1 << 17;

    /// Records a session's demand for `key`.
    pub fn record(&mut self, key: Key, session: SessionId, demand_per_ks: u64, now: MonoNs) {
        let is_known = self.keys.get(&key).is_some_and(|sessions| sessions.contains_key(&session));
        if !is_known {
            if self.reported >= Self::REPORTS_MAX {
                return;
            }
            self.reported += 1;
        }

        // The report counts as the response to any recall. The time of that recall is kept, to pace the next
        // one.
        let report = self.keys.entry(key).or_default().entry(session).or_default();
        *report = Report { demand_per_ks, at: now, unanswered_since: None, ..*report };
    }

    /// Drops a session's report for `key`, and with it any unanswered recall.
    pub fn forget(&mut self, key: Key, session: SessionId) {
        let Some(sessions) = self.keys.get_mut(&key) else { return };
        if sessions.remove(&session).is_some() {
            self.reported -= 1;
        }
    }

    /// Demand of all sessions for `key`, per 1000 s.
    pub fn total_per_ks(&self, key: Key, now: MonoNs) -> u64 {
        let sessions = self.keys.get(&key).into_iter().flat_map(BTreeMap::values);
        sessions.fold(0, |sum, reported| sum.saturating_add(reported.decayed(now)))
    }

    /// The age in ns of a session's last report for `key`, and the demand in it.
    pub fn last(&self, key: Key, session: SessionId, now: MonoNs) -> Option<(u64, u64)> {
        let reported = self.keys.get(&key)?.get(&session)?;
        Some((now.since(reported.at), reported.demand_per_ks))
    }

    /// Decides whether to recall the tokens of `key` from `session`.
    pub fn recall(&mut self, key: Key, session: SessionId, now: MonoNs) -> Recalled {
        if self.last(key, session, now).is_none() {
            // The lease was granted by an earlier leader.
            self.record(key, session, 0, now);
        }
        let Some(reported) = self.report_mut(key, session) else {
            // There was no room for the report, so recalls could not be paced.
            return Recalled::Dead;
        };

        let is_dead = reported.unanswered_since.is_some_and(|since| now.since(since) >= UNANSWERED_MAX_NS);
        let interval_ns = if is_dead { RECALL_DEAD_EVERY_NS } else { RECALL_EVERY_NS };
        let is_too_soon = reported.recalled_at.is_some_and(|at| now.since(at) < interval_ns);
        if is_too_soon {
            return if is_dead { Recalled::Dead } else { Recalled::Before };
        }

        reported.recalled_at = Some(now);
        reported.unanswered_since.get_or_insert(now);
        Recalled::Now
    }

    fn report_mut(&mut self, key: Key, session: SessionId) -> Option<&mut Report> {
        self.keys.get_mut(&key)?.get_mut(&session)
    }

    /// Drops expired reports of a few keys. Called once per entry.
    pub fn prune(&mut self, now: MonoNs) {
        let from = self.next.map_or(Bound::Unbounded, Bound::Included);
        let mut remaining = self.keys.range((from, Bound::Unbounded)).map(|(key, _)| *key);
        let visited: Vec<Key> = remaining.by_ref().take(PRUNED_KEYS).collect();
        self.next = remaining.next();

        for key in visited {
            let sessions = self.keys.entry(key).or_default();
            let before = sessions.len();
            sessions.retain(|_, reported| now.since(reported.at) < EXPIRES_NS);
            self.reported -= before - sessions.len();
            if sessions.is_empty() {
                self.keys.remove(&key);
            }
        }
    }
}

impl Report {
    /// The reported demand, halved for each `HALVED_EVERY_NS` that has begun since the report was fresh.
    fn decayed(&self, now: MonoNs) -> u64 {
        let stale_ns = now.since(self.at).saturating_sub(FRESH_NS);
        let halvings = u32::try_from(stale_ns.div_ceil(HALVED_EVERY_NS)).unwrap_or(u32::MAX);
        self.demand_per_ks.checked_shr(halvings).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::LimitId;

    fn key(value: u64) -> Key {
        Key { limit: LimitId(1), tenant: 0, value }
    }
    fn ms(ms: u64) -> MonoNs {
        MonoNs(ms * MS)
    }
    const A: SessionId = SessionId(1);
    const B: SessionId = SessionId(2);

    #[test]
    fn a_silent_gateways_demand_fades() {
        // given two gateways that report at time 0
        let mut demands = Demands::default();
        demands.record(key(1), A, 800, ms(0));
        demands.record(key(1), B, 200, ms(0));
        assert_eq!(demands.total_per_ks(key(1), ms(200)), 1_000);
        // when only one of them keeps reporting
        demands.record(key(1), B, 200, ms(600));
        // then the other's demand decays
        assert_eq!(demands.total_per_ks(key(1), ms(600)), 200 + 200);
        assert_eq!(demands.total_per_ks(key(1), ms(9_000)), 0);
    }

    #[test]
    fn a_gateway_is_recalled_at_most_every_20_ms_and_not_waited_for_once_it_seems_dead() {
        // given a gateway that never responds
        let mut demands = Demands::default();
        // when it is recalled again and again
        let results: Vec<Recalled> = (0..45).map(|i| demands.recall(key(1), A, ms(i * 10))).collect();
        // then every second recall is sent, until it counts as dead
        let now = Recalled::Now;
        let before = Recalled::Before;
        let dead = Recalled::Dead;
        assert_eq!(results[..4], [now, before, now, before]);
        assert_eq!(results[28..], [&[now, before][..], &[dead; 15]].concat());
        // and a report revives it
        demands.record(key(1), A, 1, ms(450));
        assert_eq!(demands.recall(key(1), A, ms(450)), now);
    }

    #[test]
    fn memory_is_bounded_and_old_reports_expire() {
        // given more keys than are remembered
        let mut demands = Demands::default();
        let many = u64::try_from(Demands::REPORTS_MAX).expect("fits") + 10;
        for value in 0..many {
            demands.record(key(value), A, 1, ms(0));
        }
        assert_eq!(demands.reported, Demands::REPORTS_MAX);
        // when they are pruned after all reports have expired
        for _ in 0..=Demands::REPORTS_MAX / PRUNED_KEYS {
            demands.prune(ms(20_000));
        }
        // then nothing is left
        assert_eq!((demands.reported, demands.keys.len()), (0, 0));
    }
}
