//! Builds the request to an auth service: a route's `forward_auth`, or the `service` of one of its issuers.
//! Pure.

mod cache_key;
mod denial;

use std::sync::Arc;

use auth::{AccessRule, CallerId, Identity};
use bytes::Bytes;
use config::access::{AuthProtocol, ForwardAuth};
use config::headers::EditValue;
use config::identity::Issuer;
use config::profile::Profile;
use config::route::Route;
use config::template::HeaderTemplate;
use config::upstream::{Protocol, Upstream};
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Uri};
use message::auth_decision::{Approval, AuthDecision};
use message::edits::HeaderEdits;
use message::ext_authz::{self, CheckCall};
use message::header_names::{PROXY, REWRITE_URL, lookalike_of};
use message::received::{Arrival, Received};
use message::rejection::{AuthService, Rejection};
use message::request_id::X_REQUEST_ID;
use message::variables::{TemplateValues, Variables};
use message::{credential, forwarded, head, upgrade};
use world::capacity::Owner;
use world::{BoxFuture, UnixMs};

pub use self::cache_key::CacheKey;
use super::forward_auth_edits::ForwardAuthEdits;
use crate::RouteRule;
use crate::error::RouteError;

const ORIGINAL_METHOD: &str = "x-original-method";
const METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
const TARGET: HeaderName = HeaderName::from_static("x-forwarded-uri");
/// The target as it was sent, if that differs from [`TARGET`]. A signature may cover it.
const RAW_TARGET: HeaderName = HeaderName::from_static("quorumgate-raw-uri");
/// `Upgrade` itself would apply to the service's connection, and Jetty rejects it without `Connection`.
const UPGRADE: HeaderName = HeaderName::from_static("x-forwarded-upgrade");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const REDIRECT: &str = "x-auth-request-redirect";
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// One call of an auth service.
pub struct AuthCall {
    pub rule: Arc<RouteRule>,
    pub service: AuthService,
    pub request: Request<Bytes>,
    /// Whose share of the service's connections it counts against.
    pub owner: Owner,
    pub arrival: Arrival,
}

/// Calls auth services, and holds their approvals by [cache key](ForwardAuthRule::cache_key).
pub trait ForwardAuthClient: Send + Sync {
    /// # Errors
    /// The service is unavailable, or its response is no decision.
    fn call(&self, call: AuthCall) -> BoxFuture<'static, Result<AuthDecision, Rejection>>;

    /// - `request`: the headers that the service would get.
    fn cached(&self, key: &CacheKey, request: &HeaderMap) -> Option<Approval>;

    /// Caches an approval within the share of `owner`, unless the service forbids that.
    fn store(&self, approval: &NewApproval<'_>, owner: Owner);
}

/// An approval that a service has just returned.
pub struct NewApproval<'a> {
    pub service: &'a ForwardAuthRule,
    pub key: &'a CacheKey,
    /// The headers that the service has received.
    pub request: &'a HeaderMap,
    pub approval: &'a Approval,
}

/// An auth service, compiled for one route.
#[derive(Debug)]
pub struct ForwardAuthRule {
    pub settings: ForwardAuth,
    /// The issuer whose `service` this is. `None`: it is the route's `forward_auth`.
    pub issuer: Option<Box<Issuer>>,
    /// The upstream that runs the service.
    pub upstream: Arc<Upstream>,
    /// Unused for gRPC, and if the client's path follows a prefix.
    path: Uri,
    method: Method,
    /// Replaces the endpoint's `Host`.
    pub host: Option<HeaderValue>,
    /// The literal `headers`.
    headers: HeaderMap,
    templates: Box<[(HeaderName, HeaderTemplate)]>,
    /// The names in `copy_headers`.
    pub copied: Box<[HeaderName]>,
    /// Removes the client's headers that the service would trust as the gateway's.
    untrusted: HeaderEdits,
    edits: ForwardAuthEdits,
}

