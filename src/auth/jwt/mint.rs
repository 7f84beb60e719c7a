//! Creates development tokens for `quorumgate token`, the demo and tests. HS256 only.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::EncodingKey;
use world::UnixMs;

use crate::secrets::{Secret, SecretError};

/// The contents of a token.
#[derive(Clone, Debug)]
pub struct Grant<'a> {
    /// `kid` header.
    pub kid: &'a str,
    /// `iss`.
    pub issuer: &'a str,
    /// `aud`.
    pub audience: &'a str,
    /// `tenant`.
    pub tenant: &'a str,
    /// `sub`.
    pub client: &'a str,
    /// `scope`, joined with spaces.
    pub scopes: &'a [&'a str],
    /// Other claims and their values. One value is written as a string, several as a list.
    pub claims: &'a BTreeMap<String, Vec<String>>,
    /// `exp − iat`; whole seconds.
    pub lifetime: Duration,
}

/// Creates a token that is valid from `now` on.
///
/// # Errors
/// If the secret is too short.
pub fn mint(secret: &[u8], grant: &Grant<'_>, now: UnixMs) -> Result<String, SecretError> {
    let secret = Secret::from_bytes(secret.to_vec())?;
    let header = serde_json::json!({ "alg": "HS256", "typ": "JWT", "kid": grant.kid });
    let iat = now.0 / 1000;
    let mut claims = serde_json::json!({
        "iss": grant.issuer,
        "aud": grant.audience,
        "sub": grant.client,
        "tenant": grant.tenant,
        "scope": grant.scopes.join(" "),
        "iat": iat,
        "exp": iat.saturating_add(grant.lifetime.as_secs()),
    });
    for (name, values) in grant.claims {
        claims[name] = match values.as_slice() {
            [value] => value.as_str().into(),
            several => several.into(),
        };
    }
    sign(&secret, &header.to_string(), &claims.to_string())
}

/// Signs any header and payload.
pub fn sign(secret: &Secret, header: &str, payload: &str) -> Result<String, SecretError> {
    let signed = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(payload));
    let key = EncodingKey::from_secret(secret.expose()).map_err(SecretError::Signing)?;
    let signature = jsonwebtoken::crypto::sign(signed.as_bytes(), &key, jsonwebtoken::Algorithm::HS256)
        .map_err(SecretError::Signing)?;
    Ok(format!("{signed}.{signature}"))
}
