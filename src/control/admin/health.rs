//! Liveness and readiness probes for load balancers: `/livez`, `/readyz` and `/readyz/tokens`.

use api::cluster::Readiness;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};

use crate::monitor::health::Probe;

/// `filter` selects how much of the readiness the response reveals.
pub fn router<S: Clone + Send + Sync + 'static>(
    probe: &Probe,
    filter: fn(Readiness) -> Readiness,
) -> Router<S> {
    let readyz = |is_ready: fn(&Readiness) -> bool| {
        let probe = probe.clone();
        get(move || async move {
            let readiness = probe.read();
            let status = if is_ready(&readiness) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
            (status, Json(filter(readiness)))
        })
    };
    Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", readyz(Readiness::serves))
        .route("/readyz/tokens", readyz(Readiness::serves_tokens))
}
