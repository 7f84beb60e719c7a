//! An auth service as an issuer: the headers of its approval are the claims of an ordinary [`Identity`].

use std::collections::BTreeSet;
use std::sync::Arc;

use config::identity::Issuer;
use config::ids::TenantId;
use http::HeaderMap;
use state::keyring::TokenFacts;
use world::UnixMs;

use crate::{AuthError, Authenticator, Credential, CredentialRule, Identity, Verifiers, api_key};

/// Why an approval names no caller. Each message continues "The service …".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidClaims {
    #[error("approved the request without the header that `tenant_claim` names")]
    MissingTenant,
    #[error("returned several values or an invalid tenant ID in the header that `tenant_claim` names")]
    Tenant,
    #[error("returned several values or invalid UTF-8 in the header that `client_claim` names")]
    Client,
}

impl Verifiers {
    /// The identity in the headers of an approval. The client is also its subject, for revocations.
    ///
    /// # Errors
    /// The tenant or the client is unclear. Such callers must not share an account.
    pub fn service_identity(&self, issuer: &Issuer, headers: &HeaderMap) -> Result<Identity, InvalidClaims> {
        let tenant = match only_value(headers, &issuer.tenant_claim, InvalidClaims::Tenant)? {
            None if issuer.requires_tenant() => return Err(InvalidClaims::MissingTenant),
            None => None,
            // Many HTTP libraries join repeated headers with a comma.
            Some(text) if text.contains(',') => return Err(InvalidClaims::Tenant),
            Some(text) => Some(TenantId::parse(text).map_err(|_| InvalidClaims::Tenant)?),
        };
        let client = only_value(headers, &issuer.client_claim, InvalidClaims::Client)?;
        let scopes = joined_values(headers, &issuer.scope_claim).unwrap_or_default();
        let scopes: BTreeSet<&str> = scopes.split([' ', ',']).filter(|scope| !scope.is_empty()).collect();

        let facts = TokenFacts {
            issuer: issuer.name.clone(),
            source: self.service_source(issuer),
            tenant: tenant.clone(),
            subject: client.map(Box::from),
            id: None,
            issued: None,
        };
        let mut identity = Identity {
            token: Some(Box::new(facts)),
            tenant,
            client: client.map(Arc::from),
            scopes: scopes.into_iter().map(Box::from).collect(),
            ..Identity::default()
        };

        for name in &self.kept {
            let Some(text) = joined_values(headers, name) else { continue };
            let items: Vec<&str> = text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect();
            // An expression always gets a string, so that its type does not depend on the number of items.
            identity.typed_claims.insert(name.clone(), items.join(",").into());
            identity.claims.insert(name.clone(), items.into_iter().map(Box::from).collect());
        }
        Ok(identity)
    }
}

/// `None`: the header is missing or empty.
fn only_value<'h>(
    headers: &'h HeaderMap,
    name: &str,
    error: InvalidClaims,
) -> Result<Option<&'h str>, InvalidClaims> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (None, _) => Ok(None),
        (Some(value), None) if value.is_empty() => Ok(None),
        (Some(value), None) => std::str::from_utf8(value.as_bytes()).map(Some).map_err(|_| error),
        (Some(_), Some(_)) => Err(error),
    }
}

/// `None`: the header is missing, or is not UTF-8.
fn joined_values(headers: &HeaderMap, name: &str) -> Option<String> {
    let values = headers.get_all(name).iter().map(|value| std::str::from_utf8(value.as_bytes()).ok());
    let values: Vec<&str> = values.collect::<Option<_>>()?;
    (!values.is_empty()).then(|| values.join(","))
}

impl Authenticator {
    /// Whether a credential, valid or not, is an API key, a password or a JWT that the route verifies itself.
    pub fn recognizes(&self, rule: &CredentialRule, credential: &Credential<'_>) -> bool {
        let text = &*credential.text;
        let is_api_key = api_key::has_prefix(text)
            || (rule.api_keys && api_key::find(&(self.auth.keyring.load)(), text).is_some());
        if is_api_key || rule.verifiers.claims_to_be_from(text, &rule.issuers) {
            return true;
        }

        // Some services also read a JWT from the user name.
        let Some(user) = &credential.user else { return false };
        rule.basic_auth.as_ref().is_some_and(|users| users.has_user(user))
            || rule.verifiers.claims_to_be_from(user, &rule.issuers)
    }

    /// Checks an identity that a service has vouched for, also if its approval was cached.
    ///
    /// # Errors
    /// It is revoked, or does not meet the route's requirements.
    pub fn authorize(
        &self,
        rule: &CredentialRule,
        identity: &Identity,
        now: UnixMs,
    ) -> Result<(), AuthError> {
        if !self.is_still_valid(identity, now) {
            return Err(AuthError::Revoked);
        }
        rule.allows(identity)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use state::ids::Revision;

    use super::*;
    use crate::secrets::SecretError;

    fn identity(keys: &str, response: &[(&'static str, &'static str)]) -> Result<Identity, InvalidClaims> {
        let text = format!(
            "upstreams: {{auth: {{endpoints: 'http://auth'}}}}\n\
             issuers: {{accounts: {{service: {{upstream: auth, path: /}}, {keys}}}}}\n\
             routes: [{{name: r, match: {{path: /}}, upstream: auth, access: {{issuers: accounts}}}}]"
        );
        let issuers = config::gateway::parse(&text).expect("it is valid").value.issuers;
        let (verifiers, _) = Verifiers::compile(Revision(1), &issuers, |_| Err(SecretError::Empty));

        let mut headers = HeaderMap::new();
        for &(name, value) in response {
            headers.append(name, HeaderValue::from_static(value));
        }
        verifiers.keeping(["x-groups"]).service_identity(&issuers[0], &headers)
    }

    #[test]
    fn the_headers_of_an_approval_are_the_claims() {
        let response = [
            ("x-tenant", "acme"),
            ("x-user", "ann"),
            ("scope", "b a,c"),
            ("x-groups", "dev, ops"),
            ("x-groups", "qa"),
        ];
        let identity =
            identity("tenant_claim: X-Tenant, client_claim: x-user", &response).expect("an identity");

        assert_eq!(identity.tenant, TenantId::parse("acme").ok());
        assert_eq!(identity.client.as_deref(), Some("ann"));
        assert_eq!(identity.scopes.join(" "), "a b c");
        assert!(["dev", "ops", "qa"].iter().all(|group| identity.has("x-groups", group)));
        assert_eq!(identity.typed_claims["x-groups"], "dev,ops,qa");
    }

    #[test]
    fn a_configured_tenant_claim_needs_exactly_one_value() {
        let error =
            |response: &[(&'static str, &'static str)]| identity("tenant_claim: tenant", response).err();
        assert_eq!(error(&[("tenant", "acme")]), None);
        assert_eq!(error(&[]), Some(InvalidClaims::MissingTenant));
        assert_eq!(error(&[("tenant", "")]), Some(InvalidClaims::MissingTenant));
        assert_eq!(error(&[("tenant", "a"), ("tenant", "b")]), Some(InvalidClaims::Tenant));
        assert_eq!(error(&[("tenant", "a, b")]), Some(InvalidClaims::Tenant));

        assert_eq!(identity("client_claim: x-user", &[]).map(|it| it.tenant), Ok(None));
    }
}