impl ForwardAuthRule {
    /// - `upstream`: the one that `forward_auth` names.
    ///
    /// # Errors
    /// If the path or a header name is invalid.
    pub fn compile(forward_auth: &ForwardAuth, upstream: Arc<Upstream>) -> Result<Self, RouteError> {
        let name = |name: &String| name.parse().map_err(|_| RouteError::invalid("header name", name));
        let copied = forward_auth.copy_headers.iter().map(name).collect::<Result<_, RouteError>>()?;
        let path = match forward_auth.protocol {
            AuthProtocol::Http if forward_auth.ext_authz_prefix().is_none() => {
                forward_auth.path.parse().map_err(|_| RouteError::invalid("path", &forward_auth.path))?
            }
            AuthProtocol::Http | AuthProtocol::Grpc => Uri::default(),
        };
        let method = forward_auth.effective_method();
        let method = method.parse().map_err(|_| RouteError::invalid("method", method))?;
        let value = |value: &String| {
            HeaderValue::from_bytes(value.as_bytes()).map_err(|_| RouteError::invalid("header value", value))
        };
        let host = forward_auth.host.as_ref().map(value).transpose()?;
        let mut headers = HeaderMap::new();
        let mut templates = Vec::new();
        for (key, configured) in &forward_auth.headers {
            let key: HeaderName = name(key)?;
            match configured {
                EditValue::Literal(text) => drop(headers.insert(key, value(text)?)),
                EditValue::Templated(own) => templates.push((key, own.template.clone())),
                EditValue::Several(_) => return Err(RouteError::invalid("header", key.as_str())),
            }
        }

        let untrusted = HeaderEdits::default();
        Ok(Self {
            settings: forward_auth.clone(),
            issuer: None,
            upstream,
            path,
            method,
            host,
            headers,
            templates: templates.into(),
            copied,
            untrusted,
            edits: ForwardAuthEdits::default(),
        })
    }

    pub fn role(&self) -> AuthService {
        if self.issuer.is_some() { AuthService::Issuer } else { AuthService::ForwardAuth }
    }

    /// Keeps the service from deciding on a client's value that `route` replaces.
    pub(crate) fn with_edits_of(mut self, route: &Route) -> Result<Self, RouteError> {
        self.edits = ForwardAuthEdits::compile(route)?;
        Ok(self)
    }

