//! The record of one exchange: a request and its response.
//!
//! The pipeline fills it in. When the response body ends, the [`ExchangeObserver`]s (metrics, access log,
//! traces) and the hooks of [`Exchange::on_end`] each see it exactly once.

mod interruption;
mod tcp;

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use auth::{Identity, secret_scan};
use config::ids::{QuotaName, RouteName, TenantId, UpstreamName};
use http::{HeaderMap, HeaderValue, Method, Uri, Version};
use message::body::{BodyError, RequestEnd};
use message::content_coding::AcceptedCoding;
use message::deadline::Deadline;
use message::failure_cause::Cause;
use message::grpc_web::GrpcWebCall;
use message::header_set::HeaderSet;
use message::received::Arrival;
use message::recorded_path::RecordedPath;
use message::redaction::REDACTED;
use message::rejection::{Fault, Rejection};
use message::request_id::RequestId;
use message::trace_context;
use message::variables::Variables;
use quota::cost::Measurement;
use router::charging::settlement::{Settled, Settlement};
use router::policy::challenge::Challenge;
use router::policy::expressions::RetainedRequest;
use router::{Cohort, RouteRule};
use tokio::time::Instant;
use world::capacity::Owner;

pub use self::interruption::Handover;
pub use self::tcp::TcpDetails;
use super::cache::CacheResult;
use super::model_calls::ModelAttempts;
use super::operations::Validation;
use super::settings::{Dropped, Stall};
use super::traces::{Trace, Tracer};

/// The status that nginx logs when the client disconnects before the response.
const CLIENT_LEFT: u16 = 499;

/// Observes every exchange of a worker thread.
pub trait ExchangeObserver: Send + Sync {
    /// Called once per exchange when its response body has ended, on the thread that served it. For a tunnel,
    /// it is called after the handshake, so that the tunnel's lifetime does not count as latency. Must not
    /// block.
    fn ended(&self, exchange: &Exchange);

    /// See [`Exchange::report_abort`].
    fn aborted(&self, _exchange: &Exchange) {}

    /// Called when the upstream of a TCP route has accepted a connection. `ended` follows when it closes.
    fn tcp_opened(&self, _exchange: &Exchange) {}
}

/// See [`Exchange::on_end`].
type EndHook = Box<dyn FnOnce(&Exchange) + Send + Sync>;
/// What the exchanges of one worker thread share.
pub struct Observers {
    pub listeners: Vec<Arc<dyn ExchangeObserver>>,
    /// `None`: this node exports no traces.
    pub traces: Option<Arc<Tracer>>,
    /// Whether a credential is still valid: neither revoked nor deleted, and its tenant is not suspended.
    pub is_credential_valid: Box<dyn Fn(&Identity) -> bool + Send + Sync>,
    /// Whether a string is the secret of one of the cluster's API keys.
    pub is_key_secret: Box<dyn Fn(&str) -> bool + Send + Sync>,
    /// Changes whenever API keys or revocations do.
    pub keyring_changed_at: Arc<AtomicU64>,
    /// When a node that shuts down closes its remaining connections.
    pub drain_deadline: OnceLock<Instant>,
}

