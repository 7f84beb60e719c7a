//! API keys: creation, rotation with a grace period, expiry and per-tenant shares. Only hashes are stored.

use config::ids::{KeyName, TenantId};
use serde::{Deserialize, Serialize};
use world::UnixMs;
use world::capacity::{Owner, Usage, is_within_share};

use super::{Keyring, KeyringChange, KeyringError};
use crate::digest::Digester;
use crate::migration::OldRules;
use crate::paged::PageKey;

/// SHA-256 of a credential. The cluster never stores the credential itself.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyHash(pub [u8; 32]);

/// An imported key may be weak enough to be guessed from its hash.
impl std::fmt::Debug for KeyHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KeyHash(..)")
    }
}

impl PageKey for KeyHash {
    fn number(&self) -> u64 {
        self.0.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
    }
}

impl PageKey for KeyName {
    fn number(&self) -> u64 {
        Digester::new().bytes(self.as_str().as_bytes()).finish()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    /// Unique. Also the client name under which its requests are counted.
    pub name: KeyName,
    /// The tenant under which its requests are counted.
    pub tenant: Option<TenantId>,
    /// Granted scopes, sorted.
    pub scopes: Vec<String>,
    /// Creation time.
    pub created: UnixMs,
    /// Expiry time, if any. 0 means revoked, regardless of any node's clock.
    pub expires: Option<UnixMs>,
    pub hash: KeyHash,
    /// The hash before the last rotation, and the end of its grace period.
    pub replaced: Option<(KeyHash, UnixMs)>,
    /// The last use that any node has reported.
    pub last_used: Option<UnixMs>,
}

impl ApiKey {
    /// Reserved name prefix of operators, which share one namespace with API keys. No route accepts such a
    /// key.
    pub const OPERATOR_PREFIX: &str = "operator.";

    /// The expiry of a revoked key.
    pub const REVOKED: UnixMs = UnixMs(0);

    pub fn is_revoked(&self) -> bool {
        self.expires == Some(Self::REVOKED)
    }

    /// Whether a revocation of its tenant up to `cutoff` would change it.
    pub(super) fn is_newly_revoked_by(&self, cutoff: UnixMs) -> bool {
        self.created <= cutoff && !self.is_revoked()
    }

    /// The operator's name, if the key has the reserved prefix.
    pub fn operator(&self) -> Option<&str> {
        self.name.as_str().strip_prefix(Self::OPERATOR_PREFIX)
    }

    /// Whether both have the same secret, tenant and scopes.
    pub fn has_same_access(&self, other: &Self) -> bool {
        self.hash == other.hash && self.tenant == other.tenant && self.scopes == other.scopes
    }

    /// The hashes that identify this key: the current one and, after a rotation, the previous one.
    pub(super) fn hashes(&self) -> impl Iterator<Item = KeyHash> {
        std::iter::once(self.hash).chain(self.replaced.map(|(hash, _)| hash))
    }

    /// When `hash` expires, if ever.
    pub(super) fn expiry_of(&self, hash: &KeyHash) -> Option<UnixMs> {
        let replaced = self.replaced.filter(|(held, _)| held == hash).map(|(_, end)| end);
        [replaced, self.expires].into_iter().flatten().min()
    }

    pub(super) fn digest(&self) -> u64 {
        let mut digester = Digester::new();
        digester.bytes(self.name.as_str().as_bytes()).bytes(&self.hash.0).number(self.created.0);
        digester.bytes(self.tenant.as_ref().map_or("", TenantId::as_str).as_bytes());
        for scope in &self.scopes {
            digester.bytes(scope.as_bytes());
        }
        for time in [self.expires, self.replaced.map(|(_, end)| end), self.last_used] {
            digester.number(time.map_or(0, |time| time.0 + 1));
        }
        digester.bytes(&self.replaced.map_or([0; 32], |(hash, _)| hash.0)).finish()
    }
}

/// The most API keys that a cluster can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyCapacity(pub usize);

impl KeyCapacity {
    pub const MAX: Self = Self(2_000_000);

