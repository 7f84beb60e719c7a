//! JWT validation: one strict policy per issuer. Pure; the time is an argument.
//!
//! The signature library's own claim checks are disabled, because they accept tokens without `iss` or `aud`,
//! with `nbf` in the future, with any `typ`, and with 60 s of leeway. This module checks all of these
//! instead.

use std::sync::Arc;
use std::time::Duration;

use config::identity::{Introspection, Issuer};
use config::ids::TenantId;
use serde_json::Value;
use state::keyring::{IssuerSource, TokenFacts};
use world::UnixMs;

use super::claims::{Claims, bound_thumbprint, date, find, identifier, scopes, values};
use super::iss;
use super::key_set::{KeyMismatch, KeySet};
use super::token::{Unverified, looks_like_jwt, unverified_iss};
use crate::error::AuthError;
use crate::identity::{Identity, IntrospectionLifetime, Validity, Verified};
use crate::login::Login;
use crate::secrets::Secret;
use crate::token_kind::TokenKind;
use crate::{api_key, caller_id};

/// The `typ` headers that an issuer without `types` accepts: those of RFC 7519, RFC 9068 and RFC 7515.
const DEFAULT_TYPES: [&str; 3] = ["JWT", "at+jwt", "JOSE"];

/// One issuer.
#[derive(Debug)]
pub(super) struct Policy {
    pub(super) issuer: Issuer,
    pub(super) source: IssuerSource,
    pub(super) leeway_ms: u64,
    pub(super) keys: KeySet,
    pub(super) tenant_claim: Arc<str>,
    pub(super) client_claim: Arc<str>,
    pub(super) provider: Option<Arc<IntrospectionEndpoint>>,
    /// The login clients that this node can use, the default one first.
    pub(super) logins: Vec<Arc<Login>>,
}

/// An issuer's introspection endpoint.
#[derive(Debug)]
pub struct IntrospectionEndpoint {
    pub introspection: Introspection,
    /// The client secret.
    pub secret: Secret,
    /// The CA file for the provider's certificate.
    pub ca: Option<String>,
}

fn invalid(reason: &'static str) -> AuthError {
    AuthError::Invalid { reason }
}

impl Policy {
    /// Whether a credential goes to this issuer's introspection endpoint: an opaque token, or one of its own
    /// JWTs if it has no keys. The algorithm and type of such a JWT are for the provider to check.
    pub(super) fn introspects(&self, token: &str) -> bool {
        if !looks_like_jwt(token) {
            return !api_key::has_prefix(token);
        }
        let has_keys = !self.issuer.keys.is_empty() || self.issuer.has_published_keys();
        !has_keys && unverified_iss(token).is_some_and(|iss| iss::fits(&self.issuer, &iss))
    }

    /// Validates a bearer token, except that the caller checks the returned times.
    pub(super) fn verify(
        &self,
        token: &Unverified<'_>,
        claims: &Claims,
        kept: &[Box<str>],
        now: UnixMs,
    ) -> Result<Verified, AuthError> {
        if !self.accepts_type(token.header.typ.as_deref()) {
            return Err(AuthError::Unsupported { reason: "the token's type (typ) is not accepted" });
        }

        let signature_check = self.check_signature(token, claims);
        if signature_check == Err(AuthError::UnknownKey) {
            // An expired token, or one for another audience, must not trigger a JWKS refresh.
            self.check_audience(find(claims, &self.issuer.audience_claim))?;
            self.times(claims)?.check(now)?;
        }
        signature_check?;

        self.check_audience(find(claims, &self.issuer.audience_claim))?;
        if claims.get("sub").is_some_and(|sub| sub.as_str().is_none_or(str::is_empty)) {
            return Err(invalid("sub is empty or not a string"));
        }
        let times = self.times(claims)?;

        let kind = TokenKind::of_jwt(claims, self.issuer.login.is_some());
        if kind == TokenKind::Other {
            return Err(AuthError::Unsupported {
                reason: "a refresh token or a logout token is not an access token",
            });
        }

        let identity =
            Identity { is_id_token: kind == TokenKind::Id, ..self.identity(token.signed, claims, kept)? };
        Ok(Verified { identity: Arc::new(identity), times, introspected: None })
    }

    /// Checks the issuer, signature and lifetime of an ID token. The settings for access tokens do not apply.
    pub(super) fn verify_id_token(
        &self,
        token: &Unverified<'_>,
        claims: &Claims,
        now: UnixMs,
    ) -> Result<(), AuthError> {
        if token.header.typ.as_deref().is_some_and(|typ| bare_type(typ).eq_ignore_ascii_case("at+jwt")) {
            return Err(invalid("the ID token has the type of an access token"));
        }
        self.id_token_times(claims)?.check(now)?;
        self.check_signature(token, claims)
    }