/// One request and its outcome. Dropping it ends it, so no path through the gateway can skip its listeners
/// and hooks.
pub struct Exchange {
    observers: Arc<Observers>,
    are_listeners_notified: bool,
    /// Whether a [`Handover`] has taken it over.
    is_handed_over: bool,
    end_hooks: Vec<EndHook>,
    /// The keyring version against which the credential was last checked, or an earlier one.
    keyring_checked_at: u64,
    pub arrival: Arrival,
    /// The client address, as reported by trusted proxies. `None`: the request was malformed.
    pub address: Option<IpAddr>,
    pub method: Method,
    pub path: RecordedPath,
    /// The kinds of headers that the client has sent.
    pub present: HeaderSet,
    pub is_grpc: bool,
    /// Set for a routed gRPC-Web call, whether or not its route translates it.
    pub grpc_web: Option<Box<GrpcWebCall>>,
    /// `None`: the route's `upgrades` and `accept` drop nothing from the request.
    pub dropped: Option<Box<Dropped>>,
    /// Set if a timeout has aborted the response body.
    pub stall: Option<Stall>,
    /// The client's trace id, or else the request id.
    pub trace: RequestId,
    /// The `Origin` header, for CORS.
    pub origin: Option<HeaderValue>,
    /// The target and `Host` of a request with an `Origin`. They select the CORS policy if it is rejected
    /// before routing.
    pub cors_target: Option<(http::Uri, Option<HeaderValue>)>,
    /// `None`: the client accepts none of the route's codings, or the route does not compress.
    pub accepted_coding: Option<Box<AcceptedCoding>>,
    /// How much of the request body has arrived, and how it ended.
    pub request_end: RequestEnd,
    /// How much of the request body had arrived when the response began.
    pub request_bytes_at_head: u64,
    /// The client's own deadline, if an upstream has received it.
    pub client_deadline: Option<Deadline>,
    /// Details that only the access log needs. `None`: the access log is off.
    pub target: Option<Box<Target>>,
    /// The client's canary cohort. `None`: no canary rollout is in progress.
    pub cohort: Option<Cohort>,
    /// `None`: rejected before a route was found.
    pub rule: Option<Arc<RouteRule>>,
    /// `None`: the route has no header templates, and does not keep a proxy's request ID.
    pub variables: Option<Arc<Variables>>,
    /// Set once the request has passed its rules, if a value of the route reads the response.
    pub retained_request: Option<Arc<RetainedRequest>>,
    /// `None`: the route is public, or the request has no credential that the gateway knows.
    pub identity: Option<Arc<Identity>>,
    /// Whether the authentication step has rejected the request. `identity` then only names the credential's
    /// holder.
    pub is_identity_rejected: bool,
    /// Extends `WWW-Authenticate` if the credential is missing or rejected.
    pub challenge: Option<Box<Challenge>>,
    /// `Set-Cookie` values from the forward-auth service and from a session renewal.
    pub cookies: Vec<HeaderValue>,
    /// `None`: the route has no contract, or the request was rejected before validation.
    pub validation: Option<Box<Validation>>,
    /// Time from arrival until the quotas were charged. `None`: rejected before that.
    pub admitted_after: Option<Duration>,
    /// `None`: the request has no reservation, shadow quota or meter.
    pub settlement: Option<Box<Settlement>>,
    /// The index of the selected upstream in the route.
    pub upstream_index: Option<usize>,
    /// `None`: the route has no `cache`, or the request was rejected before the lookup.
    pub cache: Option<CacheResult>,
    /// `None`: the request was not dispatched to a language model.
    pub model_attempts: Option<Box<ModelAttempts>>,
    pub attempts: Attempts,
    /// Why the gateway responded instead of the upstream.
    pub rejection: Option<Rejection>,
    /// The response status. A rejected gRPC call has the status of its rejection, not the 200 on the wire. It
    /// is 0 until there is a response, and 499 if the client disconnected before one.
    pub status: u16,
    /// Time from arrival until the response head was ready.
    pub head_after: Duration,
    pub end: ResponseEnd,
    /// Bytes of the response body, or of a tunnel's upstream, that were forwarded to the client.
    pub response_bytes: u64,
    /// Bytes that the client sent through a tunnel.
    pub tunnel_request_bytes: u64,
    /// Set if it is not a request, but a connection for the TCP routes.
    pub tcp: Option<Box<TcpDetails>>,
}

/// Request details for the access log, as the client sent them.
#[derive(Debug, Default)]
pub struct Target {
    /// Path and query.
    pub uri: Uri,
    pub version: Version,
    pub host: Option<Box<str>>,
    pub referer: Option<HeaderValue>,
    pub user_agent: Option<HeaderValue>,
    /// One for each name in `access_log.headers`.
    pub headers: Vec<Option<String>>,
}

/// The attempts to send a request to its upstream.
#[derive(Debug, Default)]
pub struct Attempts {
    pub count: u32,
    /// Host and port of the last attempt. `None`: no endpoint was reachable.
    pub endpoint: Option<Arc<str>>,
    /// Time from the first attempt until the response head or the final failure. `None`: there was no
    /// attempt.
    pub waited: Option<Duration>,
    /// The trace context and the spans so far. `None`: this node exports no traces.
    pub trace: Option<Box<Trace>>,
    /// Set if the client gave up on an attempt, or may have made it fail. [`Cause::Upstream`]: the endpoint
    /// hangs.
    pub cause: Option<Cause>,
    /// Set while it is open whether the endpoint hangs.
    pub handover: Option<Handover>,
}

