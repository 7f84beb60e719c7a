//! Decides which rate limits are charged before authentication. Pure.
//!
//! Tokens that are spent there stay spent if the credential is then rejected. So on a route that
//! authenticates, only a limit by address comes first: a stranger could empty any other bucket, and lock out
//! the customers who share it.

use config::quota::{KeyPart, Quota};
use config::route::{Access, Route};

/// The gateway fills these with the client's address.
const ADDRESS_HEADERS: [&str; 3] = ["forwarded", "x-forwarded-for", "x-real-ip"];

/// Whether requests to `route` may spend tokens of `quota` before they are authenticated. The key, the cost
/// and the condition must be known by then too.
pub fn is_open_to_strangers(route: &Route, quota: &Quota) -> bool {
    (!authenticates(route) || counts_by_address(quota)) && !validates_first(route)
}

/// Without an authentication step to protect, every quota can wait until the request is validated.
pub(crate) fn validates_first(route: &Route) -> bool {
    route.contract.is_some()
        && route.access == Access::Public
        && route.forward_auth.is_none()
        && route.require.is_empty()
}

fn authenticates(route: &Route) -> bool {
    route.access.credentials().is_some() || route.forward_auth.is_some()
}

/// Whether each bucket belongs to one address.
pub(crate) fn counts_by_address(quota: &Quota) -> bool {
    quota.key.iter().any(|part| match part {
        KeyPart::Address => true,
        KeyPart::Header(name) => is_address_header(name),
        _ => false,
    })
}

pub(crate) fn is_address_header(name: &str) -> bool {
    ADDRESS_HEADERS.contains(&name)
}
