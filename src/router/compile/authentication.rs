//! Compiles who may use a route: its `access`, its auth services, and its variant for anonymous callers.

use std::collections::BTreeSet;
use std::sync::Arc;

use auth::login::CookieCipher;
use auth::{AccessRule, BasicAuthRule, CredentialRule, LoginRule};
use config::access::{CredentialLocation, ForwardAuth};
use config::ids::IssuerName;
use config::quota::KeyPart;
use config::route::{Access, Route};

use super::Compiler;
use crate::error::RouteError;
use crate::policy::forward_auth::ForwardAuthRule;
use crate::rule::RouteRule;

impl Compiler<'_> {
    /// - `parts`: the attributes of the caller that the route's quotas and its split need.
    pub(super) fn access(&self, access: &Access, parts: &[KeyPart]) -> AccessRule {
        let issuers = &self.source.document.issuers;
        let has_service = access.issuer_service(issuers).is_some();
        let Access::Credential(access) = access else { return AccessRule::Public };

        let mut locations = access.credential_locations();
        if has_service {
            // A service may have a scheme of its own, such as `Token`, which only this location reads.
            for location in locations.iter_mut().filter(|location| location.is_authorization()) {
                *location = CredentialLocation::Header("authorization".to_owned());
            }
        }

        let has_login =
            |name: &&IssuerName| issuers.iter().any(|issuer| issuer.name == **name && issuer.login.is_some());
        let login_issuer = if access.login { access.issuers.iter().find(has_login) } else { None };
        let login = login_issuer.map(|issuer| LoginRule {
            issuer: issuer.clone(),
            cookie_cipher: CookieCipher::new(self.source.secret),
        });

        let claims = access.claims.iter();
        AccessRule::Credential(CredentialRule {
            verifiers: Arc::clone(self.verifiers),
            issuers: access.issuers.clone().into(),
            api_keys: access.api_keys,
            client_certificates: access.client_certificates,
            basic_auth: access.basic_auth.as_deref().map(BasicAuthRule::new).map(Arc::new),
            login,
            locations: locations.into(),
            scopes: sorted(&access.scopes),
            any_scope: sorted(&access.any_scope),
            claims: claims.map(|(claim, texts)| (claim.as_str().into(), sorted(texts))).collect(),
            needs_tenant: parts.contains(&KeyPart::Tenant),
            needs_client: parts.contains(&KeyPart::Client),
        })
    }

    pub(super) fn issuer_service(&self, route: &Route) -> Result<Option<Box<ForwardAuthRule>>, RouteError> {
        let Some((issuer, settings)) = route.access.issuer_service(&self.source.document.issuers) else {
            return Ok(None);
        };
        let mut service = self.auth_service(route, settings)?;
        service.issuer = Some(Box::new(issuer.clone()));
        Ok(Some(Box::new(service)))
    }

    pub(super) fn forward_auth(&self, route: &Route) -> Result<Option<Box<ForwardAuthRule>>, RouteError> {
        let Some(settings) = &route.forward_auth else { return Ok(None) };

        // Forward auth must not approve a client's value that the issuer's service replaces.
        let replaced = route.access.headers_from_service(&self.source.document.issuers);
        let replaced = replaced.iter().filter(|name| *name != "authorization");
        Ok(Some(Box::new(self.auth_service(route, settings)?.removing(replaced)?)))
    }

    fn auth_service(&self, route: &Route, settings: &ForwardAuth) -> Result<ForwardAuthRule, RouteError> {
        let name = &settings.upstream;
        let upstream = self.upstreams.get(name).ok_or_else(|| RouteError::undefined("upstream", name))?;

        // The route's own value replaces the client's before the removal.
        let is_replaced = |header: &String| {
            self.trusted.is_only_computed(name, header)
                && (settings.headers.contains_key(header) || route.headers.request.set.contains_key(header))
        };
        ForwardAuthRule::compile(settings, Arc::clone(upstream))?
            .with_edits_of(route)?
            .removing(self.trusted.by(name).filter(|header| !is_replaced(header)))
    }

    /// Compiles a route with its contract and with [`RouteRule::anonymous`].
    pub(super) fn route_with_variants(&self, route: &Route) -> Result<RouteRule, RouteError> {
        let mut rule = self.route_with_contract(route)?;
        let key = match (route.access.credentials(), &route.contract) {
            (Some(access), _) if access.optional => "access.optional",
            (Some(_), Some(contract)) if contract.allow_anonymous => "contract.allow_anonymous",
            _ => return Ok(rule),
        };

        let anonymous = self.source.document.anonymous_variant(route);
        let public = Route { access: Access::Public, ..anonymous.clone() };
        if let Err(RouteError::NeedsAuthentication { feature }) = self.route(&public) {
            return Err(RouteError::Anonymous { key, feature });
        }
        rule.anonymous = Some(Arc::new(self.route_with_contract(&anonymous)?));
        Ok(rule)
    }
}

fn sorted(texts: &[String]) -> Arc<[Box<str>]> {
    let texts: BTreeSet<&str> = texts.iter().map(String::as_str).collect();
    texts.into_iter().map(Box::from).collect()
}
