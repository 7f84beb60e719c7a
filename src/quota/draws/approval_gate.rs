//! Whether the leader is near enough for approvals.
//!
//! If the leader cannot approve a cost, the request has lost a round trip before it waits for a lease. With a
//! distant or slow leader, a node therefore requests only leases, which it can also hold ahead of demand.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use state::approvals::LeaderDistance;
use state::times::DRAWS_REPORTED_EVERY;
use world::BootNs;

const ROUND_TRIP_MAX: Duration = Duration::from_millis(20);
/// One slow response between two quick ones does not close the gate.
const OPEN_FOR: Duration = DRAWS_REPORTED_EVERY.saturating_mul(3);
/// A shorter run of slow responses may come from a busy machine, which approvals relieve.
const DISTANT_AFTER: Duration = Duration::from_secs(5);

/// It affects only latency.
#[derive(Debug, Default)]
pub struct ApprovalGate {
    open_until_ns: AtomicU64,
    /// When the first of the slow responses since the last quick one arrived, or 0.
    slow_since_ns: AtomicU64,
}

impl ApprovalGate {
    pub fn is_open(&self, now: BootNs) -> bool {
        now.0 < self.open_until_ns.load(Relaxed)
    }

    /// `None` if the recent round trips do not tell.
    pub fn leader_distance(&self, now: BootNs) -> Option<LeaderDistance> {
        match self.slow_since_ns.load(Relaxed) {
            0 => self.is_open(now).then_some(LeaderDistance::Near),
            since => (now >= BootNs(since).plus(DISTANT_AFTER)).then_some(LeaderDistance::Distant),
        }
    }

    /// The leader has confirmed the receipt of a report that was sent at `sent`.
    pub fn record_round_trip(&self, sent: BootNs, now: BootNs) {
        if now <= sent.plus(ROUND_TRIP_MAX) {
            self.open_until_ns.store(now.plus(OPEN_FOR).0, Relaxed);
            self.slow_since_ns.store(0, Relaxed);
        } else if self.slow_since_ns.load(Relaxed) == 0 {
            self.slow_since_ns.store(now.0, Relaxed);
        }
    }

    /// A request for an approval has failed or timed out.
    pub fn close(&self) {
        self.open_until_ns.store(0, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_is_distant_after_five_seconds_of_slow_responses_and_near_after_one_quick_one() {
        let gate = ApprovalGate::default();
        let at = |ms: u64| BootNs(ms * 1_000_000);
        let state_after = |sent_ms, round_trip_ms| {
            let now = at(sent_ms + round_trip_ms);
            gate.record_round_trip(at(sent_ms), now);
            (gate.is_open(now), gate.leader_distance(now))
        };

        assert_eq!(gate.leader_distance(at(0)), None);
        assert_eq!(state_after(1_000, 20), (true, Some(LeaderDistance::Near)));
        assert_eq!(state_after(2_000, 21), (true, None));
        assert_eq!(state_after(6_000, 21), (false, None));
        assert_eq!(state_after(7_000, 21), (false, Some(LeaderDistance::Distant)));
        assert_eq!(state_after(8_000, 1), (true, Some(LeaderDistance::Near)));
    }
}
