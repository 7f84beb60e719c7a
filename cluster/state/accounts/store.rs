//! Storage of accounts, with the counts, the index and the checksum that are derived from them. An account is
//! either open, or packed into the [`History`].

use std::borrow::Cow;
use std::collections::BTreeMap;

use world::bounds::SizeBound;

use super::account::Account;
use super::block::{Block, ROWS_MAX, Row};
use super::history::{History, ids_in};
use super::ids::{AccountId, PeriodId};
use super::label::Label;
use super::room::Room;
use super::standing::Standing;
use crate::ids::{Key, LimitId};
use crate::paged::Paged;

/// No unknown key is admitted once this many accounts count against the bound.
const ACCOUNTS_MAX: usize = 1 << 22;
/// Pages are small, because each log entry copies those that it changes.
const PAGES: usize = 1 << 15;
const NOTICE_PAGES: usize = 1 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Store {
    open: Paged<AccountId, Account>,
    /// It has as many pages as `open`, so both are in the same order.
    history: History,
    room: Room,
    /// Open and packed accounts.
    by_quota: BTreeMap<LimitId, u64>,
    /// The accounts for which a webhook is due. They are all open.
    pending_notices: Paged<AccountId, ()>,
    pending_notice_count: u64,
    /// Wrapping sum of the open accounts' digests.
    digest: u64,
}

impl Default for Store {
    fn default() -> Self {
        Self::with_capacity(SizeBound::Accounts.size(ACCOUNTS_MAX) as u64)
    }
}

impl Store {
    pub fn with_capacity(accounts_max: u64) -> Self {
        Self {
            open: Paged::new(PAGES),
            history: History::new(PAGES),
            room: Room::new(accounts_max),
            by_quota: BTreeMap::new(),
            pending_notices: Paged::new(NOTICE_PAGES),
            pending_notice_count: 0,
            digest: 0,
        }
    }

    pub fn room(&self) -> &Room {
        &self.room
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    pub fn digest(&self) -> u64 {
        self.digest.wrapping_add(self.history.totals().digest)
    }

    /// The number of open and packed accounts.
    pub fn total(&self) -> u64 {
        self.by_quota.values().sum()
    }

    pub fn has_accounts_of(&self, quota: LimitId) -> bool {
        self.by_quota.contains_key(&quota)
    }

    /// An open account.
    pub fn get(&self, id: AccountId) -> Option<&Account> {
        self.open.get(&id)
    }

    /// An open or a packed account.
    pub fn find(&self, id: AccountId) -> Option<Cow<'_, Account>> {
        match self.get(id) {
            Some(account) => Some(Cow::Borrowed(account)),
            None => self.history.get(id).map(Cow::Owned),
        }
    }

    /// The open accounts that follow `after`, in an order that never changes.
    pub fn after(&self, after: Option<AccountId>) -> impl Iterator<Item = &(AccountId, Account)> {
        self.open.iter_after(after)
    }

    /// The open and packed accounts of the keys that `is_wanted` selects, in the order of [`Store::after`].
    pub fn ids_after(
        &self,
        after: Option<AccountId>,
        is_wanted: impl Fn(Key) -> bool + Copy,
    ) -> impl Iterator<Item = AccountId> {
        let mut open = self.after(after).map(|(id, _)| *id).filter(move |id| is_wanted(id.key)).peekable();
        let mut packed = self.history.ids_after(after, is_wanted).peekable();
        std::iter::from_fn(move || match (open.peek(), packed.peek()) {
            (Some(first), Some(second)) if self.position(*first) < self.position(*second) => open.next(),
            (_, Some(_)) => packed.next(),
            (_, None) => open.next(),
        })
    }

    fn position(&self, id: AccountId) -> (usize, AccountId) {
        (self.open.page_of(&id), id)
    }

    /// One label for each open account and each block.
    pub fn labels(&self) -> impl Iterator<Item = (Key, &Label)> {
        let open = self.after(None).map(|(id, account)| (id.key, &account.label));
        open.chain(self.history.blocks_after(None).map(|(first, block)| (first.key, &block.label)))
    }

    /// The accounts of one tenant, in the order of [`Store::after`]. If the tenant has keys with several
    /// parts, it visits all open accounts and blocks, but unpacks only the tenant's.
    pub fn of_tenant(
        &self,
        tenant: u64,
        after: Option<AccountId>,
    ) -> Box<dyn Iterator<Item = AccountId> + Send + '_> {
        if self.room.has_composite_keys(tenant) {
            return Box::new(self.ids_after(after, move |key| key.tenant == tenant));
        }

