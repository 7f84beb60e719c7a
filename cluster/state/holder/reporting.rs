//! Registers the holder, builds its reports, and applies their results.
//!
//! An urgent report does not wait for the pending ones. The ledger applies them in sequence, and each account
//! is in at most one of them, so its usage is booked exactly once.

use std::time::Duration;

use world::BootNs;
use world::bounds::SizeBound;

use super::Holder;
use super::cell::{Cell, Urgency};
use super::last_reports::Checkpoint;
use super::outbox::Outbox;
use super::review::Context;
use crate::accounts::{
    AccountCommand, AccountId, HolderId, HolderRecord, LocalReport, Minute, Registration, Report, ReportItem,
};
use crate::times::TTL_NODE;

/// Usage is reported, and slots are renewed, this long after the last report.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a cell waits after a report that leased nothing.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// How long a cell waits after a report that leased less than its prefetch.
const PREFETCH_DELAY: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const POLL_INTERVAL_WITHOUT_CELLS: Duration = Duration::from_millis(500);
const POLL_INTERVAL_WHILE_WAITING: Duration = Duration::from_millis(20);
/// A report takes no more items once their labels and model names have this size.
pub(super) const REPORT_NAME_BYTES: usize = 32 << 10;

/// The result of [`Holder::poll`].
#[derive(Debug)]
pub struct Poll {
    /// To be sent to the leader, in order. Each replaces the commands still being sent whose
    /// [`AccountCommand::seq`] is not lower.
    pub commands: Vec<AccountCommand>,
    /// To be sent too. It replaces the previous one, and its result is not needed.
    pub local_report: Option<LocalReport>,
    /// The journal came from an older copy of the data directory, and was discarded.
    pub was_journal_outdated: bool,
    /// When to poll again. `None` while no quota has accounts.
    pub next_at: Option<BootNs>,
}

#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Reporter {
    pub outbox: Outbox,
    /// The last poll left an urgent report for later, so further urgent cells need no poll of their own.
    pub is_report_deferred: bool,
    /// When the last command was first sent.
    first_sent_at: BootNs,
    /// When the usage of busy keys is reported next.
    periodic_at: BootNs,
    /// That usage is in the queue, so reports follow each other until the queue is empty.
    is_flushing: bool,
    /// When contended cells are reviewed next.
    review_at: BootNs,
    is_deregistered: bool,
}

impl Reporter {
    /// Whether the ledger has no holder of this process, and will not get one.
    pub fn has_nothing_registered(&self, id: Option<HolderId>) -> bool {
        let is_registering = matches!(self.outbox.oldest(), Some(AccountCommand::Register(_)));
        self.is_deregistered || (id.is_none() && !is_registering)
    }

    /// When the next routine report is due.
    fn routine_report_at(&self) -> BootNs {
        self.first_sent_at.plus(REPORT_INTERVAL)
    }

    /// The sequence number of the pending report that deregisters the holder.
    fn deregistration_seq(&self) -> Option<u64> {
        self.outbox.reports().find(|report| report.is_last).map(|report| report.seq)
    }
}

impl Holder {
    /// Does the work that is due: timeouts, cleanup and reports.
    pub fn poll(&mut self, now: BootNs) -> Poll {
        let local_report = self.poll_journal(now);
        self.serve(now);
        self.serve_timers(now);

        if now >= self.reporter.review_at {
            self.reporter.review_at = now.plus(RETRY_DELAY);
            self.review_all(now, self.waiters.contended());
        }
        self.continue_scan(now);

        self.cells.collect_due();
        self.queue_periodic_usage(now);
        if let Some(command) = self.next_command(now) {
            self.reporter.outbox.push(now, command);
            self.reporter.first_sent_at = now;
        }
        let commands = self.reporter.outbox.send_due(now);
        // Urgent cells that are still queued must wait, so further urgent cells need not trigger a poll.
        self.reporter.is_report_deferred = self.cells.queue().has_immediate();
        if self.reporter.is_report_deferred && !self.reporter.outbox.is_empty() {
            self.cells.fast_path.set_poll_expected(true);
        }

        self.needs_poll = false;
        let was_journal_outdated = self.cells.journal.take_was_outdated();
        Poll { commands, local_report, was_journal_outdated, next_at: self.next_poll_at(now) }
    }

