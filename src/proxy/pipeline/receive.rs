//! Before the pipeline: validates a request and opens its exchange record.

use std::sync::Arc;

use gateway_io::stream::rate::Credit;
use http::request::Parts;
use http::{HeaderValue, Method, header};
use message::body::{ClientBody, Incoming};
use message::caller::Caller;
use message::grpc;
use message::header_set::HeaderSet;
use message::received::{Arrival, Received};
use message::recorded_path::RecordedPath;
use message::rejection::Rejection;
use telemetry::access_log;
use telemetry::exchange::Exchange;
use tokio::time::Instant;

use super::Gateway;

/// A request that has been validated and recorded, but has not entered the pipeline yet.
pub struct PendingRequest {
    pub(super) received: Result<Received, Rejection>,
    pub(super) exchange: Box<Exchange>,
    /// The content type, if the request is a gRPC call.
    pub(super) grpc: Option<HeaderValue>,
}

/// Takes over a request from its connection. Separate from [`super::handle`], whose future would otherwise
/// have to hold the unboxed request.
pub fn begin(
    gateway: &Gateway,
    caller: &Arc<Caller>,
    request: http::Request<Option<Incoming>>,
) -> PendingRequest {
    begin_with(gateway, caller, request, Received::check_classified)
}

/// [`begin`] with `validate` in place of the standard validation of the request head.
#[inline]
pub(super) fn begin_with(
    gateway: &Gateway,
    caller: &Arc<Caller>,
    request: http::Request<Option<Incoming>>,
    validate: impl FnOnce(HeaderSet, Parts, ClientBody, Arrival) -> Result<Received, Rejection>,
) -> PendingRequest {
    let arrival = Arrival { id: gateway.ids.next(), caller: caller.clone(), at: Instant::now() };
    gateway.recorder.received();

    let limits = &gateway.limits;
    let (parts, incoming) = request.into_parts();
    let method = parts.method.clone();
    let present = HeaderSet::of(&parts.headers);

    // A rejected gRPC call gets status 200, which would open a tunnel in response to CONNECT.
    let may_be_grpc = present.has(HeaderSet::CONTENT_TYPE) && method != Method::CONNECT;
    let grpc = if may_be_grpc { grpc::content_type(&parts.headers).cloned() } else { None };

    let credit = Credit::new(limits.body_rate_min);
    let body = ClientBody::new(incoming, limits.body_bytes_max, limits.body_idle_timeout, credit);
    let end = body.request_end();

    let mut exchange =
        Exchange::begin(gateway.observers.clone(), arrival.clone(), method, &parts.headers, present, end);
    if let Some(trace) = &mut exchange.attempts.trace {
        trace.received(&parts, caller);
    }
    exchange.path = RecordedPath::new(parts.uri.path());
    exchange.is_grpc = grpc.is_some();
    exchange.target = access_log::capture(&parts);
    if present.has(HeaderSet::ORIGIN) {
        exchange.origin = parts.headers.get(header::ORIGIN).cloned();
        exchange.cors_target = Some((parts.uri.clone(), parts.headers.get(header::HOST).cloned()));
    }

    let received = if parts.headers.len() > limits.headers_max {
        // Only HTTP/2 gets here: hyper enforces the limit for HTTP/1.1.
        Err(Rejection::TooManyHeaders { fields_max: limits.headers_max })
    } else {
        validate(present, parts, body, arrival)
    };

    // Credentials must not reach the access log.
    if let Some(target) = &mut exchange.target {
        access_log::redact(target, || {
            let routes = &gateway.services.routes;
            let cohort = received.as_ref().ok().and_then(|received| routes.cohort(received));
            routes.common(cohort.as_ref())
        });
    }

    PendingRequest { received, exchange, grpc }
}
