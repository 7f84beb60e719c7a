//! The identity of a caller, as every cache and replay keys it. Pure.
//!
//! Two requests have the same caller if they agree in authentication method, issuer, subject, tenant, client,
//! forward-auth result and host. A caller stays the same when its token is renewed or its API key is rotated.

use aws_lc_rs::digest::{Context, SHA256};
use http::{HeaderName, HeaderValue};
use serde_json::{Map, Value};

use super::Identity;

/// Claims that differ between two tokens of one caller.
const PER_TOKEN_CLAIMS: [&str; 19] = [
    "aio",
    "at_hash",
    "auth_time",
    "c_hash",
    "cnf",
    "event_id",
    "exp",
    "expires_at",
    "expires_in",
    "iat",
    "jti",
    "nbf",
    "nonce",
    "origin_jti",
    "rh",
    "scope",
    "session_state",
    "sid",
    "uti",
];

/// Claims by which providers name the holder of a token that has no `sub`.
const HOLDER_CLAIMS: [&str; 5] = ["appid", "azp", "cid", "client_id", "username"];

/// A SHA-256 digest of everything that distinguishes one caller from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallerId {
    digest: [u8; 32],
    is_anonymous: bool,
}

impl CallerId {
    /// - `identity`: the verified credential. `None` on a public route.
    /// - `forward_auth`: the headers that are copied from the response of the forward-auth service.
    /// - `host`: normalized, without a port.
    pub fn new<'h>(
        identity: Option<&Identity>,
        forward_auth: impl IntoIterator<Item = (&'h HeaderName, &'h HeaderValue)>,
        host: &str,
    ) -> Self {
        let token = identity.and_then(|identity| identity.token.as_deref());
        let method = match identity {
            None => "none",
            Some(_) if token.is_some() => "token",
            Some(identity) if identity.key.is_some() => "api-key",
            Some(identity) if identity.is_basic_user => "basic-auth",
            Some(_) => "certificate",
        };

        let names = [
            Some(method),
            token.map(|token| token.issuer.as_str()),
            token.and_then(|token| token.subject.as_deref()),
            identity.and_then(|identity| identity.tenant.as_ref()).map(|tenant| tenant.as_str()),
            identity.and_then(|identity| identity.client.as_deref()),
            Some(host),
        ];
        let mut parts: Vec<&[u8]> = names.iter().map(|name| name.unwrap_or_default().as_bytes()).collect();
        let pseudonym = identity.and_then(|identity| identity.pseudonym.as_deref());
        parts.push(pseudonym.map_or(&[], |pseudonym| &pseudonym[..]));

        let mut is_anonymous = identity.is_none();
        for (name, value) in forward_auth {
            is_anonymous &= value.is_empty();
            parts.extend([name.as_str().as_bytes(), value.as_bytes()]);
        }

        Self { digest: hash(&parts), is_anonymous }
    }

    /// Whether neither a verified credential nor a forward-auth result names the caller. All anonymous
    /// callers of a host have the same id, so a cache has to separate them by something else.
    pub fn is_anonymous(&self) -> bool {
        self.is_anonymous
    }

    /// For the key of a cache.
    pub fn as_bytes(&self) -> &[u8] {
        &self.digest
    }
}

/// Stands in for the subject of a token without `sub`.
///
/// If the claims name the token's holder, it is derived from those that survive a renewal. Otherwise nothing
/// shows that two tokens have the same holder, and each token is a caller of its own.
///
/// - `has_client`: whether the token has the issuer's client claim.
pub(super) fn pseudonym(claims: &Map<String, Value>, has_client: bool, token: &str) -> [u8; 32] {
    let is_named = |name: &&str| claims.get(*name).and_then(Value::as_str).is_some_and(|it| !it.is_empty());
    if !has_client && !HOLDER_CLAIMS.iter().any(is_named) {
        return hash(&[token.as_bytes()]);
    }
    let stable = claims.iter().filter(|(name, _)| !PER_TOKEN_CLAIMS.contains(&name.as_str()));
    let mut stable: Vec<(&String, String)> = stable.map(|(name, value)| (name, value.to_string())).collect();
    stable.sort_unstable();
    let parts: Vec<&[u8]> =
        stable.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]).collect();
    hash(&parts)
}

