//! Decides how much a cell retains, when it is reported, and when it is dropped.
//!
//! A cell is reviewed when its report is applied, when its waiting requests change, and by a scan of all cells. The scan runs
//! once per second, and sooner if an account became constrained or the calendar advanced.

use std::time::Duration;

use world::BootNs;

use super::Holder;
use super::cell::{Cell, DEMAND_WINDOW, Urgency};
use super::cells::Cells;
use super::local_share::LocalTerms;
use super::waiters::Waiters;
use crate::accounts::{AccountId, Accounts, HolderId, Minute, Position};
use crate::times::ns;

/// How long a node retains idle slots of an account that is not constrained.
const IDLE_SLOT_TTL: Duration = Duration::from_secs(5);
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Cells per step of the scan. Requests wait for the holder's lock meanwhile.
const SCAN_STEP: usize = 128;
/// The least time between two scans, per cell. It keeps scanning to a fraction of one core.
const SCAN_PAUSE_NS_PER_CELL: u64 = 4_000;

/// What the holder knows at one instant, apart from its cells and waiters.
pub(super) struct Context<'a> {
    pub now: BootNs,
    pub accounts: &'a Accounts,
    /// How long ago `accounts` arrived.
    pub age_ns: u64,
    pub id: Option<HolderId>,
    pub has_view_lease: bool,
    /// The node is in an outage.
    pub is_cut_off: bool,
    /// No failover can explain that outage.
    pub has_no_quorum: bool,
    pub local_terms: Option<&'a LocalTerms>,
    pub shares_queues: bool,
    /// Whether requests may be admitted.
    pub is_ready: bool,
    pub is_draining: bool,
    /// A report has been pending for longer than a commit takes.
    pub is_ledger_silent: bool,
    pub generation: u64,
    pub slot_epoch: u64,
}

impl<'a> Context<'a> {
    /// The position of an account, if requests are still admitted to it.
    pub fn current(&self, id: AccountId) -> Option<Position<'a>> {
        self.accounts.position(id.key).filter(|position| position.id == id && !self.is_draining)
    }

    /// Whether a report would make progress for a request of `amount`: it gets a lease, or makes the account constrained.
    pub fn is_obtainable(&self, position: &Position<'_>, available: u64, amount: u64) -> bool {
        let Position { id, balance, .. } = position;
        match self.id {
            _ if !balance.is_constrained => true,
            Some(holder) if position.is_slots => {
                self.accounts.has_slot_for(*id, balance.limit, holder, self.age_ns)
            }
            _ => balance.free + i128::from(available) >= i128::from(amount),
        }
    }

    pub fn prefetch(&self, position: &Position<'_>, cell: &Cell) -> u64 {
        if position.balance.is_constrained {
            0
        } else {
            cell.demand.prefetch(self.now, position.balance.limit)
        }
    }

    /// The most that the cell should have available.
    pub fn target(&self, position: Option<&Position<'_>>, cell: &Cell) -> u64 {
        let Some(position) = position else { return 0 };
        let balance = &position.balance;
        // A part of a request's amount helps no request here, but may complete one elsewhere.
        let is_too_little = cell.smallest_blocked().is_some_and(|amount| cell.available < amount);
        if (balance.is_constrained && is_too_little) || (position.is_slots && balance.free < 0) {
            0
        } else if position.is_slots && !balance.is_constrained && self.idle_ns(cell) < ns(IDLE_SLOT_TTL) {
            cell.available
        } else {
            cell.wanted.saturating_add(self.prefetch(position, cell))
        }
    }

    /// Lets a cell of an ended period stop delaying other accounts once the ledger has a lease for its open requests.
    fn follow_period(&self, id: AccountId, position: Option<&Position<'_>>, cells: &mut Cells) {
        let Some((cell, _)) = cells.get_mut(id).filter(|_| self.accounts.has_billing()) else { return };
        let period = position.map_or_else(|| self.accounts.bounds(id), |position| position.period);
        cell.has_ended = period.has_ended_by(self.accounts.calendar().unwrap_or(0));
        let is_leased = cell.open > 0 && cell.leased > 0 && cell.in_flight.is_none() && cell.drawn() == 0;
        let is_handed_over = cell.has_ended && (is_leased || cell.unsettled_end.is_none());
        let end = period.end().filter(|_| !is_handed_over);
        if end != cell.unsettled_end {
            cells.set_unsettled_end(id, end);
        }
    }

    fn idle_ns(&self, cell: &Cell) -> u64 {
        self.now.since(cell.last_request_at)
    }

    fn urgency(&self, id: AccountId, position: Option<&Position<'_>>, cell: &Cell) -> Urgency {
        let blocked = position.zip(cell.smallest_blocked());
        let is_obtainable =
            blocked.is_some_and(|(position, amount)| self.is_obtainable(position, cell.available, amount));
        let is_waiting_changed = self.is_waiting_for_slots(id, cell) != (cell.is_slots && blocked.is_some())
            || cell.reported_queue != self.queued_since(cell);
        if (is_obtainable || is_waiting_changed) && self.now >= cell.retry_at {
            return Urgency::Immediate;
        }
        if !cell.has_changes() && cell.available <= self.target(position, cell) {
            return Urgency::None;
        }
        // Other nodes wait for the lease of a constrained account, and an ended period waits to become final.
        let is_lease_changed = cell.available > 0 || cell.leased != cell.reserved;
        match position {
            Some(position) if !(position.balance.is_constrained && is_lease_changed) => Urgency::Routine,
            _ => Urgency::Immediate,
        }
    }

    fn is_waiting_for_slots(&self, id: AccountId, cell: &Cell) -> bool {
        cell.is_slots && self.id.is_some_and(|holder| self.accounts.is_waiting_for_slots(id, holder))
    }
}