impl Attempts {
    /// A separate record for a hedged request.
    pub fn for_hedge(&self) -> Self {
        Self { trace: self.trace.as_ref().map(|trace| trace.fork()), ..Self::default() }
    }

    /// Merges the record of a hedged request. `answered_by` is the endpoint whose response was used, if any.
    pub fn join(&mut self, other: Self, answered_by: Option<&Arc<str>>) {
        self.count += other.count;
        let other_was_answered = answered_by.is_some() && other.endpoint.as_ref() == answered_by;
        if other_was_answered {
            self.endpoint = other.endpoint;
        }
        if let (Some(trace), Some(other)) = (&mut self.trace, other.trace) {
            trace.join(*other, other_was_answered);
        }
    }
}

/// How a response ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseEnd {
    /// The body was sent completely, or both sides closed the tunnel.
    Complete,
    /// The upstream aborted the body, or timed out in the middle of it.
    UpstreamCut,
    /// The client disconnected, or its connection was closed.
    ClientLeft,
    /// The client's credential was revoked, or its tenant was suspended.
    Revoked,
    /// The node lost the request's concurrency slot.
    SlotExpired,
    /// A tunnel reached its idle timeout.
    TunnelIdle,
    /// One of a tunnel's two connections failed.
    TunnelBroken,
    /// A TCP connection was still open `limits.drain_timeout` after its route, listener or node began to go.
    Drained,
    /// A TCP connection had to make room for that of another address.
    Evicted,
    /// The head of an HTTP/1.1 request exceeded a size limit.
    HeadTooLarge,
    /// The head of an HTTP/1.1 request did not arrive in time.
    HeadTimeout,
}

impl ResponseEnd {
    /// The reason in metrics and logs. `None`: the response completed.
    fn reason(self) -> Option<&'static str> {
        match self {
            Self::Complete => None,
            Self::UpstreamCut => Some("upstream-cut"),
            Self::ClientLeft => Some("client-left"),
            Self::Revoked => Some("revoked"),
            Self::SlotExpired => Some("slot-expired"),
            Self::TunnelIdle => Some("tunnel-idle"),
            Self::TunnelBroken => Some("tunnel-broken"),
            Self::Drained => Some("drain-timeout"),
            Self::Evicted => Some("evicted"),
            Self::HeadTooLarge => Some("headers-too-large"),
            Self::HeadTimeout => Some("header-timeout"),
        }
    }
}

impl Exchange {
    pub fn begin(
        observers: Arc<Observers>,
        arrival: Arrival,
        method: Method,
        headers: &HeaderMap,
        present: HeaderSet,
        request_end: RequestEnd,
    ) -> Box<Self> {
        let trace = observers.traces.as_ref().map(|traces| traces.begin(headers, &arrival));
        let context =
            if present.has(HeaderSet::TRACE_CONTEXT) { trace_context::context(headers) } else { None };

        Box::new(Self {
            keyring_checked_at: observers.keyring_changed_at.load(Ordering::Acquire),
            observers,
            are_listeners_notified: false,
            is_handed_over: false,
            end_hooks: Vec::new(),
            trace: RequestId(context.map_or(arrival.id.0, |context| context.trace)),
            arrival,
            address: None,
            method,
            path: RecordedPath::default(),
            present,
            is_grpc: false,
            grpc_web: None,
            dropped: None,
            stall: None,
            origin: None,
            cors_target: None,
            accepted_coding: None,
            request_end,
            request_bytes_at_head: 0,
            client_deadline: None,
            target: None,
            cohort: None,
            rule: None,
            variables: None,
            retained_request: None,
            identity: None,
            is_identity_rejected: false,
            challenge: None,
            cookies: Vec::new(),
            validation: None,
            admitted_after: None,
            settlement: None,
            upstream_index: None,
            cache: None,
            model_attempts: None,
            attempts: Attempts { trace, ..Attempts::default() },
            rejection: None,
            status: 0,
            head_after: Duration::ZERO,
            end: ResponseEnd::ClientLeft,
            response_bytes: 0,
            tunnel_request_bytes: 0,
            tcp: None,
        })
    }

