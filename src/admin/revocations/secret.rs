//! Revokes an API key by its secret. Only the hash of the secret leaves this module. Pure.

use api::revocations::{RevokeRequest, RevokeResponse};
use api::{Matched, MatchedKind};
use auth::secret_scan;
use state::keyring::{Keyring, KeyringChange};
use state::view::View;
use world::UnixMs;

use super::InvalidRevocation;
use crate::keys;
use crate::rejection::AdminRejection;

/// The secret that the request revokes, also if it was sent as `token`.
pub(super) fn in_request<'r>(
    keyring: &Keyring,
    request: &'r RevokeRequest,
) -> Result<Option<&'r str>, InvalidRevocation> {
    let as_token = request.token.as_deref().and_then(|token| secret_scan::in_credential(keyring, token));
    // An issuer's token ID, such as `1001`, may equal a short imported secret by chance.
    let as_token =
        as_token.filter(|secret| request.issuer.is_none() || secret.len() >= secret_scan::IMPORTED_BYTES_MIN);
    let Some(secret) = request.secret.as_deref().or(as_token) else { return Ok(None) };

    let targets = [&request.tenant, &request.subject, &request.token, &request.secret];
    if targets.into_iter().flatten().count() > 1 {
        return Err(InvalidRevocation::SeveralTargets);
    }
    if request.issued_until.is_some() {
        return Err(InvalidRevocation::TimeWithToken);
    }
    if request.undo {
        return Err(InvalidRevocation::UndoOfSecret);
    }
    Ok(Some(secret))
}

pub(super) fn prepare(
    view: &View,
    secret: &str,
    now: UnixMs,
) -> Result<(KeyringChange, RevokeResponse), AdminRejection> {
    let (key, hash) = keys::by_secret(&view.keyring, secret)?;
    let name = &key.name;

    let mut response = RevokeResponse {
        at_ms: Some(now.0),
        matched: vec![Matched { kind: MatchedKind::Key, name: name.to_string() }],
        ..RevokeResponse::default()
    };
    if view.keyring.is_revoked(&hash) {
        response.unchanged = true;
        response.warnings.push(format!("This secret of API key {name} was already revoked."));
    } else if key.hash == hash {
        response.revoked_keys.push(name.to_string());
        response.revoked_key_count = 1;
    } else {
        response.warnings.push(format!(
            "This was the secret of API key {name} before its last rotation. The current secret is not \
             revoked."
        ));
    }
    Ok((KeyringChange::RevokeSecret(hash), response))
}

#[cfg(test)]
mod tests {
    use auth::api_key;
    use config::ids::{KeyName, NodeName};
    use state::State;
    use state::command::{Command, Member};
    use state::keyring::ApiKey;
    use state::secret::SecretKey;

    use super::*;

    #[test]
    fn the_response_names_the_key_of_the_secret() {
        let key = ApiKey {
            name: KeyName::parse("ci").expect("a name"),
            tenant: None,
            scopes: Vec::new(),
            created: UnixMs(1),
            expires: None,
            hash: api_key::hash("leaked"),
            replaced: None,
            last_used: None,
        };
        let founder = Member { name: NodeName::parse("n").expect("a name"), address: "n:1".to_owned() };
        let mut state = State::default();
        state.apply(1, 1, &Command::Bootstrap { cluster_id: 1, secret: SecretKey::new([7; 16]), founder });
        state.apply(2, 1, &Command::SetProtocol(state::PROTOCOL_MAX));
        state.apply(3, 1, &Command::Keyring(KeyringChange::Create(key)));
        let view = View { keyring: state.keyring().clone(), ..View::default() };

        let (_, response) = prepare(&view, "leaked", UnixMs(2)).expect("a key has this secret");

        assert_eq!(response.revoked_keys, ["ci"]);
    }
}
