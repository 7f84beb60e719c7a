//! The lag of one worker thread, and whether it is overloaded. Pure.
//!
//! A burst, or one pause of the process, is no overload. Time that the worker is behind adds to a balance,
//! and other time is subtracted from it.

use std::time::Duration;

use tokio::time::Instant;

/// A worker is behind if it has had a backlog for this long.
const BEHIND_AFTER: Duration = Duration::from_millis(100);
/// The balance at which it is overloaded.
const OVERLOADED_AFTER: Duration = Duration::from_secs(10);
/// The balance at which it has recovered.
const RECOVERED_AT: Duration = Duration::from_secs(5);
/// The most that one turn counts.
const TURN_WEIGHT_MAX: Duration = Duration::from_secs(2);
/// How long the highest lag is reported.
const PEAK_KEPT_FOR: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkerLoad {
    /// How long ready work waits for the worker. A peak is kept for one second.
    pub lag: Duration,
    pub is_overloaded: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadChange {
    Overloaded,
    Recovered,
}

#[derive(Debug, Default)]
pub(crate) struct LoadTracker {
    pub load: WorkerLoad,
    balance: Duration,
    last_turn_at: Option<Instant>,
    peak_at: Option<Instant>,
}

impl LoadTracker {
    pub fn record_turn(&mut self, lag: Duration, busy_for: Duration, now: Instant) -> Option<LoadChange> {
        if lag >= self.load.lag || self.peak_at.is_none_or(|at| now >= at + PEAK_KEPT_FOR) {
            self.load.lag = lag;
            self.peak_at = Some(now);
        }

        let elapsed = (now - self.last_turn_at.replace(now)?).min(TURN_WEIGHT_MAX);
        self.balance = if busy_for >= BEHIND_AFTER {
            (self.balance + elapsed).min(OVERLOADED_AFTER)
        } else {
            self.balance.saturating_sub(elapsed)
        };

        if !self.load.is_overloaded && self.balance >= OVERLOADED_AFTER {
            self.load.is_overloaded = true;
            return Some(LoadChange::Overloaded);
        }
        if self.load.is_overloaded && self.balance <= RECOVERED_AT {
            self.load.is_overloaded = false;
            return Some(LoadChange::Recovered);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The changes and their seconds, for turns with these lags. Turns are at least one second apart.
    fn changes(lags_ms: &[u64]) -> Vec<(u64, LoadChange)> {
        let begun = Instant::now();
        let mut tracker = LoadTracker { last_turn_at: Some(begun), ..LoadTracker::default() };
        let mut elapsed = Duration::ZERO;
        let mut changes = Vec::new();
        for lag in lags_ms.iter().copied().map(Duration::from_millis) {
            elapsed += lag.max(Duration::from_secs(1));
            changes.extend(
                tracker.record_turn(lag, lag, begun + elapsed).map(|change| (elapsed.as_secs(), change)),
            );
            assert_eq!(tracker.load.lag, lag);
        }
        changes
    }

    #[test]
    fn overload_is_reported_after_ten_seconds_and_resolves_after_five() {
        let lags_ms = [[300; 60], [1; 60]].concat();
        assert_eq!(changes(&lags_ms), [(10, LoadChange::Overloaded), (65, LoadChange::Recovered)]);
    }

    #[test]
    fn bursts_and_a_pause_of_the_process_are_no_overload() {
        assert_eq!(changes(&[[900; 9], [1; 9]].concat().repeat(5)), []);
        assert_eq!(changes(&[1, 600_000, 1]), []);
    }
}