    /// Checks that one more key fits into a cluster that has `used` keys.
    ///
    /// - `share`: the key's tenant, and how many keys it has.
    ///
    /// # Errors
    /// The cluster or the tenant's share is full.
    pub fn check(self, used: usize, share: Option<(&TenantId, u64)>) -> Result<(), KeyringError> {
        if used >= self.0 {
            return Err(KeyringError::KeysFull { capacity: self });
        }
        match share {
            Some((tenant, held)) if !is_within_share(held, used as u64, self.0 as u64) => {
                Err(KeyringError::KeyShareFull { tenant: tenant.clone(), held, capacity: self })
            }
            _ => Ok(()),
        }
    }
}

impl Keyring {
    /// The number of API keys, and the tenant that has the most.
    pub fn key_usage(&self) -> Usage {
        let largest = self.tenant_with_most_keys();
        let largest = largest.map(|(tenant, count)| (Owner::Tenant(tenant.clone()), count));
        Usage::new(self.key_count() as u64, KeyCapacity::MAX.0 as u64, largest)
    }

    /// Revokes the keys of `tenant` that were created at or before `cutoff`. Of a large tenant it visits only
    /// the first keys, and the proposer continues with [`KeyringChange::RevokeKeys`].
    pub(super) fn revoke_tenant(&mut self, tenant: &TenantId, cutoff: UnixMs, old_rules: OldRules) {
        let keys_max = if old_rules.before_million_tenants() { usize::MAX } else { KeyringChange::KEYS_MAX };
        let names: Vec<KeyName> = self.keys_of(tenant).take(keys_max).map(|key| key.name.clone()).collect();
        names.iter().for_each(|name| self.api_keys.revoke(name, tenant, cutoff));
    }

    /// The changes that revoke the remaining keys of `tenant` that were created at or before `cutoff`.
    pub fn remaining_revocations(&self, tenant: &TenantId, cutoff: UnixMs) -> Vec<KeyringChange> {
        let remaining = self.keys_of(tenant).filter(|key| key.is_newly_revoked_by(cutoff));
        let names: Vec<KeyName> = remaining.map(|key| key.name.clone()).collect();
        let parts = names.chunks(KeyringChange::KEYS_MAX);
        parts
            .map(|names| KeyringChange::RevokeKeys { tenant: tenant.clone(), cutoff, names: names.to_vec() })
            .collect()
    }

    /// A copy that also has `keys`. One that exists with the same access and expiry stays as it is.
    ///
    /// # Errors
    /// That of the first key that cannot be created.
    pub fn with_imported(&self, keys: &[ApiKey]) -> Result<Self, KeyringError> {
        self.with_created(keys, OldRules::NONE)
    }

    pub(super) fn with_created(&self, keys: &[ApiKey], old_rules: OldRules) -> Result<Self, KeyringError> {
        let mut keyring = self.clone();
        for key in keys {
            match keyring.key(&key.name) {
                None => keyring.create_key(key, old_rules)?,
                Some(stored) if stored.has_same_access(key) && stored.expires == key.expires => {}
                Some(_) => return Err(KeyringError::NameTaken(key.name.clone())),
            }
        }
        Ok(keyring)
    }

    pub(super) fn create_key(&mut self, key: &ApiKey, old_rules: OldRules) -> Result<(), KeyringError> {
        match self.key(&key.name) {
            Some(existing) if (existing.hash, existing.created) == (key.hash, key.created) => return Ok(()),
            Some(_) => return Err(KeyringError::NameTaken(key.name.clone())),
            None => self.check_hash_is_unused(&key.hash)?,
        }
        let share = match &key.tenant {
            Some(tenant) if !old_rules.before_tenant_bounds() => Some((tenant, self.key_count_of(tenant))),
            _ => None,
        };
        old_rules.key_capacity().check(self.key_count(), share)?;

        self.revoked_secrets.remove(&key.hash);
        self.deleted.remove(&key.name);
        self.api_keys.insert(key.clone());
        Ok(())
    }

    pub(super) fn rotate_key(
        &mut self,
        name: &KeyName,
        hash: KeyHash,
        until: UnixMs,
        now: UnixMs,
        again: bool,
    ) -> Result<(), KeyringError> {
        let key = self.key(name).ok_or_else(|| KeyringError::Unknown(name.clone()))?;
        if key.hash == hash {
            return Ok(());
        }
        self.check_hash_is_unused(&hash)?;
        if key.expires.is_some_and(|end| end <= now) {
            return Err(KeyringError::Expired(name.clone()));
        }
        let replaced = match key.replaced.filter(|(_, until)| *until > now) {
            Some(replaced) if again => replaced,
            Some(_) => return Err(KeyringError::Rotating(name.clone())),
            None => (key.hash, until),
        };
        self.api_keys.insert(ApiKey { hash, replaced: Some(replaced), ..ApiKey::clone(key) });
        Ok(())
    }
}