/// SHA-256 of length-prefixed parts. Stored idempotency records depend on this encoding.
pub fn hash(parts: &[&[u8]]) -> [u8; 32] {
    let mut hash = Context::new(&SHA256);
    for part in parts {
        hash.update(&(part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    let mut bytes = [0; 32];
    bytes.copy_from_slice(hash.finish().as_ref());
    bytes
}

#[cfg(test)]
mod tests {
    use config::ids::IssuerName;
    use serde_json::json;
    use state::keyring::KeyHash;

    use super::*;
    use crate::testing::{NOW, claims, issuer, token, verifiers};

    /// The identity of a signed token with these changes to its claims; `null` removes a claim.
    fn bearer(changes: Value) -> Identity {
        let mut claims = claims();
        let members = claims.as_object_mut().expect("an object");
        members.extend(changes.as_object().cloned().expect("an object"));
        members.retain(|_, value| !value.is_null());
        Identity::clone(&verifiers(issuer()).verify(&token(&claims), NOW).expect("a valid token").identity)
    }

    fn id(identity: &Identity) -> CallerId {
        CallerId::new(Some(identity), [], "api.test")
    }

    #[test]
    fn every_part_of_the_identity_separates_callers() {
        // given callers that differ in one part each
        let user = bearer(json!({"sub": "ann"}));
        let mut of_other_issuer = user.clone();
        of_other_issuer.token.as_mut().expect("a token").issuer = IssuerName::parse("other").expect("a name");
        let certificate =
            Identity { tenant: user.tenant.clone(), client: Some("ann".into()), ..Identity::default() };
        let api_key = Identity { key: Some(KeyHash([1; 32])), ..certificate.clone() };
        let header = HeaderName::from_static("x-user");
        let authorized = |user| CallerId::new(None, [(&header, &HeaderValue::from_static(user))], "api.test");

        // when their IDs are derived
        let ids = [
            id(&user),
            id(&of_other_issuer),
            id(&bearer(json!({"sub": "bob"}))),
            id(&bearer(json!({"sub": "ann", "tenant": "other"}))),
            id(&certificate),
            id(&api_key),
            CallerId::new(Some(&user), [], "other.test"),
            authorized("ann"),
            authorized("bob"),
            CallerId::new(None, [], "api.test"),
        ];

        // then all differ, and only the last is anonymous
        for (index, id) in ids.iter().enumerate() {
            assert!(!ids[..index].contains(id), "caller {index} equals an earlier one");
            assert_eq!(id.is_anonymous(), index == ids.len() - 1);
        }
        assert!(authorized("").is_anonymous());
    }

    #[test]
    fn a_renewed_token_has_the_same_caller() {
        for mut holder in [json!({"sub": "ann"}), json!({"sub": null, "client_id": "billing"})] {
            let first = id(&bearer(holder.clone()));
            holder["jti"] = json!("second");
            holder["exp"] = json!(NOW.0 / 1000 + 900);
            assert_eq!(id(&bearer(holder)), first);
        }
    }

    #[test]
    fn tokens_without_a_subject_are_separated_by_their_other_claims_or_by_the_token() {
        for [first, second] in [
            [json!({"sub": null, "client_id": "a"}), json!({"sub": null, "client_id": "b"})],
            [json!({"sub": null, "azp": "a", "email": "x"}), json!({"sub": null, "azp": "a", "email": "y"})],
            [json!({"sub": null, "jti": "1"}), json!({"sub": null, "jti": "2"})],
        ] {
            assert_ne!(id(&bearer(first.clone())), id(&bearer(second)), "{first}");
        }
    }
}
