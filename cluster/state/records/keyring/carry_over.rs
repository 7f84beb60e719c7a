//! Applies to the keyring of a backup what a later keyring has stopped.
//!
//! A credential of the backup gets its latest secret, so that its holder is not locked out. It never gets more
//! access than it has in the backup.

use std::sync::Arc;

use config::ids::KeyName;

use super::cookie_key::CookieKey;
use super::operators::Operator;
use super::{ApiKey, Keyring};

impl Keyring {
    /// The API keys that `later` no longer has.
    pub(crate) fn deleted_in(&self, later: &Self) -> Vec<KeyName> {
        let deleted = self.keys().filter(|key| self.successor_of(key, later).is_none());
        deleted.map(|key| key.name.clone()).collect()
    }

    /// The key of the same tenant in `later` that has this key's name, or else its secret. No two keys have
    /// the same successor, and a revoked key has none but itself.
    fn successor_of<'l>(&self, key: &ApiKey, later: &'l Self) -> Option<&'l Arc<ApiKey>> {
        let renamed = || {
            let (found, _) = later.find(&key.hash)?;
            (found.hash == key.hash && self.key(&found.name).is_none()).then_some(found)
        };
        let successor = later.key(&key.name).or_else(renamed)?;
        (successor.tenant == key.tenant && (successor.is_revoked() || !key.is_revoked())).then_some(successor)
    }

    /// Must follow the deletion of [`Self::deleted_in`].
    ///
    /// - `backup`: this keyring before anything was carried over. A secret that `later` still has from there
    ///   does not replace one that another later keyring has provided.
    /// - `binds_revocations`: whether the protocol can store the source of an issuer.
    pub(crate) fn carry_over(&mut self, later: &Self, backup: &Self, index: u64, binds_revocations: bool) {
        self.carry_over_keys(later, backup);
        self.carry_over_operators(later, backup);
        self.carry_over_revoked_secrets(later, index);

        self.revocations.merge(&later.revocations);
        if !binds_revocations {
            self.revocations.unbind();
        }
        if later.cookie_key() != backup.cookie_key() {
            self.cookie_key = CookieKey(later.cookie_key().or(self.cookie_key()));
        }
        self.changed_at = index;
    }

    fn carry_over_keys(&mut self, later: &Self, backup: &Self) {
        let before = self.clone();
        let mut changed = Vec::new();
        for key in before.keys() {
            let Some(successor) = before.successor_of(key, later) else { continue };
            if later.is_paused(&successor.name) {
                self.paused.set(&key.name, true);
            }

            let has_new_secret = backup
                .key(&key.name)
                .is_none_or(|old| old.hash != successor.hash || old.replaced != successor.replaced);
            let mut restricted = restricted(key, successor);
            if has_new_secret {
                restricted.hash = successor.hash;
                restricted.replaced = successor.replaced;
            }
            if restricted != **key {
                changed.push(restricted);
            }
        }

        // A secret may have moved from one of these keys to another.
        changed.iter().for_each(|key| self.api_keys.remove(&key.name));
        changed.into_iter().for_each(|key| self.api_keys.insert(key));
    }

    fn carry_over_operators(&mut self, later: &Self, backup: &Self) {
        let mut replacements = Vec::new();
        for operator in self.operators() {
            let name = &operator.name;
            let successor = later.operator(name);
            let scopes = later.allowed_scopes(name);
            let has_no_new_scope = scopes.iter().all(|scope| self.allowed_scopes(name).contains(scope));
            if successor == backup.operator(name) && scopes == backup.allowed_scopes(name) {
                continue;
            }

            self.operators.remove(&name.0);
            if let Some(successor) = successor.filter(|it| has_no_new_scope && is_within(it, &operator)) {
                replacements.push((successor, scopes));
            }
        }

        for (operator, scopes) in replacements {
            self.operators.insert(Operator::clone(&operator));
            if !scopes.is_empty() {
                self.operators.set_scopes(&operator.name, scopes.to_vec());
            }
        }
    }
}

/// `key` with only the access that its `successor` has too.
fn restricted(key: &ApiKey, successor: &ApiKey) -> ApiKey {
    ApiKey {
        scopes: key.scopes.iter().filter(|scope| successor.scopes.contains(scope)).cloned().collect(),
        expires: key.expires.into_iter().chain(successor.expires).min(),
        ..key.clone()
    }
}

/// Whether the role and the team of `operator` allow nothing that those of `bound` do not.
fn is_within(operator: &Operator, bound: &Operator) -> bool {
    operator.role <= bound.role && (bound.team.is_none() || operator.team == bound.team)
}
