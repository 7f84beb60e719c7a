//! Keeps a lower limit from taking a key's grants (docs/internals/grants.md, "Lower limits").
//!
//! A key has used its limit of 10, and has a grant of 5. If its limit falls to 2, the old limit still pays
//! for the 10, so 5 are left. The account records what its earlier limits have paid, and counts that instead
//! of its limit while it is more. Nothing is added to the grants, so raising the limit again creates no credit.

use super::Accounts;
use super::account::{Account, Details};
use super::billing_terms::Terms;
use super::quotas::AccountQuota;

/// What an account's limits had paid when its terms last changed. Usage before a reset does not count,
/// because the reset pays for that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EarlierLimits {
    /// The usage that was within a hard limit or an included amount.
    pub used: u64,
    /// `used`, and the losses that were within the limit.
    pub consumed: u64,
    /// The other usage: it was paid by grants, or was overage. A higher limit pays for it only while it lasts.
    pub beyond: u64,
    /// How much more they pay of the leases from before the change, whose costs are not reported yet.
    pub leased: u64,
}

impl EarlierLimits {
    pub const NONE: Self = Self { used: 0, consumed: 0, beyond: 0, leased: 0 };
}

impl Details {
    /// The bound without grants, if the account has this `limit`.
    #[inline]
    pub(super) fn bound_under(&self, limit: u64) -> u64 {
        limit.max(self.earlier_limits.consumed)
    }

    fn all_leases(&self) -> u64 {
        self.leases.iter().fold(0, |sum, lease| sum.saturating_add(lease.amount))
    }
}

impl Account {
    /// The usage since the last reset that its limits have paid for, the current one included.
    pub(super) fn paid_by_limits(&self) -> u64 {
        let Details { earlier_limits: earlier, restored, .. } = self.details();
        let payable = self.used.saturating_sub(*restored).saturating_sub(earlier.beyond);
        payable.min(self.included_or_limit()).max(earlier.used)
    }

    /// Records what the current limit has paid. Must precede [`Account::set_terms`].
    pub(super) fn record_limit_before(&mut self, quota: &AccountQuota, new: &Terms) {
        if self.has_amounts(new.limit, new.included) || !quota.definition.records_usage() {
            return;
        }
        let details = self.details();

        let used = self.paid_by_limits();
        let beyond = self.used.saturating_sub(details.restored).saturating_sub(used);
        let lost = details.settled_losses.counted(details.lost, &quota.definition);
        let since_reset = self.used.saturating_add(lost).saturating_sub(details.restored);
        let consumed = since_reset.saturating_sub(beyond).min(details.bound_under(self.limit));

        let unused = self.included_or_limit().saturating_sub(used).min(self.limit.saturating_sub(consumed));
        let leased = details.all_leases().min(unused).max(details.earlier_limits.leased);

        // A limit that pays for all of it needs no record, which is the case after most changes.
        let is_redundant =
            beyond == 0 && consumed.saturating_add(leased) <= new.included.unwrap_or(new.limit);
        let record =
            if is_redundant { EarlierLimits::NONE } else { EarlierLimits { used, consumed, beyond, leased } };
        if record != details.earlier_limits {
            self.details_mut().earlier_limits = record;
        }
    }

    /// Lets the earlier limits pay for a `cost` that is about to be billed, as far as they had leased it.
    pub(super) fn pay_from_earlier_leases(&mut self, cost: u64) {
        let paid = cost.min(self.details().earlier_limits.leased);
        if paid == 0 {
            return;
        }

        let earlier = &mut self.details_mut().earlier_limits;
        earlier.leased -= paid;
        earlier.used += paid;
        earlier.consumed += paid;
    }

    /// Must follow the return or the loss of a lease, and precede any new lease.
    pub(super) fn limit_earlier_leases(&mut self) {
        let details = self.details();
        if details.earlier_limits.leased > 0 {
            let leased = details.earlier_limits.leased.min(details.all_leases());
            self.details_mut().earlier_limits.leased = leased;
        }
    }
}

impl Accounts {
    /// Whether grants outlast changes of limits and closures from now on.
    pub(super) fn keeps_grants(&self) -> bool {
        self.keeps_grants_after.is_some()
    }

    /// Whether they outlast the change of terms with this serial. An account can replay a change from before
    /// the protocol switch after it, and its bill must not depend on that.
    pub(super) fn keeps_grants_in(&self, serial: u64) -> bool {
        self.keeps_grants_after.is_some_and(|after| serial > after)
    }
}
