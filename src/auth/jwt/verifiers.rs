//! The compiled issuers of a revision, and the choice of the one that validates a token. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::identity::{Issuer, LoginEndpoints, SecretSource};
use config::ids::IssuerName;
use gateway_io::unusable::Unusable;
use serde_json::Value;
use state::ids::Revision;
use state::keyring::IssuerSource;
use world::UnixMs;

use super::claims::Claims;
use super::key_set::KeySet;
use super::policy::{IntrospectionEndpoint, Policy};
use super::token::{MalformedToken, Unverified, unsupported_feature, unverified_iss};
use super::{iss, json};
use crate::api_key;
use crate::error::AuthError;
use crate::identity::{Identity, Verified};
use crate::login::{Login, LoginId};
use crate::secrets::{Secret, SecretError};

const LEEWAY_MS_MAX: u128 = 30_000;

/// All issuers of one revision, with their keys. `Debug` shows no secrets.
#[derive(Debug)]
pub struct Verifiers {
    /// The first revision with exactly these issuers and keys. Tokens that were verified since then stay
    /// cached.
    since: Revision,
    /// By `iss`, which is unique in a gateway configuration.
    by_iss: BTreeMap<Box<str>, Policy>,
    /// The issuers with a `service`, which have no `iss`.
    services: Vec<Policy>,
    /// Claims whose values an identity keeps.
    pub(crate) kept: Box<[Box<str>]>,
}

impl Verifiers {
    /// Loads and validates all keys. `secret` reads a secret. Also returns the keys that this node cannot
    /// use; a token that names one is neither accepted nor reported as invalid.
    pub fn compile(
        since: Revision,
        issuers: &[Issuer],
        mut secret: impl FnMut(&SecretSource) -> Result<Secret, SecretError>,
    ) -> (Self, Vec<Unusable>) {
        let mut by_iss: BTreeMap<Box<str>, Policy> = BTreeMap::new();
        let mut services = Vec::new();
        let mut problems = Vec::new();

        for issuer in issuers {
            let policy = Self::compile_policy(issuer, &mut secret, &mut problems);
            if issuer.service.is_some() {
                services.push(policy);
            } else if let Some(duplicate) = by_iss.get_mut(issuer.issuer.as_str()) {
                let why = format!("another issuer also has the `iss` {:?}", issuer.issuer);
                problems.push(Unusable { path: format!("issuers.{}.issuer", issuer.name), why });
                // It is ambiguous which policy applies to its tokens, so the keys of both are disabled.
                duplicate.keys.disable_with(policy.keys);
            } else {
                by_iss.insert(Box::from(issuer.issuer.as_str()), policy);
            }
        }

        (Self { since, by_iss, services, kept: Box::new([]) }, problems)
    }

    /// Loads one issuer's keys and client secrets. Adds what this node cannot use to `problems`.
    fn compile_policy(
        issuer: &Issuer,
        secret: &mut impl FnMut(&SecretSource) -> Result<Secret, SecretError>,
        problems: &mut Vec<Unusable>,
    ) -> Policy {
        let keys = KeySet::load(issuer, &mut *secret, problems);

        let mut report =
            |key, why| problems.push(Unusable { path: format!("issuers.{}.{key}", issuer.name), why });
        if issuer.leeway.as_millis() > LEEWAY_MS_MAX {
            report("leeway", format!("found {:?}, expected at most 30s", issuer.leeway));
        }

        let mut provider = None;
        if let Some(introspection) = &issuer.introspection {
            match secret(&introspection.client_secret) {
                Ok(secret) => {
                    provider = Some(Arc::new(IntrospectionEndpoint {
                        introspection: introspection.clone(),
                        secret,
                        ca: issuer.ca.clone(),
                    }));
                }
                Err(error) => report("introspection.client_secret", error.to_string()),
            }
        }

        Policy {
            provider,
            logins: compile_logins(issuer, secret, problems),
            leeway_ms: issuer.leeway.as_millis().min(LEEWAY_MS_MAX) as u64,
            keys,
            tenant_claim: issuer.tenant_claim.as_str().into(),
            client_claim: issuer.client_claim.as_str().into(),
            issuer: issuer.clone(),
            source: IssuerSource::of(issuer),
        }
    }

