//! The error response of an admin API handler.

use axum::Json;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use config::ids::BadName;
use config::units::BadUnit;
use state::proposal::ProposeError;

use api::ProblemDetails;

/// Becomes a problem document. The response also carries it as an extension, from which the audit trail takes
/// the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminRejection {
    pub status: StatusCode,
    pub detail: String,
}

impl AdminRejection {
    pub fn new(status: StatusCode, detail: impl ToString) -> Self {
        Self { status, detail: detail.to_string() }
    }

    /// 400: the query is not valid.
    pub fn bad_request(detail: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    /// 403: the operator is not authorized.
    pub fn forbidden(detail: impl ToString) -> Self {
        Self::new(StatusCode::FORBIDDEN, detail)
    }

    /// 404.
    pub fn not_found(detail: impl ToString) -> Self {
        Self::new(StatusCode::NOT_FOUND, detail)
    }

    pub fn unknown_path() -> Self {
        Self::not_found("The admin API has no such path. /v1/openapi.json lists all operations.")
    }

    /// 409: the state of the cluster does not allow the request.
    pub fn conflict(detail: impl ToString) -> Self {
        Self::new(StatusCode::CONFLICT, detail)
    }

    /// 422: the body or a path parameter is not valid.
    pub fn invalid(detail: impl ToString) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, detail)
    }

    /// A failed proposal: 409 if the cluster rejected it, 503 without a leader, and 504 with `if_unknown` if
    /// its outcome is unknown.
    pub fn proposal(error: &ProposeError, if_unknown: &str) -> Self {
        match error {
            ProposeError::Rejected(_) => Self::conflict(error),
            ProposeError::NoLeader => Self::new(StatusCode::SERVICE_UNAVAILABLE, error),
            ProposeError::Unknown => {
                let error = error.to_string();
                Self::new(
                    StatusCode::GATEWAY_TIMEOUT,
                    format!("{}. {if_unknown}", error.trim_end_matches('.')),
                )
            }
        }
    }
}

impl From<BadName> for AdminRejection {
    fn from(error: BadName) -> Self {
        Self::invalid(error)
    }
}

impl From<BadUnit> for AdminRejection {
    fn from(error: BadUnit) -> Self {
        Self::invalid(error)
    }
}

impl IntoResponse for AdminRejection {
    fn into_response(self) -> Response {
        let body = Json(ProblemDetails::new(self.status, &self.detail));
        let mut response =
            (self.status, [(header::CONTENT_TYPE, "application/problem+json")], body).into_response();
        response.extensions_mut().insert(self);
        response
    }
}
