//! Registers the holder, builds its reports, and applies their results.
//!
//! An urgent report does not wait for the pending ones. The ledger applies them in sequence, and each account is in at most one of
//! them, so its usage is booked exactly once.

use std::time::Duration;

use world::BootNs;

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
/// How long it waits after a report that leased less than its prefetch.
const PREFETCH_DELAY: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const POLL_INTERVAL_WHILE_WAITING: Duration = Duration::from_millis(20);
/// A report takes no more items once their labels and model names have this size.
pub(super) const REPORT_NAME_BYTES: usize = 32 << 10;

/// The result of [`Holder::poll`].
#[derive(Debug)]
pub struct Poll {
    /// To be sent to the leader, in order. Each replaces the commands still being sent whose [`AccountCommand::seq`] is not lower.
    pub commands: Vec<AccountCommand>,
    /// To be sent too. It replaces the previous one, and its result is not needed.
    pub local_report: Option<LocalReport>,
    /// The journal came from an older copy of the data directory, and was discarded.
    pub was_journal_outdated: bool,
    /// When to poll again. `None` while no quota has accounts.
    pub next_at: Option<BootNs>,
}

#[derive(Debug, Default)]
pub(super) struct Reporter {
    pub outbox: Outbox,
    /// The last poll left an urgent report for later, so further urgent cells need no poll of their own.
    pub is_report_deferred: bool,
    /// When the last command was first sent.
    first_sent_at: BootNs,
    /// When contended cells are reviewed next.
    review_at: BootNs,
    is_deregistered: bool,
}

impl Reporter {
    /// Whether the ledger has no holder of this process, and will not get one.
    pub fn has_nothing_registered(&self, id: Option<HolderId>) -> bool {
        self.is_deregistered
            || (id.is_none() && !matches!(self.outbox.oldest(), Some(AccountCommand::Register(_))))
    }

