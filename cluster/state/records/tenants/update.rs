//! Partial and conditional updates of one tenant.
//!
//! An update never reaches the log. The leader merges it into the current settings when it forms the entry, and logs the whole
//! record. Only one entry is in flight at a time, so no other change can come between the read and the write.

use std::collections::BTreeMap;

use config::gateway::GatewayConfiguration;
use config::ids::{QuotaName, TenantId};
use config::quota::{KeyPart, LimitValue, Tenant};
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
    /// The tenant's new record. Limits for quotas that no longer exist, or that have changed their kind, are dropped.
    pub fn merge(&self, tenants: &Tenants, document: &GatewayConfiguration) -> TenantRecord {
        let current = tenants.settings(document, &self.set.id);
        let is_kept = |(name, limit): &(&QuotaName, LimitValue)| {
            let quota = document.quota(name.as_str());
            !self.removed_limits.contains(name)
                && quota.is_some_and(|quota| quota.key.contains(&KeyPart::Tenant) && quota.accepts(*limit))
        };
        let limits = current.all_limits().filter(is_kept).chain(self.set.all_limits());
        let limits: BTreeMap<_, _> = limits.map(|(quota, limit)| (quota.clone(), limit)).collect();
        let plan = self.set.plan.clone().or(current.plan).filter(|_| !self.removes_plan);
        let billing_anchor =
            self.set.billing_anchor.or(current.billing_anchor).filter(|_| !self.removes_billing_anchor);
        Tenant { id: current.id, plan, limits, billing_anchor }.into()
    }
}

/// A request to the leader to change tenant records.
#[derive(Clone, Debug)]
pub enum TenantWrite {
    Change(TenantsChange),
    Update(TenantUpdate),
}

impl TenantWrite {
    /// The change to log on top of `tenants` and `document`.
    pub(crate) fn resolve(
        self,
        tenants: &Tenants,
        document: &GatewayConfiguration,
    ) -> Result<TenantsChange, TenantsError> {
        let update = match self {
            Self::Change(change) => return Ok(change),
            Self::Update(update) => update,
        };
        let id = &update.set.id;
        if update.expected.as_ref().is_some_and(|expected| *expected != tenants.version(document, id)) {
            return Err(TenantsError::Stale(id.clone()));
        }
        if let Some(plan) = update.set.plan.as_ref().filter(|plan| document.plan(plan).is_none()) {
            return Err(TenantsError::UnknownPlan(plan.clone()));
        }
        Ok(TenantsChange::set(vec![update.merge(tenants, document)]))
    }
}

impl Tenants {
    /// A fingerprint of a tenant's own settings, which is the same on every node.
    pub fn version(&self, document: &GatewayConfiguration, id: &TenantId) -> String {
        format!("{:016x}", self.settings(document, id).digest())
    }

    /// The tenant's record, or else its entry in `document`, or else an empty record.
    fn settings(&self, document: &GatewayConfiguration, id: &TenantId) -> TenantRecord {
        match (self.get(id), document.tenant(id)) {
            (Some(record), _) => TenantRecord::clone(record),
            (None, Some(entry)) => entry.clone().into(),
            (None, None) => TenantRecord::new(id.clone(), None, Vec::new()),
        }
    }
}