    /// Makes the usage of busy keys due once per second, and before a report confirms a constraint: a key
    /// that has just got a limit may have draws from before.
    fn queue_periodic_usage(&mut self, now: BootNs) {
        let must_sync = self.own_record().is_some_and(|record| self.has_unconfirmed_constraint(record));
        let is_due = now >= self.reporter.periodic_at || must_sync || self.is_draining;
        if is_due && self.cells.make_periodic_due() {
            self.reporter.periodic_at = now.plus(REPORT_INTERVAL);
            self.reporter.is_flushing = true;
        }
    }

    fn has_unconfirmed_constraint(&self, record: &HolderRecord) -> bool {
        record.synced_version < self.accounts.constrained_version()
    }

    /// Requests a poll if a report is due now.
    pub(super) fn request_poll_if_due(&mut self) {
        let queue = self.cells.queue();
        let is_due = if self.reporter.outbox.is_empty() {
            queue.has_immediate() || queue.len() >= report_items_max()
        } else {
            // Only an urgent report may follow the pending ones.
            queue.has_immediate() && !self.reporter.is_report_deferred
        };
        self.needs_poll |= is_due;
    }

    /// Records the result of sending the command from [`Holder::poll`] that has this [`AccountCommand::seq`].
    pub fn on_sent(&mut self, now: BootNs, seq: u64, is_committed: bool) {
        self.needs_poll = true;
        self.reporter.outbox.on_sent(now, seq, is_committed);
        if is_committed && self.reporter.deregistration_seq() == Some(seq) && self.id.is_some() {
            self.on_deregistered();
        }
    }

    pub(super) fn on_deregistered(&mut self) {
        self.id = None;
        self.reporter = Reporter { is_deregistered: true, ..Reporter::default() };
    }

    fn next_poll_at(&self, now: BootNs) -> Option<BootNs> {
        // Version 0 means that no quota has ever needed accounts.
        if self.accounts.version() == 0 && self.waiters.is_empty() {
            return None;
        }

        let interval = if !self.waiters.is_empty() {
            POLL_INTERVAL_WHILE_WAITING
        } else if self.cells.count() == 0 {
            POLL_INTERVAL_WITHOUT_CELLS
        } else {
            POLL_INTERVAL
        };
        // The pause between two scans grows with the number of cells.
        let mut poll_at = now.plus(interval).min(self.scan.due_at(self.cells.count()));
        if let Some(slots_until) = self.slots_until {
            poll_at = poll_at.min(slots_until);
        }

        // A report time that has passed is ignored, because this poll has already sent what it could.
        let report_at = self.reporter.outbox.resend_at().unwrap_or(self.reporter.routine_report_at());
        let report_times = [Some(report_at), Some(self.reporter.periodic_at), self.pipelined_report_at()];
        Some(report_times.into_iter().flatten().filter(|at| *at > now).fold(poll_at, BootNs::min))
    }

    /// The registration of this process, if the replica shows it.
    pub(super) fn own_record(&self) -> Option<&HolderRecord> {
        self.accounts.holder_on(self.node?).filter(|record| record.nonce == self.nonce)
    }

    /// When the next report is due although others are pending.
    fn pipelined_report_at(&self) -> Option<BootNs> {
        if !self.cells.queue().has_immediate() {
            return None;
        }
        self.reporter.outbox.pipeline_opens_at()
    }

    /// The command to add to the outbox now, if any.
    fn next_command(&mut self, now: BootNs) -> Option<AccountCommand> {
        // After a crash, the next process sends the checkpoint's reports. A new report would take one of
        // their sequence numbers.
        if self.reporter.is_deregistered || self.checkpoint != Checkpoint::Absent {
            return None;
        }

        // Until the holder is registered, it has one pending command, which a different command replaces.
        if self.id.is_none() {
            let command = self.next_registration_step(now)?;
            if self.reporter.outbox.oldest() == Some(&command) {
                return None;
            }
            self.reporter.outbox = Outbox::default();
            return Some(command);
        }

        if self.reporter.outbox.is_empty() {
            return self.report_if_due(now).map(AccountCommand::Report);
        }

        // Only an urgent report may follow the pending ones.
        let pipelined_at = self.pipelined_report_at()?;
        if now < pipelined_at {
            return None;
        }
        let report = self.report_if_due(now)?;
        // The queue may have had only stale entries.
        if report.items.is_empty() {
            return None;
        }
        Some(AccountCommand::Report(report))
    }

