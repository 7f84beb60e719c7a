//! `/v1/requests`: recent failed requests, and the explanation of a single request.

use std::sync::Arc;

use api::monitoring::{FailedRequests, RequestRecord, RequestsQuery};
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;

use super::AdminState;
use super::rejection::AdminRejection;

pub async fn list(
    State(state): State<Arc<AdminState>>,
    Query(query): Query<RequestsQuery>,
) -> Json<FailedRequests> {
    Json(state.monitor.failed_requests(query).await)
}

pub async fn explain(
    State(state): State<Arc<AdminState>>,
    Path(id): Path<String>,
) -> Result<Json<RequestRecord>, AdminRejection> {
    let digits = id.replace('-', "");
    let Some(id) = u128::from_str_radix(&digits, 16).ok().filter(|_| digits.len() == 32) else {
        return Err(AdminRejection::invalid(format!(
            "{id:?} is not a request ID. Use the 32 hexadecimal digits of `x-request-id`."
        )));
    };
    state
        .monitor
        .explain(id)
        .await
        .map(Json)
        .map_err(|error| AdminRejection::new(StatusCode::NOT_FOUND, error))
}
