//! Authentication and authorization: who sent a request, and whether they may use its route.
//!
//! ```text
//! actor          writes the token cache; owns introspection and JWKS refresh
//! cache          verified credentials, read without a lock
//! identity       (pure) the result of verifying a credential
//! jwt            (pure) JWT parsing, keys, JWKS, and each issuer's policy
//! jwks_refresh   lets a token with an unknown `kid` wait for new keys
//! api_key        (pure) generates API keys, and looks them up in the cluster's keyring
//! basic_auth     passwords of htpasswd users
//! introspection  (pure) negative caching and stale results for opaque tokens
//! login          browser login and session cookies
//! token_kind     (pure) access, ID or refresh token
//! certificate    client certificates (mTLS) as credentials
//! caller_id      (pure) the identity of a caller, for caches and replays
//! api_key_usage  when API keys were last used
//! quota_keys     the cached quota keys of an identity
//! secret_scan    (pure) finds the secrets of API keys in text that is about to be stored or shown
//! secrets        reads the secrets and keys that a gateway configuration names
//! service_issuer the identity in the approval of an issuer's auth service
//! service_tokens the tokens of the quota service's callers
//! ```
pub mod actor;
pub mod api_key;
pub mod api_key_usage;
mod basic_auth;
pub mod cache;
pub mod caller_id;
pub mod certificate;
pub mod error;
mod identity;
mod introspection;
pub mod jwks_refresh;
pub mod jwt;
pub mod login;
mod quota_keys;
pub mod secret_scan;
pub mod secrets;
mod service_issuer;
pub mod service_tokens;
pub mod testing;
pub mod tls;
mod token_kind;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use config::access::CredentialLocation;
use config::ids::IssuerName;
use gateway_io::stream::client_address::ClientAddress;
use ractor::{ActorCell, SpawnErr};
use state::ids::Revision;
use state::keyring::Keyring;
use world::capacity::Usage;
use world::{BoxFuture, Clock, UnixMs};

use self::actor::{AuthHandle, IdentityProviders};
use self::login::CookieCipher;
pub use api_key_usage::ApiKeyUsage;
pub use basic_auth::BasicAuthRule;
pub use cache::{Cache, CacheStats};
pub use caller_id::CallerId;
pub use certificate::PeerCertificate;
pub use error::AuthError;
pub use identity::{Identity, Verified};
pub use jwt::verifiers::Verifiers;
pub use login::TokenEndpoint;
pub use service_issuer::InvalidClaims;

/// The compiled access rule of a route. It holds the keys of the route's own revision, so that no request
/// mixes two revisions.
#[derive(Clone, Debug)]
pub enum AccessRule {
    /// Credentials are ignored.
    Public,
    /// A valid credential is required.
    Credential(CredentialRule),
    /// Every request is rejected, because this node cannot use the route as it is configured.
    Closed,
}

/// Which credentials a route accepts.
#[derive(Clone, Debug)]
pub struct CredentialRule {
    /// All issuers of the revision.
    pub verifiers: Arc<Verifiers>,
    /// The issuers that the route accepts.
    pub issuers: Box<[IssuerName]>,
    /// Whether it accepts API keys.
    pub api_keys: bool,
    /// Whether a client certificate alone is sufficient.
    pub client_certificates: bool,
    /// The users who authenticate with a password.
    pub basic_auth: Option<Arc<BasicAuthRule>>,
    /// Browser login.
    pub login: Option<LoginRule>,
    /// Where to look for the credential. The first location that is present is used.
    pub locations: Arc<[CredentialLocation]>,
    /// All of them are required; sorted.
    pub scopes: Arc<[Box<str>]>,
    /// One of them is required, unless there are none; sorted.
    pub any_scope: Arc<[Box<str>]>,
    /// Each claim must have one of the listed values.
    pub claims: BTreeMap<Box<str>, Arc<[Box<str>]>>,
    /// A quota of the route is keyed by tenant.
    pub needs_tenant: bool,
    /// A quota of the route is keyed by client.
    pub needs_client: bool,
}

/// The browser login of a route.
#[derive(Clone, Debug)]
pub struct LoginRule {
    pub issuer: IssuerName,
    /// Decrypts session cookies.
    pub cookie_cipher: CookieCipher,
}

/// A token or an API key, as a request presents it.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential<'r> {
    pub text: Cow<'r, str>,
    /// The user name of Basic authentication, which must be the API key's name.
    pub user: Option<String>,
}

