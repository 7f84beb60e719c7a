//! Applies grants, resets and voids.

use std::collections::BTreeMap;

use config::amount::Unit;
use world::capacity::Usage;

use super::change::{AdjustError, Adjusted, Adjustment, AdjustmentKind};
use super::ids::{AccountId, PeriodId};
use super::receipts::{AdjustmentId, GrantEntry, Receipt};
use super::shares::owner;
use super::{Accounts, UNLIMITED};
use crate::ids::LimitId;

impl Accounts {
    /// How full the table of grant and reset IDs is.
    pub fn adjustment_capacity(&self) -> Usage {
        Usage::undivided(self.receipts.shares.total(), self.receipts.shares.limit())
    }

    pub(super) fn adjust(&mut self, adjustment: &Adjustment) -> Result<Adjusted, AdjustError> {
        let key = adjustment.key;
        let id = AdjustmentId::of(key.limit, &adjustment.id);
        if let Some(receipt) = self.receipts.get(id) {
            if (receipt.account.key, receipt.kind()) != (key, adjustment.kind) {
                return Err(AdjustError::Conflict);
            }
            return Ok(Adjusted { account: receipt.account, amount: receipt.amount, is_repeat: true });
        }
        let quota = self.quotas.get(key.limit);
        let quota =
            quota.filter(|quota| quota.definition.records_usage() && quota.schedule.removed_at.is_none());
        let quota = quota.ok_or(AdjustError::UnknownQuota)?;
        let period = self.period_of(key, 0).ok_or(AdjustError::NoCalendar)?;
        let account_id = AccountId { key, period };
        if !self.receipts.shares.has_room(Some(owner(key))) {
            return Err(AdjustError::TooManyIds);
        }
        if self.store.get(account_id).is_none() && !self.store.has_room(key) {
            return Err(AdjustError::TooManyAccounts);
        }

        let mut account = self.open(quota, account_id, Some(&adjustment.label));
        let amount = match adjustment.kind {
            AdjustmentKind::Grant(amount) => amount,
            AdjustmentKind::Reset => {
                let remaining = self.balance(quota, account_id, &account).remaining;
                let details = account.details();
                let target = i128::from(account.limit) + i128::from(details.topped_up());
                u64::try_from((target - remaining).max(0)).unwrap_or(UNLIMITED)
            }
        };
        let is_reset = adjustment.kind == AdjustmentKind::Reset;
        let mut entry = GrantEntry::default();
        if self.has_billing {
            entry.id = Some(adjustment.id.clone());
            entry.granted_before = account.details().topped_up();
            if is_reset {
                account.freeze_overage();
            }
            if is_reset || period == PeriodId::ENDLESS {
                self.restart_thresholds(quota, account_id, &mut account);
            }
        }
        let details = account.details_mut();
        let granted = details.granted.checked_add(amount).filter(|granted| *granted <= Unit::SCALED_MAX);
        details.granted = granted.ok_or(AdjustError::Overflow)?;
        if is_reset {
            details.restored += amount;
        }
        // Before protocol 6, only a top-up of prepaid credit enables webhooks again.
        if period == PeriodId::ENDLESS && !self.has_billing {
            details.reached = 0;
            let reached = self.reached_share(quota, account_id, &account);
            let details = account.details_mut();
            details.notified = details.notified.min(reached);
        }
        self.update_constraint(quota, account_id, &mut account, false);
        self.save(account_id, account);

        self.receipts.insert(
            id,
            Receipt { account: account_id, amount, is_reset, applied_at: self.calendar.minute, entry },
        );
        Ok(Adjusted { account: account_id, amount, is_repeat: false })
    }

    pub(super) fn void(&mut self, quota: LimitId, id: &str) -> Result<Adjusted, AdjustError> {
        let id = AdjustmentId::of(quota, id);
        let mut receipt = self.receipts.get(id).cloned().ok_or(AdjustError::UnknownGrant)?;
        let account = receipt.account;
        if let Some((_, amount)) = receipt.entry.voided {
            return Ok(Adjusted { account, amount, is_repeat: true });
        }
        if receipt.is_reset {
            return Err(AdjustError::NotAGrant);
        }
        if self.has_ended(account) {
            return Err(AdjustError::Expired);
        }
        let amount = self.left_of(&receipt, true);
        self.change_granted(account, account, |granted| granted - amount);
        let end = receipt.entry.granted_before + receipt.amount;
        for (id, mut newer) in
            self.receipts.grants_where(|it| it.account == account && it.entry.granted_before >= end)
        {
            newer.entry.granted_before -= amount;
            self.receipts.insert(id, newer);
        }
        receipt.entry.voided = Some((self.calendar.minute, amount));
        self.receipts.insert(id, receipt);
        Ok(Adjusted { account, amount, is_repeat: false })
    }

    /// Changes the sum of an account's grants. If the account is new, it gets the label of `like`.
    fn change_granted(&mut self, id: AccountId, like: AccountId, change: impl FnOnce(u64) -> u64) {
        let Some((quota, like)) = self.quotas.get(id.key.limit).zip(self.store.get(like)) else { return };
        let mut account = self.open(quota, id, Some(&like.label));
        let details = account.details_mut();
        details.granted = change(details.granted);
        self.update_constraint(quota, id, &mut account, false);
        self.save(id, account);
    }

    /// After the calendar was set back: moves the grants of periods that have not begun to the current ones.
    pub(super) fn move_grants_back(&mut self) {
        let minute = self.calendar.minute;
        for (id, mut receipt) in self.receipts.grants_where(|it| it.account.period.start() > minute) {
            let from = receipt.account;
            let Some(period) = self.period_of(from.key, 0) else { continue };
            let amount = receipt.net().min(self.topped_up(from));
            receipt.account.period = period;
            receipt.applied_at = minute;
            receipt.entry.granted_before = self.topped_up(receipt.account);
            self.change_granted(receipt.account, from, |granted| granted.saturating_add(amount));
            self.change_granted(from, from, |granted| granted - amount);
            self.receipts.insert(id, receipt);
        }
    }

    /// Orders the grants from before protocol 6. The remembered ones are the newest of their account.
    pub(super) fn order_grants(&mut self) {
        let mut totals = BTreeMap::new();
        for (id, mut receipt) in self.receipts.grants_where(|_| true).into_iter().rev() {
            let total = totals.entry(receipt.account).or_insert_with(|| self.topped_up(receipt.account));
            *total = total.saturating_sub(receipt.amount);
            receipt.entry.granted_before = *total;
            self.receipts.insert(id, receipt);
        }
    }
}
