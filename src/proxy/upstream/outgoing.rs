//! Turns an admitted request into the request that its upstream receives.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use auth::{AccessRule, Identity};
use bytes::Bytes;
use config::action::Scheme;
use config::meter::Api;
use config::upstream::{Balance, HashBy, Protocol, Upstream};
use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Version};
use http_body::Body;
use message::body::ClientBody;
use message::deadline::{self, Deadline};
use message::header_set::HeaderSet;
use message::interim::Interim;
use message::named_values::cookies;
use message::proxy_headers::ProxyHeaders;
use message::received::Arrival;
use message::rejection::{AuthService, Rejection};
use message::request_id::X_REQUEST_ID;
use message::upgrade::{self, Upgrade};
use message::{credential, forwarded, grpc, head};
use router::RouteRule;
use router::policy::sticky_cookie;
use tokio::time::Instant;
use world::World;
use world::capacity::Owner;

use super::cache::Write;
use super::endpoints::VisitorHash;
use super::give_up::{ClientTerms, FollowUp};
use super::pool::Traffic;
use super::{endpoints, provider_headers, stamp};
use crate::steps::{Admitted, UpstreamBound};

/// A request that is ready to be sent to an upstream.
pub struct Outgoing {
    pub(super) rule: Arc<RouteRule>,
    /// One of the route's upstreams, its mirror or its forward-auth service.
    pub(super) upstream: Arc<Upstream>,
    pub(super) traffic: Traffic,
    /// Whose share of the upstream's connections it counts against.
    pub(super) owner: Owner,
    pub(super) request: Request<()>,
    pub(super) body: ClientBody,
    /// Added when the request is written. `None`: they are already in `request`, or it needs none.
    pub(super) proxy_headers: Option<ProxyHeaders>,
    /// From the route's timeouts or a shorter `grpc-timeout`.
    pub(super) deadline: Option<Deadline>,
    /// The time for all attempts that the route or the model gives the upstream.
    pub(super) timeout: Option<Duration>,
    pub(super) client: ClientTerms,
    /// Set if its response may purge the cache.
    pub(super) write: Option<Arc<Write>>,
    pub(super) arrival: Arrival,
    /// The scheme of the client's request, as in `X-Forwarded-Proto`.
    pub(super) client_scheme: Scheme,
    /// Whether it is a client's own request, and arrived over HTTP/1.
    pub(super) is_from_http1: bool,
    pub(super) upgrade: Option<Box<Upgrade>>,
    /// Whether the client sent `TE: trailers`.
    pub(super) takes_trailers: bool,
    /// Receives the upstream's 1xx responses.
    pub(super) interim: Option<Arc<Interim>>,
    /// Set for a request to an auth service, to which the route's host rewrite does not apply.
    pub(super) auth_service: Option<AuthService>,
    /// The key for consistent hashing, or the id of the address that a sticky cookie names.
    pub(super) key: Option<u64>,
    /// The sender, for outlier detection. `None`: no upstream of the request has session affinity.
    pub(super) visitor: Option<VisitorHash>,
    /// The request must be sent at most once, whatever its method.
    pub(super) is_at_most_once: bool,
    /// The LLM API, which decides the header of the upstream's credential.
    pub(super) api: Option<Api>,
    /// It goes to a model's own upstream, to which the route's host rewrite does not apply.
    pub(super) is_other_provider: bool,
}

