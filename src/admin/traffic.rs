//! `/v1/routes`, `/v1/plans`, `/v1/search/tenants` and a tenant's traffic: the reads behind the console's
//! pages.

use std::sync::Arc;

use api::monitoring::{
    PlanInfo, PlanList, RouteDetails, RouteList, RoutesQuery, TenantMatches, TenantSearchQuery, TenantTraffic,
};
use axum::Json;
use axum::extract::{Path, Query, State};
use config::ids::TenantId;

use super::AdminState;
use super::access::Principal;
use super::rejection::AdminRejection;

pub async fn routes(
    State(state): State<Arc<AdminState>>,
    Query(query): Query<RoutesQuery>,
) -> Json<RouteList> {
    Json(state.monitor.routes(&query).await)
}

pub async fn route(
    State(state): State<Arc<AdminState>>,
    Path(name): Path<String>,
    principal: Principal,
) -> Result<Json<RouteDetails>, AdminRejection> {
    let unknown = || AdminRejection::not_found(format!("Route {name:?} is not in the active configuration."));
    let hides_secrets = principal.gets_redacted_configuration();
    Ok(Json(state.monitor.route(&name, hides_secrets).await.ok_or_else(unknown)?))
}

pub async fn plans(State(state): State<Arc<AdminState>>) -> Json<PlanList> {
    let configuration = state.replica.view().configuration.clone().unwrap_or_default();
    let plans = configuration.plans.iter().map(|plan| PlanInfo {
        name: plan.name.to_string(),
        limits: plan.limits.iter().map(|(quota, limit)| (quota.to_string(), (*limit).into())).collect(),
    });
    Json(PlanList { plans: plans.collect() })
}

pub async fn search_tenants(
    State(state): State<Arc<AdminState>>,
    Query(query): Query<TenantSearchQuery>,
) -> Json<TenantMatches> {
    Json(state.monitor.search_tenants(query).await)
}

pub async fn tenant(
    State(state): State<Arc<AdminState>>,
    Path(tenant): Path<String>,
) -> Result<Json<TenantTraffic>, AdminRejection> {
    Ok(Json(state.monitor.tenant_traffic(TenantId::parse(&tenant)?).await))
}
