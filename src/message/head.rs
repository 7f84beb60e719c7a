//! Converts message heads between client and upstream. Pure.

use std::time::Duration;

use auth::login;
use config::action::NewPath;
use config::path::Path;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Scheme, Uri};
use http::{Method, Request, StatusCode, Version};
use percent_encoding::{CONTROLS, utf8_percent_encode};
use smallvec::SmallVec;

use super::header_names::Lookalikes;
use super::header_set::HeaderSet;
use super::named_values::remove_cookies;
use super::proxy_headers::ProxyHeaders;
use super::received::{Arrival, plain_length};
use super::request_id::X_REQUEST_ID;
use super::{forwarded, grpc, max_forwards, trace_context};
use crate::rejection::Rejection;
use crate::{header_values, paths};

/// Headers that are not allowed in trailers, because they control framing, routing, authorization or caching
/// (RFC 9110 section 6.5.1).
static NO_TRAILERS: [HeaderName; 20] = [
    header::AGE,
    header::AUTHORIZATION,
    header::CACHE_CONTROL,
    header::CONTENT_ENCODING,
    header::CONTENT_LENGTH,
    header::CONTENT_RANGE,
    header::CONTENT_TYPE,
    header::COOKIE,
    header::DATE,
    header::EXPECT,
    header::EXPIRES,
    header::HOST,
    header::LOCATION,
    header::MAX_FORWARDS,
    header::PROXY_AUTHORIZATION,
    header::RETRY_AFTER,
    header::SET_COOKIE,
    header::TRAILER,
    header::VARY,
    header::WWW_AUTHENTICATE,
];

const CLIENT_CERTIFICATE: HeaderName = HeaderName::from_static("quorumgate-client-certificate");
const FLAGS: HeaderName = HeaderName::from_static("quorumgate-flags");
/// Headers that only the gateway sets. A client's are removed.
const GATEWAY_PREFIX: &str = "quorumgate-";

/// Removes hop-by-hop headers.
pub fn strip_hop_by_hop(headers: &mut HeaderMap) {
    strip_named_by_connection(headers);
    remove(headers, |name| HeaderSet::of_name(name).has(HeaderSet::HOP_BY_HOP));
}

fn strip_named_by_connection(headers: &mut HeaderMap) {
    // Nearly every message has one of these values, which name no header.
    let is_plain = |field: &HeaderValue| {
        [&b"keep-alive"[..], b"close"].iter().any(|usual| field.as_bytes().eq_ignore_ascii_case(usual))
    };
    if headers.get_all(header::CONNECTION).iter().all(is_plain) {
        return;
    }

    let named: SmallVec<HeaderName, 4> = headers
        .get_all(header::CONNECTION)
        .iter()
        .flat_map(header_values::items)
        .filter_map(|name| name.parse().ok())
        // A proxy may pass on the client's `Connection`, which could name `x-forwarded-for` to hide the
        // client's address.
        .filter(|name| headers.contains_key(name) && !forwarded::is_forwarding_header(name))
        .collect();
    for name in named {
        headers.remove(name);
    }
}

/// Removes the headers that `is_removed` selects. One pass over the existing headers is cheaper than a lookup
/// for every possible name.
pub fn remove(headers: &mut HeaderMap, is_removed: impl Fn(&HeaderName) -> bool) {
    let mut gone = SmallVec::<HeaderName, 4>::new();
    // A loop, because `collect` costs more than the whole search if it finds nothing.
    for name in headers.keys() {
        if is_removed(name) {
            gone.push(name.clone());
        }
    }
    for name in &gone {
        headers.remove(name);
    }
}