impl Outgoing {
    /// Removes hop-by-hop headers and credentials, applies the route's rewrites, and adds the forwarding and
    /// identity headers. With `stamp`, it also adds the admission stamp.
    ///
    /// # Errors
    /// [`Rejection::Malformed`] if the rewritten target is too long. [`Rejection::NotSupported`] for an
    /// extended CONNECT to an HTTP/2 upstream.
    pub fn new(
        world: &World,
        stamp: bool,
        bound: UpstreamBound,
        interim: Option<Arc<Interim>>,
        client: ClientTerms,
    ) -> Result<Box<Self>, Rejection> {
        // Copy what is needed later, because taking the request out of `admitted` consumes it.
        let (admitted, upstream_index) = bound.into_parts();
        let rule = admitted.rule().clone();
        let flags = admitted.flags();
        let identity = admitted.identity().cloned();
        let owner = admitted.owner();
        let client_scheme = admitted.received().scheme();
        let is_from_http1 = admitted.received().version() != Version::HTTP_2;
        let approved_edits = admitted.approved_edits().cloned().map(Box::new);
        let session_token = admitted.session_token().map(str::to_owned);
        let forwards_credential =
            rule.route.access.credentials().is_some_and(|access| access.forward_credential);
        let forwarded_sources =
            if forwards_credential { admitted.verified_sources() } else { credential::Sources::default() };
        let upstream = &rule.upstreams[upstream_index];
        let key = Self::hash_key(&admitted, upstream);
        let visitor = visitor_of(&admitted, upstream, key);
        let present = admitted.received().present();
        let variables = admitted.received().variables().cloned();
        let (mut parts, mut body, mut arrival, charges) = admitted.into_parts();

        // `TE` and `Upgrade` are hop-by-hop headers, so read them before `head::prepare` removes them.
        let takes_trailers = present.has(HeaderSet::HOP_BY_HOP) && head::accepts_trailers(&parts.headers);
        let upgrade = negotiate_upgrade(world, &rule, upstream, &mut parts, &body)?;

        // An upstream that cancels a request at the client's deadline cannot report its cost or its purge, and a
        // model's timeouts start a cooldown for other clients too.
        let is_for_llm = rule.route.meter.as_ref().is_some_and(|meter| meter.is_llm());
        if present.has(HeaderSet::GRPC) && (is_for_llm || matches!(client.follow_up, FollowUp::Finish)) {
            deadline::remove_client_timeout(&mut parts.headers);
        }
        let timeout = rule.route.timeout.into_iter().chain(rule.route.total_timeout).min();
        let head_timeout = head_timeout(&rule, upstream, timeout, present, &parts.headers);

        let mut proxy_headers = Some(head::prepare(
            &mut parts,
            present,
            &arrival,
            rule.route.prefix_to_strip(),
            &rule.lookalikes,
        ));
        // Usually the proxy headers are added only when the request is sent. A route that may read or change
        // them needs them in the header map now.
        if may_use_proxy_headers(&rule)
            && let Some(proxy_headers) = proxy_headers.take()
        {
            proxy_headers.insert(&arrival, &mut parts.headers);
            if let Some(meter) = &rule.route.meter {
                // A meter cannot read a compressed response, and a range could leave out the cost.
                parts.headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
                parts.headers.remove(header::RANGE);
                if meter.is_llm() {
                    provider_headers::clean_request(&mut parts.headers);
                }
            }
            if let Some(id) = variables.as_ref().and_then(|variables| variables.kept_request_id.clone()) {
                parts.headers.insert(X_REQUEST_ID, id);
            }
        }

        // Apply the route's policies. The identity headers follow its edits, which thus cannot override them.
        replace_credentials(&rule, forwarded_sources, session_token, &mut parts);
        if let Some(edits) = &approved_edits {
            edits.remove_from(&mut parts.headers);
        }
        let new_path = rule.route.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref());
        if let Some(new_path) = new_path {
            let with_values = variables.as_ref().and_then(|variables| variables.new_path.as_ref());
            head::rewrite_target(&mut parts.uri, with_values.unwrap_or(new_path), &rule.route.matches.path)?;
        }
        rule.edits.apply_to_request(&mut parts.headers, variables.as_deref());
        rule.identity_headers.apply(&mut parts.headers, identity.as_deref());
        if let Some(edits) = approved_edits {
            edits.copy_to(&mut parts.headers);
        }

