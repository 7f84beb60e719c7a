//! The table of API keys, with its indexes. A change of one key takes logarithmic time, even while a clone of
//! the table exists.

use std::ops::Bound;
use std::sync::Arc;

use config::ids::{KeyName, TenantId};
use world::UnixMs;

use super::by_tenant::{KeyCounts, NamesByTenant};
use super::{ApiKey, KeyHash, Keyring};
use crate::digest::Digester;
use crate::ordered::OrderedMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyTable {
    by_name: OrderedMap<KeyName, Arc<ApiKey>>,
    /// Holds the keys rather than their names, so that a request compares no strings.
    by_hash: OrderedMap<KeyHash, Arc<ApiKey>>,
    by_tenant: NamesByTenant,
    counts: KeyCounts,
    /// Wrapping sum of the keys' digests.
    digest: u64,
}

impl KeyTable {
    /// Adds a key, or replaces the one that has its name.
    pub fn insert(&mut self, mut key: ApiKey) {
        key.tenant = key.tenant.map(|tenant| self.counts.shared_id(tenant));
        self.store(key);
    }

    fn store(&mut self, key: ApiKey) {
        let key = Arc::new(key);
        self.digest = self.digest.wrapping_add(key.digest());
        for hash in key.hashes() {
            self.by_hash.insert_cow(hash, Arc::clone(&key));
        }

        let Some(old) = self.by_name.insert_cow(key.name.clone(), Arc::clone(&key)) else {
            return self.add_to_tenant(&key);
        };
        self.digest = self.digest.wrapping_sub(old.digest());
        for hash in old.hashes() {
            if !key.hashes().any(|kept| kept == hash) {
                self.by_hash.remove_cow(&hash);
            }
        }
        if old.tenant != key.tenant {
            self.remove_from_tenant(&old);
            self.add_to_tenant(&key);
        }
    }

    pub fn remove(&mut self, name: &KeyName) {
        let Some(key) = self.by_name.remove_cow(name) else { return };
        self.digest = self.digest.wrapping_sub(key.digest());
        for hash in key.hashes() {
            self.by_hash.remove_cow(&hash);
        }
        self.remove_from_tenant(&key);
    }

    fn add_to_tenant(&mut self, key: &ApiKey) {
        let Some(tenant) = &key.tenant else { return };
        self.by_tenant.insert(tenant, &key.name);
        self.counts.set(tenant, self.counts.of(tenant) + 1);
    }

    fn remove_from_tenant(&mut self, key: &ApiKey) {
        let Some(tenant) = &key.tenant else { return };
        self.by_tenant.remove(tenant, &key.name);
        self.counts.set(tenant, self.counts.of(tenant) - 1);
    }

    pub fn record_use(&mut self, name: &KeyName, at: UnixMs) {
        if let Some(key) = self.by_name.get(name)
            && key.last_used < Some(at)
        {
            self.store(ApiKey { last_used: Some(at), ..ApiKey::clone(key) });
        }
    }

    /// Revokes the key if it belongs to `tenant`, and was created at or before `cutoff`.
    pub fn revoke(&mut self, name: &KeyName, tenant: &TenantId, cutoff: UnixMs) {
        if let Some(key) = self.by_name.get(name)
            && key.tenant.as_ref() == Some(tenant)
            && key.is_newly_revoked_by(cutoff)
        {
            self.store(ApiKey { expires: Some(ApiKey::REVOKED), ..ApiKey::clone(key) });
        }
    }

    pub fn digest(&self, into: &mut Digester) {
        into.number(self.digest);
    }
}

impl Keyring {
    pub fn key_count(&self) -> usize {
        self.api_keys.by_name.len()
    }

    pub fn key_count_of(&self, tenant: &TenantId) -> u64 {
        self.api_keys.counts.of(tenant)
    }

    /// Whether any key belongs to this tenant.
    pub fn has_keys_of(&self, tenant: &TenantId) -> bool {
        self.key_count_of(tenant) > 0
    }

    /// The tenant that has the most keys, and their number.
    pub(super) fn tenant_with_most_keys(&self) -> Option<(&TenantId, u64)> {
        self.api_keys.counts.largest()
    }

    /// The number of tenants that have keys.
    pub fn tenant_count(&self) -> usize {
        self.api_keys.counts.tenant_count()
    }

    /// The tenants that have keys, in order from `start` on.
    pub fn tenants_from(&self, start: Bound<TenantId>) -> impl Iterator<Item = &TenantId> {
        self.api_keys.counts.tenants(start)
    }

    /// All keys, by name.
    pub fn keys(&self) -> impl Iterator<Item = &Arc<ApiKey>> {
        self.keys_from(Bound::Unbounded)
    }

    /// The keys by name, from `start` on.
    pub fn keys_from(&self, start: Bound<KeyName>) -> impl Iterator<Item = &Arc<ApiKey>> {
        self.api_keys.by_name.range::<KeyName, _>((start, Bound::Unbounded)).map(|(_, key)| key)
    }

    /// A tenant's keys, by name. It visits no other key.
    pub fn keys_of<'a>(&'a self, tenant: &TenantId) -> impl Iterator<Item = &'a Arc<ApiKey>> + use<'a> {
        self.keys_of_from(tenant, Bound::Unbounded)
    }

    /// A tenant's keys by name, from `start` on.
    pub fn keys_of_from<'a>(
        &'a self,
        tenant: &TenantId,
        start: Bound<KeyName>,
    ) -> impl Iterator<Item = &'a Arc<ApiKey>> + use<'a> {
        self.api_keys.by_tenant.range(tenant, start).filter_map(|name| self.key(name))
    }

    pub fn key(&self, name: &KeyName) -> Option<&Arc<ApiKey>> {
        self.api_keys.by_name.get(name)
    }

    /// The key with this hash, and when the hash expires, if ever.
    pub fn find(&self, hash: &KeyHash) -> Option<(&Arc<ApiKey>, Option<UnixMs>)> {
        let key = self.api_keys.by_hash.get(hash)?;
        Some((key, key.expiry_of(hash)))
    }
}
