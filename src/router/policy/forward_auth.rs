//! Forward auth: builds the request to the authorization service, its cache key, and the headers that its
//! response adds. Pure.

use std::sync::Arc;

use auth::{AccessRule, CallerId, Identity, caller_id};
use bytes::Bytes;
use config::access::{CredentialLocation, ForwardAuth};
use config::route::Route;
use config::upstream::Upstream;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode, Uri};
use message::edits::HeaderEdits;
use message::header_names::{PROXY, REWRITE_URL, lookalike_of};
use message::received::{Arrival, Received};
use message::rejection::Rejection;
use message::request_id::X_REQUEST_ID;
use message::{credential, forwarded, head, paths};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use world::BoxFuture;

use super::forward_auth_edits::ForwardAuthEdits;
use crate::RouteRule;
use crate::error::RouteError;

const METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
const TARGET: HeaderName = HeaderName::from_static("x-forwarded-uri");
const HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const REDIRECT: &str = "x-auth-request-redirect";
const REAL_IP_NAME: &str = "x-real-ip";
const REAL_IP: HeaderName = HeaderName::from_static(REAL_IP_NAME);

/// The characters that are escaped in the value of a query parameter.
const PARAMETER_ESCAPES: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

/// Where a browser goes if the service returns 401. An extension of the forward-auth request.
#[derive(Clone, Debug)]
pub struct LoginLocation(HeaderValue);

impl LoginLocation {
    /// Fills in the route's `login_url`. `None`: the request is not a navigation.
    fn of(login_url: &str, rule: &RouteRule, received: &Received) -> Option<Self> {
        if !received.is_navigation() {
            return None;
        }
        let mut path = paths::rooted(received.sent_path());
        if let Some(query) = rule.query_to_show(received.query()) {
            path.push('?');
            paths::encode(&query, &mut path);
        }
        let host = received.requested_host()?;
        let url = format!("{}://{}{path}", received.scheme().as_str(), host.to_str().ok()?);
        let escaped = |text: &str| utf8_percent_encode(text, PARAMETER_ESCAPES).to_string();
        let location = login_url.replace("{path}", &escaped(&path)).replace("{url}", &escaped(&url));
        HeaderValue::try_from(location).ok().map(Self)
    }
}

/// The rejection of a request that the service has denied with `response`.
pub fn denial(response: Response<Bytes>, login: Option<LoginLocation>) -> Rejection {
    let Some(LoginLocation(location)) = login.filter(|_| response.status() == StatusCode::UNAUTHORIZED)
    else {
        return Rejection::ForwardAuthDenied { answer: Box::new(response) };
    };
    let mut redirect = Response::new(Bytes::new());
    *redirect.status_mut() = StatusCode::FOUND;
    let headers = redirect.headers_mut();
    headers.insert(header::LOCATION, location);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // The service may delete an expired session.
    for cookie in response.headers().get_all(header::SET_COOKIE) {
        headers.append(header::SET_COOKIE, cookie.clone());
    }
    Rejection::LoginRequired { answer: Box::new(redirect) }
}

/// Calls a route's forward auth service. Yields the response headers if the service allows the request.
pub trait ForwardAuthClient: Send + Sync {
    /// - `question`: see [`ForwardAuthRule::request`].
    ///
    /// # Errors
    /// [`Rejection::ForwardAuthDenied`] with the service's response, [`Rejection::LoginRequired`], or
    /// [`Rejection::ProviderDown`].
    fn authorize(
        &self,
        rule: Arc<RouteRule>,
        question: Parts,
        arrival: Arrival,
    ) -> BoxFuture<'static, Result<HeaderMap, Rejection>>;
}

/// A route's compiled `forward_auth`.
#[derive(Debug)]
pub struct ForwardAuthRule {
    pub settings: ForwardAuth,
    /// The upstream that runs the service.
    pub upstream: Arc<Upstream>,
    path: Uri,
    method: Method,
    /// Replaces the endpoint's `Host`.
    pub host: Option<HeaderValue>,
    headers: HeaderMap,
    copied: Box<[HeaderName]>,
    /// Removes the client's headers that the service would trust as the gateway's.
    untrusted: HeaderEdits,
    edits: ForwardAuthEdits,
    /// Whether `cache_by` alone cannot separate callers: it is empty, or names a header that is not the client's to send.
    needs_default_cache_by: bool,
}

