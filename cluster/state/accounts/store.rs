//! Storage of accounts, with the counts, the index and the checksum that are derived from them.

use std::collections::BTreeMap;

use super::account::Account;
use super::ids::{AccountId, PeriodId};
use super::shares::{Shares, owner};
use crate::ids::{Key, LimitId};
use crate::paged::Paged;

/// No new key is admitted beyond this number of accounts.
const ACCOUNTS_MAX: u64 = 1 << 22;
/// Pages are small, because each log entry copies those that it changes.
const PAGES: usize = 1 << 15;
const NOTICE_PAGES: usize = 1 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Store {
    accounts: Paged<AccountId, Account>,
    shares: Shares,
    by_quota: BTreeMap<LimitId, u64>,
    /// The accounts for which a webhook is due.
    pending_notices: Paged<AccountId, ()>,
    /// Wrapping sum of the accounts' digests.
    digest: u64,
}

impl Default for Store {
    fn default() -> Self {
        Self::with_capacity(ACCOUNTS_MAX)
    }
}

/// A tenant has only one key in a quota that is keyed by tenant alone, so that key needs no share.
fn share_owner(key: Key) -> Option<u64> {
    let is_keyed_by_tenant_alone = key.tenant != 0 && key.value == key.tenant;
    if is_keyed_by_tenant_alone { None } else { Some(owner(key)) }
}

impl Store {
    pub fn with_capacity(accounts_max: u64) -> Self {
        Self {
            accounts: Paged::new(PAGES),
            shares: Shares::new(accounts_max),
            by_quota: BTreeMap::new(),
            pending_notices: Paged::new(NOTICE_PAGES),
            digest: 0,
        }
    }

    pub fn shares(&self) -> &Shares {
        &self.shares
    }

    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Whether `key` may open another account.
    pub fn has_room(&self, key: Key) -> bool {
        self.shares.has_room(share_owner(key))
    }

    pub fn has_accounts_of(&self, quota: LimitId) -> bool {
        self.by_quota.contains_key(&quota)
    }

    pub fn get(&self, id: AccountId) -> Option<&Account> {
        self.accounts.get(&id)
    }

    /// The accounts that follow `after`, in an order that never changes.
    pub fn after(&self, after: Option<AccountId>) -> impl Iterator<Item = &(AccountId, Account)> {
        self.accounts.iter_after(after)
    }

    /// The accounts of one tenant, in the order of [`Store::after`]. It visits all accounts if the tenant has
    /// keys with several parts.
    pub fn of_tenant(
        &self,
        tenant: u64,
        after: Option<AccountId>,
    ) -> Box<dyn Iterator<Item = &(AccountId, Account)> + Send + '_> {
        // `shares` counts only the accounts whose keys have several parts.
        if self.shares.held(tenant) > 0 {
            return Box::new(self.after(after).filter(move |(id, _)| id.key.tenant == tenant));
        }

        // All of its accounts are keyed by tenant alone, so one look-up per quota finds them.
        let mut found = Vec::new();
        for limit in self.by_quota.keys() {
            let key = Key { limit: *limit, tenant, value: tenant };
            found.extend(self.of_key(key));
        }

        let position = |id: AccountId| (self.accounts.page_of(&id), id);
        if let Some(after) = after {
            found.retain(|(id, _)| position(*id) > position(after));
        }
        found.sort_by_key(|(id, _)| position(*id));
        Box::new(found.into_iter())
    }

    /// The accounts of one key, oldest first.
    pub fn of_key(&self, key: Key) -> impl Iterator<Item = &(AccountId, Account)> {
        let page = self.accounts.page_of(&AccountId { key, period: PeriodId::ENDLESS });
        self.accounts.chunk(page, None, usize::MAX).iter().filter(move |(id, _)| id.key == key)
    }

    pub fn pending_notices(&self, after: Option<AccountId>) -> impl Iterator<Item = AccountId> {
        self.pending_notices.iter_after(after).map(|(id, ())| *id)
    }

    pub fn set(&mut self, id: AccountId, mut account: Account) {
        account.compact();
        // Avoids copying a shared page.
        if self.get(id) == Some(&account) {
            return;
        }

        self.digest = self.digest.wrapping_add(account.digest(id));
        let is_pending = account.is_notice_pending();
        let before = self.accounts.set(id, account);
        match &before {
            Some(before) => self.digest = self.digest.wrapping_sub(before.digest(id)),
            None => {
                self.shares.add(share_owner(id.key));
                *self.by_quota.entry(id.key.limit).or_default() += 1;
            }
        }

        if is_pending {
            self.pending_notices.set(id, ());
        } else if before.is_some_and(|before| before.is_notice_pending()) {
            self.pending_notices.remove(&id);
        }
    }

    pub fn remove(&mut self, id: AccountId) {
        let Some(account) = self.accounts.remove(&id) else { return };
        self.digest = self.digest.wrapping_sub(account.digest(id));
        self.shares.remove(share_owner(id.key));
        self.pending_notices.remove(&id);

        match self.by_quota.get(&id.key.limit).expect("a removed account was counted") {
            1 => self.by_quota.remove(&id.key.limit),
            count => self.by_quota.insert(id.key.limit, count - 1),
        };
    }

    /// # Panics
    /// If derived data differs from the accounts.
    pub fn check(&self) {
        let mut digest = 0_u64;
        let mut by_quota = BTreeMap::new();
        let mut by_owner = BTreeMap::new();
        let mut pending = 0;
        for (id, account) in self.accounts.iter() {
            digest = digest.wrapping_add(account.digest(*id));
            *by_quota.entry(id.key.limit).or_insert(0) += 1;
            *by_owner.entry(share_owner(id.key)).or_insert(0) += 1;
            pending += usize::from(account.is_notice_pending());
        }

        assert_eq!(digest, self.digest, "the checksum matches the accounts");
        assert_eq!(by_quota, self.by_quota, "accounts are counted by quota");
        assert_eq!(by_quota.values().sum::<u64>(), self.shares.total(), "accounts are counted");
        for (owner, held) in by_owner {
            let is_counted = owner.is_none_or(|owner| self.shares.held(owner) == held);
            assert!(is_counted, "accounts are counted by owner");
        }
        assert_eq!(pending, self.pending_notices.iter().count(), "pending notices are indexed");
    }
}
