//! Access control of the admin API: authentication, role-based access control (RBAC), teams and the audit
//! trail.
//!
//! Every request passes [`authentication`], which identifies the [`Principal`] and checks its role against
//! the matched operation, and then [`audit`], which records a change before its handler runs. Handlers call
//! [`authorization`] for the rules that depend on the body.

mod audit;
pub mod authentication;
pub mod authorization;
pub mod controller;
pub mod credentials;
mod cross_site;
pub mod dry_run;
pub mod local_users;
pub mod misplaced_secrets;
pub mod provisioner;
pub mod redaction;
mod team;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use config::ids::TeamName;

use api::operators::Role;

/// The authenticated sender of a request.
#[derive(Clone, Debug, Default)]
pub struct Principal {
    /// The name in the audit trail and the revision history.
    pub name: String,
    /// The team to whose upstreams and routes the operator is restricted.
    pub team: Option<TeamName>,
    pub role: Role,
    /// The scopes that a provisioner may give to API keys.
    pub scopes: Vec<String>,
}

impl Principal {
    /// Only an operator who can apply a configuration needs to read its secrets.
    pub fn gets_redacted_configuration(&self) -> bool {
        self.role < Role::Operator
    }
}

impl<S: Sync> FromRequestParts<S> for Principal {
    type Rejection = !;

    /// A request that did not pass authentication has the lowest role.
    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, !> {
        Ok(parts.extensions.get::<Self>().cloned().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use api::Description;

    use super::*;

    /// The cells of an operation's row in `permissions.txt`, after its method and path.
    fn permissions(operation: &Description) -> String {
        let permits = |role, team| {
            authentication::is_permitted(&Principal { team, role, ..Principal::default() }, operation)
        };
        let team = TeamName::parse("shop").expect("a valid name");
        let columns = [
            ("viewer", permits(Role::Viewer, None)),
            ("billing", permits(Role::Billing, None)),
            ("provisioner", permits(Role::Provisioner, None)),
            ("operator", permits(Role::Operator, None)),
            ("owner", permits(Role::Owner, None)),
            ("team", permits(Role::Operator, Some(team))),
            ("controller", operation.is_open_to_controller),
            ("managed", operation.is_overwritten_by_controller),
        ];
        columns.map(|(name, is_set)| if is_set { name } else { "-" }).join(" ")
    }

    #[test]
    fn every_operation_is_open_to_exactly_the_recorded_callers() {
        let mut recorded: Vec<String> = include_str!("access/permissions.txt")
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();

        for operation in crate::routes::all().into_iter().map(|route| route.description) {
            let row = format!("{} {} {}", operation.method, operation.path, permissions(&operation));
            assert!(recorded.contains(&row), "permissions.txt lacks the row: {row}");
            recorded.retain(|other| *other != row);
        }
        assert!(recorded.is_empty(), "no operation has these rows: {recorded:#?}");
    }
}