impl ForwardAuthRule {
    /// - `upstream`: the one that `permission` names.
    ///
    /// # Errors
    /// If the path or a header name is invalid.
    pub fn compile(forward_auth: &ForwardAuth, upstream: Arc<Upstream>) -> Result<Self, RouteError> {
        let name = |name: &String| name.parse().map_err(|_| RouteError::invalid("header name", name));
        let copied = forward_auth.copy_headers.iter().map(name).collect::<Result<_, RouteError>>()?;
        let path = forward_auth.path.parse().map_err(|_| RouteError::invalid("path", &forward_auth.path))?;
        let method =
            forward_auth.method.parse().map_err(|_| RouteError::invalid("method", &forward_auth.method))?;
        let value = |value: &String| {
            HeaderValue::try_from(value).map_err(|_| RouteError::invalid("header value", value))
        };
        let host = forward_auth.host.as_ref().map(value).transpose()?;
        let mut headers = HeaderMap::new();
        for (key, text) in &forward_auth.headers {
            let key: HeaderName = name(key)?;
            headers.insert(key, value(text)?);
        }

        let needs_default_cache_by = forward_auth.cache_by.is_empty()
            || forward_auth.cache_by.iter().any(|name| {
                forward_auth.copy_headers.contains(name)
                    || forward_auth.headers.contains_key(name)
                    || is_withheld(name)
            });
        let untrusted = HeaderEdits::default();
        Ok(Self {
            settings: forward_auth.clone(),
            upstream,
            path,
            method,
            host,
            headers,
            copied,
            untrusted,
            edits: ForwardAuthEdits::default(),
            needs_default_cache_by,
        })
    }

    /// Keeps the service from deciding on a client's value that `route` replaces.
    pub(crate) fn with_edits_of(mut self, route: &Route) -> Result<Self, RouteError> {
        let edits = ForwardAuthEdits::compile(route)?;
        self.needs_default_cache_by |= self.settings.cache_by.iter().any(|name| edits.replaces(name));
        self.edits = edits;
        Ok(self)
    }

