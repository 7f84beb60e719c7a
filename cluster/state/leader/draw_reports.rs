//! The leader's queue of draw reports. A report waits for its pace, or joins an earlier entry.

use std::collections::VecDeque;

use world::MonoNs;
use world::bounds::SizeBound;

use crate::draws::DrawReport;
use crate::ids::RaftId;

/// Booking a draw takes about half as long as applying a lease item.
const ENTRY_DRAWS_MAX: usize = 2 * DrawReport::ITEMS_MAX;

#[derive(Debug)]
struct QueuedReport {
    from: RaftId,
    due: MonoNs,
    report: DrawReport,
}

/// Holds at most one report per member, oldest first.
#[derive(Debug, Default)]
pub(super) struct ReportQueue(VecDeque<QueuedReport>);

impl ReportQueue {
    /// Replaces the member's queued report, if it has one. A member resends a report until it is applied.
    pub fn push(&mut self, from: RaftId, report: DrawReport, due: MonoNs) {
        match self.0.iter_mut().find(|queued| queued.from == from) {
            Some(queued) => *queued = QueuedReport { from, due: due.min(queued.due), report },
            None => self.0.push_back(QueuedReport { from, due, report }),
        }
    }

    /// When the reports need an entry. `None` if there are none.
    pub fn due(&self) -> Option<MonoNs> {
        self.0.iter().map(|queued| queued.due).min()
    }

    /// The oldest reports that fit into one entry. The first always fits.
    pub fn take(&mut self) -> Vec<DrawReport> {
        let mut taken = Vec::new();
        let mut draws = 0;
        while let Some(queued) = self.0.front() {
            draws += queued.report.draws.len();
            if !taken.is_empty() && !SizeBound::EntryDraws.fits(draws, ENTRY_DRAWS_MAX) {
                break;
            }
            taken.extend(self.0.pop_front().map(|queued| queued.report));
        }
        taken
    }
}
