//! The demo's check for over-admission: all admissions are replayed in time order against one ideal token
//! bucket, [`PerfectBucket`], which must never go below zero.

use config::quota::Limit;
use state::perfect_bucket::{CLOCK_ERROR_PPM, PerfectBucket, refill};

use crate::command::echo::Recorded;

/// [`PerfectBucket`] counts in millionths of a token.
const MILLION: u64 = 1_000_000;

/// How a set of admissions compares with an ideal bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoundCheck {
    /// Tokens admitted.
    pub admitted: u64,
    /// Tokens that the bound allows from the first to the last admission, rounded down.
    pub bound: u64,
    /// The largest excess over the bound in any interval, rounded up. 0 means that the bound held.
    pub over: u64,
}

/// Admissions of a tenant under a quota.
pub fn stamps(recorded: &Recorded, quota: &str, tenant: &str) -> Vec<(u64, u64)> {
    let requests =
        recorded.admissions.iter().filter(|(name, _)| name.quota == quota && name.tenant == tenant);
    requests.flat_map(|(_, stamps)| stamps.iter().copied()).collect()
}

/// Compares `admissions` (instant in ns, cost in tokens; any order) with the bound for `limit`, which
/// includes the clock error.
pub fn check_bound(limit: Limit, admissions: &[(u64, u64)]) -> BoundCheck {
    let mut sorted = admissions.to_vec();
    sorted.sort_unstable();
    let mut bucket = PerfectBucket::full(limit, CLOCK_ERROR_PPM);
    let least = sorted.iter().map(|(at_ns, cost)| bucket.spend(*at_ns, *cost)).min().unwrap_or(0);
    let span_ns = match (sorted.first(), sorted.last()) {
        (Some(first), Some(last)) => last.0 - first.0,
        _ => 0,
    };
    let refilled = to_u64(refill(limit, CLOCK_ERROR_PPM, span_ns)) / MILLION;
    BoundCheck {
        admitted: sorted.iter().map(|(_, cost)| cost).sum(),
        bound: limit.burst + refilled,
        over: to_u64((-least).max(0)).div_ceil(MILLION),
    }
}

/// The most tokens that the bound allows for these requests (instant in ns, equal costs), from `from_ns` on.
///
/// An ideal bucket decides on each admitted request at the instant of its admission, because a request that
/// waited can be paid by tokens that were refilled meanwhile. It starts with what the cluster had left at
/// `from_ns`. So the cluster admits more than this only if it exceeds the bound.
pub fn perfect_admits(limit: Limit, admitted: &[(u64, u64)], rejected: &[(u64, u64)], from_ns: u64) -> u64 {
    let rejected = rejected.iter().filter(|(at_ns, _)| *at_ns >= from_ns);
    let mut sorted: Vec<_> = admitted.iter().chain(rejected).collect();
    sorted.sort_unstable();

    let mut bucket = PerfectBucket::full(limit, CLOCK_ERROR_PPM);
    let counted = sorted.iter().filter(|(at_ns, cost)| bucket.admit(*at_ns, *cost) && *at_ns >= from_ns);
    counted.map(|(_, cost)| cost).sum()
}

fn to_u64(value: i128) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const TEN_PER_SECOND: Limit = Limit { tokens: 10, per_ns: SECOND, burst: 10 };

    #[test]
    fn a_burst_and_the_refill_after_it_are_allowed() {
        // given a full burst at once, and one second's refill at the end of that second
        let mut admissions: Vec<(u64, u64)> = (0..10).map(|_| (0, 1)).collect();
        admissions.extend((0..10).map(|_| (SECOND, 1)));
        // when they are checked
        let checked = check_bound(TEN_PER_SECOND, &admissions);
        // then nothing is over the bound
        assert_eq!(checked, BoundCheck { admitted: 20, bound: 20, over: 0 });
    }

    #[test]
    fn one_token_over_the_bound_is_detected_in_any_interval() {
        // given a long idle period with eleven simultaneous admissions in the middle
        let mut admissions = vec![(0, 1), (100 * SECOND, 1)];
        admissions.extend((0..11).map(|_| (50 * SECOND, 1)));
        // when they are checked, then the eleventh is over although the total is far below the bound
        let checked = check_bound(TEN_PER_SECOND, &admissions);
        assert_eq!(checked.over, 1);
        assert!(checked.admitted < checked.bound);
    }

    #[test]
    fn a_clock_that_runs_fast_within_its_bound_is_no_violation() {
        // given a cluster that refills 0.1 % too fast for 1000 s
        let admissions: Vec<(u64, u64)> = (0..10_010).map(|i| (i * (SECOND / 10) * 1000 / 1001, 1)).collect();
        // when they are checked, then the clock-rate bound covers it
        assert_eq!(check_bound(TEN_PER_SECOND, &admissions).over, 0);
    }

    #[test]
    fn the_ideal_bucket_rejects_requests_when_empty() {
        // given 30 simultaneous arrivals, and 30 more one second later
        let arrivals: Vec<(u64, u64)> = (0..60).map(|i| ((i / 30) * SECOND, 1)).collect();
        // when a perfect bucket decides, then it admits the burst and one second's refill
        assert_eq!(perfect_admits(TEN_PER_SECOND, &[], &arrivals, 0), 20);
        assert_eq!(perfect_admits(TEN_PER_SECOND, &[], &arrivals, SECOND), 10);
    }

    #[test]
    fn tokens_that_were_left_before_the_counted_period_can_be_admitted_in_it() {
        let rejected = [(SECOND - 1, 1); 10];
        let admitted = [(SECOND, 1); 10];
        assert_eq!(perfect_admits(TEN_PER_SECOND, &admitted, &rejected, SECOND), 10);
    }

    #[test]
    fn costs_count_in_tokens() {
        let checked = check_bound(TEN_PER_SECOND, &[(0, 6), (0, 6)]);
        assert_eq!((checked.admitted, checked.over), (12, 2));
    }
}