    /// The next report that the node's previous process has left, or else the registration of this process.
    fn next_registration_step(&self, now: BootNs) -> Option<AccountCommand> {
        let node = self.node?;
        // Without the view lease, the replica may not show the holder that this process really replaces.
        let has_view_lease = now < self.view_until;
        if !has_view_lease || self.accounts.calendar().is_none() || self.is_draining {
            return None;
        }
        // Until the journal is booked, the previous holder keeps the periods of the outage from becoming
        // final.
        if !self.cells.journal.has_caught_up() {
            return None;
        }

        // The inherited reports come first, because the ledger ignores the reports of a replaced holder.
        let previous = self.accounts.holder_on(node);
        if let Some(previous) = previous
            && let Some(report) = self.inherited.iter().find_map(|reports| reports.next_for(previous))
        {
            return Some(AccountCommand::Report(report));
        }

        let replaces = previous.map(|holder| holder.id);
        Some(AccountCommand::Register(Registration { node, nonce: self.nonce, replaces }))
    }

    /// The value of [`Report::settled_until`]. A period is settled when it has ended, and each of its cells
    /// is gone or has a lease for its open requests.
    fn settled_until(&self) -> Minute {
        let minute = self.scan.reviewed_until.min(self.cells.journal.unsettled_after());
        match self.cells.first_period_end() {
            Some(unsettled_end) => minute.min(unsettled_end - 1),
            None => minute,
        }
    }

    fn report_if_due(&mut self, now: BootNs) -> Option<Report> {
        let record = self.own_record()?.clone();
        let is_last = self.is_draining && self.cells.count() == 0 && self.cells.journal.is_empty();
        if !is_last && !self.is_report_due(now, &record) {
            return None;
        }

        let previous_seq = self.reporter.outbox.reports().last().map_or(record.seq, |report| report.seq);
        let seq = previous_seq + 1;
        let items = self.take_items(now, seq);
        self.reporter.is_flushing &= !self.cells.queue().is_empty();

        // A new synced version lets the ledger release what it has set aside for this node's draws, so all of
        // them must have been reported. Every draw puts its cell into the queue, unless the cell is in a
        // pending report.
        let has_reported_all_draws = self.cells.queue().is_empty() && !self.has_unreportable_draws();
        let synced_version =
            if has_reported_all_draws { self.accounts.version() } else { record.synced_version };

        Some(Report {
            node: record.node,
            holder: record.id,
            seq,
            synced_version,
            settled_until: self.settled_until(),
            items,
            is_last,
        })
    }

    fn is_report_due(&self, now: BootNs, record: &HolderRecord) -> bool {
        let queue = self.cells.queue();
        if queue.has_immediate() || queue.len() >= report_items_max() {
            return true;
        }

        let has_interval_passed = now >= self.reporter.routine_report_at();
        if !queue.is_empty() && (has_interval_passed || self.reporter.is_flushing || self.is_draining) {
            return true;
        }

        // Slots and places in queues expire unless a report renews them.
        if has_interval_passed && (self.cells.has_slots() || self.waiters.has_queued()) {
            return true;
        }

        // Even without items, the holder confirms each new minute, constraint and settled period.
        Some(record.last_minute) != self.accounts.calendar()
            || self.has_unconfirmed_constraint(record)
            || record.settled_until < self.settled_until()
    }

    /// Whether an account that may be constrained has draws that cannot be reported yet, because its cell is
    /// in a pending report.
    fn has_unreportable_draws(&self) -> bool {
        for item in self.reporter.outbox.reports().flat_map(|report| &report.items) {
            let id = item.account;
            let has_draws = self.cells.inspect(id, |cell| cell.is_some_and(|cell| cell.unreported.drawn > 0));
            if !has_draws {
                continue;
            }

            // The synced version does not cover accounts that become constrained later, so a busy account
            // that is not constrained need not hold it back.
            let position = self.accounts.position(id.key);
            let is_unconstrained =
                position.is_some_and(|position| position.id == id && !position.balance.is_constrained);
            if !is_unconstrained {
                return true;
            }
        }
        false
    }

    /// Takes as many cells from the queue as fit into the report with the sequence number `seq`.
    fn take_items(&mut self, now: BootNs, seq: u64) -> Vec<ReportItem> {
        let (context, cells, _) = self.split(now);
        let mut items = Vec::new();
        let mut name_bytes = 0;

        // Urgent items fill only three quarters of the report at first, so that routine items are never
        // starved. Further urgent items get the room that is left.
        for (urgency, quarters) in [(Urgency::Immediate, 3), (Urgency::Routine, 4), (Urgency::Immediate, 4)] {
            let items_max = report_items_max() * quarters / 4;
            let name_bytes_max = REPORT_NAME_BYTES / 4 * quarters;
            while items.len() < items_max
                && name_bytes < name_bytes_max
                && let Some(item) = cells.pop_due(urgency, |id, cell| context.take_item(id, cell, seq))
            {
                name_bytes += item.name_bytes();
                items.push(item);
            }
        }

        if items.len() == report_items_max() {
            SizeBound::AccountReportItems.count_reached();
        }
        items
    }

