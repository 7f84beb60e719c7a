//! The routing step. It also responds to the requests that no route handles: ACME challenges, the gateway's login endpoints and
//! CORS preflights.

use std::net::IpAddr;
use std::ops::ControlFlow::{self, Break, Continue};

use bytes::Bytes;
use http::{HeaderMap, Response};
use message::received::Received;
use message::rejection::Rejection;
use telemetry::exchange::Exchange;

use super::{Gateway, acme_challenge, login};
use crate::steps::Routed;

/// Finds the request's route, or breaks with the gateway's own response.
pub(super) async fn route(
    gateway: &Gateway,
    received: Received,
    exchange: &mut Exchange,
) -> Result<ControlFlow<Box<Response<Bytes>>, Routed>, Rejection> {
    exchange.cohort = gateway.services.routes.cohort(&received);
    let address = received.address();
    if let Some(target) = &mut exchange.target {
        target.address = Some(address);
    }
    if let Some(response) = acme_challenge::response(&gateway.services, &received) {
        return Ok(Break(response));
    }
    if login::may_be_endpoint(&received) {
        check_address(gateway, exchange, address)?;
        let page =
            Box::pin(login::handle_endpoint(&gateway.services, &received, exchange.cohort.as_ref())).await;
        if let Some(page) = page {
            return page.map(|page| Break(Box::new(page)));
        }
    }
    let declared_bytes = received.declared_bytes();
    let preflight = received.preflight().is_some().then(|| Box::new(received.headers().clone()));
    let routed = match Routed::find(&gateway.services, received).await {
        Err(rejection @ (Rejection::NoRoute { .. } | Rejection::MethodNotAllowed { .. })) => {
            let response = preflight.and_then(|headers| unrouted_preflight(gateway, exchange, &headers));
            if let Some(response) = response {
                return Ok(Break(Box::new(response)));
            }
            check_address(gateway, exchange, address)?;
            let bytes_max = gateway.limits.body_bytes_max;
            return Err(if declared_bytes > bytes_max {
                Rejection::BodyTooLarge { bytes_max }
            } else {
                rejection
            });
        }
        found => found?,
    };
    exchange.rule = Some(routed.rule().clone());
    exchange.variables = routed.received().variables().cloned();
    Ok(match routed.preflight() {
        Some(response) => Break(Box::new(response)),
        None => Continue(routed),
    })
}

/// Applies the top-level IP lists to a request without a route.
fn check_address(gateway: &Gateway, exchange: &Exchange, address: IpAddr) -> Result<(), Rejection> {
    let common = gateway.services.routes.common(exchange.cohort.as_ref());
    let lists = common.as_ref().and_then(|common| common.ip_restriction.as_ref());
    lists.map_or(Ok(()), |lists| lists.check(address))
}

/// Applies the top-level CORS policy to a preflight without a route, so that the web page can read the 404 or 405.
fn unrouted_preflight(
    gateway: &Gateway,
    exchange: &Exchange,
    headers: &HeaderMap,
) -> Option<Response<Bytes>> {
    let common = gateway.services.routes.common(exchange.cohort.as_ref())?;
    Some(common.cors.as_ref()?.preflight(headers))
}
