//! What is left of each grant, and how long it is remembered. A key spends its limit first, then its grants, oldest first.

use std::sync::Arc;

use config::quota::Quota;

use super::Accounts;
use super::account::details_of;
use super::ids::{AccountId, Minute, PeriodId};
use super::label::Label;
use super::quotas::DAY;
use super::receipts::{AdjustmentId, Receipt};
use crate::ids::{Key, LimitId};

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

impl Accounts {
    /// The grants and resets of the selected keys that follow `after`, in an arbitrary order that never changes. Those of expired
    /// accounts are left out.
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
            id: receipt.entry.id.clone(),
            account,
            bounds: self.bounds(account),
            quota: Arc::clone(&self.quotas.get(account.key.limit)?.definition),
            label: self.store.get(account)?.label.clone(),
            is_reset: receipt.is_reset,
            applied_at: receipt.applied_at,
            amount: receipt.amount,
            left: self.left_of(receipt, false),
            voided: receipt.entry.voided,
        })
    }

    pub(super) fn topped_up(&self, id: AccountId) -> u64 {
        details_of(self.store.get(id)).topped_up()
    }

    /// - `without_leases`: leaves out what the nodes hold, because they may have spent it.
    pub(super) fn left_of(&self, receipt: &Receipt, without_leases: bool) -> u64 {
        let id = receipt.account;
        let Some(quota) = self.quotas.get(id.key.limit).filter(|_| !receipt.is_reset && !self.has_ended(id))
        else {
            return 0;
        };
        let account = self.open(quota, id, None);
        let balance = self.balance(quota, id, &account);
        let unspent = balance.remaining.min(i128::from(account.covered()) - i128::from(account.used));
        let leased = if without_leases { balance.leased } else { 0 };
        let topped_up = account.details().topped_up();
        let newer = topped_up.saturating_sub(receipt.entry.granted_before + receipt.net());
        let left = unspent - i128::from(leased) - i128::from(newer);
        left.clamp(0, receipt.net().min(topped_up).into()) as u64
    }

    /// Checks the next `budget` receipts, and drops those that have expired.
    pub(super) fn sweep_receipts(&mut self, budget: usize) {
        let visited: Vec<_> = self.receipts.after(self.receipts.cursor).take(budget).cloned().collect();
        self.receipts.cursor = visited.last().filter(|_| visited.len() == budget).map(|(id, _)| *id);
        for (id, receipt) in visited {
            let changed_at = receipt.entry.voided.map_or(receipt.applied_at, |(at, _)| at);
            if self.calendar.minute.saturating_sub(changed_at) > ID_RETENTION && !self.is_on_record(&receipt)
            {
                self.receipts.remove(id);
            }
        }
    }

    /// Whether a receipt explains a bill that is still kept, or credit that can still be spent. That may fill only half of the
    /// table, so that it never prevents a new grant.
    fn is_on_record(&self, receipt: &Receipt) -> bool {
        let shares = &self.receipts.shares;
        self.has_billing
            && shares.total() < shares.limit() / 2
            && self.has_account(receipt.account)
            && (receipt.account.period != PeriodId::ENDLESS || self.left_of(receipt, false) > 0)
    }
}
