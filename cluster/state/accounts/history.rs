//! The final accounts, packed into blocks (docs/internals/accounts.md, "History").
//!
//! The sweep moves an account here once it is final and no webhook is due for it. Reports
//! and the sweep of open accounts then no longer copy or visit it. An account that changes after all, for
//! example because the calendar was set back, becomes an open one again.

use super::Accounts;
use super::account::Account;
use super::block::{Block, Row};
use super::ids::{AccountId, Minute, PeriodId};
use super::notices::EventState;
use super::quotas::AccountQuota;
use super::sweep::UNANNOUNCED_RETENTION;
use crate::ids::Key;
use crate::paged::Paged;

/// No account is unpacked for its webhook while this many have one due. An open account takes about 20 times the
/// memory, so `notify_final` must not unpack the whole history faster than the webhooks are delivered.
const PENDING_NOTICES_MAX: u64 = 1 << 14;

/// Blocks by the ID of their first account. The blocks of a key do not overlap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct History {
    blocks: Paged<AccountId, Block>,
    totals: Totals,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub blocks: u64,
    pub rows: u64,
    pub bytes: u64,
    /// Wrapping sum of the blocks' digests.
    pub digest: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistorySweep {
    /// The last visited block.
    pub(crate) after: Option<AccountId>,
    /// The periods of all packed accounts end by this minute.
    pub(crate) packed_until: Minute,
}

impl History {
    pub fn new(pages: usize) -> Self {
        Self { blocks: Paged::new(pages), totals: Totals::default() }
    }

    pub fn totals(&self) -> Totals {
        self.totals
    }

    pub fn blocks_after(&self, after: Option<AccountId>) -> impl Iterator<Item = &(AccountId, Block)> {
        self.blocks.iter_after(after)
    }

    /// Oldest first.
    pub fn blocks_of(&self, key: Key) -> impl Iterator<Item = &(AccountId, Block)> {
        let before = before_periods_of(key);
        let following = self.blocks.chunk(self.blocks.page_of(&before), Some(before), usize::MAX);
        following.iter().take_while(move |(first, _)| first.key == key)
    }

    /// The only block that can have the account.
    pub fn block_for(&self, id: AccountId) -> Option<&(AccountId, Block)> {
        self.blocks_of(id.key).take_while(|(first, _)| *first <= id).last()
    }

    pub fn get(&self, id: AccountId) -> Option<Account> {
        let (_, block) = self.block_for(id)?;
        let row = block.rows().into_iter().find(|row| row.period == id.period)?;
        Some(row.restore(block))
    }

    /// The accounts that follow `after`, of the keys that `is_wanted` selects.
    pub fn ids_after(
        &self,
        after: Option<AccountId>,
        is_wanted: impl Fn(Key) -> bool,
    ) -> impl Iterator<Item = AccountId> {
        // `after` may be in the middle of a block.
        let blocks = self.blocks.iter_after(after.map(|after| before_periods_of(after.key)));
        let ids = blocks.filter(move |(first, _)| is_wanted(first.key)).flat_map(ids_in);
        ids.skip_while(move |id| after.is_some_and(|after| id.key == after.key && *id <= after))
    }

    /// No block may have this ID.
    pub fn insert(&mut self, first: AccountId, block: Block) {
        self.totals.blocks += 1;
        self.totals.rows += u64::from(block.row_count);
        self.totals.bytes += block.size() as u64;
        self.totals.digest = self.totals.digest.wrapping_add(block.digest(first));
        self.blocks.set(first, block);
    }

    pub fn remove(&mut self, first: AccountId) -> Option<Block> {
        let block = self.blocks.remove(&first)?;
        self.totals.blocks -= 1;
        self.totals.rows -= u64::from(block.row_count);
        self.totals.bytes -= block.size() as u64;
        self.totals.digest = self.totals.digest.wrapping_sub(block.digest(first));
        Some(block)
    }
}

/// Sorts before all blocks of the key, because an endless period is never final.
fn before_periods_of(key: Key) -> AccountId {
    AccountId { key, period: PeriodId::ENDLESS }
}

/// Oldest first.
pub(super) fn ids_in((first, block): &(AccountId, Block)) -> impl Iterator<Item = AccountId> + use<> {
    let key = first.key;
    block.rows().into_iter().map(move |row| AccountId { key, period: row.period })
}

