//! Error responses: problem details (RFC 9457) for HTTP clients, and `grpc-status` for gRPC clients.
//!
//! The `violated-policies` member follows draft-ietf-httpapi-ratelimit-headers-10.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::time::Duration;

use auth::AuthError;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use message::grpc;
use message::rejection::{
    ContractViolation, ExpressionRejection, GrpcCode, IdempotencyConflict, ProblemType, Rejection,
};
use message::request_id::{RequestId, X_REQUEST_ID};
use router::policy::responses::ErrorBody;
use serde_json::json;

use super::body::BodySource;
use super::{ResponseBody, error_body, error_object};

const PROXY_STATUS: HeaderName = HeaderName::from_static("proxy-status");
/// The SDKs of OpenAI and Anthropic obey it. Without it, they may sleep for the whole `Retry-After`.
const X_SHOULD_RETRY: HeaderName = HeaderName::from_static("x-should-retry");
const PROBLEM_JSON: HeaderValue = HeaderValue::from_static("application/problem+json");
/// The realm in `WWW-Authenticate`.
const REALM: &str = "quorumgate";

/// The body of an error response.
#[derive(Clone, Copy, Debug)]
pub enum ErrorFormat<'e> {
    Problem,
    /// Also has the `error` member that the SDKs of LLM providers read.
    ProblemWithErrorObject,
    Custom(&'e ErrorBody),
}

/// The response to a rejected HTTP request.
pub fn http_response(id: RequestId, rejection: &Rejection, format: ErrorFormat<'_>) -> Response<Bytes> {
    if let Some(prepared) = rejection.prepared_response() {
        return prepared.clone();
    }

    let mut response = Response::new(());
    *response.status_mut() = rejection.status();
    let headers = response.headers_mut();
    let content_type = match format {
        ErrorFormat::Custom(custom) => custom.content_type.clone(),
        ErrorFormat::Problem | ErrorFormat::ProblemWithErrorObject => PROBLEM_JSON,
    };
    headers.insert(header::CONTENT_TYPE, content_type);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    add_status_headers(headers, rejection);

    let body = match format {
        ErrorFormat::Custom(custom) => error_body::render(custom, id, rejection, headers),
        ErrorFormat::Problem => problem_document(id, rejection).to_string(),
        ErrorFormat::ProblemWithErrorObject => {
            let mut problem = problem_document(id, rejection);
            problem["error"] = error_object::of(rejection);
            problem.to_string()
        }
    };
    response.map(|()| body.into())
}

fn problem_document(id: RequestId, rejection: &Rejection) -> serde_json::Value {
    let problem_type = rejection.problem_type();
    let mut problem = json!({
        "type": format!("urn:quorumgate:problem:{}", problem_type.slug()),
        "title": problem_type.title(),
        "status": rejection.status().as_u16(),
        "request_id": id.to_string(),
    });

    if let Some(detail) = rejection.detail() {
        problem["detail"] = detail.into();
    }
    if let Rejection::Contract(violation) = rejection
        && let ContractViolation::Invalid(errors) = &**violation
    {
        problem["errors"] = json!(errors);
    }

    let quotas: Vec<&str> = rejection.quotas().into_iter().map(|quota| quota.as_str()).collect();
    if !quotas.is_empty() {
        let is_undecided = problem_type.status().is_server_error();
        let member = if is_undecided { "undecided-policies" } else { "violated-policies" };
        problem[member] = quotas.into();
    }
    problem
}

/// The response to a rejected gRPC call: Trailers-Only, which HTTP/2 sends as a single HEADERS frame.
pub fn grpc_response(
    id: RequestId,
    content_type: HeaderValue,
    rejection: &Rejection,
) -> Response<ResponseBody> {
    let problem_type = rejection.problem_type();
    let code = grpc_code(rejection);
    let message = match rejection.detail() {
        Some(detail) => Cow::from(format!("{}: {detail}", problem_type.title())),
        None => problem_type.title().into(),
    };

    let mut response = Response::new(BodySource::Local(None).into());
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, content_type);
    headers.insert(grpc::GRPC_STATUS, HeaderValue::from(code as u16));
    if let Some(message) = grpc::message(&message) {
        headers.insert(grpc::GRPC_MESSAGE, message);
    }
    add_status_headers(headers, rejection);
    headers.insert(X_REQUEST_ID, id.header_value());
    response
}

