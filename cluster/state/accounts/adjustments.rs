//! Applies grants, resets and voids.

use config::amount::Unit;
use world::capacity::Usage;

use super::Accounts;
use super::account::{Account, details_of};
use super::balance::clamp_to_u64;
use super::change::{AdjustError, Adjusted, Adjustment, AdjustmentKind};
use super::constraint::Demand;
use super::earlier_limits::EarlierLimits;
use super::grants::Leases;
use super::ids::{AccountId, PeriodId};
use super::label::Label;
use super::quotas::AccountQuota;
use super::receipts::{AdjustmentId, Receipt};
use super::shares::owner;
use crate::ids::{Key, LimitId};

impl Accounts {
    /// How full the table of grant and reset IDs is.
    pub fn adjustment_capacity(&self) -> Usage {
        Usage::undivided(self.receipts.shares.total(), self.receipts.shares.limit())
    }

    /// Applies a grant or a reset to the key's current account. A repeated ID returns the first result.
    pub(super) fn adjust(&mut self, adjustment: &Adjustment) -> Result<Adjusted, AdjustError> {
        let key = adjustment.key;
        let receipt_id = AdjustmentId::of(key.limit, &adjustment.id);
        if let Some(receipt) = self.receipts.get(receipt_id) {
            if receipt.account.key != key || receipt.kind() != adjustment.kind {
                return Err(AdjustError::Conflict);
            }
            return Ok(Adjusted { account: receipt.account, amount: receipt.amount, is_repeat: true });
        }

        // The account is a copy, so an error before `save` changes nothing.
        let (quota, id) = self.account_to_adjust(key, &adjustment.label)?;
        let mut account = self.open(quota, id, Some(&adjustment.label));
        let is_reset = adjustment.kind == AdjustmentKind::Reset;
        let is_before_billing = self.old_rules().before_billing();
        if is_reset && !is_before_billing {
            account.prepare_reset();
        } else if self.keeps_grants() {
            account.record_limits_before_switch(quota);
        }

        let amount = match adjustment.kind {
            AdjustmentKind::Grant(amount) => amount,
            AdjustmentKind::Reset => self.reset_amount(quota, id, &account),
        };
        let is_prepaid_credit = id.period == PeriodId::ENDLESS;

        let mut receipt = Receipt {
            id: None,
            account: id,
            amount,
            is_reset,
            applied_at: self.calendar.minute,
            granted_before: 0,
            voided: None,
        };

        // These steps record the account's figures from before the grant.
        if !is_before_billing {
            receipt.id = Some(adjustment.id.clone());
            receipt.granted_before = account.details().all_grants();
            if is_reset || is_prepaid_credit {
                // The `notify_at` thresholds now refer to the refilled balance.
                self.restart_thresholds(quota, id, &mut account);
            }
        }

        account.add_grant(amount, is_reset)?;
        if is_prepaid_credit && is_before_billing {
            self.reenable_old_thresholds(quota, id, &mut account);
        }
        self.update_constraint(quota, id, &mut account, Demand::Met);
        self.save(id, account);

        self.receipts.insert(receipt_id, receipt);
        Ok(Adjusted { account: id, amount, is_repeat: false })
    }

    /// The quota and the current account of `key`, if the quota accepts grants and the tables have room.
    fn account_to_adjust(&self, key: Key, label: &Label) -> Result<(&AccountQuota, AccountId), AdjustError> {
        let quota = self.quotas.get(key.limit).ok_or(AdjustError::UnknownQuota)?;
        if !quota.definition.records_usage() || quota.is_removed() {
            return Err(AdjustError::UnknownQuota);
        }

        let period = self.period_of(key, 0).ok_or(AdjustError::NoCalendar)?;
        let id = AccountId { key, period };

        if !self.receipts.shares.has_room(Some(owner(key))) {
            return Err(AdjustError::TooManyIds);
        }
        if !self.has_account(id) && !self.has_room(key, || label.clone()) {
            return Err(AdjustError::TooManyAccounts);
        }
        Ok((quota, id))
    }

    /// The grant that makes the whole limit and all top-ups available again: 700, if 300 of 1,000 remain.
    fn reset_amount(&self, quota: &AccountQuota, id: AccountId, account: &Account) -> u64 {
        let remaining = self.balance(quota, id, account).remaining;
        let target = i128::from(account.limit) + i128::from(account.details().topped_up());
        clamp_to_u64(target - remaining)
    }

