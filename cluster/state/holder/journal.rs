//! The journal: what this node has admitted from its local shares of calendar quotas, and which of that is on
//! its disk.
//!
//! It outlives the process, so that a restart neither renews a share nor loses a bill. One write is in
//! progress at a time, and the next one takes all changes that were made meanwhile.

mod booking;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::period::PeriodKind;
use serde::{Deserialize, Serialize};
use world::capacity::{Holdings, is_within_share};

use self::booking::Booking;
use super::last_reports::LastReports;
use super::prefetch::PREFETCH_DIVISOR;
use super::request::{Owner, Settlement};
use crate::accounts::{AccountId, Label, Minute, Position, ReportItem, UNLIMITED};

/// The keys of the records on disk. Entries have the keys above these.
const HEAD_KEY: u64 = 0;
const CHECKPOINT_KEY: u64 = 1;

/// This is the layout on disk, so variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalRecord {
    Head(Head),
    /// What the holder had not reported when it lost its quorum.
    Checkpoint(LastReports),
    Entry(LocalUsage),
}

/// Changes that must reach the disk atomically: each key with its new record, or `None` to remove it.
pub type JournalWrite = Arc<[(u64, Option<JournalRecord>)]>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// Random.
    id: u128,
    /// The sequence number of the last report.
    seq: u64,
    /// The items of that report, until the replica shows it.
    pending: Vec<ReportItem>,
    /// The latest minute in which a request was admitted. It keeps a clock that is set back from reopening a
    /// period.
    minute: Minute,
}

/// One account's local share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalUsage {
    /// The size of the share when it was first used, or [`UNLIMITED`].
    pub(super) share: u64,
    /// Costs and open reservations. On disk it includes a margin, so that most requests need not wait for a
    /// write.
    pub(super) spent: u64,
    /// The usage that is not in any report yet.
    pub(super) unreported: ReportItem,
    /// From this minute on, the ledger would not keep the account.
    expires_at: Option<Minute>,
}

impl LocalUsage {
    /// The copy for the disk. With a share of 25,600, it counts 100 more as spent, so the next 100 units are
    /// admitted without waiting for a write.
    fn with_margin(&self) -> Self {
        let margin = if self.share == UNLIMITED { 0 } else { self.share / PREFETCH_DIVISOR };
        Self { spent: self.spent.saturating_add(margin), ..self.clone() }
    }
}

#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
struct Entry {
    usage: LocalUsage,
    /// The key of its record on disk.
    key: u64,
    /// The record on disk counts at least this much as spent.
    covered: u64,
    /// The number of unsettled tickets.
    open: u64,
    /// `None` if an earlier process created it.
    owner: Option<Owner>,
}

#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Journal {
    head: Head,
    entries: BTreeMap<AccountId, Entry>,
    entries_max: u64,
    owners: Holdings<Owner>,
    expiries: BTreeSet<(Minute, AccountId)>,
    /// The calendar when the oldest entry was created.
    first_minute: Minute,
    last_key: u64,
    /// No write has included an entry with a higher key.
    last_written_key: u64,
    /// The entries to save in the next write.
    changed: BTreeSet<AccountId>,
    /// The other changes for the next write: the head, the checkpoint and removed entries.
    records: BTreeMap<u64, Option<JournalRecord>>,
    writing: Option<JournalWrite>,
    /// The number of completed writes.
    written: u64,
    booking: Booking,
}

impl Journal {
    /// - `id`: random.
    pub fn new(id: u128, entries_max: u64) -> Self {
        Self {
            head: Head { id, ..Head::default() },
            entries_max,
            last_key: CHECKPOINT_KEY,
            ..Self::default()
        }
    }

    /// Continues the journal of an earlier process. Returns its checkpoint.
    pub fn restore(&mut self, records: Vec<(u64, JournalRecord)>) -> Option<LastReports> {
        let mut checkpoint = None;
        for (key, record) in records {
            self.last_key = self.last_key.max(key);
            match record {
                JournalRecord::Head(head) => self.head = head,
                JournalRecord::Checkpoint(reports) => checkpoint = Some(reports),
                JournalRecord::Entry(usage) => self.insert(key, usage, None),
            }
        }
        self.last_written_key = self.last_key;
        checkpoint
    }

