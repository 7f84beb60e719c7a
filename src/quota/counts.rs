//! What this node has decided for each rate limit, for status and metrics.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;

use super::rule::QuotaStats;
use super::wait_times::WaitTimes;

/// Counters of one quota, shared by its keys.
#[derive(Debug, Default)]
pub struct Counts {
    admitted: AtomicU64,
    rejected: AtomicU64,
    undecided: AtomicU64,
    paid_by_local_share: AtomicU64,
    keys_full: AtomicU64,
    shadow_rejected: AtomicU64,
    shadow_undecided: AtomicU64,
    waits: Mutex<WaitTimes>,
}

impl Counts {
    pub fn admitted(&self) {
        self.admitted.fetch_add(1, Relaxed);
    }

    pub fn rejected(&self) {
        self.rejected.fetch_add(1, Relaxed);
    }

    pub fn undecided(&self) {
        self.undecided.fetch_add(1, Relaxed);
    }

    pub fn paid_by_local_share(&self) {
        self.paid_by_local_share.fetch_add(1, Relaxed);
    }

    /// A request was rejected because there is no room for its key.
    pub fn keys_full(&self) {
        self.keys_full.fetch_add(1, Relaxed);
    }

    pub fn shadow_rejected(&self) {
        self.shadow_rejected.fetch_add(1, Relaxed);
    }

    pub fn shadow_undecided(&self) {
        self.shadow_undecided.fetch_add(1, Relaxed);
    }

    /// A request that lacked tokens of this quota has stopped waiting for the cluster, whatever the outcome.
    pub fn waited(&self, duration: Duration) {
        self.waits.lock().record(duration);
    }

    pub fn read(&self) -> QuotaStats {
        QuotaStats {
            admitted: self.admitted.load(Relaxed),
            rejected: self.rejected.load(Relaxed),
            undecided: self.undecided.load(Relaxed),
            paid_by_local_share: self.paid_by_local_share.load(Relaxed),
            keys_full: self.keys_full.load(Relaxed),
            shadow_rejected: self.shadow_rejected.load(Relaxed),
            shadow_undecided: self.shadow_undecided.load(Relaxed),
            waits: *self.waits.lock(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_is_counted_with_its_duration() {
        let counts = Counts::default();

        counts.waited(Duration::from_micros(700));
        counts.waited(Duration::from_mins(10));

        let waits = counts.read().waits.0;
        assert_eq!((waits.count, waits.sum, waits.buckets[0]), (2, 600_000_700, 1));
    }
}
