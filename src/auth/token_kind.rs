//! Recognizes the kind of a token by the claims with which providers mark it. Pure.
//!
//! No standard claim does this. Keycloak uses `typ`; Amazon Cognito and Ory Hydra use `token_use`; some
//! introspection endpoints put the kind into `token_type`, where RFC 7662 expects a value such as `Bearer`.

use serde_json::{Map, Value};

/// What a token is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TokenKind {
    /// An access token, or a token without a mark.
    Access,
    /// An ID token: valid in a login session only.
    Id,
    /// A refresh or logout token: never a credential.
    Other,
}

impl TokenKind {
    /// The kind of a signed token.
    ///
    /// - `has_login`: whether the gateway logs users in at the issuer. Without a login, Cognito's ID tokens
    ///   count as access tokens: only they have an `aud`, and APIs behind Cognito are commonly called with
    ///   them.
    pub(super) fn of_jwt(claims: &Map<String, Value>, has_login: bool) -> Self {
        match (Self::marked(claims, "typ"), Self::marked(claims, "token_use")) {
            (Self::Access, Self::Id) if !has_login => Self::Access,
            (Self::Access, Self::Access) => match Self::marked(claims, "token_type") {
                Self::Id if !has_login => Self::Access,
                kind => kind,
            },
            (Self::Access, kind) | (kind, _) => kind,
        }
    }

    /// Whether an introspection response describes an access token.
    pub(super) fn is_introspected_access_token(claims: &Map<String, Value>) -> bool {
        let token_use = claims.get("token_use").and_then(Value::as_str);
        token_use.is_none_or(|it| matches!(it, "access_token" | "access"))
            && ["typ", "token_type"].iter().all(|claim| Self::marked(claims, claim) == Self::Access)
    }

    fn marked(claims: &Map<String, Value>, claim: &str) -> Self {
        let Some(mark) = claims.get(claim).and_then(Value::as_str) else { return Self::Access };
        // RFC 8693 writes them as URNs, such as `urn:ietf:params:oauth:token-type:refresh_token`.
        let mark = mark.rsplit(':').next().unwrap_or(mark).to_ascii_lowercase();
        match mark.trim_end_matches("token").trim_end_matches(['_', '-', ' ']) {
            "id" => Self::Id,
            "refresh" | "offline" | "logout" => Self::Other,
            _ => Self::Access,
        }
    }
}
