//! Suspensions and scheduled changes. They are separate from a tenant's record, so replacing or importing the
//! record does not end them, and suspending a tenant of the configuration does not hide its entry.

use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::TenantId;
use serde::{Deserialize, Serialize};

use super::{TenantCapacity, TenantRecord, TenantUpdate, Tenants, TenantsError};
use crate::accounts::Minute;
use crate::digest::Digester;
use crate::ids::LimitId;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspension {
    /// Shown to the tenant's clients.
    pub reason: Option<Arc<str>>,
}

impl Suspension {
    pub const REASON_BYTES_MAX: usize = 256;
}

/// An update that is applied when the calendar reaches a minute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledChange {
    pub at: Minute,
    /// If set, `at` follows the end of the tenant's current period in this quota.
    pub period_of: Option<LimitId>,
    pub update: TenantUpdate,
}

impl ScheduledChange {
    /// The change that stands for both, because a tenant has only one. `None` unless this change has the time
    /// of `pending`, or names all of its settings.
    pub fn added_to(&self, pending: &Self) -> Option<Self> {
        let update = pending.update.followed_by(&self.update);
        if update == self.update {
            Some(self.clone())
        } else if self.at == pending.at {
            Some(Self { update, ..*pending })
        } else {
            None
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenantStatus {
    pub suspension: Option<Suspension>,
    pub scheduled: Option<Arc<ScheduledChange>>,
    /// A change that was applied after a jump of the calendar, and the record before it. Setting the calendar
    /// back restores both.
    pub(crate) undo: Option<(Arc<ScheduledChange>, Option<Arc<TenantRecord>>)>,
}

impl TenantStatus {
    pub(super) fn scheduled_at(&self) -> Option<Minute> {
        self.scheduled.as_ref().map(|change| change.at)
    }

    pub(super) fn undoable_at(&self) -> Option<Minute> {
        self.undo.as_ref().map(|(change, _)| change.at)
    }

    fn digest(&self, id: &TenantId) -> u64 {
        Digester::new().bytes(id.as_str().as_bytes()).unless_default(self).finish()
    }
}

impl Tenants {
    /// It costs no lookup while no tenant has a status.
    pub fn suspension(&self, id: &TenantId) -> Option<&Suspension> {
        self.status(id)?.suspension.as_ref()
    }

    pub fn scheduled(&self, id: &TenantId) -> Option<&ScheduledChange> {
        self.status(id)?.scheduled.as_deref()
    }

    /// Includes all tenants that are suspended or have a scheduled change, in no particular order.
    pub fn statuses(&self) -> impl Iterator<Item = &(TenantId, TenantStatus)> {
        self.statuses.iter()
    }

    fn status(&self, id: &TenantId) -> Option<&TenantStatus> {
        if self.status_count == 0 { None } else { self.statuses.get(id) }
    }

    pub(super) fn check_room_for_status(
        &self,
        id: &TenantId,
        capacity: TenantCapacity,
    ) -> Result<(), TenantsError> {
        capacity.check(self.status_count, usize::from(self.status(id).is_none()))
    }

    pub(super) fn edit_status(&mut self, id: &TenantId, edit: impl FnOnce(&mut TenantStatus)) {
        let mut status = TenantStatus::default();
        if let Some(old) = self.statuses.remove(id) {
            self.digest = self.digest.wrapping_sub(old.digest(id));
            self.status_count -= 1;
            status = old;
        }
        let old = status.clone();
        edit(&mut status);
        self.timetable.update(id, &old, &status);
        self.index.update_status(id, &old, &status);
        if status != TenantStatus::default() {
            self.digest = self.digest.wrapping_add(status.digest(id));
            self.status_count += 1;
            self.statuses.set(id.clone(), status);
        }
    }

    /// `change` with the settings of its tenant's pending change.
    pub(super) fn with_pending(&self, change: &ScheduledChange) -> Result<ScheduledChange, TenantsError> {
        let id = &change.update.set.id;
        let Some(pending) = self.scheduled(id) else { return Ok(change.clone()) };
        change.added_to(pending).ok_or_else(|| TenantsError::OtherSchedule(id.clone()))
    }

    pub(crate) fn reschedule(&mut self, id: &TenantId, at: Minute) {
        self.edit_status(id, |status| {
            status.scheduled.iter_mut().for_each(|change| Arc::make_mut(change).at = at)
        });
    }

    /// Whether the tenant needs [`Tenants::follow_calendar`].
    pub(crate) fn is_due(&self, id: &TenantId, minute: Minute, may_be_set_back: bool) -> bool {
        let Some(status) = self.status(id) else { return false };
        status.scheduled_at().is_some_and(|at| at <= minute)
            || status.undoable_at().is_some_and(|at| at > minute || !may_be_set_back)
    }

    /// Applies the tenant's scheduled change if it is due, or undoes one that no longer is.
    pub(crate) fn follow_calendar(
        &mut self,
        id: &TenantId,
        document: &GatewayConfiguration,
        minute: Minute,
        may_be_set_back: bool,
    ) {
        let mut status = self.status(id).cloned().unwrap_or_default();
        if let Some((change, record)) = status.undo.take().filter(|(change, _)| change.at > minute) {
            self.take(id);
            record.into_iter().for_each(|record| self.put(Arc::unwrap_or_clone(record)));
            status.scheduled.get_or_insert(change);
        }
        if let Some(change) = status.scheduled.take_if(|change| change.at <= minute) {
            let before = self.renamed(id);
            self.put(change.update.merge(self, document));
            status.undo = may_be_set_back.then_some((change, before));
        }
        self.edit_status(id, |stored| *stored = status);
    }
}
