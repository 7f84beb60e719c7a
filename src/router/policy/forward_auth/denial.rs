//! The response to a request that an auth service has denied. Pure.

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use message::paths;
use message::received::Received;
use message::rejection::Rejection;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::ForwardAuthRule;
use crate::RouteRule;

/// The characters that are escaped in the value of a query parameter.
const PARAMETER_ESCAPES: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

impl ForwardAuthRule {
    /// The rejection of a request that the service has denied with `response`.
    pub fn denial(
        &self,
        rule: &RouteRule,
        received: &Received,
        mut response: Box<Response<Bytes>>,
    ) -> Rejection {
        if response.status() == StatusCode::UNAUTHORIZED
            && received.is_navigation()
            && let Some(login_url) = &self.settings.login_url
            && let Some(location) = login_location(login_url, rule, received)
        {
            return Rejection::LoginRequired { answer: Box::new(redirect(location, &response)) };
        }

        // A gRPC service can deny with any status, and a caller of the quota service takes 2xx for an
        // approval.
        if response.status().is_success() && received.arrival().caller.quota_service.is_some() {
            *response.status_mut() = StatusCode::FORBIDDEN;
        }
        Rejection::ForwardAuthDenied { service: self.role(), answer: response }
    }
}

/// Fills in the placeholders of `login_url`.
fn login_location(login_url: &str, rule: &RouteRule, received: &Received) -> Option<HeaderValue> {
    let mut path = paths::rooted(received.sent_path());
    if let Some(query) = rule.query_to_show(received.query()) {
        path.push('?');
        paths::encode(&query, &mut path);
    }
    let host = received.requested_host()?;
    let url = format!("{}://{}{path}", received.scheme().as_str(), host.to_str().ok()?);
    let escaped = |text: &str| utf8_percent_encode(text, PARAMETER_ESCAPES).to_string();
    let location = login_url.replace("{path}", &escaped(&path)).replace("{url}", &escaped(&url));
    HeaderValue::try_from(location.into_bytes()).ok()
}

fn redirect(location: HeaderValue, denial: &Response<Bytes>) -> Response<Bytes> {
    let mut redirect = Response::new(Bytes::new());
    *redirect.status_mut() = StatusCode::FOUND;
    let headers = redirect.headers_mut();
    headers.insert(header::LOCATION, location);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));

    // The service may delete an expired session.
    for cookie in denial.headers().get_all(header::SET_COOKIE) {
        headers.append(header::SET_COOKIE, cookie.clone());
    }
    redirect
}
