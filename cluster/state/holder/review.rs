//! Decides how much a cell retains, when it is reported, and when it is dropped.
//!
//! A cell is reviewed when its report is applied, when its waiting requests change, and by a scan of all
//! cells. The scan runs once per second, and sooner if an account became constrained or the calendar
//! advanced.

use std::time::Duration;

use world::BootNs;

use super::Holder;
use super::cell::{Cell, Urgency};
use super::cells::{Cells, ReportQueue};
use super::local_share::LocalTerms;
use super::prefetch::DEMAND_WINDOW;
use super::waiters::Waiters;
use crate::accounts::{AccountId, Accounts, HolderId, Minute, Position};
use crate::times::ns;

/// How long a node retains idle slots of an account that is not constrained.
const IDLE_SLOT_TTL: Duration = Duration::from_secs(5);
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Cells per step of the scan. Requests outside the fast path wait for the holder's lock meanwhile.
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
    /// Whether requests may be admitted.
    pub is_ready: bool,
    pub is_draining: bool,
    /// A report has been pending for longer than a commit takes.
    pub is_ledger_silent: bool,
    pub generation: u64,
    pub slot_epoch: u64,
}

impl<'a> Context<'a> {
    /// The position of an account with its credit, if requests are still admitted to it.
    pub fn current_position(&self, id: AccountId) -> Option<Position<'a>> {
        if self.is_draining {
            return None;
        }
        let position = self.accounts.position(id.key).filter(|position| position.id == id)?;
        Some(self.with_credit_if_constrained(position))
    }

    /// Whether a report would make progress for a request of `amount`: it gets a lease, or makes the account
    /// or its credit constrained.
    pub fn is_obtainable(&self, position: &Position<'_>, available: u64, amount: u64) -> bool {
        let balance = &position.balance;
        if !balance.is_constrained || position.has_recallable_credit {
            return true;
        }

        if position.is_slots
            && let Some(holder) = self.id
        {
            return self.accounts.has_slot_for(position.id, balance.limit, holder, self.age_ns);
        }
        balance.free + i128::from(available) >= position.required(amount)
    }

    /// The most that the cell should have available. Its next report returns the rest.
    pub fn available_max(&self, position: Option<&Position<'_>>, cell: &Cell) -> u64 {
        let Some(position) = position else { return 0 };
        let balance = &position.balance;

        if position.is_overdrawn(cell.available) {
            return 0;
        }

        // A part of a request's amount helps no request here, but may complete one elsewhere.
        let is_too_little = cell.smallest_blocked().is_some_and(|amount| cell.available < amount);
        if balance.is_constrained && is_too_little {
            return 0;
        }

        if position.is_slots {
            // The limit was lowered below what the nodes hold.
            if balance.free < 0 {
                return 0;
            }
            let keeps_idle_slots = !balance.is_constrained && self.idle_ns(cell) < ns(IDLE_SLOT_TTL);
            if keeps_idle_slots {
                return cell.available;
            }
        }

        cell.wanted.saturating_add(self.prefetch(position, cell))
    }

    /// Updates whether the cell's period has ended, and whether the cell still keeps this node from reporting
    /// the period as settled. Until the node does that, no account of the period becomes final.
    fn update_period_end(&self, id: AccountId, position: Option<&Position<'_>>, cells: &mut Cells) {
        let period = match position {
            Some(position) => position.period,
            None => self.accounts.bounds(id),
        };
        let ends = cells.update(id, |cell, _| {
            cell.has_ended = period.has_ended_by(self.accounts.calendar().unwrap_or(0));

            // A lease in the ledger keeps this one account open, so the node need not delay the others.
            let was_handed_over = cell.unsettled_end.is_none();
            let is_handed_over = cell.has_ended && (cell.lease_covers_open_requests() || was_handed_over);
            let end = if is_handed_over { None } else { period.end() };
            (cell.unsettled_end, end)
        });

        if let Some((old_end, end)) = ends
            && end != old_end
        {
            cells.set_unsettled_end(id, end);
        }
    }

    /// Records whether the cell's account is constrained, and queues the cell if it must be reported.
    fn schedule_report(
        &self,
        id: AccountId,
        position: Option<&Position<'_>>,
        cell: &mut Cell,
        queue: &mut ReportQueue,
    ) {
        // Blocked requests use this time to give the other nodes a moment to return their leases.
        let is_constrained = position.is_some_and(|position| position.balance.is_constrained);
        if !is_constrained {
            cell.constrained_since = None;
        } else if position.is_some_and(|position| position.has_recallable_credit) {
            // The nodes have not been asked for their leases of the credit yet.
            cell.constrained_since = Some(self.now);
        } else {
            cell.constrained_since.get_or_insert(self.now);
        }

        // A cell in a pending report is reviewed again when that report has been applied.
        if cell.in_flight.is_none() {
            let urgency = self.urgency(id, position, cell);
            queue.push(id, cell, urgency);
        }
    }

    fn idle_ns(&self, cell: &Cell) -> u64 {
        self.now.since(cell.last_request_at)
    }

    /// How soon a cell must be reported. `position` is `None` if the account admits no more requests.
    fn urgency(&self, id: AccountId, position: Option<&Position<'_>>, cell: &Cell) -> Urgency {
        if self.waiters_need_report(id, position, cell) && self.now >= cell.retry_at {
            return Urgency::Immediate;
        }
        if !cell.has_changes() && cell.available <= self.available_max(position, cell) {
            return Urgency::None;
        }

        // An ended period waits for this report to become final, and a draining node waits for it to exit.
        let Some(position) = position else { return Urgency::Immediate };

        // Other nodes wait for the lease of a constrained account.
        let may_change_lease = cell.available > 0 || cell.leased != cell.reserved;
        if position.balance.is_constrained && may_change_lease {
            Urgency::Immediate
        } else {
            cell.usage_urgency()
        }
    }

    /// Whether a report would help a blocked request, or correct the ledger's record of what this node waits
    /// for.
    fn waiters_need_report(&self, id: AccountId, position: Option<&Position<'_>>, cell: &Cell) -> bool {
        if cell.reported_queue.is_some() && position.is_some_and(|position| position.has_recallable_credit) {
            return true;
        }

        let mut waits_for_slots = false;
        if let Some(position) = position
            && let Some(amount) = cell.smallest_blocked()
        {
            if self.is_obtainable(position, cell.available, amount) {
                return true;
            }
            waits_for_slots = cell.is_slots;
        }

        self.ledger_shows_slot_wait(id, cell) != waits_for_slots || cell.reported_queue != cell.queued_since()
    }

    /// Whether the ledger lists this node as waiting for a slot of the account.
    fn ledger_shows_slot_wait(&self, id: AccountId, cell: &Cell) -> bool {
        cell.is_slots && self.id.is_some_and(|holder| self.accounts.is_waiting_for_slots(id, holder))
    }
}