impl Accounts {
    /// Stores a settled account, in the history if nothing is left to do for it.
    pub(super) fn save_settled(&mut self, id: AccountId, mut account: Account) {
        let stays_for_webhook = account.is_notice_pending() && !self.postpones_webhooks(id);
        let is_at_rest = self.is_final(id) && !stays_for_webhook && self.pledges.get(id).is_none();
        if !self.old_rules().before_account_history() && is_at_rest {
            // The event becomes due again when the account is unpacked.
            if account.details().events.is_final_due() {
                account.details_mut().events.finalized = EventState::Idle;
            }
            self.history_sweep.packed_until = self.history_sweep.packed_until.max(self.settled_until());
            self.store.pack(id, &account);
        } else {
            self.store.set(id, account);
        }
    }

    /// Whether an account is packed although a webhook is due for it. Otherwise, a receiver that is down would
    /// keep the accounts of all kept periods open.
    fn postpones_webhooks(&self, id: AccountId) -> bool {
        let precedes_previous_period = |quota: &AccountQuota| {
            quota.bounds(id).has_ended_by(quota.start_of_past_period(self.calendar.minute, 1))
        };
        self.has_history_bound
            && self.store.pending_notice_count() > PENDING_NOTICES_MAX
            && self.quotas.get(id.key.limit).is_some_and(precedes_previous_period)
    }

    /// Whether the calendar was set back so far that the history may have accounts that are no longer final.
    pub(super) fn may_history_reopen(&self) -> bool {
        self.history_sweep.packed_until > self.settled_until()
    }

    /// Visits the next blocks. Each block, and each account that leaves the history, costs 1 of `budget`.
    pub(super) fn sweep_history(&mut self, mut budget: usize) {
        while budget > 0 {
            let next = self.store.history().blocks_after(self.history_sweep.after).next().cloned();
            self.history_sweep.after = next.as_ref().map(|(first, _)| *first);
            let Some((first, block)) = next else {
                self.finish_history_pass();
                return;
            };

            let reopened = self.sweep_block(first, &block);
            budget = budget.saturating_sub(1 + reopened.len());

            for row in reopened {
                let id = AccountId { period: row.period, ..first };
                let account = row.restore(&block);
                self.store.set(id, account.clone());
                self.sweep_account(id, account);
            }
        }
    }

    fn finish_history_pass(&mut self) {
        // The pass that a set-back has started has unpacked all accounts of the reopened periods.
        if std::mem::take(&mut self.replay.horizon.awaits_history) {
            self.history_sweep.packed_until = self.history_sweep.packed_until.min(self.settled_until());
        }
        self.plan_eviction();
    }

    /// Drops the expired and evicted rows, and updates the standing. Removes and returns the rows that must be open again.
    fn sweep_block(&mut self, first: AccountId, block: &Block) -> Vec<Row> {
        let Some(quota) = self.quotas.get(first.key.limit) else {
            self.store.replace_block(first, block.standing, Vec::new());
            return Vec::new();
        };

        let lacks_room = self.lacks_history_room(first.key, block.standing);
        let evicted_until = quota.schedule.retention.evicted_until;

        let mut kept = Vec::new();
        let mut reopened = Vec::new();
        let mut deleted_until = None;
        let mut evicted_end = None;
        for row in block.rows() {
            let id = AccountId { period: row.period, ..first };
            let bounds = quota.bounds(id);
            let lacks_terms = self.replay.horizon.awaits_history && self.has_missed_changes(id);
            let lacks_webhook = quota.definition.notify_final && !row.is_announced;
            let can_announce = lacks_webhook && self.store.pending_notice_count() < PENDING_NOTICES_MAX;
            let grace = if lacks_webhook { UNANNOUNCED_RETENTION } else { 0 };
            let expired_until = quota.schedule.kept_after.saturating_sub(grace);

            if can_announce || lacks_terms || !bounds.has_ended_by(self.settled_until()) {
                reopened.push(row);
            } else if bounds.has_ended_by(expired_until) && !self.is_expiry_paused() {
                deleted_until = deleted_until.max(bounds.end());
            } else if lacks_room && bounds.has_ended_by(evicted_until) && !self.is_expiry_paused() {
                evicted_end = evicted_end.max(bounds.end());
            } else {
                kept.push(row);
            }
        }

        let oldest_spared = if lacks_room { kept.first() } else { None };
        let spared_end =
            oldest_spared.and_then(|row| quota.bounds(AccountId { period: row.period, ..first }).end());

        let standing = self.standing(quota, first.key, &block.label);
        // This precedes the removal of the rows, which can end the shortage.
        if let Some(end) = evicted_end {
            self.record_eviction(first.key, end);
        }
        if standing != block.standing || kept.len() != usize::from(block.row_count) {
            self.store.replace_block(first, standing, kept);
        }
        if let Some(end) = deleted_until {
            self.record_deletion(first.key.limit, end);
        }
        if let Some(end) = spared_end {
            self.note_spared(first.key.limit, end);
        }
        reopened
    }
}
