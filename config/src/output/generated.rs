//! The parts of a configuration that the Kubernetes controller generates.

use crate::access::{Access, HtpasswdEntry};
use crate::configuration::GatewayConfiguration;

/// The length of the hash that ends a generated name.
pub const HASH_CHARS: usize = 12;

const REDACTED: &str = "(redacted)";

/// Whether a route, upstream, quota, listener or endpoint set has a name of the form that is reserved for the
/// controller.
pub fn is_generated(name: &str) -> bool {
    name.rsplit_once("--")
        .is_some_and(|(_, hash)| hash.len() == HASH_CHARS && hash.chars().all(|c| c.is_digit(32)))
}

/// Replaces the credentials that come from the Secrets and ConfigMaps of namespaces. Returns whether there
/// were any.
pub fn redact(configuration: &mut GatewayConfiguration) -> bool {
    let mut is_changed = false;
    for route in configuration.routes.iter_mut().filter(|route| is_generated(route.name.as_str())) {
        if let Access::Credential(access) = &mut route.access
            && let Some(basic_auth) = &mut access.basic_auth
        {
            basic_auth.users = vec![HtpasswdEntry::locked(REDACTED)];
            is_changed = true;
        }
        for value in route.forward_auth.iter_mut().flat_map(|it| it.headers.values_mut()) {
            *value = REDACTED.into();
            is_changed = true;
        }
    }
    is_changed
}
