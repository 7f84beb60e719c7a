//! Finds API keys by their tenant. These indexes are derived, so no snapshot or digest includes them.

use std::ops::Bound;

use config::ids::{KeyName, TenantId};

use crate::ordered::{OrderedMap, OrderedSet};

/// The names of keys, ordered by tenant and then by name. `None` is never stored: it is the position before a
/// tenant's first key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NamesByTenant(OrderedSet<(TenantId, Option<KeyName>)>);

impl NamesByTenant {
    pub fn insert(&mut self, tenant: &TenantId, name: &KeyName) {
        self.0.insert_cow((tenant.clone(), Some(name.clone())));
    }

    pub fn remove(&mut self, tenant: &TenantId, name: &KeyName) {
        self.0.remove_cow(&(tenant.clone(), Some(name.clone())));
    }

    /// The tenant's key names from `start` on.
    pub fn range<'a>(
        &'a self,
        tenant: &TenantId,
        start: Bound<KeyName>,
    ) -> impl Iterator<Item = &'a KeyName> + use<'a> {
        let tenant = tenant.clone();
        let start = match start {
            Bound::Unbounded => Bound::Excluded((tenant.clone(), None)),
            bound => bound.map(|name| (tenant.clone(), Some(name))),
        };
        let entries = self.0.range::<(TenantId, Option<KeyName>), _>((start, Bound::Unbounded));
        entries.take_while(move |(owner, _)| *owner == tenant).filter_map(|(_, name)| name.as_ref())
    }
}

/// How many keys each tenant has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyCounts {
    by_tenant: OrderedMap<TenantId, u64>,
    by_count: OrderedSet<(u64, TenantId)>,
}

impl KeyCounts {
    pub fn of(&self, tenant: &TenantId) -> u64 {
        self.by_tenant.get(tenant).copied().unwrap_or(0)
    }

    /// The stored copy of this ID, so that all keys of a tenant can share one allocation.
    pub fn shared_id(&self, tenant: TenantId) -> TenantId {
        self.by_tenant.get_key(&tenant).cloned().unwrap_or(tenant)
    }

    pub fn tenant_count(&self) -> usize {
        self.by_tenant.len()
    }

    /// The tenants that have keys, from `start` on.
    pub fn tenants(&self, start: Bound<TenantId>) -> impl Iterator<Item = &TenantId> {
        self.by_tenant.range::<TenantId, _>((start, Bound::Unbounded)).map(|(tenant, _)| tenant)
    }

    /// The tenant that has the most keys, and their number.
    pub fn largest(&self) -> Option<(&TenantId, u64)> {
        (&self.by_count).into_iter().next_back().map(|(count, tenant)| (tenant, *count))
    }

    pub fn set(&mut self, tenant: &TenantId, count: u64) {
        let before = if count == 0 {
            self.by_tenant.remove_cow(tenant)
        } else {
            self.by_tenant.insert_cow(tenant.clone(), count)
        };
        if let Some(before) = before {
            self.by_count.remove_cow(&(before, tenant.clone()));
        }
        if count > 0 {
            self.by_count.insert_cow((count, tenant.clone()));
        }
    }
}
