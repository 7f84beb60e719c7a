//! Selects the CORS policy of a response.

use std::sync::Arc;

use config::{host, path_normalization};
use http::uri::Authority;
use http::{HeaderMap, Method};
use message::rejection::Rejection;
use router::RouteRule;
use telemetry::exchange::Exchange;

use super::Gateway;

/// Applies the route's policy. A request that was rejected before it had a route gets the policy of the route
/// for its host and path, or else the top-level one.
pub(super) fn add_headers(
    gateway: &Gateway,
    exchange: &Exchange,
    rejection: Option<&Rejection>,
    headers: &mut HeaderMap,
) {
    let nearest =
        if needs_nearest_route(exchange, rejection) { nearest_route(gateway, exchange) } else { None };

    if let Some(rule) = exchange.rule.as_ref().or(nearest.as_ref()) {
        if let Some(policy) = &rule.cors {
            policy.mark(headers, exchange.origin.as_ref());
        }
    } else if let Some(common) = gateway.services.routes.common(exchange.cohort.as_ref())
        && let Some(policy) = &common.cors
    {
        policy.mark(headers, exchange.origin.as_ref());
    }
}

fn needs_nearest_route(exchange: &Exchange, rejection: Option<&Rejection>) -> bool {
    if exchange.rule.is_some() {
        return false;
    }

    match rejection {
        None => false,
        // A 404 must not reveal a route whose conditions the request does not meet.
        Some(Rejection::NoRoute { .. }) => false,
        // No web page can read a rejected preflight.
        Some(_) => exchange.method != Method::OPTIONS,
    }
}

/// The request may be malformed. A path that cannot be normalized is compared as it was sent.
fn nearest_route(gateway: &Gateway, exchange: &Exchange) -> Option<Arc<RouteRule>> {
    let (uri, host_header) = exchange.cors_target.as_ref()?;
    let authority = match uri.authority() {
        Some(authority) => authority.clone(),
        None => Authority::try_from(host_header.as_ref()?.as_bytes()).ok()?,
    };
    let host = host::normalize(authority.host())?;

    let normalized = path_normalization::read(uri.path()).ok().flatten();
    let path = normalized.as_ref().map_or(uri.path(), |path| path.normalized.as_str());

    let listener = exchange.arrival.caller.listener();
    gateway.services.routes.nearest(exchange.cohort.as_ref(), listener, exchange.method.as_str(), &host, path)
}