        // Add the gateway's own headers for this hop.
        if takes_trailers && upstream.protocol == Protocol::Http2 {
            head::set_te_trailers(&mut parts.headers);
        }
        if let Some(upgrade) = &upgrade {
            upgrade.write_request(&mut parts.headers);
        }
        head::add_flags(&mut parts.headers, flags);
        if stamp {
            stamp::stamp(&mut parts.headers, world.clock.boot(), charges.each_ref().map(Option::as_deref));
        }

        // An LLM request's timeouts start now, because it may have queued for its budget for minutes.
        if is_for_llm {
            arrival.at = Instant::now();
        }
        let deadline = head_timeout.map(|timeout| Deadline::after(arrival.at, timeout));

        adjust_framing_headers(&mut parts, present, &body);
        if upstream.protocol == Protocol::Http2 && grpc::content_type(&parts.headers).is_some() {
            body.set_grpc(rule.route.grpc_idle_timeout());
            // The node's limit is meant for one request, but a stream may carry messages for days.
            if rule.route.body_limit().is_none() {
                body.limit_each_message();
            }
        }
        body.set_trailer_edits(&rule.edits);

        Ok(Box::new(Self {
            upstream: Arc::clone(upstream),
            // A second attempt would cost what no quota has reserved.
            is_at_most_once: rule.meter.is_some(),
            traffic: Traffic::of(rule.route.effective_profile()),
            rule,
            owner,
            request: Request::from_parts(parts, ()),
            body,
            proxy_headers,
            deadline,
            timeout,
            client,
            write: None,
            arrival,
            client_scheme,
            is_from_http1,
            upgrade,
            takes_trailers,
            interim,
            auth_service: None,
            api: None,
            is_other_provider: false,
            key,
            visitor,
        }))
    }

    /// A copy of the request for one language model. The upstream's credential is added to the copy, so no
    /// other upstream sees it. `timeout` starts now.
    ///
    /// # Errors
    /// [`Rejection::Malformed`] if the target is too long.
    pub fn for_model(
        &self,
        api: Api,
        upstream_index: usize,
        key: Option<u64>,
        path: String,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Box<Self>, Rejection> {
        let (mut parts, ()) = self.request.clone().into_parts();
        // `rule.upstreams` lists the route's own upstreams first, and then those of its models.
        let is_other_provider = upstream_index >= self.rule.route.upstreams().count();
        if is_other_provider {
            provider_headers::remove_credentials(&self.rule, &mut parts);
        }

        let target = message::paths::with_query(path, parts.uri.query()).parse();
        parts.uri = target
            .map_err(|_| Rejection::Malformed { why: "the path is too long for the model's upstream" })?;
        parts.headers.insert(header::CONTENT_LENGTH, body.len().into());

        Ok(Box::new(Self {
            rule: Arc::clone(&self.rule),
            upstream: Arc::clone(&self.rule.upstreams[upstream_index]),
            owner: self.owner.clone(),
            request: Request::from_parts(parts, ()),
            body: ClientBody::from_bytes(body),
            proxy_headers: None,
            arrival: self.arrival.clone(),
            upgrade: None,
            interim: None,
            key,
            api: Some(api),
            deadline: Some(Deadline::after(Instant::now(), timeout)),
            timeout: Some(timeout),
            client: ClientTerms::default(),
            write: None,
            is_other_provider,
            ..*self
        }))
    }

    /// Whether the request may be retried or hedged after an endpoint may have processed it.
    #[inline]
    pub(super) fn may_repeat(&self) -> bool {
        if self.is_at_most_once || self.upstream.retries_max == 0 || self.upgrade.is_some() {
            return false;
        }
        if self.key.is_some() && self.upstream.has_affinity() {
            // Another endpoint would not know the session.
            return false;
        }

        self.auth_service.is_some() || self.rule.route.idempotent || head::is_safe(self.request.method())
    }

    /// Whether sending the request twice has the same effect and cost as sending it once.
    #[inline]
    pub(super) fn is_idempotent(&self) -> bool {
        !self.is_at_most_once && head::is_idempotent(self.request.method())
    }

    #[inline]
    pub(super) fn is_subrequest(&self) -> bool {
        self.auth_service.is_some() || self.traffic == Traffic::Mirrored
    }

    /// Whether the client, and not the gateway, provides the key for the LLM provider at this upstream.
    pub fn uses_client_key_at(&self, upstream_index: usize) -> bool {
        self.rule.upstreams[upstream_index].credential.is_none()
            && upstream_index < self.rule.route.upstreams().count()
            && provider_headers::forwards_client_key(&self.rule, self.request.headers())
    }

    /// The key of a request in `upstream`, if that uses consistent hashing or a sticky cookie.
    #[inline]
    pub fn hash_key(admitted: &Admitted, upstream: &Upstream) -> Option<u64> {
        if upstream.sticky_cookie.is_some() {
            return sticky_cookie::endpoint(upstream, admitted.received().headers());
        }
        let Balance::Hash(by) = &upstream.balance else { return None };
        let identity = admitted.identity().map(Arc::as_ref);
        hash_key(by, &admitted.headers_for_decisions(), admitted.received().address(), identity)
    }

    /// Adds the sticky cookie to a response from `address`, unless the request's cookie names that address.
    #[inline]
    pub(super) fn set_sticky_cookie(&self, address: &endpoints::Address, response: &mut HeaderMap) {
        if self.upstream.sticky_cookie.is_none() || self.key == Some(address.id) || self.is_subrequest() {
            return;
        }
        let request = self.request.headers();
        if let Some(cookie) =
            sticky_cookie::start_session(&self.upstream, address.id, request, self.client_scheme)
        {
            response.append(header::SET_COOKIE, cookie);
        }
    }

    /// A mirror or forward-auth request. The caller applies the timeout.
    pub(super) fn subrequest(
        rule: Arc<RouteRule>,
        upstream: Arc<Upstream>,
        traffic: Traffic,
        owner: Owner,
        arrival: Arrival,
        request: Request<ClientBody>,
    ) -> Box<Self> {
        let (parts, body) = request.into_parts();
        let visitor = if upstream.has_affinity() {
            let client = forwarded::client(&parts.headers, &arrival.caller);
            Some(VisitorHash::of(None, client, None, &parts.headers))
        } else {
            None
        };

        Box::new(Self {
            rule,
            upstream,
            traffic,
            owner,
            request: Request::from_parts(parts, ()),
            body,
            proxy_headers: None,
            deadline: None,
            timeout: None,
            client: ClientTerms::default(),
            write: None,
            client_scheme: arrival.caller.scheme,
            is_from_http1: false,
            arrival,
            upgrade: None,
            takes_trailers: false,
            interim: None,
            auth_service: None,
            key: None,
            visitor,
            is_at_most_once: false,
            api: None,
            is_other_provider: false,
        })
    }
}

