//! Request validation. Anything ambiguous, such as a request smuggling attempt, is rejected before any policy
//! applies.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use auth::login::{HOST_PREFIX, RequestedUrl};
use bytes::Bytes;
use config::action::Scheme;
use config::host::normalize;
use config::path_normalization::{self, NormalizedPath};
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Version};
use hyper::ext::Protocol;
use tokio::time::Instant;

use super::body::ClientBody;
use super::caller::Caller;
use super::header_names::lookalike_of;
use super::header_set::HeaderSet;
use super::request_id::RequestId;
use super::{forwarded, head, max_forwards, named_values, paths};
use crate::rejection::Rejection;

/// Where and when a request came in.
#[derive(Clone, Debug)]
pub struct Arrival {
    pub id: RequestId,
    pub caller: Arc<Caller>,
    /// When the head was complete.
    pub at: Instant,
}

/// A valid request, read by all later steps.
///
/// Boxed, because it is moved from step to step: a pointer is cheaper to move than 400 bytes.
#[derive(Debug)]
pub struct Received(Box<Inner>);

#[derive(Debug)]
struct Inner {
    parts: Parts,
    present: HeaderSet,
    body: ClientBody,
    /// The `Content-Length`, or 0.
    declared_bytes: u64,
    /// Normalized.
    host: Box<str>,
    /// `None`: the path is already normalized.
    spelled: Option<Box<NormalizedPath>>,
    address: IpAddr,
    scheme: Scheme,
    arrival: Arrival,
    is_preflight: bool,
}

impl Received {
    /// Validates a request. The size of its body is checked later, because the limit depends on the route.
    ///
    /// # Errors
    /// A [`Rejection`] if the request is ambiguous or uses something that is not supported.
    pub fn check(parts: Parts, body: ClientBody, arrival: Arrival) -> Result<Self, Rejection> {
        Self::check_classified(HeaderSet::of(&parts.headers), parts, body, arrival)
    }

    /// [`Received::check`] for a request whose headers are of the kinds in `present`.
    pub fn check_classified(
        present: HeaderSet,
        mut parts: Parts,
        body: ClientBody,
        arrival: Arrival,
    ) -> Result<Self, Rejection> {
        check_method(&parts)?;
        if present.has(HeaderSet::LOOKALIKE) {
            check_names(&parts.headers)?;
        }
        check_values(&parts.headers)?;
        let host = host(&parts)?;
        let spelled =
            path_normalization::read(parts.uri.path()).map_err(|why| Rejection::Malformed { why })?;
        if !parts.uri.query().is_none_or(str::is_ascii) {
            return Err(Rejection::Malformed {
                why: "the query contains a byte that must be percent-encoded",
            });
        }
        let declared_bytes =
            if present.has(HeaderSet::FRAMING) { declared_length(&parts.headers)? } else { 0 };
        if present.has(HeaderSet::FOR_GATEWAY) {
            check_expectation(&parts.headers)?;
        }
        max_forwards::left(&parts.method, &parts.headers)?;
        if parts.method == Method::CONNECT {
            if parts.headers.contains_key(header::CONTENT_LENGTH) {
                return Err(Rejection::Malformed { why: "a CONNECT request must not have Content-Length" });
            }
            // The HTTP/1.1 equivalent is a GET, and must match the same route.
            parts.method = Method::GET;
        }
        remove_gateway_headers(&mut parts.headers, present, &arrival.caller);
        let address = forwarded::client(&parts.headers, &arrival.caller);
        let scheme = forwarded::scheme(&parts.headers, &arrival.caller);
        let is_preflight = parts.method == Method::OPTIONS
            && parts.headers.contains_key(header::ORIGIN)
            && parts.headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
        let inner = Inner {
            parts,
            present,
            body,
            declared_bytes,
            host,
            spelled,
            address,
            scheme,
            arrival,
            is_preflight,
        };
        Ok(Self(Box::new(inner)))
    }