/// Leaves at most one `Content-Length` in an upstream's response, and none beside a chunked body: it could
/// truncate the body, or break the client's HTTP/2 stream (RFC 9112 section 6.3).
///
/// # Errors
/// Why the body's length is ambiguous, for the log.
pub fn normalize_length(status: StatusCode, headers: &mut HeaderMap) -> Result<(), &'static str> {
    let mut codings = headers.get_all(header::TRANSFER_ENCODING).iter();
    if let Some(coding) = codings.next() {
        if !coding.as_bytes().eq_ignore_ascii_case(b"chunked") || codings.next().is_some() {
            return Err("unsupported transfer coding");
        }
        headers.remove(header::CONTENT_LENGTH);
    }
    if status == StatusCode::NO_CONTENT {
        headers.remove(header::CONTENT_LENGTH);
    }

    let mut lengths = headers.get_all(header::CONTENT_LENGTH).iter();
    let Some(first) = lengths.next() else { return Ok(()) };
    if lengths.next().is_none() && plain_length(first.as_bytes()).is_some() {
        return Ok(());
    }

    // Values such as `42, 42` or `042` become `42`.
    let length = same_length(headers).ok_or("invalid or conflicting Content-Length")?;
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    Ok(())
}

/// The length, if all `Content-Length` values are equal.
pub fn same_length(headers: &HeaderMap) -> Option<u64> {
    let mut same = None;
    for value in headers.get_all(header::CONTENT_LENGTH) {
        for item in value.to_str().ok()?.split(',') {
            let item = item.trim_matches([' ', '\t']);
            // `parse` alone would accept a leading `+`.
            if !item.bytes().all(|b| b.is_ascii_digit()) {
                return None;
            }

            let length = item.parse().ok()?;
            if *same.get_or_insert(length) != length {
                return None;
            }
        }
    }
    same
}

/// Removes headers that are not allowed in trailers or that only the gateway sets.
pub fn clean_trailers(trailers: &mut HeaderMap) {
    remove(trailers, |name| {
        let ours = [GATEWAY_PREFIX, "x-forwarded-"].iter().any(|prefix| name.as_str().starts_with(prefix));
        ours || *name == X_REQUEST_ID
            || NO_TRAILERS.contains(name)
            || HeaderSet::of_name(name).has(HeaderSet::HOP_BY_HOP)
    });
}

/// The same for a client's trailers. Also removes forwarding headers, and names that a service may mistake
/// for others.
pub fn clean_client_trailers(trailers: &mut HeaderMap) {
    remove(trailers, |name| HeaderSet::of_name(name).has(HeaderSet::LOOKALIKE | HeaderSet::FORWARDING));
    clean_trailers(trailers);
}

/// Whether the client accepts trailers.
pub fn accepts_trailers(headers: &HeaderMap) -> bool {
    let mut codings = headers.get_all(header::TE).iter().flat_map(header_values::items);
    codings.any(|coding| coding.eq_ignore_ascii_case("trailers"))
}

/// Tells an HTTP/2 upstream that the gateway accepts trailers.
pub fn set_te_trailers(headers: &mut HeaderMap) {
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
}

/// Appends the gateway to `Via`.
///
/// - `received`: the HTTP version of the received message.
pub fn add_via(headers: &mut HeaderMap, received: Version) {
    headers.append(header::VIA, via(received));
}

pub(super) fn via(received: Version) -> HeaderValue {
    match received {
        Version::HTTP_10 => const { HeaderValue::from_static("1.0 quorumgate") },
        Version::HTTP_2 => const { HeaderValue::from_static("2 quorumgate") },
        _ => const { HeaderValue::from_static("1.1 quorumgate") },
    }
}

/// Whether an `Authorization` value authenticates the whole connection, as NTLM and Negotiate do.
pub fn is_connection_auth(value: &HeaderValue) -> bool {
    let scheme = value.as_bytes().split(|byte| *byte == b' ').next().unwrap_or_default();
    [&b"ntlm"[..], b"negotiate"].iter().any(|it| scheme.eq_ignore_ascii_case(it))
}

