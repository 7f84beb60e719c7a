//! Replicated credentials: API keys, revocations, operators and the cookie key.
//!
//! They are not part of the gateway configuration. A change is one small log entry, and takes effect on a
//! node as soon as the node has applied it. Nothing here reads a clock: the proposing node puts the time into
//! the change.

mod api_keys;
mod by_tenant;
mod carry_over;
mod cookie_key;
mod deleted_keys;
mod key_edits;
mod key_settings;
mod key_table;
pub mod operators;
mod revocations;
pub(crate) mod revoked_issuers;
mod revoked_secrets;
#[cfg(test)]
pub(crate) mod tests;

use config::ids::{IssuerName, KeyName, TenantId};
use config::protocol::{Feature, ProtocolVersion};
use serde::{Deserialize, Serialize};
use world::UnixMs;

pub use self::api_keys::{ApiKey, KeyCapacity, KeyHash};
use self::cookie_key::CookieKey;
use self::deleted_keys::DeletedKeys;
pub use self::key_edits::KeyEdit;
use self::key_edits::PausedKeys;
use self::key_settings::SettingsTable;
pub(crate) use self::key_settings::capped_rate;
pub use self::key_settings::{KeyLimit, KeySettings, KeyUpdate};
use self::key_table::KeyTable;
use self::operators::{Operator, OperatorChange, OperatorName, Operators};
use self::revocations::Revocations;
pub use self::revocations::{Revocation, RevocationKind, RevocationScope, RevocationTarget, TokenFacts};
pub use self::revoked_issuers::{IssuerSource, RevokedIssuer};
pub use self::revoked_secrets::RevokedSecret;
use self::revoked_secrets::RevokedSecrets;
use super::{EntryContext, Parts, Record};
use crate::digest::Digester;
use crate::secret::SecretKey;
use crate::snapshot::{PART_MAX, PartV1, in_parts};

/// The settings of one key, and the scopes of one operator, can have several kilobytes.
const SETTINGS_PER_PART: usize = 64;

/// A change to the keyring. Applying it twice has the same effect as applying it once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyringChange {
    /// Creates an API key.
    Create(ApiKey),
    /// Gives an API key a new secret.
    Rotate {
        name: KeyName,
        /// Hash of the new secret.
        hash: KeyHash,
        /// End of the current secret's grace period.
        replaced_until: UnixMs,
        now: UnixMs,
        /// During a grace period, replaces the newest secret and keeps the one before. Without it, such a
        /// rotation is rejected.
        again: bool,
    },
    /// Deletes an API key, if it exists.
    Delete(KeyName),
    /// Records when API keys were last used.
    Used(Vec<(KeyName, UnixMs)>),
    /// Revokes tokens. Revoking a tenant without naming an issuer also revokes its API keys.
    Revoke {
        revoked: RevocationTarget,
        /// Covers tokens issued at or before this time, and tokens without `iat`.
        issued_until: UnixMs,
        /// When all covered tokens have expired, so that the revocation may be dropped.
        kept_until: UnixMs,
        now: UnixMs,
    },
    /// Removes a revocation. API keys stay revoked.
    Restore(RevocationTarget),
    /// Replaces the key that encrypts login session cookies.
    RotateCookieKey(SecretKey),
    /// Adds or removes an operator.
    Operator(OperatorChange),
    /// Creates an API key that is never valid without its limits and models.
    CreateWith(Box<ApiKey>, KeySettings),
    /// Changes the limits or models of an API key.
    Update(KeyName, KeyUpdate),
    /// Adds an operator with the role `provisioner`, and the scopes that it may give to API keys.
    AddProvisioner(Box<Operator>, Vec<String>),
    /// Creates all of these API keys or none. It skips those that exist with the same access.
    Import(Vec<ApiKey>),
    /// Changes the scopes, expiry or pause of an API key, together with its limits and models.
    Edit(KeyName, KeyEdit, KeyUpdate),
    /// Revokes the API key that has this secret. A secret from before the last rotation is revoked alone.
    RevokeSecret(KeyHash),
    /// Continues [`Self::Revoke`] for a tenant with more than [`Self::KEYS_MAX`] API keys. It skips a key that
    /// has another tenant, or was created after `cutoff`.
    RevokeKeys { tenant: TenantId, cutoff: UnixMs, names: Vec<KeyName> },
}

impl KeyringChange {
    /// The most API keys that one log entry revokes or marks as used, which keeps it short to apply.
    pub const KEYS_MAX: usize = 1_000;

    /// The tenant that this change names. `None` for an import, which can name many.
    pub fn tenant(&self) -> Option<&TenantId> {
        match self {
            Self::Create(key) => key.tenant.as_ref(),
            Self::CreateWith(key, _) => key.tenant.as_ref(),
            Self::RevokeKeys { tenant, .. } => Some(tenant),
            Self::Revoke { revoked, .. } | Self::Restore(revoked) => match &revoked.scope {
                RevocationScope::Tenant(tenant) => Some(tenant),
                RevocationScope::All | RevocationScope::Subject(_) | RevocationScope::Token(_) => None,
            },
            Self::Rotate { .. }
            | Self::Delete(_)
            | Self::Used(_)
            | Self::RotateCookieKey(_)
            | Self::Update(..)
            | Self::AddProvisioner(..)
            | Self::Import(_)
            | Self::Edit(..)
            | Self::RevokeSecret(_)
            | Self::Operator(_) => None,
        }
    }
}

