//! Scheduled changes before protocol 11, which have no backlog.

use std::sync::Arc;

use crate::State;
use crate::accounts::CalendarChange;
use crate::command::Stamped;

impl State {
    /// Applies all changes that are due after `entry`, whose change of the calendar is `calendar`. Returns
    /// the number of changed tenants.
    pub(crate) fn apply_all_scheduled_changes(
        &mut self,
        index: u64,
        entry: &Stamped,
        calendar: Option<CalendarChange>,
    ) -> usize {
        let mut changed = 0;
        if calendar.is_some() {
            let due = self.due_tenants().cloned().collect();
            changed = self.follow_calendar(index, &due);
        }

        if entry.document.is_some() || matches!(calendar, Some(CalendarChange::SetBack(_))) {
            let tenants = Arc::clone(self.tenants());
            self.follow_period_ends(index, tenants.statuses().map(|(id, _)| id));
        }
        changed
    }
}