    /// Voids the part of a grant that is neither spent nor leased. A repeat returns the first result.
    pub(super) fn void(&mut self, quota: LimitId, id: &str) -> Result<Adjusted, AdjustError> {
        let id = AdjustmentId::of(quota, id);
        let mut receipt = self.receipts.get(id).cloned().ok_or(AdjustError::UnknownGrant)?;
        let account = receipt.account;
        if let Some((_, amount)) = receipt.voided {
            return Ok(Adjusted { account, amount, is_repeat: true });
        }
        if receipt.is_reset {
            return Err(AdjustError::NotAGrant);
        }
        if self.has_ended(account) {
            return Err(AdjustError::Expired);
        }

        // Nodes may already have spent their leases, so leased amounts cannot be voided.
        let amount = self.unspent_of_grant(&receipt, Leases::CountAsSpent);
        self.change_granted(account, |granted| granted - amount);

        // Each newer grant records the sum of the grants before it, which has just shrunk.
        let granted_with_this = receipt.granted_before + receipt.amount;
        let is_newer =
            |grant: &Receipt| grant.account == account && grant.granted_before >= granted_with_this;
        for (newer_id, mut newer) in self.receipts.grants_where(is_newer) {
            newer.granted_before -= amount;
            self.receipts.insert(newer_id, newer);
        }

        receipt.voided = Some((self.calendar.minute, amount));
        self.receipts.insert(id, receipt);
        Ok(Adjusted { account, amount, is_repeat: false })
    }

    /// Changes the sum of an account's grants, if the account exists.
    fn change_granted(&mut self, id: AccountId, change: impl FnOnce(u64) -> u64) {
        self.change_granted_or_create(id, id, change);
    }

    /// Changes the sum of an account's grants. If the account is new, it gets the label of `label_from`.
    fn change_granted_or_create(
        &mut self,
        id: AccountId,
        label_from: AccountId,
        change: impl FnOnce(u64) -> u64,
    ) {
        let Some(quota) = self.quotas.get(id.key.limit) else { return };
        let Some(labeled) = self.store.find(label_from) else { return };

        let mut account = self.open(quota, id, Some(&labeled.label));
        let details = account.details_mut();
        details.granted = change(details.granted);
        self.update_constraint(quota, id, &mut account, Demand::Met);
        self.save(id, account);
    }

    /// After the calendar was set back: moves the grants of periods that have not begun to the current ones.
    pub(super) fn move_grants_back(&mut self) {
        let minute = self.calendar.minute;
        let future_grants = self.receipts.grants_where(|grant| grant.account.period.start() > minute);

        for (id, mut receipt) in future_grants {
            let future = receipt.account;
            let Some(period) = self.period_of(future.key, 0) else { continue };
            // The successor of a closed period has begun, even if its start is ahead of the calendar.
            if future.period.start() <= period.start() {
                continue;
            }
            let current = AccountId { key: future.key, period };
            // A voided part of the grant does not move.
            let amount = receipt.net().min(self.topped_up(future));

            // The grant becomes the newest one of the current account.
            receipt.account = current;
            receipt.applied_at = minute;
            receipt.granted_before = details_of(self.store.find(current).as_deref()).all_grants();

            self.change_granted_or_create(current, future, |granted| granted.saturating_add(amount));
            self.change_granted(future, |granted| granted - amount);
            self.receipts.insert(id, receipt);
        }
    }
}

impl Account {
    /// A reset is booked as a grant of all that was consumed. It must not reduce the overage as a top-up does,
    /// and earlier limits must not pay for the same usage again.
    fn prepare_reset(&mut self) {
        self.freeze_overage();
        self.details_mut().earlier_limits = EarlierLimits::NONE;
    }

    fn add_grant(&mut self, amount: u64, is_reset: bool) -> Result<(), AdjustError> {
        let details = self.details_mut();
        details.granted = match details.granted.checked_add(amount) {
            Some(granted) if granted <= Unit::SCALED_MAX => granted,
            _ => return Err(AdjustError::Overflow),
        };
        if is_reset {
            details.restored += amount;
        }
        Ok(())
    }
}
