//! An exact token bucket: the reference against which tests, the demo and the simulator check what a cluster
//! admitted.
//!
//! The quota guarantee is that in any interval of length t, the cluster admits at most `B + r·(1 + ε)·t`.
//! Equivalently, one bucket of size B, refilled at r·(1 + ε), never falls below zero when every admission of
//! the cluster is taken from it in true time order.
//!
//! All arithmetic is in integers. The level is kept in units of `1 / (per_ns · 1_000_000)` tokens, of which a
//! whole number arrives per nanosecond, so nothing is rounded. Only a change of `per_ns` rounds the level, up
//! to the next millionth of a token.

use config::quota::Limit;

const MILLION: i128 = 1_000_000;

/// ε in millionths: how much faster than its limit a bucket may refill, since clocks may run that much too
/// fast.
pub const CLOCK_ERROR_PPM: u32 = 1_000;

/// Instants are nanoseconds since an arbitrary origin, and must not decrease.
#[derive(Clone, Debug)]
pub struct PerfectBucket {
    limit: Limit,
    fast_ppm: u32,
    level: i128,
    at_ns: u64,
}

impl PerfectBucket {
    /// A full bucket.
    ///
    /// - `fast_ppm`: how much faster than `limit` it refills. Use [`CLOCK_ERROR_PPM`] to check the guarantee,
    ///   and 0 to compare with the best that a cluster could do.
    pub fn full(limit: Limit, fast_ppm: u32) -> Self {
        let level = i128::from(limit.burst) * unit(limit);
        Self { limit, fast_ppm, level, at_ns: 0 }
    }

    /// A bucket that is empty at an instant.
    pub fn empty(limit: Limit, fast_ppm: u32, at_ns: u64) -> Self {
        Self { limit, fast_ppm, level: 0, at_ns }
    }

    /// Tokens left at an instant, in millionths, rounded down.
    pub fn left(&mut self, at_ns: u64) -> i128 {
        let level_max = i128::from(self.limit.burst) * unit(self.limit);
        // After a limit was lowered, the level may exceed the burst. Nothing is refilled then.
        if self.level < level_max {
            let rate = i128::from(self.limit.tokens) * (MILLION + i128::from(self.fast_ppm));
            let refilled = rate * i128::from(at_ns.saturating_sub(self.at_ns));
            self.level = (self.level + refilled).min(level_max);
        }
        self.at_ns = self.at_ns.max(at_ns);
        self.level.div_euclid(i128::from(self.limit.per_ns))
    }

    /// Takes tokens that the cluster admitted, even if the bucket lacks them. Returns the remaining level in
    /// millionths of a token, rounded down. A negative level is the amount of over-admission.
    pub fn spend(&mut self, at_ns: u64, cost: u64) -> i128 {
        self.left(at_ns);
        self.level -= i128::from(cost) * unit(self.limit);
        self.left(at_ns)
    }

    /// Takes tokens if they are available, as an ideal cluster would.
    pub fn admit(&mut self, at_ns: u64, cost: u64) -> bool {
        let fits = self.left(at_ns) >= i128::from(cost) * MILLION;
        if fits {
            self.spend(at_ns, cost);
        }
        fits
    }

    /// Adds millionths of a token, or removes them if negative. Models the effect of a changed burst.
    pub fn adjust(&mut self, at_ns: u64, millionths: i128) {
        self.left(at_ns);
        self.level += millionths * i128::from(self.limit.per_ns);
    }

    /// Switches to another limit. The level is kept, but capped at `level_max` tokens.
    pub fn change(&mut self, at_ns: u64, limit: Limit, level_max: u64) {
        self.left(at_ns);
        if limit.per_ns != self.limit.per_ns {
            let old = i128::from(self.limit.per_ns);
            let new = i128::from(limit.per_ns);
            self.level = -(-self.level).div_euclid(old) * new;
        }
        self.limit = limit;
        self.level = self.level.min(i128::from(level_max).saturating_mul(unit(limit)));
    }
}

