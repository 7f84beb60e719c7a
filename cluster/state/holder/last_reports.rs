//! A process that stops without a quorum hands its remaining reports to the node's next process, which sends them before it registers.
//!
//! A node that fails open may run for hours without a quorum, so it also saves those reports as a checkpoint, in case it is killed.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use world::BootNs;

use super::Holder;
use super::reporting::REPORT_NAME_BYTES;
use crate::accounts::{AccountCommand, HolderRecord, Report, ReportItem};

/// The least time between two checkpoints.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the journal has a checkpoint of this process. While it does, the holder neither spends its leases nor starts a report,
/// because the next process would send other reports under the same sequence numbers.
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
    /// The first report that the ledger lacks, or else one that deregisters `holder`. `None` if `holder` is another process.
    pub(super) fn next_for(&self, holder: &HolderRecord) -> Option<Report> {
        let seq = holder.seq + 1;
        let saved = self.reports.iter().find(|report| report.seq == seq);
        (self.nonce == holder.nonce)
            .then(|| saved.cloned().unwrap_or(Report { is_last: true, ..empty_report(holder, seq) }))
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

impl Holder {
    /// Ends a [`Holder::drain`] that cannot complete. Returns what the node's next process must deliver, or `None` if this process is
    /// not registered. Reservations that are still open count as lost.
    pub fn take_last_reports(&mut self) -> Option<LastReports> {
        self.drain();
        if self.is_drained() {
            return None;
        }
        let reports = self.last_reports();
        self.deregistered();
        Some(reports)
    }

    /// The reports that book all usage and return all leases.
    fn last_reports(&self) -> LastReports {
        // The pending reports may have been committed, so they must not change.
        let mut reports = Vec::from_iter(self.reporter.outbox.reports().cloned());

        let mut cells = self.cells.iter().filter(|(_, cell)| !cell.is_unused()).peekable();
        while let (Some(record), Some(_)) = (self.record(), cells.peek()) {
            let mut report = empty_report(record, reports.last().map_or(record.seq, |report| report.seq) + 1);
            let mut name_bytes = 0;
            while report.items.len() < AccountCommand::ITEMS_MAX
                && name_bytes < REPORT_NAME_BYTES
                && let Some((id, cell)) = cells.next()
            {
                let open = if cell.is_slots { 0 } else { cell.reserved };
                let item = ReportItem {
                    label: cell.label.clone(),
                    lost: cell.unreported.lost.saturating_add(open),
                    needed_min: cell.rejected,
                    ..cell.unreported.to_item(id)
                };
                name_bytes += item.name_bytes();
                report.items.push(item);
            }
            reports.push(report);
        }
        LastReports { nonce: self.nonce, reports }
    }

    /// Takes the result of the previous process's [`Holder::take_last_reports`]. Must precede the first [`Holder::poll`].
    pub fn inherit(&mut self, reports: LastReports) {
        // They are newer than a checkpoint of the same process.
        self.inherited.insert(0, reports);
    }

    pub(super) fn update_checkpoint(&mut self, now: BootNs) {
        let fails_open = self.outage.is_some_and(|outage| outage.is_certain() && outage.policy.fails_open);
        let is_due = match self.checkpoint {
            Checkpoint::Absent => true,
            Checkpoint::Saved { at, is_outdated } => is_outdated && now >= at.plus(CHECKPOINT_INTERVAL),
            Checkpoint::Removing(_) => false,
        };

        match self.checkpoint {
            _ if fails_open && is_due && self.has_local_shares && self.id.is_some() => {
                self.cells.journal.set_checkpoint(Some(self.last_reports()));
                self.checkpoint = Checkpoint::Saved { at: now, is_outdated: false };
            }
            Checkpoint::Saved { .. } if now < self.view_until => {
                self.cells.journal.set_checkpoint(None);
                self.checkpoint = Checkpoint::Removing(self.cells.journal.last_write());
            }
            Checkpoint::Removing(write) if self.cells.journal.written() >= write => {
                self.checkpoint = Checkpoint::Absent;
                self.waiters.recheck_unready();
            }
            _ => {}
        }
    }
}