    /// Records the end of a pipeline step in the trace.
    #[inline]
    pub fn step(&mut self, name: &'static str) {
        if let Some(trace) = &mut self.attempts.trace {
            trace.step(name);
        }
    }

    /// Registers a hook that runs exactly once, when the exchange ends: its response body has completed or
    /// failed, the client has disconnected (also before there was a response), or its tunnel has closed.
    ///
    /// Hooks run after the listeners, in the order of their registration, and must not block. They are
    /// skipped only while the thread unwinds from a panic. An exchange without hooks allocates nothing for
    /// them.
    pub fn on_end(&mut self, hook: impl FnOnce(&Self) + Send + Sync + 'static) {
        self.end_hooks.push(Box::new(hook));
    }

    /// Ends the exchange by consuming it.
    pub fn ended(mut self: Box<Self>, end: ResponseEnd, response_bytes: u64) {
        self.end = end;
        self.response_bytes = response_bytes;
    }

    /// Reports the completed handshake of a tunnel to the listeners. The hooks wait until the tunnel closes.
    pub fn switch_protocols(&mut self) {
        self.end = ResponseEnd::Complete;
        self.notify_listeners();
        self.end = ResponseEnd::ClientLeft;
        // These would keep the connection's read buffer alive for as long as the tunnel.
        self.target = None;
        self.origin = None;
        self.cors_target = None;
    }

    /// Reports a failure that does not count as a request in metrics and logs: the gateway has closed a
    /// tunnel, or has rejected a head that it could not parse.
    pub fn report_abort(&mut self) {
        self.are_listeners_notified = true;
        self.observers.listeners.iter().for_each(|listener| listener.aborted(self));
    }

    fn notify_listeners(&mut self) {
        if !std::mem::replace(&mut self.are_listeners_notified, true) {
            if let Some(settlement) = &mut self.settlement {
                settlement.finish();
            }
            self.observers.listeners.iter().for_each(|listener| listener.ended(self));
        }
    }

