//! Per-tenant bounds on this node's quota keys (`limits.quota_keys_max`) and waiting requests
//! (`limits.quota_waiters_max`).

use std::sync::Arc;

use config::ids::{QuotaName, TenantId};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use state::ids::Key;
use world::capacity::{Holdings, Usage, is_within_share};

use super::rule::Charge;

/// The owner whose bound a key or a waiting request counts against.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Tenant(TenantId),
    /// All requests without a tenant, including those that are not authenticated yet.
    Quota(QuotaName),
}

impl Holder {
    fn of(tenant: Option<&TenantId>, charge: &Charge) -> Self {
        match tenant {
            Some(tenant) => Self::Tenant(tenant.clone()),
            None => Self::Quota(charge.quota.name.clone()),
        }
    }
}

impl std::fmt::Display for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tenant(tenant) => write!(f, "tenant {tenant}"),
            Self::Quota(quota) => write!(f, "quota {quota}"),
        }
    }
}

/// Permits for requests that wait for tokens.
#[derive(Debug)]
pub struct WaiterBounds {
    holdings: Arc<Mutex<Holdings<Holder>>>,
    limit: u64,
}

/// Released on drop.
#[derive(Debug)]
pub struct WaiterPermit {
    holdings: Arc<Mutex<Holdings<Holder>>>,
    holder: Holder,
}

impl WaiterBounds {
    pub fn new(waiters_max: usize) -> Self {
        Self { holdings: Arc::default(), limit: waiters_max as u64 }
    }

    /// `None` if the request's tenant, or else the quota of `charge`, has reached its bound.
    pub fn try_acquire(&self, tenant: Option<&TenantId>, charge: &Charge) -> Option<WaiterPermit> {
        let holder = Holder::of(tenant, charge);
        let mut holdings = self.holdings.lock();
        if !is_within_share(holdings.held(&holder), holdings.total(), self.limit) {
            return None;
        }
        holdings.add(&holder, 1);
        Some(WaiterPermit { holdings: Arc::clone(&self.holdings), holder })
    }

    pub fn is_half_full(&self) -> bool {
        self.holdings.lock().total() * 2 >= self.limit
    }

    pub fn usage(&self) -> Usage {
        let holdings = self.holdings.lock();
        Usage::new(holdings.total(), self.limit, holdings.largest())
    }
}

impl Drop for WaiterPermit {
    fn drop(&mut self) {
        self.holdings.lock().release(&self.holder, 1);
    }
}

/// The owners of the keys that this node holds. A key counts against the request that first needed it.
#[derive(Debug)]
pub struct KeyBounds {
    /// Omits keys of quotas keyed by tenant alone: a tenant has only one of each, so they need no bound.
    holders: FxHashMap<Key, Holder>,
    holdings: Holdings<Holder>,
    /// All keys.
    used: u64,
    limit: u64,
}

/// False for the key of a quota that is keyed by tenant alone.
fn is_bounded_per_owner(key: Key) -> bool {
    key.tenant == 0 || key.value != key.tenant
}

impl KeyBounds {
    pub fn new(keys_max: usize) -> Self {
        Self { holders: FxHashMap::default(), holdings: Holdings::default(), used: 0, limit: keys_max as u64 }
    }

    /// Whether the keys of `charges` are held already or fit within their owner's bound.
    pub fn admits(&self, tenant: Option<&TenantId>, charges: &[Charge]) -> bool {
        for charge in charges {
            if !is_bounded_per_owner(charge.key) || self.holders.contains_key(&charge.key) {
                continue;
            }

            let held = self.holdings.held(&Holder::of(tenant, charge));
            if !is_within_share(held, self.used, self.limit) {
                return false;
            }
        }
        true
    }

    /// Records a key that the node has begun to hold.
    ///
    /// - `cause`: the tenant and the charges of the request that needs it.
    pub fn insert(&mut self, key: Key, cause: Option<(Option<&TenantId>, &[Charge])>) {
        self.used += 1;
        if !is_bounded_per_owner(key) {
            return;
        }

        let Some((tenant, charges)) = cause else { return };
        if let Some(charge) = charges.iter().find(|charge| charge.key == key) {
            let holder = Holder::of(tenant, charge);
            self.holdings.add(&holder, 1);
            self.holders.insert(key, holder);
        }
    }

    /// Records that the node no longer holds a key.
    pub fn remove(&mut self, key: Key) {
        self.used = self.used.saturating_sub(1);
        if let Some(holder) = self.holders.remove(&key) {
            self.holdings.release(&holder, 1);
        }
    }

    pub fn usage(&self) -> Usage {
        Usage::new(self.used, self.limit, self.holdings.largest())
    }
}
