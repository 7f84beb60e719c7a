//! Login sessions. Pure.
//!
//! The ID token says who the user is. The access token and the granted scopes say what the user may do.
//! Tokens are validated when the provider issues them; after that, the cookie's encryption vouches for them.

use std::sync::Arc;

use config::access::SessionToken;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use world::UnixMs;

use super::id_token::{IdToken, claims};
use super::{Login, LoginError, TokenResponse};
use crate::{AuthError, Authenticator, CredentialRule, Identity, Verifiers};

/// The lifetime of a renewed session for which the provider states none.
const DEFAULT_LIFETIME_MS: u64 = 5 * 60_000;
/// A session is renewed this long before its access token expires, so that the token is still valid at the
/// upstream. At most a tenth of the lifetime.
const RENEWAL_MARGIN_MS: u64 = 10_000;
/// Claims that an access token does not override: they identify the user and the login, or bind the access
/// token alone.
const ID_TOKEN_CLAIMS: [&str; 8] = ["iss", "sub", "aud", "exp", "nbf", "iat", "jti", "cnf"];

/// A logged-in user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    #[serde(rename = "token")]
    id_token: String,
    /// `None`: the provider issued none, so the user must log in again when the session expires.
    #[serde(rename = "renewal")]
    refresh_token: Option<String>,
    /// `None`: an older release has written the session.
    grant: Option<Grant>,
}

/// The result of the latest token request.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Grant {
    access_token: Option<String>,
    /// Whether the access token is a JWT that the issuer's settings accept. Otherwise it is opaque to the
    /// gateway.
    has_claims: bool,
    /// Space-separated.
    scopes: String,
    /// `None`: the session expires with its ID token.
    expires: Option<UnixMs>,
    /// Whether the ID token is from an earlier response, so that its expiry no longer applies.
    outlives_id_token: bool,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Session(..)")
    }
}

impl Grant {
    /// - `scopes`: apply if the response lists none (RFC 6749 section 5.1).
    fn new(verifiers: &Verifiers, login: &Login, response: &TokenResponse, scopes: &str) -> Self {
        let now = response.received_at;
        let is_accepted = |token: &&str| match verifiers.verify(token, now) {
            Ok(verified) => {
                let Identity { token, is_id_token, .. } = &*verified.identity;
                !is_id_token && token.as_ref().is_some_and(|token| token.issuer == login.id.issuer)
            }
            Err(error) => {
                tracing::debug!(login = %login.id, %error, "treating the session's access token as opaque");
                false
            }
        };
        let verified_claims =
            response.access_token.as_deref().filter(is_accepted).and_then(|token| claims(token).ok());

        // The shorter of the two stated lifetimes applies.
        let exp = verified_claims.as_ref().and_then(|claims| claims.get("exp").and_then(Value::as_u64));
        let lifetimes_ms = [
            response.expires_in_s.map(|seconds| seconds.saturating_mul(1_000)),
            exp.map(|exp| exp.saturating_mul(1_000).saturating_sub(now.0)),
        ];
        let outlives_id_token = response.id_token.is_none();
        let lifetime_ms = lifetimes_ms.into_iter().flatten().filter(|ms| *ms > 0).min();
        let lifetime_ms = lifetime_ms.or(outlives_id_token.then_some(DEFAULT_LIFETIME_MS));

        Self {
            access_token: response.access_token.clone(),
            has_claims: verified_claims.is_some(),
            scopes: response.scopes.as_deref().unwrap_or(scopes).to_owned(),
            expires: lifetime_ms.map(|ms| UnixMs(now.0.saturating_add(ms - RENEWAL_MARGIN_MS.min(ms / 10)))),
            outlives_id_token,
        }
    }
}

impl Session {
    /// The session for the response to an authorization code.
    ///
    /// # Errors
    /// If the response has no valid ID token with this nonce.
    pub fn begin(
        verifiers: &Verifiers,
        login: &Login,
        response: &TokenResponse,
        nonce: &str,
    ) -> Result<Self, AuthError> {
        let id_token = response.id_token.clone().ok_or(LoginError::InvalidResponse)?;
        IdToken::validate(verifiers, login, &id_token, response.received_at)?.check_nonce(nonce)?;
        let grant = Grant::new(verifiers, login, response, &login.scopes);
        Ok(Self { id_token, refresh_token: response.refresh_token.clone(), grant: Some(grant) })
    }