/// Why a change was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyringError {
    #[error(
        "There is already another API key called {0}. Choose a different name, or give that key a new secret \
         with `quorumgate key rotate`."
    )]
    NameTaken(KeyName),
    #[error("This secret is already in use by API key {0}.")]
    KeyTaken(KeyName),
    #[error(
        "API key {0} is in the middle of a rotation, and a third secret would invalidate one that is in use. \
         Wait for the previous secret to expire, or replace the newest one with `--again`."
    )]
    Rotating(KeyName),
    #[error(
        "API key {0} has expired or was revoked, so it cannot be rotated. Extend an expired key with \
         `quorumgate key set {0} --valid-for DURATION`, or delete the key and create a new one."
    )]
    Expired(KeyName),
    #[error("API key {0} was revoked, which cannot be undone. Delete it and create a new one.")]
    Revoked(KeyName),
    #[error("There is no API key called {0}. List the keys with `quorumgate key list`.")]
    Unknown(KeyName),
    #[error(
        "The limit of {limit} API keys is reached. Delete unused ones with `quorumgate key delete`.",
        limit = .capacity.0
    )]
    KeysFull { capacity: KeyCapacity },
    #[error(
        "Tenant {tenant} has used up its share of the cluster's API keys, which is {held} of {limit}. Delete \
         unused ones with `quorumgate key delete`.",
        limit = .capacity.0
    )]
    KeyShareFull { tenant: TenantId, held: u64, capacity: KeyCapacity },
    #[error(
        "The limit of {} revocations is reached. Single tokens, subjects and tenants are counted separately, \
         so revoke more broadly, or remove a revocation with `quorumgate revoke --undo`.",
        Keyring::REVOCATIONS_MAX
    )]
    RevocationsFull,
    #[error("Nothing was revoked, because issuer \"{0}\" was renamed or removed meanwhile.")]
    UnknownIssuer(IssuerName),
    #[error("Operator {0} already exists. Remove it first with `quorumgate operator remove {0}`.")]
    OperatorExists(OperatorName),
    #[error("This credential is already in use by operator {0}.")]
    CredentialTaken(OperatorName),
    #[error(
        "The limit of {} operators is reached. Remove unused ones with `quorumgate operator remove`.",
        Keyring::OPERATORS_MAX
    )]
    OperatorsFull,
    #[error(
        "An API key can have at most {} limits and {} models.",
        KeySettings::LIMITS_MAX,
        KeySettings::MODELS_MAX
    )]
    TooManySettings,
}

/// All replicated credentials. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keyring {
    pub(crate) api_keys: KeyTable,
    settings: SettingsTable,
    paused: PausedKeys,
    revoked_secrets: RevokedSecrets,
    deleted: DeletedKeys,
    revocations: Revocations,
    pub(crate) operators: Operators,
    cookie_key: CookieKey,
    changed_at: u64,
}

impl Keyring {
    /// The log index of the last change that can affect requests, or 0 if there was none.
    pub fn changed_at(&self) -> u64 {
        self.changed_at
    }

    fn check_hash_is_unused(&self, hash: &KeyHash) -> Result<(), KeyringError> {
        if let Some((key, _)) = self.find(hash) {
            return Err(KeyringError::KeyTaken(key.name.clone()));
        }
        if let Some(operator) = self.operators.find(hash) {
            return Err(KeyringError::CredentialTaken(operator.name.clone()));
        }
        Ok(())
    }

    /// Deletes the API key or the operator that has this key name.
    fn delete(&mut self, name: &KeyName) {
        self.paused.set(name, false);
        self.set_settings(name, KeySettings::default());
        self.api_keys.remove(name);
        self.operators.remove(name);
    }
}

impl Record for Keyring {
    type Change = KeyringChange;
    /// The log index at which the change took effect.
    type Outcome = Result<u64, KeyringError>;

