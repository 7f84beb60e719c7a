//! How long requests have waited for the cluster, in the same histogram for quotas of all kinds.

use std::time::Duration;

use world::histogram::FixedHistogram;

/// The waits for one quota since the process started, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WaitTimes(pub FixedHistogram<12>);

impl WaitTimes {
    /// From a commit on a fast disk, through a failover, to the queue of a budget.
    pub const BOUNDS_US: [u64; 12] = [
        1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 2_500_000, 10_000_000,
        60_000_000,
    ];

    pub(crate) fn record(&mut self, duration: Duration) {
        self.0.record(&Self::BOUNDS_US, u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
    }
}
