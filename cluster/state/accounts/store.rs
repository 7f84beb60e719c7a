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
/// The history has room for this many rows per account of that bound, which take about the same memory.
const HISTORY_ROWS_PER_ACCOUNT: u64 = 8;
/// A block takes the room of this many rows besides its own.
const BLOCK_OVERHEAD_ROWS: i64 = 4;
/// Eviction takes time, and spares the previous period. If the history still reaches this multiple of its
/// bound, unknown keys are rejected.
const HISTORY_OVERRUN_MAX: u64 = 2;
/// Pages are small, because each log entry copies those that it changes.
const PAGES: usize = 1 << 15;
const NOTICE_PAGES: usize = 1 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Store {
    open: Paged<AccountId, Account>,
    /// It has as many pages as `open`, so both are in the same order.
    history: History,
    /// Of open and packed accounts together, which share one bound before protocol 12.
    room: Room,
    open_room: Room,
    /// In rows.
    history_room: Room,
    /// The rows that the keys of each quota take in the history, apart from known keys.
    bounded_history: BTreeMap<LimitId, u64>,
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
            open_room: Room::new(accounts_max),
            history_room: Room::new(accounts_max * HISTORY_ROWS_PER_ACCOUNT),
            bounded_history: BTreeMap::new(),
            by_quota: BTreeMap::new(),
            pending_notices: Paged::new(NOTICE_PAGES),
            pending_notice_count: 0,
            digest: 0,
        }
    }

    pub fn room(&self) -> &Room {
        &self.room
    }

    pub fn open_room(&self) -> &Room {
        &self.open_room
    }

    pub fn history_room(&self) -> &Room {
        &self.history_room
    }

    pub fn bounded_history_by_quota(&self) -> impl Iterator<Item = (LimitId, u64)> {
        self.bounded_history.iter().map(|(quota, rows)| (*quota, *rows))
    }

    /// Whether `key` may open another account, from protocol 12 on.
    pub fn admits(&self, key: Key, standing: Standing) -> bool {
        let history_max = HISTORY_OVERRUN_MAX * self.history_room.limit();
        self.open_room.is_exempt(key, standing)
            || (self.open_room.admits(key, standing) && self.history_room.is_within(key, history_max))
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
                    self.count_open(id.key, standing, 1);
                    self.count_open(id.key, before.standing, -1);
                }
            }
            None => {
                self.count_open(id.key, standing, 1);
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
        self.count_open(id.key, account.standing, -1);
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
        self.count_block(first.key, &old, -1);

        while let Some(row) = rows.first() {
            let first = AccountId { period: row.period, ..first };
            let rest = rows.split_off(rows.len().min(ROWS_MAX));
            self.insert_block(first, Block::new(old.label.clone(), standing, rows));
            rows = rest;
        }
    }

    /// None of its accounts may be stored yet.
    pub fn insert_block(&mut self, first: AccountId, block: Block) {
        self.count_block(first.key, &block, 1);
        self.history.insert(first, block);
    }

    fn count_open(&mut self, key: Key, standing: Standing, accounts: i64) {
        self.room.count(key, standing, accounts);
        self.open_room.count(key, standing, accounts);
        add_to(&mut self.by_quota, key.limit, accounts);
    }

    /// - `sign`: 1 for an added block, and -1 for a removed one.
    fn count_block(&mut self, key: Key, block: &Block, sign: i64) {
        let accounts = sign * i64::from(block.row_count);
        self.room.count(key, block.standing, accounts);
        add_to(&mut self.by_quota, key.limit, accounts);

        let rows = accounts + sign * BLOCK_OVERHEAD_ROWS;
        self.history_room.count(key, block.standing, rows);
        if block.standing != Standing::Known {
            add_to(&mut self.bounded_history, key.limit, rows);
        }
    }

    /// # Panics
    /// If derived data differs from the accounts, or an account is stored twice.
    pub fn check(&self) {
        let mut recounted = Self::with_capacity(self.room.limit());
        let mut pending = 0;
        for (id, account) in self.open.iter() {
            recounted.digest = recounted.digest.wrapping_add(account.digest(*id));
            recounted.count_open(id.key, account.standing, 1);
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
        assert_eq!(recounted.open_room, self.open_room, "open accounts are counted by owner");
        assert_eq!(recounted.history_room, self.history_room, "the history is counted by owner");
        assert_eq!(recounted.bounded_history, self.bounded_history, "the history is counted by quota");
        assert_eq!(pending, self.pending_notices.iter().count(), "pending notices are indexed");
        assert_eq!(pending as u64, self.pending_notice_count, "pending notices are counted");

        let positions: Vec<_> = self.ids_after(None, |_| true).map(|id| self.position(id)).collect();
        assert!(positions.is_sorted_by(|a, b| a < b), "an account is stored once");
        assert_eq!(positions.len() as u64, self.total(), "accounts are counted");
    }
}

/// A count that reaches 0 is removed.
fn add_to(counts: &mut BTreeMap<LimitId, u64>, quota: LimitId, change: i64) {
    let count = counts.entry(quota).or_default();
    *count = count.checked_add_signed(change).expect("a removed account was counted");
    if *count == 0 {
        counts.remove(&quota);
    }
}
