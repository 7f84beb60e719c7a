//! Access control of the admin API: authentication, role-based access control (RBAC), teams and the audit trail.
//!
//! Every request passes [`authentication`], which identifies the [`Principal`] and checks its role against the method and path,
//! and then [`audit`], which records a change before its handler runs. Handlers call [`authorization`] for the rules that depend on
//! the body.

mod audit;
pub mod authentication;
pub mod authorization;
pub mod controller;
pub mod credentials;
mod team;

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use axum::http::Method;
use axum::http::request::Parts;
use config::ids::TeamName;

use api::operators::Role;

/// The start of the paths of grants and resets.
const QUOTAS_PREFIX: &str = "/v1/quotas/";
/// The start of the paths of one tenant.
const TENANTS_PREFIX: &str = "/v1/tenants/";

/// The authenticated sender of a request.
#[derive(Clone, Debug)]
pub struct Principal {
    /// The name in the audit trail and the revision history.
    pub name: String,
    /// The team to whose upstreams and routes the operator is restricted.
    pub team: Option<TeamName>,
    pub role: Role,
}

impl<S: Sync> FromRequestParts<S> for Principal {
    type Rejection = Infallible;

    /// A request that did not pass authentication has the lowest role.
    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let anonymous = || Self { name: String::new(), team: None, role: Role::Viewer };
        Ok(parts.extensions.get::<Self>().cloned().unwrap_or_else(anonymous))
    }
}

/// The lowest role that may send a request.
pub fn required_role(method: &Method, path: &str) -> Role {
    if *method == Method::GET || *method == Method::HEAD {
        Role::Viewer
    } else if ["/v1/cluster/", "/v1/operators", "/v1/test/"].iter().any(|prefix| path.starts_with(prefix)) {
        Role::Owner
    } else if path == "/v1/tenants"
        || [TENANTS_PREFIX, QUOTAS_PREFIX].iter().any(|prefix| path.starts_with(prefix))
    {
        Role::Billing
    } else {
        Role::Operator
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_requires_a_viewer_and_managing_operators_an_owner() {
        assert_eq!(required_role(&Method::GET, "/v1/operators"), Role::Viewer);
        assert_eq!(required_role(&Method::POST, "/v1/config"), Role::Operator);
        assert_eq!(required_role(&Method::DELETE, "/v1/keys/ci"), Role::Operator);
        for path in ["/v1/operators", "/v1/operators/anna", "/v1/cluster/leave"] {
            assert_eq!(required_role(&Method::POST, path), Role::Owner);
        }
        for path in
            ["/v1/tenants", "/v1/tenants/acme", "/v1/tenants/acme/suspend", "/v1/quotas/monthly/grants"]
        {
            assert_eq!(required_role(&Method::POST, path), Role::Billing);
        }
        assert!([Role::Viewer, Role::Billing, Role::Operator, Role::Owner].is_sorted_by(|a, b| a < b));
    }
}
