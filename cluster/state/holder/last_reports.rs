//! A process that stops without a quorum hands its remaining reports to the node's next process, which sends
//! them before it registers.
//!
//! A node that fails open may run for hours without a quorum, so it also saves those reports as a checkpoint,
//! in case it is killed.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use world::BootNs;
use world::bounds::SizeBound;

use super::Holder;
use super::cell::Cell;
use super::reporting::REPORT_NAME_BYTES;
use crate::accounts::{AccountCommand, AccountId, Accounts, HolderRecord, Report, ReportItem};

/// The least time between two checkpoints.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the journal has a checkpoint of this process. While it does, the holder neither spends its leases
/// nor starts a report, because the next process would send other reports under the same sequence numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Checkpoint {
    Absent,
    Saved {
        at: BootNs,
        /// A request has been settled since.
        is_outdated: bool,
    },
    /// The journal's write with this number removes it.
    Removing(u64),
}

/// The reports that a stopped process could not deliver. This is also their layout on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastReports {
    /// Identifies the process.
    nonce: u128,
    /// In order.
    reports: Vec<Report>,
}

impl LastReports {
    /// The first report that the ledger lacks, or else one that deregisters `holder`. `None` if `holder` is
    /// another process.
    pub(super) fn next_for(&self, holder: &HolderRecord) -> Option<Report> {
        if self.nonce != holder.nonce {
            return None;
        }

        let seq = holder.seq + 1;
        match self.reports.iter().find(|report| report.seq == seq) {
            Some(saved) => Some(saved.clone()),
            None => Some(Report { is_last: true, ..empty_report(holder, seq) }),
        }
    }
}

/// A report that changes nothing but the sequence number.
fn empty_report(holder: &HolderRecord, seq: u64) -> Report {
    Report {
        node: holder.node,
        holder: holder.id,
        seq,
        synced_version: holder.synced_version,
        settled_until: holder.settled_until,
        items: Vec::new(),
        is_last: false,
    }
}

/// An item that reports a cell's usage and returns its whole lease. Open reservations are lost as in a crash.
fn last_item(accounts: &Accounts, id: AccountId, cell: &Cell) -> ReportItem {
    let open = if cell.is_slots { 0 } else { cell.reserved };
    let mut item = ReportItem {
        label: cell.label.clone(),
        lost: cell.unreported.lost.saturating_add(open),
        // While no request waits, this field carries `ReportItem::rejected`.
        needed_min: cell.rejected,
        ..cell.unreported.to_item(id)
    };

    // The ledger does not apply `on_crash` to an item that states what is waived.
    if item.waived().is_some() {
        item.add_waived(accounts.waived_in_crash(id, open));
    }
    item
}

impl Holder {
    /// Ends a [`Holder::drain`] that cannot complete. Returns what the node's next process must deliver, or
    /// `None` if this process is not registered. Reservations that are still open count as lost.
    pub fn take_last_reports(&mut self) -> Option<LastReports> {
        self.drain();
        if self.is_drained() {
            return None;
        }

        let reports = self.last_reports();
        self.on_deregistered();
        Some(reports)
    }

    /// The reports that book all usage and return all leases. No cell may be lent.
    fn last_reports(&self) -> LastReports {
        // The pending reports may have been committed, so they must not change.
        let mut reports = Vec::from_iter(self.reporter.outbox.reports().cloned());
        let Some(record) = self.own_record() else { return LastReports { nonce: self.nonce, reports } };

        let mut cells = self.cells.iter().filter(|(_, cell)| !cell.is_unused()).peekable();
        while cells.peek().is_some() {
            let previous_seq = reports.last().map_or(record.seq, |report| report.seq);
            let mut report = empty_report(record, previous_seq + 1);

            let mut name_bytes = 0;
            while SizeBound::LastReportItems.fits(report.items.len() + 1, AccountCommand::ITEMS_MAX)
                && name_bytes < REPORT_NAME_BYTES
                && let Some((id, cell)) = cells.next()
            {
                let item = last_item(&self.accounts, id, cell);
                name_bytes += item.name_bytes();
                report.items.push(item);
            }
            reports.push(report);
        }
        LastReports { nonce: self.nonce, reports }
    }

    /// Takes the result of the previous process's [`Holder::take_last_reports`]. Must precede the first
    /// [`Holder::poll`].
    pub fn inherit(&mut self, reports: LastReports) {
        // These reports take precedence, because they are newer than a checkpoint of the same process.
        self.inherited.insert(0, reports);
    }

    fn is_checkpoint_due(&self, now: BootNs) -> bool {
        let fails_open = self.outage.is_some_and(|outage| outage.is_certain() && outage.policy.fails_open);
        if !fails_open || self.id.is_none() {
            return false;
        }

        match self.checkpoint {
            Checkpoint::Absent => true,
            Checkpoint::Saved { at, is_outdated } => is_outdated && now >= at.plus(CHECKPOINT_INTERVAL),
            Checkpoint::Removing(_) => false,
        }
    }

    /// Saves a checkpoint while the node fails open, and removes it once the node has a view lease again.
    pub(super) fn update_checkpoint(&mut self, now: BootNs) {
        if self.is_checkpoint_due(now) {
            self.cells.reclaim_all();
            self.cells.journal.set_checkpoint(Some(self.last_reports()));
            self.checkpoint = Checkpoint::Saved { at: now, is_outdated: false };
            return;
        }

        match self.checkpoint {
            Checkpoint::Saved { .. } if now < self.view_until => {
                self.cells.journal.set_checkpoint(None);
                self.checkpoint = Checkpoint::Removing(self.cells.journal.last_write());
            }
            // The holder may spend its leases again only when the removal is on disk.
            Checkpoint::Removing(write) if self.cells.journal.written() >= write => {
                self.checkpoint = Checkpoint::Absent;
                self.waiters.schedule_recheck_of_unready();
            }
            _ => {}
        }
    }
}
