//! Changes what an API key grants, and keeps its secret: its scopes, its expiry, and whether it is paused.

use config::ids::KeyName;
use serde::{Deserialize, Serialize};
use world::UnixMs;

use super::{ApiKey, KeyUpdate, Keyring, KeyringError};
use crate::ordered::OrderedSet;
use crate::paged::PageKey;

/// A field that is `None` stays unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEdit {
    /// Replaces the scopes. Sorted.
    pub scopes: Option<Vec<String>>,
    /// Replaces [`ApiKey::expires`].
    pub expires: Option<Option<UnixMs>>,
    pub paused: Option<bool>,
}

impl KeyEdit {
    /// `key` with the new scopes and expiry.
    pub fn applied_to(&self, key: &ApiKey) -> ApiKey {
        ApiKey {
            scopes: self.scopes.as_ref().unwrap_or(&key.scopes).clone(),
            expires: self.expires.unwrap_or(key.expires),
            ..key.clone()
        }
    }
}

/// A table of its own, because the layout of [`ApiKey`] is released.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PausedKeys {
    names: OrderedSet<KeyName>,
    /// Wrapping sum of the names' digests.
    pub digest: u64,
}

impl PausedKeys {
    pub fn set(&mut self, name: &KeyName, is_paused: bool) {
        if is_paused && !self.names.insert_cow(name.clone()) {
            self.digest = self.digest.wrapping_add(name.number());
        } else if !is_paused && self.names.remove_cow(name) {
            self.digest = self.digest.wrapping_sub(name.number());
        }
    }

    pub fn names(&self) -> impl Iterator<Item = KeyName> {
        (&self.names).into_iter().cloned()
    }
}

impl Keyring {
    /// Whether the key's requests are rejected until it is resumed.
    pub fn is_paused(&self, name: &KeyName) -> bool {
        self.paused.names.contains(name)
    }

    pub(super) fn edit_key(
        &mut self,
        name: &KeyName,
        edit: &KeyEdit,
        update: &KeyUpdate,
    ) -> Result<(), KeyringError> {
        let key = self.key(name).ok_or_else(|| KeyringError::Unknown(name.clone()))?;
        // A revocation is stored as an expiry, so a new expiry would undo it.
        if key.is_revoked() {
            return Err(KeyringError::Revoked(name.clone()));
        }

        let edited = edit.applied_to(key);
        self.update_key(name, update)?;
        self.api_keys.insert(edited);
        if let Some(is_paused) = edit.paused {
            self.paused.set(name, is_paused);
        }
        Ok(())
    }
}