    /// A call that is neither routed nor forwarded, so its head needs no validation. It has no host.
    pub fn unrouted(present: HeaderSet, parts: Parts, body: ClientBody, arrival: Arrival) -> Self {
        Self(Box::new(Inner {
            parts,
            present,
            body,
            declared_bytes: 0,
            host: Box::default(),
            spelled: None,
            address: arrival.caller.peer.ip(),
            scheme: arrival.caller.scheme,
            arrival,
            is_preflight: false,
        }))
    }

    /// The `Content-Length`, or 0 if there is none.
    pub fn declared_bytes(&self) -> u64 {
        self.0.declared_bytes
    }

    /// Limits the size of the body. One without a `Content-Length` fails once it exceeds the limit.
    ///
    /// # Errors
    /// [`Rejection::BodyTooLarge`] if the `Content-Length` exceeds it.
    pub fn limit_body(&mut self, bytes_max: u64) -> Result<(), Rejection> {
        if self.0.declared_bytes > bytes_max {
            return Err(Rejection::BodyTooLarge { bytes_max });
        }
        self.0.body.set_limit(bytes_max);
        Ok(())
    }

    pub fn body_mut(&mut self) -> &mut ClientBody {
        &mut self.0.body
    }

    /// Takes the body, to read it before the request is forwarded.
    pub fn take_body(&mut self) -> ClientBody {
        std::mem::take(&mut self.0.body)
    }

    /// Sets the body that the upstream receives, with its length.
    pub fn replace_body(&mut self, body: Bytes) {
        self.0.declared_bytes = body.len() as u64;
        self.0.parts.headers.remove(header::TRANSFER_ENCODING);
        self.set_header(header::CONTENT_LENGTH, body.len().into());
        self.0.body = ClientBody::from_bytes(body);
    }

    pub fn set_header(&mut self, name: HeaderName, value: HeaderValue) {
        self.0.present |= HeaderSet::of_name(&name);
        self.0.parts.headers.insert(name, value);
    }

    /// The method as it was sent. For an extended CONNECT (RFC 8441): GET.
    pub fn method(&self) -> &Method {
        &self.0.parts.method
    }

    /// The `Access-Control-Request-Method`, if the request is a CORS preflight.
    pub fn preflight(&self) -> Option<&str> {
        let asked = self.0.is_preflight.then(|| self.headers().get(header::ACCESS_CONTROL_REQUEST_METHOD));
        asked.flatten()?.to_str().ok()
    }

    /// Treats the preflight as an ordinary OPTIONS request, which the upstream handles.
    pub fn forward_preflight(&mut self) {
        self.0.is_preflight = false;
    }

    /// The requested host, normalized: in lower case, without port and trailing dot.
    pub fn host(&self) -> &str {
        &self.0.host
    }

    /// The requested host, as the client wrote it.
    pub fn requested_host(&self) -> Option<HeaderValue> {
        head::requested_host(&self.0.parts.uri, &self.0.parts.headers)
    }

    /// The normalized path; see [`config::path_normalization`].
    pub fn path(&self) -> &str {
        self.spelled().map_or(self.sent_path(), |spelled| spelled.normalized.as_str())
    }

    /// How the path was encoded. `None`: it was already normalized.
    pub fn spelled(&self) -> Option<&NormalizedPath> {
        self.0.spelled.as_deref()
    }

    /// The path as it was sent, and as it is forwarded.
    pub fn sent_path(&self) -> &str {
        self.0.parts.uri.path()
    }

    /// The query as it was sent.
    pub fn query(&self) -> Option<&str> {
        self.0.parts.uri.query()
    }

    /// The headers as they were sent, without those that only the gateway or a trusted proxy may set.
    pub fn headers(&self) -> &HeaderMap {
        &self.0.parts.headers
    }

    /// The kinds of [`Received::headers`].
    pub fn present(&self) -> HeaderSet {
        self.0.present
    }

