//! Which part of an account's losses counts against its limit.
//!
//! A provider breaks off a response that had reserved 100, after output worth 4. All 100 are lost, because
//! the real cost is unknown: 4 are deducted, and 96 are waived. Nothing is known about what a crash has lost,
//! so `on_crash` decides about that.

use config::quota::{OnCrash, Quota};

use super::Accounts;
use super::change::ReportItem;
use super::ids::AccountId;
use crate::ids::LimitId;

/// Whether a quota of the ledger has `on_crash: forgive`. Its definition already has the default applied.
pub(super) fn is_forgiving(definition: &Quota) -> bool {
    definition.on_crash == Some(OnCrash::Forgive)
}

/// The losses of requests that were settled from protocol 9.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SettledLosses {
    pub(crate) waived: u64,
    pub(crate) deducted: u64,
}

impl SettledLosses {
    pub(crate) const NONE: Self = Self { waived: 0, deducted: 0 };

    /// `waived` is a part of `lost`.
    pub(crate) fn add(&mut self, lost: u64, waived: u64) {
        self.waived = self.waived.saturating_add(waived.min(lost));
        self.deducted = self.deducted.saturating_add(lost.saturating_sub(waived));
    }

    /// What counts against the limit, if `lost` is the total of these and all other losses.
    pub(crate) fn counted(self, lost: u64, definition: &Quota) -> u64 {
        if is_forgiving(definition) { self.deducted } else { lost.saturating_sub(self.waived) }
    }

    /// Removes a deducted loss that prepaid credit bears instead.
    pub(super) fn remove_deducted(&mut self, amount: u64) {
        self.deducted -= amount;
    }

    pub(crate) fn report_in(self, item: &mut ReportItem) {
        if self != Self::NONE {
            item.add_waived(self.waived);
        }
    }
}

impl ReportItem {
    /// Set in `overage` if that field holds [`ReportItem::waived`]. The field can serve both purposes,
    /// because the ledger computes the overage of a budget itself, and slots have no losses.
    const WAIVED: u64 = 1 << 63;

    /// The part of `lost` that does not count against the limit. The rest always counts.
    /// `None` if `on_crash` decides about all of it.
    pub fn waived(&self) -> Option<u64> {
        if self.lost == 0 { None } else { self.overage.checked_sub(Self::WAIVED) }
    }

    /// What it bills to a budget.
    pub fn cost(&self) -> u64 {
        if self.waived().is_some() { self.used } else { self.used.saturating_add(self.overage) }
    }

    /// The same item with another [`ReportItem::cost`].
    pub(super) fn with_cost(&self, used: u64) -> Self {
        let overage = if self.waived().is_some() { self.overage } else { 0 };
        Self { used, overage, models: self.models.up_to(used), ..self.clone() }
    }

    /// Increases [`ReportItem::waived`]. `lost` must already include the amount.
    pub fn add_waived(&mut self, amount: u64) {
        if self.lost == 0 {
            return;
        }

        if self.waived().is_none() {
            self.used = self.cost();
            self.overage = Self::WAIVED;
        }
        self.overage = self.overage.saturating_add(amount);
    }
}

impl Accounts {
    pub(super) fn forgives_crashes(&self, quota: LimitId) -> bool {
        self.quotas.get(quota).is_some_and(|quota| is_forgiving(&quota.definition))
    }

    /// How much would be waived if a crash lost `reserved` of an account, by its quota or by its credit.
    pub(crate) fn waived_in_crash(&self, id: AccountId, reserved: u64) -> u64 {
        if self.forgives_crashes(id.key.limit) {
            return reserved;
        }
        match self.pledges.get(id) {
            Some(pledge) if self.forgives_crashes(pledge.credit.limit) => reserved.min(pledge.amount),
            _ => 0,
        }
    }

    /// The fixed windows that have settled losses. Snapshots store these after the windows.
    pub(super) fn settled_losses(&self) -> impl Iterator<Item = (AccountId, SettledLosses)> + Send {
        let windows = self.fixed_windows.store.after(None);
        let settled = windows.map(|(id, account)| (*id, account.details().settled_losses));
        settled.filter(|(_, losses)| *losses != SettledLosses::NONE)
    }

    pub(super) fn restore_settled_losses(&mut self, id: AccountId, losses: SettledLosses) {
        let Some(mut account) = self.stored(id).cloned() else { return };
        account.details_mut().settled_losses = losses;

        if self.store.get(id).is_some() {
            self.store.set(id, account);
        } else {
            self.fixed_windows.store_mut().set(id, account);
        }
    }
}
