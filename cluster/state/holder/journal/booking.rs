//! Reports the journal's usage to the ledger when the quorum has returned.
//!
//! A report is written to the disk before it is sent, and stays there until the replica shows it. So a later
//! process sends the same report under the same sequence number, and the ledger books it exactly once.

use std::time::Duration;

use world::BootNs;
use world::bounds::SizeBound;

use super::{Head, Journal};
use crate::accounts::{AccountCommand, Accounts, LocalReport, ReportItem};
use crate::holder::reporting::REPORT_NAME_BYTES;
use crate::ids::RaftId;

const RESEND_AFTER: Duration = Duration::from_millis(500);
/// The pause before the journal looks again for requests that have ended.
const PASS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Booking {
    /// The number of the write that saves the pending report.
    write: u64,
    send_at: BootNs,
    next_pass_at: BootNs,
    /// The last pass has reached every entry.
    was_complete: bool,
    /// The ledger has booked a complete pass.
    has_caught_up: bool,
    /// See [`Journal::take_was_outdated`].
    was_outdated: bool,
}

impl Journal {
    /// Whether the ledger has the usage of all requests that had ended when the quorum returned.
    pub fn has_caught_up(&self) -> bool {
        self.is_empty() || self.booking.has_caught_up
    }

    /// Whether the usage was discarded since the last call, because the ledger has later reports of this
    /// journal.
    pub fn take_was_outdated(&mut self) -> bool {
        std::mem::take(&mut self.booking.was_outdated)
    }

    /// Must be called while the node has no quorum.
    pub fn suspend_booking(&mut self) {
        self.booking = Booking { write: self.booking.write, ..Booking::default() };
    }

    /// The report to send now, if any. `accounts` must be current.
    pub fn report_if_due(&mut self, now: BootNs, node: RaftId, accounts: &Accounts) -> Option<LocalReport> {
        if self.is_empty() {
            return None;
        }
        self.follow_ledger(accounts.journal_seq(self.head.id));

        // The ledger has every report so far. A new report is not sent yet, because it must be saved first.
        if self.head.pending.is_empty() {
            self.booking.has_caught_up |= self.booking.was_complete;
            if now >= self.booking.next_pass_at {
                self.prepare_report(now);
            }
            return None;
        }

        let is_on_disk = self.written >= self.booking.write;
        if !is_on_disk || now < self.booking.send_at {
            return None;
        }

        self.booking.send_at = now.plus(RESEND_AFTER);
        let Head { id, seq, pending, .. } = self.head.clone();
        Some(LocalReport { node, journal: id, seq, items: pending })
    }

    /// All reports that `accounts` lack, in order. No process may be using the journal.
    pub fn into_reports(mut self, node: RaftId, accounts: &Accounts) -> Vec<LocalReport> {
        self.follow_ledger(accounts.journal_seq(self.head.id));

        let mut reports = Vec::new();
        loop {
            if self.head.pending.is_empty() {
                self.prepare_report(BootNs(0));
            }
            let items = std::mem::take(&mut self.head.pending);
            if items.is_empty() {
                return reports;
            }
            reports.push(LocalReport { node, journal: self.head.id, seq: self.head.seq, items });
        }
    }

    /// Drops the pending report once the ledger has booked it, and all usage if the journal is outdated.
    fn follow_ledger(&mut self, booked_seq: u64) {
        let is_pending_booked = booked_seq == self.head.seq && !self.head.pending.is_empty();
        // The ledger can be ahead only if the journal comes from an older copy of the disk.
        let is_outdated = booked_seq > self.head.seq;
        if !is_pending_booked && !is_outdated {
            return;
        }

        if is_outdated {
            self.booking.was_outdated = true;
            for id in Vec::from_iter(self.entries.keys().copied()) {
                self.remove(id);
            }
        }

        self.head.seq = booked_seq;
        self.head.pending.clear();
        self.save_head();
    }

    /// Moves usage into the next report, and drops the entries that are fully booked. Only dropping its entry
    /// renews a share.
    fn prepare_report(&mut self, now: BootNs) {
        let mut booked = Vec::new();
        let mut name_bytes = 0;
        self.booking.was_complete = true;
        for (id, entry) in &mut self.entries {
            let has_room =
                SizeBound::JournalReportItems.fits(self.head.pending.len() + 1, AccountCommand::ITEMS_MAX);
            if !has_room || name_bytes >= REPORT_NAME_BYTES {
                self.booking.was_complete = false;
                break;
            }

            let unreported = &mut entry.usage.unreported;
            if unreported.used > 0 || unreported.lost > 0 {
                name_bytes += unreported.name_bytes();
                // The entry stays until a later pass, when the ledger has booked this report.
                let empty = ReportItem { label: unreported.label.clone(), ..ReportItem::empty(*id) };
                self.head.pending.push(std::mem::replace(unreported, empty));
                self.changed.insert(*id);
            } else if entry.open == 0 {
                booked.push(*id);
            }
        }

        for id in booked {
            self.remove(id);
        }

        if self.booking.was_complete {
            self.booking.next_pass_at = now.plus(PASS_INTERVAL);
        }

        if !self.head.pending.is_empty() {
            self.head.seq += 1;
            self.save_head();
            self.booking.write = self.last_write();
            self.booking.send_at = now;
        }
    }
}
