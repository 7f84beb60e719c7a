//! Serves the OAuth metadata of routes with `access.resource_metadata`. It needs no credential, because a
//! client reads it to get one.
//!
//! This is not part of the routing step, which the quota service shares: its calling proxy would take the 200
//! for an approval.

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Method, Response};
use message::received::Received;
use message::rejection::Rejection;
use router::policy::ip_restriction;
use router::policy::resource_metadata::ResourceMetadata;
use telemetry::exchange::Exchange;

use crate::steps::StepServices;

/// `None`: the request is not for a document that a route publishes. It is routed as usual, so an upstream
/// can serve its own.
///
/// # Errors
/// The route's IP lists deny the client.
#[inline]
pub(super) fn serve(
    services: &StepServices,
    received: &Received,
    exchange: &mut Exchange,
) -> Result<Option<Box<Response<Bytes>>>, Rejection> {
    match ResourceMetadata::resource_path(received.sent_path()) {
        Some(path) => serve_for(services, received, path, exchange),
        None => Ok(None),
    }
}

/// `path` is that of the resource, as the client wrote it.
#[cold]
fn serve_for(
    services: &StepServices,
    received: &Received,
    path: &str,
    exchange: &mut Exchange,
) -> Result<Option<Box<Response<Bytes>>>, Rejection> {
    if received.arrival().caller.is_acme_only {
        return Ok(None);
    }
    let is_preflight = received.preflight().is_some();
    if !is_preflight && !matches!(*received.method(), Method::GET | Method::HEAD) {
        return Ok(None);
    }

    exchange.cohort = services.routes.cohort(received);
    let Some(rule) = services.routes.protected_resource(exchange.cohort.as_ref(), received) else {
        return Ok(None);
    };
    let Some(metadata) = &rule.resource_metadata else { return Ok(None) };

    let response = match &rule.cors {
        Some(cors) if is_preflight => cors.preflight(received.headers()),
        None if is_preflight => return Ok(None),
        _ => {
            let document = metadata.document(&(received.visit().origin + path));
            let mut response = Response::new(Bytes::from(document.to_string()));
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
            response
        }
    };

    exchange.rule = Some(rule.clone());
    exchange.address = Some(received.address());
    ip_restriction::check_route(&rule, received)?;
    Ok(Some(Box::new(response)))
}
