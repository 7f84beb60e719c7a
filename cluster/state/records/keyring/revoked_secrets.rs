//! Revokes a single secret, and remembers the hashes of revoked secrets that no API key has any more.
//!
//! Otherwise, deleting a revoked key and importing its hash again would silently make a leaked secret work.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use config::ids::{KeyName, TenantId};

use super::{ApiKey, KeyHash, Keyring};
use crate::digest::Digester;

const SECRETS_MAX: usize = 10_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevokedSecret {
    /// The tenant of its key.
    pub tenant: Option<TenantId>,
    /// The log index at which it was stored.
    pub index: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RevokedSecrets(Arc<BTreeMap<KeyHash, RevokedSecret>>);

impl RevokedSecrets {
    /// A full table drops the oldest hash of the tenant that has the most, so a tenant cannot displace the
    /// hashes of another that has fewer.
    fn add(&mut self, hash: KeyHash, secret: RevokedSecret) {
        let secrets = Arc::make_mut(&mut self.0);
        secrets.entry(hash).or_insert(secret);
        if secrets.len() <= SECRETS_MAX {
            return;
        }

        let mut shares = BTreeMap::new();
        for (hash, secret) in secrets.iter() {
            let age = Reverse((secret.index, *hash));
            let (count, oldest) = shares.entry(&secret.tenant).or_insert((0_usize, age));
            *count += 1;
            *oldest = age.max(*oldest);
        }
        if let Some((_, Reverse((_, oldest)))) = shares.into_values().max() {
            secrets.remove(&oldest);
        }
    }

    pub fn remove(&mut self, hash: &KeyHash) {
        if self.0.contains_key(hash) {
            Arc::make_mut(&mut self.0).remove(hash);
        }
    }

    pub fn all(&self) -> impl Iterator<Item = (KeyHash, RevokedSecret)> {
        self.0.iter().map(|(hash, secret)| (*hash, secret.clone()))
    }

    pub fn restore(&mut self, secrets: Vec<(KeyHash, RevokedSecret)>) {
        Arc::make_mut(&mut self.0).extend(secrets);
    }

    pub fn digest(&self, into: &mut Digester) {
        into.unless_default(&*self.0);
    }
}

impl Keyring {
    /// Whether this secret was revoked, even if its key has been deleted since.
    pub fn is_revoked(&self, hash: &KeyHash) -> bool {
        self.revoked_secrets.0.contains_key(hash) || self.find(hash).is_some_and(|(key, _)| key.is_revoked())
    }

    pub(super) fn revoke_secret(&mut self, hash: &KeyHash, index: u64) {
        let Some((key, _)) = self.find(hash) else { return };
        let mut key = ApiKey::clone(key);

        if key.hash == *hash {
            key.expires = Some(ApiKey::REVOKED);
        } else {
            key.replaced = Some((*hash, ApiKey::REVOKED));
            // The next rotation drops this hash from the key.
            self.revoked_secrets.add(*hash, RevokedSecret { tenant: key.tenant.clone(), index });
        }
        self.api_keys.insert(key);
    }

    /// Remembers the secrets that are revoked in `later`, so that no import revives them after a restore.
    pub(super) fn carry_over_revoked_secrets(&mut self, later: &Self, index: u64) {
        let of_keys = later.keys().filter(|key| key.is_revoked()).flat_map(|key| {
            key.hashes().map(move |hash| (hash, RevokedSecret { tenant: key.tenant.clone(), index }))
        });
        let unknown = later.revoked_secrets.all().chain(of_keys).filter(|(hash, _)| !self.is_revoked(hash));

        for (hash, secret) in Vec::from_iter(unknown.take(SECRETS_MAX)) {
            self.revoked_secrets.add(hash, RevokedSecret { index: secret.index.min(index), ..secret });
        }
    }

    /// Must precede the deletion of the key.
    pub(super) fn remember_revoked_secrets(&mut self, name: &KeyName, index: u64) {
        let Some(key) = self.key(name).filter(|key| key.is_revoked()).cloned() else { return };
        for hash in key.hashes() {
            self.revoked_secrets.add(hash, RevokedSecret { tenant: key.tenant.clone(), index });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_with_many_revoked_secrets_displaces_only_its_own() {
        let entry = |index: usize, tenant: &str| {
            let mut hash = [0; 32];
            hash[..8].copy_from_slice(&(index as u64).to_le_bytes());
            (KeyHash(hash), RevokedSecret { tenant: TenantId::parse(tenant).ok(), index: index as u64 })
        };
        let mut secrets = RevokedSecrets::default();
        secrets.restore(vec![entry(0, "small")]);
        secrets.restore((1..SECRETS_MAX).map(|index| entry(index, "large")).collect());

        let (hash, secret) = entry(SECRETS_MAX, "large");
        secrets.add(hash, secret);

        let is_kept = [0, 1, 2, SECRETS_MAX].map(|index| secrets.0.contains_key(&entry(index, "any").0));
        assert_eq!(is_kept, [true, false, true, true]);
    }
}
