//! Gaps in the usage records. A cluster that was restored or recovered may lack the latest reports, so the
//! usage rows of the affected periods are marked as possibly incomplete.

use super::Accounts;
use super::ids::{Minute, PeriodId};

/// Beyond this number, the two oldest gaps are merged.
const GAPS_MAX: usize = 64;

/// A time whose usage may be missing, because the cluster was restored or recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// Periods that ended by this minute were settled in the surviving data.
    pub from: Minute,
    /// The last affected minute. `None` until the calendar has advanced.
    pub to: Option<Minute>,
}

impl Gap {
    pub fn overlaps(self, period: PeriodId) -> bool {
        !period.has_ended_by(self.from) && self.to.is_none_or(|to| period.start() <= to)
    }
}

impl Accounts {
    /// Oldest first.
    pub fn gaps(&self) -> &[Gap] {
        &self.gaps
    }

    /// Starts a gap at the first unsettled minute. A restore or a recovery must call this before it marks the
    /// holders as crashed, because that settles all ended periods.
    pub(super) fn open_gap(&mut self) {
        if self.gaps.len() == GAPS_MAX {
            let oldest = self.gaps.remove(0);
            self.gaps[0].from = oldest.from;
        }
        self.gaps.push(Gap { from: self.settled_until(), to: None });
    }

    /// Ends the open gaps. Must follow an advance of the calendar from `previous`.
    pub(super) fn close_gaps(&mut self, previous: Minute) {
        // A single step means that the calendar was already current.
        let last = if self.calendar.minute == previous + 1 { previous } else { self.calendar.minute };
        for gap in &mut self.gaps {
            gap.to.get_or_insert(last);
        }
    }
}
