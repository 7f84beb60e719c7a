//! Responses without an upstream: redirects, static responses and fallbacks.

use std::collections::BTreeSet;

use bytes::Bytes;
use config::action::{Redirect, Respond, Scheme};
use config::path::Path;
use http::header::{self, HeaderValue};
use http::uri::Authority;
use http::{Response, StatusCode};
use message::received::Received;
use message::rejection::Rejection;
use message::{grpc, paths};

use crate::RouteRule;
use crate::error::RouteError;

const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

/// A route's own response, compiled.
#[derive(Debug)]
pub enum Direct {
    Redirect(StatusCode, Redirect),
    /// A status, a body and its content type.
    Respond(StatusCode, Bytes, Option<HeaderValue>),
}

impl Direct {
    /// # Errors
    /// If its status is invalid.
    pub fn redirect(redirect: &Redirect) -> Result<Self, RouteError> {
        let status = Some(redirect.status).filter(|status| Redirect::STATUSES.contains(status));
        if let Some(host) = redirect.host.as_deref().filter(|host| !is_host(host)) {
            return Err(RouteError::invalid("host without a port", host));
        }
        Ok(Self::Redirect(status_of(status, redirect.status)?, redirect.clone()))
    }

    /// # Errors
    /// If its status or its content type is invalid.
    pub fn respond(respond: &Respond) -> Result<Self, RouteError> {
        let (status, body, content_type) = static_response(respond)?;
        Ok(Self::Respond(status, body, content_type))
    }

    fn to(&self, rule: &RouteRule, received: &Received) -> Result<Response<Bytes>, Rejection> {
        Ok(match self {
            Self::Redirect(status, redirect) => {
                let matched = &rule.route.matches.path;
                let query = rule.query_to_show(received.query());
                let request = (received.scheme(), received.host(), received.sent_path(), query.as_deref());
                let absolute = for_configured_listener(redirect, received);
                let redirect = absolute.as_ref().unwrap_or(redirect);

                let mut response = Response::new(Bytes::new());
                *response.status_mut() = *status;
                if let Ok(location) =
                    HeaderValue::try_from(location(redirect, matched, request)?.into_bytes())
                {
                    response.headers_mut().insert(header::LOCATION, location);
                }
                response
            }
            // The Gateway API requires UNAVAILABLE, but gRPC clients read a plain 500 as UNKNOWN.
            Self::Respond(StatusCode::INTERNAL_SERVER_ERROR, ..)
                if received.arrival().caller.public_port.is_some()
                    && grpc::content_type(received.headers()).is_some() =>
            {
                return Err(Rejection::NoBackend);
            }
            Self::Respond(status, body, content_type) => {
                let mut response = Response::new(body.clone());
                *response.status_mut() = *status;
                if let Some(content_type) = content_type {
                    response.headers_mut().insert(header::CONTENT_TYPE, content_type.clone());
                }
                response
            }
        })
    }
}

/// On a listener of the configuration, a redirect without a scheme is absolute too, and keeps the listener's
/// public port.
fn for_configured_listener(redirect: &Redirect, received: &Received) -> Option<Redirect> {
    let caller = &received.arrival().caller;
    let public_port = caller.public_port?;
    if redirect.scheme.is_some() {
        return None;
    }

    // If a load balancer has terminated TLS, the client did not connect to this port.
    let port = redirect.port.or((received.scheme() == caller.scheme).then_some(public_port));
    Some(Redirect { scheme: Some(received.scheme()), port, ..redirect.clone() })
}

/// The status, body and content type of a static response.
fn static_response(respond: &Respond) -> Result<(StatusCode, Bytes, Option<HeaderValue>), RouteError> {
    let status = Some(respond.status).filter(|status| Respond::STATUSES.contains(status));
    let status = status_of(status, respond.status)?;
    let content_type = match &respond.content_type {
        Some(text) => {
            HeaderValue::from_bytes(text.as_bytes()).map_err(|_| RouteError::invalid("content type", text))?
        }
        None => TEXT,
    };
    let content_type = (!respond.body.is_empty()).then_some(content_type);
    Ok((status, Bytes::copy_from_slice(respond.body.as_bytes()), content_type))
}

/// A route's static response for when no endpoint responds.
#[derive(Debug)]
pub struct Fallback(Response<Bytes>);

impl Fallback {
    /// # Errors
    /// If its status or its content type is invalid.
    pub fn compile(respond: &Respond) -> Result<Self, RouteError> {
        let (status, body, content_type) = static_response(respond)?;
        let mut response = Response::new(body);
        *response.status_mut() = status;
        content_type.map(|content_type| response.headers_mut().insert(header::CONTENT_TYPE, content_type));
        Ok(Self(response))
    }

    /// Replaces an upstream failure with the fallback response. Other errors are returned unchanged.
    pub fn instead_of(&self, rejection: Rejection) -> Rejection {
        match rejection {
            Rejection::UpstreamUnreachable { .. }
            | Rejection::NoEndpoints { .. }
            | Rejection::UpstreamBroken { .. }
            | Rejection::UpstreamSlow { .. } => {
                Rejection::Fallback { answer: Box::new(self.0.clone()), why: Box::new(rejection) }
            }
            rejection => rejection,
        }
    }
}

/// The response to an admitted request whose route has no upstream.
///
/// # Errors
/// [`Rejection::Malformed`] if the target of a redirect is invalid. [`Rejection::Internal`] if the route has
/// no response either, which is a bug.
pub fn respond_directly(rule: &RouteRule, received: &Received) -> Result<Response<Bytes>, Rejection> {
    let direct = rule.direct.as_ref();
    let direct = direct
        .ok_or(Rejection::Internal { why: "the route has neither an upstream nor a static response" })?;
    direct.to(rule, received)
}

