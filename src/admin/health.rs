//! Probes for load balancers and orchestrators: `/livez`, `/readyz`, `/readyz/tokens` and `/readyz/startup`.

use api::cluster::Readiness;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};

use super::AdminState;

const LIVE: &str = "/livez";
const READY: &str = "/readyz";
const READY_FOR_TOKENS: &str = "/readyz/tokens";
const STARTED: &str = "/readyz/startup";
pub const PROBES: [&str; 4] = [LIVE, READY, READY_FOR_TOKENS, STARTED];

/// `filter` selects how much of the readiness the response reveals.
pub fn router<S: Clone + Send + Sync + 'static>(
    admin: &AdminState,
    filter: fn(Readiness) -> Readiness,
) -> Router<S> {
    let respond = move |readiness: Readiness, is_ready: fn(&Readiness) -> bool| {
        let status = if is_ready(&readiness) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        (status, Json(filter(readiness)))
    };
    let readyz = |is_ready: fn(&Readiness) -> bool| {
        let probe = admin.probe.clone();
        get(move || async move { respond(probe.read(), is_ready) })
    };
    let monitor = admin.monitor.clone();
    let startup = move || async move { respond(monitor.startup_readiness().await, Readiness::serves) };
    Router::new()
        .route(LIVE, get(|| async { "ok\n" }))
        .route(READY, readyz(Readiness::serves))
        .route(READY_FOR_TOKENS, readyz(Readiness::serves_tokens))
        .route(STARTED, get(startup))
}