    /// The protocol of an extended CONNECT (RFC 8441).
    pub fn protocol(&self) -> Option<&str> {
        self.0.parts.extensions.get::<Protocol>().map(Protocol::as_str)
    }

    /// The value of one of the gateway's cookies, if there is exactly one of this name.
    pub fn cookie(&self, name: &str) -> Option<String> {
        let before = if self.scheme() == Scheme::Https { HOST_PREFIX } else { "" };
        let name = format!("{before}{name}");
        let mut values = named_values::cookies(self.headers(), &name);
        let only = values.next().flatten().map(Cow::into_owned);
        only.filter(|_| values.next().is_none())
    }

    /// Whether the request is a browser navigation.
    pub fn is_navigation(&self) -> bool {
        let headers = self.headers();
        let is_page = match headers.get("sec-fetch-mode") {
            Some(mode) => mode == "navigate",
            None => headers
                .get(header::ACCEPT)
                .is_some_and(|kinds| kinds.to_str().is_ok_and(|kinds| kinds.contains("text/html"))),
        };
        is_page && *self.method() == Method::GET
    }

    /// The requested URL, in a form that is safe to redirect to after a login. Behind a trusted proxy, it has the
    /// host that the proxy reports.
    pub fn visit(&self) -> RequestedUrl {
        let asked = self.requested_host();
        let reported = forwarded::host(self.headers(), &self.arrival().caller)
            .filter(|host| host_and_port(host).is_some());
        let host = reported.or_else(|| asked.as_ref()?.to_str().ok()).unwrap_or(self.host());
        let mut target = paths::rooted(self.sent_path());
        if let Some(query) = self.query() {
            target.push('?');
            paths::encode(query, &mut target);
        }
        RequestedUrl { origin: format!("{}://{host}", self.scheme().as_str()), target }
    }

    /// The client's address: the peer's or, behind a trusted proxy, the one that the proxy reports.
    pub fn address(&self) -> IpAddr {
        self.0.address
    }

    /// The scheme of the client's request.
    pub fn scheme(&self) -> Scheme {
        self.0.scheme
    }

    /// Where and when it came in.
    pub fn arrival(&self) -> &Arrival {
        &self.0.arrival
    }

    pub fn into_parts(self) -> (Parts, ClientBody, Arrival) {
        let Inner { parts, body, arrival, .. } = *self.0;
        (parts, body, arrival)
    }
}

/// Rejects methods that differ from a standard one only in case, and methods that are not supported.
fn check_method(parts: &Parts) -> Result<(), Rejection> {
    const WELL_KNOWN: [&str; 9] =
        ["GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PATCH", "TRACE", "CONNECT"];
    let method = parts.method.as_str();
    if method.bytes().any(|byte| byte.is_ascii_lowercase())
        && WELL_KNOWN.iter().any(|known| known.eq_ignore_ascii_case(method))
    {
        return Err(Rejection::Malformed {
            why: "methods are case-sensitive; this one must be in upper case",
        });
    }
    match parts.method {
        Method::CONNECT if parts.extensions.get::<Protocol>().is_none() => {
            Err(Rejection::NotSupported { what: "CONNECT" })
        }
        Method::TRACE => Err(Rejection::NotSupported { what: "TRACE" }),
        // HTTP/2 also sends an authority with it.
        Method::OPTIONS if parts.uri.path() == "*" => Err(Rejection::NotSupported { what: "OPTIONS *" }),
        _ => Ok(()),
    }
}

/// Removes the headers that the gateway replaces in any case, so that no route matches on a client's value of one.
fn remove_gateway_headers(headers: &mut HeaderMap, present: HeaderSet, caller: &Caller) {
    let replaced = HeaderSet::FROM_GATEWAY | HeaderSet::FORWARDING.only_if(!caller.is_trusted);
    if present.has(replaced) {
        head::remove(headers, |name| HeaderSet::of_name(name).has(replaced));
    }
}

