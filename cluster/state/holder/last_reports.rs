//! A process that stops without a quorum hands its remaining reports to the node's next process, which sends them before it registers.

use serde::{Deserialize, Serialize};
use world::BootNs;

use super::Holder;
use super::cell::Urgency;
use crate::accounts::{HolderRecord, Report};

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
    pub fn take_last_reports(&mut self, now: BootNs) -> Option<LastReports> {
        self.drain();
        if self.is_drained() {
            return None;
        }
        for id in self.cells.ids_after(None, usize::MAX) {
            let Some((cell, queue)) = self.cells.get_mut(id).filter(|(cell, _)| !cell.is_unused()) else {
                continue;
            };
            cell.has_ended = false;
            let reserved = std::mem::take(&mut cell.reserved);
            if !cell.is_slots {
                cell.unreported.lost = cell.unreported.lost.saturating_add(reserved);
            }
            queue.release(id, cell);
            queue.push(id, cell, Urgency::Immediate);
        }
        // The pending reports may have been committed, so they must not change.
        let mut reports = Vec::from_iter(self.reporter.outbox.reports().cloned());
        while let Some(record) = self.record().filter(|_| !self.cells.queue().is_empty()) {
            let report = empty_report(record, reports.last().map_or(record.seq, |report| report.seq) + 1);
            reports.push(Report { items: self.take_items(now), ..report });
        }
        self.deregistered();
        Some(LastReports { nonce: self.nonce, reports })
    }

    /// Takes the result of the previous process's [`Holder::take_last_reports`]. Must precede the first [`Holder::poll`].
    pub fn inherit(&mut self, reports: LastReports) {
        self.inherited = Some(reports);
    }
}