    /// Reacts to what the replica shows about this holder.
    pub(super) fn follow_ledger(&mut self, now: BootNs) {
        match (self.id, self.own_record()) {
            // The registration has been applied.
            (None, Some(record)) if !self.reporter.is_deregistered => {
                self.id = Some(record.id);
                self.reporter.outbox = Outbox::default();
                self.inherited.clear();
            }
            (Some(_), Some(&HolderRecord { seq, .. })) => {
                while let Some((report, first_sent_at)) = self.reporter.outbox.pop_applied(seq) {
                    self.on_report_applied(now, &report, first_sent_at);
                    // The next report must not extend slots that have expired in between.
                    self.drop_slots_if_expired(now);
                }
            }
            // The last report has been applied.
            (Some(_), None) if self.reporter.deregistration_seq().is_some() => self.on_deregistered(),
            // The ledger counts this holder as crashed.
            (Some(_), None) => self.restart(),
            (None, _) => {}
        }
    }

    /// Takes the leases of an applied report from the replica. No other report can have changed them since.
    fn on_report_applied(&mut self, now: BootNs, report: &Report, first_sent_at: BootNs) {
        // The ledger renews the slots from when it applied the report. That is after the report was first
        // sent, so the slots expire on this node first.
        self.set_slots_until(Some(first_sent_at.plus(TTL_NODE)));

        for item in &report.items {
            let leased = self.accounts.lease(item.account, report.holder);
            self.cells.update(item.account, |cell, queue| {
                queue.release(item.account, cell);
                cell.booked_seq = report.seq;
                take_lease(now, cell, item, leased);

                // The label is needed only to open the account, which can happen repeatedly for slots.
                if cell.label.is_some() && !cell.is_slots && self.accounts.has_account(item.account) {
                    cell.label = None;
                }
            });
            self.waiters.schedule_recheck(item.account);
        }
    }
}

/// Gives a cell what the ledger has `leased` for its `item`.
fn take_lease(now: BootNs, cell: &mut Cell, item: &ReportItem, leased: u64) {
    // The ledger has less than the retained amount only if it no longer keeps the account.
    cell.leased = leased.max(item.retained);
    let gained = cell.leased - item.retained;
    cell.available = cell.available.saturating_add(gained);

    // Back off if the ledger has leased less than was requested.
    if gained == 0 && item.needed > 0 {
        cell.retry_at = now.plus(RETRY_DELAY);
    }
    if gained < item.needed.saturating_add(item.prefetch) {
        cell.prefetch_at = now.plus(PREFETCH_DELAY);
    }
}

impl Context<'_> {
    /// Moves a cell's unreported usage into an item, and gives up what the cell does not need.
    fn take_item(&self, id: AccountId, cell: &mut Cell, seq: u64) -> ReportItem {
        let position = self.current_position(id);
        cell.available = cell.available.min(self.available_max(position.as_ref(), cell));
        let usage = std::mem::take(&mut cell.unreported);
        let rejected = std::mem::take(&mut cell.rejected);
        let mut item =
            ReportItem { label: cell.label.clone(), retained: cell.retained(), ..usage.to_item(id) };

        if position.is_some()
            && let Some(smallest) = cell.smallest_blocked()
        {
            item.needed = cell.wanted.saturating_sub(cell.available);
            item.needed_min = smallest.saturating_sub(cell.available);
        } else {
            // While no request waits, this field carries `ReportItem::rejected`.
            item.needed_min = rejected;
        }

        cell.reported_queue = cell.queued_since();
        if let Some(second) = cell.reported_queue {
            // A cell with a queue does not prefetch, so this field carries `ReportItem::queued_since`.
            item.prefetch = ReportItem::QUEUED | second;
        } else if let Some(position) = &position {
            let spare = cell.available.saturating_sub(cell.wanted);
            item.prefetch = self.prefetch(position, cell).saturating_sub(spare);
        }

        cell.in_flight = Some(usage);
        cell.report_seq = seq;
        item
    }
}

fn report_items_max() -> usize {
    SizeBound::AccountReportItems.size(AccountCommand::ITEMS_MAX)
}
