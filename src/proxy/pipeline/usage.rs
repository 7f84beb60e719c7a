//! The response of a route with `usage: true`: the caller's own usage in the current periods.

use api::usage::UsageRow;
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Method, Response};
use router::quota_key::KeySource;
use router::rejection::Rejection;
use router::usage::{UsageKey, UsageRule};
use serde::Serialize;

use crate::steps::{Admitted, StepServices};

#[derive(Serialize)]
struct OwnUsage {
    usage: Vec<UsageRow>,
}

/// Reads this node's replica, so the request costs no log entry.
///
/// # Errors
/// The method is neither GET nor HEAD.
pub(super) fn respond(
    services: &StepServices,
    rule: &UsageRule,
    admitted: &Admitted,
) -> Result<Response<Bytes>, Rejection> {
    let received = admitted.received();
    if !matches!(*received.method(), Method::GET | Method::HEAD) {
        let allowed = vec!["GET".to_owned(), "HEAD".to_owned()];
        return Err(Rejection::MethodNotAllowed { method: received.method().clone(), allowed });
    }
    let caller = KeySource {
        headers: received.headers(),
        address: received.address(),
        identity: admitted.identity().map(AsRef::as_ref),
        with_origin: services.quotas.keys_have_origin(),
    };
    let rows = rule.keys(&caller).filter_map(|UsageKey { key, has_route }| {
        let mut row = services.accounts.usage(key.of(&caller)).filter(|row| *has_route || row.used > 0)?;
        // An account that has not been used yet has no label.
        row.label = key.label(&caller);
        Some(UsageRow::from(&row))
    });
    let body = serde_json::to_vec(&OwnUsage { usage: rows.collect() });
    let mut response =
        Response::new(body.map_err(|_| Rejection::Internal { why: "usage could not be serialized" })?.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}
