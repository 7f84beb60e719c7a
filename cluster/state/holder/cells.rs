//! The table of this node's cells, and the queue of those that the next report includes.
//!
//! A cell may be lent to the fast path. [`Cells::inspect`] and [`Cells::update`] leave it there, so routine
//! work uses those. [`Cells::get_mut`] and [`Cells::reclaim_key`] reclaim it, and its requests then need the
//! holder's lock until the next [`Cells::lend`].

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use config::ids::TenantId;
use world::capacity::{Holdings, Usage, is_within_share};

use super::cell::{Cell, Urgency};
use super::fast_path::{FastPath, Lender};
use super::journal::Journal;
use super::request::Owner;
use crate::accounts::{AccountId, Label, Minute, PeriodId, Position};
use crate::ids::Key;

const NOT_LENT: &str = "the cell must be reclaimed from the fast path first";

/// Cells in the order in which they became due. An entry is stale if its cell has another urgency, or is in a
/// pending report.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct ReportQueue {
    immediate: VecDeque<AccountId>,
    routine: VecDeque<AccountId>,
    /// These are not due before [`Cells::make_periodic_due`], so they do not count towards the length.
    periodic: VecDeque<AccountId>,
}

impl ReportQueue {
    /// Raises the urgency of a cell. A cell that is in a pending report joins the queue at
    /// [`ReportQueue::release`].
    pub fn push(&mut self, id: AccountId, cell: &mut Cell, urgency: Urgency) {
        if urgency <= cell.urgency {
            return;
        }

        cell.urgency = urgency;
        if cell.in_flight.is_none() {
            self.list_for(urgency).push_back(id);
        }
    }

    /// Takes a cell out of its pending report, so that it can be reported again.
    pub fn release(&mut self, id: AccountId, cell: &mut Cell) {
        cell.in_flight = None;
        let urgency = std::mem::take(&mut cell.urgency);
        self.push(id, cell, urgency);
    }

    /// Moves the entries of `other` to the end of this queue.
    pub fn append(&mut self, other: &mut Self) {
        if !other.is_empty() {
            self.immediate.append(&mut other.immediate);
            self.routine.append(&mut other.routine);
        }
        if !other.periodic.is_empty() {
            self.periodic.append(&mut other.periodic);
        }
    }

    fn list_for(&mut self, urgency: Urgency) -> &mut VecDeque<AccountId> {
        match urgency {
            Urgency::Immediate => &mut self.immediate,
            Urgency::Routine => &mut self.routine,
            Urgency::Periodic | Urgency::None => &mut self.periodic,
        }
    }

    pub fn has_immediate(&self) -> bool {
        !self.immediate.is_empty()
    }