    /// Whether the ledger has all of the journal's usage.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.head.pending.is_empty()
    }

    /// No period that ends after this minute may be settled yet.
    pub fn unsettled_after(&self) -> Minute {
        if self.is_empty() { Minute::MAX } else { self.first_minute }
    }

    /// See [`Head::minute`].
    pub fn last_minute(&self) -> Minute {
        if self.is_empty() { 0 } else { self.head.minute }
    }

    pub fn get(&self, id: AccountId) -> Option<&LocalUsage> {
        self.entries.get(&id).map(|entry| &entry.usage)
    }

    pub fn has_open_requests(&self, id: AccountId) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.open > 0)
    }

    pub fn has_room(&self, id: AccountId, owner: &Owner) -> bool {
        self.entries.contains_key(&id)
            || is_within_share(self.owners.held(owner), self.entries.len() as u64, self.entries_max)
    }

    /// Whether a restart would count `amount` more as spent, without a further write.
    pub fn covers(&self, id: AccountId, amount: u64) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.usage.spent.saturating_add(amount) <= entry.covered)
    }

    /// Creates the entry of an account that has none.
    pub fn open(
        &mut self,
        position: &Position<'_>,
        share: u64,
        owner: Owner,
        label: Option<Label>,
        calendar: Minute,
    ) {
        if self.is_empty() {
            self.first_minute = calendar;
            self.head.minute = 0;
        }

        let unreported = ReportItem { label, ..ReportItem::empty(position.id) };
        let usage = LocalUsage { share, spent: 0, unreported, expires_at: expiry(position) };
        self.last_key += 1;
        self.insert(self.last_key, usage, Some(owner));
    }

    pub fn reserve(&mut self, id: AccountId, amount: u64, minute: Minute) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.usage.spent = entry.usage.spent.saturating_add(amount);
        entry.open += 1;
        self.changed.insert(id);

        if minute > self.head.minute {
            self.head.minute = minute;
            self.save_head();
        }
    }

    /// Replaces a reservation by its actual cost.
    pub fn settle(&mut self, id: AccountId, reserved: u64, cost: Settlement<'_>) {
        let Some(Entry { usage, open, .. }) = self.entries.get_mut(&id) else { return };
        *open = open.saturating_sub(1);
        usage.spent = usage.spent.saturating_sub(reserved).saturating_add(cost.spent());

        usage.unreported.used = usage.unreported.used.saturating_add(cost.used);
        usage.unreported.lost = usage.unreported.lost.saturating_add(cost.lost);
        usage.unreported.add_waived(cost.waived);
        if let Some(model) = cost.model {
            usage.unreported.models.add(model, cost.used);
        }
        self.changed.insert(id);
    }

    /// Drops some of the entries that have expired by `minute`. Otherwise an hour of limits per minute could
    /// fill the journal.
    pub fn expire(&mut self, minute: Minute) {
        const STEP: usize = 4096;

        // The clock may be set back as far as `head.minute`, and entries that expire later would be needed
        // again.
        let cutoff = minute.min(self.head.minute);
        let expired = self.expiries.iter().take_while(|(at, _)| *at <= cutoff);
        let ids: Vec<_> = expired.take(STEP).map(|(_, id)| *id).collect();
        for id in ids {
            self.remove(id);
        }
    }

    fn insert(&mut self, key: u64, usage: LocalUsage, owner: Option<Owner>) {
        let id = usage.unreported.account;
        if let Some(owner) = &owner {
            self.owners.add(owner, 1);
        }
        if let Some(at) = usage.expires_at {
            self.expiries.insert((at, id));
        }
        self.entries.insert(id, Entry { usage, key, covered: 0, open: 0, owner });
    }

    fn remove(&mut self, id: AccountId) {
        let Some(entry) = self.entries.remove(&id) else { return };
        if let Some(owner) = &entry.owner {
            self.owners.release(owner, 1);
        }
        if let Some(at) = entry.usage.expires_at {
            self.expiries.remove(&(at, id));
        }

        // While the disk does not work, the entries of past minutes must leave nothing behind.
        self.changed.remove(&id);
        if entry.key <= self.last_written_key {
            self.records.insert(entry.key, None);
        } else {
            // Callers may be waiting for the write that would have saved the entry.
            self.save_head();
        }
    }

    fn save_head(&mut self) {
        self.records.insert(HEAD_KEY, Some(JournalRecord::Head(self.head.clone())));
    }

    pub fn set_checkpoint(&mut self, reports: Option<LastReports>) {
        self.records.insert(CHECKPOINT_KEY, reports.map(JournalRecord::Checkpoint));
    }

    /// Whether a change waits for the next write.
    pub fn has_changes(&self) -> bool {
        !self.changed.is_empty() || !self.records.is_empty()
    }

    /// The number of completed writes.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// What [`Journal::written`] will be when all changes so far are on disk.
    pub fn last_write(&self) -> u64 {
        self.written + u64::from(self.writing.is_some()) + u64::from(self.has_changes())
    }

    /// The write in progress, or else a new one if anything has changed.
    pub fn next_write(&mut self) -> Option<JournalWrite> {
        if self.writing.is_some() || !self.has_changes() {
            return self.writing.clone();
        }

        let mut records = Vec::from_iter(std::mem::take(&mut self.records));
        for id in std::mem::take(&mut self.changed) {
            let Some(entry) = self.entries.get_mut(&id) else { continue };
            let saved = entry.usage.with_margin();
            // After a refund, this write covers less than the previous one.
            entry.covered = entry.covered.min(saved.spent);
            records.push((entry.key, Some(JournalRecord::Entry(saved))));
        }

        self.last_written_key = self.last_key;
        self.writing = Some(records.into());
        self.writing.clone()
    }

    /// Records that the write in progress is durable.
    pub fn on_written(&mut self) {
        let Some(write) = self.writing.take() else { return };
        self.written += 1;

        for (key, record) in write.iter() {
            let Some(JournalRecord::Entry(saved)) = record else { continue };
            let Some(entry) = self.entries.get_mut(&saved.unreported.account) else { continue };
            // An entry that was dropped and created again during the write has another key.
            if entry.key == *key {
                entry.covered = saved.spent;
            }
        }
    }
}

/// When an entry may be dropped unreported, because the ledger would have dropped its account without a
/// webhook. `None` for periods above an hour, whose entries do not pile up, unless they are fixed windows.
fn expiry(position: &Position<'_>) -> Option<Minute> {
    let quota = position.quota;
    let end = position.period.end()?;
    if quota.is_fixed_window() {
        return Some(end);
    }

    let has_short_period = matches!(quota.period, Some(PeriodKind::Minute | PeriodKind::Hour));
    if quota.notify_final || !has_short_period {
        return None;
    }

    let period_minutes = end - position.period.start();
    // One minute more, because this node's clock may be ahead of the calendar.
    Some(end + quota.kept_periods() * period_minutes + 1)
}
