//! Classifies the error responses of providers, to decide whether another model could serve the request.
//!
//! The status is not enough. Anthropic reports an empty account, and Gemini an invalid key, with 400 and the
//! same code as an invalid request, so those are recognized by the start of their message.

use http::StatusCode;
use serde::Deserialize;
use serde_json::Value;

const ACCOUNT_MESSAGES: [&str; 6] = [
    "Your credit balance is too low",
    "You have reached your specified",
    "This organization has been disabled",
    "API key not valid",
    "API key expired",
    "Please pass a valid API key",
];

/// What a response without a 2xx status means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProviderError {
    InvalidRequest,
    /// The request has encrypted or stored content of another provider account.
    ForeignContent,
    /// The key is invalid, or its account has no money.
    Account,
    /// The account may not use the model, or something that the request refers to.
    Forbidden,
    UnknownModel,
    /// The path, or something that the request refers to, does not exist.
    NotFound,
    RateLimited,
    /// A 429 that other clients would not get, such as for a request that alone exceeds the tokens per
    /// minute.
    RequestLimited,
    Unavailable,
}

/// Gemini wraps the error of a stream or a chat completion in an array.
#[derive(Deserialize)]
#[serde(untagged)]
enum ErrorBody {
    Object { error: ErrorDetails },
    Array(Vec<ErrorBody>),
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ErrorDetails {
    /// A string, a number or null.
    code: Value,
    message: String,
}

impl ErrorBody {
    fn into_details(self) -> Option<ErrorDetails> {
        match self {
            Self::Object { error } => Some(error),
            Self::Array(bodies) => bodies.into_iter().next()?.into_details(),
        }
    }
}

impl ProviderError {
    /// Whether [`ProviderError::of`] needs the body of a response with this status.
    pub fn depends_on_body(status: StatusCode) -> bool {
        matches!(status.as_u16(), 400 | 403 | 404 | 429)
    }

    pub fn of(status: StatusCode, body: &[u8]) -> Self {
        let details = serde_json::from_slice(body).ok().and_then(ErrorBody::into_details);
        let ErrorDetails { code, message } = details.unwrap_or_default();

        match (status.as_u16(), code.as_str().unwrap_or_default()) {
            (429, _) if message.starts_with("Request too large") => Self::RequestLimited,
            (429, _) => Self::RateLimited,
            (407 | 408 | 424 | 498.., _) => Self::Unavailable,
            (401 | 402, _) | (_, "billing_hard_limit_reached" | "insufficient_quota") => Self::Account,
            (_, "invalid_encrypted_content" | "previous_response_not_found") => Self::ForeignContent,
            (410, _) | (_, "model_not_found" | "model_decommissioned" | "DeploymentNotFound") => {
                Self::UnknownModel
            }
            (400, _) if is_about_account(&message) => Self::Account,
            // OpenRouter's moderation has no code of its own.
            (403, _) if message.contains("input was flagged") => Self::InvalidRequest,
            (403, code) if !blames_request(code) => Self::Forbidden,
            (300..400 | 404 | 405, _) => Self::NotFound,
            _ => Self::InvalidRequest,
        }
    }
}

/// A validation error has the form `FIELD: PROBLEM`, so the client chooses how it starts.
fn is_about_account(message: &str) -> bool {
    !message.contains(": ") && ACCOUNT_MESSAGES.iter().any(|start| message.starts_with(start))
}

/// Whether the code or the type of an error says that the request is at fault.
pub(crate) fn blames_request(code: &str) -> bool {
    code.starts_with("invalid_image")
        || matches!(
            code,
            "400"
                | "content_filter"
                | "content_policy_violation"
                | "context_length_exceeded"
                | "invalid_prompt"
                | "invalid_request_error"
        )
}

#[cfg(test)]
mod tests {
    use super::ProviderError::*;
    use super::*;

    #[test]
    fn the_body_distinguishes_the_accounts_fault_from_the_requests() {
        for (status, body, expected) in [
            (400, "", InvalidRequest),
            (400, r#"{"error":{"message":"Your credit balance is too low."}}"#, Account),
            (400, r#"{"error":{"message":"API key expired: unknown field"}}"#, InvalidRequest),
            (400, r#"[{"error":{"code":400,"message":"API key not valid."}}]"#, Account),
            (400, r#"{"error":{"code":"invalid_encrypted_content"}}"#, ForeignContent),
            (402, "", Account),
            (403, "<html>", Forbidden),
            (403, r#"{"error":{"code":"content_filter"}}"#, InvalidRequest),
            (403, r#"{"error":{"code":403,"message":"Your input was flagged"}}"#, InvalidRequest),
            (404, r#"{"error":{"code":"model_not_found"}}"#, UnknownModel),
            (404, "", NotFound),
            (413, "", InvalidRequest),
            (429, "", RateLimited),
            (429, r#"{"error":{"message":"Request too large for a model"}}"#, RequestLimited),
            (529, "", Unavailable),
        ] {
            let status = StatusCode::from_u16(status).expect("a status");
            assert_eq!(ProviderError::of(status, body.as_bytes()), expected, "{status} {body}");
        }
    }
}
