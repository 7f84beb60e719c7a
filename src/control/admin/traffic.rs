//! `/v1/routes` and `/v1/search/tenants`: the lists from which the console's pages start.

use std::sync::Arc;

use api::monitoring::{RouteList, TenantMatches, TenantSearchQuery};
use axum::Json;
use axum::extract::{Query, State};

use super::AdminState;

pub async fn routes(State(state): State<Arc<AdminState>>) -> Json<RouteList> {
    Json(state.monitor.routes().await)
}

pub async fn search_tenants(
    State(state): State<Arc<AdminState>>,
    Query(query): Query<TenantSearchQuery>,
) -> Json<TenantMatches> {
    Json(state.monitor.search_tenants(query).await)
}
