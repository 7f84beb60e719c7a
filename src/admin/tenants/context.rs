//! The replicated state against which a request about tenants is evaluated.

use std::sync::Arc;

use api::tenants::{ScheduledTenantChange, TenantSettings};
use config::gateway::GatewayConfiguration;
use config::ids::{QuotaName, TenantId};
use config::quota::{KeyPart, LimitValue, Plan, Quota};
use state::accounts::{Accounts, Minute};
use state::ids::Key;
use state::key::{limit_id, tenant_hash};
use state::tenants::{ScheduledChange, TenantRecord};
use state::view::View;
use world::UnixMs;

use crate::AdminState;

pub(super) struct TenantContext {
    pub view: Arc<View>,
    /// Empty before the first `apply`.
    pub document: Arc<GatewayConfiguration>,
    pub accounts: Arc<Accounts>,
}

impl TenantContext {
    pub fn of(admin: &AdminState) -> Self {
        let view = admin.replica.view();
        Self {
            document: view.configuration.clone().unwrap_or_default(),
            view,
            accounts: admin.monitor.accounts(),
        }
    }

    /// The quotas whose key includes the tenant.
    pub fn quotas(&self) -> impl Iterator<Item = &Quota> {
        self.document.quotas.iter().filter(|quota| quota.key.contains(&KeyPart::Tenant))
    }

    pub fn settings(&self, id: &TenantId) -> TenantRecord {
        self.view.tenants.settings(&self.document, id)
    }

    /// The effective limit of a tenant with these settings, which need not be stored yet.
    pub fn limit(&self, settings: &TenantRecord, quota: &Quota) -> LimitValue {
        let own = settings.limit(&quota.name).filter(|limit| can_override(quota, *limit));
        own.unwrap_or_else(|| self.plan_limit(settings, quota))
    }

    /// The limit that the tenant would have without its own.
    pub fn plan_limit(&self, settings: &TenantRecord, quota: &Quota) -> LimitValue {
        self.plan(settings).and_then(|plan| plan.limits.get(&quota.name).copied()).unwrap_or(quota.limit)
    }

    pub fn plan(&self, settings: &TenantRecord) -> Option<&Plan> {
        self.document.plan_by_original_name(settings.plan.as_ref()?)
    }

    /// The tenant's record as the admin API shows it.
    pub fn shown_record(&self, id: &TenantId) -> Option<TenantSettings> {
        let record = self.view.tenants.renamed(id)?;
        Some((&record.with_current_plan_name(&self.document)).into())
    }

    /// Whether a limit in a record has no effect, because its quota was removed or changed.
    pub fn is_ignored(&self, quota: &QuotaName, limit: LimitValue) -> bool {
        !self.document.quota(quota.as_str()).is_some_and(|quota| can_override(quota, limit))
    }

    pub fn secret(&self) -> [u8; 16] {
        self.view.secret.as_deref().copied().unwrap_or_default()
    }

    /// The tenant's key if the quota is keyed by tenant alone. Otherwise, it has the periods of the tenant's
    /// keys, but no usage.
    pub fn key(&self, id: &TenantId, quota: &Quota) -> Key {
        let tenant = tenant_hash(&self.secret(), id.as_str());
        Key { limit: limit_id(quota), tenant, value: tenant }
    }

    /// The end of the tenant's current period, if the quota has periods that end.
    pub fn period_end(&self, id: &TenantId, quota: &Quota) -> Option<Minute> {
        self.accounts.current_bounds(self.key(id, quota))?.end()
    }

    pub fn describe(&self, change: &ScheduledChange) -> ScheduledTenantChange {
        let quota = self.quotas().find(|quota| Some(limit_id(quota)) == change.period_of);
        ScheduledTenantChange {
            at: timestamp(change.at),
            period_of: quota.map(|quota| quota.name.to_string()),
            change: (&change.update.with_current_plan_name(&self.document)).into(),
        }
    }
}

pub(super) fn can_override(quota: &Quota, limit: LimitValue) -> bool {
    quota.key.contains(&KeyPart::Tenant) && (quota.accepts(limit) || quota.is_lifted_by(limit))
}

pub(super) fn timestamp(minute: Minute) -> String {
    api::rfc3339(UnixMs(u64::from(minute) * 60_000))
}
