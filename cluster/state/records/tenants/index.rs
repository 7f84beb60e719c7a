//! Lists tenants in order, and finds them by plan or by the quotas of their own limits, without visiting
//! other tenants. The index is derived, so no snapshot or digest includes it.

use std::ops::Bound;

use config::ids::{PlanName, QuotaName, TenantId};

use super::{TenantRecord, TenantStatus, Tenants};
use crate::ordered::{OrderedMap, OrderedSet};

/// Tenants, grouped by the name of a plan or a quota. No group is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantGroups<N: Clone + Ord>(OrderedMap<N, OrderedSet<TenantId>>);

impl<N: Clone + Ord> Default for TenantGroups<N> {
    fn default() -> Self {
        Self(OrderedMap::new())
    }
}

impl<N: Clone + Ord> TenantGroups<N> {
    /// Each name in order, with its number of tenants.
    pub fn counts(&self) -> impl Iterator<Item = (&N, usize)> {
        (&self.0).into_iter().map(|(name, ids)| (name, ids.len()))
    }

    pub fn count(&self, name: &N) -> usize {
        self.0.get(name).map_or(0, OrderedSet::len)
    }

    /// The tenants of one group, in order.
    pub fn ids<'a>(&'a self, name: &N) -> impl Iterator<Item = &'a TenantId> + use<'a, N> {
        self.ids_from(name, Bound::Unbounded)
    }

    /// The tenants of one group, in order from `start` on.
    pub fn ids_from<'a>(
        &'a self,
        name: &N,
        start: Bound<TenantId>,
    ) -> impl Iterator<Item = &'a TenantId> + use<'a, N> {
        self.0.get(name).map(|ids| ids_from(ids, start)).into_iter().flatten()
    }

    /// Replaces `name` with the stored copy, so that all records share one allocation.
    fn share(&self, name: &mut N) {
        if let Some(stored) = self.0.get_key(name) {
            name.clone_from(stored);
        }
    }

    /// Moves a tenant from the groups `before` to the groups `after`.
    fn regroup(&mut self, id: &TenantId, before: &[&N], after: &[&N]) {
        for &name in before.iter().filter(|name| !after.contains(name)) {
            let Some(ids) = self.0.get_mut_cow(name) else { continue };
            ids.remove_cow(id);
            if ids.len() == 0 {
                self.0.remove_cow(name);
            }
        }
        for &name in after.iter().filter(|name| !before.contains(name)) {
            self.0.get_or_default_cow(name.clone()).insert_cow(id.clone());
        }
    }
}

fn ids_from(ids: &OrderedSet<TenantId>, start: Bound<TenantId>) -> impl Iterator<Item = &TenantId> {
    ids.range::<TenantId, _>((start, Bound::Unbounded))
}

/// The plans and quotas that records, or scheduled changes, refer to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenantReferences {
    /// By the plan's original name.
    pub by_plan: TenantGroups<PlanName>,
    /// By the quotas for which a tenant has its own limit.
    pub by_quota: TenantGroups<QuotaName>,
}

impl TenantReferences {
    fn update(&mut self, id: &TenantId, before: Option<&TenantRecord>, after: Option<&TenantRecord>) {
        self.by_plan.regroup(id, plan_of(before).as_slice(), plan_of(after).as_slice());
        self.by_quota.regroup(id, &quotas_of(before), &quotas_of(after));
    }
}

fn plan_of(record: Option<&TenantRecord>) -> Option<&PlanName> {
    record?.plan.as_ref()
}

fn quotas_of(record: Option<&TenantRecord>) -> Vec<&QuotaName> {
    record.into_iter().flat_map(TenantRecord::all_limits).map(|(quota, _)| quota).collect()
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RecordIndex {
    record_ids: OrderedSet<TenantId>,
    records: TenantReferences,
    status_ids: OrderedSet<TenantId>,
    scheduled: TenantReferences,
}

impl RecordIndex {
    /// Lets `record` share the names of its plan and quotas with the other records.
    pub fn share_names(&self, record: &mut TenantRecord) {
        let TenantReferences { by_plan, by_quota } = &self.records;
        record.plan.iter_mut().for_each(|plan| by_plan.share(plan));
        record.limits.iter_mut().for_each(|(quota, _)| by_quota.share(quota));
        record.amounts.iter_mut().for_each(|(quota, _)| by_quota.share(quota));
    }

    /// Must follow every change of a record.
    pub fn update_record(
        &mut self,
        id: &TenantId,
        before: Option<&TenantRecord>,
        after: Option<&TenantRecord>,
    ) {
        update_membership(&mut self.record_ids, id, before.is_some(), after.is_some());
        self.records.update(id, before, after);
    }

    /// Must follow every change of a status. The default stands for a tenant without one.
    pub fn update_status(&mut self, id: &TenantId, before: &TenantStatus, after: &TenantStatus) {
        let none = TenantStatus::default();
        update_membership(&mut self.status_ids, id, *before != none, *after != none);
        self.scheduled.update(id, scheduled_settings(before), scheduled_settings(after));
    }
}

fn scheduled_settings(status: &TenantStatus) -> Option<&TenantRecord> {
    Some(&status.scheduled.as_ref()?.update.set)
}

fn update_membership(ids: &mut OrderedSet<TenantId>, id: &TenantId, was_member: bool, is_member: bool) {
    if is_member && !was_member {
        ids.insert_cow(id.clone());
    } else if was_member && !is_member {
        ids.remove_cow(id);
    }
}

impl Tenants {
    /// The tenants that have a record, in order from `start` on.
    pub fn ids_from(&self, start: Bound<TenantId>) -> impl Iterator<Item = &TenantId> {
        ids_from(&self.index.record_ids, start)
    }

    /// The tenants of [`Tenants::statuses`], in order from `start` on.
    pub fn status_ids_from(&self, start: Bound<TenantId>) -> impl Iterator<Item = &TenantId> {
        ids_from(&self.index.status_ids, start)
    }

    pub fn record_references(&self) -> &TenantReferences {
        &self.index.records
    }

    /// What scheduled changes set.
    pub fn scheduled_references(&self) -> &TenantReferences {
        &self.index.scheduled
    }
}