        let mut found: Vec<_> = self.own_keys(tenant).flat_map(|key| self.of_key(key)).collect();
        if let Some(after) = after {
            found.retain(|id| self.position(*id) > self.position(after));
        }
        found.sort_by_key(|id| self.position(*id));
        Box::new(found.into_iter())
    }

    /// The key that the tenant would have in each quota, if that were keyed by tenant alone.
    pub fn own_keys(&self, tenant: u64) -> impl Iterator<Item = Key> {
        self.by_quota.keys().map(move |limit| Key { limit: *limit, tenant, value: tenant })
    }

    /// The accounts of one key, oldest first.
    pub fn of_key(&self, key: Key) -> Vec<AccountId> {
        let packed = self.history.blocks_of(key).flat_map(ids_in);
        let mut ids: Vec<_> = packed.chain(self.open_of_key(key)).collect();
        ids.sort_unstable();
        ids
    }

    pub fn has_key(&self, key: Key) -> bool {
        self.open_of_key(key).next().is_some() || self.history.blocks_of(key).next().is_some()
    }

    fn open_of_key(&self, key: Key) -> impl Iterator<Item = AccountId> {
        let page = self.open.page_of(&AccountId { key, period: PeriodId::ENDLESS });
        self.open.chunk(page, None, usize::MAX).iter().map(|(id, _)| *id).filter(move |id| id.key == key)
    }

    pub fn pending_notices(&self, after: Option<AccountId>) -> impl Iterator<Item = AccountId> {
        self.pending_notices.iter_after(after).map(|(id, ())| *id)
    }

    pub fn pending_notice_count(&self) -> u64 {
        self.pending_notice_count
    }

    /// Stores an open account. It replaces a packed one with this ID.
    pub fn set(&mut self, id: AccountId, mut account: Account) {
        account.compact();
        // Avoids copying a shared page.
        if self.get(id) == Some(&account) {
            return;
        }

        self.digest = self.digest.wrapping_add(account.digest(id));
        let is_pending = account.is_notice_pending();
        let standing = account.standing;
        let before = self.open.set(id, account);
        match &before {
            Some(before) => {
                self.digest = self.digest.wrapping_sub(before.digest(id));
                if before.standing != standing {
                    self.room.count(id.key, before.standing, -1);
                    self.room.count(id.key, standing, 1);
                }
            }
            None => {
                self.count(id.key, standing, 1);
                self.remove_packed(id);
            }
        }

        let was_pending = before.is_some_and(|before| before.is_notice_pending());
        if is_pending && !was_pending {
            self.pending_notices.set(id, ());
            self.pending_notice_count += 1;
        } else if was_pending && !is_pending {
            self.pending_notices.remove(&id);
            self.pending_notice_count -= 1;
        }
    }

    /// Removes an open account.
    pub fn remove(&mut self, id: AccountId) {
        let Some(account) = self.open.remove(&id) else { return };
        self.digest = self.digest.wrapping_sub(account.digest(id));
        self.count(id.key, account.standing, -1);
        if self.pending_notices.remove(&id).is_some() {
            self.pending_notice_count -= 1;
        }
    }

    /// Replaces an open account with a packed `account`. The block that receives it takes its standing.
    pub fn pack(&mut self, id: AccountId, account: &Account) {
        self.remove(id);

        let nearest = self.history.block_for(id).or_else(|| self.history.blocks_of(id.key).next());
        let Some((first, block)) = nearest else {
            self.insert_block(id, Block::of(id.period, account));
            return;
        };

        let mut rows = block.rows();
        let position = rows.partition_point(|row| row.period < id.period);
        rows.insert(position, Row::new(id.period, account, &block.label));
        self.replace_block(*first, account.standing, rows);
    }

    fn remove_packed(&mut self, id: AccountId) {
        let Some((first, block)) = self.history.block_for(id) else { return };
        let mut others = block.rows();
        others.retain(|row| row.period != id.period);
        if others.len() != usize::from(block.row_count) {
            self.replace_block(*first, block.standing, others);
        }
    }

    /// Replaces a block with as many blocks as `rows` need. They keep its label.
    pub fn replace_block(&mut self, first: AccountId, standing: Standing, mut rows: Vec<Row>) {
        let Some(old) = self.history.remove(first) else { return };
        self.count(first.key, old.standing, -i64::from(old.row_count));

        while let Some(row) = rows.first() {
            let first = AccountId { period: row.period, ..first };
            let rest = rows.split_off(rows.len().min(ROWS_MAX));
            self.insert_block(first, Block::new(old.label.clone(), standing, rows));
            rows = rest;
        }
    }

    /// None of its accounts may be stored yet.
    pub fn insert_block(&mut self, first: AccountId, block: Block) {
        self.count(first.key, block.standing, block.row_count.into());
        self.history.insert(first, block);
    }

    fn count(&mut self, key: Key, standing: Standing, accounts: i64) {
        self.room.count(key, standing, accounts);

        let count = self.by_quota.entry(key.limit).or_default();
        *count = count.checked_add_signed(accounts).expect("a removed account was counted");
        if *count == 0 {
            self.by_quota.remove(&key.limit);
        }
    }

    /// # Panics
    /// If derived data differs from the accounts, or an account is stored twice.
    pub fn check(&self) {
        let mut recounted = Self::with_capacity(self.room.limit());
        let mut pending = 0;
        for (id, account) in self.open.iter() {
            recounted.digest = recounted.digest.wrapping_add(account.digest(*id));
            recounted.count(id.key, account.standing, 1);
            pending += usize::from(account.is_notice_pending());
        }
        for (first, block) in self.history.blocks_after(None) {
            assert_eq!(block.rows()[0].period, first.period, "a block has the ID of its first account");
            recounted.insert_block(*first, block.clone());
        }

        assert_eq!(recounted.digest, self.digest, "the checksum matches the accounts");
        assert_eq!(recounted.history.totals(), self.history.totals(), "blocks are counted");
        assert_eq!(recounted.by_quota, self.by_quota, "accounts are counted by quota");
        assert_eq!(recounted.room, self.room, "accounts are counted by owner");
        assert_eq!(pending, self.pending_notices.iter().count(), "pending notices are indexed");
        assert_eq!(pending as u64, self.pending_notice_count, "pending notices are counted");

        let positions: Vec<_> = self.ids_after(None, |_| true).map(|id| self.position(id)).collect();
        assert!(positions.is_sorted_by(|a, b| a < b), "an account is stored once");
        assert_eq!(positions.len() as u64, self.total(), "accounts are counted");
    }
}