/// Rejects names that a service may mistake for framing headers or for headers that only the gateway sets.
fn check_names(headers: &HeaderMap) -> Result<(), Rejection> {
    let deceives = |name: &HeaderName| {
        lookalike_of(name.as_str()).is_some_and(|meant| {
            matches!(meant.as_str(), "content-length" | "transfer-encoding" | "x-request-id")
                || meant.starts_with("x-forwarded-")
                || meant.starts_with("quorumgate-")
        })
    };
    if headers.keys().any(deceives) {
        return Err(Rejection::Malformed {
            why: "a header name imitates a reserved header, with an underscore or another character for a hyphen",
        });
    }
    Ok(())
}

/// Rejects values with whitespace around them. HTTP/2 can transmit it, but in HTTP/1.1 it is not part of the value (RFC 9113
/// section 8.2.1), and a strict upstream would reject the gateway's request.
fn check_values(headers: &HeaderMap) -> Result<(), Rejection> {
    let is_blank = |byte: Option<&u8>| matches!(byte, Some(b' ' | b'\t'));
    let has_blanks = |value: &HeaderValue| {
        let bytes = value.as_bytes();
        is_blank(bytes.first()) || is_blank(bytes.last())
    };
    if headers.values().any(has_blanks) {
        return Err(Rejection::Malformed { why: "a header value has leading or trailing whitespace" });
    }
    Ok(())
}

/// The host, from an absolute target (in HTTP/2, `:authority`), from `Host`, or from both. They must be equal: otherwise the
/// gateway could route by one, and the service respond for the other (RFC 9112 section 3.2.2, RFC 9113 section 8.3.1).
fn host(parts: &Parts) -> Result<Box<str>, Rejection> {
    let bad = || Rejection::Malformed { why: "the Host header or the authority is invalid" };
    let authority = parts.uri.authority();
    let may_lack_field = matches!(parts.version, Version::HTTP_10 | Version::HTTP_2) && authority.is_some();
    let mut fields = parts.headers.get_all(header::HOST).iter();
    let field = match (fields.next(), fields.next()) {
        (Some(field), None) => Some(field.to_str().ok().and_then(host_and_port).ok_or_else(bad)?),
        (None, _) if may_lack_field => None,
        (None, _) => return Err(Rejection::Malformed { why: "the Host header is missing" }),
        (Some(_), Some(_)) => return Err(Rejection::Malformed { why: "there is more than one Host header" }),
    };
    let Some(authority) = authority else {
        return field.map(|(host, _)| host.into()).ok_or_else(bad);
    };
    let usual_port = match parts.uri.scheme_str() {
        None | Some("http") => 80,
        Some("https") => 443,
        Some(_) => return Err(Rejection::Malformed { why: "the scheme must be http or https" }),
    };
    let (host, port) = host_and_port(authority.as_str()).ok_or_else(bad)?;
    let is_same = |field: &(Cow<'_, str>, Option<u16>)| {
        field.0 == host && field.1.unwrap_or(usual_port) == port.unwrap_or(usual_port)
    };
    if field.as_ref().is_some_and(|field| !is_same(field)) {
        return Err(Rejection::Malformed {
            why: "the request target and the Host header name different hosts",
        });
    }
    Ok(host.into())
}

/// Splits `host[:port]`, and normalizes the host.
fn host_and_port(text: &str) -> Option<(Cow<'_, str>, Option<u16>)> {
    // From the right, since an IPv6 address has colons of its own.
    let last = text.bytes().rposition(|byte| matches!(byte, b':' | b']'));
    let colon = last.filter(|at| text.as_bytes()[*at] == b':');
    let (host, rest) = text.split_at(colon.unwrap_or(text.len()));
    let port = match rest.strip_prefix(':') {
        None | Some("") => None,
        Some(digits) if digits.bytes().all(|b| b.is_ascii_digit()) => Some(digits.parse().ok()?),
        Some(_) => return None,
    };
    Some((normalize(host)?, port))
}

