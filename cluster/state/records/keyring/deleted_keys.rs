//! Remembers the tenants of deleted API keys.
//!
//! A quota with `key: client` counts by a key's name alone, and its accounts outlive the key. Only this table
//! shows whose usage and credit a new key of that name would get.

use std::cmp::Reverse;

use config::ids::{KeyName, TenantId};

use super::Keyring;
use crate::digest::Digester;
use crate::ordered::{OrderedMap, OrderedSet};

const KEYS_MAX: usize = 100_000;

/// Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DeletedKeys {
    /// The key's tenant, and the log index of its deletion.
    by_name: OrderedMap<KeyName, (TenantId, u64)>,
    /// Oldest first.
    by_tenant: OrderedMap<TenantId, OrderedSet<(u64, KeyName)>>,
    /// Each tenant's number of keys and its oldest key, in the order in which a full table drops them.
    shares: OrderedSet<(Reverse<usize>, u64, KeyName)>,
    /// Wrapping sum of the digests of the entries.
    pub digest: u64,
}

impl DeletedKeys {
    pub fn add(&mut self, name: KeyName, tenant: TenantId, index: u64) {
        self.remove(&name);
        self.digest = self.digest.wrapping_add(digest(&name, &tenant, index));
        self.edit_tenant(&tenant, |keys| keys.insert_cow((index, name.clone())));
        self.by_name.insert_cow(name, (tenant, index));
    }

    pub fn remove(&mut self, name: &KeyName) {
        let Some((tenant, index)) = self.by_name.get(name).cloned() else { return };
        self.digest = self.digest.wrapping_sub(digest(name, &tenant, index));
        self.edit_tenant(&tenant, |keys| keys.remove_cow(&(index, name.clone())));
        self.by_name.remove_cow(name);
    }

    /// Drops the oldest key of the tenant that has the most, so a tenant cannot displace the keys of another
    /// that has fewer.
    fn shrink_to(&mut self, keys_max: usize) {
        if self.by_name.len() <= keys_max {
            return;
        }

        let oldest = (&self.shares).into_iter().next().cloned();
        if let Some((_, _, name)) = oldest {
            self.remove(&name);
        }
    }

    fn edit_tenant(&mut self, tenant: &TenantId, edit: impl FnOnce(&mut OrderedSet<(u64, KeyName)>) -> bool) {
        let share = |keys: &OrderedSet<(u64, KeyName)>| {
            let (index, name) = keys.into_iter().next()?;
            Some((Reverse(keys.len()), *index, name.clone()))
        };

        let mut keys = self.by_tenant.remove_cow(tenant).unwrap_or_default();
        if let Some(old) = share(&keys) {
            self.shares.remove_cow(&old);
        }
        edit(&mut keys);
        if let Some(new) = share(&keys) {
            self.shares.insert_cow(new);
            self.by_tenant.insert_cow(tenant.clone(), keys);
        }
    }

    pub fn all(&self) -> impl Iterator<Item = (KeyName, TenantId, u64)> {
        (&self.by_name).into_iter().map(|(name, (tenant, index))| (name.clone(), tenant.clone(), *index))
    }
}

fn digest(name: &KeyName, tenant: &TenantId, index: u64) -> u64 {
    Digester::new().bytes(name.as_str().as_bytes()).bytes(tenant.as_str().as_bytes()).number(index).finish()
}

impl Keyring {
    /// The tenant of the last key with this name, if that key was deleted and is still remembered.
    pub fn tenant_of_deleted(&self, name: &KeyName) -> Option<&TenantId> {
        self.deleted.by_name.get(name).map(|(tenant, _)| tenant)
    }

    /// Must precede the deletion of the key.
    pub(super) fn remember_tenant(&mut self, name: &KeyName, index: u64) {
        let Some(tenant) = self.key(name).and_then(|key| key.tenant.clone()) else { return };
        self.deleted.add(name.clone(), tenant, index);
        self.deleted.shrink_to(KEYS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyring::KeyringChange;
    use crate::keyring::tests::{entry, key, with};
    use crate::records::Record;
    use crate::{PROTOCOL_MAX, PROTOCOL_MIN};

    #[test]
    fn a_tenant_is_remembered_after_the_protocol_switch_until_the_name_is_used_again() {
        let ci = key("ci", 1);
        for (protocol, expected) in [(PROTOCOL_MIN, None), (PROTOCOL_MAX, ci.tenant.as_ref())] {
            let mut keyring = with(std::slice::from_ref(&ci));
            keyring
                .apply(&KeyringChange::Delete(ci.name.clone()), entry(2, protocol))
                .expect("it is deleted");

            let mut restored = Keyring::default();
            assert!(keyring.parts().all(|part| restored.restore(part).is_none()));
            assert_eq!(restored.deleted, keyring.deleted);
            assert_eq!(keyring.tenant_of_deleted(&ci.name), expected);

            keyring.apply(&KeyringChange::Create(ci.clone()), entry(3, protocol)).expect("the name is free");
            assert_eq!(keyring.deleted, DeletedKeys::default());
        }
    }

    #[test]
    fn a_tenant_that_deletes_many_keys_displaces_only_its_own() {
        let mut deleted = DeletedKeys::default();

        for index in 0..10 {
            let name = KeyName::parse(&format!("k{index}")).expect("a name");
            let tenant = TenantId::parse(if index == 0 { "small" } else { "large" }).expect("an ID");
            deleted.add(name, tenant, index);
            deleted.shrink_to(4);
        }

        assert_eq!(Vec::from_iter(deleted.all().map(|(_, _, index)| index)), [0, 7, 8, 9]);
    }
}