    /// The identity in a login session's claims, and when its ID token expires.
    ///
    /// - `granted`: the space-separated scopes that apply if the claims have none.
    pub(super) fn session_identity(
        &self,
        claims: &Claims,
        granted: &str,
        kept: &[Box<str>],
    ) -> Result<(Identity, UnixMs), AuthError> {
        iss::check(&self.issuer, claims)?;
        let mut identity = self.identity("", claims, kept)?;
        // Any other claim holds roles or permissions, which a user does not get by requesting a scope.
        let names_scopes = matches!(self.issuer.scope_claim.as_str(), "scope" | "scp");
        if names_scopes && find(claims, &self.issuer.scope_claim).is_none() {
            identity.scopes = scopes(Some(&Value::from(granted)))?;
        }
        Ok((identity, self.id_token_times(claims)?.until))
    }

    fn id_token_times(&self, claims: &Claims) -> Result<Validity, AuthError> {
        let exp = date(claims, "exp", f64::floor)?.ok_or(invalid("exp is missing"))?;
        Ok(Validity { until: UnixMs(exp.saturating_add(self.leeway_ms)), ..self.times_without_exp(claims)? })
    }

    /// Checks that this issuer has signed the token: its `iss`, key, algorithm and signature.
    fn check_signature(&self, token: &Unverified<'_>, claims: &Claims) -> Result<(), AuthError> {
        iss::check(&self.issuer, claims)?;
        let verified =
            self.keys.verify(token, |key_issuer| iss::allows_key(&self.issuer, claims, key_issuer));
        verified.map_err(|mismatch| match mismatch {
            KeyMismatch::UnknownKey if self.issuer.has_published_keys() => AuthError::UnknownKey,
            KeyMismatch::UnknownKey => invalid("the issuer has no key with this kid"),
            KeyMismatch::Algorithm => AuthError::Unsupported {
                reason: "the token's algorithm (alg) is not accepted for the issuer's key",
            },
            KeyMismatch::Signature => invalid("the signature does not match"),
            KeyMismatch::Unusable => AuthError::Unusable { what: "the token's signing key" },
        })
    }

    /// An introspection response has the claims of a token, but all except `active` are optional (RFC 7662
    /// section 2.2).
    pub(super) fn validate_introspection(
        &self,
        token: &str,
        claims: &Claims,
        kept: &[Box<str>],
        now: UnixMs,
    ) -> Result<Verified, AuthError> {
        if claims.get("active") != Some(&Value::Bool(true)) {
            return Err(invalid("introspection reports that the token is not active"));
        }
        if !TokenKind::is_introspected_access_token(claims) {
            return Err(invalid("introspection reports that the token is not an access token"));
        }

        if claims.contains_key("iss") || iss::is_template(&self.issuer) {
            iss::check(&self.issuer, claims)?;
        }
        self.check_audience(find(claims, &self.issuer.audience_claim))?;
        let times =
            if claims.contains_key("exp") { self.times(claims)? } else { self.times_without_exp(claims)? };
        times.check(now)?;

        let introspected = self.issuer.introspection.as_ref().map(|introspection| {
            let later = |time: UnixMs, wait: Duration| UnixMs(time.0.saturating_add(wait.as_millis() as u64));
            let refresh_at = later(now, introspection.cache_for);
            IntrospectionLifetime { refresh_at, stale_until: later(refresh_at, introspection.stale_for) }
        });
        let identity = Arc::new(self.identity(token, claims, kept)?);
        Ok(Verified { identity, times, introspected })
    }

    /// - `token_text`: identifies the token if its claims do not name its holder.
    fn identity(&self, token_text: &str, claims: &Claims, kept: &[Box<str>]) -> Result<Identity, AuthError> {
        let token = self.facts(claims)?;
        let tenant = token.tenant.clone();
        let client = find(claims, &self.client_claim).and_then(identifier);
        let client: Option<Arc<str>> = client.filter(|client| !client.is_empty()).map(Arc::from);

        let has_subject = token.subject.as_deref().is_some_and(|subject| !subject.is_empty());
        let pseudonym = if has_subject {
            None
        } else {
            Some(Box::new(caller_id::pseudonym(claims, client.is_some(), token_text)))
        };

        Ok(Identity {
            is_basic_user: false,
            token: Some(Box::new(token)),
            key: None,
            imported_secret: None,
            certificate_issued: None,
            bound_to: claims.get("cnf").map(bound_thumbprint).transpose()?,
            tenant,
            pseudonym,
            is_id_token: false,
            client,
            scopes: scopes(find(claims, &self.issuer.scope_claim))?,
            claims: kept
                .iter()
                .filter_map(|name| Some((name.clone(), values(find(claims, name)?))))
                .collect(),
            typed_claims: kept
                .iter()
                .filter_map(|name| Some((name.clone(), find(claims, name)?.clone())))
                .collect(),
            quota_keys: Default::default(),
        })
    }

