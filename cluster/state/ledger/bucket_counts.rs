//! Caps on the number of buckets, so that no quota or tenant can exhaust memory or crowd out the others.
//!
//! ```text
//! in total      4 Mi, about 120 B each
//! per quota     a quarter of the total
//! per tenant    a quarter of its quota's cap, if the quota is keyed by tenant
//! header keys   together, half of what other keys leave free;
//!               per quota, half of what other quotas leave of that
//! ```
//! A client can invent header values, so their buckets are counted apart from the others. From two thirds of
//! its cap, a quota is *crowded*, and [`super::header_keys`] evicts its idle buckets.
//!
//! At a cap, no *new* key gets a bucket. Existing buckets keep working, and each one that refills completely
//! frees a slot. The caps are part of the replicated state machine: every node must reach the same decision.

use std::collections::BTreeMap;

use world::capacity::{Holdings, ShareUsage, Usage, is_within_share};

use super::key::limit_id;
use crate::ids::{Key, LimitId};
use crate::layouts::header_key::is_header_key;
use crate::paged::{PageKey, Paged};

/// Maximum number of buckets of all quotas together.
pub(crate) const BUCKETS_MAX: u64 = 1 << 22;
/// A quota may have 1/`PART` of all buckets, and a tenant 1/`PART` of its quota's.
const PART: u64 = 4;

/// A quota and a tenant hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Tenant(LimitId, u64);

impl Tenant {
    /// The tenant against whose cap a key counts, if any.
    fn of(key: Key) -> Option<Self> {
        let has_tenant = key.tenant != 0;
        // A quota that is keyed by tenant alone has one bucket per tenant, so there is nothing to count.
        let is_keyed_by_tenant_alone = key.value == key.tenant;
        if !has_tenant || is_keyed_by_tenant_alone {
            return None;
        }
        Some(Self(key.limit, key.tenant))
    }
}

impl PageKey for Tenant {
    fn number(&self) -> u64 {
        self.0.0 ^ self.1
    }
}

/// Bucket counts. Counts of zero are not stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BucketCounts {
    buckets_max: u64,
    all: u64,
    header_keys: Holdings<LimitId>,
    /// Without header keys.
    by_limit: BTreeMap<LimitId, u64>,
    by_tenant: Paged<Tenant, u64>,
}

impl BucketCounts {
    pub fn new(pages: usize, buckets_max: u64) -> Self {
        Self {
            buckets_max,
            all: 0,
            header_keys: Holdings::default(),
            by_limit: BTreeMap::new(),
            by_tenant: Paged::new(pages),
        }
    }

    pub fn all(&self) -> u64 {
        self.all
    }

    /// Buckets in use, and the quota that is closest to rejecting or evicting keys.
    ///
    /// - `name_of`: describes a quota for display.
    fn usage(&self, name_of: impl Fn(LimitId) -> String) -> Usage {
        // Header keys have their own cap, so there are two candidates, each as (quota, buckets, cap).
        let largest = self.by_limit.iter().max_by_key(|(_, count)| **count);
        let by_other_keys = largest.map(|(id, used)| (*id, *used, self.per_quota_max()));
        let by_header = self.header_keys.largest().map(|(id, used)| (*id, used, self.crowded_from(*id)));
        let candidates = by_other_keys.into_iter().chain(by_header);

        // The fraction in use is scaled up, so that it survives the integer division.
        let top = candidates.max_by_key(|(_, used, limit)| used * BUCKETS_MAX / limit);
        let top = top.map(|(id, used, limit)| ShareUsage { owner: name_of(id), used, limit });
        Usage { used: self.all, limit: self.buckets_max, top }
    }

    /// Whether a quota has any bucket.
    pub fn has(&self, limit: LimitId) -> bool {
        self.by_limit.contains_key(&limit) || self.has_header_keys(limit)
    }

    pub fn has_header_keys(&self, limit: LimitId) -> bool {
        self.header_keys.held(&limit) > 0
    }

    /// Whether a quota has so many header keys that idle ones must make room.
    pub fn is_crowded(&self, limit: LimitId) -> bool {
        self.header_keys.held(&limit) >= self.crowded_from(limit)
    }

    /// The number of header keys from which a quota is crowded: two thirds of its cap, which is half of what
    /// other quotas leave.
    fn crowded_from(&self, limit: LimitId) -> u64 {
        let of_other_quotas = self.header_keys.total() - self.header_keys.held(&limit);
        (self.header_keys_max().saturating_sub(of_other_quotas) / 3).max(1)
    }

    /// The cap on the header keys of all quotas together.
    fn header_keys_max(&self) -> u64 {
        let other_keys = self.all - self.header_keys.total();
        self.buckets_max.saturating_sub(other_keys) / 2
    }

    fn per_quota_max(&self) -> u64 {
        (self.buckets_max / PART).max(1)
    }

    fn per_tenant_max(&self) -> u64 {
        (self.buckets_max / PART / PART).max(1)
    }

    /// Whether a key that has no bucket may get one.
    pub fn has_room(&self, key: Key) -> bool {
        if is_header_key(key) {
            let held = self.header_keys.held(&key.limit);
            return is_within_share(held, self.header_keys.total(), self.header_keys_max());
        }

        let of_quota = self.by_limit.get(&key.limit).copied().unwrap_or(0);
        let of_tenant = self.by_tenant.get(&Tenant(key.limit, key.tenant)).copied().unwrap_or(0);
        self.all < self.buckets_max && of_quota < self.per_quota_max() && of_tenant < self.per_tenant_max()
    }

    pub fn add(&mut self, key: Key) {
        self.all += 1;
        if is_header_key(key) {
            self.header_keys.add(&key.limit, 1);
            return;
        }

        *self.by_limit.entry(key.limit).or_default() += 1;
        if let Some(tenant) = Tenant::of(key) {
            let before = self.by_tenant.get(&tenant).copied().unwrap_or(0);
            self.by_tenant.set(tenant, before + 1);
        }
    }

    pub fn remove(&mut self, key: Key) {
        self.all -= 1;
        if is_header_key(key) {
            self.header_keys.release(&key.limit, 1);
            return;
        }

        match self.by_limit.get(&key.limit).expect("a removed bucket was counted") {
            1 => self.by_limit.remove(&key.limit),
            count => self.by_limit.insert(key.limit, count - 1),
        };

        let Some(tenant) = Tenant::of(key) else { return };
        match self.by_tenant.get(&tenant).expect("a removed bucket was counted") {
            1 => self.by_tenant.remove(&tenant),
            count => self.by_tenant.set(tenant, count - 1),
        };
    }

    /// Counts `keys` from scratch, with the same caps.
    pub fn of<'a>(&self, keys: impl Iterator<Item = &'a Key>) -> Self {
        let mut census = Self::new(self.by_tenant.count(), self.buckets_max);
        keys.for_each(|key| census.add(*key));
        census
    }
}

impl crate::State {
    /// How full the ledger is.
    pub fn bucket_usage(&self) -> Usage {
        self.ledger.census.usage(|id| {
            let mut quotas = self.configuration().into_iter().flat_map(|document| &document.quotas);
            match quotas.find(|quota| limit_id(quota) == id) {
                Some(quota) => format!("quota {}", quota.name),
                None => "a removed quota".to_owned(),
            }
        })
    }
}