    /// The session after a refresh. The response need not contain an ID token or a refresh token.
    ///
    /// # Errors
    /// If it has an ID token that is invalid, or for another user.
    pub fn renewed(
        &self,
        verifiers: &Verifiers,
        login: &Login,
        response: &TokenResponse,
    ) -> Result<Self, AuthError> {
        if let Some(id_token) = &response.id_token {
            let previous = IdToken::parse(login, &self.id_token)?;
            IdToken::validate(verifiers, login, id_token, response.received_at)?.check_renews(&previous)?;
        }
        Ok(Self {
            id_token: response.id_token.as_ref().unwrap_or(&self.id_token).clone(),
            refresh_token: response.refresh_token.clone().or_else(|| self.refresh_token.clone()),
            grant: Some(Grant::new(verifiers, login, response, self.scopes())),
        })
    }

    /// The token that an upstream receives.
    pub fn token(&self, kind: SessionToken) -> Option<&str> {
        match kind {
            SessionToken::IdToken => Some(&self.id_token),
            SessionToken::AccessToken => self.grant.as_ref()?.access_token.as_deref(),
        }
    }

    pub(super) fn id_token(&self) -> &str {
        &self.id_token
    }

    pub(super) fn refresh_token(&self) -> Option<&str> {
        self.refresh_token.as_deref()
    }

    /// Drops an access token that authorization does not depend on. Returns whether there was one.
    pub(super) fn drop_opaque_access_token(&mut self) -> bool {
        self.grant.as_mut().is_some_and(|grant| !grant.has_claims && grant.access_token.take().is_some())
    }

    fn scopes(&self) -> &str {
        self.grant.as_ref().map_or("", |grant| &grant.scopes)
    }

    /// The user's identity, and whether the session has expired.
    ///
    /// # Errors
    /// If the session belongs to another issuer or client.
    pub fn identity(
        &self,
        verifiers: &Verifiers,
        login: &Login,
        now: UnixMs,
    ) -> Result<(Identity, bool), AuthError> {
        let IdToken(mut all) = IdToken::parse(login, &self.id_token)?;
        let grant = self.grant.as_ref();
        if let Some(token) = grant.filter(|it| it.has_claims).and_then(|it| it.access_token.as_deref()) {
            all.extend(
                claims(token)?.into_iter().filter(|(name, _)| !ID_TOKEN_CLAIMS.contains(&name.as_str())),
            );
        }
        let (identity, id_token_expires) =
            verifiers.session_identity(&login.id.issuer, &all, self.scopes())?;
        let is_expired = grant.and_then(|it| it.expires).is_some_and(|expires| now >= expires)
            || (now >= id_token_expires && !grant.is_some_and(|it| it.outlives_id_token));
        Ok((identity, is_expired))
    }
}

impl Authenticator {
    /// Authenticates and authorizes a request by its session.
    ///
    /// - `forwarded`: the token that the upstream may receive.
    ///
    /// # Errors
    /// [`AuthError::Expired`] only if the session belongs to `login` and is not revoked, so that it may be
    /// renewed.
    pub fn authenticate_session(
        &self,
        rule: &CredentialRule,
        login: &Login,
        session: &Session,
        forwarded: SessionToken,
        now: UnixMs,
    ) -> Result<Arc<Identity>, AuthError> {
        let (identity, is_expired) = session.identity(&rule.verifiers, login, now)?;
        if !self.is_still_valid(&identity, now) {
            return Err(AuthError::Revoked);
        }
        let lacks_token = session.token(forwarded).is_none();
        if is_expired || (lacks_token && session.grant.is_none()) {
            return Err(AuthError::Expired);
        }
        rule.allows(&identity)?;
        if lacks_token {
            return Err(LoginError::NoAccessToken.into());
        }
        Ok(Arc::new(identity))
    }
}
