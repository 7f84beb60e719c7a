//! What a revocation of tokens, or its removal, matches in the cluster. Pure.

use api::revocations::RevokeResponse;
use auth::api_key;
use config::gateway::GatewayConfiguration;
use config::ids::{KeyName, TenantId};
use state::keyring::{ApiKey, Keyring, KeyringChange, RevocationScope, RevocationTarget};
use world::UnixMs;

use super::{accepts_certificates, affected_services, is_credential};

const KEYS_NAMED_MAX: usize = 100;

/// `keyring` is that from before the change.
pub(super) fn of(
    keyring: &Keyring,
    document: &GatewayConfiguration,
    change: &KeyringChange,
) -> RevokeResponse {
    match change {
        KeyringChange::Revoke { revoked, issued_until, .. } => {
            of_revocation(keyring, document, revoked, *issued_until)
        }
        KeyringChange::Restore(revoked) => of_undo(keyring, revoked),
        _ => RevokeResponse::default(),
    }
}

fn of_revocation(
    keyring: &Keyring,
    document: &GatewayConfiguration,
    revoked: &RevocationTarget,
    issued_until: UnixMs,
) -> RevokeResponse {
    let covered = keys_of(keyring, revoked).filter(|key| !key.is_revoked() && key.created <= issued_until);
    let names: Vec<&KeyName> = covered.map(|key| &key.name).collect();

    let mut warnings = Vec::new();
    let mut missed = false;
    if let RevocationScope::Subject(id) | RevocationScope::Token(id) = &revoked.scope
        && KeyName::parse(id).is_ok_and(|name| keyring.key(&name).is_some())
    {
        // A request that names an issuer is meant for its tokens.
        missed = revoked.issuer.is_none();
        warnings.push(format!(
            "This does not revoke API key {id}. To stop that key, run `quorumgate key delete {id}`."
        ));
    }
    if let RevocationScope::Token(id) = &revoked.scope {
        warnings.extend(warn_of_secret(keyring, id.trim()));
    }

    if matches!(revoked.scope, RevocationScope::Subject(_))
        && document.issuers.is_empty()
        && !accepts_certificates(document)
    {
        missed = true;
        let warning =
            "This revocation has no effect, because no route accepts tokens or client certificates.";
        warnings.push(warning.to_owned());
    }

    RevokeResponse {
        blocked_issuers: affected_services(document, revoked),
        revoked_keys: names.iter().take(KEYS_NAMED_MAX).map(ToString::to_string).collect(),
        revoked_key_count: names.len(),
        missed,
        warnings,
        ..RevokeResponse::default()
    }
}

/// For a token ID that may have been meant as the secret of an API key.
fn warn_of_secret(keyring: &Keyring, id: &str) -> Option<String> {
    if let Some((key, _)) = keyring.find(&api_key::hash(id)) {
        let name = &key.name;
        return Some(format!(
            "This ID is also the secret of API key {name}, which was NOT revoked. If you meant that key, repeat \
             the request without an issuer."
        ));
    }
    let warning = "This begins like the secret of an API key, but no key has it, so NO key was revoked. Viewers \
                   can read the stored value. If it is a part of a secret, rotate that key.";
    api_key::has_prefix(id).then(|| warning.to_owned())
}

fn of_undo(keyring: &Keyring, revoked: &RevocationTarget) -> RevokeResponse {
    let unchanged = keyring.revoked_until(revoked).is_none();
    let mut warnings = Vec::new();
    if unchanged {
        warnings.push(
            "There was no such revocation. Use the same tenant, subject, token and issuer as when revoking. \
             /v1/revocations lists them all."
                .to_owned(),
        );
    } else if matches!(&revoked.scope, RevocationScope::Token(id) if is_credential(keyring, id)) {
        let warning = "The stored value has the form of a whole JWT or a secret, and had not revoked that \
                       credential. A token whose ID (`jti`) is this value is accepted again.";
        warnings.push(warning.to_owned());
    }

    let mut keys = keys_of(keyring, revoked).filter(|key| key.is_revoked());
    if let Some(ApiKey { name, .. }) = keys.next() {
        warnings.push(format!(
            "{} API key(s) of the tenant, such as {name}, stay revoked. Delete them and create new ones.",
            1 + keys.count()
        ));
    }
    RevokeResponse { unchanged, warnings, ..RevokeResponse::default() }
}

/// Only the revocation of a tenant for all issuers covers API keys.
fn keys_of<'k>(keyring: &'k Keyring, revoked: &'k RevocationTarget) -> impl Iterator<Item = &'k ApiKey> {
    let tenant: Option<&TenantId> = match revoked {
        RevocationTarget { issuer: None, scope: RevocationScope::Tenant(tenant) } => Some(tenant),
        _ => None,
    };
    let keys = tenant.into_iter().flat_map(move |tenant| keyring.keys_of(tenant));
    keys.map(|key| &**key)
}
