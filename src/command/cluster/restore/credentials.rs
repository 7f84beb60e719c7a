//! Describes how the credentials of two states differ.

use std::collections::{BTreeMap, BTreeSet};

use auth::secret_scan;
use state::keyring::{Keyring, Revocation, RevocationScope};

/// The changes of the API keys and operators of `before`, and of the cookie key.
pub fn changes(before: &Keyring, after: &Keyring) -> Vec<String> {
    let mut lines = Vec::new();

    for key in before.keys() {
        if after.key(&key.name).is_some() && before.settings(&key.name) != after.settings(&key.name) {
            lines.push(format!("API key {} was given other limits or models", key.name));
        }

        let change = match after.key(&key.name) {
            None => "deleted",
            Some(now) if now.is_revoked() && !key.is_revoked() && now.created == key.created => "revoked",
            Some(now) if now.hash != key.hash => "rotated or replaced",
            Some(now) if now.replaced != key.replaced => "changed: its previous secret was revoked",
            Some(_) if after.is_paused(&key.name) && !before.is_paused(&key.name) => "paused",
            Some(now) if now.scopes != key.scopes || now.expires != key.expires => {
                "given other scopes or another expiry"
            }
            Some(_) if before.is_paused(&key.name) && !after.is_paused(&key.name) => "resumed",
            Some(_) => continue,
        };
        lines.push(format!("API key {} was {change}", key.name));
    }

    for operator in before.operators() {
        let change = match after.operator(&operator.name) {
            None => "removed",
            Some(now) if now != operator => "replaced",
            Some(_) => continue,
        };
        lines.push(format!("operator {} was {change}", operator.name.as_str()));
    }

    if before.cookie_key() != after.cookie_key() {
        lines.push("the cookie key was rotated".to_owned());
    }
    lines
}

/// The revocations that are new or extended in `after`.
///
/// - `later`: has the secrets that must not be shown.
pub fn revocations(before: &Keyring, after: &Keyring, later: &Keyring) -> BTreeSet<String> {
    let mut known = BTreeMap::new();
    for Revocation { issuer, scope, issued_until, .. } in before.revocations() {
        let until = known.entry((issuer, scope)).or_insert(issued_until);
        *until = issued_until.max(*until);
    }

    let added = after.revocations().filter(|it| known.get(&(it.issuer, it.scope)) < Some(&it.issued_until));
    added.map(|it| secret_scan::redact(later, &describe(it))).collect()
}

fn describe(revocation: Revocation<'_>) -> String {
    let tokens = match revocation.scope {
        RevocationScope::All => "all tokens".to_owned(),
        RevocationScope::Tenant(tenant) => format!("tokens of tenant {tenant}"),
        RevocationScope::Subject(subject) => format!("tokens of subject {subject:?}"),
        RevocationScope::Token(id) => format!("tokens with the ID {id:?}"),
    };
    let issuer = revocation.issuer.map_or_default(|issuer| format!(" from issuer {issuer}"));
    format!("{tokens}{issuer} were revoked")
}
