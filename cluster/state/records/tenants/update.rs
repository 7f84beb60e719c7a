//! Partial and conditional updates of one tenant.
//!
//! The state machine merges an update into the current settings, so concurrent updates do not undo each
//! other.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::{QuotaName, TenantId};
use config::quota::{LimitValue, Tenant};
use serde::{Deserialize, Serialize};

use super::{TenantRecord, Tenants, TenantsChange, TenantsError};

/// Changes some settings of a tenant, and keeps the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantUpdate {
    /// The tenant, and the settings that get a new value.
    pub set: TenantRecord,
    pub removes_plan: bool,
    pub removes_billing_anchor: bool,
    pub removed_limits: Vec<QuotaName>,
    /// The [`Tenants::version`] that the tenant must have.
    pub expected: Option<String>,
}

impl TenantUpdate {
    /// The tenant's new record. It keeps limits for quotas that no longer exist, because a rollback can bring
    /// those back.
    pub fn merge(&self, tenants: &Tenants, document: &GatewayConfiguration) -> TenantRecord {
        let current = tenants.settings(document, &self.set.id);
        let is_kept = |(name, _): &(&QuotaName, LimitValue)| !self.removed_limits.contains(name);
        let limits = current.all_limits().filter(is_kept).chain(self.set.all_limits());
        let limits: BTreeMap<_, _> = limits.map(|(quota, limit)| (quota.clone(), limit)).collect();

        let plan = if self.removes_plan { None } else { self.set.plan.clone().or(current.plan) };
        let billing_anchor = if self.removes_billing_anchor {
            None
        } else {
            self.set.billing_anchor.or(current.billing_anchor)
        };
        Tenant { id: current.id, plan, limits, billing_anchor }.into()
    }

    /// See [`TenantRecord::with_current_plan_name`].
    #[must_use]
    pub fn with_current_plan_name(&self, document: &GatewayConfiguration) -> Self {
        Self { set: self.set.with_current_plan_name(document), ..self.clone() }
    }

    /// `later`, with the settings that only this update names.
    pub(super) fn followed_by(&self, later: &Self) -> Self {
        let for_plan = if later.removes_plan || later.set.plan.is_some() { later } else { self };
        let for_anchor =
            if later.removes_billing_anchor || later.set.billing_anchor.is_some() { later } else { self };

        let is_kept =
            |quota: &QuotaName| later.set.limit(quota).is_none() && !later.removed_limits.contains(quota);
        let limits = self.set.all_limits().filter(|(quota, _)| is_kept(quota)).chain(later.set.all_limits());
        let removed = self.removed_limits.iter().filter(|quota| is_kept(quota)).chain(&later.removed_limits);

        let set = Tenant {
            id: later.set.id.clone(),
            plan: for_plan.set.plan.clone(),
            limits: limits.map(|(quota, limit)| (quota.clone(), limit)).collect(),
            billing_anchor: for_anchor.set.billing_anchor,
        };
        Self {
            set: set.into(),
            removes_plan: for_plan.removes_plan,
            removes_billing_anchor: for_anchor.removes_billing_anchor,
            removed_limits: removed.cloned().collect(),
            expected: later.expected.clone(),
        }
    }
}

impl Tenants {
    /// Checks the updates in a change against the current settings, and turns those that apply now into whole
    /// records.
    pub(crate) fn resolve<'c>(
        &self,
        change: &'c TenantsChange,
        document: &GatewayConfiguration,
    ) -> Result<Cow<'c, TenantsChange>, TenantsError> {
        match change {
            TenantsChange::Merge(updates) => {
                updates.iter().try_for_each(|update| self.check_update(update, document))?;
                Ok(Cow::Owned(TenantsChange::set(
                    updates.iter().map(|update| update.merge(self, document)).collect(),
                )))
            }
            TenantsChange::Schedule(scheduled) => {
                self.check_update(&scheduled.update, document).map(|()| Cow::Borrowed(change))
            }
            _ => Ok(Cow::Borrowed(change)),
        }
    }

    pub(super) fn check_update(
        &self,
        update: &TenantUpdate,
        document: &GatewayConfiguration,
    ) -> Result<(), TenantsError> {
        let id = &update.set.id;
        if update.expected.as_ref().is_some_and(|expected| *expected != self.version(document, id)) {
            return Err(TenantsError::Stale(id.clone()));
        }
        if let Some(plan) =
            update.set.plan.as_ref().filter(|plan| document.plan_by_original_name(plan).is_none())
        {
            return Err(TenantsError::UnknownPlan(plan.clone()));
        }
        for (quota, limit) in update.set.all_limits() {
            if document.quota(quota.as_str()).is_none()
                && self.get(id).and_then(|record| record.limit(quota)) != Some(limit)
            {
                return Err(TenantsError::UnknownQuota(quota.clone()));
            }
        }
        Ok(())
    }

    /// A fingerprint of a tenant's own settings, which is the same on every node.
    pub fn version(&self, document: &GatewayConfiguration, id: &TenantId) -> String {
        format!("{:016x}", self.settings(document, id).digest())
    }

    /// The tenant's record, or else its entry in `document`, or else an empty record.
    pub fn settings(&self, document: &GatewayConfiguration, id: &TenantId) -> TenantRecord {
        match (self.renamed(id), document.tenant(id)) {
            (Some(record), _) => Arc::unwrap_or_clone(record),
            (None, Some(entry)) => TenantRecord::of_entry(entry.clone(), document),
            (None, None) => TenantRecord::new(id.clone(), None, Vec::new()),
        }
    }
}