    pub(super) fn facts(&self, claims: &Claims) -> Result<TokenFacts, AuthError> {
        let tenant = find(claims, &self.tenant_claim).and_then(identifier);
        let own = |name: &str| claims.get(name).and_then(identifier).map(Box::from);
        // An introspection response may have no `iss`.
        let iss = claims.get("iss").and_then(Value::as_str).unwrap_or(&self.issuer.issuer);
        Ok(TokenFacts {
            issuer: self.issuer.name.clone(),
            source: IssuerSource { iss: Some(iss.to_owned()), verifier: self.source.verifier },
            tenant: tenant.and_then(|tenant| TenantId::parse(&tenant).ok()),
            subject: own("sub"),
            id: own("jti"),
            issued: date(claims, "iat", f64::floor)?.map(UnixMs),
        })
    }

    /// RFC 8725 section 3.11: one kind of token must not pass for another.
    fn accepts_type(&self, typ: Option<&str>) -> bool {
        let Some(typ) = typ else { return self.issuer.types.is_empty() };
        let bare = bare_type(typ);
        if self.issuer.types.is_empty() {
            DEFAULT_TYPES.iter().any(|expected| expected.eq_ignore_ascii_case(bare))
        } else {
            self.issuer.types.iter().any(|expected| bare_type(expected).eq_ignore_ascii_case(bare))
        }
    }

    fn check_audience(&self, aud: Option<&Value>) -> Result<(), AuthError> {
        let is_configured = |aud: &str| self.issuer.audiences.iter().any(|expected| expected == aud);
        let found = match aud {
            Some(Value::String(aud)) => is_configured(aud),
            Some(Value::Array(list)) => {
                let values: Option<Vec<&str>> = list.iter().map(Value::as_str).collect();
                values
                    .ok_or(invalid("the audience claim contains a value that is not a string"))?
                    .into_iter()
                    .any(is_configured)
            }
            _ => return Err(invalid("the audience claim is missing or neither a string nor a list")),
        };
        if found { Ok(()) } else { Err(invalid("the token is for another audience")) }
    }

    fn times(&self, claims: &Claims) -> Result<Validity, AuthError> {
        let exp = date(claims, "exp", f64::floor)?.ok_or(invalid("exp is missing"))?;
        let nbf = date(claims, "nbf", f64::ceil)?;
        let iat = date(claims, "iat", f64::ceil)?;
        if iat.is_some_and(|iat| exp <= iat) {
            return Err(invalid("exp is not after iat"));
        }
        if let Some(lifetime_max) = self.issuer.lifetime_max {
            let iat = iat.ok_or(invalid("iat is missing, but the issuer's lifetime_max requires it"))?;
            if u128::from(exp - iat) > lifetime_max.as_millis() {
                return Err(invalid("the token's lifetime exceeds the issuer's lifetime_max"));
            }
        }
        let from = nbf.unwrap_or(0).max(iat.unwrap_or(0)).saturating_sub(self.leeway_ms);
        Ok(Validity { from: UnixMs(from), until: UnixMs(exp.saturating_add(self.leeway_ms)) })
    }

    /// An introspection response need not have `exp`. Its `nbf` and `iat` still apply, and so does
    /// `lifetime_max`.
    fn times_without_exp(&self, claims: &Claims) -> Result<Validity, AuthError> {
        let nbf = date(claims, "nbf", f64::ceil)?;
        let iat = date(claims, "iat", f64::ceil)?;
        let from = nbf.max(iat).unwrap_or(0).saturating_sub(self.leeway_ms);
        let until = iat.zip(self.issuer.lifetime_max).map(|(iat, lifetime)| {
            UnixMs(iat.saturating_add(lifetime.as_millis() as u64).saturating_add(self.leeway_ms))
        });
        Ok(Validity { from: UnixMs(from), ..Validity::until(until) })
    }
}

fn bare_type(typ: &str) -> &str {
    let prefix = "application/";
    match typ.get(..prefix.len()) {
        Some(head) if head.eq_ignore_ascii_case(prefix) => &typ[prefix.len()..],
        _ => typ,
    }
}

#[cfg(test)]
pub(crate) mod tests;
