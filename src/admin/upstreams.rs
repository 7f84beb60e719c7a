//! `/v1/upstreams`: the endpoints of all upstreams, as this node sees them.

use std::sync::Arc;

use api::monitoring::Upstreams;
use axum::Json;
use axum::extract::State;

use super::AdminState;

pub async fn list(State(state): State<Arc<AdminState>>) -> Json<Upstreams> {
    let revision = state.replica.view().revision.0;
    Json(Upstreams { node: state.name.to_string(), revision, upstreams: state.monitor.upstreams() })
}