/// See [`Outgoing::visitor`]. `key` is the request's key in `upstream`.
#[inline]
fn visitor_of(admitted: &Admitted, upstream: &Upstream, key: Option<u64>) -> Option<VisitorHash> {
    // A request for a language model may move on to another of the route's upstreams.
    if !admitted.rule().upstreams.iter().any(|it| it.has_affinity()) {
        return None;
    }

    // A sticky cookie names the endpoint, so all its visitors have the same key.
    let hash_key = if upstream.sticky_cookie.is_some() { None } else { key };
    let received = admitted.received();
    Some(VisitorHash::of(
        admitted.identity().map(Arc::as_ref),
        received.address(),
        hash_key,
        received.headers(),
    ))
}

/// The time for all attempts to get a response head: the route's timeout, or a shorter `grpc-timeout`.
#[inline]
fn head_timeout(
    rule: &RouteRule,
    upstream: &Upstream,
    route_timeout: Option<Duration>,
    present: HeaderSet,
    headers: &HeaderMap,
) -> Option<Duration> {
    if present.has(HeaderSet::GRPC)
        && let Some(grpc_timeout) = grpc::timeout(headers)
        && grpc_timeout < route_timeout.unwrap_or(rule.route.effective_profile().response_timeout(upstream))
    {
        return Some(grpc_timeout);
    }
    route_timeout
}