/// The `Content-Length`, or 0. The body's framing must be unambiguous.
fn declared_length(headers: &HeaderMap) -> Result<u64, Rejection> {
    let coded = headers.get(header::TRANSFER_ENCODING);
    let length = headers.get(header::CONTENT_LENGTH);
    match (coded, length) {
        (Some(_), Some(_)) => Err(Rejection::Malformed {
            why: "a request must not have both Content-Length and Transfer-Encoding",
        }),
        (Some(coded), None) => {
            let one = headers.get_all(header::TRANSFER_ENCODING).iter().nth(1).is_none();
            if one && coded.as_bytes().eq_ignore_ascii_case(b"chunked") {
                Ok(0)
            } else {
                Err(Rejection::NotSupported { what: "transfer codings other than chunked" })
            }
        }
        (None, Some(length)) => one_length(headers, length).ok_or(Rejection::Malformed {
            why: "Content-Length must be a single integer without a sign or leading zeros",
        }),
        (None, None) => Ok(0),
    }
}

fn one_length(headers: &HeaderMap, length: &HeaderValue) -> Option<u64> {
    let is_one = headers.get_all(header::CONTENT_LENGTH).iter().nth(1).is_none();
    plain_length(length.as_bytes()).filter(|_| is_one)
}

/// Parses a length of digits only, without a leading zero, which some parsers read as octal. It must fit into an `i64`.
pub fn plain_length(value: &[u8]) -> Option<u64> {
    if matches!(value, [] | [b'0', _, ..]) {
        return None;
    }
    let append =
        |length: i64, byte: &u8| length.checked_mul(10)?.checked_add(char::from(*byte).to_digit(10)?.into());
    u64::try_from(value.iter().try_fold(0, append)?).ok()
}