impl std::fmt::Debug for Credential<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credential(..)")
    }
}

/// Access to the cluster's current keyring.
#[derive(Clone)]
pub struct KeyringSource {
    /// The keyring's version. It changes after `load` returns the new keyring.
    pub changed_at: Arc<AtomicU64>,
    pub load: Arc<dyn Fn() -> Arc<Keyring> + Send + Sync>,
}

/// Authenticates requests, and is the handle to the [auth actor](actor). Cheap to clone; shared by all
/// data-plane threads.
#[derive(Clone)]
pub struct Authenticator {
    auth: Arc<AuthHandle>,
    api_key_usage: Arc<ApiKeyUsage>,
    hashes: basic_auth::HashQueue,
}

impl std::fmt::Debug for Authenticator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Authenticator")
    }
}

impl Authenticator {
    /// Caches up to `tokens_cached_max` verified credentials, once the actor is running.
    pub fn new(tokens_cached_max: u32, keyring: KeyringSource) -> Self {
        Self {
            auth: Arc::new(AuthHandle::new(tokens_cached_max, keyring)),
            api_key_usage: Arc::default(),
            hashes: Default::default(),
        }
    }

    /// For a cluster without API keys and revocations.
    pub fn without_keyring(tokens_cached_max: u32) -> Self {
        let load = Arc::new(Arc::<Keyring>::default);
        Self::new(tokens_cached_max, KeyringSource { changed_at: Arc::default(), load })
    }

