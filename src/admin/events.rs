//! `/v1/events`: the cluster's timeline.

use std::sync::Arc;

use api::monitoring::{Events, EventsQuery};
use axum::Json;
use axum::extract::{Query, State};

use super::AdminState;

pub async fn list(State(state): State<Arc<AdminState>>, Query(query): Query<EventsQuery>) -> Json<Events> {
    Json(state.monitor.events(query).await)
}