/// The progress of the scan.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Scan {
    /// The last reviewed cell, while a scan is in progress.
    after: Option<AccountId>,
    is_requested: bool,
    /// When the last scan began.
    started_at: BootNs,
    /// The calendar at that time.
    minute: Minute,
    /// The calendar when the last complete scan began. Every cell whose period had ended by then has its real
    /// end, even if a change of the billing anchor has moved it.
    pub reviewed_until: Minute,
}

impl Scan {
    pub fn request(&mut self) {
        self.is_requested = true;
    }

    /// Has an effect only if the calendar was set back to `minute`.
    pub fn clamp_to_calendar(&mut self, minute: Minute) {
        self.minute = self.minute.min(minute);
        self.reviewed_until = self.reviewed_until.min(minute);
    }

    fn is_in_progress(&self) -> bool {
        self.after.is_some()
    }

    /// When the next step is due. A scan in progress continues at once.
    pub fn due_at(&self, cells: u64) -> BootNs {
        if self.is_in_progress() {
            return self.started_at;
        }

        let pause_min = Duration::from_nanos(cells * SCAN_PAUSE_NS_PER_CELL);
        let pause = if self.is_requested { pause_min } else { pause_min.max(SCAN_INTERVAL) };
        self.started_at.plus(pause)
    }
}

impl Holder {
    /// Borrows the cells and the waiters mutably, beside a read-only view of the rest of the holder.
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
            is_ready: self.ready_id(now).is_some(),
            is_draining: self.is_draining,
            is_ledger_silent: self.reporter.outbox.is_overdue(now),
            generation: self.generation,
            slot_epoch: self.slot_epoch,
        };
        (context, &mut self.cells, &mut self.waiters)
    }

    pub(super) fn review_all(&mut self, now: BootNs, ids: impl IntoIterator<Item = AccountId>) {
        for id in ids {
            self.review(now, id);
        }
    }

    /// Updates a cell from the replica, schedules its report, and drops the cell if it is no longer needed.
    fn review(&mut self, now: BootNs, id: AccountId) {
        let (context, cells, _) = self.split(now);
        let is_crowded = cells.is_crowded();
        let position = context.current_position(id);
        context.update_period_end(id, position.as_ref(), cells);

        let may_drop = cells.update(id, |cell, queue| {
            context.schedule_report(id, position.as_ref(), cell, queue);

            // An unused cell is kept for a while, to measure its demand.
            let is_obsolete = position.is_none() || is_crowded || context.idle_ns(cell) >= ns(DEMAND_WINDOW);
            is_obsolete && cell.is_unused() && !context.ledger_shows_slot_wait(id, cell)
        });
        if may_drop == Some(true) {
            cells.remove_if_unused(id);
        }

        self.request_poll_if_due();
    }

    /// Reviews the next few cells, if a scan is due.
    pub(super) fn continue_scan(&mut self, now: BootNs) {
        if now < self.scan.due_at(self.cells.count()) {
            return;
        }

        if !self.scan.is_in_progress() {
            self.start_scan(now);
        }

        let ids = self.cells.ids_after(self.scan.after, SCAN_STEP);
        let is_last_step = ids.len() < SCAN_STEP;
        self.scan.after = if is_last_step { None } else { ids.last().copied() };
        self.review_all(now, ids);

        if is_last_step {
            self.scan.reviewed_until = self.scan.minute;
        }
    }

    /// Begins a scan, and drops the counters of the quotas that the ledger has forgotten. The ledger keeps a
    /// removed quota until its accounts have expired.
    fn start_scan(&mut self, now: BootNs) {
        self.scan.is_requested = false;
        self.scan.started_at = now;
        self.scan.minute = self.accounts.calendar().unwrap_or(0);

        self.counters.retain(|id, _| self.accounts.has_quota(*id));
        self.cells.fast_path.prune_counters(&self.accounts);
    }
}