    /// Starts the auth actor under `supervisor`. Call it again only after the previous actor has exited.
    ///
    /// # Errors
    /// If the actor cannot be spawned.
    pub fn start(
        &self,
        clock: Arc<dyn Clock>,
        providers: Arc<dyn IdentityProviders>,
        supervisor: ActorCell,
    ) -> BoxFuture<'_, Result<ActorCell, SpawnErr>> {
        Box::pin(async move { self.auth.clone().start(clock, providers, supervisor).await })
    }

    /// Authenticates and authorizes a request. Returns `None` on a public route. Does not allocate if the
    /// credential is cached.
    ///
    /// - `credential`: extracts the credential from the given locations of the request.
    /// - `from_routing`: the result of verifying it, if routing has already done so.
    /// - `certificate`: the connection's client certificate.
    ///
    /// # Errors
    /// If the credential is missing or invalid, or does not meet the route's requirements.
    pub fn authenticate<'r>(
        &self,
        access: &AccessRule,
        credential: impl FnOnce(&[CredentialLocation]) -> Result<Credential<'r>, AuthError>,
        from_routing: Option<Verification>,
        certificate: Option<&PeerCertificate>,
        now: UnixMs,
    ) -> Result<Option<Arc<Identity>>, AuthError> {
        let rule = match access {
            AccessRule::Public => return Ok(None),
            AccessRule::Closed => return Err(AuthError::Unusable { what: "the route" }),
            AccessRule::Credential(rule) => rule,
        };
        let certificate = certificate.filter(|presented| now < presented.expires);

        let keyring_version = self.auth.keyring.changed_at.load(Ordering::Acquire);
        let verify = || {
            self.verify_for_routing(&rule.verifiers, &rule.locations, credential(&rule.locations), now)
                .verified
        };
        let verified = match from_routing.filter(|earlier| earlier.applies_to(rule)) {
            Some(earlier) if earlier.keyring_version == keyring_version => earlier.verified,
            // The keyring has changed, so a revocation may have arrived.
            Some(earlier) => match verify() {
                Err(AuthError::NeedsIntrospection) => self.recheck_introspected(earlier.verified),
                current => current,
            },
            None => verify(),
        };

        let identity = match verified {
            Ok(verified) => {
                // The credential may have expired since routing verified it.
                verified.times.check(now)?;
                verified.identity
            }
            Err(AuthError::Missing) if rule.client_certificates => {
                self.certificate_identity(certificate, now)?
            }
            Err(error) => return Err(error),
        };

        identity.check_binding(certificate)?;
        rule.allows(&identity)?;
        Ok(Some(identity))
    }

    /// Checks the result of an introspection against the current keyring. The cache cannot replace that result,
    /// because it holds no failures, and its entry may have expired.
    #[cold]
    fn recheck_introspected(&self, earlier: Result<Verified, AuthError>) -> Result<Verified, AuthError> {
        let verified = earlier?;
        match &verified.identity.token {
            Some(token) if (self.auth.keyring.load)().revokes(token) => Err(AuthError::Revoked),
            Some(_) => Ok(verified),
            // An API key that has been deleted since.
            None => Err(AuthError::NeedsIntrospection),
        }
    }

    /// The identity of a client that presents no credential other than its certificate.
    fn certificate_identity(
        &self,
        certificate: Option<&PeerCertificate>,
        now: UnixMs,
    ) -> Result<Arc<Identity>, AuthError> {
        let identity =
            certificate.and_then(|presented| presented.identity.clone()).ok_or(AuthError::Missing)?;
        if !self.is_still_valid(&identity, now) {
            return Err(AuthError::Revoked);
        }
        Ok(identity)
    }

    /// Whose credential [`Self::authenticate`] has rejected with `error`, for logs and metrics. It grants
    /// nothing. `None`: the credential is unknown, or its signature is not valid.
    pub fn holder_of_rejected(
        &self,
        rule: &CredentialRule,
        credential: Result<Credential<'_>, AuthError>,
        certificate: Option<&PeerCertificate>,
        error: &AuthError,
        now: UnixMs,
    ) -> Option<Arc<Identity>> {
        let text = match credential {
            Ok(credential) => credential.text,
            Err(AuthError::Missing) if rule.client_certificates => return certificate?.identity.clone(),
            Err(_) => return None,
        };

        if let Some((cached, _)) = self.auth.cache.get_uncounted(&text, rule.verifiers.since()) {
            return Some(cached.identity);
        }
        if let Some(api_key) = api_key::find(&(self.auth.keyring.load)(), &text) {
            return Some(api_key.identity);
        }

        // A forged token is not verified a second time.
        let may_be_genuine = error.is_forbidden() || matches!(error, AuthError::Expired | AuthError::Revoked);
        if !may_be_genuine {
            return None;
        }
        let verified = rule.verifiers.verify_at_any_time(&text, now).ok()?;
        Some(verified.identity)
    }

    /// Verifies a token without reference to a route.
    ///
    /// - `certificate`: the connection's client certificate.
    ///
    /// # Errors
    /// If the token is invalid, or bound to another certificate.
    pub fn verify_token(
        &self,
        verifiers: &Verifiers,
        token: &str,
        certificate: Option<&PeerCertificate>,
        now: UnixMs,
    ) -> Result<Arc<Identity>, AuthError> {
        let identity = self.verify(verifiers, &Credential { text: token.into(), user: None }, now)?.identity;
        identity.check_binding(certificate)?;
        Ok(identity)
    }

    /// Verifies a request's credential before its route is known.
    ///
    /// - `locations`: the locations from which it was extracted.
    pub fn verify_for_routing(
        &self,
        verifiers: &Verifiers,
        locations: &Arc<[CredentialLocation]>,
        credential: Result<Credential<'_>, AuthError>,
        now: UnixMs,
    ) -> Verification {
        let keyring_version = self.auth.keyring.changed_at.load(Ordering::Acquire);
        let verified = credential.and_then(|credential| self.verify(verifiers, &credential, now));
        Verification { since: verifiers.since(), locations: locations.clone(), keyring_version, verified }
    }

    /// Verifies a token, without the requirements of any route.
    ///
    /// # Errors
    /// If the token is invalid.
    #[cfg(test)]
    pub fn check(&self, verifiers: &Verifiers, token: &str, now: UnixMs) -> Result<(), AuthError> {
        self.verify(verifiers, &Credential { text: token.into(), user: None }, now).map(drop)
    }

    /// Verifies a token or an API key. A cached result is reused as long as the keyring is unchanged.
    fn verify(
        &self,
        verifiers: &Verifiers,
        credential: &Credential<'_>,
        now: UnixMs,
    ) -> Result<Verified, AuthError> {
        let text = &*credential.text;
        let since = verifiers.since();
        let changed_at = self.auth.keyring.changed_at.load(Ordering::Acquire);

        let cached = self.auth.cache.get(text, since).filter(|(verified, _)| verified.is_fresh(now));
        let verified = match cached {
            Some((verified, keyring_version)) if keyring_version == changed_at => verified,
            Some((outdated, _)) => self.verify_and_cache(verifiers, text, Some(outdated), now)?,
            None => self.verify_and_cache(verifiers, text, None, now)?,
        };
        verified.times.check(now)?;

        let is_api_key = verified.identity.token.is_none();
        if is_api_key {
            let name = api_key_name(&verified.identity, credential.user.as_deref())?;
            self.api_key_usage.record(name, now);
        } else if credential.user.is_some() {
            return Err(TOKEN_AS_PASSWORD);
        }
        Ok(verified)
    }

    /// Verifies a credential against the current keyring, and caches the result.
    ///
    /// - `outdated`: a cached result that was checked against another version of the keyring.
    fn verify_and_cache(
        &self,
        verifiers: &Verifiers,
        text: &str,
        outdated: Option<Verified>,
        now: UnixMs,
    ) -> Result<Verified, AuthError> {
        let keyring = (self.auth.keyring.load)();
        let verified = match outdated {
            // A token's signature is still valid. Only revocation must be checked again.
            Some(verified) if verified.identity.token.is_some() => verified,
            _ => match api_key::find(&keyring, text) {
                Some(verified) => verified,
                None => verifiers.verify(text, now)?,
            },
        };

        if verified.identity.token.as_ref().map_or(verified.times.until.0 == 0, |it| keyring.revokes(it)) {
            return Err(AuthError::Revoked);
        }

        let key = verified.identity.key.as_ref().and_then(|hash| keyring.find(hash));
        if key.is_some_and(|(key, _)| keyring.is_paused(&key.name)) {
            return Err(AuthError::Paused);
        }

        self.auth.store(text, verifiers.since(), &verified, keyring.changed_at());
        Ok(verified)
    }

    /// Introspects a token for which verification returned [`AuthError::NeedsIntrospection`].
    ///
    /// - `locations`: the locations from which the credential was extracted.
    pub async fn introspect(
        &self,
        verifiers: &Arc<Verifiers>,
        locations: &Arc<[CredentialLocation]>,
        credential: Result<Credential<'_>, AuthError>,
        client: ClientAddress,
    ) -> Verification {
        let keyring_version = self.auth.keyring.changed_at.load(Ordering::Acquire);
        let verified = match credential {
            Ok(Credential { text, user: None }) => self.auth.introspect(verifiers, &text, client).await,
            Ok(_) => Err(TOKEN_AS_PASSWORD),
            Err(rejection) => Err(rejection),
        };
        Verification { since: verifiers.since(), locations: locations.clone(), keyring_version, verified }
    }

    /// Whether a credential has been neither revoked nor deleted since it was accepted. An API key must also
    /// not be paused, and still have all its scopes. A token's expiry is ignored.
    pub fn is_still_valid(&self, identity: &Identity, now: UnixMs) -> bool {
        let keyring = (self.auth.keyring.load)();
        if let Some(issued) = identity.certificate_issued {
            return !keyring.revokes_certificate(
                identity.tenant.as_ref(),
                identity.client.as_deref(),
                issued,
            );
        }
        if let Some(token) = &identity.token {
            return !keyring.revokes(token);
        }

        let Some(key_hash) = &identity.key else { return true };
        let Some((key, expires)) = keyring.find(key_hash) else { return false };
        let has_scopes = identity.scopes.iter().all(|scope| key.scopes.iter().any(|kept| **kept == **scope));
        has_scopes && !keyring.is_paused(&key.name) && expires.is_none_or(|expires| now < expires)
    }

    /// Whether `text` is the secret of an API key, also of one that has expired or was revoked.
    pub fn is_key_secret(&self, text: &str) -> bool {
        secret_scan::is_known(&(self.auth.keyring.load)(), text)
    }

    /// Changes whenever API keys or revocations do.
    pub fn keyring_changed_at(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.auth.keyring.changed_at)
    }

    pub fn cache_usage(&self) -> Usage {
        self.auth.cache.usage()
    }

    /// Introspection calls in flight.
    pub fn introspection_usage(&self) -> Usage {
        self.auth.call_usage()
    }

    /// Requests that are waiting for an introspection result.
    pub fn introspection_waiter_usage(&self) -> Usage {
        self.auth.waiter_usage()
    }

    /// The current cipher for session cookies.
    ///
    /// - `initial`: applies until the cookie key is first rotated.
    pub fn cookie_cipher(&self, initial: CookieCipher) -> CookieCipher {
        (self.auth.keyring.load)().cookie_key().map_or(initial, CookieCipher::new)
    }

    /// When API keys were last used.
    pub fn api_key_usage(&self) -> &Arc<ApiKeyUsage> {
        &self.api_key_usage
    }

    pub fn stats(&self) -> CacheStats {
        self.auth.cache.stats()
    }
}

