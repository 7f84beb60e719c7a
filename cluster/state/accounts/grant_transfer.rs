//! Moves the unspent grants of a closed period to the next one (docs/internals/grants.md, "Closed periods").
//!
//! A key has 70 left of a grant when its period is closed, and nodes have leased 8 of them. 62 move at once.
//! If the nodes then report a cost of 3, the other 5 follow. So no unit can be spent in both periods.

use std::collections::BTreeSet;

use config::quota::KeyPart;

use super::Accounts;
use super::account::{Account, details_of};
use super::balance::clamp_to_u64;
use super::constraint::Demand;
use super::grants::Leases;
use super::ids::AccountId;
use super::quotas::AccountQuota;
use super::receipts::{AdjustmentId, Receipt};
use super::shares::owner;

/// An account's part in the move of grants. The successor of a closed period can be closed too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GrantTransfer {
    /// Its period was closed while it had unspent grants.
    pub is_source: bool,
    /// The grants that have stayed in the closed periods before it, because they are spent or still leased.
    pub left_behind: u64,
}

impl GrantTransfer {
    pub const NONE: Self = Self { is_source: false, left_behind: 0 };
}

impl Accounts {
    /// Moves the unspent grants of all keys of a tenant, in the quota and the period of `closed`. Must follow the
    /// new settings of the closure, because an account keeps a new anchor from replacing its period.
    pub(crate) fn transfer_grants(&mut self, closed: AccountId) {
        if !self.keeps_grants() || !self.may_have_grants(closed) {
            return;
        }

        let is_closed = |id: AccountId| {
            id.key.limit == closed.key.limit
                && id.key.tenant == closed.key.tenant
                && id.period == closed.period
        };
        let mut grants = self.receipts.grants_where(|grant| is_closed(grant.account));
        // A grant can outlast its receipt.
        let accounts: BTreeSet<_> = grants.iter().map(|(_, grant)| grant.account).chain([closed]).collect();

        grants.sort_by_key(|(_, grant)| grant.account);
        for id in accounts {
            let first = grants.partition_point(|(_, grant)| grant.account < id);
            let end = grants.partition_point(|(_, grant)| grant.account <= id);
            self.start_grant_transfer(id, &grants[first..end]);
        }
    }

    /// Spares most closures the search of all receipts.
    fn may_have_grants(&self, closed: AccountId) -> bool {
        match self.quotas.get(closed.key.limit) {
            Some(quota) if quota.definition.key == [KeyPart::Tenant] => {
                details_of(self.stored(closed)).all_grants() > 0
            }
            Some(_) => self.receipts.shares.held(owner(closed.key)) > 0,
            None => false,
        }
    }

    /// Opens the successor of the closed account `id`, and moves the `grants` that are not spent to it.
    fn start_grant_transfer(&mut self, id: AccountId, grants: &[(AdjustmentId, Receipt)]) {
        let Some(quota) = self.quotas.get(id.key.limit) else { return };
        let Some(period) = self.period_of(id.key, 0) else { return };
        let next_id = AccountId { period, ..id };

        let mut account = self.open(quota, id, None);
        let all_grants = account.details().all_grants();
        // An earlier closed period may yet release what it has leased, and that follows the grants.
        let outstanding = self
            .unspent_grants(quota, id, &account, Leases::CountAsUnspent)
            .saturating_add(account.details().grant_transfer.left_behind);
        if outstanding == 0 {
            return;
        }

        let mut next = self.open(quota, next_id, Some(&account.label));
        next.details_mut().grant_transfer.left_behind = all_grants;
        account.details_mut().grant_transfer.is_source = true;
        // Holders confirm a constraint at once, which releases their draws before the period is final.
        self.update_constraint(quota, id, &mut account, Demand::Unmet);
        self.save(id, account);
        self.save(next_id, next);

        let spent = all_grants - outstanding;
        for (receipt_id, grant) in grants.iter().filter(|(_, it)| it.granted_before + it.net() > spent) {
            self.receipts.insert(*receipt_id, Receipt { account: next_id, ..grant.clone() });
        }
        self.continue_grant_transfer(id);
    }

    /// Whether the account's unspent grants move to the next period. A set-back can undo its closure.
    pub(super) fn is_transferring_grants(&self, id: AccountId, account: &Account) -> bool {
        account.details().grant_transfer.is_source && self.is_closed(id)
    }

    /// The grants that can leave a closed account now, because no node can spend them there.
    pub(super) fn due_grant_transfer(&self, quota: &AccountQuota, id: AccountId, account: &Account) -> u64 {
        if !self.is_transferring_grants(id, account) {
            return 0;
        }

        let balance = self.balance(quota, id, account);
        let held = balance.remaining - balance.free;
        clamp_to_u64(account.left_before_overage(&balance) - held).min(account.details().topped_up())
    }

    /// Moves what a closed account has released to the key's current account. It expires instead if the period
    /// that had the grants has ended meanwhile.
    pub(super) fn continue_grant_transfer(&mut self, id: AccountId) {
        let Some(stored) = self.store.get(id).filter(|it| it.details().grant_transfer.is_source) else {
            return;
        };
        let Some(quota) = self.quotas.get(id.key.limit) else { return };
        let amount = self.due_grant_transfer(quota, id, &self.open(quota, id, None));
        if amount == 0 {
            return;
        }

        let mut account = stored.clone();
        account.details_mut().granted -= amount;

        if let Some(period) = self.period_of(id.key, 0) {
            let current_id = AccountId { period, ..id };
            let mut current = self.open(quota, current_id, None);
            let moved = amount.min(current.details().grant_transfer.left_behind);
            if moved > 0 {
                let details = current.details_mut();
                details.grant_transfer.left_behind -= moved;
                details.granted += moved;
                self.update_constraint(quota, current_id, &mut current, Demand::Met);
                self.save(current_id, current);
            }
        }
        // The account may be final, and `save` would repeat its webhook.
        self.store.set(id, account);
    }
}