fn grpc_code(rejection: &Rejection) -> GrpcCode {
    match rejection {
        // A gRPC client cannot use a fallback response, and is told to retry whatever the cause.
        Rejection::Fallback { .. } => GrpcCode::Unavailable,
        Rejection::ForwardAuthDenied { answer, .. } => match answer.status() {
            // A redirect leads to a login.
            status if status == StatusCode::UNAUTHORIZED || status.is_redirection() => {
                GrpcCode::Unauthenticated
            }
            StatusCode::TOO_MANY_REQUESTS => GrpcCode::ResourceExhausted,
            _ => GrpcCode::PermissionDenied,
        },
        Rejection::Expression(_) if rejection.rule_response().is_some() => match rejection.status() {
            StatusCode::UNAUTHORIZED => GrpcCode::Unauthenticated,
            StatusCode::NOT_FOUND => GrpcCode::Unimplemented,
            StatusCode::TOO_MANY_REQUESTS => GrpcCode::ResourceExhausted,
            status if status.is_server_error() => GrpcCode::Unavailable,
            _ => GrpcCode::PermissionDenied,
        },
        _ => rejection.problem_type().grpc_code(),
    }
}

/// Adds the headers that go with the status: `WWW-Authenticate`, `Allow`, `Retry-After`, `x-should-retry`,
/// `Proxy-Status`, and `Connection: close` if the request body stays unread.
fn add_status_headers(headers: &mut HeaderMap, rejection: &Rejection) {
    let mut put = |name: HeaderName, value: String| {
        if let Ok(value) = HeaderValue::try_from(value.into_bytes()) {
            headers.insert(name, value);
        }
    };

    match rejection {
        Rejection::Auth(error) => put(header::WWW_AUTHENTICATE, bearer_challenge(error)),
        _ if rejection.is_rule_with_401() => {
            put(header::WWW_AUTHENTICATE, bearer_challenge(&AuthError::Missing));
        }
        Rejection::Expression(rejection) => {
            if let ExpressionRejection::Rule { scopes, .. } = &**rejection
                && !scopes.is_empty()
            {
                let needed = scopes.iter().map(|scope| Box::from(scope.as_str())).collect();
                let error = AuthError::InsufficientScope { needed, is_one_enough: false };
                put(header::WWW_AUTHENTICATE, bearer_challenge(&error));
            }
        }
        Rejection::MethodNotAllowed { allowed, .. } => put(header::ALLOW, allowed.join(", ")),
        Rejection::OverQuota { retry_after, .. }
        | Rejection::QuotaUndecided { retry_after, .. }
        | Rejection::TooManyKeys { retry_after, .. } => {
            put(header::RETRY_AFTER, whole_seconds(*retry_after).to_string())
        }
        Rejection::Account(account) => {
            if let Some(retry_after) = account.retry_after {
                put(header::RETRY_AFTER, whole_seconds(retry_after).to_string());
            }
            if rejection.problem_type() == ProblemType::QuotaExhausted {
                put(X_SHOULD_RETRY, "false".to_owned());
            }
        }
        Rejection::NoConfiguration
        | Rejection::SlotExpired
        | Rejection::IncompleteConfiguration { .. }
        | Rejection::UpstreamCredential { .. }
        | Rejection::StaleView
        | Rejection::ProviderDown
        | Rejection::ForwardAuthTimeout { .. }
        | Rejection::ForwardAuthInvalid { .. }
        | Rejection::QuotasFull
        | Rejection::UpstreamFull { .. }
        | Rejection::Idempotency(
            IdempotencyConflict::InProgress
            | IdempotencyConflict::Undecided
            | IdempotencyConflict::ReportUndecided,
        )
        | Rejection::Overloaded { .. } => put(header::RETRY_AFTER, "1".to_owned()),
        // Only a new handshake can change the result.
        Rejection::ClientCertificate { .. } => put(header::CONNECTION, "close".to_owned()),
        // The rest of the request is never read, so the connection cannot be reused.
        Rejection::BodyTooLarge { .. } | Rejection::BodyTooSlow | Rejection::ClientGone => {
            put(header::CONNECTION, "close".to_owned());
        }
        _ => {}
    }

    if let Some(retry_after) = rejection.rule_response().and_then(|(_, response)| response.retry_after) {
        put(header::RETRY_AFTER, whole_seconds(retry_after).to_string());
    }
    if let Some(error) = proxy_error(rejection) {
        put(PROXY_STATUS, format!("quorumgate; error={error}"));
    }
}

