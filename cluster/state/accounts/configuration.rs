//! Applies the gateway configuration and the tenant records to the quotas that have accounts. A change takes effect with its
//! log entry, and keeps all usage.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::TenantId;
use config::period::PeriodKind;
use config::quota::{KeyPart, Quota, QuotaKind};

use super::Accounts;
use super::ids::AccountId;
use super::quotas::{AccountQuota, Schedule, TenantOverride, scaled};
use super::sweep::SWEEP_LARGE;
use crate::State;
use crate::ids::{Key, LimitId};
use crate::key::{limit_id, tenant_hash};

fn quotas_with_accounts(configuration: &GatewayConfiguration) -> BTreeMap<LimitId, &Quota> {
    let quotas = configuration.quotas.iter().filter(|quota| quota.kind() != QuotaKind::Rate);
    quotas.map(|quota| (limit_id(quota), quota)).collect()
}

impl State {
    /// Must follow every change of the configuration. `previous` was active before it.
    pub(crate) fn configure_accounts(&mut self, previous: Option<&GatewayConfiguration>) {
        let Some(active) = self.configuration().cloned() else { return };
        let quotas = quotas_with_accounts(&active);
        if quotas.is_empty() && self.accounts().version == 0 {
            return;
        }
        let has_new_quota = self.accounts_mut().set_quotas(&quotas);
        let tenants = match previous.filter(|_| !has_new_quota) {
            Some(previous) => self.tenants_affected(previous, &active),
            None => {
                let recorded = self.tenants().all().map(|record| record.id.clone());
                active.tenants.iter().map(|tenant| tenant.id.clone()).chain(recorded).collect()
            }
        };
        self.configure_tenant_accounts(&tenants);
        self.accounts_mut().sweep(SWEEP_LARGE);
    }

    /// Must follow every change of these tenants' records.
    pub(crate) fn configure_tenant_accounts<'a>(&mut self, ids: impl IntoIterator<Item = &'a TenantId>) {
        let (Some(secret), Some(active)) = (self.secret(), self.configuration().cloned()) else { return };
        let mut quotas = quotas_with_accounts(&active);
        quotas.retain(|_, quota| quota.key.contains(&KeyPart::Tenant));
        if quotas.is_empty() {
            return;
        }
        let records = Arc::clone(self.tenants());
        let accounts = self.accounts_mut();
        for id in ids {
            let tenant = records.effective(&active, id);
            let hash = tenant_hash(&secret, id.as_str());
            for (quota_id, quota) in &quotas {
                let anchor = tenant.billing_anchor().filter(|_| quota.period == Some(PeriodKind::Month));
                let new = TenantOverride {
                    limit: tenant.limit_override(quota).and_then(|limit| scaled(quota, limit)),
                    anchor: anchor.map_or(0, |anchor| anchor.day() - 1),
                };
                accounts.set_override(*quota_id, hash, new);
            }
        }
    }
}

impl Accounts {
    /// Returns whether a quota was added or restored.
    fn set_quotas(&mut self, active: &BTreeMap<LimitId, &Quota>) -> bool {
        let minute = self.calendar.minute;
        let mut has_new_quota = false;
        for (id, definition) in active {
            match self.quotas.get_mut(*id) {
                Some(quota) if quota.schedule.removed_at.is_none() && *quota.definition == **definition => {}
                Some(quota) => {
                    has_new_quota |= quota.schedule.removed_at.is_some();
                    quota.redefine(definition, minute);
                }
                None => {
                    has_new_quota = true;
                    let mut quota = AccountQuota::new(Quota::clone(definition), Schedule::default());
                    quota.advance(minute);
                    self.quotas.insert(*id, quota);
                }
            }
        }
        let removed: Vec<LimitId> =
            self.quotas.iter().map(|(id, _)| id).filter(|id| !active.contains_key(id)).collect();
        for id in removed {
            if let Some(quota) = self.quotas.get_mut(id) {
                quota.schedule.removed_at.get_or_insert(minute);
            }
        }
        has_new_quota
    }

    fn set_override(&mut self, id: LimitId, tenant: u64, new: TenantOverride) {
        let Some(quota) = self.quotas.get_mut(id).filter(|quota| quota.override_of(tenant) != new) else {
            return;
        };
        quota.set_override(tenant, new);
        // Records the limit in the tenant's own account. The sweep reaches those of keys with several parts.
        let key = Key { limit: id, tenant, value: tenant };
        if let (_, Some(period)) = quota.terms(key) {
            self.refresh(AccountId { key, period });
        }
    }
}
