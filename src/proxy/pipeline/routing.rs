//! The routing step. It also responds to the requests that no route handles: ACME challenges, the gateway's
//! login endpoints and CORS preflights.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Response};
use message::readings::FormScanner;
use message::received::Received;
use message::rejection::Rejection;
use router::policy::ip_restriction::IpRule;
use telemetry::exchange::Exchange;
use telemetry::settings::Dropped;

use super::{Gateway, acme_challenge, grpc_web, login};
use crate::steps::Routed;

/// Finds the request's route, or breaks with the gateway's own response.
pub(super) async fn route(
    gateway: &Gateway,
    received: Received,
    exchange: &mut Exchange,
) -> Result<ControlFlow<Box<Response<Bytes>>, Routed>, Rejection> {
    // During a rollout, the client's cohort selects the canary or the baseline revision.
    exchange.cohort = gateway.services.routes.cohort(&received);
    let address = received.address();
    exchange.address = Some(address);

    if let Some(response) = acme_challenge::response(&gateway.services, &received) {
        return Ok(Break(response));
    }
    if received.arrival().caller.is_acme_only {
        return Err(Rejection::Misdirected { why: "this port serves only ACME challenges" });
    }
    if login::may_be_endpoint(&received) {
        if let Some(lists) = top_level_lists(gateway, exchange) {
            lists.check_request(&received)?;
        }
        let cohort = exchange.cohort.as_ref();
        let response = Box::pin(login::handle_endpoint(&gateway.services, &received, cohort)).await?;
        if let Some(response) = response {
            return Ok(Break(Box::new(response)));
        }
    }

    // Routing consumes the request, so keep what the response to a request without a route needs.
    let declared_bytes = received.declared_bytes();
    let preflight_headers =
        if received.preflight().is_some() { Some(Box::new(received.headers().clone())) } else { None };

    let mut routed = match Routed::find(&gateway.services, received).await {
        Ok(routed) => routed,
        Err(rejection @ (Rejection::NoRoute { .. } | Rejection::MethodNotAllowed { .. })) => {
            if let Some(headers) = preflight_headers
                && let Some(response) = unrouted_preflight(gateway, exchange, &headers)
            {
                return Ok(Break(Box::new(response)));
            }

            // The top-level IP lists and the node's body limit take precedence over the 404 or 405.
            if let Some(lists) = top_level_lists(gateway, exchange) {
                lists.check(address)?;
            }
            let bytes_max = gateway.limits.body_bytes_max;
            if declared_bytes > bytes_max {
                return Err(Rejection::BodyTooLarge { bytes_max });
            }
            return Err(rejection);
        }
        Err(rejection) => return Err(rejection),
    };

    record_route(&routed, exchange);
    if routed.may_have_form()
        && let Some(scanner) = routed.form_scanner(&gateway.services, exchange.cohort.as_ref())
    {
        routed = Box::pin(route_form(gateway, routed, scanner, exchange)).await?;
    }
    if exchange.is_grpc {
        grpc_web::translate_request(&mut routed, exchange);
    }
    match routed.preflight() {
        Some(response) => Ok(Break(Box::new(response))),
        None => Ok(Continue(routed)),
    }
}

/// A form can override the method, and so select another route.
async fn route_form(
    gateway: &Gateway,
    routed: Routed,
    scanner: Box<FormScanner>,
    exchange: &mut Exchange,
) -> Result<Routed, Rejection> {
    let Gateway { services, metered_bodies, limits, .. } = gateway;
    let routed = routed.with_form_override(scanner, services, metered_bodies, limits.body_bytes_max).await?;
    record_route(&routed, exchange);
    Ok(routed)
}

/// Records the request's route and variables, and the headers that the route will drop.
fn record_route(routed: &Routed, exchange: &mut Exchange) {
    exchange.rule = Some(routed.rule().clone());
    exchange.variables = routed.received().variables().cloned();

    let has_droppable_headers = exchange.present.has(Dropped::CANDIDATES);
    if has_droppable_headers {
        exchange.dropped = Dropped::of(routed.rule(), routed.received().headers());
    }
}

/// The IP lists for a request without a route.
fn top_level_lists(gateway: &Gateway, exchange: &Exchange) -> Option<Arc<IpRule>> {
    gateway.services.routes.common(exchange.cohort.as_ref())?.ip_restriction.clone()
}

/// Applies the top-level CORS policy to a preflight without a route, so that the web page can read the 404 or
/// 405.
fn unrouted_preflight(
    gateway: &Gateway,
    exchange: &Exchange,
    headers: &HeaderMap,
) -> Option<Response<Bytes>> {
    let common = gateway.services.routes.common(exchange.cohort.as_ref())?;
    Some(common.cors.as_ref()?.preflight(headers))
}