/// The name of an API key. With Basic authentication, it must equal the `user` name.
fn api_key_name<'i>(identity: &'i Identity, user: Option<&str>) -> Result<&'i Arc<str>, AuthError> {
    match &identity.client {
        Some(name) if user.is_none_or(|user| user == &**name) => Ok(name),
        _ => Err(AuthError::Invalid { reason: "the API key does not belong to this user name" }),
    }
}

const TOKEN_AS_PASSWORD: AuthError =
    AuthError::Malformed { reason: "Basic authentication requires an API key, not a token" };

/// The result of verifying a request's credential before its route was known. It does not grant access to any
/// route.
#[derive(Debug)]
pub struct Verification {
    /// The revision of the verifiers.
    since: Revision,
    /// The locations from which the credential was extracted.
    locations: Arc<[CredentialLocation]>,
    /// The keyring's version before the verification.
    keyring_version: u64,
    verified: Result<Verified, AuthError>,
}

impl Verification {
    /// The client's identity.
    ///
    /// # Errors
    /// If the credential was not accepted.
    pub fn identity(&self) -> Result<&Identity, &AuthError> {
        self.verified.as_ref().map(|verified| &*verified.identity)
    }

    /// Whether these verifiers produced the result.
    pub fn is_from(&self, verifiers: &Verifiers) -> bool {
        self.since == verifiers.since()
    }