/// The requested host, as the client wrote it.
pub fn requested_host(uri: &Uri, headers: &HeaderMap) -> Option<HeaderValue> {
    match uri.authority() {
        Some(authority) => HeaderValue::from_bytes(authority.as_str().as_bytes()).ok(),
        // It is usually the first header, so a search is cheaper than a lookup.
        None => headers.iter().find(|(name, _)| **name == header::HOST).map(|(_, host)| host.clone()),
    }
}

/// Prepares a request head for the upstream. `Host` stays the client's until an endpoint is chosen.
pub fn prepare(
    parts: &mut Parts,
    present: HeaderSet,
    arrival: &Arrival,
    prefix_to_strip: Option<&str>,
    lookalikes: &Lookalikes,
) -> ProxyHeaders {
    let caller = &arrival.caller;
    let host = requested_host(&parts.uri, &parts.headers);
    let is_absolute = parts.uri.authority().is_some();
    let headers = &mut parts.headers;

    // Remove the headers that must not reach the upstream.
    let dropped = HeaderSet::HOP_BY_HOP
        | HeaderSet::FOR_GATEWAY
        | HeaderSet::FROM_GATEWAY
        | HeaderSet::FORWARDING.only_if(!caller.is_trusted);
    if present.has(dropped | HeaderSet::LOOKALIKE) {
        strip_named_by_connection(headers);
        remove(headers, |name| {
            let kind = HeaderSet::of_name(name);
            kind.has(dropped) || (kind.has(HeaderSet::LOOKALIKE) && lookalikes.drops(name))
        });
    }
    if present.has(HeaderSet::TRACE_CONTEXT) {
        trace_context::drop_invalid(headers);
    }

    // An absolute target may come without `Host`, and `Connection: host` has just removed the header.
    let may_lack_host = is_absolute || present.has(HeaderSet::HOP_BY_HOP);
    if may_lack_host && let Some(host) = &host {
        headers.entry(header::HOST).or_insert_with(|| host.clone());
    }

    // For all other peers, the returned `ProxyHeaders` add the forwarding headers later.
    if caller.is_trusted {
        forwarded::set_headers(headers, caller, host.clone());
    }
    if let Some(certificate) = &caller.certificate {
        headers.insert(CLIENT_CERTIFICATE, certificate.description.clone());
    }
    if present.has(HeaderSet::COOKIE) {
        remove_sessions(headers);
    }
    max_forwards::decrement(&parts.method, headers);

    if is_absolute || prefix_to_strip.is_some() {
        parts.uri = target(&parts.uri, prefix_to_strip);
    }
    let client_version = std::mem::replace(&mut parts.version, Version::HTTP_11);
    ProxyHeaders { host, version: client_version }
}

/// Removes the gateway's session cookies, with which an upstream could impersonate the user.
pub fn remove_sessions(headers: &mut HeaderMap) {
    if headers.contains_key(header::COOKIE) {
        remove_cookies(headers, is_session);
    }
}

fn is_session(name: &[u8]) -> bool {
    // A browser stores `=NAME=VALUE` as a cookie without a name, and sends it back as `NAME=VALUE`.
    let name = name.trim_prefix(b"=").trim_ascii_start();
    let name = name.trim_prefix(login::HOST_PREFIX.as_bytes());
    name.starts_with(login::COOKIE_PREFIX.as_bytes())
}

/// Removes any `Set-Cookie` for a session cookie from a response: only the gateway starts sessions.
pub fn remove_forged_sessions(headers: &mut HeaderMap) {
    let cookies = headers.get_all(header::SET_COOKIE);
    if !cookies.iter().any(|cookie| is_session(cookie.as_bytes())) {
        return;
    }

    let kept: Vec<HeaderValue> =
        cookies.iter().filter(|cookie| !is_session(cookie.as_bytes())).cloned().collect();
    headers.remove(header::SET_COOKIE);
    for cookie in kept {
        headers.append(header::SET_COOKIE, cookie);
    }
}

