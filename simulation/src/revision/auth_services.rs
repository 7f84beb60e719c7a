//! How nodes call the simulated auth service of an issuer.
//!
//! The service keeps its upstream, timeout and cache. Whatever its protocol, it is called over HTTP without a
//! body, at a path that names the issuer.

use std::collections::BTreeMap;

use config::access::{AuthProtocol, ForwardAuth};
use config::identity::Issuer;

use super::Revision;

/// The headers of an approval.
pub const TENANT_HEADER: &str = "x-simulated-tenant";
pub const CLIENT_HEADER: &str = "x-simulated-client";
pub const SCOPE_HEADER: &str = "x-simulated-scope";

const PATH_PREFIX: &str = "/simulated-auth-service/";

/// The issuer whose service a request for `path` calls.
pub fn called_issuer(path: &str) -> Option<&str> {
    path.strip_prefix(PATH_PREFIX)
}

/// The issuer that the nodes get in place of one with this `service`.
pub(super) fn simulated(issuer: &Issuer, service: &ForwardAuth) -> Issuer {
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

impl Revision {
    /// The `service` of the issuer with this name.
    pub fn auth_service(&self, issuer: &str) -> Option<&ForwardAuth> {
        self.document.issuers.iter().find(|it| it.name.as_str() == issuer)?.service.as_deref()
    }

    pub fn has_auth_service(&self) -> bool {
        self.document.issuers.iter().any(|issuer| issuer.service.is_some())
    }
}
