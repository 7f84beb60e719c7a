//! Reports the journal's usage to the ledger when the quorum has returned.
//!
//! A report is written to the disk before it is sent, and stays there until the replica shows it. So a later process sends the same report
//! under the same sequence number, and the ledger books it exactly once.

use std::time::Duration;

use world::BootNs;

use super::{Head, Journal};
use crate::accounts::{AccountCommand, Accounts, LocalReport, ReportItem};
use crate::holder::reporting::REPORT_NAME_BYTES;
use crate::ids::RaftId;

const RESEND_AFTER: Duration = Duration::from_millis(500);
/// The pause before the journal looks again for requests that have ended.
const PASS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct Booking {
    /// The write that has the pending report.
    write: u64,
    send_at: BootNs,
    next_pass_at: BootNs,
    /// The last pass has reached every entry.
    was_complete: bool,
    has_caught_up: bool,
    was_outdated: bool,
}

impl Journal {
    /// Whether the ledger has the usage of all requests that had ended when the quorum returned.
    pub fn has_caught_up(&self) -> bool {
        self.is_empty() || self.booking.has_caught_up
    }

    /// Whether the usage was discarded since the last call, because the ledger has later reports of this journal.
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

        if self.head.pending.is_empty() {
            self.booking.has_caught_up |= self.booking.was_complete;
            if now >= self.booking.next_pass_at {
                self.close_report(now);
            }
            return None;
        }
        if self.written < self.booking.write || now < self.booking.send_at {
            return None;
        }

        self.booking.send_at = now.plus(RESEND_AFTER);
        let Head { id, seq, pending, .. } = self.head.clone();
        Some(LocalReport { node, journal: id, seq, items: pending })
    }

    fn follow_ledger(&mut self, booked_seq: u64) {
        if booked_seq > self.head.seq {
            self.booking.was_outdated = true;
            for id in Vec::from_iter(self.entries.keys().copied()) {
                self.remove(id);
            }
        } else if booked_seq < self.head.seq || self.head.pending.is_empty() {
            return;
        }
        self.head.seq = booked_seq;
        self.head.pending.clear();
        self.save_head();
    }

    /// Moves usage into the next report, and drops the entries that are fully booked. Only that renews a share.
    fn close_report(&mut self, now: BootNs) {
        let mut booked = Vec::new();
        let mut name_bytes = 0;
        self.booking.was_complete = true;
        for (id, entry) in &mut self.entries {
            if self.head.pending.len() == AccountCommand::ITEMS_MAX || name_bytes >= REPORT_NAME_BYTES {
                self.booking.was_complete = false;
                break;
            }
            let unreported = &mut entry.usage.unreported;
            if unreported.used > 0 || unreported.lost > 0 {
                name_bytes += unreported.name_bytes();
                let empty = ReportItem { label: unreported.label.clone(), ..ReportItem::empty(*id) };
                self.head.pending.push(std::mem::replace(unreported, empty));
                self.changed.insert(*id);
            } else if entry.open == 0 {
                booked.push(*id);
            }
        }
        booked.into_iter().for_each(|id| self.remove(id));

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
