//! The result of verifying a credential: who the client is, and when the credential is valid. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::ids::TenantId;
use state::keyring::{KeyHash, TokenFacts};
use world::UnixMs;

use super::certificate::PeerCertificate;
use super::error::AuthError;
use super::quota_keys::QuotaKeyCache;
use super::secret_scan::PresentedSecret;

/// The client of a request, according to a verified token, API key or client certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The claims that revocations match on. `None`: the credential is not a token.
    pub token: Option<Box<TokenFacts>>,
    /// The hash of the API key. `None`: the credential is not an API key.
    pub key: Option<KeyHash>,
    /// `None`: the credential is not an imported API key.
    pub imported_secret: Option<PresentedSecret>,
    /// The SHA-256 of the client certificate to which the token is bound (RFC 8705). `None`: it is a bearer
    /// token.
    pub bound_to: Option<Box<[u8; 32]>>,
    /// Stands in for the subject of a token without `sub`; see [`CallerId`](crate::CallerId).
    pub pseudonym: Option<Box<[u8; 32]>>,
    /// Whether the provider has marked the token as an ID token. Routes accept those in a login session only.
    pub is_id_token: bool,
    /// The client certificate's `notBefore`, for revocations. `None`: the credential is not a certificate.
    pub certificate_issued: Option<UnixMs>,
    /// Whether the client is a user of the route's `basic_auth`.
    pub is_basic_user: bool,
    /// From the issuer's tenant claim. `None`: the claim is missing, or is not a valid tenant ID.
    pub tenant: Option<TenantId>,
    /// From the issuer's client claim, or the name of the API key. `None`: the claim is missing, or is not a
    /// string.
    pub client: Option<Arc<str>>,
    /// Sorted, without duplicates.
    pub scopes: Box<[Box<str>]>,
    /// The values of the claims that routes name, as strings. Other claims are not kept.
    pub claims: BTreeMap<Box<str>, Box<[Box<str>]>>,
    /// The same claims with their JSON types, for expressions.
    pub typed_claims: BTreeMap<Box<str>, serde_json::Value>,
    pub quota_keys: QuotaKeyCache,
}

impl Identity {
    /// Checks the token's certificate binding against the connection's client certificate.
    ///
    /// # Errors
    /// If the token is bound to another certificate.
    pub fn check_binding(&self, certificate: Option<&PeerCertificate>) -> Result<(), AuthError> {
        let is_other =
            |bound_to: &[u8; 32]| certificate.is_none_or(|presented| presented.thumbprint != *bound_to);
        if self.bound_to.as_deref().is_some_and(is_other) {
            return Err(AuthError::Invalid { reason: "the token is bound to another client certificate" });
        }
        Ok(())
    }

    /// Whether a claim has this value.
    pub fn has(&self, claim: &str, text: &str) -> bool {
        self.claims.get(claim).is_some_and(|values| values.iter().any(|it| **it == *text))
    }

    /// The first of these claims that has none of its allowed values.
    pub fn unmet<'c>(
        &self,
        claims: &'c BTreeMap<String, Vec<String>>,
    ) -> Option<(&'c String, &'c Vec<String>)> {
        claims.iter().find(|(claim, values)| !values.iter().any(|text| self.has(claim, text)))
    }

    /// Whether it has this scope.
    pub fn grants(&self, scope: &str) -> bool {
        self.scopes.binary_search_by(|found| (**found).cmp(scope)).is_ok()
    }

    /// A claim's value, if it has exactly one.
    pub fn only(&self, claim: &str) -> Option<&str> {
        match self.claims.get(claim).map(|values| &**values) {
            Some([text]) => Some(text),
            _ => None,
        }
    }
}

/// A verified token: its identity, and when it is valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    pub identity: Arc<Identity>,
    pub times: Validity,
    /// How long the introspection result may be used. `None`: the credential was verified locally.
    pub introspected: Option<IntrospectionLifetime>,
}

/// The lifetime of an introspection result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IntrospectionLifetime {
    /// When the token must be introspected again.
    pub refresh_at: UnixMs,
    /// Until when the result may be served stale, while the provider is unavailable.
    pub stale_until: UnixMs,
}

impl Verified {
    /// Marks the introspection result as unusable, even as a stale one, after the provider has rejected the
    /// token.
    pub fn invalidated(self) -> Self {
        let never = UnixMs(0);
        Self { introspected: Some(IntrospectionLifetime { refresh_at: never, stale_until: never }), ..self }
    }

    /// Whether the result can be used without introspection.
    pub fn is_fresh(&self, now: UnixMs) -> bool {
        self.introspected.is_none_or(|answered| now < answered.refresh_at)
    }
}

/// When a credential is valid, in Unix ms, including the issuer's leeway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// Inclusive: the later of `nbf` and `iat`, minus the leeway.
    pub(super) from: UnixMs,
    /// Exclusive: `exp` plus the leeway.
    pub(super) until: UnixMs,
}

impl Validity {
    /// Valid until `end`, or forever if it is `None`.
    pub fn until(end: Option<UnixMs>) -> Self {
        Self { from: UnixMs(0), until: end.unwrap_or(UnixMs(u64::MAX)) }
    }

    /// Whether the token is valid at `now`. Checked on every request, also for cached tokens.
    ///
    /// # Errors
    /// [`AuthError::Expired`], or [`AuthError::Invalid`] if it is not valid yet.
    pub fn check(self, now: UnixMs) -> Result<(), AuthError> {
        if now >= self.until {
            Err(AuthError::Expired)
        } else if now < self.from {
            Err(AuthError::Invalid { reason: "nbf or iat is in the future" })
        } else {
            Ok(())
        }
    }
}
