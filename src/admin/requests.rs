//! `/v1/requests`: recent failed requests, and the explanation of a single request.

use std::sync::Arc;

use api::monitoring::{FailedRequests, RequestRecord, RequestsQuery};
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;

use super::AdminState;
use super::access::Principal;
use super::access::authorization::hide_foreign_paths;
use super::rejection::AdminRejection;

pub async fn list(
    State(state): State<Arc<AdminState>>,
    principal: Principal,
    Query(query): Query<RequestsQuery>,
) -> Json<FailedRequests> {
    let mut failed = state.monitor.failed_requests(query).await;
    hide_foreign_paths(&principal, &state.replica.view(), &mut failed.requests);
    Json(failed)
}

pub async fn explain(
    State(state): State<Arc<AdminState>>,
    principal: Principal,
    Path(id): Path<String>,
) -> Result<Json<RequestRecord>, AdminRejection> {
    let digits = id.replace('-', "");
    let (32, Ok(id)) = (digits.len(), u128::from_str_radix(&digits, 16)) else {
        return Err(AdminRejection::invalid(format!(
            "{id:?} is not a request ID. Use the 32 hexadecimal digits of `x-request-id`."
        )));
    };

    let mut record =
        state.monitor.explain(id).await.map_err(|error| AdminRejection::new(StatusCode::NOT_FOUND, error))?;
    hide_foreign_paths(&principal, &state.replica.view(), std::slice::from_mut(&mut record));
    Ok(Json(record))
}
