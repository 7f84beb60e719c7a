//! The routes for cluster status, membership and monitoring.

use std::sync::Arc;

use api::cluster::{self, Readiness};
use api::monitoring;
use axum::Router;
use axum::routing::get;

use super::route::{Route, route};
use super::{
    AdminState, bootstrap, console, drain, events, health, members, overview, requests, status, traffic,
    upstreams, versions,
};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route(&cluster::STATUS, status::show),
        route(&cluster::INIT, bootstrap::init),
        route(&cluster::LEAVE, members::leave),
        route(&cluster::REPLACE, members::replace),
        route(&monitoring::OVERVIEW, overview::show),
        route(&monitoring::EVENTS, events::list),
        route(&monitoring::FAILED_REQUESTS, requests::list),
        route(&monitoring::EXPLAIN, requests::explain),
        route(&monitoring::ROUTES, traffic::routes),
        route(&monitoring::GET_ROUTE, traffic::route),
        route(&monitoring::LIST_PLANS, traffic::plans),
        route(&monitoring::SEARCH_TENANTS, traffic::search_tenants),
        route(&monitoring::TENANT_TRAFFIC, traffic::tenant),
        route(&monitoring::VERSIONS, versions::list),
        route(&monitoring::UPSTREAMS, upstreams::list),
        route(&monitoring::DRAIN, drain::drain),
    ]
}

/// Admin routes that the OpenAPI document omits: health checks, the console, and its event stream.
pub(super) fn undocumented(state: &AdminState) -> Router<Arc<AdminState>> {
    health::router(state, std::convert::identity)
        .merge(console::router())
        .route("/v1/overview/live", get(overview::live))
}

/// The routes of the health listener, which report readiness without the reasons.
pub(super) fn public_health(state: &AdminState) -> Router<Arc<AdminState>> {
    health::router(state, Readiness::without_components)
        .layer(axum::middleware::map_request_with_state(state.probe.clone(), health::record_check))
}
