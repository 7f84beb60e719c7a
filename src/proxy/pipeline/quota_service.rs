//! The quota service: decides for other proxies and for applications, on a listener of its own.
//!
//! ```text
//! envoy         Envoy's rate limit service (gRPC)  ┐ the caller names the quotas and their keys
//! json          POST /v1/check and /v1/report      ┘ (`check`, `report`)
//! forward_auth  the caller describes a request, which passes the pipeline up to its admission
//! health        the gRPC health check
//! ```
//!
//! Every decision is an exchange, so it appears in the metrics, the access log, traces and `explain`. No
//! reservation outlives its call, so costs are settled at once.

mod check;
pub mod envoy;
mod forward_auth;
mod grpc;
pub mod health;
mod idempotency;
mod json;
mod report;

use std::sync::Arc;

use http::header::{self, HeaderMap, HeaderName};
use http::{Request, Response, StatusCode};
use message::body::Incoming;
use message::caller::Caller;
use message::rejection::{CallError, Rejection};
use router::charging::settlement::Delivery;
use telemetry::exchange::Exchange;

use super::Gateway;
use crate::response::ResponseBody;

const TOKEN: HeaderName = HeaderName::from_static("quorumgate-token");

/// Produces the response to any call except those that [`envoy::is_call`] or [`health::is_call`] selects.
pub async fn handle(
    gateway: &Gateway,
    caller: &Arc<Caller>,
    request: Request<Option<Incoming>>,
) -> Response<ResponseBody> {
    match forward_auth::Convention::of(request.uri().path()) {
        Some(convention) => forward_auth::handle(gateway, caller, request, convention).await,
        None => json::handle(gateway, caller, request).await,
    }
}

/// Verifies the caller's token. The TLS handshake has verified its certificate.
fn authenticate_caller(caller: &Caller, token: Option<&[u8]>) -> Result<(), CallError> {
    let is_accepted =
        caller.quota_service.as_ref().is_some_and(|tokens| tokens.accepts(caller.peer.ip(), token));
    if is_accepted { Ok(()) } else { Err(CallError::CallerDenied) }
}

/// The caller's token, from `Quorumgate-Token` or else `Authorization`. Not for forward auth, where
/// `Authorization` belongs to the proxy's client.
fn caller_token(headers: &HeaderMap) -> Option<&[u8]> {
    if let Some(token) = headers.get(TOKEN) {
        return Some(token.as_bytes());
    }

    let authorization = headers.get(header::AUTHORIZATION)?.as_bytes();
    let (scheme, token) = authorization.split_at_checked("bearer ".len())?;
    if scheme.eq_ignore_ascii_case(b"bearer ") { Some(token) } else { None }
}

/// Bills the fixed costs of an admitted call. The outcome of the request is never known, so nothing is
/// refunded.
fn bill(exchange: &mut Exchange) {
    if let Some(settlement) = &mut exchange.settlement {
        settlement.on_head(Delivery::Responded { status: StatusCode::OK, headers: &HeaderMap::new() }, &[]);
    }
}

fn invalid(sentence: &'static str) -> Rejection {
    CallError::Invalid(sentence).into()
}
