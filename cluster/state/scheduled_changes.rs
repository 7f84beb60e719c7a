//! Applies the scheduled changes of tenants when the calendar reaches them.

use std::sync::Arc;

use config::ids::TenantId;

use crate::State;
use crate::accounts::Minute;
use crate::ids::Key;
use crate::key::tenant_hash;

impl State {
    /// Must follow every change of the calendar. Returns the number of changed tenants.
    pub(crate) fn apply_scheduled_changes(&mut self, index: u64) -> usize {
        let Some((minute, document)) = self.accounts().calendar().zip(self.configuration().cloned()) else {
            return 0;
        };
        let may_be_set_back = self.accounts().last_jump().is_some();
        let due = self.tenants().due(minute, may_be_set_back);
        if !due.is_empty() {
            let tenants = self.tenants_mut(index);
            due.iter().for_each(|id| tenants.follow_calendar(id, &document, minute, may_be_set_back));
            self.update_limits(&Vec::from_iter(&due));
        }
        due.len()
    }

    /// Must follow everything that can move the end of any tenant's period.
    pub(crate) fn follow_all_period_ends(&mut self, index: u64) {
        let tenants = Arc::clone(self.tenants());
        self.follow_period_ends(index, tenants.statuses().map(|(id, _)| id));
    }

    pub(crate) fn follow_period_ends<'a>(&mut self, index: u64, ids: impl IntoIterator<Item = &'a TenantId>) {
        for id in ids {
            if let Some(end) = self.moved_period_end(id) {
                self.tenants_mut(index).reschedule(id, end);
            }
        }
    }

    /// The end of the period that the tenant's scheduled change follows, if it is scheduled for another time.
    fn moved_period_end(&self, id: &TenantId) -> Option<Minute> {
        let change = self.tenants().scheduled(id)?;
        let tenant = tenant_hash(&*self.secret()?, id.as_str());
        let key = Key { limit: change.period_of?, tenant, value: tenant };
        self.accounts().current_bounds(key)?.end().filter(|end| *end != change.at)
    }
}
