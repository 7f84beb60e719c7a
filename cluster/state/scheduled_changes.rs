//! Applies the scheduled changes of tenants when the calendar reaches them (docs/internals/periods.md,
//! "Scheduled changes").
//!
//! 50,000 downgrades are due at midnight. The entry that advances the calendar applies the first 128. The
//! others are the *backlog*, and the leader writes [`CalendarChange::CatchUp`] until it is empty. An entry
//! that concerns a tenant of the backlog applies that tenant's change first, so the new period is billed under
//! the new plan alone.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::TenantId;
use world::bounds::SizeBound;

use crate::State;
use crate::accounts::{AccountCommand, CalendarChange, Minute, PeriodId};
use crate::command::Stamped;
use crate::ids::{Key, LimitId};
use crate::key::tenant_hash;
use crate::tenants::{PeriodEndPass, Slot};

/// Tenants of the backlog that one entry visits. Changing it would change the meaning of stored entries.
const PART_MAX: usize = 128;

/// What determined the tenants' periods before a change of the configuration.
pub(crate) struct PeriodSources {
    configuration: Option<Arc<GatewayConfiguration>>,
    removed_quotas: BTreeSet<LimitId>,
}

impl State {
    /// Whether scheduled changes still have to follow the calendar, or the ends of their periods.
    pub fn has_schedule_backlog(&self) -> bool {
        !self.old_rules().before_scheduled_changes_in_parts()
            && (self.tenants().period_end_pass.is_some() || self.due_tenants().next().is_some())
    }

    /// Whether some tenants still have settings from a time before which the calendar was set back.
    pub(crate) fn has_changes_to_undo(&self) -> bool {
        let Some(minute) = self.accounts().calendar() else { return false };
        !self.old_rules().before_scheduled_changes_in_parts()
            && self.tenants().applied_early(minute).next().is_some()
    }

    fn may_be_set_back(&self) -> bool {
        self.accounts().last_jump().is_some()
    }

    pub(crate) fn due_tenants(&self) -> impl Iterator<Item = &TenantId> {
        let calendar = self.accounts().calendar().into_iter();
        calendar.flat_map(|minute| self.tenants().due(minute, self.may_be_set_back()))
    }

    /// Must follow the accounts part of every stamped entry. Returns the number of changed tenants.
    pub(crate) fn apply_scheduled_changes(&mut self, index: u64, entry: &Stamped) -> usize {
        let calendar = entry.accounts.as_ref().and_then(|change| change.calendar);
        if self.old_rules().before_scheduled_changes_in_parts() {
            return self.apply_all_scheduled_changes(index, entry, calendar);
        }

        if calendar.is_some() { self.apply_next_part(index) } else { 0 }
    }

    fn apply_next_part(&mut self, index: u64) -> usize {
        let part_max = SizeBound::ScheduledChanges.size(PART_MAX);
        let due: BTreeSet<TenantId> = self.due_tenants().take(part_max).cloned().collect();
        let mut changed = self.catch_up_tenants(index, &due);

        // An undo puts a change back into the timetable, where the pass must still find it.
        if self.due_tenants().next().is_some() {
            SizeBound::ScheduledChanges.count_reached();
        } else {
            changed += self.continue_period_end_pass(index, part_max - due.len());
        }
        changed
    }

    /// Takes these tenants out of the backlog. Returns the number of changed tenants.
    pub(crate) fn catch_up_tenants<'a>(
        &mut self,
        index: u64,
        ids: impl IntoIterator<Item = &'a TenantId>,
    ) -> usize {
        let Some(minute) = self.accounts().calendar() else { return 0 };
        if !self.has_schedule_backlog() {
            return 0;
        }

        let mut due = BTreeSet::new();
        for id in ids {
            if let Some(pass) = &self.tenants().period_end_pass {
                self.follow_period_end_since(index, id, pass.since);
            }
            if self.tenants().is_due(id, minute, self.may_be_set_back()) {
                due.insert(id.clone());
            }
        }
        self.follow_calendar(index, &due)
    }

    /// Must be called between an entry's change of the calendar and its account commands.
    pub(crate) fn catch_up_before_commands(
        &mut self,
        index: u64,
        calendar: Option<CalendarChange>,
        commands: &[AccountCommand],
    ) {
        if matches!(calendar, Some(CalendarChange::SetBack(_))) {
            self.start_period_end_pass();
        }
        if !self.has_schedule_backlog() {
            return;
        }

        let labels = commands.iter().flat_map(|command| self.accounts().labels_in_open_periods(command));
        let ids: Vec<TenantId> = labels.filter_map(|label| TenantId::parse(label.tenant()?).ok()).collect();
        self.catch_up_tenants(index, &ids);
    }

    /// Applies or undoes the changes of tenants that are due. Returns their number.
    pub(crate) fn follow_calendar(&mut self, index: u64, due: &BTreeSet<TenantId>) -> usize {
        let Some((minute, document)) = self.accounts().calendar().zip(self.configuration().cloned()) else {
            return 0;
        };
        if due.is_empty() {
            return 0;
        }

        let may_be_set_back = self.may_be_set_back();
        let tenants = self.tenants_mut(index);
        for id in due {
            tenants.follow_calendar(id, &document, minute, may_be_set_back);
        }
        self.update_limits(&Vec::from_iter(due));
        due.len()
    }
}

