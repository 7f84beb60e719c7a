//! Effective limits per key, compiled from the configuration and the tenant records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::{QuotaName, TenantId};
use config::quota::{KeyPart, Limit, LimitValue};

use super::key::{limit_id, tenant_hash};
pub(crate) use super::tables::{Table, Tables};
use crate::ids::{Key, LimitId};
use crate::paged::{PageKey, Paged};
use crate::records::tenants::Tenants;

const PAGES: usize = 1 << 10;

/// A set of keys of one quota that always have the same limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Class {
    /// All keys without a tenant limit.
    Default,
    /// A tenant by its hash.
    Tenant(u64),
}

impl Class {
    /// A representative key of this class.
    pub(crate) fn key(self, limit: LimitId) -> Key {
        let tenant = match self {
            Self::Default => 0,
            Self::Tenant(tenant) => tenant,
        };
        Key { limit, tenant, value: 0 }
    }
}

/// A quota and a tenant hash.
pub type TenantLimitKey = (LimitId, u64);

/// All limits of a tenant are on one page, see
/// [`TenantsChange::in_parts`](crate::records::tenants::TenantsChange::in_parts).
impl PageKey for TenantLimitKey {
    fn number(&self) -> u64 {
        self.1
    }
}

/// The effective rate limits of all quotas and tenants. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveLimits {
    pub(crate) defaults: Arc<BTreeMap<LimitId, Limit>>,
    pub(crate) tenants: Paged<TenantLimitKey, Limit>,
}

impl Default for EffectiveLimits {
    fn default() -> Self {
        Self { defaults: Arc::default(), tenants: Paged::new(PAGES) }
    }
}

/// The difference between two sets of limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitChanges {
    /// Quotas whose default limit was added, changed or removed.
    pub limits: BTreeSet<LimitId>,
    /// Tenant limits that were added, changed or removed.
    pub tenants: Vec<TenantLimitKey>,
}

impl LimitChanges {
    /// The ranges of keys whose limit may have changed.
    pub fn keys(&self) -> impl Iterator<Item = RangeInclusive<Key>> {
        let keys_of = |limit, first_tenant, last_tenant| {
            let first = Key { limit, tenant: first_tenant, value: 0 };
            let last = Key { limit, tenant: last_tenant, value: u64::MAX };
            first..=last
        };

        let whole_quotas = self.limits.iter().map(move |limit| keys_of(*limit, 0, u64::MAX));
        let tenants = self.tenants.iter().map(move |(limit, tenant)| keys_of(*limit, *tenant, *tenant));
        whole_quotas.chain(tenants)
    }
}

impl EffectiveLimits {
    /// One limit for all keys of one quota.
    pub fn of(quota: LimitId, limit: Limit) -> Self {
        Self { defaults: Arc::new(BTreeMap::from([(quota, limit)])), ..Self::default() }
    }

    /// Compiles the limits. A tenant's own limit overrides its plan's, which overrides the quota's default.
    ///
    /// # Errors
    /// If a limit in the configuration is out of range.
    pub fn compile(
        document: &GatewayConfiguration,
        records: &Tenants,
        secret: &[u8; 16],
    ) -> Result<Self, InvalidLimit> {
        let mut limits = Self::default().with_limits_of(document)?;

        let configured = document.tenants.iter().map(|tenant| &tenant.id);
        let recorded = records.all().map(|record| &record.id);
        for id in configured.chain(recorded) {
            limits.set_tenant(document, records, secret, id);
        }
        Ok(limits)
    }

    /// Recomputes one tenant's limits from the configuration and its record.
    pub(crate) fn set_tenant(
        &mut self,
        document: &GatewayConfiguration,
        records: &Tenants,
        secret: &[u8; 16],
        id: &TenantId,
    ) {
        let hash = tenant_hash(secret, id.as_str());
        let tenant = records.effective(document, id);

        for quota in &document.quotas {
            let is_rate_by_tenant = quota.key.contains(&KeyPart::Tenant) && quota.limit.rate().is_some();
            if !is_rate_by_tenant {
                continue;
            }
            let limit = tenant.limit_override(quota).and_then(LimitValue::rate);
            self.set_tenant_limit((limit_id(quota), hash), limit);
        }
    }

