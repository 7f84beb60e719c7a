//! Reports settled usage at once, and finds out when the ledger has booked it, for a caller that must not
//! acknowledge a cost before then. Concurrent callers share the holder's reports.

use smallvec::SmallVec;

use super::Holder;
use super::cell::{Cell, Urgency};
use super::request::Ticket;
use crate::accounts::AccountId;

/// Where a ticket's cost is until the ledger books it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsageLocation {
    /// In memory. A [`Holder::restart`] after this generation drops it.
    Cell { generation: u64 },
    /// In the journal of local shares, which is written to the disk.
    Journal,
}

impl Ticket {
    pub fn usage_location(&self) -> UsageLocation {
        if self.is_local() {
            UsageLocation::Journal
        } else {
            UsageLocation::Cell { generation: self.generation }
        }
    }
}

/// The usage that one cell had at [`Holder::flush`].
#[derive(Clone, Copy, Debug)]
struct AwaitedCell {
    account: AccountId,
    generation: u64,
    /// The first report that includes the cell, and has at least this sequence number, completes that usage.
    seq: u64,
}

/// See [`Holder::flush`].
#[derive(Debug, Default)]
pub struct Flush {
    cells: SmallVec<AwaitedCell, 2>,
    /// Some of the usage is durable only once the journal is written.
    pub needs_journal_write: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushState {
    Pending,
    Booked,
    /// The holder has restarted, and may have dropped the usage.
    Interrupted,
}

impl Holder {
    /// Makes the settled usage of these accounts due now.
    pub fn flush(&mut self, usage: impl IntoIterator<Item = (AccountId, UsageLocation)>) -> Flush {
        let mut flush = Flush::default();
        for (account, location) in usage {
            let UsageLocation::Cell { generation } = location else {
                flush.needs_journal_write = true;
                continue;
            };

            let seq = self.cells.update(account, |cell, queue| {
                if cell.unreported.is_empty() {
                    return cell.report_seq;
                }
                queue.push(account, cell, Urgency::Immediate);
                cell.report_seq + 1
            });
            flush.cells.push(AwaitedCell { account, generation, seq: seq.unwrap_or(0) });
        }

        self.request_poll_if_due();
        flush
    }

    /// Whether the observed accounts have the usage of a flush, apart from that in the journal.
    pub fn flush_state(&self, flush: &Flush) -> FlushState {
        if flush.cells.iter().any(|awaited| awaited.generation != self.generation) {
            return FlushState::Interrupted;
        }

        let is_booked = |awaited: &AwaitedCell| {
            // A cell is dropped only when it has nothing to report.
            self.cells
                .inspect(awaited.account, |cell| cell.is_none_or(|cell| cell.is_booked_up_to(awaited.seq)))
        };
        if flush.cells.iter().all(is_booked) { FlushState::Booked } else { FlushState::Pending }
    }
}

impl Cell {
    fn is_booked_up_to(&self, seq: u64) -> bool {
        // A cell that was dropped and opened again has no sequence number yet.
        self.booked_seq >= seq || self.unbooked().all(|usage| usage.is_empty())
    }
}