    /// Whether a route can use this result. It must have the same verifiers and credential locations.
    #[inline]
    fn applies_to(&self, rule: &CredentialRule) -> bool {
        self.is_from(&rule.verifiers) && self.locations == rule.locations
    }

    /// Whether the token's key is unknown, and may just have been published.
    pub fn has_unknown_key(&self) -> bool {
        matches!(self.verified, Err(AuthError::UnknownKey))
    }

    /// Replaces the result with a rejection.
    pub fn with_error(self, rejection: AuthError) -> Self {
        Self { verified: Err(rejection), ..self }
    }

    /// Whether the token must be introspected first.
    pub fn needs_introspection(&self) -> bool {
        matches!(self.verified, Err(AuthError::NeedsIntrospection))
    }

    /// The error, if the token could not be verified either way. With a result, the request might match
    /// another route.
    pub fn unavailable(&self) -> Option<&AuthError> {
        match &self.verified {
            Err(error @ (AuthError::Unusable { .. } | AuthError::ProviderUnavailable)) => Some(error),
            _ => None,
        }
    }
}

impl CredentialRule {
    /// Whether the route accepts this identity's kind: tokens of its issuer, API keys, or client
    /// certificates.
    pub fn accepts_kind_of(&self, identity: &Identity) -> bool {
        match (&identity.token, &identity.key) {
            (Some(token), _) => self.issuers.contains(&token.issuer),
            (None, Some(_)) => self.api_keys,
            (None, None) if identity.is_basic_user => self.basic_auth.is_some(),
            (None, None) => self.client_certificates,
        }
    }

    /// Whether this identity may use the route.
    fn allows(&self, identity: &Identity) -> Result<(), AuthError> {
        if !self.accepts_kind_of(identity) {
            let reason = match &identity.token {
                Some(_) => "the route does not accept tokens of this issuer",
                None => "the route does not accept API keys",
            };
            return Err(AuthError::Invalid { reason });
        }

        if !self.scopes.iter().all(|scope| identity.grants(scope)) {
            return Err(AuthError::InsufficientScope {
                needed: Arc::clone(&self.scopes),
                is_one_enough: false,
            });
        }
        if !self.any_scope.is_empty() && !self.any_scope.iter().any(|scope| identity.grants(scope)) {
            return Err(AuthError::InsufficientScope {
                needed: Arc::clone(&self.any_scope),
                is_one_enough: true,
            });
        }

        let unmet =
            self.claims.iter().find(|(claim, values)| !values.iter().any(|text| identity.has(claim, text)));
        if let Some((claim, values)) = unmet {
            return Err(AuthError::WrongClaim { claim: claim.clone(), wanted: Arc::clone(values) });
        }

        // The route's quotas need these claims for their keys.
        let lacks_tenant = self.needs_tenant && identity.tenant.is_none();
        let lacks_client = self.needs_client && identity.client.is_none();
        if lacks_tenant || lacks_client {
            let claims = identity.token.as_ref().and_then(|token| self.verifiers.claims_of(&token.issuer));
            let claim = claims.map(|(tenant, client)| Arc::clone(if lacks_tenant { tenant } else { client }));
            return Err(AuthError::MissingClaim { claim });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
