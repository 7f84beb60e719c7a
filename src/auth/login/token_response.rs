//! Parses the responses of a token endpoint (RFC 6749 sections 5.1 and 5.2). Pure.

use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use world::UnixMs;

use super::{ErrorCode, LoginError};

/// How much of a provider's error description is logged.
const DESCRIPTION_CHARS_MAX: usize = 300;

/// The tokens that a provider has issued. They are not validated yet.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenResponse {
    pub(super) id_token: Option<String>,
    pub(super) access_token: Option<String>,
    pub(super) refresh_token: Option<String>,
    pub(super) expires_in_s: Option<u64>,
    /// Space-separated.
    pub(super) scopes: Option<String>,
    pub(super) received_at: UnixMs,
}

impl std::fmt::Debug for TokenResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TokenResponse(..)")
    }
}

/// What a token request presents to the provider.
#[derive(Clone, Copy)]
pub(super) enum Presented<'a> {
    Code(&'a str),
    RefreshToken(&'a str),
}

/// A failed token request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub error: LoginError,
    /// The provider's `error` and `error_description`, for the log.
    pub description: String,
    /// Whether a code or refresh token has merely expired or been revoked.
    pub is_routine: bool,
}

/// The members of both kinds of response.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Body {
    id_token: Option<String>,
    access_token: Option<String>,
    refresh_token: Option<String>,
    /// Some providers send a string.
    expires_in: Value,
    /// Some providers send a list.
    scope: Value,
    error: Option<String>,
    error_description: Option<String>,
}

impl TokenResponse {
    pub(super) fn parse(
        status: StatusCode,
        body: &[u8],
        presented: Presented<'_>,
        now: UnixMs,
    ) -> Result<Self, Failure> {
        // The parser's message is dropped, because it may quote a token.
        let body: Body = serde_json::from_slice(body).unwrap_or_default();

        let token = |token: &Option<String>| token.clone().filter(|token| !token.is_empty());
        let response = Self {
            id_token: token(&body.id_token),
            access_token: token(&body.access_token),
            refresh_token: token(&body.refresh_token),
            expires_in_s: body.expires_in.as_u64().or_else(|| body.expires_in.as_str()?.parse().ok()),
            scopes: match &body.scope {
                Value::String(scopes) => Some(scopes.clone()),
                Value::Array(list) => {
                    Some(list.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" "))
                }
                _ => None,
            },
            received_at: now,
        };

        // Only the response to a renewal may omit the ID token.
        let is_complete = response.id_token.is_some()
            || (matches!(presented, Presented::RefreshToken(_)) && response.access_token.is_some());
        if status.is_success() && is_complete { Ok(response) } else { Err(failure(status, &body, presented)) }
    }
}

fn failure(status: StatusCode, body: &Body, presented: Presented<'_>) -> Failure {
    let is_routine = body.error.as_deref() == Some("invalid_grant");
    let code = ErrorCode::new(&body.error.clone().unwrap_or_else(|| format!("http_{}", status.as_u16())));
    let (Presented::Code(grant) | Presented::RefreshToken(grant)) = presented;
    // Some providers quote the rejected grant.
    let description = body.error_description.as_deref().unwrap_or_default().replace(grant, "[redacted]");
    let description =
        format!("{code} {description}").trim_end().chars().take(DESCRIPTION_CHARS_MAX).collect();
    let error = match presented {
        _ if status.is_server_error() || matches!(status.as_u16(), 408 | 429) => LoginError::Unavailable,
        // A new login may succeed whatever the reason is, and reports a misconfiguration if it does not.
        Presented::RefreshToken(_) => LoginError::RenewalRejected(code),
        Presented::Code(_) if is_routine => LoginError::CodeRejected(code),
        Presented::Code(_) if status.is_success() && body.error.is_none() => LoginError::InvalidResponse,
        Presented::Code(_) => LoginError::ClientRejected(code),
    };
    Failure { error, description, is_routine }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODE: Presented<'static> = Presented::Code("c0de");
    const REFRESH: Presented<'static> = Presented::RefreshToken("r3fresh");

    fn parse(status: u16, body: &str, presented: Presented<'_>) -> Result<TokenResponse, Failure> {
        TokenResponse::parse(
            StatusCode::from_u16(status).expect("a status"),
            body.as_bytes(),
            presented,
            UnixMs(7),
        )
    }

    #[test]
    fn nonstandard_types_and_empty_tokens_are_tolerated() {
        let body = concat!(
            r#"{"access_token": "a", "id_token": "", "refresh_token": null, "#,
            r#""expires_in": "60", "scope": ["x", "y"]}"#
        );
        let expected = TokenResponse {
            access_token: Some("a".into()),
            expires_in_s: Some(60),
            scopes: Some("x y".into()),
            received_at: UnixMs(7),
            ..TokenResponse::default()
        };
        assert_eq!(parse(200, body, REFRESH), Ok(expected));
    }

    #[test]
    fn errors_are_reported_as_what_they_are() {
        let code = ErrorCode::new;
        for (status, body, presented, expected) in [
            (400, r#"{"error": "invalid_grant"}"#, CODE, LoginError::CodeRejected(code("invalid_grant"))),
            (401, r#"{"error": "invalid_client"}"#, CODE, LoginError::ClientRejected(code("invalid_client"))),
            (404, "<html>", CODE, LoginError::ClientRejected(code("http_404"))),
            (200, r#"{"access_token": "a"}"#, CODE, LoginError::InvalidResponse),
            (
                403,
                r#"{"error": "invalid_grant"}"#,
                REFRESH,
                LoginError::RenewalRejected(code("invalid_grant")),
            ),
            (429, "", REFRESH, LoginError::Unavailable),
            (502, "", CODE, LoginError::Unavailable),
        ] {
            assert_eq!(
                parse(status, body, presented).expect_err("an error").error,
                expected,
                "{status} {body}"
            );
        }
    }

    #[test]
    fn the_logged_description_omits_the_refresh_token() {
        let body = r#"{"error": "invalid_grant", "error_description": "Unknown token r3fresh"}"#;
        let failure = parse(400, body, REFRESH).expect_err("an error");
        assert_eq!(failure.description, "invalid_grant Unknown token [redacted]");
    }
}