/// The value of `WWW-Authenticate`.
fn bearer_challenge(rejection: &AuthError) -> String {
    let mut challenge = format!("Bearer realm=\"{REALM}\"");
    if let Some(error) = rejection.oauth_error() {
        write!(challenge, ", error=\"{error}\"").expect("writing to a String cannot fail");
    }
    if let AuthError::InsufficientScope { needed, .. } = rejection {
        write!(challenge, ", scope=\"{}\"", needed.join(" ")).expect("writing to a String cannot fail");
    }
    challenge
}

/// The `Proxy-Status` error type (RFC 9209 section 2.3).
fn proxy_error(rejection: &Rejection) -> Option<&'static str> {
    match rejection {
        Rejection::UpstreamUnreachable { .. } | Rejection::NoEndpoints { .. } => {
            Some("destination_unavailable")
        }
        Rejection::UpstreamBroken { .. } => Some("http_response_incomplete"),
        Rejection::UpstreamSlow { .. } => Some("http_response_timeout"),
        Rejection::Overloaded { .. } | Rejection::QuotasFull | Rejection::UpstreamFull { .. } => {
            Some("connection_limit_reached")
        }
        _ => None,
    }
}

/// Rounds up to at least 1, so that a client that waits this long does not retry too early.
fn whole_seconds(wait: Duration) -> u64 {
    wait.as_secs().saturating_add(u64::from(wait.subsec_nanos() > 0)).max(1)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use config::quota::Limit;
    use futures_util::FutureExt;
    use http::Method;
    use http_body::Body;
    use http_body_util::BodyExt;
    use quota::Violation;

    use super::*;
    use crate::response::rate_limit::tests::standing;

    fn rejected(method: &Method, rejection: &Rejection) -> (Response<()>, String) {
        let response = http_response(RequestId(7), rejection, ErrorFormat::Problem);
        let (parts, body) = crate::response::direct(RequestId(7), method, response).into_parts();
        let body = body.collect().now_or_never().expect("the body is in memory").expect("a complete body");
        (Response::from_parts(parts, ()), String::from_utf8(body.to_bytes().to_vec()).expect("UTF-8"))
    }

    #[test]
    fn an_over_quota_response_names_the_violated_policies() {
        let retry_after = Duration::from_millis(1_200);
        let limit = Limit { tokens: 1, per_ns: 1, burst: 1 };
        let violated = vec![Violation { status: standing("per-tenant", limit, 0, 2), retry_after }];
        let rejection = Rejection::OverQuota { violated, retry_after };
        let (head, text) = rejected(&Method::GET, &rejection);
        assert_eq!((head.status().as_u16(), head.headers()["retry-after"].to_str().ok()), (429, Some("2")));
        assert_eq!(head.headers()["content-type"], "application/problem+json");
        let problem: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!(problem["type"], "urn:quorumgate:problem:over-quota");
        assert_eq!(problem["violated-policies"], json!(["per-tenant"]));
        assert_eq!(problem["status"], 429);
    }

    #[test]
    fn a_forward_auth_denial_keeps_its_meaning_in_grpc() {
        for (status, code) in [(401, 16), (302, 16), (429, 8), (403, 7), (404, 7)] {
            let answer = Response::builder().status(status).body(Bytes::new()).expect("a response");
            let service = message::rejection::AuthService::ForwardAuth;
            let rejection = Rejection::ForwardAuthDenied { service, answer: Box::new(answer) };
            assert_eq!(grpc_code(&rejection) as u16, code, "{status}");
        }
    }

    #[test]
    fn a_rejected_grpc_call_gets_a_trailers_only_response() {
        let kind = HeaderValue::from_static("application/grpc+proto");
        let call = |rejection: &Rejection| {
            let response = grpc_response(RequestId(7), kind.clone(), rejection);
            assert_eq!((response.status().as_u16(), response.body().is_end_stream()), (200, true));
            assert_eq!(response.headers()["content-type"], "application/grpc+proto");
            response.into_parts().0.headers
        };

        let retry_after = Duration::from_millis(1_200);
        let limit = Limit { tokens: 1, per_ns: 1, burst: 1 };
        let standing = standing("per-tenant", limit, 0, 2);
        let violated = vec![Violation { status: standing, retry_after }];
        let headers = call(&Rejection::OverQuota { violated, retry_after });
        assert!(headers["grpc-status"] == "8" && headers["retry-after"] == "2");
        assert_eq!(headers["grpc-message"], "Rate limit exceeded");

        let upstream = || config::ids::UpstreamName::parse("u").expect("a name");
        for (rejection, code) in [
            (Rejection::Auth(AuthError::Missing), "16"),
            (
                Rejection::Auth(AuthError::InsufficientScope { needed: Arc::new([]), is_one_enough: false }),
                "7",
            ),
            (Rejection::NoRoute { method: Method::POST, path: "/".into() }, "12"),
            (Rejection::QuotaUndecided { quotas: vec![], retry_after }, "14"),
            (
                Rejection::UpstreamUnreachable { upstream: upstream(), why: "10.0.0.1".into(), limit: None },
                "14",
            ),
            (Rejection::UpstreamSlow { upstream: upstream(), waited: retry_after }, "4"),
            (Rejection::Internal { why: "a bug" }, "13"),
        ] {
            let headers = call(&rejection);
            assert_eq!(headers["grpc-status"], code, "{rejection}");
            let message = headers["grpc-message"].to_str().expect("text");
            assert!(!message.contains("10.0.0.1") && !message.contains("bug"), "{message}");
        }
    }

    #[test]
    fn head_gets_the_headers_and_no_body() {
        let rejection = Rejection::NoRoute { method: Method::HEAD, path: "/".into() };
        let (get, text) = rejected(&Method::GET, &rejection);
        let (head, nothing) = rejected(&Method::HEAD, &rejection);
        assert_eq!(nothing, "");
        assert_eq!(head.headers()["content-length"], get.headers()["content-length"]);
        assert_eq!(head.headers()["content-length"], text.len().to_string().as_str());
    }

    #[test]
    fn www_authenticate_has_an_error_code_only_if_a_token_was_sent() {
        let (none, _) = rejected(&Method::GET, &AuthError::Missing.into());
        assert_eq!(none.headers()["www-authenticate"], "Bearer realm=\"quorumgate\"");
        let (bad, text) =
            rejected(&Method::GET, &AuthError::Invalid { reason: "the signature does not match" }.into());
        assert_eq!(bad.status(), 401);
        assert_eq!(bad.headers()["www-authenticate"], "Bearer realm=\"quorumgate\", error=\"invalid_token\"");
        assert!(!text.contains("signature"), "{text}");
        let needed: Arc<[Box<str>]> = Arc::from(["a".into(), "b".into()]);
        let (scope, _) =
            rejected(&Method::GET, &AuthError::InsufficientScope { needed, is_one_enough: false }.into());
        assert_eq!(scope.status(), 403);
        let expected = "Bearer realm=\"quorumgate\", error=\"insufficient_scope\", scope=\"a b\"";
        assert_eq!(scope.headers()["www-authenticate"], expected);
    }

    #[test]
    fn upstream_names_and_addresses_are_not_disclosed() {
        let upstream = config::ids::UpstreamName::parse("secret-name").expect("a valid name");
        let rejection =
            Rejection::UpstreamUnreachable { upstream, why: "10.0.0.7:80: refused".into(), limit: None };
        let (head, text) = rejected(&Method::GET, &rejection);
        assert_eq!(head.status(), 502);
        assert_eq!(head.headers()["proxy-status"], "quorumgate; error=destination_unavailable");
        assert!(!text.contains("10.0.0.7") && !text.contains("secret-name"), "{text}");
    }

    #[test]
    fn a_405_lists_the_allowed_methods() {
        let allowed = vec!["GET".to_owned(), "POST".to_owned()];
        let (head, _) = rejected(&Method::PUT, &Rejection::MethodNotAllowed { method: Method::PUT, allowed });
        assert_eq!((head.status().as_u16(), head.headers()["allow"].to_str().ok()), (405, Some("GET, POST")));
    }
}
