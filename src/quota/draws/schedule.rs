//! How soon the next report is needed, and which draws it must have. All shards share one report.
//!
//! Relaxed atomics suffice: requests use them under the lock of a shard, and the lease client takes each of
//! those locks when it changes the replica, stops the draws or closes a report.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use state::draws::ReportPace;

/// Indexed by discriminant, so the soonest comes first.
const PACES: [ReportPace; 3] = [ReportPace::Immediate, ReportPace::Fast, ReportPace::Regular];
const NO_PACE: usize = usize::MAX;

#[derive(Debug)]
pub(super) struct ReportSchedule {
    last_number: AtomicU64,
    /// All draws up to this number are to be reported without delay.
    flush_up_to: AtomicU64,
    /// An index into [`PACES`], or [`NO_PACE`].
    pace: AtomicUsize,
}

impl ReportSchedule {
    pub fn new() -> Self {
        Self {
            last_number: AtomicU64::new(0),
            flush_up_to: AtomicU64::new(0),
            pace: AtomicUsize::new(NO_PACE),
        }
    }

    /// Numbers the first unreported draw of a key.
    pub fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Relaxed) + 1
    }

    pub fn flush(&self) {
        self.flush_up_to.store(self.last_number.load(Relaxed), Relaxed);
    }

    pub fn flush_up_to(&self) -> u64 {
        self.flush_up_to.load(Relaxed)
    }

    /// `None` if the periodic report suffices.
    pub fn pace(&self) -> Option<ReportPace> {
        PACES.get(self.pace.load(Relaxed)).copied()
    }

    /// Requests the next report at `pace` or sooner. Returns whether that moves the report forward.
    pub fn hasten(&self, pace: ReportPace) -> bool {
        let index = pace as usize;
        // The load spares most requests a write to a cache line that all workers share.
        index < self.pace.load(Relaxed) && index < self.pace.fetch_min(index, Relaxed)
    }

    pub fn clear_pace(&self) {
        self.pace.store(NO_PACE, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sooner_pace_moves_the_report() {
        let schedule = ReportSchedule::new();
        assert_eq!(schedule.pace(), None);

        for pace in [ReportPace::Regular, ReportPace::Fast, ReportPace::Immediate] {
            assert!(schedule.hasten(pace));
            assert!(!schedule.hasten(pace));
            assert!(!schedule.hasten(ReportPace::Regular));
            assert_eq!(schedule.pace(), Some(pace));
        }
    }
}