    /// Sets a tenant's limit. `None` resets it to the quota's default.
    pub fn set_tenant_limit(&mut self, tenant: TenantLimitKey, limit: Option<Limit>) {
        // A write copies a shared page, even if it changes nothing.
        if self.tenants.get(&tenant).copied() == limit {
            return;
        }

        match limit {
            Some(limit) => self.tenants.set(tenant, limit),
            None => self.tenants.remove(&tenant),
        };
    }

    /// The limit of a key. `None` if its quota does not exist.
    pub fn limit(&self, key: Key) -> Option<&Limit> {
        let default = self.defaults.get(&key.limit)?;
        Some(self.tenants.get(&(key.limit, key.tenant)).unwrap_or(default))
    }

    /// Whether there is no rate limit.
    pub fn is_empty(&self) -> bool {
        self.defaults.is_empty()
    }

    /// Whether the quota exists.
    pub fn has(&self, limit: LimitId) -> bool {
        self.defaults.contains_key(&limit)
    }

    /// A tenant's limit, if it overrides the default.
    pub(crate) fn tenant_limit(&self, tenant: &TenantLimitKey) -> Option<&Limit> {
        self.tenants.get(tenant)
    }

    /// These tenant limits with the default limits of `document`. Validates every limit in `document`.
    pub(crate) fn with_limits_of(&self, document: &GatewayConfiguration) -> Result<Self, InvalidLimit> {
        for quota in &document.quotas {
            validate(&quota.name, quota.limit)?;
        }
        let of_plans = document.plans.iter().flat_map(|plan| &plan.limits);
        let of_tenants = document.tenants.iter().flat_map(|tenant| &tenant.limits);
        for (quota, limit) in of_plans.chain(of_tenants) {
            validate(quota, *limit)?;
        }

        let mut defaults = BTreeMap::new();
        for quota in &document.quotas {
            if let Some(limit) = quota.limit.rate() {
                defaults.insert(limit_id(quota), limit);
            }
        }
        Ok(Self { defaults: Arc::new(defaults), tenants: self.tenants.clone() })
    }

    /// The differences from `before`. If `self` was derived from it, the cost is proportional to their
    /// number.
    pub fn changes(&self, before: &Self) -> LimitChanges {
        let tenants = self.tenants.differences(&before.tenants);
        if Arc::ptr_eq(&self.defaults, &before.defaults) {
            return LimitChanges { limits: BTreeSet::new(), tenants };
        }

        let quotas = self.defaults.keys().chain(before.defaults.keys()).copied();
        let changed = quotas.filter(|quota| self.defaults.get(quota) != before.defaults.get(quota));
        LimitChanges { limits: changed.collect(), tenants }
    }

    /// A fast check that `key` has the same limit in both. It may return false negatives.
    pub(super) fn shares_limit_with(&self, other: &Self, key: Key) -> bool {
        Arc::ptr_eq(&self.defaults, &other.defaults)
            && self.tenants.shares_page(&other.tenants, &(key.limit, key.tenant))
    }
}

/// A limit whose rate or burst is out of range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "Quota \"{quota}\" has an invalid limit of {} tokens per {} ns with burst {}. Tokens and period must be \
     at least 1, and the burst between 1 and {}.",
    limit.tokens,
    limit.per_ns,
    limit.burst,
    Limit::BURST_MAX
)]
pub struct InvalidLimit {
    pub quota: QuotaName,
    pub limit: Limit,
}

fn validate(quota: &QuotaName, limit: LimitValue) -> Result<(), InvalidLimit> {
    let LimitValue::Rate(limit) = limit else { return Ok(()) };
    let is_valid = limit.tokens > 0 && limit.per_ns > 0 && (1..=Limit::BURST_MAX).contains(&limit.burst);
    if is_valid { Ok(()) } else { Err(InvalidLimit { quota: quota.clone(), limit }) }
}
