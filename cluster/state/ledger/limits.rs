//! Effective limits per key, compiled from the configuration and the tenant records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::{QuotaName, TenantId};
use config::quota::{KeyPart, Limit, LimitValue, Quota};

use super::key::{limit_id, tenant_hash};
use super::references::References;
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
    /// A tenant, a plan or an API key, by its hash.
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
    /// The listed limits: those of plans and API keys. Without `references`, each tenant has a copy of its
    /// limit here instead of its plan.
    pub(crate) tenants: Paged<TenantLimitKey, Limit>,
    /// `None` in a table from before protocol 11.
    pub(crate) references: Option<References>,
}

impl Default for EffectiveLimits {
    fn default() -> Self {
        Self { defaults: Arc::default(), tenants: Paged::new(PAGES), references: None }
    }
}

/// The difference between two sets of limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitChanges {
    /// Quotas in which the limit of any key may have changed.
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

    /// Compiles the limits, with a copy for each tenant. A tenant's own limit overrides its plan's, which
    /// overrides the quota's default.
    ///
    /// # Errors
    /// If a limit in the configuration is out of range.
    pub fn compile(
        document: &GatewayConfiguration,
        records: &Tenants,
        secret: &[u8; 16],
    ) -> Result<Self, InvalidLimit> {
        validate_limits(document)?;
        let mut limits = Self::default().with_defaults_of(document);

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

        for quota in document.quotas.iter().filter(|quota| is_rate_by_tenant(quota)) {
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
    pub fn limit(&self, key: Key) -> Option<Limit> {
        let default = self.defaults.get(&key.limit)?;

        let listed = |hash| self.tenant_limit(&(key.limit, hash)).copied();
        let limit = self.resolve(self.name_of(key.limit), key.tenant, listed);
        Some(limit.unwrap_or(*default))
    }

    /// The limit of `hash` in a quota that lists the limits `listed`. `None` if its default applies.
    ///
    /// - `name`: see [`EffectiveLimits::name_of`].
    pub(super) fn resolve(
        &self,
        name: Option<&QuotaName>,
        hash: u64,
        listed: impl Fn(u64) -> Option<Limit>,
    ) -> Option<Limit> {
        match self.references.as_ref().zip(name) {
            Some((references, name)) => references.limit(name, hash, listed),
            None => listed(hash),
        }
    }

    /// The name of a quota that refers to the tenants' records. `None` if it lists all its limits.
    pub(super) fn name_of(&self, limit: LimitId) -> Option<&QuotaName> {
        self.references.as_ref()?.names.get(&limit)
    }

    /// The quotas that have a [name](EffectiveLimits::name_of).
    pub(super) fn names(&self) -> impl Iterator<Item = (LimitId, &QuotaName)> {
        self.references.iter().flat_map(|references| references.names.iter()).map(|(id, name)| (*id, name))
    }

    /// Whether there is no rate limit.
    pub fn is_empty(&self) -> bool {
        self.defaults.is_empty()
    }

    /// Whether the quota exists.
    pub fn has(&self, limit: LimitId) -> bool {
        self.defaults.contains_key(&limit)
    }

    /// A listed limit.
    pub(crate) fn tenant_limit(&self, tenant: &TenantLimitKey) -> Option<&Limit> {
        self.tenants.get(tenant)
    }

    /// These tenant limits with the default limits of `document`.
    pub(crate) fn with_defaults_of(&self, document: &GatewayConfiguration) -> Self {
        let mut defaults = BTreeMap::new();
        for quota in &document.quotas {
            if let Some(limit) = quota.limit.rate() {
                defaults.insert(limit_id(quota), limit);
            }
        }
        Self { defaults: Arc::new(defaults), ..self.clone() }
    }

    /// The differences from `before`. If `self` was derived from it, the cost is proportional to their
    /// number.
    pub fn changes(&self, before: &Self) -> LimitChanges {
        match (&self.references, &before.references) {
            (None, None) => LimitChanges {
                limits: self.changed_defaults(before),
                tenants: self.tenants.differences(&before.tenants),
            },
            (Some(references), Some(old_references)) => self.changes_with(references, before, old_references),
            // Comparing each copy would take too long.
            _ => {
                let limits = self.defaults.keys().chain(before.defaults.keys()).copied().collect();
                LimitChanges { limits, tenants: Vec::new() }
            }
        }
    }

    fn changes_with(
        &self,
        references: &References,
        before: &Self,
        old_references: &References,
    ) -> LimitChanges {
        let mut limits = self.changed_defaults(before);
        let mut tenants = self.tenants.differences(&before.tenants);

        // A new configuration may have changed a plan, or the name by which a quota finds own limits.
        if !Arc::ptr_eq(&self.defaults, &before.defaults) {
            limits.extend(tenants.drain(..).map(|(id, _)| id));
            limits.extend(
                self.names().filter(|(id, name)| before.name_of(*id) != Some(name)).map(|(id, _)| id),
            );
        }

        for (id, tenant) in references.changed_tenants(old_references, before.names()) {
            if references.key_tenants.has_keys_of((id, tenant)) {
                // The tenant's limit caps those of its API keys, whose buckets have other hashes.
                limits.insert(id);
            }
            tenants.push((id, tenant));
        }
        LimitChanges { limits, tenants }
    }

    /// The quotas whose default limit was added, changed or removed.
    fn changed_defaults(&self, before: &Self) -> BTreeSet<LimitId> {
        if Arc::ptr_eq(&self.defaults, &before.defaults) {
            return BTreeSet::new();
        }
        let quotas = self.defaults.keys().chain(before.defaults.keys()).copied();
        quotas.filter(|quota| self.defaults.get(quota) != before.defaults.get(quota)).collect()
    }

    /// A fast check that `key` has the same limit in both. It may return false negatives.
    pub(super) fn shares_limit_with(&self, other: &Self, key: Key) -> bool {
        // Every change of a plan comes with new defaults.
        if !Arc::ptr_eq(&self.defaults, &other.defaults)
            || !self.tenants.shares_page(&other.tenants, &(key.limit, key.tenant))
        {
            return false;
        }

        match (&self.references, &other.references) {
            (Some(ours), Some(theirs)) => ours.shares_settings_with(theirs, key.tenant),
            (ours, theirs) => ours.is_none() && theirs.is_none(),
        }
    }
}

/// Whether tenants and plans can have their own rate limit in this quota.
pub(crate) fn is_rate_by_tenant(quota: &Quota) -> bool {
    quota.key.contains(&KeyPart::Tenant) && quota.limit.rate().is_some()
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

/// Checks the range of every rate limit in `document`.
pub(crate) fn validate_limits(document: &GatewayConfiguration) -> Result<(), InvalidLimit> {
    for quota in &document.quotas {
        validate(&quota.name, quota.limit)?;
    }

    let of_plans = document.plans.iter().flat_map(|plan| &plan.limits);
    let of_tenants = document.tenants.iter().flat_map(|tenant| &tenant.limits);
    for (quota, limit) in of_plans.chain(of_tenants) {
        validate(quota, *limit)?;
    }
    Ok(())
}

fn validate(quota: &QuotaName, limit: LimitValue) -> Result<(), InvalidLimit> {
    let LimitValue::Rate(limit) = limit else { return Ok(()) };
    let is_valid = limit.tokens > 0 && limit.per_ns > 0 && (1..=Limit::BURST_MAX).contains(&limit.burst);
    if is_valid { Ok(()) } else { Err(InvalidLimit { quota: quota.clone(), limit }) }
}
