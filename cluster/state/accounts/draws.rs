//! How much a holder may draw from an account without a lease, and how much the ledger sets aside for that.
//!
//! A crash loses the holder's draw in every account, so the base draw is tiny: 3 of 10,000. A limit of 100
//! has no room for it, and every request would wait for a commit. A loss ends with its period, so periods of
//! a minute or an hour also have large draws: 5 of 100.

use super::UNLIMITED;

/// A base draw is the limit divided by this, rounded up.
const BASE_DIVISOR: u64 = 4096;
/// All base draws together are at most the limit divided by this.
const BASE_TOTAL_DIVISOR: u64 = 100;
/// A large draw is the limit divided by this, rounded down.
const LARGE_DIVISOR: u64 = 20;
/// Maximum size of a large draw. A key that needs more between two reports is busy enough to prefetch a
/// lease.
const LARGE_MAX: u64 = 8;
/// A holder that counts more holders than this makes no large draws.
const LARGE_HOLDERS_MAX: u32 = 8;
/// See [`Draws::margin`].
const MARGIN_BASE_DRAWS: u64 = 8;

/// The draws of one account. Numbers of holders count those that may have drawn from it, including crashed
/// ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Draws {
    limit: u64,
    has_large: bool,
}

impl Draws {
    pub(super) fn new(limit: u64, allows_large: bool) -> Self {
        if limit == UNLIMITED {
            return Self::default();
        }
        Self { limit, has_large: allows_large && limit <= LARGE_MAX * BASE_DIVISOR }
    }

    pub(crate) fn has_large(self) -> bool {
        self.has_large
    }

    /// What each of `holders` may draw.
    pub(super) fn size(self, holders: u32) -> u64 {
        if self.has_large && holders <= LARGE_HOLDERS_MAX {
            self.large()
        } else if self.base().saturating_mul(holders.into()) <= self.limit / BASE_TOTAL_DIVISOR {
            self.base()
        } else {
            0
        }
    }

    /// Covers what `holders` may have drawn together, even if some of them counted fewer holders when they
    /// drew.
    pub(super) fn set_aside(self, holders: u32) -> u64 {
        let with_large = if self.has_large { holders.min(LARGE_HOLDERS_MAX) } else { 0 };
        let base_total = self.base().saturating_mul((holders - with_large).into());
        self.large_total(with_large.into()) + base_total.min(self.limit / BASE_TOTAL_DIVISOR)
    }

    /// An account becomes constrained when less than this is free, and stays so until more than twice as much
    /// is. Any value is safe. Large draws need no margin, because their set-aside lasts until the holders
    /// have seen the constraint.
    pub(super) fn margin(self) -> u64 {
        if self.has_large { 0 } else { MARGIN_BASE_DRAWS * self.base() }
    }

    fn base(self) -> u64 {
        self.limit.div_ceil(BASE_DIVISOR)
    }

    fn large(self) -> u64 {
        (self.limit / LARGE_DIVISOR).min(LARGE_MAX)
    }

    /// What is set aside for the large draws of `holders`.
    ///
    /// If a limit of 100 is lowered to 99, a draw shrinks from 5 to 4, but five holders may already have
    /// drawn 25. So 24 stay set aside, and not 20: the total shrinks by at most one unit per unit of the
    /// limit.
    fn large_total(self, holders: u64) -> u64 {
        let under_this_limit = holders * self.large();

        let next_size = (self.large() + 1).min(LARGE_MAX);
        let lowered_by = (next_size * LARGE_DIVISOR).saturating_sub(self.limit);
        let under_higher_limit = (holders * next_size).saturating_sub(lowered_by);

        under_this_limit.max(under_higher_limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_draw_is_a_twentieth_of_the_limit_up_to_eight_units() {
        let limits = [10, 20, 60, 100, 5_000, 1_000_000, UNLIMITED];
        assert_eq!(limits.map(|limit| Draws::new(limit, true).size(5)), [0, 1, 3, 5, 8, 245, 0]);
        assert_eq!(limits.map(|limit| Draws::new(limit, true).set_aside(5)), [0, 5, 15, 25, 40, 1_225, 0]);
    }

    #[test]
    fn a_short_period_never_has_a_smaller_draw_than_a_long_one() {
        for limit in 0..40_000 {
            for holders in [1, 3, 8, 9, 30] {
                assert!(Draws::new(limit, true).size(holders) >= Draws::new(limit, false).size(holders));
            }
        }
    }

    #[test]
    fn the_set_aside_covers_holders_that_drew_before_others_joined_and_under_a_higher_limit() {
        for holders in 1..=40 {
            let mut leasable_max = 0;
            for limit in 0..=BASE_DIVISOR {
                let draws = Draws::new(limit, true);
                leasable_max = leasable_max.max(limit - draws.set_aside(holders));
                let drawn: u64 = (1..=holders).map(|counted| draws.size(counted)).sum();
                assert!(leasable_max + drawn <= limit, "{holders} holders, limit {limit}");
            }
        }
    }
}
