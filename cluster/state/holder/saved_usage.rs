//! Books a stopped node's unreported usage for `cluster recover`.
//!
//! The node's next process cannot do that. A recovery ends all holders, so the ledger would ignore their last
//! reports, and the periods of the outage would be final before the journal arrives.

use world::UnixMs;

use super::journal::{Journal, JournalRecord};
use super::last_reports::LastReports;
use crate::State;
use crate::accounts::{AccountCommand, Minute};
use crate::ids::RaftId;

/// What a node's processes have left on its disk. The ledger may already have a part of it.
#[derive(Clone, Debug)]
pub struct SavedUsage {
    pub journal: Vec<(u64, JournalRecord)>,
    pub last_reports: Option<LastReports>,
}

impl SavedUsage {
    /// Books what `state` lacks. Must precede [`State::reset_membership`].
    ///
    /// - `node`: the node's ID in the old cluster.
    /// - `index`: of the last applied entry.
    pub fn book(self, state: &mut State, node: RaftId, index: u64, now: UnixMs) {
        let Some(calendar) = state.accounts().calendar() else { return };
        let mut journal = Journal::default();
        let checkpoint = journal.restore(self.journal);

        // These reports come first, because they return leases and draws, and the journal is billed only from
        // what is free. The last of them deregisters the holder, so its older checkpoint has no effect.
        for saved in self.last_reports.iter().chain(&checkpoint) {
            let mut last_seq = 0;
            while let Some(report) = state.accounts().holder_on(node).and_then(|it| saved.next_for(it))
                && report.seq > last_seq
            {
                last_seq = report.seq;
                state.apply_offline(index, calendar, &AccountCommand::Report(report));
            }
        }

        // The calendar stood still during the outage, and a period that has not begun cannot be billed.
        let wall_minute = Minute::try_from(now.0 / 60_000).unwrap_or(Minute::MAX);
        let minute = journal.last_minute().min(wall_minute);
        for report in journal.into_reports(node, state.accounts()) {
            state.apply_offline(index, minute, &AccountCommand::LocalReport(report));
        }
    }
}