    /// Whether this node can use every key and secret.
    pub fn is_fully_usable(&self) -> bool {
        self.by_iss.values().all(|policy| {
            policy.keys.is_fully_usable()
                && policy.provider.is_some() == policy.issuer.introspection.is_some()
                && policy.logins.len()
                    == login_settings(&policy.issuer).map_or(0, |(login, _)| login.clients.len() + 1)
        })
    }

    fn introspecting_policy(&self) -> Option<&Policy> {
        self.by_iss.values().find(|policy| policy.issuer.introspection.is_some())
    }

    /// The issuer that uses introspection. There is at most one.
    pub fn introspection_issuer(&self) -> Option<&IssuerName> {
        self.introspecting_policy().map(|policy| &policy.issuer.name)
    }

    /// The introspection endpoint.
    ///
    /// # Errors
    /// [`AuthError::Unusable`] if this node does not have the client secret.
    pub fn introspection_endpoint(&self) -> Result<&Arc<IntrospectionEndpoint>, AuthError> {
        let provider = self.introspecting_policy().and_then(|policy| policy.provider.as_ref());
        provider.ok_or(AuthError::Unusable { what: "the introspection endpoint" })
    }

    /// A browser login. `None`: there is no such client, or this node lacks its secret or the endpoints.
    pub fn login(&self, id: &LoginId) -> Option<&Arc<Login>> {
        self.logins().find(|login| login.id == *id)
    }

    pub fn logins(&self) -> impl Iterator<Item = &Arc<Login>> {
        self.by_iss.values().flat_map(|policy| &policy.logins)
    }

    /// Checks that `issuer` has signed an ID token, and that it is valid at `now`.
    pub(crate) fn verify_id_token(
        &self,
        issuer: &IssuerName,
        token: &str,
        now: UnixMs,
    ) -> Result<(), AuthError> {
        let malformed = |MalformedToken(reason)| AuthError::Malformed { reason };
        let token = Unverified::parse(token).map_err(malformed)?;
        self.policy_named(issuer)?.verify_id_token(&token, &token.claims().map_err(malformed)?, now)
    }

    /// The identity in the verified claims of a login session at `issuer`, and when its ID token expires.
    ///
    /// - `granted`: the space-separated scopes that apply if the claims have none.
    pub(crate) fn session_identity(
        &self,
        issuer: &IssuerName,
        claims: &Claims,
        granted: &str,
    ) -> Result<(Identity, UnixMs), AuthError> {
        self.policy_named(issuer)?.session_identity(claims, granted, &self.kept)
    }

    fn policy_named(&self, name: &IssuerName) -> Result<&Policy, AuthError> {
        let policy = self.by_iss.values().find(|policy| policy.issuer.name == *name);
        policy.ok_or(AuthError::Unusable { what: "the identity provider of this login" })
    }

    /// Validates an introspection response.
    ///
    /// # Errors
    /// [`AuthError::Invalid`] if the token is not active, or not for this gateway.
    pub fn validate_introspection(
        &self,
        token: &str,
        response: &[u8],
        now: UnixMs,
    ) -> Result<Verified, AuthError> {
        let policy = self.introspecting_policy().ok_or(AuthError::NeedsIntrospection)?;
        let claims = json::object(response).ok_or(AuthError::ProviderUnavailable)?;
        policy.validate_introspection(token, &claims, &self.kept, now)
    }