/// The progress of the scan.
#[derive(Debug, Default)]
pub(super) struct Scan {
    /// The last reviewed cell, while a scan is in progress.
    after: Option<AccountId>,
    is_requested: bool,
    /// When the last scan began.
    started_at: BootNs,
    /// The calendar at that time.
    minute: Minute,
    /// The calendar when the last complete scan began. Every cell whose period had ended by then has its real end, even if a
    /// change of the billing anchor has moved it.
    pub reviewed_until: Minute,
}

impl Scan {
    pub fn request(&mut self) {
        self.is_requested = true;
    }

    /// Has an effect only if the calendar was set back to `minute`.
    pub fn set_back(&mut self, minute: Minute) {
        self.minute = self.minute.min(minute);
        self.reviewed_until = self.reviewed_until.min(minute);
    }

    pub fn due_at(&self, cells: u64) -> BootNs {
        let pause = Duration::from_nanos(cells * SCAN_PAUSE_NS_PER_CELL);
        match self.after {
            Some(_) => self.started_at,
            None if self.is_requested => self.started_at.plus(pause),
            None => self.started_at.plus(pause.max(SCAN_INTERVAL)),
        }
    }
}

impl Holder {
    pub(super) fn split(&mut self, now: BootNs) -> (Context<'_>, &mut Cells, &mut Waiters) {
        let context = Context {
            now,
            accounts: &self.accounts,
            age_ns: now.since(self.observed_at),
            id: self.id,
            has_view_lease: now < self.view_until,
            is_cut_off: self.outage.is_some(),
            has_no_quorum: self.outage.is_some_and(|outage| outage.is_certain()),
            local_terms: self.local_terms.as_ref(),
            shares_queues: self.shares_queues,
            is_ready: self.ready_id(now).is_some(),
            is_draining: self.is_draining,
            is_ledger_silent: self.reporter.outbox.is_overdue(now),
            generation: self.generation,
            slot_epoch: self.slot_epoch,
        };
        (context, &mut self.cells, &mut self.waiters)
    }

    pub(super) fn review(&mut self, now: BootNs, id: AccountId) {
        let (context, cells, _) = self.split(now);
        let is_crowded = cells.is_crowded();
        let position = context.current(id);
        context.follow_period(id, position.as_ref(), cells);
        let Some((cell, queue)) = cells.get_mut(id) else { return };
        let is_constrained = position.is_some_and(|position| position.balance.is_constrained);
        cell.constrained_since = is_constrained.then(|| cell.constrained_since.unwrap_or(now));
        // It is reviewed again when its report has been applied.
        if cell.in_flight.is_some() {
            return;
        }
        let urgency = context.urgency(id, position.as_ref(), cell);
        queue.push(id, cell, urgency);
        // An unused cell is kept for a while, to measure its demand.
        let is_obsolete = position.is_none() || is_crowded || context.idle_ns(cell) >= ns(DEMAND_WINDOW);
        if is_obsolete && cell.is_unused() && !context.is_waiting_for_slots(id, cell) {
            cells.remove(id);
        }
        self.note_queue();
    }

    /// Reviews the next few cells, if a scan is due.
    pub(super) fn continue_scan(&mut self, now: BootNs) {
        if now < self.scan.due_at(self.cells.count()) {
            return;
        }
        if self.scan.after.is_none() {
            let minute = self.accounts.calendar().unwrap_or(0);
            self.scan = Scan { is_requested: false, started_at: now, minute, ..self.scan };
            let accounts = &self.accounts;
            self.counters.retain(|id, _| accounts.has_quota(*id));
        }
        let ids = self.cells.ids_after(self.scan.after, SCAN_STEP);
        self.scan.after = ids.last().copied().filter(|_| ids.len() == SCAN_STEP);
        ids.into_iter().for_each(|id| self.review(now, id));
        if self.scan.after.is_none() {
            self.scan.reviewed_until = self.scan.minute;
        }
    }
}