    /// Withholds the client's headers with these names from the service.
    ///
    /// # Errors
    /// If a name is not a valid header name.
    pub fn removing<'n>(mut self, names: impl Iterator<Item = &'n String>) -> Result<Self, RouteError> {
        // The service authenticates by the client's cookies, even where its response replaces them for the
        // upstream.
        self.untrusted = self.untrusted.removing(names.filter(|name| *name != "cookie"))?;
        Ok(self)
    }

    pub fn has_templates(&self) -> bool {
        !self.templates.is_empty()
    }

    /// What the templates in `headers` need. `values` are those of the route, which an issuer cannot use.
    pub fn variables(&self, rule: &RouteRule, received: &Received, values: TemplateValues) -> Variables {
        let is_value = |name: &str| self.issuer.is_none() && rule.route.values.contains_key(name);
        let names = self.templates.iter().flat_map(|(_, template)| template.names());
        let query = rule.query_to_show(received.query());
        Variables::named(&rule.route, received, query.as_deref(), names.filter(|name| !is_value(name)))
            .with_header_values(values)
    }

    /// The head of the forward-auth request: the client's headers, its identity, and its method, host and
    /// target.
    ///
    /// - `verified`: the index of the location that holds the verified credential. Credentials in the route's
    ///   other locations are removed.
    /// - `path`: the client's path, with its [encoding normalized](message::paths::normalize_encoding).
    /// - `variables`: see [`Self::variables`].
    pub fn request(
        &self,
        rule: &RouteRule,
        received: &Received,
        identity: Option<&Identity>,
        verified: Option<usize>,
        path: &str,
        variables: &Variables,
    ) -> Parts {
        let (mut parts, ()) = Request::new(()).into_parts();
        parts.headers.clone_from(received.headers());
        let mut query = received.query().map(str::to_owned);
        if let AccessRule::Credential(access) = &rule.access {
            // A credential may be in the query, so the URI holds the client's query during the removal.
            head::replace_query(&mut parts.uri, received.query().unwrap_or_default());
            credential::remove(&access.locations, verified.into_iter().collect(), &mut parts);
            query = parts.uri.query().map(str::to_owned);
        }
        parts.uri = self.path.clone();
        parts.extensions.insert(CallerId::new(identity, [], received.host()));

        let headers = &mut parts.headers;
        head::remove_sessions(headers);
        head::strip_hop_by_hop(headers);
        // The edits come before the removals, so that a path capture cannot fill a header that the service
        // trusts.
        self.edits.apply(headers, received.variables().map(AsRef::as_ref));
        headers.extend(self.headers.clone());
        for (name, template) in &self.templates {
            match variables.fill(template) {
                Some(value) => headers.insert(name, value),
                None => headers.remove(name),
            };
            if name == header::COOKIE {
                message::computed_cookies::restore(headers, received.headers(), &[]);
            }
        }
        let caller = &received.arrival().caller;
        head::remove(headers, |name| {
            is_withheld(name.as_str(), &self.settings) || forwarded::may_be_forged(name, caller)
        });
        self.untrusted.remove(headers);

        // The service must evaluate the host by which the request was routed. Many proxies pass on a client's
        // `X-Forwarded-Host` and `Forwarded` unchanged, so not even a trusted proxy's are kept.
        headers.remove(FORWARDED_HOST);
        forwarded::set_headers(headers, caller, received.requested_host());
        headers.remove(header::FORWARDED);
        headers.remove(header::HOST);

        let method = if received.preflight().is_some() { &Method::OPTIONS } else { received.method() };
        let query = query.map_or_default(|query| format!("?{query}"));
        let sent_path = received.sent_path();
        let values = [
            (METHOD, Some(method.as_str().to_owned())),
            (TARGET, Some(format!("{path}{query}"))),
            (RAW_TARGET, (sent_path != path).then(|| format!("{sent_path}{query}"))),
            (UPGRADE, upgrade::protocol_for_upstream(received, &rule.route).map(str::to_ascii_lowercase)),
            (REAL_IP, Some(received.address().to_string())),
        ];
        for (name, value) in values {
            headers.remove(&name);
            if let Some(Ok(value)) = value.map(String::into_bytes).map(HeaderValue::try_from) {
                headers.insert(name, value);
            }
        }
        if self.settings.original_request_headers {
            self.describe_original_request(headers, received);
        }

        headers.insert(X_REQUEST_ID, received.request_id());
        rule.identity_headers.apply(headers, identity);
        parts.method = if self.settings.sends_client_method() { method } else { &self.method }.clone();
        parts
    }

    /// Changes the head from [`Self::request`] to describe the request with the method of its override.
    pub fn override_method(&self, head: &mut Parts, method: &str) {
        // An override is a token, so both conversions succeed.
        let (Ok(value), Ok(method)) = (HeaderValue::from_bytes(method.as_bytes()), method.parse()) else {
            return;
        };

        if self.settings.original_request_headers {
            head.headers.insert(ORIGINAL_METHOD, value.clone());
        }
        head.headers.insert(METHOD, value);
        if self.settings.sends_client_method() {
            head.method = method;
        }
    }

    /// Completes the head from [`Self::request`] for `protocol: http`.
    ///
    /// # Errors
    /// [`Rejection::Malformed`] if the client's target is too long to follow the service's prefix.
    pub fn http_request(&self, mut head: Parts, body: Bytes) -> Result<Request<Bytes>, Rejection> {
        if let Some(prefix) = self.settings.ext_authz_prefix() {
            self.use_ext_authz_form(prefix, &mut head)?;
        }

        // Some servers reject these methods without a length.
        if !body.is_empty() || matches!(head.method, Method::POST | Method::PUT | Method::PATCH) {
            head.headers.insert(header::CONTENT_LENGTH, body.len().into());
        }
        Ok(Request::from_parts(head, body))
    }

    /// Moves the client's target, host and upgrade to where Envoy's HTTP ext_authz has them.
    fn use_ext_authz_form(&self, prefix: &str, parts: &mut Parts) -> Result<(), Rejection> {
        let headers = &mut parts.headers;
        let target = headers.get(TARGET).map(|target| [prefix.as_bytes(), target.as_bytes()].concat());
        parts.uri = target
            .and_then(|target| Uri::try_from(target).ok())
            .ok_or(Rejection::Malformed { why: "the path is too long for the auth service" })?;

        head::remove(headers, |name| {
            ext_authz::is_envoy_header(name) && !self.settings.headers.contains_key(name.as_str())
        });
        // As on a transparent route, a client must not direct the upstream's `credential` to another host.
        if Profile::Transparent.preserves_host(&self.upstream)
            && let Some(host) = headers.get(FORWARDED_HOST).cloned()
        {
            headers.insert(header::HOST, host);
        }
        if self.upstream.protocol != Protocol::Http2
            && let Some(protocol) = headers.get(UPGRADE).cloned()
        {
            headers.insert(header::UPGRADE, protocol);
        }
        Ok(())
    }

    /// Turns the head from [`Self::request`] into the call for `protocol: grpc`.
    pub fn grpc_request(
        &self,
        received: &Received,
        mut head: Parts,
        body: Bytes,
        now: UnixMs,
    ) -> Request<Bytes> {
        // The message has fields for these two.
        let method = head.headers.remove(METHOD);
        let method = method.as_ref().and_then(|method| method.to_str().ok()).unwrap_or_default();
        let target = head.headers.remove(TARGET);
        let target = target.as_ref().map_or_default(HeaderValue::as_bytes);
        if let Some(protocol) = head.headers.remove(UPGRADE) {
            head.headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
            head.headers.insert(header::UPGRADE, protocol);
        }

        let call = CheckCall {
            received,
            headers: &head.headers,
            method,
            target,
            body,
            context: &self.settings.context,
            now,
        };
        Request::from_parts(call.head(), call.encode().into())
    }

    /// Repeats the `X-Forwarded-*` headers under the names that services for nginx read.
    fn describe_original_request(&self, headers: &mut HeaderMap, received: &Received) {
        let [method, host, target] = [METHOD, FORWARDED_HOST, TARGET]
            .map(|name| headers.get(name).map_or_default(|it| it.as_bytes().to_vec()));
        let url = [received.scheme().as_str().as_bytes(), b"://", &host, &target].concat();
        // After a login, the browser returns to the URL that it has requested.
        let configured =
            if self.settings.headers.contains_key(REDIRECT) { headers.get(REDIRECT) } else { None };
        let redirect = configured.or(headers.get(RAW_TARGET)).cloned();
        let redirect = redirect.as_ref().map_or(&target[..], HeaderValue::as_bytes);

        for (name, value) in [
            (ORIGINAL_METHOD, &method[..]),
            ("x-original-uri", &target[..]),
            ("x-original-url", &url[..]),
            (REDIRECT, redirect),
        ] {
            if let Ok(value) = HeaderValue::from_bytes(value) {
                headers.insert(name, value);
            }
        }
    }

    /// The headers of the service's response that the upstream gets, sorted by name.
    pub fn result<'a>(&'a self, response: &'a HeaderMap) -> Vec<(&'a HeaderName, &'a HeaderValue)> {
        let values = |name: &'a HeaderName| response.get_all(name).iter().map(move |value| (name, value));
        let mut result: Vec<_> = self.copied.iter().flat_map(values).collect();
        result.sort_by_key(|&(name, _)| name.as_str());
        result
    }
}

/// Whether the service never gets this header from a client: it describes a body that the request to the
/// service lacks, or claims what only the gateway knows.
fn is_withheld(name: &str, service: &ForwardAuth) -> bool {
    let lacks_body = service.protocol == AuthProtocol::Http && service.body_bytes_max.is_none();
    (lacks_body && name.starts_with("content-"))
        || ["x-original-", "quorumgate-"].iter().any(|prefix| name.starts_with(prefix))
        || matches!(name, "trailer" | "expect" | PROXY | REWRITE_URL)
        || lookalike_of(name).is_some()
}