/// The protocol upgrade that the client requests. An `Upgrade` header that the route does not allow is
/// ignored. For an extended CONNECT, routing has already checked the protocol.
#[inline]
fn negotiate_upgrade(
    world: &World,
    rule: &RouteRule,
    upstream: &Upstream,
    parts: &mut Parts,
    body: &ClientBody,
) -> Result<Option<Box<Upgrade>>, Rejection> {
    if !rule.route.allows_upgrades() {
        return Ok(None);
    }

    let permits = |protocol: &str| rule.route.allows_upgrade(protocol);
    let nonce = || {
        let mut nonce = [0; message::websocket::NONCE_BYTES];
        world.rng.fill(&mut nonce);
        nonce
    };
    let Some(upgrade) = upgrade::negotiate(parts, !body.is_empty(), permits, nonce) else {
        return Ok(None);
    };

    if upgrade.is_extended_connect() && upstream.protocol == Protocol::Http2 {
        return Err(Rejection::NotSupported { what: "the upstream does not support protocol upgrades" });
    }
    Ok(Some(Box::new(upgrade)))
}

/// Removes the client's credentials, except those in `forwarded_sources`. With `forward_credential`, the
/// token of a session becomes the bearer token.
#[inline]
fn replace_credentials(
    rule: &RouteRule,
    forwarded_sources: credential::Sources,
    session_token: Option<String>,
    parts: &mut Parts,
) {
    let AccessRule::Credential(access) = &rule.access else { return };
    let Some(settings) = rule.route.access.credentials() else { return };

    credential::remove(&access.locations, forwarded_sources, parts);
    if settings.forward_credential
        && let Some(token) = session_token
        && let Ok(bearer) = HeaderValue::try_from(format!("Bearer {token}").into_bytes())
    {
        parts.headers.insert(header::AUTHORIZATION, bearer);
    }
}

/// Makes `Trailer` and `Content-Length` agree with a body of known length.
#[inline]
fn adjust_framing_headers(parts: &mut Parts, present: HeaderSet, body: &ClientBody) {
    if body.size_hint().exact().is_none() {
        return;
    }

    if present.has(HeaderSet::FRAMING) {
        // A body of known length has no trailers.
        parts.headers.remove(header::TRAILER);
    }
    if body.is_empty() && matches!(parts.method, Method::POST | Method::PUT | Method::PATCH) {
        // An HTTP/2 client may omit the length, but some HTTP/1.1 servers require it.
        parts.headers.entry(header::CONTENT_LENGTH).or_insert(HeaderValue::from_static("0"));
    }
}

/// Whether the route may read or change the [`ProxyHeaders`] of a request.
fn may_use_proxy_headers(rule: &RouteRule) -> bool {
    rule.mirror.is_some()
        || rule.meter.is_some()
        || rule.forward_auth.is_some()
        || rule.issuer_service.is_some()
        || rule.route.keep_request_id
        || rule.route.restore_prefix
        || rule.cache.is_some()
        || rule.route.stale_if_error.is_some()
        || rule.edits.request.names().chain(rule.identity_headers.names()).any(ProxyHeaders::may_include)
}

/// The key for consistent hashing. `None`: the request lacks the header or cookie.
fn hash_key(by: &HashBy, headers: &HeaderMap, address: IpAddr, identity: Option<&Identity>) -> Option<u64> {
    let address = || address.to_string();
    let text: Cow<'_, [u8]> = match by {
        HashBy::Address => address().into_bytes().into(),
        HashBy::Client => match identity.and_then(|identity| identity.client.as_deref()) {
            Some(client) => client.as_bytes().into(),
            None => address().into_bytes().into(),
        },
        HashBy::Header(name) => headers.get(name.as_str())?.as_bytes().into(),
        HashBy::Cookie(name) => cookies(headers, name).next()??.into_owned().into_bytes().into(),
    };
    Some(endpoints::hash(&text))
}