    /// Makes identities keep the values of these claims.
    pub fn keeping<'a>(self, claims: impl IntoIterator<Item = &'a str>) -> Self {
        Self { kept: claims.into_iter().map(Box::from).collect(), ..self }
    }

    /// Identifies the keys: equal for verifiers with equal keys, and for no others. Decides whether a cached
    /// token is still verified.
    pub fn since(&self) -> Revision {
        self.since
    }

    /// The claims by which an issuer names tenant and client.
    pub(crate) fn claims_of(&self, name: &IssuerName) -> Option<(&Arc<str>, &Arc<str>)> {
        let policy = self.by_iss.values().chain(&self.services).find(|policy| policy.issuer.name == *name)?;
        Some((&policy.tenant_claim, &policy.client_claim))
    }

    /// The source of an issuer that has a `service`, without computing it for each approval.
    pub(crate) fn service_source(&self, issuer: &Issuer) -> IssuerSource {
        let policy = self.services.iter().find(|policy| policy.issuer.name == issuer.name);
        policy.map_or_else(|| IssuerSource::of(issuer), |policy| policy.source.clone())
    }

    /// Whether a token's unverified `iss` is that of one of these issuers.
    pub(crate) fn claims_to_be_from(&self, token: &str, issuers: &[IssuerName]) -> bool {
        let Some(iss) = unverified_iss(token) else { return false };
        self.by_iss
            .values()
            .any(|policy| issuers.contains(&policy.issuer.name) && iss::fits(&policy.issuer, &iss))
    }

    /// Checks everything about a token but the requirements of its route.
    ///
    /// # Errors
    /// If the token is not valid at `now`, or this node cannot verify it by itself.
    pub fn verify(&self, token: &str, now: UnixMs) -> Result<Verified, AuthError> {
        let verified = self.verify_at_any_time(token, now)?;
        verified.times.check(now)?;
        Ok(verified)
    }

    /// Like [`Self::verify`], but also returns a token that has expired or is not valid yet.
    pub(crate) fn verify_at_any_time(&self, token: &str, now: UnixMs) -> Result<Verified, AuthError> {
        if self.introspecting_policy().is_some_and(|policy| policy.introspects(token)) {
            return Err(AuthError::NeedsIntrospection);
        }
        let reject = |MalformedToken(reason)| match unsupported_feature(token) {
            Some(reason) => AuthError::Unsupported { reason },
            None if api_key::may_be_api_key(token) => {
                AuthError::Invalid { reason: "the credential is neither a JWT nor a known API key" }
            }
            None => AuthError::Malformed { reason },
        };
        let token = Unverified::parse(token).map_err(reject)?;
        let claims = token.claims().map_err(reject)?;
        self.policy_of(&claims)?.verify(&token, &claims, &self.kept, now)
    }

    /// The `iss` is not verified yet. It only selects the policy, and one of that issuer's keys must have
    /// signed the token.
    fn policy_of(&self, claims: &Claims) -> Result<&Policy, AuthError> {
        let iss = claims.get("iss").and_then(Value::as_str);
        let iss = iss.ok_or(AuthError::Invalid { reason: "iss is missing or not a string" })?;
        let policy = self
            .by_iss
            .get(iss)
            .or_else(|| self.by_iss.values().find(|policy| iss::fits(&policy.issuer, iss)));
        policy.ok_or(AuthError::Invalid { reason: "no issuer is configured for this iss" })
    }
}

/// `None`: the issuer has no login, or its endpoints have not been discovered yet.
fn login_settings(issuer: &Issuer) -> Option<(&config::identity::Login, LoginEndpoints)> {
    let login = issuer.login.as_ref()?;
    Some((login, login.endpoints(issuer.published_endpoints.as_ref())?))
}

/// Secrets are read even without endpoints, so that validation reports them.
fn compile_logins(
    issuer: &Issuer,
    secret: &mut impl FnMut(&SecretSource) -> Result<Secret, SecretError>,
    problems: &mut Vec<Unusable>,
) -> Vec<Arc<Login>> {
    let mut logins = Vec::new();
    for (name, client) in issuer.login.iter().flat_map(|login| login.all_clients()) {
        match client.client_secret.as_ref().map(&mut *secret).transpose() {
            Ok(secret) => {
                let compile = |(_, endpoints)| Arc::new(Login::new(issuer, name, client, secret, endpoints));
                logins.extend(login_settings(issuer).map(compile));
            }
            Err(error) => {
                let client = name.map_or_default(|name| format!(".clients.{name}"));
                let path = format!("issuers.{}.login{client}.client_secret", issuer.name);
                problems.push(Unusable { path, why: error.to_string() });
            }
        }
    }
    logins
}