    pub fn len(&self) -> usize {
        self.immediate.len() + self.routine.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Cells {
    /// `None` while the cell is lent.
    by_id: BTreeMap<AccountId, Option<Box<Cell>>>,
    pub fast_path: Arc<FastPath>,
    lent_cells: u64,
    /// The cells that were opened or reclaimed since the last [`Cells::lend`].
    to_lend: Vec<AccountId>,
    queue: ReportQueue,
    /// The number of cells by their [`Cell::unsettled_end`].
    period_ends: BTreeMap<Minute, u64>,
    slot_cells: u64,
    owners: Holdings<Owner>,
    keys_max: u64,
    /// What local shares of calendar quotas have paid.
    pub journal: Journal,
    /// The concurrency slots that are in use from local shares.
    pub local_slots: BTreeMap<AccountId, u64>,
}

/// Whose share of the table the cell of `key` counts against. A tenant has only one key in a quota that is
/// keyed by tenant alone, so that key needs no share.
fn share_owner(tenant: Option<&TenantId>, key: Key) -> Option<Owner> {
    let is_keyed_by_tenant_alone = key.tenant != 0 && key.value == key.tenant;
    if is_keyed_by_tenant_alone { None } else { Some(Owner::of(tenant, key)) }
}

impl Cells {
    pub fn new(keys_max: u64, journal: Journal) -> Self {
        Self {
            by_id: BTreeMap::new(),
            fast_path: Arc::new(FastPath::new()),
            lent_cells: 0,
            to_lend: Vec::new(),
            queue: ReportQueue::default(),
            period_ends: BTreeMap::new(),
            slot_cells: 0,
            owners: Holdings::default(),
            keys_max,
            journal,
            local_slots: BTreeMap::new(),
        }
    }

    /// Drops the cells. Local shares belong to the node and not to one holder, so they stay.
    pub fn clear(&mut self) {
        self.reclaim_all();

        let fast_path = Arc::clone(&self.fast_path);
        let local_slots = std::mem::take(&mut self.local_slots);
        let journal = std::mem::take(&mut self.journal);
        *self = Self { fast_path, local_slots, ..Self::new(self.keys_max, journal) };
    }

    /// Lends the recently used cells that qualify. Without a `lender`, they stay until they are used again.
    pub fn lend(&mut self, lender: Option<Lender>) {
        let Some(lender) = lender else {
            self.to_lend.clear();
            return;
        };

        for id in self.to_lend.drain(..) {
            let Some(place) = self.by_id.get_mut(&id) else { continue };
            let Some(cell) = place.take_if(|cell| cell.is_lendable()) else { continue };
            self.fast_path.lend(id, cell, lender);
            self.lent_cells += 1;
        }
    }

    pub fn is_lent(&self, id: AccountId) -> bool {
        matches!(self.by_id.get(&id), Some(None))
    }

    /// Takes a cell back from the fast path, if it is lent.
    fn reclaim(&mut self, id: AccountId) {
        if self.lent_cells == 0 || !self.is_lent(id) {
            return;
        }

        let cell = self.fast_path.lock_cell(id, &mut self.queue).reclaim();
        self.by_id.insert(id, Some(cell));
        self.lent_cells -= 1;
        self.to_lend.push(id);
    }

    /// Reclaims the cells of a key in all periods.
    pub fn reclaim_key(&mut self, key: Key) {
        while let Some(id) = self.first_lent_of(key) {
            self.reclaim(id);
        }
    }

    fn first_lent_of(&self, key: Key) -> Option<AccountId> {
        if self.lent_cells == 0 {
            return None;
        }

        let first = AccountId { key, period: PeriodId::ENDLESS };
        let mut periods = self.by_id.range(first..).take_while(|(id, _)| id.key == key);
        periods.find(|(_, cell)| cell.is_none()).map(|(id, _)| *id)
    }

    pub fn reclaim_all(&mut self) {
        let lent = self.by_id.iter().filter(|(_, cell)| cell.is_none());
        for id in Vec::from_iter(lent.map(|(id, _)| *id)) {
            self.reclaim(id);
        }
    }

    /// Completes the queue with the lent cells that are due. Must precede each report.
    pub fn collect_due(&mut self) {
        self.fast_path.set_poll_expected(false);
        // Reclaiming a cell empties the queue of its shard, so nothing is due there if no cell is lent.
        if self.lent_cells > 0 {
            self.fast_path.collect_due(&mut self.queue);
        }
    }

    /// Queues the cells that wait for the periodic report. Returns whether there were any.
    pub fn make_periodic_due(&mut self) -> bool {
        let ids = std::mem::take(&mut self.queue.periodic);
        let mut has_any = false;
        for id in ids {
            self.update(id, |cell, queue| {
                if cell.urgency == Urgency::Periodic {
                    queue.push(id, cell, Urgency::Routine);
                    has_any = true;
                }
            });
        }
        has_any
    }

    /// Changes a cell, if it exists. A lent cell is changed under the lock of its shard, and stays lent if it
    /// still qualifies.
    pub fn update<T>(
        &mut self,
        id: AccountId,
        change: impl FnOnce(&mut Cell, &mut ReportQueue) -> T,
    ) -> Option<T> {
        let place = self.by_id.get_mut(&id)?;
        if let Some(cell) = place.as_deref_mut() {
            return Some(change(cell, &mut self.queue));
        }

        let mut locked = self.fast_path.lock_cell(id, &mut self.queue);
        let cell = locked.cell();
        let result = change(cell, &mut self.queue);
        if !cell.is_lendable() {
            *place = Some(locked.reclaim());
            self.lent_cells -= 1;
        }
        Some(result)
    }

    /// Reads a cell even if it is lent, in which case it can change directly afterwards.
    pub fn inspect<T>(&self, id: AccountId, read: impl FnOnce(Option<&Cell>) -> T) -> T {
        match self.by_id.get(&id) {
            Some(None) => self.fast_path.inspect(id, read),
            Some(cell) => read(cell.as_deref()),
            None => read(None),
        }
    }

    /// # Panics
    /// If a cell is lent; see [`Cells::reclaim_all`].
    pub fn iter(&self) -> impl Iterator<Item = (AccountId, &Cell)> {
        self.by_id.iter().map(|(id, cell)| (*id, cell.as_deref().expect(NOT_LENT)))
    }

    /// The exchanges of a concurrency limit that are in progress on this node.
    pub fn slots_in_use(&self, id: AccountId) -> u64 {
        self.get(id).map_or(0, |cell| cell.reserved) + self.local_slots.get(&id).unwrap_or(&0)
    }

    pub fn count(&self) -> u64 {
        self.by_id.len() as u64
    }

    /// Whether the table is so full that unused cells are dropped at once.
    pub fn is_crowded(&self) -> bool {
        self.count() > self.keys_max / 4
    }

    pub fn has_room(&self, tenant: Option<&TenantId>, key: Key) -> bool {
        let held = share_owner(tenant, key).map_or(0, |owner| self.owners.held(&owner));
        is_within_share(held, self.count(), self.keys_max)
    }

    pub fn usage(&self) -> Usage {
        Usage::new(self.count(), self.keys_max, self.owners.largest())
    }

    pub fn has_slots(&self) -> bool {
        self.slot_cells > 0
    }

    /// The earliest [`Cell::unsettled_end`].
    pub fn first_period_end(&self) -> Option<Minute> {
        self.period_ends.keys().next().copied()
    }

    pub fn queue(&self) -> &ReportQueue {
        &self.queue
    }

    /// # Panics
    /// If the cell is lent; see [`Cells::reclaim_key`].
    pub fn get(&self, id: AccountId) -> Option<&Cell> {
        self.by_id.get(&id).map(|cell| cell.as_deref().expect(NOT_LENT))
    }

    pub fn get_mut(&mut self, id: AccountId) -> Option<(&mut Cell, &mut ReportQueue)> {
        self.reclaim(id);
        Some((self.by_id.get_mut(&id)?.as_deref_mut().expect(NOT_LENT), &mut self.queue))
    }

    /// Finds or creates the cell of an account. For a new cell, the caller has checked [`Cells::has_room`].
    ///
    /// # Panics
    /// If the cell is lent; see [`Cells::reclaim_key`].
    pub fn open(
        &mut self,
        position: &Position<'_>,
        tenant: Option<&TenantId>,
        label: impl FnOnce() -> Label,
    ) -> (&mut Cell, &mut ReportQueue) {
        let id = position.id;
        self.to_lend.push(id);

        let cell = self.by_id.entry(id).or_insert_with(|| {
            let is_slots = position.is_slots;
            let owner = share_owner(tenant, id.key);
            if let Some(owner) = &owner {
                self.owners.add(owner, 1);
            }

            let unsettled_end = position.period.end();
            if let Some(end) = unsettled_end {
                *self.period_ends.entry(end).or_default() += 1;
            }
            self.slot_cells += u64::from(is_slots);

            // The ledger needs the label to open an account. It drops the account of a concurrency limit
            // whenever no slot is leased.
            let may_be_new = is_slots || !position.exists;
            // Fixed windows are never listed, so addresses and header values stay out of the log.
            let label = if may_be_new && !position.quota.is_fixed_window() { Some(label()) } else { None };

            Some(Box::new(Cell { label, owner, is_slots, unsettled_end, ..Cell::default() }))
        });
        (cell.as_deref_mut().expect(NOT_LENT), &mut self.queue)
    }

    /// Sets [`Cell::unsettled_end`], and moves the cell from the count of its old end to that of the new one.
    pub fn set_unsettled_end(&mut self, id: AccountId, end: Option<Minute>) {
        let Some((cell, _)) = self.get_mut(id) else { return };
        let old_end = std::mem::replace(&mut cell.unsettled_end, end);

        if let Some(end) = end {
            *self.period_ends.entry(end).or_default() += 1;
        }
        if let Some(old_end) = old_end
            && let Entry::Occupied(mut count) = self.period_ends.entry(old_end)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// Drops a cell, unless a request on the fast path has used it since the caller found it unused.
    pub fn remove_if_unused(&mut self, id: AccountId) {
        let Some((cell, _)) = self.get_mut(id) else { return };
        if !cell.is_unused() {
            return;
        }

        self.set_unsettled_end(id, None);
        let Some(cell) = self.by_id.remove(&id) else { return };
        let cell = cell.expect(NOT_LENT);
        if let Some(owner) = &cell.owner {
            self.owners.release(owner, 1);
        }
        self.slot_cells -= u64::from(cell.is_slots);
    }

    /// Up to `max_len` IDs that follow `after`.
    pub fn ids_after(&self, after: Option<AccountId>, max_len: usize) -> Vec<AccountId> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_id.range((from, Bound::Unbounded)).take(max_len).map(|(id, _)| *id).collect()
    }

    /// Takes the next cell of this urgency from the queue, skipping stale entries, and passes it to `report`.
    pub fn pop_due<T>(&mut self, urgency: Urgency, report: impl Fn(AccountId, &mut Cell) -> T) -> Option<T> {
        while let Some(id) = self.queue.list_for(urgency).pop_front() {
            let reported = self.update(id, |cell, _| {
                let is_stale = cell.urgency != urgency || cell.in_flight.is_some();
                if is_stale {
                    return None;
                }
                cell.urgency = Urgency::None;
                Some(report(id, cell))
            });
            if let Some(item) = reported.flatten() {
                return Some(item);
            }
        }
        None
    }

    pub fn drop_available_slots(&mut self) {
        if !self.has_slots() {
            return;
        }

        // Their loans name the epoch that has ended.
        for id in self.fast_path.lent_slots() {
            self.reclaim(id);
        }
        for cell in self.by_id.values_mut().flatten().filter(|cell| cell.is_slots) {
            cell.available = 0;
        }
    }
}