    fn apply(&mut self, change: &KeyringChange, entry: EntryContext) -> Result<u64, KeyringError> {
        let old_rules = entry.old_rules();
        match change {
            KeyringChange::Create(key) => match old_rules.operator_record_of(key) {
                Some(operator) => self.add_operator(&operator)?,
                None => self.create_key(key, old_rules)?,
            },
            KeyringChange::Rotate { name, hash, replaced_until, now, again } => {
                self.rotate_key(name, *hash, *replaced_until, *now, *again)?;
            }
            KeyringChange::Delete(name) => {
                if !old_rules.before_key_lifecycle() {
                    self.remember_revoked_secrets(name, entry.index);
                }
                if entry.protocol.supports(Feature::DeletedKeyTenants) {
                    self.remember_tenant(name, entry.index);
                }
                self.delete(name);
            }
            KeyringChange::Used(uses) => {
                uses.iter().for_each(|(name, at)| self.api_keys.record_use(name, *at));
                return Ok(entry.index);
            }
            KeyringChange::Revoke { revoked, issued_until, kept_until, now } => {
                self.revocations.add(revoked, (*issued_until, *kept_until), *now, old_rules)?;
                if let RevocationTarget { issuer: None, scope: RevocationScope::Tenant(tenant) } = revoked {
                    self.revoke_tenant(tenant, *issued_until, old_rules);
                }
            }
            KeyringChange::RevokeKeys { tenant, cutoff, names } => {
                names.iter().for_each(|name| self.api_keys.revoke(name, tenant, *cutoff));
            }
            KeyringChange::Restore(revoked) => self.revocations.remove(revoked),
            KeyringChange::RotateCookieKey(key) => self.cookie_key = CookieKey(Some(*key)),
            KeyringChange::Operator(change) => self.change_operators(change)?,
            KeyringChange::CreateWith(key, settings) => {
                self.create_key(key, old_rules)?;
                self.set_settings(&key.name, settings.clone());
            }
            KeyringChange::Update(name, update) => self.update_key(name, update)?,
            KeyringChange::Import(keys) => *self = self.with_created(keys, old_rules)?,
            KeyringChange::Edit(name, edit, update) => self.edit_key(name, edit, update)?,
            KeyringChange::RevokeSecret(hash) => self.revoke_secret(hash, entry.index),
            KeyringChange::AddProvisioner(operator, scopes) => {
                self.add_operator(operator)?;
                self.operators.set_scopes(&operator.name, scopes.clone());
            }
        }

        self.changed_at = entry.index;
        Ok(entry.index)
    }

    fn digest(&self, into: &mut Digester) {
        self.cookie_key.digest(into);
        into.number(self.changed_at);
        self.api_keys.digest(into);
        self.revocations.digest(into);
        self.operators.digest(into);
        into.unless_default(&self.settings.digest);
        into.unless_default(&self.paused.digest);
        self.revoked_secrets.digest(into);
        into.unless_default(&self.deleted.digest);
    }

    fn parts(&self) -> Parts<'_> {
        let at = self.changed_at;
        // Stores the index even if the keyring is empty again.
        let changed = (at > 0).then(|| PartV1::ApiKeys(at, Vec::new()));
        let keys = self.keys().map(|key| ApiKey::clone(key));
        let operators = self.operators.iter().map(|operator| Operator::clone(operator));
        let settings = self.keys_with_settings().map(|(key, it)| (key.name.clone(), it.clone()));
        let parts = changed
            .into_iter()
            .chain(in_parts(keys, PART_MAX).map(move |keys| PartV1::ApiKeys(at, keys)))
            .chain(self.revocations.parts(at))
            .chain(in_parts(operators, PART_MAX).map(PartV1::Operators))
            .chain(in_parts(self.operators.scopes(), SETTINGS_PER_PART).map(PartV1::OperatorScopes))
            .chain(in_parts(settings, SETTINGS_PER_PART).map(PartV1::KeySettings))
            .chain(in_parts(self.paused.names(), PART_MAX).map(PartV1::PausedKeys))
            .chain(in_parts(self.revoked_secrets.all(), PART_MAX).map(PartV1::RevokedSecrets))
            .chain(in_parts(self.deleted.all(), PART_MAX).map(PartV1::DeletedKeys))
            .chain(self.cookie_key().map(PartV1::CookieKey));
        Box::new(parts)
    }

    fn restore(&mut self, part: PartV1) -> Option<PartV1> {
        match part {
            PartV1::ApiKeys(at, keys) => {
                self.changed_at = at;
                keys.into_iter().for_each(|key| self.api_keys.insert(key));
            }
            PartV1::Revocations(at, revocations) => {
                self.changed_at = at;
                self.revocations.restore(revocations);
            }
            PartV1::IssuerRevocations(issuer, scopes) => self.revocations.restore_issuer(issuer, scopes),
            PartV1::Operators(all) => all.into_iter().for_each(|operator| self.operators.insert(operator)),
            PartV1::OperatorScopes(all) => {
                all.into_iter().for_each(|(name, scopes)| self.operators.set_scopes(&name, scopes));
            }
            PartV1::CookieKey(key) => self.cookie_key = CookieKey(Some(key)),
            PartV1::KeySettings(all) => all.into_iter().for_each(|(name, it)| self.set_settings(&name, it)),
            PartV1::PausedKeys(names) => names.iter().for_each(|name| self.paused.set(name, true)),
            PartV1::RevokedSecrets(all) => self.revoked_secrets.restore(all),
            PartV1::DeletedKeys(all) => {
                all.into_iter().for_each(|(name, tenant, index)| self.deleted.add(name, tenant, index));
            }
            other => return Some(other),
        }
        None
    }
}
