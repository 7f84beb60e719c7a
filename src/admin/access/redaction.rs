//! Removes API keys, operator tokens and JWTs from what the roles below `operator` read.
//!
//! A configuration can have such a secret in any value, and its values recur in contracts, routes, alerts and
//! events. So whole responses are redacted, which also covers operations and fields that are added later.

use std::sync::Arc;

use api::Description;
use auth::secret_scan;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;

use super::Principal;
use crate::offload::Lane;
use crate::rejection::AdminRejection;
use crate::{AdminState, routes};

/// The prefixes of the paths whose responses are not searched.
const UNSEARCHED: [&str; 9] = [
    // Their handlers redact them.
    "/v1/audit",
    "/v1/config",
    // They have only names from the configuration, and a bill needs the exact IDs.
    "/v1/grants",
    "/v1/keys",
    "/v1/search/",
    "/v1/tenants",
    "/v1/usage",
    // They have nothing from the configuration.
    "/v1/openapi.json",
    "/v1/operators",
];

/// Middleware. It must wrap [`crate::offload::reports`], because it takes a slot of the same lane.
pub async fn redact_reads(
    State(admin): State<Arc<AdminState>>,
    principal: Principal,
    request: Request,
    next: Next,
) -> Result<Response, AdminRejection> {
    let path = routes::matched(&request).path;
    let is_searched = principal.gets_redacted_configuration()
        && request.method() == Method::GET
        && path.starts_with("/v1/")
        && !UNSEARCHED.iter().any(|prefix| path.starts_with(prefix));
    let response = next.run(request).await;
    if !is_searched {
        return Ok(response);
    }

    // The handler has built the whole body in memory.
    let (mut head, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await;
    let body = body.map_err(|error| AdminRejection::new(StatusCode::INTERNAL_SERVER_ERROR, error))?;

    let is_large = body.len() > Description::DEFAULT_BODY_BYTES_MAX;
    let keyring = admin.replica.view().keyring.clone();
    let redact = move || secret_scan::redact(&keyring, &String::from_utf8_lossy(&body));
    let redacted =
        if is_large { admin.offload.run(Lane::Reports, move || Ok(redact())).await? } else { redact() };

    head.headers.remove(header::CONTENT_LENGTH);
    Ok(Response::from_parts(head, Body::from(redacted)))
}