/// Tells the upstream which feature flags are on. The client's own header was removed before.
pub fn add_flags(headers: &mut HeaderMap, flags: Option<HeaderValue>) {
    if let Some(flags) = flags {
        headers.insert(FLAGS, flags);
    }
}

/// The target in origin form, without the prefix.
fn target(uri: &Uri, prefix_to_strip: Option<&str>) -> Uri {
    let whole = uri.path_and_query().map_or("/", PathAndQuery::as_str);
    let rest = match prefix_to_strip {
        Some(prefix) if prefix != "/" => {
            let path = uri.path();
            let prefix_bytes = path.len() - paths::after_prefix(prefix, path).len();
            &whole[prefix_bytes..]
        }
        _ => whole,
    };

    let is_unchanged = rest.len() == whole.len() && rest.starts_with('/');
    if is_unchanged && let Some(original) = uri.path_and_query() {
        return original.clone().into();
    }

    let text = if rest.starts_with('/') { rest.to_owned() } else { format!("/{rest}") };
    text.parse().unwrap_or_else(|_| Uri::from_static("/"))
}

/// Applies a route's rewrite to a target in origin form.
///
/// # Errors
/// [`Rejection::Malformed`] if the new target is invalid or too long.
pub fn rewrite_target(uri: &mut Uri, new: &NewPath, matched: &Path) -> Result<(), Rejection> {
    *uri = paths::rewrite_target(new, matched, uri.path(), uri.query())?
        .parse()
        .map_err(|_| Rejection::Malformed { why: "the path is too long after the route's rewrite" })?;
    Ok(())
}

/// Replaces the query of an origin-form target with a subset of it. An empty string removes the query.
pub fn replace_query(uri: &mut Uri, query: &str) {
    let path = uri.path();
    let text = if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") };
    // Cannot fail: a part of a valid target is valid.
    *uri = text.parse().unwrap_or_else(|_| Uri::from_static("/"));
}

/// Percent-encodes the non-ASCII characters of a target, as curl sends them in a query. `None`: the result is
/// too long.
#[cold]
pub(super) fn encode_non_ascii(uri: &Uri) -> Option<Uri> {
    let target = utf8_percent_encode(uri.path_and_query()?.as_str(), CONTROLS).to_string();
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(target.parse().ok()?);
    Uri::from_parts(parts).ok()
}

/// The `Host` header for an endpoint. `None`: its name is not a valid header value.
pub fn host_of(host: &str, port: u16, secured: bool) -> Option<HeaderValue> {
    let literal = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let usual = if secured { 443 } else { 80 };
    let text = if port == usual { literal } else { format!("{literal}:{port}") };
    HeaderValue::try_from(text.into_bytes()).ok()
}

/// Deadline propagation: sends the remaining time to the upstream in the header `name`.
pub fn set_deadline_header(headers: &mut HeaderMap, name: &str, left: Duration) {
    // `grpc-timeout` allows at most eight digits.
    let ms = left.as_millis().min(99_999_999);
    let text = if name == grpc::GRPC_TIMEOUT { format!("{ms}m") } else { ms.to_string() };
    if let Ok(name) = name.parse::<HeaderName>()
        && let Ok(value) = HeaderValue::try_from(text)
    {
        headers.insert(name, value);
    }
}

/// Converts a head in origin form to HTTP/2, where the target includes the host.
///
/// - `host`: replaces the `Host` header.
pub fn to_http2<B>(request: &mut Request<B>, host: &HeaderValue, secured: bool) -> Option<()> {
    request.headers_mut().remove(header::HOST);
    request.headers_mut().remove(header::TRANSFER_ENCODING);
    *request.version_mut() = Version::HTTP_2;

    let mut target = std::mem::take(request.uri_mut()).into_parts();
    target.scheme = Some(if secured { Scheme::HTTPS } else { Scheme::HTTP });
    target.authority = Some(Authority::try_from(host.as_bytes()).ok()?);
    *request.uri_mut() = Uri::from_parts(target).ok()?;
    Some(())
}