/// Tokens refilled in `span_ns`, in millionths, rounded down. See [`PerfectBucket::full`] for `fast_ppm`.
pub fn refill(limit: Limit, fast_ppm: u32, span_ns: u64) -> i128 {
    let rate = i128::from(limit.tokens) * (MILLION + i128::from(fast_ppm));
    rate * i128::from(span_ns) / i128::from(limit.per_ns)
}

/// Units in one token.
fn unit(limit: Limit) -> i128 {
    i128::from(limit.per_ns) * MILLION
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const TEN_PER_SECOND: Limit = Limit { tokens: 10, per_ns: SECOND, burst: 5 };

    #[test]
    fn exactly_the_burst_and_the_refill_are_available() {
        let mut bucket = PerfectBucket::full(TEN_PER_SECOND, 0);
        assert_eq!(bucket.spend(SECOND, 5), 0);
        assert_eq!(bucket.spend(SECOND + SECOND / 10, 1), 0);
        // and a nanosecond too early is a hundred-millionth of a token too much
        assert_eq!(bucket.spend(SECOND + SECOND / 5 - 1, 1), -1);
    }

    #[test]
    fn a_fast_clock_is_tolerated_up_to_its_bound() {
        let spend = |fast_ppm, per_1000_s: u64| {
            let mut bucket = PerfectBucket::full(TEN_PER_SECOND, fast_ppm);
            (0..10_010).map(|number| bucket.spend(number * 1_000 * SECOND / per_1000_s, 1)).min() >= Some(0)
        };
        assert!(spend(CLOCK_ERROR_PPM, 10_010) && !spend(CLOCK_ERROR_PPM, 10_020));
        assert!(spend(0, 10_000) && !spend(0, 10_010));
    }

    #[test]
    fn admit_rejects_what_the_bucket_lacks() {
        let mut bucket = PerfectBucket::full(TEN_PER_SECOND, 0);
        let admitted = (0..60).filter(|number| bucket.admit(number / 30 * SECOND, 1)).count();
        assert_eq!(admitted, 10);
        assert!(!bucket.admit(2 * SECOND, 6) && bucket.admit(2 * SECOND, 5));
    }

    #[test]
    fn an_empty_bucket_refills() {
        let mut bucket = PerfectBucket::empty(TEN_PER_SECOND, 0, SECOND);
        assert_eq!(
            [SECOND, SECOND + SECOND / 4, 9 * SECOND].map(|at| bucket.left(at)),
            [0, 2_500_000, 5_000_000]
        );
    }

    #[test]
    fn a_limit_change_adds_nothing_and_only_caps_the_level() {
        // given a bucket with 5 tokens
        let mut bucket = PerfectBucket::full(TEN_PER_SECOND, 0);
        // when its burst rises, then it has 5, and more come in with time
        let larger = Limit { tokens: 60, per_ns: 60 * SECOND, burst: 100 };
        bucket.change(SECOND, larger, 100);
        assert_eq!((bucket.left(SECOND), bucket.left(3 * SECOND)), (5_000_000, 7_000_000));
        // when its burst falls while 6 are leased, then those may be spent, and the refill pauses until fewer
        // than 2 are left
        bucket.change(3 * SECOND, Limit { burst: 2, ..TEN_PER_SECOND }, 6);
        assert_eq!((bucket.left(9 * SECOND), bucket.spend(9 * SECOND, 5)), (6_000_000, 1_000_000));
        assert_eq!(bucket.left(10 * SECOND), 2_000_000);
    }

    #[test]
    fn the_largest_limits_do_not_overflow() {
        let at_most = config::units::AtMost { tokens: Limit::BURST_MAX, width_ns: config::units::PER_NS_MAX };
        let limit = Limit::from_at_most(at_most, None).expect("a limit");
        let mut bucket = PerfectBucket::full(limit, 500_000);
        let day = 86_400 * SECOND;
        assert_eq!(bucket.spend(day, limit.burst), 0);
        bucket.change(2 * day, TEN_PER_SECOND, limit.burst);
        assert!(bucket.left(3 * day) > 0 && refill(limit, 500_000, day) > 0);
    }
}
