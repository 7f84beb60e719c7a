//! `/metrics`: Prometheus metrics.

use std::sync::Arc;

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};

use super::AdminState;

pub(super) async fn metrics(State(state): State<Arc<AdminState>>) -> Response {
    render_metrics(&state, true)
}

pub(super) fn render_metrics(state: &AdminState, names_tenants: bool) -> Response {
    ([(header::CONTENT_TYPE, control::metrics::CONTENT_TYPE)], state.monitor.render_metrics(names_tenants))
        .into_response()
}
