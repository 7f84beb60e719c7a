//! How a rate limit finds a tenant's limit (docs/internals/limit-changes.md).
//!
//! With a million tenants on the plan `free`, a limit table lists one limit for `free`, and finds each
//! tenant's plan and own limit in the tenant's record. Editing the plan is then a single write.
//!
//! A quota *lists* limits by hash. To the ledger, a plan is a tenant with the hash [`plan_hash`], and so is an
//! API key with its own limit, with the value of its quota key.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::amount::Amount;
use config::ids::{PlanName, QuotaName};
use config::quota::{Limit, LimitValue, Quota};

use super::key::plan_hash;
use super::limits::TenantLimitKey;
use crate::ids::LimitId;
use crate::keyring::capped_rate;
use crate::paged::Paged;
use crate::tenant_index::TenantIndex;

/// Two million API keys give about 120 per page.
const KEY_PAGES: usize = 1 << 14;

/// Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct References {
    pub tenants: TenantIndex,
    /// The rate limits whose key includes the tenant. Records hold their own limits by these names.
    pub names: Arc<BTreeMap<LimitId, QuotaName>>,
    /// The rate limits that list the own limits of API keys. A removed one stays while a key has a limit for
    /// it, so that neither its removal nor a rollback visits the keys.
    pub key_quotas: Arc<BTreeMap<LimitId, Quota>>,
    pub key_tenants: KeyTenants,
}

/// A tenant's settings for one quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TenantSettings<'a> {
    own: Option<LimitValue>,
    plan: Option<&'a PlanName>,
}

impl TenantSettings<'_> {
    pub fn has_own_limit(&self) -> bool {
        self.own.and_then(LimitValue::rate).is_some()
    }

    /// The hash under which the quota lists the limit of the tenant's plan.
    pub fn plan_hash(&self) -> Option<u64> {
        self.plan.map(plan_hash)
    }

    /// The tenant's own limit, or else its plan's.
    fn limit(&self, listed: impl Fn(u64) -> Option<Limit>) -> Option<Limit> {
        self.own.and_then(LimitValue::rate).or_else(|| listed(self.plan_hash()?))
    }

    fn is_exempt(&self) -> bool {
        self.own == Some(Amount::Unlimited.into())
    }
}

impl References {
    pub fn new(tenants: TenantIndex) -> Self {
        Self {
            tenants,
            names: Arc::default(),
            key_quotas: Arc::default(),
            key_tenants: KeyTenants::default(),
        }
    }

    pub fn settings(&self, quota: &QuotaName, tenant: u64) -> TenantSettings<'_> {
        match self.tenants.get(tenant) {
            Some(record) => {
                let own = self.tenants.pending_renames.limit(record, quota);
                TenantSettings { own, plan: record.plan.as_ref() }
            }
            None => TenantSettings::default(),
        }
    }

    /// The limit of the tenant, plan or API key with this hash. `None` if the quota's default applies.
    pub fn limit(
        &self,
        quota: &QuotaName,
        hash: u64,
        listed: impl Fn(u64) -> Option<Limit>,
    ) -> Option<Limit> {
        let Some(limit) = listed(hash) else { return self.settings(quota, hash).limit(listed) };
        let Some((_, tenant)) = self.key_tenants.get(hash) else { return Some(limit) };

        // The own limit of an API key cannot exceed what its tenant or the tenant's plan sets.
        let tenant = self.settings(quota, tenant);
        match tenant.limit(listed) {
            Some(ceiling) if !tenant.is_exempt() => Some(capped_rate(limit, ceiling)),
            _ => Some(limit),
        }
    }

    /// A fast check that no record on which the limit of `hash` depends has changed between the two. It may
    /// return false negatives.
    pub fn shares_settings_with(&self, other: &Self, hash: u64) -> bool {
        let tenant = self.key_tenants.get(hash).map_or(hash, |(_, tenant)| tenant);
        self.tenants.shares_tenant_with(&other.tenants, tenant)
    }

    /// The tenants whose settings for a quota have changed since `before`.
    ///
    /// - `quotas`: those to compare, with their names in `before`.
    pub fn changed_tenants<'a>(
        &self,
        before: &Self,
        quotas: impl Iterator<Item = (LimitId, &'a QuotaName)>,
    ) -> Vec<TenantLimitKey> {
        let tenants = self.tenants.differences(&before.tenants);

        let mut changed = Vec::new();
        for (id, old_name) in quotas {
            let new_name = self.names.get(&id).unwrap_or(old_name);
            for tenant in &tenants {
                if self.settings(new_name, *tenant) != before.settings(old_name, *tenant) {
                    changed.push((id, *tenant));
                }
            }
        }
        changed
    }
}

/// The tenants of the API keys that have their own limit in a quota by `[tenant, client]`. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyTenants {
    /// The quota and the tenant, by the value of the quota key, which differs for each quota.
    by_key: Arc<Paged<u64, TenantLimitKey>>,
    /// The number of entries of each quota and tenant.
    counts: Arc<Paged<TenantLimitKey, u64>>,
}

impl Default for KeyTenants {
    fn default() -> Self {
        Self { by_key: Arc::new(Paged::new(KEY_PAGES)), counts: Arc::new(Paged::new(KEY_PAGES)) }
    }
}

impl KeyTenants {
    pub fn get(&self, key: u64) -> Option<TenantLimitKey> {
        self.by_key.get(&key).copied()
    }

    /// Whether the limit of some API key depends on this limit of a tenant.
    pub fn has_keys_of(&self, tenant: TenantLimitKey) -> bool {
        self.counts.get(&tenant).is_some()
    }

    pub fn set(&mut self, key: u64, tenant: Option<TenantLimitKey>) {
        let old = self.get(key);
        if old == tenant {
            return;
        }

        let counts = Arc::make_mut(&mut self.counts);
        if let Some(old) = old {
            match counts.get(&old).copied().unwrap_or(0) {
                0 | 1 => counts.remove(&old),
                count => counts.set(old, count - 1),
            };
        }
        if let Some(tenant) = tenant {
            counts.set(tenant, counts.get(&tenant).copied().unwrap_or(0) + 1);
        }

        let by_key = Arc::make_mut(&mut self.by_key);
        match tenant {
            Some(tenant) => by_key.set(key, tenant),
            None => by_key.remove(&key),
        };
    }

    /// The keys whose entry differs in `other`.
    pub fn differences(&self, other: &Self) -> Vec<u64> {
        self.by_key.differences(&other.by_key)
    }
}
