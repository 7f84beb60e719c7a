//! Aligns periodic jobs, so that an idle thread wakes once for all of them.
//!
//! A job runs at the multiples of its period on the wall clock. Jobs with periods of 500 ms, 1 s and 5 s
//! therefore coincide, also on different nodes. A jump of the clock only changes the length of one wait, which
//! stays within about one period.

use std::time::Duration;

use crate::UnixMs;

/// A timer that fires this much too early by the wall clock must not cause a second run.
const EARLY_MAX_MS: u64 = 5;

/// The time from `now` to the next multiple of `period`.
pub fn until_next(now: UnixMs, period: Duration) -> Duration {
    let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX).max(1);
    let into_period_ms = now.0.saturating_add(EARLY_MAX_MS) % period_ms;
    Duration::from_millis((period_ms - into_period_ms).saturating_add(EARLY_MAX_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next_ms(now_ms: u64, period_ms: u64) -> u128 {
        u128::from(now_ms) + until_next(UnixMs(now_ms), Duration::from_millis(period_ms)).as_millis()
    }

    #[test]
    fn jobs_coincide_whenever_they_began() {
        assert_eq!([next_ms(9_501, 500), next_ms(9_020, 1_000), next_ms(5_000, 5_000)], [10_000; 3]);
    }

    #[test]
    fn an_early_timer_does_not_run_a_job_twice() {
        assert_eq!([next_ms(9_999, 500), next_ms(10_000, 500), next_ms(10_001, 500)], [10_500; 3]);
    }
}