/// Only `100-continue` is supported (RFC 9110 section 10.1.1). The response to it is sent once the body is needed.
fn check_expectation(headers: &HeaderMap) -> Result<(), Rejection> {
    let known = |field: &HeaderValue| field.as_bytes().eq_ignore_ascii_case(b"100-continue");
    let all = headers.get_all(header::EXPECT).iter().all(known);
    all.then_some(()).ok_or(Rejection::ExpectationFailed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrival() -> Arrival {
        let caller = Arc::new(Caller::plain(([127, 0, 0, 1], 4000).into()));
        Arrival { id: RequestId(7), caller, at: Instant::now() }
    }

    fn check(request: http::request::Builder) -> Result<Received, Rejection> {
        let (parts, ()) = request.body(()).expect("the test's request is well-formed").into_parts();
        let mut received = Received::check(parts, ClientBody::empty(), arrival())?;
        received.limit_body(100)?;
        Ok(received)
    }

    #[test]
    fn a_path_is_compared_in_one_form_and_forwarded_as_it_was_sent() {
        for (target, form) in
            [("/a/x?a=%61", "/a/x"), ("/%61;b/x?a=%61", "/a/x"), ("http://h/%C3%a4?a=%61", "/ä")]
        {
            let received = check(http::Request::get(target).header("host", "h")).expect("a good path");
            assert_eq!((received.path(), received.query()), (form, Some("a=%61")));
            assert!(target.contains(received.sent_path()), "{target}");
        }
        for ambiguous in ["/a/../b", "/a/..;/b", "/a%5cb", "/%zz"] {
            let request = http::Request::get(ambiguous).header("host", "h");
            assert!(matches!(check(request), Err(Rejection::Malformed { .. })), "{ambiguous}");
        }
    }

    #[test]
    fn a_login_returns_to_a_forwarded_host_only_if_it_is_valid_and_from_a_trusted_proxy() {
        for (is_trusted, name, value, origin) in [
            (true, "x-forwarded-host", "forged.example, shop.example:8443", "http://shop.example:8443"),
            (true, "forwarded", "for=192.0.2.1;host=shop.example", "http://shop.example"),
            (true, "x-forwarded-host", "shop.example/path", "http://internal"),
            (false, "x-forwarded-host", "shop.example", "http://internal"),
        ] {
            let request = http::Request::get("/").header("host", "internal").header(name, value);
            let (parts, ()) = request.body(()).expect("a valid request").into_parts();
            let mut caller = Caller::plain(([127, 0, 0, 1], 4000).into());
            caller.is_trusted = is_trusted;
            let arrival = Arrival { caller: Arc::new(caller), ..arrival() };
            let received = Received::check(parts, ClientBody::empty(), arrival).expect("a valid request");
            assert_eq!(received.visit().origin, origin, "{value}");
        }
    }

    #[test]
    fn a_request_needs_exactly_one_host() {
        let get = || http::Request::get("/a");
        assert!(matches!(check(get()), Err(Rejection::Malformed { .. })));
        assert!(matches!(
            check(get().header("host", "a").header("host", "a")),
            Err(Rejection::Malformed { .. })
        ));
        for bad in [
            "", "a b", "u@a", "a/b", "a,b", "a%2eb", ":80", "a:x", "a:65536", "a:80:80", "[::1", "[a]",
            "::1", "[::1]a", "a..", ".a", "a..b",
        ] {
            assert!(check(get().header("host", bad)).is_err(), "{bad}");
        }
        for (good, host) in
            [("a:", "a"), ("a_b.c-d:65535", "a_b.c-d"), ("192.0.2.1", "192.0.2.1"), ("[::FFFF]:", "[::ffff]")]
        {
            assert_eq!(check(get().header("host", good)).expect("one host").host(), host);
        }
        assert_eq!(check(get().header("host", "API.Example:8080")).expect("one host").host(), "api.example");
        assert_eq!(check(get().header("host", "[::1]:8080")).expect("one host").host(), "[::1]");
    }

    #[test]
    fn the_authority_and_the_host_header_must_agree() {
        let get = |target: &str, host: &str| check(http::Request::get(target).header("host", host));
        for host in ["target", "TARGET", "target:80", "target:"] {
            let received = get("http://Target/a", host).expect("unambiguous");
            assert_eq!((received.host(), received.path()), ("target", "/a"));
        }
        for other in ["other", "target:81", "u@target", "targe", "a b"] {
            assert!(matches!(get("http://target/a", other), Err(Rejection::Malformed { .. })), "{other}");
        }
        for bad in ["http://target:8443/a", "http://u@target/a", "ftp://target/a"] {
            assert!(get(bad, "target").is_err(), "{bad}");
        }
        assert!(get("https://target:443/a", "target").is_ok());
        // and HTTP/2 does not need a `Host` header
        let second = || http::Request::get("http://target/a").version(Version::HTTP_2);
        assert_eq!(check(second()).expect("unambiguous").host(), "target");
        let dotted = http::Request::get("http://Target.:80/a").version(Version::HTTP_2);
        assert_eq!(check(dotted).expect("unambiguous").host(), "target");
        assert!(check(second().header("host", "other")).is_err());
        assert!(check(http::Request::get("/a").version(Version::HTTP_2)).is_err(), "there is no host");
        assert!(check(http::Request::get("http://target/a")).is_err(), "HTTP/1.1 requires the Host header");
    }

    #[test]
    fn lookalike_and_unsupported_methods_are_rejected() {
        let ask = |method: &str, target: &str| {
            check(http::Request::builder().method(method).uri(target).header("host", "a"))
        };
        for taken in ["GET", "PURGE", "purge", "M-SEARCH"] {
            assert_eq!(ask(taken, "/").expect("a method").method().as_str(), taken);
        }
        for lookalike in ["get", "Post", "oPTIONS"] {
            assert!(matches!(ask(lookalike, "/"), Err(Rejection::Malformed { .. })), "{lookalike}");
        }
        for unsupported in [("TRACE", "/"), ("CONNECT", "a:80")] {
            assert!(
                matches!(ask(unsupported.0, unsupported.1), Err(Rejection::NotSupported { .. })),
                "{unsupported:?}"
            );
        }
        assert!(matches!(ask("OPTIONS", "*"), Err(Rejection::NotSupported { .. })));
        let asterisk = http::Uri::builder().scheme("http").authority("a").path_and_query("*").build();
        let second = http::Request::builder().method("OPTIONS").uri(asterisk.expect("a target"));
        assert!(matches!(check(second.version(Version::HTTP_2)), Err(Rejection::NotSupported { .. })));
        assert!(matches!(ask("GET", "*"), Err(Rejection::Malformed { .. })));
    }

    #[test]
    fn lookalikes_of_reserved_headers_are_rejected() {
        let with = |name: &str| check(http::Request::get("/").header("host", "a").header(name, "1"));
        for lookalike in [
            "content_length",
            "Transfer_Encoding",
            "x_forwarded-for",
            "quorumgate_admitted-ns",
            "x-request_id",
            "x.forwarded.for",
        ] {
            assert!(matches!(with(lookalike), Err(Rejection::Malformed { .. })), "{lookalike}");
        }
        assert!(with("my_field").is_ok());
    }

    #[test]
    fn whitespace_around_a_header_value_is_rejected() {
        let with = |value: &str| check(http::Request::get("/").header("host", "a").header("x-a", value));
        for blank in [" 1", "1 ", "\t1", "1\t", " "] {
            assert!(matches!(with(blank), Err(Rejection::Malformed { .. })), "{blank:?}");
        }
        assert!(with("").is_ok() && with("1 2\t3").is_ok());
    }

    #[test]
    fn the_body_length_must_be_unambiguous_and_within_the_limit() {
        let post = || http::Request::post("/a").header("host", "a");
        assert!(check(post().header("content-length", "100")).is_ok());
        assert!(check(post().header("transfer-encoding", "Chunked")).is_ok());
        let large = check(post().header("content-length", "101"));
        assert!(matches!(large, Err(Rejection::BodyTooLarge { bytes_max: 100 })));
        for unclear in ["+1", "01", "1, 1", "", "18446744073709551617", "1 "] {
            let unclear = check(post().header("content-length", unclear));
            assert!(matches!(unclear, Err(Rejection::Malformed { .. })), "{unclear:?}");
        }
        assert!(check(post().header("content-length", "1").header("content-length", "1")).is_err());
        let both = check(post().header("content-length", "1").header("transfer-encoding", "chunked"));
        assert!(matches!(both, Err(Rejection::Malformed { .. })));
        let coded = check(post().header("transfer-encoding", "gzip, chunked"));
        assert!(matches!(coded, Err(Rejection::NotSupported { .. })));
    }

    #[test]
    fn only_100_continue_is_a_supported_expectation() {
        let post = |expect: &str| http::Request::post("/a").header("host", "a").header("expect", expect);
        assert!(check(post("100-Continue")).is_ok());
        for other in ["", "200-ok", "100-continue, x"] {
            assert!(matches!(check(post(other)), Err(Rejection::ExpectationFailed)), "{other}");
        }
    }

    #[test]
    fn connect_is_not_supported_and_an_upgrade_is_an_offer() {
        let connect = || http::Request::builder().method("CONNECT").uri("/a").header("host", "a");
        assert!(matches!(check(connect()), Err(Rejection::NotSupported { .. })));
        let extended = check(connect().extension(Protocol::from_static("websocket"))).expect("RFC 8441");
        assert_eq!((extended.method().as_str(), extended.protocol()), ("GET", Some("websocket")));
        let upgrade = http::Request::get("/a").header("host", "a").header("upgrade", "websocket");
        assert!(check(upgrade).is_ok());
    }
}