    /// The sequence number of the pending report that deregisters the holder.
    fn deregistration(&self) -> Option<u64> {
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
            self.waiters.contended().into_iter().for_each(|id| self.review(now, id));
        }
        self.continue_scan(now);
        if let Some(command) = self.next_command(now) {
            self.reporter.outbox.push(now, command);
            self.reporter.first_sent_at = now;
        }
        let commands = self.reporter.outbox.send_due(now);
        self.reporter.is_report_deferred = self.cells.queue().has_immediate();
        self.needs_poll = false;
        let was_journal_outdated = self.cells.journal.take_was_outdated();
        Poll { commands, local_report, was_journal_outdated, next_at: self.next_poll_at(now) }
    }

    /// Records the result of sending the command from [`Holder::poll`] that has this [`AccountCommand::seq`].
    pub fn on_sent(&mut self, now: BootNs, seq: u64, is_committed: bool) {
        self.needs_poll = true;
        self.reporter.outbox.on_sent(now, seq, is_committed);
        if is_committed && self.reporter.deregistration() == Some(seq) && self.id.is_some() {
            self.deregistered();
        }
    }

    pub(super) fn deregistered(&mut self) {
        self.id = None;
        self.reporter = Reporter { is_deregistered: true, ..Reporter::default() };
    }

    fn next_poll_at(&self, now: BootNs) -> Option<BootNs> {
        if self.accounts.version() == 0 && self.waiters.is_empty() {
            return None;
        }
        let interval = if self.waiters.is_empty() { POLL_INTERVAL } else { POLL_INTERVAL_WHILE_WAITING };
        let report_at =
            self.reporter.outbox.resend_at().unwrap_or(self.reporter.first_sent_at.plus(REPORT_INTERVAL));
        let times = [
            Some(report_at).filter(|at| *at > now),
            self.pipelined_report_at().filter(|at| *at > now),
            self.slots_until,
            Some(self.scan.due_at(self.cells.count())),
        ];
        Some(times.into_iter().flatten().fold(now.plus(interval), BootNs::min))
    }

    pub(super) fn record(&self) -> Option<&HolderRecord> {
        self.accounts.holder_on(self.node?).filter(|record| record.nonce == self.nonce)
    }

    /// When the next report is due although others are pending.
    fn pipelined_report_at(&self) -> Option<BootNs> {
        let is_urgent = self.may_pipeline && self.cells.queue().has_immediate();
        self.reporter.outbox.pipeline_opens_at().filter(|_| is_urgent)
    }

    fn next_command(&mut self, now: BootNs) -> Option<AccountCommand> {
        let outbox = &self.reporter.outbox;
        match self.id {
            _ if self.reporter.is_deregistered || self.checkpoint != Checkpoint::Absent => None,
            None => {
                let new = self.registration(now).filter(|new| outbox.oldest() != Some(new))?;
                self.reporter.outbox = Outbox::default();
                Some(new)
            }
            Some(_) if outbox.is_empty() => self.report_if_due(now).map(AccountCommand::Report),
            Some(_) if now < self.pipelined_report_at()? => None,
            // The queue may have had only stale entries.
            Some(_) => {
                self.report_if_due(now).filter(|report| !report.items.is_empty()).map(AccountCommand::Report)
            }
        }
    }

    /// Needs the view lease, so that it names the holder that it really replaces. The inherited reports come first, because the
    /// ledger ignores those of a replaced holder.
    fn registration(&self, now: BootNs) -> Option<AccountCommand> {
        let node = self
            .node
            .filter(|_| now < self.view_until && self.accounts.calendar().is_some() && !self.is_draining)?;
        // Until the journal is booked, the previous holder keeps the periods of the outage from becoming final.
        if !self.cells.journal.has_caught_up() {
            return None;
        }
        let previous = self.accounts.holder_on(node);
        if let Some(report) =
            previous.and_then(|holder| self.inherited.iter().find_map(|it| it.next_for(holder)))
        {
            return Some(AccountCommand::Report(report));
        }
        let replaces = previous.map(|holder| holder.id);
        Some(AccountCommand::Register(Registration { node, nonce: self.nonce, replaces }))
    }

    /// A period is settled when it has ended, and each of its cells is gone or has a lease for its open requests.
    fn settled_until(&self) -> Minute {
        let minute = self.scan.reviewed_until.min(self.cells.journal.unsettled_after());
        self.cells.first_period_end().map_or(minute, |end| minute.min(end - 1))
    }

    fn report_if_due(&mut self, now: BootNs) -> Option<Report> {
        let record = self.record()?.clone();
        let queue = self.cells.queue();
        let is_routine_due = self.is_draining || now >= self.reporter.first_sent_at.plus(REPORT_INTERVAL);
        let is_last = self.is_draining && self.cells.count() == 0 && self.cells.journal.is_empty();
        let is_behind = Some(record.last_minute) != self.accounts.calendar()
            || record.synced_version < self.accounts.constrained_version()
            || record.settled_until < self.settled_until();
        // Slots and places in queues expire.
        let renews = (self.cells.has_slots() || self.waiters.has_queued())
            && now >= self.reporter.first_sent_at.plus(REPORT_INTERVAL);
        let has_items = queue.has_immediate()
            || queue.len() >= AccountCommand::ITEMS_MAX
            || (is_routine_due && !queue.is_empty());
        if !(has_items || is_behind || renews || is_last) {
            return None;
        }
        let items = self.take_items(now);
        // Every draw puts its cell into the queue, unless the cell is in a pending report.
        let has_reported_all_draws = self.cells.queue().is_empty() && !self.has_withheld_draws();
        Some(Report {
            node: record.node,
            holder: record.id,
            seq: self.reporter.outbox.reports().last().map_or(record.seq, |report| report.seq) + 1,
            synced_version: if has_reported_all_draws {
                self.accounts.version()
            } else {
                record.synced_version
            },
            settled_until: self.settled_until(),
            items,
            is_last,
        })
    }

    /// Whether an account that may be constrained has draws that wait for its pending report. The synced version says nothing about
    /// accounts that become constrained later, so busy ones cannot hold it back.
    fn has_withheld_draws(&self) -> bool {
        let has_draws = |id| self.cells.get(id).is_some_and(|cell| cell.unreported.drawn > 0);
        let is_unconstrained = |id: AccountId| {
            self.accounts.position(id.key).is_some_and(|it| it.id == id && !it.balance.is_constrained)
        };
        let mut items = self.reporter.outbox.reports().flat_map(|report| &report.items);
        items.any(|item| has_draws(item.account) && !is_unconstrained(item.account))
    }

    fn take_items(&mut self, now: BootNs) -> Vec<ReportItem> {
        let (context, cells, _) = self.split(now);
        let mut items = Vec::new();
        let mut name_bytes = 0;
        // Routine items get a quarter of the report, so that they are never starved.
        for (urgency, quarters) in [(Urgency::Immediate, 3), (Urgency::Routine, 4), (Urgency::Immediate, 4)] {
            while items.len() < AccountCommand::ITEMS_MAX / 4 * quarters
                && name_bytes < REPORT_NAME_BYTES / 4 * quarters
                && let Some((id, cell)) = cells.pop_due(urgency)
            {
                let item = context.item(id, cell);
                name_bytes += item.name_bytes();
                items.push(item);
            }
        }
        items
    }

    /// Reacts to what the replica shows about this holder.
    pub(super) fn follow_ledger(&mut self, now: BootNs) {
        match (self.id, self.record()) {
            (None, Some(record)) if !self.reporter.is_deregistered => {
                self.id = Some(record.id);
                self.reporter.outbox = Outbox::default();
                self.inherited.clear();
            }
            (Some(_), Some(&HolderRecord { seq, .. })) => {
                while let Some((report, first_sent_at)) = self.reporter.outbox.pop_applied(seq) {
                    self.complete(now, &report, first_sent_at);
                    // The next report must not extend slots that have expired in between.
                    self.expire_slots(now);
                }
            }
            (Some(_), None) if self.reporter.deregistration().is_some() => self.deregistered(),
            (Some(_), None) => self.restart(),
            _ => {}
        }
    }

    /// Takes the leases of an applied report from the replica. No other report can have changed them since.
    fn complete(&mut self, now: BootNs, report: &Report, first_sent_at: BootNs) {
        // The ledger counts from when it applied the report, which is after any of its copies was sent.
        self.slots_until = Some(first_sent_at.plus(TTL_NODE));
        for item in &report.items {
            let Some((cell, queue)) = self.cells.get_mut(item.account) else { continue };
            queue.release(item.account, cell);
            // The ledger has less than the retained amount only if it no longer keeps the account.
            cell.leased = self.accounts.lease(item.account, report.holder).max(item.retained);
            let gained = cell.leased - item.retained;
            cell.available = cell.available.saturating_add(gained);
            if gained == 0 && item.needed > 0 {
                cell.retry_at = now.plus(RETRY_DELAY);
            }
            if gained < item.needed.saturating_add(item.prefetch) {
                cell.prefetch_at = now.plus(PREFETCH_DELAY);
            }
            if !cell.is_slots && self.accounts.has_account(item.account) {
                cell.label = None;
            }
            self.waiters.recheck(item.account);
        }
    }
}

impl Context<'_> {
    /// Moves a cell's unreported usage into an item, and gives up what the cell does not need.
    fn item(&self, id: AccountId, cell: &mut Cell) -> ReportItem {
        let position = self.current(id);
        cell.available = cell.available.min(self.target(position.as_ref(), cell));
        let blocked = cell.smallest_blocked().filter(|_| position.is_some());
        let prefetch = position.map_or(0, |position| self.prefetch(&position, cell));
        let usage = std::mem::take(&mut cell.unreported);
        let rejected = std::mem::take(&mut cell.rejected);
        let prefetch = prefetch.saturating_sub(cell.available.saturating_sub(cell.wanted));
        cell.reported_queue = self.queued_since(cell);
        let item = ReportItem {
            label: cell.label.clone(),
            retained: cell.retained(),
            needed: blocked.map_or(0, |_| cell.wanted.saturating_sub(cell.available)),
            needed_min: blocked.map_or(rejected, |amount| amount.saturating_sub(cell.available)),
            prefetch: cell.reported_queue.map_or(prefetch, |second| ReportItem::QUEUED | second),
            ..usage.to_item(id)
        };
        cell.in_flight = Some(usage);
        item
    }
}
