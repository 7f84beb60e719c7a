//! `/v1/versions`: the API versions of routes, and the tenants that still call them.

use std::sync::Arc;

use api::monitoring::{VersionCaller, VersionUsage, Versions};
use axum::Json;
use axum::extract::State;

use super::AdminState;

pub async fn list(State(state): State<Arc<AdminState>>) -> Json<Versions> {
    let view = state.replica.view();
    let quorum = state.monitor.quorum();
    let by_version = state.telemetry.callers();

    let routes = view.configuration.iter().flat_map(|config| &config.routes);
    let versions = routes.filter_map(|route| {
        let lifecycle = route.lifecycle.as_ref()?;
        let callers = by_version.get(&(route.name.clone(), lifecycle.version.clone()));
        let (top, others) = callers.map_or_default(|callers| callers.top());
        let top = top.into_iter().map(|(tenant, calls)| VersionCaller {
            tenant: tenant.map(ToString::to_string),
            requests: calls.count,
            error_max: calls.over,
            last_ms: calls.last.0,
        });

        Some(VersionUsage {
            route: route.name.to_string(),
            version: lifecycle.version.to_string(),
            deprecated_s: lifecycle.deprecated.map(u64::from),
            sunset_s: lifecycle.sunset.map(u64::from),
            requests: callers.map_or(0, |callers| callers.total()),
            others,
            callers: top.collect(),
        })
    });

    Json(Versions {
        node: state.name.to_string(),
        revision: view.revision.0,
        quorum: quorum.is_held(),
        view_age_ms: quorum.confirmed.map(|age| age.as_millis() as u64),
        versions: versions.collect(),
    })
}