    /// The costs in calendar quotas, and the late costs in token buckets. Final when the listeners run.
    pub fn settled(&self) -> impl Iterator<Item = Settled<'_>> {
        self.settlement.iter().flat_map(|settlement| settlement.settled())
    }

    /// The model, and the usage that the response has reported. `None`: no meter has admitted the request.
    pub fn metered(&self) -> Option<(Option<&Arc<str>>, &Measurement)> {
        self.settlement.as_ref()?.metered()
    }

    /// The shadow quotas that would have rejected the request.
    pub fn shadow_rejections(&self) -> &[QuotaName] {
        self.settlement.as_ref().map_or(&[], |settlement| settlement.shadow_rejections())
    }

    /// Whether an upstream may have received the request. Models that a fallback has replaced do not count.
    pub fn was_sent(&self) -> bool {
        self.attempts.count > self.model_attempts.as_ref().map_or(0, |models| models.sent_before)
    }

    /// Whether a response was produced before the client left.
    pub fn has_response(&self) -> bool {
        self.status != CLIENT_LEFT || self.end != ResponseEnd::ClientLeft
    }

    /// Whether it was rejected through the client's fault. Such a request says nothing about the upstream.
    pub fn is_rejected(&self) -> bool {
        self.rejection.as_ref().is_some_and(|rejection| rejection.fault() == Fault::Client)
    }

    /// Whether the credential has been revoked, or its tenant suspended, since it was accepted.
    pub fn is_revoked(&self) -> bool {
        // A suspended tenant may read its usage.
        let is_usage = self.rule.as_ref().is_some_and(|rule| rule.usage.is_some());
        if self.is_identity_rejected || is_usage {
            return false;
        }

        self.identity.as_ref().is_some_and(|identity| !(self.observers.is_credential_valid)(identity))
    }

    /// Whether API keys or revocations have changed since the request arrived or since the last call. One
    /// atomic load.
    pub fn has_keyring_changed(&mut self) -> bool {
        let changed_at = self.observers.keyring_changed_at.load(Ordering::Acquire);
        std::mem::replace(&mut self.keyring_checked_at, changed_at) != changed_at
    }

    /// For text that the client has chosen, when it is written to a log or a record. An imported key has no
    /// form by which [`gateway_io::redactor`] could recognize it.
    pub(crate) fn without_imported_keys<'t>(&self, text: impl Into<Cow<'t, str>>) -> Cow<'t, str> {
        let mut text = text.into();
        // The cluster has never had an API key.
        if self.observers.keyring_changed_at.load(Ordering::Acquire) == 0 {
            return text;
        }

        // A short secret may be part of a long one, so the long ones come first.
        let is_secret = &*self.observers.is_key_secret;
        text = secret_scan::redact_imported(text, REDACTED, &secret_scan::LONG_WORD_BYTES, is_secret);

        match &self.identity {
            Some(identity) => match &identity.imported_secret {
                Some(secret) => secret.redact(text, REDACTED),
                None => text,
            },
            // The client may have put its key into the URL instead of a header.
            None if self.rejection.is_some() && matches!(self.status, 401 | 403 | 404) => {
                secret_scan::redact_imported(text, REDACTED, &secret_scan::SHORT_WORD_BYTES, is_secret)
            }
            None => text,
        }
    }

    /// Whose share of a shared resource the request counts against. `None`: it matched no route.
    pub fn owner(&self) -> Option<Owner> {
        let owner = self.owner_without_address()?;
        Some(match self.address {
            Some(address) => owner.with_address(address),
            None => owner,
        })
    }

    /// See [`Owner::without_address`].
    pub(crate) fn owner_without_address(&self) -> Option<Owner> {
        let client = self.identity.as_ref().and_then(|identity| identity.client.as_ref());
        Some(Owner::of(self.tenant(), client, self.route()?))
    }

    pub fn route(&self) -> Option<&RouteName> {
        self.rule.as_ref().map(|rule| &rule.route.name)
    }

    /// The selected upstream.
    pub fn upstream(&self) -> Option<&UpstreamName> {
        let (rule, index) = self.rule.as_ref().zip(self.upstream_index)?;
        Some(&rule.upstreams[index].name)
    }

    /// The selected upstream, if the route chooses among several.
    pub fn branch(&self) -> Option<&UpstreamName> {
        let has_choice = self.rule.as_ref().is_some_and(|rule| rule.choice.is_some());
        if has_choice { self.upstream() } else { None }
    }

    pub fn tenant(&self) -> Option<&TenantId> {
        self.identity.as_ref()?.tenant.as_ref()
    }

    /// Why the request was rejected or its response was cut short. `None`: neither happened.
    pub fn reason(&self) -> Option<&'static str> {
        // The limit on the request body also ends a response that has begun, as on a gRPC stream.
        if self.end == ResponseEnd::UpstreamCut
            && let Some(Err(BodyError::TooLarge { bytes_max })) = self.request_end.result()
        {
            return Some(Rejection::BodyTooLarge { bytes_max }.slug());
        }
        self.rejection.as_ref().map(Rejection::slug).or(self.end.reason())
    }

    /// How the request body ended, for logs.
    pub fn request_body(&self) -> &'static str {
        match self.request_end.result() {
            Some(Ok(())) => "whole",
            Some(Err(BodyError::TooLarge { .. })) => "too-large",
            Some(Err(BodyError::TimedOut | BodyError::UploadStalled)) => "too-slow",
            Some(Err(BodyError::Malformed | BodyError::InvalidBase64 | BodyError::LateOverride)) => {
                "malformed"
            }
            Some(Err(BodyError::Broken | BodyError::Aborted)) => "client-left",
            None => "not-read",
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        // A second panic here would abort the process. The first one has been logged.
        if std::thread::panicking() {
            return;
        }

        let has_response = self.status != 0;
        if !has_response {
            self.status = CLIENT_LEFT;
            self.head_after = self.arrival.at.elapsed();
            let admitted = if self.upstream_index.is_some() { self.admitted_after } else { None };
            self.attempts.waited = admitted.map(|admitted| self.head_after.saturating_sub(admitted));
        }
        if self.settlement.is_some() {
            self.settle_interruption(has_response);
        }

        self.notify_listeners();
        for hook in std::mem::take(&mut self.end_hooks) {
            hook(self);
        }
    }
}
