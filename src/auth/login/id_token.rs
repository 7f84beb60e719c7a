//! Validates ID tokens (OpenID Connect Core, sections 3.1.3.7 and 12.2). Pure.
//!
//! An issuer's `audiences`, `audience_claim`, `types` and `lifetime_max` describe its access tokens, and do
//! not apply here.

use serde_json::{Map, Value};
use world::UnixMs;

use super::Login;
use crate::jwt::token::Unverified;
use crate::{AuthError, Verifiers};

/// The claims of an ID token that is for the client of a login.
pub(super) struct IdToken(pub Map<String, Value>);

impl IdToken {
    /// Reads a token that has been validated before, or whose signature is checked next.
    ///
    /// # Errors
    /// [`AuthError::Invalid`] if `token` is for another client, or has no subject.
    pub fn parse(login: &Login, token: &str) -> Result<Self, AuthError> {
        let token = Self(claims(token)?);
        let client = login.client_id.as_str();
        let is_audience = match token.0.get("aud") {
            Some(Value::Array(audiences)) => {
                audiences.iter().any(|audience| audience.as_str() == Some(client))
            }
            _ => token.string("aud") == Some(client),
        };
        require(is_audience, "the ID token's aud does not contain the login's client_id")?;
        let is_authorized_party = !token.0.contains_key("azp") || token.string("azp") == Some(client);
        require(is_authorized_party, "the ID token's azp is not the login's client_id")?;
        require(token.string("sub").is_some_and(|sub| !sub.is_empty()), "the ID token has no sub")?;
        Ok(token)
    }

    /// Validates a token that the provider has returned at time `now`.
    ///
    /// # Errors
    /// If its issuer, signature, lifetime, audience or subject is invalid.
    pub fn validate(
        verifiers: &Verifiers,
        login: &Login,
        token: &str,
        now: UnixMs,
    ) -> Result<Self, AuthError> {
        let parsed = Self::parse(login, token)?;
        verifiers.verify_id_token(&login.id.issuer, token, now)?;
        Ok(parsed)
    }

    /// # Errors
    /// [`AuthError::Invalid`] if the token was issued for another authorization request.
    pub fn check_nonce(&self, nonce: &str) -> Result<(), AuthError> {
        require(self.string("nonce") == Some(nonce), "the ID token's nonce is not that of this login")
    }

    /// # Errors
    /// [`AuthError::Invalid`] if the token is for another user than the one that it replaces.
    pub fn check_renews(&self, previous: &Self) -> Result<(), AuthError> {
        let is_same = ["iss", "sub"].iter().all(|claim| self.string(claim) == previous.string(claim));
        require(is_same, "the renewed ID token has another iss or sub")
    }

    pub fn is_from_cognito(&self) -> bool {
        self.0.contains_key("cognito:username")
    }

    fn string(&self, claim: &str) -> Option<&str> {
        self.0.get(claim)?.as_str()
    }
}

/// The claims of a JWT, without any verification.
pub(super) fn claims(token: &str) -> Result<Map<String, Value>, AuthError> {
    let claims = Unverified::parse(token).and_then(|token| token.claims());
    claims.map_err(|why| AuthError::Invalid { reason: why.0 })
}

fn require(holds: bool, reason: &'static str) -> Result<(), AuthError> {
    if holds { Ok(()) } else { Err(AuthError::Invalid { reason }) }
}