    /// Withholds the client's headers with these names from the service.
    ///
    /// # Errors
    /// If a name is not a valid header name.
    pub fn removing<'n>(mut self, names: impl Iterator<Item = &'n String>) -> Result<Self, RouteError> {
        // The service authenticates by the client's cookies, even where its response replaces them for the upstream.
        let names: Vec<&String> = names.filter(|name| *name != "cookie").collect();
        self.needs_default_cache_by |= names.iter().any(|name| self.settings.cache_by.contains(name));
        self.untrusted = self.untrusted.removing(names.into_iter())?;
        Ok(self)
    }

    /// The head of the forward-auth request: the client's headers, its identity, and its method, host and target.
    ///
    /// `verified` is the index of the location that holds the verified credential. Credentials in the route's
    /// other locations are removed.
    pub fn request(
        &self,
        rule: &RouteRule,
        received: &Received,
        identity: Option<&Identity>,
        verified: Option<usize>,
    ) -> Parts {
        let (mut parts, ()) = Request::new(()).into_parts();
        parts.headers.clone_from(received.headers());
        let mut query = received.query().map(str::to_owned);
        if let AccessRule::Token(access) = &rule.access {
            head::replace_query(&mut parts.uri, received.query().unwrap_or_default());
            credential::remove(&access.locations, verified.into_iter().collect(), &mut parts);
            query = parts.uri.query().map(str::to_owned);
        }
        parts.uri = self.path.clone();
        parts.extensions.insert(CallerId::new(identity, [], received.host()));
        let headers = &mut parts.headers;
        head::remove_sessions(headers);
        head::strip_hop_by_hop(headers);
        // The edits come before the removals, so that a path capture cannot fill a header that the service trusts.
        self.edits.apply(headers, received.variables().map(AsRef::as_ref));
        headers.extend(self.headers.clone());
        let caller = &received.arrival().caller;
        head::remove(headers, |name| {
            is_withheld(name.as_str()) || (forwarded::is_forwarding_header(name) && !caller.is_trusted)
        });
        self.untrusted.remove(headers);
        // The service must evaluate the host by which the request was routed. Many proxies pass on a client's
        // `X-Forwarded-Host` and `Forwarded` unchanged, so not even a trusted proxy's are kept.
        headers.remove(HOST);
        forwarded::set_headers(headers, caller, received.requested_host());
        headers.remove(header::FORWARDED);
        headers.remove(header::HOST);
        let method = if received.preflight().is_some() { &Method::OPTIONS } else { received.method() };
        let query = query.map(|query| format!("?{query}")).unwrap_or_default();
        let values = [
            (METHOD, method.as_str().to_owned()),
            (TARGET, format!("{}{query}", received.sent_path())),
            (REAL_IP, received.address().to_string()),
        ];
        for (name, value) in values {
            headers.remove(&name);
            HeaderValue::try_from(value).ok().map(|value| headers.insert(name, value));
        }
        if self.settings.original_request_headers {
            self.describe_original_request(headers, received);
        }
        headers.insert(X_REQUEST_ID, received.request_id());
        rule.identity_headers.apply(headers, identity);
        parts.method = if self.settings.preserve_method { method } else { &self.method }.clone();
        // Some servers reject these methods without a length.
        if matches!(parts.method, Method::POST | Method::PUT | Method::PATCH) {
            parts.headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        if let Some(login) =
            self.settings.login_url.as_ref().and_then(|url| LoginLocation::of(url, rule, received))
        {
            parts.extensions.insert(login);
        }
        parts
    }

    /// Repeats the `X-Forwarded-*` headers under the names that services for nginx read.
    fn describe_original_request(&self, headers: &mut HeaderMap, received: &Received) {
        let [method, host, target] = [METHOD, HOST, TARGET]
            .map(|name| headers.get(name).map(|it| it.as_bytes().to_vec()).unwrap_or_default());
        let url = [received.scheme().as_str().as_bytes(), b"://", &host, &target].concat();
        let redirect = self.headers.get(REDIRECT).map_or(&target[..], HeaderValue::as_bytes);

        for (name, value) in [
            ("x-original-method", &method[..]),
            ("x-original-uri", &target[..]),
            ("x-original-url", &url[..]),
            (REDIRECT, redirect),
        ] {
            if let Ok(value) = HeaderValue::from_bytes(value) {
                headers.insert(name, value);
            }
        }
    }

    /// The cache key of a forward auth request, or `None` if caching is disabled.
    pub fn cache_key(&self, rule: &RouteRule, question: &Parts) -> Option<[u8; 32]> {
        if self.settings.cache_for.is_zero() {
            return None;
        }
        let caller: &CallerId = question.extensions.get()?;
        let revision = rule.revision.0.to_le_bytes();
        let mut parts = vec![rule.route.name.as_str().as_bytes(), &revision, caller.as_bytes()];
        let places =
            rule.route.access.token().map(|access| access.credential_locations()).unwrap_or_default();
        let credentials = places.iter().map(|place| match place {
            CredentialLocation::Header(name) => name.as_str(),
            CredentialLocation::Cookie(_) => "cookie",
            CredentialLocation::WebsocketProtocol(_) => "sec-websocket-protocol",
            CredentialLocation::Authorization | CredentialLocation::Query(_) => "authorization",
        });
        let request_line = [METHOD, TARGET, HOST, PROTO];
        let set_by_gateway = request_line
            .iter()
            .chain(rule.identity_headers.names())
            .chain(self.edits.keyed_names())
            .map(HeaderName::as_str);
        let by = self.settings.cache_by.iter().map(String::as_str);
        let default =
            ["authorization", "cookie", REAL_IP_NAME].into_iter().filter(|_| self.needs_default_cache_by);
        for name in set_by_gateway.chain(by).chain(default).chain(credentials) {
            for value in question.headers.get_all(name) {
                parts.extend([name.as_bytes(), value.as_bytes()]);
            }
        }
        Some(caller_id::hash(&parts))
    }

    /// The headers of the service's response that the upstream gets, sorted by name.
    pub fn result<'a>(&'a self, response: &'a HeaderMap) -> Vec<(&'a HeaderName, &'a HeaderValue)> {
        let values = |name: &'a HeaderName| response.get_all(name).iter().map(move |value| (name, value));
        let mut result: Vec<_> = self.copied.iter().flat_map(values).collect();
        result.sort_by_key(|&(name, _)| name.as_str());
        result
    }

    /// Copies the configured headers from the service's response to the upstream request, replacing the
    /// client's.
    pub fn apply(&self, headers: &mut HeaderMap, response: &HeaderMap) {
        for name in &self.copied {
            headers.remove(name);
            lookalike_of(name.as_str()).map(|other| headers.remove(other));
            for value in response.get_all(name) {
                headers.append(name, value.clone());
            }
        }
    }
}

/// Whether the service never gets this header from a client: it describes the body, or claims what only the gateway knows.
fn is_withheld(name: &str) -> bool {
    ["content-", "x-original-", "quorumgate-"].iter().any(|prefix| name.starts_with(prefix))
        || matches!(name, "trailer" | "expect" | PROXY | REWRITE_URL)
        || lookalike_of(name).is_some()
}