/// A change for the end of a period moves with that end.
impl State {
    pub(crate) fn period_sources(&self) -> PeriodSources {
        let mut removed_quotas: BTreeSet<LimitId> = self.accounts().quotas().map(|(id, _)| id).collect();
        for (id, _) in self.accounts().active_quotas() {
            removed_quotas.remove(&id);
        }
        PeriodSources { configuration: self.configuration().cloned(), removed_quotas }
    }

    /// Must follow every new revision.
    pub(crate) fn follow_configured_periods(&mut self, index: u64, before: &PeriodSources) {
        let Some(minute) = self.accounts().calendar() else { return };
        if self.old_rules().before_scheduled_changes_in_parts() {
            return;
        }

        // A restored quota gets the billing anchors that have changed while it was removed.
        if self.accounts().active_quotas().any(|(id, _)| before.removed_quotas.contains(&id)) {
            self.start_period_end_pass();
        }

        // Otherwise, a configuration moves only the periods of the tenants that it lists.
        let since = self.tenants().period_end_pass.as_ref().map_or(minute, |pass| pass.since);
        let active = self.configuration().cloned();
        for entry in before.configuration.iter().chain(&active).flat_map(|document| &document.tenants) {
            self.follow_period_end_since(index, &entry.id, since);
        }
    }

    /// Must follow every change of these tenants' records.
    pub(crate) fn follow_period_ends<'a>(&mut self, index: u64, ids: impl IntoIterator<Item = &'a TenantId>) {
        for id in ids {
            if let Some((at, period)) = self.followed_period(id)
                && let Some(end) = period.end()
                && end != at
            {
                self.tenants_mut(index).reschedule(id, end);
            }
        }
    }

    /// Moves the tenant's change to the end of the period that was current at the minute `since`.
    fn follow_period_end_since(&mut self, index: u64, id: &TenantId, since: Minute) {
        let Some((at, period)) = self.followed_period(id) else { return };
        let Some(minute) = self.accounts().calendar() else { return };
        let Some(current_end) = period.end() else { return };
        if at <= since || at == current_end {
            return;
        }

        let has_begun_since = since < period.start() && period.start() <= minute;
        let end = if has_begun_since { period.start() } else { current_end };
        if end != at {
            self.tenants_mut(index).reschedule(id, end);
        }
    }

    /// The minute of the tenant's scheduled change, and the current period of the quota that it follows.
    fn followed_period(&self, id: &TenantId) -> Option<(Minute, PeriodId)> {
        let change = self.tenants().scheduled(id)?;
        let tenant = tenant_hash(&*self.secret()?, id.as_str());
        let key = Key { limit: change.period_of?, tenant, value: tenant };
        Some((change.at, self.accounts().current_bounds(key)?))
    }

    fn start_period_end_pass(&mut self) {
        let Some(minute) = self.accounts().calendar() else { return };
        let has_changes = self.tenants().scheduled_after(None).next().is_some() || self.has_changes_to_undo();
        if self.old_rules().before_scheduled_changes_in_parts() || !has_changes {
            return;
        }

        // An unfinished pass starts again, and still stands for its own event.
        let since = self.tenants().period_end_pass.as_ref().map_or(minute, |pass| pass.since.min(minute));
        self.set_period_end_pass(Some(PeriodEndPass { since, after: None }));
    }

    /// Returns the number of changed tenants.
    fn continue_period_end_pass(&mut self, index: u64, visits_max: usize) -> usize {
        let Some(pass) = self.tenants().period_end_pass.clone() else { return 0 };
        let visited: Vec<Slot> =
            self.tenants().scheduled_after(pass.after.as_ref()).take(visits_max).cloned().collect();
        let changed = self.catch_up_tenants(index, visited.iter().map(|slot| &slot.tenant));

        let after = visited.last().cloned().or(pass.after);
        let is_complete = self.tenants().scheduled_after(after.as_ref()).next().is_none();
        self.set_period_end_pass(if is_complete { None } else { Some(PeriodEndPass { after, ..pass }) });
        changed
    }

    /// No request depends on the pass, so this does not count as a change of the tenants.
    fn set_period_end_pass(&mut self, pass: Option<PeriodEndPass>) {
        Arc::make_mut(&mut self.records.tenants).period_end_pass = pass;
    }
}
