//! The last limits of quotas that were removed from the configuration (docs/internals/limit-changes.md).
//!
//! Their buckets keep refilling under these limits, so a quota that a rollback restores has the level it
//! would have had anyway. A quota is dropped from here when all its buckets must be full, or earlier if a
//! bound is reached. The bounds are part of the replicated state machine: every node must reach the same
//! decision.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::ids::QuotaName;
use config::quota::Limit;

use super::bucket_counts::BUCKETS_MAX;
use super::limits::EffectiveLimits;
use crate::digest::Digester;
use crate::ids::{ClusterTime, Key, LimitId};

/// Maximum number of removed quotas that are kept.
const QUOTAS_MAX: usize = 1 << 10;
/// Maximum number of tenant limits in all of them together.
const TENANT_LIMITS_MAX: usize = 1 << 20;
/// With this many buckets in the ledger, those of removed quotas make room for the quotas in use.
const CROWDED_BUCKETS: u64 = BUCKETS_MAX / 4 * 3;
/// Leases that are outstanding when a quota is removed expire well within this time.
const LEASES_EXPIRE_NS: u64 = 60_000_000_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RemovedQuota {
    /// For keys without a tenant limit.
    pub limit: Limit,
    /// The limits of its plans and of the tenants in the configuration, by hash.
    /// Before protocol 11, those of its tenants and API keys.
    pub tenants: BTreeMap<u64, Limit>,
    /// Set if it finds the other limits in the tenants' records, which hold them by this name.
    pub name: Option<QuotaName>,
    /// When even an empty bucket with one of these limits is full again.
    pub until: ClusterTime,
}

impl RemovedQuota {
    /// A quota that is removed at `now`. It is kept until its leases have expired and its slowest bucket has
    /// filled.
    fn new(limit: Limit, tenants: BTreeMap<u64, Limit>, name: Option<QuotaName>, now: ClusterTime) -> Self {
        let slowest_ns = tenants.values().map(fill_ns).fold(fill_ns(&limit), u64::max);
        let until = ClusterTime(now.0.saturating_add(LEASES_EXPIRE_NS).saturating_add(slowest_ns));
        Self { limit, tenants, name, until }
    }
}

/// Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RemovedQuotas(Arc<BTreeMap<LimitId, Arc<RemovedQuota>>>);

impl RemovedQuotas {
    /// The last limit of a key, if its quota is kept.
    pub(super) fn limit(&self, key: Key, active: &EffectiveLimits) -> Option<Limit> {
        let quota = self.0.get(&key.limit)?;
        let listed =
            |hash| quota.tenants.get(&hash).or_else(|| active.tenant_limit(&(key.limit, hash))).copied();
        Some(active.resolve(quota.name.as_ref(), key.tenant, listed).unwrap_or(quota.limit))
    }

    /// The quotas that have a [`RemovedQuota::name`].
    pub(super) fn names(&self) -> impl Iterator<Item = (LimitId, &QuotaName)> {
        self.0.iter().filter_map(|(id, quota)| Some((*id, quota.name.as_ref()?)))
    }

