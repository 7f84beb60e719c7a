//! Decides which rate limits are charged before authentication. Pure.
//!
//! Tokens that are spent there stay spent if the credential is then rejected. So on a route that
//! authenticates, only a limit by address comes first: a stranger could empty any other bucket, and lock out
//! the customers who share it.

use std::collections::BTreeSet;

use config::cost::Cost;
use config::gateway::GatewayConfiguration;
use config::ids::QuotaName;
use config::quota::{KeyPart, Quota, QuotaKind};
use config::route::{Access, Charge, Route};

use crate::error::RouteError;
use crate::policy::decision_headers::DecisionHeaders;
use crate::policy::expressions::RouteExpressions;

/// The gateway fills these with the client's address.
const ADDRESS_HEADERS: [&str; 3] = ["forwarded", "x-forwarded-for", "x-real-ip"];

/// The quotas that `route` charges before authentication, for a caller that does not compile the route.
///
/// # Errors
/// An expression is invalid.
pub fn early_quotas_of<'r>(
    document: &GatewayConfiguration,
    route: &'r Route,
) -> Result<BTreeSet<&'r QuotaName>, RouteError> {
    let headers = DecisionHeaders::of_quotas(document, route);
    let expressions = RouteExpressions::of_route(document, route)?;
    Ok(early_quotas(route, |name| document.quota(name.as_str()), &headers, expressions.as_ref()))
}

/// The quotas that `route` charges before authentication. Those with an account never are.
pub(crate) fn early_quotas<'r, 'q>(
    route: &'r Route,
    quota_named: impl Fn(&QuotaName) -> Option<&'q Quota>,
    headers: &DecisionHeaders,
    expressions: Option<&RouteExpressions>,
) -> BTreeSet<&'r QuotaName> {
    let is_early = |charge: &Charge| {
        quota_named(&charge.quota).is_some_and(|quota| {
            quota.kind() == QuotaKind::Rate
                && is_open_to_strangers(route, quota)
                && !needs_authentication(quota, &charge.cost, headers, expressions)
        })
    };

    // The quotas of a choice share the latest phase that any of them needs.
    let early = Charge::entries(&route.charges).filter(|entry| entry.iter().all(is_early));
    early.flatten().map(|charge| &charge.quota).collect()
}

/// Whether the key, the cost or the condition of a rate limit is unknown before authentication.
pub(crate) fn needs_authentication(
    quota: &Quota,
    cost: &Cost,
    headers: &DecisionHeaders,
    expressions: Option<&RouteExpressions>,
) -> bool {
    !quota.is_pre_auth()
        || headers.needs_authentication(quota)
        || cost.is_late()
        || expressions.is_some_and(|expressions| expressions.delays(&quota.name))
}

/// Whether requests to `route` may spend tokens of `quota` before they are authenticated.
fn is_open_to_strangers(route: &Route, quota: &Quota) -> bool {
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