/// The response to an OPTIONS request that must not be forwarded (`Max-Forwards: 0`): the methods that its
/// route names, if any.
pub fn options(rule: &RouteRule) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    let mut methods: BTreeSet<&str> = rule.route.matches.methods.iter().map(String::as_str).collect();
    if methods.contains("GET") {
        methods.insert("HEAD");
    }
    let methods: Vec<&str> = methods.into_iter().collect();
    if let Some(methods) = HeaderValue::try_from(methods.join(", ")).ok().filter(|it| !it.is_empty()) {
        response.headers_mut().insert(header::ALLOW, methods);
    }
    response
}

/// Whether `text` is a bare host, with nothing that could end a URL's authority or start another one.
fn is_host(text: &str) -> bool {
    text.parse::<Authority>().is_ok_and(|authority| authority.host() == text)
}

fn status_of(allowed: Option<u16>, status: u16) -> Result<StatusCode, RouteError> {
    allowed.and_then(|status| StatusCode::from_u16(status).ok()).ok_or(RouteError::Status { status })
}

/// The redirect's `Location`. Scheme, host, path and query are encoded separately, so that none can be
/// misread as another. `request` holds those four parts of the request.
fn location(
    redirect: &Redirect,
    matched: &Path,
    request: (Scheme, &str, &str, Option<&str>),
) -> Result<String, Rejection> {
    let (request_scheme, host, path, query) = request;
    let mut text = String::new();
    let Redirect { scheme, host: other, port, path: new, .. } = redirect;
    if scheme.is_some() || other.is_some() || port.is_some() {
        let scheme = scheme.unwrap_or(request_scheme);
        text.push_str(scheme.as_str());
        text.push_str("://");
        text.push_str(other.as_deref().unwrap_or(host));
        if let Some(port) = port.filter(|port| *port != scheme.port()) {
            text.push_str(&format!(":{port}"));
        }
    }
    match new {
        Some(new) => paths::encode(&paths::rewrite_target(new, matched, path, query)?, &mut text),
        None => text.push_str(&paths::with_query(paths::rooted(path), query)),
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use config::action::NewPath;

    use super::*;

    fn location(redirect: &Redirect, matched: &Path, request: (Scheme, &str, &str, Option<&str>)) -> String {
        super::location(redirect, matched, request).expect("a valid target")
    }

    fn to(path: Option<NewPath>) -> Redirect {
        Redirect { status: 308, scheme: None, host: None, port: None, path }
    }

    #[test]
    fn a_location_keeps_what_the_redirect_leaves_out() {
        let old = Path::Prefix("/old".into());
        let request = (Scheme::Http, "api.test", "/old/a", Some("b=c&d"));
        let new = || Some(NewPath::Prefix("/new".into()));
        let of = |redirect: &Redirect| location(redirect, &old, request);
        assert_eq!(of(&to(new())), "/new/a?b=c&d");
        let https = Redirect { scheme: Some(Scheme::Https), ..to(None) };
        assert_eq!(of(&https), "https://api.test/old/a?b=c&d");
        assert_eq!(of(&Redirect { port: Some(443), ..https.clone() }), "https://api.test/old/a?b=c&d");
        assert_eq!(of(&Redirect { port: Some(8443), ..https }), "https://api.test:8443/old/a?b=c&d");
        let by_tls = (Scheme::Https, request.1, request.2, request.3);
        assert_eq!(
            location(&Redirect { port: Some(443), ..to(None) }, &old, by_tls),
            "https://api.test/old/a?b=c&d"
        );
        let other = Redirect { host: Some("other.example".into()), ..to(new()) };
        assert_eq!(of(&other), "http://other.example/new/a?b=c&d");
    }

    #[test]
    fn a_host_with_url_delimiters_is_rejected() {
        let host = |host: &str| Direct::redirect(&Redirect { host: Some(host.into()), ..to(None) });
        for good in ["a.example", "[::1]", "10.0.0.1"] {
            assert!(host(good).is_ok(), "{good}");
        }
        for bad in ["", "a/b", "u@a", "a:1", "a?b", "a\\b", "a\r\nx: y", "a b"] {
            assert!(host(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_location_allows_no_open_redirect_or_header_injection() {
        // given any path and query that a client can send
        let any = Path::Prefix("/".into());
        for path in
            ["//evil.example", "/\\evil.example", "/\r\nset-cookie: a=b", "/%2f%2fevil", "/%0d%0ax", "/ä\"<"]
        {
            for query in [None, Some("\r\nx: y"), Some("//evil"), Some("a=%0d%0a\"<ä")] {
                for redirect in
                    [to(None), to(Some(NewPath::Prefix("/".into()))), to(Some(NewPath::Path("/n".into())))]
                {
                    let text = location(&redirect, &any, (Scheme::Http, "h", path, query));
                    // then the location is a path on this host, and a valid header value
                    assert!(text.starts_with('/') && !text.starts_with("//"), "{text:?}");
                    assert!(text.bytes().all(|b| b.is_ascii_graphic() && b != b'\\'), "{text:?}");
                    let there = Redirect { host: Some("there.example".into()), ..redirect };
                    let text = location(&there, &any, (Scheme::Http, "h", path, query));
                    let uri: http::Uri = text.parse().unwrap_or_else(|error| panic!("{text}: {error}"));
                    assert_eq!(uri.host(), Some("there.example"), "{text}");
                }
            }
        }
    }
}
