//! Probes for load balancers and orchestrators: `/livez`, `/readyz`, `/readyz/tokens` and `/readyz/startup`.

use api::cluster::Readiness;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{StatusCode, header};
use axum::routing::get;
use axum::{Json, Router};
use control::monitor::health::Probe;

use super::AdminState;
use super::connection::Peer;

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

/// Records the checks of load balancers, from which the default of `limits.drain_delay` is derived.
///
/// A kubelet's probes do not count. Kubernetes removes a stopping pod from its Services without them, and kills
/// the pod after its grace period.
pub async fn record_check(
    State(probe): State<Probe>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
) -> Request {
    let path = [READY, READY_FOR_TOKENS].into_iter().find(|path| *path == request.uri().path());
    let agent = request.headers().get(header::USER_AGENT);
    let is_kubelet = agent.is_some_and(|agent| agent.as_bytes().starts_with(b"kube-probe/"));
    if let Some(path) = path
        && !is_kubelet
    {
        probe.record_check(peer.address, path);
    }
    request
}
