//! What is left of each grant, and how long it is remembered. A key spends its limit first, then its grants,
//! oldest first.

use std::sync::Arc;

use config::quota::Quota;

use super::Accounts;
use super::account::{Account, details_of};
use super::balance::{Balance, clamp_to_u64};
use super::ids::{AccountId, Minute, PeriodId};
use super::label::Label;
use super::quotas::{AccountQuota, DAY};
use super::receipts::{AdjustmentId, Receipt};
use crate::ids::{Key, LimitId};

/// How long a receipt is kept at least, so that a repeated command is recognized.
const ID_RETENTION: Minute = 35 * DAY;

/// A grant or a reset. Amounts are in the ledger's unit of the quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantRow {
    /// Its position in [`Accounts::grants`].
    pub cursor: AdjustmentId,
    /// `None` if it was made before protocol 6, which stored only a hash.
    pub id: Option<Arc<str>>,
    pub account: AccountId,
    /// The real bounds of its period.
    pub bounds: PeriodId,
    pub quota: Arc<Quota>,
    pub label: Label,
    pub is_reset: bool,
    pub applied_at: Minute,
    pub amount: u64,
    /// What can still be spent. 0 for a reset, and once its period has ended.
    pub left: u64,
    /// When it was voided, and the amount that was taken back.
    pub voided: Option<(Minute, u64)>,
}

/// How to count leased amounts, which nodes may have spent without having reported it yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Leases {
    CountAsSpent,
    CountAsUnspent,
}

impl Account {
    /// What is left of its limit and grants. Under a soft limit, `remaining` also has the room for overage.
    pub(super) fn left_before_overage(&self, balance: &Balance) -> i128 {
        balance.remaining.min(i128::from(self.covered()) - i128::from(self.used))
    }
}

impl Accounts {
    /// The grants and resets of the selected keys that follow `after`, in an arbitrary order that never
    /// changes. Those of expired accounts are left out.
    pub fn grants(
        &self,
        after: Option<AdjustmentId>,
        is_wanted: impl Fn(Key) -> bool,
    ) -> impl Iterator<Item = GrantRow> {
        let wanted = self.receipts.after(after).filter(move |(_, receipt)| is_wanted(receipt.account.key));
        wanted.filter_map(|(id, receipt)| self.grant_row(*id, receipt))
    }

    pub fn grant(&self, quota: LimitId, id: &str) -> Option<GrantRow> {
        let id = AdjustmentId::of(quota, id);
        self.grant_row(id, self.receipts.get(id)?)
    }

    fn grant_row(&self, cursor: AdjustmentId, receipt: &Receipt) -> Option<GrantRow> {
        let account = receipt.account;
        Some(GrantRow {
            cursor,
            id: receipt.id.clone(),
            account,
            bounds: self.bounds(account),
            quota: Arc::clone(&self.quotas.get(account.key.limit)?.definition),
            label: self.store.find(account)?.label.clone(),
            is_reset: receipt.is_reset,
            applied_at: receipt.applied_at,
            amount: receipt.amount,
            left: self.unspent_of_grant(receipt, Leases::CountAsUnspent),
            voided: receipt.voided,
        })
    }

    pub(crate) fn topped_up(&self, id: AccountId) -> u64 {
        details_of(self.store.find(id).as_deref()).topped_up()
    }

    /// How much of all grants of an account is not spent. Resets do not count.
    pub(super) fn unspent_grants(
        &self,
        quota: &AccountQuota,
        id: AccountId,
        account: &Account,
        leases: Leases,
    ) -> u64 {
        let balance = self.balance(quota, id, account);
        let mut unspent = account.left_before_overage(&balance);
        if leases == Leases::CountAsSpent {
            unspent -= i128::from(balance.leased);
        }
        clamp_to_u64(unspent).min(account.details().topped_up())
    }

    /// How much of a grant can still be spent. 0 for a reset, and once the grant's period has ended.
    pub(super) fn unspent_of_grant(&self, receipt: &Receipt, leases: Leases) -> u64 {
        let id = receipt.account;
        let Some(quota) = self.quotas.get(id.key.limit) else { return 0 };
        if receipt.is_reset || self.has_ended(id) {
            return 0;
        }

        let account = self.open(quota, id, None);
        let unspent = self.unspent_grants(quota, id, &account, leases);

        // Grants are spent oldest first. If 70 are unspent and newer grants total 50, this grant has 20 left.
        let newer_grants =
            account.details().all_grants().saturating_sub(receipt.granted_before + receipt.net());
        unspent.saturating_sub(newer_grants).min(receipt.net())
    }

    /// Checks the next `budget` receipts, and drops those that have expired.
    pub(super) fn sweep_receipts(&mut self, budget: usize) {
        let visited: Vec<_> = self.receipts.after(self.receipts.cursor).take(budget).cloned().collect();
        let is_end_of_pass = visited.len() < budget;
        self.receipts.cursor = if is_end_of_pass { None } else { visited.last().map(|(id, _)| *id) };

        for (id, receipt) in visited {
            let age = self.calendar.minute.saturating_sub(receipt.changed_at());
            if age > ID_RETENTION && !self.keeps_old_receipt(&receipt) {
                self.receipts.remove(id);
            }
        }
    }

    /// Whether a receipt outlives [`ID_RETENTION`], because it explains a bill that is still stored, or
    /// prepaid credit that can still be spent.
    fn keeps_old_receipt(&self, receipt: &Receipt) -> bool {
        if self.old_rules().before_billing() || !self.has_account(receipt.account) {
            return false;
        }
        // Old receipts must leave room for new grants.
        if self.receipts.shares.is_half_full() {
            return false;
        }

        let is_prepaid_credit = receipt.account.period == PeriodId::ENDLESS;
        !is_prepaid_credit || self.unspent_of_grant(receipt, Leases::CountAsUnspent) > 0
    }
}
