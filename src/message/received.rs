//! Request validation. Anything ambiguous, such as a request smuggling attempt, is rejected before any policy
//! applies.

#[cfg(test)]
mod tests;
mod validation;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use auth::login::{HOST_PREFIX, RequestedUrl};
use bytes::Bytes;
use config::access::CredentialLocation;
use config::action::Scheme;
use config::path_normalization::{self, NormalizedPath};
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Version};
use hyper::ext::Protocol;
use tokio::time::Instant;

pub(crate) use self::validation::host_and_port;
pub use self::validation::plain_length;
use self::validation::{check_expectation, check_method, check_names, check_values, declared_length, host};
use super::body::ClientBody;
use super::caller::Caller;
use super::grpc_web::GrpcWebCall;
use super::header_set::HeaderSet;
use super::readings::FormMethods;
use super::request_id::{self, RequestId};
use super::variables::Variables;
use super::{credential, forwarded, head, max_forwards, named_values, paths, readings};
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
    unverified_clients: Vec<IpAddr>,
    scheme: Scheme,
    arrival: Arrival,
    is_preflight: bool,
    proxy_request_id: Option<Box<str>>,
    variables: Option<Arc<Variables>>,
    form_methods: FormMethods,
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
        let host_header = check_values(&parts.headers)?;

        let host = host(&parts, host_header)?;
        // `None` if the path is already normalized.
        let spelled =
            path_normalization::read(parts.uri.path()).map_err(|why| Rejection::Malformed { why })?;
        if parts.uri.query().is_some_and(|query| !query.is_ascii()) {
            parts.uri = head::encode_non_ascii(&parts.uri)
                .ok_or(Rejection::Malformed { why: "the query is too long after percent-encoding" })?;
        }

        let declared_bytes =
            if present.has(HeaderSet::FRAMING) { declared_length(&parts.headers)? } else { 0 };
        if present.has(HeaderSet::FOR_GATEWAY) {
            check_expectation(&parts.headers)?;
        }
        // Only validates the header. Its value is used when the request is dispatched.
        max_forwards::left(&parts.method, &parts.headers)?;

        // Only an extended CONNECT (RFC 8441) has passed `check_method`.
        if parts.method == Method::CONNECT {
            if parts.headers.contains_key(header::CONTENT_LENGTH) {
                return Err(Rejection::Malformed { why: "a CONNECT request must not have Content-Length" });
            }
            // The HTTP/1.1 equivalent is a GET, and must match the same route.
            parts.method = Method::GET;
        }

        // These two are read from headers that are then removed.
        let unverified_clients = if present.has(HeaderSet::FORWARDING) {
            forwarded::unverified_clients(&parts.headers, &arrival.caller)
        } else {
            Vec::new()
        };
        let may_have_id = arrival.caller.is_trusted && present.has(HeaderSet::FROM_GATEWAY);
        let proxy_request_id = if may_have_id { request_id::of_proxy(&parts.headers) } else { None };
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
            unverified_clients,
            scheme,
            arrival,
            is_preflight,
            proxy_request_id,
            variables: None,
            form_methods: FormMethods::default(),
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
            unverified_clients: Vec::new(),
            scheme: arrival.caller.scheme,
            arrival,
            is_preflight: false,
            proxy_request_id: None,
            variables: None,
            form_methods: FormMethods::default(),
        }))
    }

    /// The `Content-Length`, or 0 if there is none.
    pub fn declared_bytes(&self) -> u64 {
        self.0.declared_bytes
    }

    /// Limits the size of the body. One without a `Content-Length` fails once it exceeds the limit.
    ///
    /// # Errors
    /// [`Rejection::BodyTooLarge`] if the `Content-Length` exceeds it, or what has been read ahead.
    pub fn limit_body(&mut self, bytes_max: u64) -> Result<(), Rejection> {
        if self.0.declared_bytes > bytes_max || !self.0.body.set_limit(bytes_max) {
            return Err(Rejection::BodyTooLarge { bytes_max });
        }
        Ok(())
    }

    pub fn has_body(&self) -> bool {
        !self.0.body.is_empty()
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

    /// Turns a gRPC-Web request into a gRPC request. Its body must not have been read yet.
    pub fn translate_grpc_web(&mut self, call: &GrpcWebCall) {
        self.set_header(header::CONTENT_TYPE, call.grpc_content_type());
        self.set_header(header::TE, HeaderValue::from_static("trailers"));
        self.0.parts.headers.remove(header::CONTENT_LENGTH);
        self.0.declared_bytes = 0;
        self.0.body.decode_grpc_web(call.request);
    }

    pub fn set_header(&mut self, name: HeaderName, value: HeaderValue) {
        self.0.present |= HeaderSet::of_name(&name);
        self.0.parts.headers.insert(name, value);
    }

    pub fn remove_credential(&mut self, location: &CredentialLocation) {
        credential::remove(std::slice::from_ref(location), credential::Sources::default(), &mut self.0.parts);
    }

    /// The method as it was sent. For an extended CONNECT (RFC 8441): GET.
    pub fn method(&self) -> &Method {
        &self.0.parts.method
    }

    /// See [`readings::method_overrides`].
    pub fn method_overrides(&self) -> BTreeSet<String> {
        readings::method_overrides(self.method().as_str(), self.headers(), self.query(), self.form_methods())
    }

    /// The methods that its form names. Empty unless the body has been scanned.
    #[inline]
    pub fn form_methods(&self) -> FormMethods {
        self.0.form_methods
    }

    pub fn set_form_methods(&mut self, methods: FormMethods) {
        self.0.form_methods = methods;
    }

    pub fn version(&self) -> Version {
        self.0.parts.version
    }

    /// The `Access-Control-Request-Method`, if the request is a CORS preflight.
    #[inline]
    pub fn preflight(&self) -> Option<&str> {
        if !self.0.is_preflight {
            return None;
        }
        self.headers().get(header::ACCESS_CONTROL_REQUEST_METHOD)?.to_str().ok()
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
    #[inline]
    pub fn path(&self) -> &str {
        self.spelled().map_or(self.sent_path(), |spelled| spelled.normalized.as_str())
    }

    /// How the path was encoded. `None`: it was already normalized.
    pub fn spelled(&self) -> Option<&NormalizedPath> {
        self.0.spelled.as_deref()
    }

    /// The path as it was sent, and as it is forwarded.
    #[inline]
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
        let prefix = if self.scheme() == Scheme::Https { HOST_PREFIX } else { "" };
        let name = format!("{prefix}{name}");

        let mut values = named_values::cookies(self.headers(), &name);
        match (values.next(), values.next()) {
            (Some(value), None) => value.map(Cow::into_owned),
            _ => None,
        }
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

    /// The requested URL, in a form that is safe to redirect to after a login. Behind a trusted proxy, it has
    /// the host that the proxy reports.
    pub fn visit(&self) -> RequestedUrl {
        let requested = self.requested_host();
        let reported = forwarded::host(self.headers(), &self.arrival().caller)
            .filter(|host| host_and_port(host).is_some());
        let host = reported.or_else(|| requested.as_ref()?.to_str().ok()).unwrap_or(self.host());
        let target = paths::with_query(paths::rooted(self.sent_path()), self.query());
        RequestedUrl { origin: format!("{}://{host}", self.scheme().as_str()), target }
    }

    /// The client's address: the peer's or, behind a trusted proxy, the one that the proxy reports.
    pub fn address(&self) -> IpAddr {
        self.0.address
    }

    /// Up to three public addresses that a proxy reports without being trusted to. A restriction by address
    /// must admit them as well as [`Received::address`].
    #[inline]
    pub fn unverified_clients(&self) -> &[IpAddr] {
        &self.0.unverified_clients
    }

    /// The scheme of the client's request.
    pub fn scheme(&self) -> Scheme {
        self.0.scheme
    }

    /// The `X-Request-Id` of a trusted proxy.
    pub(super) fn proxy_request_id(&self) -> Option<&str> {
        self.0.proxy_request_id.as_deref()
    }

    /// The `X-Request-Id` that upstreams receive.
    pub fn request_id(&self) -> HeaderValue {
        let kept = self.variables().and_then(|variables| variables.kept_request_id.clone());
        kept.unwrap_or_else(|| self.arrival().id.header_value())
    }

    /// `None` before routing, and if the route needs none.
    pub fn variables(&self) -> Option<&Arc<Variables>> {
        self.0.variables.as_ref()
    }

    pub fn set_variables(&mut self, variables: Variables) {
        self.0.variables = Some(Arc::new(variables));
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

/// Removes the headers that the gateway replaces in any case, so that no route matches on a client's value of
/// one.
fn remove_gateway_headers(headers: &mut HeaderMap, present: HeaderSet, caller: &Caller) {
    let replaced = HeaderSet::FROM_GATEWAY | HeaderSet::FORWARDING.only_if(!caller.is_trusted);
    if present.has(replaced) {
        head::remove(headers, |name| HeaderSet::of_name(name).has(replaced));
    }
    if caller.is_trusted && present.has(HeaderSet::FORWARDING) {
        forwarded::remove_unlisted(headers, caller);
    }
}
