//! The `error` member of a problem document on a metered route. Pure.
//!
//! The SDKs of OpenAI, Anthropic and Google all show `error.message`. OpenAI's also reads `type` and `code`,
//! Anthropic's `type`, and Google's `status`.

use http::StatusCode;
use message::rejection::{ProblemType, Rejection};
use serde_json::{Value, json};

pub(super) fn of(rejection: &Rejection) -> Value {
    let problem = rejection.problem_type();
    json!({
        "message": message(rejection),
        "type": error_type(problem),
        "code": problem.slug(),
        "status": google_status(problem),
    })
}

fn message(rejection: &Rejection) -> String {
    let title = rejection.problem_type().title();
    let quotas: Vec<String> = rejection.quotas().iter().map(|quota| format!("quota \"{quota}\"")).collect();
    match rejection.detail() {
        // It is made of whole sentences that name the quotas.
        Some(detail) if !quotas.is_empty() => detail.into_owned(),
        Some(detail) => format!("{title}: {detail}"),
        None if !quotas.is_empty() => format!("{title}: {}", quotas.join(", ")),
        None => title.to_owned(),
    }
}

/// gRPC reports these two statuses as faults of the server, and Google's HTTP APIs do not.
fn google_status(problem: ProblemType) -> String {
    match problem.status() {
        StatusCode::BAD_REQUEST => "INVALID_ARGUMENT".to_owned(),
        StatusCode::NOT_FOUND => "NOT_FOUND".to_owned(),
        _ => problem.grpc_code().name(),
    }
}

/// Anthropic's error types, and OpenAI's for an exhausted budget.
fn error_type(problem: ProblemType) -> &'static str {
    match problem.status() {
        _ if problem == ProblemType::QuotaExhausted => "insufficient_quota",
        StatusCode::UNAUTHORIZED => "authentication_error",
        StatusCode::FORBIDDEN => "permission_error",
        StatusCode::NOT_FOUND => "not_found_error",
        StatusCode::PAYLOAD_TOO_LARGE => "request_too_large",
        StatusCode::TOO_MANY_REQUESTS => "rate_limit_error",
        status if status.is_server_error() => "api_error",
        _ => "invalid_request_error",
    }
}
