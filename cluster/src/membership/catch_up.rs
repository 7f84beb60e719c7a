//! Tracks a learner's catch-up: whether it makes progress, and when it can be promoted to voter. Pure.

use std::time::Duration;

use tokio::time::Instant;

/// A learner that acknowledges no entry and no snapshot chunk for this long has failed to catch up.
pub(super) const STALLED_MAX: Duration = Duration::from_mins(1);

/// A learner that lags by at most this time is caught up. A limit in entries would never be met under high
/// load.
const BEHIND_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct CatchUp {
    matched: Option<u64>,
    /// Acknowledged bytes of the snapshot in transfer.
    snapshot_bytes: u64,
    progressed_at: Instant,
    /// The leader's last index, and when it was sampled.
    goal: Option<(u64, Instant)>,
    caught_up: bool,
}

impl CatchUp {
    pub(super) fn new(now: Instant) -> Self {
        Self { matched: None, snapshot_bytes: 0, progressed_at: now, goal: None, caught_up: false }
    }

    /// Records that the learner has the entries up to `matched` of `last`, and `snapshot_bytes` of a
    /// snapshot. A restarted transfer counts as progress only once it gets further than the earlier ones.
    pub(super) fn observe(&mut self, matched: Option<u64>, last: u64, snapshot_bytes: u64, now: Instant) {
        if matched > self.matched || snapshot_bytes > self.snapshot_bytes {
            self.progressed_at = now;
        }
        self.matched = self.matched.max(matched);
        self.snapshot_bytes = self.snapshot_bytes.max(snapshot_bytes);
        let (goal, set) = *self.goal.get_or_insert((last, now));
        let in_time = now.duration_since(set) <= BEHIND_MAX;
        let there = matched >= Some(goal);
        self.caught_up |= there && in_time;
        if there || !in_time {
            self.goal = Some((last, now));
        }
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.caught_up
    }

    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        now.duration_since(self.progressed_at) > STALLED_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_snapshot_is_not_a_stall_while_chunks_arrive() {
        // given a learner that has nothing
        let began = Instant::now();
        let mut pace = CatchUp::new(began);
        // when it acknowledges a snapshot chunk every 50 s for ten minutes, and then stops
        let mut now = began;
        for pieces in 1..=12 {
            now += Duration::from_secs(50);
            pace.observe(None, 100, pieces << 20, now);
            assert!(!pace.is_stalled(now), "after {pieces} pieces");
        }
        // then it has stalled a minute later, and not before
        assert!(!pace.is_stalled(now + STALLED_MAX));
        let late = now + STALLED_MAX + Duration::from_secs(1);
        pace.observe(None, 100, 12 << 20, late);
        assert!(pace.is_stalled(late));
        // and entries count as well
        pace.observe(Some(7), 100, 0, late);
        assert!(!pace.is_stalled(late));
    }

    #[test]
    fn a_snapshot_that_keeps_failing_at_the_same_offset_is_a_stall() {
        let began = Instant::now();
        let mut pace = CatchUp::new(began);
        for turn in 0..4 {
            for pieces in 0..=3 {
                pace.observe(None, 100, pieces << 20, began + Duration::from_secs(turn * 20 + pieces));
            }
        }
        assert!(pace.is_stalled(began + Duration::from_secs(64)));
    }

    /// The leader appends an entry every millisecond. The learner lags by `behind` entries, and is sampled
    /// every 50 ms.
    fn seen(behind: u64) -> CatchUp {
        let began = Instant::now();
        let mut pace = CatchUp::new(began);
        for ms in (0..10_000).step_by(50) {
            let last = 1_000_000 + ms;
            pace.observe(Some(last - behind), last, 0, began + Duration::from_millis(ms));
        }
        pace
    }

    #[test]
    fn a_learner_within_one_second_of_a_busy_leader_is_caught_up() {
        assert!(seen(0).is_caught_up());
        assert!(seen(900).is_caught_up());
        assert!(!seen(1500).is_caught_up());
        assert!(!seen(1500).is_stalled(Instant::now()));
    }

    #[test]
    fn a_learner_level_with_an_idle_leader_is_caught_up_at_once() {
        let now = Instant::now();
        let mut pace = CatchUp::new(now);
        pace.observe(None, 7, 0, now);
        assert!(!pace.is_caught_up());
        pace.observe(Some(7), 7, 0, now + Duration::from_secs(9));
        pace.observe(Some(7), 7, 0, now + Duration::from_secs(9));
        assert!(pace.is_caught_up());
    }
}
