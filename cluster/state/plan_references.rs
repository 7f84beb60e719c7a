//! Builds the ledger's limits. They list the limits of plans and API keys, and refer to the tenants' records,
//! so a change of the configuration visits no tenant.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::quota::{Limit, LimitValue, Quota};

use crate::State;
use crate::ids::LimitId;
use crate::key::{limit_id, plan_hash};
use crate::key_limits::quota_key_of;
use crate::keyring::{ApiKey, KeySettings};
use crate::ledger::bucket::signed;
use crate::ledger::references::References;
use crate::limits::{Class, EffectiveLimits, TenantLimitKey, is_rate_by_tenant};

impl State {
    pub(crate) fn referring_limits_from_scratch(&self) -> EffectiveLimits {
        let references = Some(References::new(self.tenant_index.clone()));
        let empty = EffectiveLimits { references, ..EffectiveLimits::default() };
        self.referring_limits_after(&empty, &GatewayConfiguration::default())
    }

    /// The limits of the active configuration, given those of the `previous` one.
    pub(crate) fn referring_limits_after(
        &self,
        before: &EffectiveLimits,
        previous: &GatewayConfiguration,
    ) -> EffectiveLimits {
        let Some(active) = self.configuration() else { return before.clone() };
        let mut limits = before.with_defaults_of(active);
        self.refer_to_current_tenants(&mut limits);
        limits.set_quota_names(active);
        limits.replace_plans(previous, active);
        self.replace_key_quotas(&mut limits, active);
        limits
    }

    /// Only a quota with a new ID makes this visit API keys, and only if some key has a limit of that name.
    fn replace_key_quotas(&self, limits: &mut EffectiveLimits, active: &GatewayConfiguration) {
        let keyring = self.keyring();
        let before = limits.key_quotas();

        let mut quotas = BTreeMap::clone(&before);
        quotas.retain(|_, quota| keyring.has_limits_for(quota));
        quotas.extend(rates_per_client(active).map(|quota| (limit_id(quota), quota.clone())));

        let added =
            quotas.iter().filter(|(id, quota)| !before.contains_key(id) && keyring.has_limits_for(quota));
        for (_, quota) in added {
            for (api_key, settings) in keyring.keys_with_settings() {
                self.list_key_limit(limits, quota, api_key, settings);
            }
        }

        if let Some(references) = &mut limits.references {
            references.key_quotas = Arc::new(quotas);
        }
    }

    /// The limits after a change of some tenants' records.
    pub(crate) fn referring_limits_of_current_tenants(&self) -> EffectiveLimits {
        let mut limits = EffectiveLimits::clone(self.ledger.effective_limits());
        self.refer_to_current_tenants(&mut limits);
        limits
    }

    /// The limits after a change of one API key's settings.
    pub(crate) fn referring_limits_with_key(
        &self,
        api_key: &ApiKey,
        settings: &KeySettings,
    ) -> EffectiveLimits {
        let mut limits = EffectiveLimits::clone(self.ledger.effective_limits());
        for quota in limits.key_quotas().values() {
            self.list_key_limit(&mut limits, quota, api_key, settings);
        }
        limits
    }

    /// # Panics
    /// If the references are stale, or give any key another limit than `copied` does.
    pub(crate) fn check_references(&self, copied: &EffectiveLimits) {
        let limits = self.ledger.effective_limits();
        let mut expected = self.referring_limits_from_scratch();
        for quota in limits.key_quotas().values() {
            for (api_key, settings) in self.keyring().keys_with_settings() {
                self.list_key_limit(&mut expected, quota, api_key, settings);
            }
        }
        if let Some(references) = &mut expected.references {
            references.key_quotas = limits.key_quotas();
        }
        assert!(**limits == expected, "the references are up to date");

        let tenants = self.tenant_index.after(None).map(|(tenant, _)| *tenant);
        let of_tenants = tenants.flat_map(|tenant| copied.defaults.keys().map(move |quota| (*quota, tenant)));
        for (quota, hash) in copied.tenants.iter().map(|(listed, _)| *listed).chain(of_tenants) {
            let key = Class::Tenant(hash).key(quota);
            assert_eq!(limits.limit(key), copied.limit(key), "a reference gives the limit that a copy would");
            let level = self.ledger.default_buckets.copy(&self.ledger.tables, key, self.cluster_time());
            assert!(
                level
                    .zip(limits.limit(key))
                    .is_some_and(|(level, limit)| level.total() <= signed(limit.burst)),
                "a new bucket starts within its limit"
            );
        }
    }

    fn refer_to_current_tenants(&self, limits: &mut EffectiveLimits) {
        if let Some(references) = &mut limits.references {
            references.tenants = self.tenant_index.clone();
        }
    }

    fn list_key_limit(
        &self,
        limits: &mut EffectiveLimits,
        quota: &Quota,
        api_key: &ApiKey,
        settings: &KeySettings,
    ) {
        let Some(secret) = self.secret() else { return };
        let key = quota_key_of(api_key, quota, &secret);
        let limit = settings.limit(quota).and_then(LimitValue::rate);
        limits.set_tenant_limit((key.limit, key.value), limit);

        let is_capped = limit.is_some() && key.tenant != 0;
        let tenant = if is_capped { Some((key.limit, key.tenant)) } else { None };
        if let Some(references) = &mut limits.references {
            references.key_tenants.set(key.value, tenant);
        }
    }
}

/// The rate limits in which an API key can have its own limit.
fn rates_per_client(document: &GatewayConfiguration) -> impl Iterator<Item = &Quota> {
    document.quotas.iter().filter(|quota| quota.is_per_client() && quota.limit.rate().is_some())
}

impl EffectiveLimits {
    fn set_quota_names(&mut self, document: &GatewayConfiguration) {
        let Some(references) = &mut self.references else { return };
        let quotas = document.quotas.iter().filter(|quota| is_rate_by_tenant(quota));
        references.names = Arc::new(quotas.map(|quota| (limit_id(quota), quota.name.clone())).collect());
    }

    fn replace_plans(&mut self, previous: &GatewayConfiguration, active: &GatewayConfiguration) {
        let mut changes = BTreeMap::new();
        changes.extend(plan_limits(previous).into_iter().map(|(listed, _)| (listed, None)));
        changes.extend(plan_limits(active).into_iter().map(|(listed, limit)| (listed, Some(limit))));

        for (listed, limit) in changes {
            self.set_tenant_limit(listed, limit);
        }
    }

    fn key_quotas(&self) -> Arc<BTreeMap<LimitId, Quota>> {
        self.references.as_ref().map_or_default(|references| Arc::clone(&references.key_quotas))
    }
}

/// The rate limits that the plans set.
fn plan_limits(document: &GatewayConfiguration) -> Vec<(TenantLimitKey, Limit)> {
    let quotas = document.quotas.iter().filter(|quota| is_rate_by_tenant(quota));
    let ids: BTreeMap<_, _> = quotas.map(|quota| (&quota.name, limit_id(quota))).collect();

    let mut limits = Vec::new();
    for plan in &document.plans {
        for (quota, limit) in &plan.limits {
            if let Some((id, limit)) = ids.get(quota).zip(limit.rate()) {
                limits.push(((*id, plan_hash(plan.original_name())), limit));
            }
        }
    }
    limits
}
