//! The issuers whose clients send sessions: opaque tokens that an auth service or the identity provider verifies.
//!
//! An auth service keeps its upstream, timeout and cache. Whatever its protocol, it is called over HTTP without
//! a body. Introspection keeps its cache, and calls the simulated identity provider. The path of either call
//! names the issuer.

use std::collections::{BTreeMap, BTreeSet};

use config::access::{AuthProtocol, ForwardAuth};
use config::identity::{Introspection, Issuer, SecretSource};
use config::ids::RouteName;
use config::route::Access;
use config::web_url::WebUrl;

use super::Revision;
use super::access::{Credential, credential_sent};
use crate::history::request::Token;
use crate::machine::addresses::{PROVIDER, PROVIDER_PORT, SECRET_FILE};

/// The headers of an approval.
pub const TENANT_HEADER: &str = "x-simulated-tenant";
pub const CLIENT_HEADER: &str = "x-simulated-client";
pub const SCOPE_HEADER: &str = "x-simulated-scope";

const PATH_PREFIX: &str = "/simulated-auth-service/";

/// The issuer for which a request for `path` verifies a session.
pub fn called_issuer(path: &str) -> Option<&str> {
    path.strip_prefix(PATH_PREFIX)
}

/// Whether some revision caches the approvals of a route, and none stores its responses.
pub fn caches_only_approvals(revisions: &[Revision], name: &RouteName) -> bool {
    let mut caches_approvals = false;
    for Revision { document, .. } in revisions {
        let Some(route) = document.routes.iter().find(|route| route.name == *name) else { continue };
        if route.stale_if_error.is_some() || route.cache.is_some() {
            return false;
        }

        let service = route.access.issuer_service(&document.issuers);
        caches_approvals |= service.is_some_and(|(_, service)| !service.cache_for.is_zero());
    }
    caches_approvals
}

/// The issuer that the nodes get in place of one with this `service`.
pub(super) fn with_service(issuer: &Issuer, service: &ForwardAuth) -> Issuer {
    let service = ForwardAuth {
        protocol: AuthProtocol::Http,
        path: format!("{PATH_PREFIX}{}", issuer.name),
        context: BTreeMap::new(),
        body_bytes_max: None,
        headers: BTreeMap::new(),
        ..service.clone()
    };
    Issuer {
        service: Some(Box::new(service)),
        tenant_claim: TENANT_HEADER.to_owned(),
        client_claim: CLIENT_HEADER.to_owned(),
        scope_claim: SCOPE_HEADER.to_owned(),
        ..issuer.clone()
    }
}

/// The issuer that the nodes get in place of one with this `introspection`. Its name is its audience.
pub(super) fn with_introspection(issuer: &Issuer, introspection: &Introspection) -> Issuer {
    let url = format!("http://127.0.0.{PROVIDER}:{PROVIDER_PORT}{PATH_PREFIX}{}", issuer.name);
    let introspection = Introspection {
        url: WebUrl::parse(&url).expect("a host, a port and a name are a URL"),
        client_secret: SecretSource::File(SECRET_FILE.to_owned()),
        ..introspection.clone()
    };
    Issuer {
        audiences: vec![issuer.name.to_string()],
        introspection: Some(introspection),
        ..Issuer::of(issuer.name.clone(), issuer.issuer.clone())
    }
}

/// The routes whose clients send sessions and that no revision makes public, each with its issuer.
pub fn routes_with_sessions(revisions: &[Revision]) -> impl Iterator<Item = (String, String)> {
    let routes = revisions.iter().flat_map(|revision| &revision.document.routes);
    let mut names = BTreeSet::from_iter(routes.clone().map(|route| route.name.as_str()));
    for public in routes.filter(|route| route.access == Access::Public) {
        names.remove(public.name.as_str());
    }

    names.into_iter().filter_map(|name| match credential_sent(revisions, name, Token::Good)? {
        Credential::Session(session) => Some((name.to_owned(), session.issuer)),
        Credential::Token(_) | Credential::ApiKey { .. } => None,
    })
}

impl Revision {
    /// Whether the issuer with this name has a `service` or `introspection`.
    pub fn verifies_sessions(&self, issuer: &str) -> bool {
        let found = self.document.issuers.iter().find(|it| it.name.as_str() == issuer);
        found.is_some_and(|issuer| issuer.service.is_some() || issuer.introspection.is_some())
    }

    /// The `service` of the issuer with this name.
    pub fn auth_service(&self, issuer: &str) -> Option<&ForwardAuth> {
        self.document.issuers.iter().find(|it| it.name.as_str() == issuer)?.service.as_deref()
    }
}
