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
}

impl EarlierLimits {
    pub const NONE: Self = Self { used: 0, consumed: 0, beyond: 0 };
}

impl Details {
    /// The bound without grants, if the account has this `limit`.
    #[inline]
    pub(super) fn bound_under(&self, limit: u64) -> u64 {
        limit.max(self.earlier_limits.consumed)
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

        // A limit that pays for all of it needs no record, which is the case after most changes.
        let is_redundant = beyond == 0 && consumed <= new.included.unwrap_or(new.limit);
        let record =
            if is_redundant { EarlierLimits::NONE } else { EarlierLimits { used, consumed, beyond } };
        if record != details.earlier_limits {
            self.details_mut().earlier_limits = record;
        }
    }

    /// Keeps a new grant from paying for usage that a downgrade before the protocol switch has left uncovered.
    /// Such a downgrade recorded nothing, but the bill's earlier terms show what they had paid. It changes neither
    /// the overage nor what is left.
    pub(super) fn record_limits_before_switch(&mut self, quota: &AccountQuota) {
        let details = self.details();
        let since_reset = |amount: u64| amount.saturating_sub(details.restored);

        let paid = details.earlier_terms.iter().map(|earlier| {
            since_reset(earlier.billed).min(earlier.terms.included.unwrap_or(earlier.terms.limit))
        });
        let unpaid = self.used.saturating_sub(details.granted).saturating_sub(self.overage_since_reset());
        let used = paid.max().unwrap_or(0).min(unpaid);
        if used <= self.included_or_limit().max(details.earlier_limits.used) {
            return;
        }

        let highest_limit = details.earlier_terms.iter().fold(0, |highest, it| it.terms.limit.max(highest));
        let lost = details.settled_losses.counted(details.lost, &quota.definition);
        let consumed = used.saturating_add(lost).min(highest_limit).max(details.earlier_limits.consumed);
        let beyond = since_reset(self.used) - used;
        self.details_mut().earlier_limits = EarlierLimits { used, consumed, beyond };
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
