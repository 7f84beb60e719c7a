//! Adds usage to an account's bill, and computes how much of the bill is overage.
//!
//! A key with 100 included units that uses 150 has an overage of 50. A top-up of 30 reduces it to 20. A
//! downgrade to 10 included units would have left it at 50.
//!
//! In general, an amount is overage if it was above the included amount and the grants when it was booked,
//! and still is. The account records the first condition as its `excess`. The second is checked on each read.

use config::quota::{Mode, Quota};

use super::account::Account;

impl Account {
    /// The whole bill, including overage.
    pub(super) fn billed(&self) -> u64 {
        self.used.saturating_add(self.details().overage)
    }

    /// How much can be used without overage: the included amount, or else the limit, plus grants. What
    /// earlier limits have paid counts instead, if that is more.
    pub(super) fn covered(&self) -> u64 {
        let included = self.included_or_limit().max(self.details().earlier_limits.used);
        included.saturating_add(self.details().granted)
    }

    /// The part of [`Account::billed`] that is overage.
    pub(super) fn overage(&self) -> u64 {
        // Holders classify overage themselves only for concurrency limits, and before protocol 6.
        let reported = self.details().overage;
        let computed = self.details().overage_before_reset + self.overage_since_reset();
        reported.saturating_add(computed)
    }

    /// An upgrade or a top-up reduces the overage, but a downgrade never turns earlier usage into overage.
    pub(super) fn overage_since_reset(&self) -> u64 {
        let uncovered_when_booked = self.details().excess;
        let uncovered_now = self.used.saturating_sub(self.covered());
        uncovered_when_booked.min(uncovered_now)
    }

    /// Makes the current overage permanent. Must precede a reset, which is booked as a grant and would
    /// otherwise reduce the overage as a top-up does.
    pub(super) fn freeze_overage(&mut self) {
        let overage = self.overage_since_reset();
        let details = self.details_mut();
        details.overage_before_reset += overage;
        details.excess = 0;
    }

    /// Adds `amount` to the bill of a calendar quota, and records the part that is not covered.
    pub(super) fn bill(&mut self, quota: &Quota, amount: u64) {
        // Before protocol 6, the whole cost of a request that a shadow quota would have rejected was overage,
        // even below the limit. That sum moves into `used`, so that the rule below classifies it.
        let legacy_overage = self.details().overage;
        if legacy_overage > 0 {
            self.details_mut().overage = 0;
        }

        // Earlier usage keeps its classification, even if a downgrade has left it uncovered.
        let excess_from = self.used.max(self.covered());
        self.used = self.used.saturating_add(amount).saturating_add(legacy_overage);

        // An overrun of an enforced hard limit is billed, but is not overage.
        let is_shadow_overage = quota.mode == Mode::Shadow || legacy_overage > 0;
        if self.used > excess_from && (is_shadow_overage || self.has_soft_limit()) {
            self.add_excess(self.used - excess_from, is_shadow_overage);
        }
    }

    /// The overage of a dry run (shadow mode) is not invoiced, so it is never added to real overage. If an
    /// account gets both kinds, only the real one stays overage, and the dry run counts as ordinary usage.
    fn add_excess(&mut self, amount: u64, is_shadow_overage: bool) {
        let details = self.details_mut();
        let has_real_overage =
            !details.is_shadow_overage && (details.excess > 0 || details.overage_before_reset > 0);
        if is_shadow_overage && has_real_overage {
            return;
        }

        if details.is_shadow_overage != is_shadow_overage {
            details.is_shadow_overage = is_shadow_overage;
            details.excess = 0;
            details.overage_before_reset = 0;
        }
        details.excess += amount;
    }
}
