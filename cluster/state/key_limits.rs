//! Applies the limits of single API keys to the ledger and the accounts.
//!
//! Both store limits by tenant hash. The limit of an API key is stored in the same tables, under its
//! [`Key::value`]. The key's account stays the same, and so keeps its usage. In a rate limit, the key gets
//! another bucket; see [`EffectiveLimits::own_bucket`].

#[cfg(test)]
mod tests;

use std::sync::Arc;

use config::ids::TenantId;
use config::quota::{LimitValue, Quota};

use crate::ids::Key;
use crate::key::{ClientOrigin, KeyValues, key};
use crate::keyring::{ApiKey, KeySettings, KeyringChange, KeyringError};
use crate::limits::EffectiveLimits;
use crate::records::Record;
use crate::{State, TENANT_CHANGE_SWEEP_ITEMS};

/// The limit of an API key in one quota. `None`: it has the limit of its tenant.
pub(crate) type KeyOverride = (Key, Option<LimitValue>);

impl State {
    pub(crate) fn change_keyring(&mut self, index: u64, change: &KeyringChange) -> Result<u64, KeyringError> {
        let entry = self.entry_context(index);
        let issuer = self.issuer_to_bind(change)?;
        let keyring = Arc::make_mut(&mut self.records.keyring);
        let affected = match change {
            KeyringChange::CreateWith(key, _) => Some(Arc::from(key.clone())),
            KeyringChange::Update(name, _) | KeyringChange::Edit(name, ..) => keyring.key(name).cloned(),
            KeyringChange::Delete(name) => keyring.settings(name).and(keyring.key(name)).cloned(),
            _ => None,
        };
        keyring.apply(change, entry)?;
        if let Some(issuer) = issuer {
            keyring.bind_revocations(&[issuer], index);
        }

        if let Some(key) = affected {
            let settings = keyring.settings(&key.name).cloned().unwrap_or_default();
            if entry.old_rules().before_plan_references() {
                self.copy_key_limits(&key, &settings);
            } else {
                self.ledger.set_limits(self.referring_limits_with_key(&key, &settings));
                self.ledger.sweep(TENANT_CHANGE_SWEEP_ITEMS);
                self.configure_api_key_accounts(&key);
            }
        }
        Ok(index)
    }

    /// The overrides of all API keys.
    pub(crate) fn key_overrides(&self) -> Vec<KeyOverride> {
        let keys = self.keyring().keys_with_settings();
        keys.flat_map(|(key, settings)| self.overrides_of(key, settings)).collect()
    }

    pub(crate) fn overrides_of(&self, api_key: &ApiKey, settings: &KeySettings) -> Vec<KeyOverride> {
        let Some((secret, document)) = self.secret().zip(self.configuration()) else { return Vec::new() };
        let id = api_key.tenant.as_ref();
        let tenant = id.map_or_default(|id| self.tenants().effective(document, id));
        let quotas = document.quotas.iter().filter(|quota| quota.is_per_client());
        let overrides = quotas
            .map(|quota| (quota_key_of(api_key, quota, &secret), settings.limit_override(quota, tenant)));
        overrides.collect()
    }
}

/// The key under which a quota per client counts the requests of an API key.
pub(crate) fn quota_key_of(api_key: &ApiKey, quota: &Quota, secret: &[u8; 16]) -> Key {
    let values = KeyValues {
        tenant: api_key.tenant.as_ref().map(TenantId::as_str),
        client: Some(api_key.name.as_str()),
        ..KeyValues::default()
    };
    ClientOrigin::ApiKey.qualify(key(secret, quota, &values), quota)
}

impl EffectiveLimits {
    pub(crate) fn with_key_overrides(mut self, overrides: &[KeyOverride]) -> Self {
        for (key, limit) in overrides {
            self.set_tenant_limit((key.limit, key.value), limit.and_then(LimitValue::rate));
        }
        self
    }

    /// The bucket that replaces `key` in a quota per client, if the client is an API key with its own limit.
    /// To the ledger, that API key is a tenant.
    pub fn own_bucket(&self, key: Key) -> Option<Key> {
        self.tenant_limit(&(key.limit, key.value)).map(|_| Key { tenant: key.value, ..key })
    }
}
