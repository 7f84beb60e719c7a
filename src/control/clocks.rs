//! Compares this node's wall clock with those of the voters. Pure.
//!
//! As for the calendar, a majority is counted among all voters, so a minority of wrong clocks never decides.

use std::time::Duration;

use state::calendar::{CLOCK_VALID_FOR, VoterClocks};
use world::UnixMs;

/// Clocks that differ by less count as synchronized. It exceeds the age of a report plus the time to fetch
/// it.
pub const SKEW_MAX: Duration = Duration::from_secs(5);

/// The range in which the time lies, if a majority of the voters has correct clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeRange {
    pub earliest: UnixMs,
    pub latest: UnixMs,
}

impl TimeRange {
    /// The time of the voters' last reports. `None` unless a majority has reported.
    pub fn reported(clocks: &VoterClocks) -> Option<Self> {
        let mut known: Vec<UnixMs> = clocks.voters.iter().filter_map(|(_, clock)| *clock).collect();
        known.sort_unstable();
        let majority = clocks.voters.len() / 2 + 1;
        Some(Self { earliest: known[known.len().checked_sub(majority)?], latest: known[majority - 1] })
    }

    /// Whole seconds by which `own` is ahead of the farther end of the range. Negative if it is behind.
    pub fn skew_s(self, own: UnixMs) -> i64 {
        let ahead = own.0.saturating_sub(self.earliest.0) / 1_000;
        let behind = self.latest.0.saturating_sub(own.0) / 1_000;
        if ahead >= behind { ahead as i64 } else { -(behind as i64) }
    }

    /// The current time. Reports are up to two seconds old, so a synchronized `own` clock is more precise.
    pub fn now(self, own: UnixMs) -> Self {
        if self.skew_s(own).unsigned_abs() < SKEW_MAX.as_secs() {
            return Self { earliest: own, latest: own.max(self.latest) };
        }
        Self { latest: UnixMs(self.latest.0.saturating_add(CLOCK_VALID_FOR.as_millis() as u64)), ..self }
    }

    pub fn width(self) -> Duration {
        Duration::from_millis(self.latest.0 - self.earliest.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The skew, and the earliest and the latest time, all in seconds. A clock of 0 is unknown.
    fn compare(own: u64, voters: &[u64]) -> Option<(i64, u64, u64)> {
        let voters = voters.iter().map(|s| (String::new(), (*s > 0).then_some(UnixMs(s * 1_000)))).collect();
        let reported = TimeRange::reported(&VoterClocks { majority: None, voters })?;
        let own = UnixMs(own * 1_000);
        let now = reported.now(own);
        Some((reported.skew_s(own), now.earliest.0 / 1_000, now.latest.0 / 1_000))
    }

    #[test]
    fn a_synchronized_clock_is_used_and_a_wrong_one_is_replaced() {
        assert_eq!(compare(501, &[500]), Some((1, 501, 501)));
        assert_eq!(compare(501, &[500, 500, 900]), Some((1, 501, 501)));
        assert_eq!(compare(497, &[497, 500, 500]), Some((-3, 497, 500)));
        assert_eq!(compare(100, &[100, 500, 500]), Some((-400, 500, 502)));
        assert_eq!(compare(900, &[900, 900, 500, 500, 500]), Some((400, 500, 502)));
    }

    #[test]
    fn without_an_agreeing_majority_the_time_is_uncertain_or_unknown() {
        assert_eq!(compare(100, &[100, 500, 0]), Some((-400, 100, 502)));
        assert_eq!(compare(100, &[100, 100, 500, 0, 0]), Some((-400, 100, 502)));
        assert_eq!(compare(100, &[100, 0, 0]), None);
    }
}