/// Whether the method is idempotent (RFC 9110 section 9.2.2).
pub fn is_idempotent(method: &Method) -> bool {
    matches!(
        *method,
        Method::GET | Method::HEAD | Method::OPTIONS | Method::TRACE | Method::PUT | Method::DELETE
    )
}

/// Whether the method is safe (RFC 9110 section 9.2.1), so that it may be sent twice and to two endpoints.
pub fn is_safe(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::Instant;

    use super::*;
    use crate::caller::Caller;
    use crate::request_id::RequestId;

    fn prepared(request: http::request::Builder, prefix: Option<&str>) -> Parts {
        let (mut parts, ()) = request.body(()).expect("well-formed").into_parts();
        let caller = Arc::new(Caller::plain(([192, 0, 2, 9], 1).into()));
        let arrival = Arrival { id: RequestId(7), caller, at: Instant::now() };
        let present = HeaderSet::of(&parts.headers);
        let added = prepare(&mut parts, present, &arrival, prefix, &Lookalikes::default());
        let mut encoded = Vec::new();
        added.encode(&arrival, &mut encoded);
        let mut inserted = HeaderMap::new();
        added.clone().insert(&arrival, &mut inserted);
        let lines = inserted.iter().map(|(name, value)| format!("{name}: {}\r\n", value.to_str().unwrap()));
        assert_eq!(lines.collect::<String>().as_bytes(), encoded, "both forms add the same headers");
        added.insert(&arrival, &mut parts.headers);
        parts
    }

    fn get(uri: &str) -> http::request::Builder {
        http::Request::get(uri).header("host", "api.example")
    }

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let request = get("/a")
            .header("connection", "close, X-Private")
            .header("connection", "keep-alive")
            .header("x-private", "1")
            .header("keep-alive", "timeout=5")
            .header("te", "trailers")
            .header("proxy-authorization", "Basic eA==")
            .header("x-public", "2");
        let headers = prepared(request, None).headers;
        for gone in ["connection", "x-private", "keep-alive", "te", "proxy-authorization"] {
            assert!(!headers.contains_key(gone), "{gone}");
        }
        assert_eq!(headers["x-public"], "2");
    }

    #[test]
    fn a_non_ascii_byte_in_connection_does_not_hide_its_valid_names() {
        let connection = HeaderValue::from_bytes(b"x-before, \xff, x-after").expect("a valid value");
        let mut headers = HeaderMap::new();
        headers.insert(header::CONNECTION, connection);
        for name in ["x-before", "x-after", "x-public"] {
            headers.insert(name, HeaderValue::from_static("1"));
        }

        strip_named_by_connection(&mut headers);

        for gone in ["x-before", "x-after"] {
            assert!(!headers.contains_key(gone), "{gone}");
        }
        assert_eq!(headers["x-public"], "1");
    }

    #[test]
    fn connection_cannot_remove_the_host() {
        assert_eq!(prepared(get("/a").header("connection", "host"), None).headers["host"], "api.example");
    }

    #[test]
    fn forbidden_trailers_are_removed() {
        let mut trailers = HeaderMap::new();
        for name in
            ["grpc-status", "x-sum", "content-length", "authorization", "connection", "quorumgate-charges"]
        {
            trailers.insert(name, HeaderValue::from_static("1"));
        }
        trailers.insert("x-forwarded-for", HeaderValue::from_static("1"));
        clean_trailers(&mut trailers);
        let names =
            |trailers: &HeaderMap| -> Vec<String> { trailers.keys().map(ToString::to_string).collect() };
        assert_eq!(names(&trailers), ["grpc-status", "x-sum"]);
        // and a client's trailers have no ambiguous names
        trailers.insert("x_sum", HeaderValue::from_static("2"));
        clean_client_trailers(&mut trailers);
        assert_eq!(names(&trailers), ["grpc-status", "x-sum"]);
    }

    #[test]
    fn a_client_cannot_set_gateway_headers_but_authorization_passes() {
        let request = get("/a").header("quorumgate-admitted-ns", "1").header("authorization", "Bearer x");
        let headers = prepared(request, None).headers;
        assert!(!headers.contains_key("quorumgate-admitted-ns"));
        assert_eq!(headers["authorization"], "Bearer x");
    }

    #[test]
    fn the_upstream_gets_forwarding_headers() {
        let headers = prepared(get("/a").header("x-forwarded-for", "10.0.0.1"), None).headers;
        assert_eq!(headers["x-forwarded-for"], "192.0.2.9", "an untrusted client's header is replaced");
        assert_eq!(headers["x-forwarded-host"], "api.example");
        assert_eq!(headers["x-forwarded-proto"], "http");
        assert_eq!(headers["via"], "1.1 quorumgate");
    }

    #[test]
    fn via_has_the_received_http_version() {
        for (version, via) in [
            (Version::HTTP_10, "1.0 quorumgate"),
            (Version::HTTP_11, "1.1 quorumgate"),
            (Version::HTTP_2, "2 quorumgate"),
        ] {
            let parts = prepared(get("/a").version(version).header("via", "1.1 other"), None);
            let all: Vec<_> = parts.headers.get_all("via").iter().collect();
            assert_eq!(all, ["1.1 other", via]);
        }
    }

    #[test]
    fn the_prefix_is_stripped_at_a_segment_boundary_and_the_query_is_kept() {
        let target = |uri, prefix| prepared(get(uri), prefix).uri.to_string();
        assert_eq!(target("/v1/a?x=/v1", Some("/v1")), "/a?x=/v1");
        assert_eq!(target("/v1", Some("/v1")), "/");
        assert_eq!(target("/%761;x=/%61%2Fb//c;y?x=/", Some("/v1")), "/%61%2Fb//c;y?x=/");
        assert_eq!(target("/v1?x=1", Some("/v1")), "/?x=1");
        assert_eq!(target("/v1/a", Some("/")), "/v1/a");
        assert_eq!(target("http://api.example/v1/a?q", None), "/v1/a?q");
    }

    #[test]
    fn the_host_is_the_endpoint() {
        for (host, port, secured, expected) in [
            ("a", 80, false, "a"),
            ("a", 81, false, "a:81"),
            ("::1", 81, false, "[::1]:81"),
            ("a", 443, true, "a"),
            ("a", 80, true, "a:80"),
        ] {
            let host = host_of(host, port, secured).expect("a field value");
            assert_eq!(host, expected);
        }
    }

    #[test]
    fn an_upstream_gets_no_session_of_the_gateway() {
        let mut headers = HeaderMap::new();
        let field =
            HeaderValue::from_static("a=1; quorumgate-session-main=x; __Host-quorumgate-session-main=y; b=2");
        headers.insert(header::COOKIE, field);
        remove_sessions(&mut headers);
        assert_eq!(headers[header::COOKIE], "a=1; b=2");
    }

    #[test]
    fn trailers_of_a_client_carry_no_forwarding_headers() {
        let mut trailers = HeaderMap::new();
        for name in ["forwarded", "x-real-ip", "x-forwarded-for", "x-checksum"] {
            trailers.insert(name, HeaderValue::from_static("1"));
        }
        clean_client_trailers(&mut trailers);
        assert_eq!(trailers.keys().collect::<Vec<_>>(), ["x-checksum"]);
    }

    #[test]
    fn an_upstream_cannot_set_a_session_through_a_nameless_cookie() {
        let mut headers = HeaderMap::new();
        for cookie in ["=quorumgate-session-main=1.x", "= quorumgate-login-0=x", "theme=dark"] {
            headers.append(header::SET_COOKIE, HeaderValue::from_static(cookie));
        }
        remove_forged_sessions(&mut headers);
        assert_eq!(headers.get_all(header::SET_COOKIE).iter().collect::<Vec<_>>(), ["theme=dark"]);
    }
}