    pub(crate) fn get(&self, id: LimitId) -> Option<&Arc<RemovedQuota>> {
        self.0.get(&id)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = LimitId> {
        self.0.keys().copied()
    }

    /// Keeps a quota, or with `None` drops it.
    pub(crate) fn set(&mut self, id: LimitId, quota: Option<RemovedQuota>) {
        let all = Arc::make_mut(&mut self.0);
        match quota {
            Some(quota) => all.insert(id, Arc::new(quota)),
            None => all.remove(&id),
        };
    }

    pub(crate) fn get_mut(&mut self, id: LimitId) -> Option<&mut RemovedQuota> {
        Arc::make_mut(&mut self.0).get_mut(&id).map(Arc::make_mut)
    }

    /// Whether both are clones of one value. Equal values need not be.
    pub(crate) fn is_shared_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// The removed quotas once `new` has replaced `old` at `now`.
    pub(super) fn updated(&self, old: &EffectiveLimits, new: &EffectiveLimits, now: ClusterTime) -> Self {
        let mut updated = self.clone();
        if Arc::ptr_eq(&old.defaults, &new.defaults) {
            return updated;
        }

        for restored in self.ids().filter(|id| new.has(*id)) {
            updated.set(restored, None);
        }

        let mut newly_removed = BTreeMap::new();
        for id in old.defaults.keys().filter(|id| !new.has(**id)) {
            newly_removed.insert(*id, BTreeMap::new());
        }
        if newly_removed.is_empty() {
            return updated;
        }

        // With references, the limits of API keys stay listed, and need no copy.
        for (id, tenant) in new.tenants.differences(&old.tenants) {
            if let Some(tenant_limits) = newly_removed.get_mut(&id)
                && let Some(limit) = old.tenant_limit(&(id, tenant))
            {
                tenant_limits.insert(tenant, *limit);
            }
        }

        for (id, tenant_limits) in newly_removed {
            let name = old.name_of(id).cloned();
            updated.set(id, Some(RemovedQuota::new(old.defaults[&id], tenant_limits, name, now)));
        }
        updated
    }

    /// A copy without the quotas that have refilled by `now` or exceed a bound. `None` if all of them stay.
    ///
    /// - `has_references`: the limits refer to the tenants' records.
    /// - `buckets`: in the whole ledger.
    /// - `has_buckets`: whether the ledger has any bucket of a quota.
    pub(super) fn pruned(
        &self,
        now: ClusterTime,
        has_references: bool,
        buckets: u64,
        has_buckets: impl Fn(LimitId) -> bool,
    ) -> Option<Self> {
        let is_crowded = buckets >= CROWDED_BUCKETS;
        let stays = |id: LimitId, quota: &RemovedQuota| {
            let must_make_room = is_crowded && has_buckets(id);
            // `until` does not cover the own limits of tenants and API keys, unless it has copies of them.
            let is_refilling = now < quota.until || (has_references && has_buckets(id));
            is_refilling && !must_make_room
        };

        let tenant_limits: usize = self.0.values().map(|quota| quota.tenants.len()).sum();
        let is_within_bounds = self.0.len() <= QUOTAS_MAX && tenant_limits <= TENANT_LIMITS_MAX;
        if is_within_bounds && self.0.iter().all(|(id, quota)| stays(*id, quota)) {
            return None;
        }

        // The quotas with the most to lose come first: they have spent tokens, and take longest to refill.
        let mut candidates: Vec<_> = self.0.iter().filter(|(id, quota)| stays(**id, quota)).collect();
        candidates.sort_by_key(|(id, quota)| std::cmp::Reverse((has_buckets(**id), quota.until)));

        let mut kept = BTreeMap::new();
        let mut room = TENANT_LIMITS_MAX;
        for (id, quota) in candidates {
            if kept.len() < QUOTAS_MAX && quota.tenants.len() <= room {
                room -= quota.tenants.len();
                kept.insert(*id, Arc::clone(quota));
            }
        }
        Some(Self(Arc::new(kept)))
    }

    /// Adds nothing if there are none. As for active quotas, tenant limits are not hashed individually.
    pub(crate) fn digest(&self, into: &mut Digester) {
        for (id, quota) in self.0.iter() {
            into.number(id.0).number(quota.until.0).number(quota.tenants.len() as u64);
        }
    }
}

/// The time in which an empty bucket fills.
fn fill_ns(limit: &Limit) -> u64 {
    let ns = (u128::from(limit.burst) * u128::from(limit.per_ns)).div_ceil(u128::from(limit.tokens.max(1)));
    u64::try_from(ns).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;

    /// Quotas that refill in as many seconds as their id says, removed at time 0.
    fn removed(ids: std::ops::RangeInclusive<u64>) -> RemovedQuotas {
        let defaults = ids.map(|id| (LimitId(id), Limit { tokens: 1, per_ns: S, burst: id })).collect();
        let old = EffectiveLimits { defaults: Arc::new(defaults), ..EffectiveLimits::default() };
        RemovedQuotas::default().updated(&old, &EffectiveLimits::default(), ClusterTime(0))
    }

    fn ids(quotas: Option<RemovedQuotas>) -> Option<Vec<u64>> {
        quotas.map(|quotas| quotas.ids().map(|id| id.0).collect())
    }

    #[test]
    fn a_quota_is_kept_until_its_slowest_tenant_has_refilled() {
        let mut old = EffectiveLimits::of(LimitId(1), Limit { tokens: 1, per_ns: S, burst: 5 });
        old.set_tenant_limit((LimitId(1), 7), Some(Limit { tokens: 1, per_ns: S, burst: 500 }));
        let quotas = RemovedQuotas::default().updated(&old, &EffectiveLimits::default(), ClusterTime(0));
        let full = LEASES_EXPIRE_NS + 500 * S;
        assert_eq!(ids(quotas.pruned(ClusterTime(full - 1), false, 0, |_| true)), None);
        assert_eq!(ids(quotas.pruned(ClusterTime(full), false, 0, |_| true)), Some(Vec::new()));
    }

    #[test]
    fn beyond_the_bound_the_quota_with_the_least_to_lose_is_dropped() {
        let last = QUOTAS_MAX as u64 + 1;
        let quotas = removed(1..=last);
        assert_eq!(ids(quotas.pruned(ClusterTime(0), false, 0, |_| true)), Some((2..=last).collect()));
        assert_eq!(
            ids(quotas.pruned(ClusterTime(0), false, 0, |id| id.0 != last)),
            Some((1..last).collect())
        );
    }

    #[test]
    fn a_crowded_ledger_drops_the_removed_quotas_that_have_buckets() {
        let quotas = removed(1..=2);
        assert_eq!(ids(quotas.pruned(ClusterTime(0), false, CROWDED_BUCKETS - 1, |id| id.0 == 1)), None);
        assert_eq!(ids(quotas.pruned(ClusterTime(0), false, CROWDED_BUCKETS, |id| id.0 == 1)), Some(vec![2]));
    }
}
