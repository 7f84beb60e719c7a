//! An index of the tenants' statuses by minute, so that finding the due changes visits no other tenant.

use std::ops::Bound;

use config::ids::TenantId;

use super::{TenantStatus, Tenants};
use crate::accounts::Minute;
use crate::key::tenant_hash;
use crate::ordered::OrderedSet;
use crate::paged::mixed;
use crate::secret::SecretKey;

/// The position of a change in the timetable.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot {
    pub at: Minute,
    /// Sorts the changes of one minute like [`TenantsChange::in_parts`](super::TenantsChange::in_parts), and
    /// for the same reason.
    pub page_order: u64,
    pub tenant: TenantId,
}

/// A pass over all scheduled changes, after an event that may have moved the period of any tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeriodEndPass {
    /// The calendar at that event.
    pub since: Minute,
    /// The last visited change.
    pub after: Option<Slot>,
}

/// It is derived from the statuses, and is not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Timetable {
    secret: Option<SecretKey>,
    scheduled: OrderedSet<Slot>,
    /// The changes that setting the calendar back would undo.
    undoable: OrderedSet<Slot>,
}

impl Timetable {
    /// Must follow every change of a status.
    pub fn update(&mut self, id: &TenantId, old: &TenantStatus, new: &TenantStatus) {
        let secret = self.secret;
        let slot = |at| {
            let hash = secret.map_or(0, |secret| tenant_hash(&secret, id.as_str()));
            Slot { at, page_order: mixed(hash), tenant: id.clone() }
        };

        for (slots, old_minute, new_minute) in [
            (&mut self.scheduled, old.scheduled_at(), new.scheduled_at()),
            (&mut self.undoable, old.undoable_at(), new.undoable_at()),
        ] {
            if old_minute == new_minute {
                continue;
            }
            if let Some(minute) = old_minute {
                slots.remove_cow(&slot(minute));
            }
            if let Some(minute) = new_minute {
                slots.insert_cow(slot(minute));
            }
        }
    }
}

impl Tenants {
    /// The tenants of a new cluster.
    pub(crate) fn new(secret: SecretKey) -> Self {
        Self { timetable: Timetable { secret: Some(secret), ..Timetable::default() }, ..Self::default() }
    }

    /// The tenants for which [`Tenants::is_due`] holds, most urgent first. A tenant can occur twice.
    pub(crate) fn due(&self, minute: Minute, may_be_set_back: bool) -> impl Iterator<Item = &TenantId> {
        let scheduled = self.timetable.scheduled.into_iter().take_while(move |slot| slot.at <= minute);
        let permanent =
            self.timetable.undoable.into_iter().take_while(move |slot| !may_be_set_back && slot.at <= minute);
        self.applied_early(minute).chain(scheduled).chain(permanent).map(|slot| &slot.tenant)
    }

    /// The changes that were applied, and that are ahead of the calendar since it was set back to `minute`.
    pub(crate) fn applied_early(&self, minute: Minute) -> impl Iterator<Item = &Slot> {
        self.timetable.undoable.into_iter().rev().take_while(move |slot| slot.at > minute)
    }

    /// The scheduled changes that follow `after`, earliest first.
    pub(crate) fn scheduled_after<'a>(&'a self, after: Option<&'a Slot>) -> impl Iterator<Item = &'a Slot> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.timetable.scheduled.range::<Slot, _>((start, Bound::Unbounded))
    }

    /// # Panics
    /// If the timetable does not match the statuses.
    pub(crate) fn check_timetable(&self, secret: Option<SecretKey>) {
        let mut expected = Timetable { secret, ..Timetable::default() };
        for (id, status) in self.statuses() {
            expected.update(id, &TenantStatus::default(), status);
        }
        assert_eq!(self.timetable, expected, "scheduled changes are indexed");
    }
}
