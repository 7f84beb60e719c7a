//! One client connection: PROXY protocol, TLS, then requests. The client's first bytes decide between
//! HTTP/1.1 and HTTP/2.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use auth::service_tokens::ServiceTokens;
use auth::tls::{HandshakeError, TlsAcceptor};
use bytes::Bytes;
use config::action::Scheme;
use config::ids::ListenerName;
use config::node::Limits;
use futures_util::FutureExt;
use futures_util::task::AtomicWaker;
use gateway_io::lazy_timer::LazyTimer;
use gateway_io::proxy_protocol;
use gateway_io::stream::connection_limit::Activity;
use gateway_io::stream::read_ahead::ReadAhead;
use gateway_io::stream::stall::{WriteTimeout, is_write_timeout};
use http::header::{self, HeaderValue};
use http::{StatusCode, Version};
use http_body::Body;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use message::HYPER_HEADERS_MAX;
use message::body::Incoming;
use message::caller::{Caller, Proxies};
use message::interim::Interim;
use parking_lot::Mutex;
use telemetry::exchange::ResponseEnd;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout};
use world::Stream;
use world::hooks::panic_point;

use super::configured_port::ConfiguredPort;
use super::http1::interim::{InterimQueue, InterimWriter};
use super::http1::keep_alive;
use super::http1::linger::Linger;
use super::http1::rejected_head;
use super::http1::scan::Progress;
use super::http1::strict::{ScanControl, Strict};
use super::protocol_detection::{Detection, ExpectedProtocol, ProtocolDetector};
use super::tcp::{self, Selection};
use super::timeouts::{TimeoutKind, Timeouts, TrackedBody, TrackedStream};
use crate::pacing::PacedWork;
use crate::pipeline::tcp::TcpClient;
use crate::pipeline::{self, Gateway, quota_service};
use crate::response::ResponseBody;
use crate::upstream::tunnel::Tunnel;

/// An accepted connection, within the limit on open connections.
pub struct Accepted {
    pub stream: Box<dyn Stream>,
    pub peer: SocketAddr,
    /// Settings of the port that accepted it.
    pub entrance: PortSettings,
}

/// Settings of one port that apply before HTTP begins. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct PortSettings {
    /// Set for the node file's `listeners`.
    pub name: Option<ListenerName>,
    /// Set for a listener of the gateway configuration, instead of `name` and `tls`.
    pub configured: Option<Arc<ConfiguredPort>>,
    /// `None`: plaintext.
    pub tls: Option<TlsAcceptor>,
    /// Trusted proxies and PROXY protocol sources.
    pub proxies: Arc<Proxies>,
    /// `None` until the socket is bound.
    pub address: Option<IpAddr>,
    pub port: u16,
    /// The node is about to stop: each connection closes after its next response, so that clients move to
    /// other nodes.
    pub stopping: Arc<AtomicBool>,
    /// Set on the port of the quota service.
    pub quota_service: Option<Arc<ServiceTokens>>,
    /// Whether the port serves no routes.
    pub is_acme_only: bool,
}

impl PortSettings {
    /// Whether the port terminates TLS.
    pub(super) fn is_tls(&self) -> bool {
        self.tls.is_some() || self.configured.as_ref().is_some_and(|port| port.id.is_tls)
    }
}

/// Why a connection closed.
#[derive(Debug)]
pub enum CloseReason {
    /// Closed normally by either side.
    Closed,
    /// No request arrived in time, or its head was not complete in time.
    TimedOut(TimeoutKind),
    /// An HTTP/1.1 or socket error.
    Http1Error(hyper::Error),
    /// An HTTP/2 or socket error.
    Http2Error(h2::Error),
    /// A socket error before HTTP began.
    IoError(io::Error),
    /// The client does not speak the expected protocol.
    WrongProtocol(&'static str),
    /// The TLS handshake failed.
    TlsFailed(HandshakeError),
    /// It had no request in progress, and a new connection needed its slot.
    Evicted,
}

/// Signals a connection to finish the current request and close.
#[derive(Debug, Default)]
pub(super) struct Drain {
    pub(super) requested: AtomicBool,
    task: AtomicWaker,
    /// See [`PortSettings::stopping`].
    stopping: Arc<AtomicBool>,
    /// Whether the connection may be closed without a drain, to make room for another.
    pub(super) activity: Arc<Activity>,
}

impl Drain {
    pub(super) fn new(entrance: &PortSettings, activity: Arc<Activity>) -> Self {
        let stopping = entrance.stopping.clone();
        Self { requested: AtomicBool::new(false), task: AtomicWaker::new(), stopping, activity }
    }

    /// Requests the drain. Called by the listener, or by an HTTP/2 connection on a node that stops.
    pub(super) fn request(&self) {
        self.requested.store(true, Ordering::Release);
        self.task.wake();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Whether a drain was requested. If not, the task is woken when it is.
    pub(super) fn is_requested(&self, cx: &Context<'_>) -> bool {
        self.task.register(cx.waker());
        self.requested.load(Ordering::Acquire)
    }
}

/// A connection that needs a handler.
pub(super) enum Connection {
    Accepted(Accepted),
    /// Its next request began at that time.
    Woken(Idle, Instant),
}

impl Connection {
    /// Serves it until it closes or can be parked.
    pub(super) async fn serve(
        self,
        gateway: &Arc<Gateway>,
        drain: &Arc<Drain>,
    ) -> ControlFlow<CloseReason, Parked> {
        let (idle, begun) = match self {
            Self::Accepted(accepted) => match open(accepted, gateway, drain).await? {
                Opened::Http1(idle, begun) => (idle, begun),
                Opened::Tcp(client) => return ControlFlow::Continue(Parked::Tcp(client)),
            },
            Self::Woken(idle, begun) => (idle, begun),
        };

        // Boxed, so that a client that has sent nothing needs only the memory of this future.
        match idle.caller.quota_service {
            None => Box::pin(http1::<false>(idle, begun, gateway, drain)).await,
            Some(_) => Box::pin(http1::<true>(idle, begun, gateway, drain)).await,
        }
    }
}

/// A connection that stays open without a handler.
pub(super) enum Parked {
    Idle(Idle),
    /// With the client's stream, and what the client sent right after its handshake.
    Tunnel(Box<Tunnel>, Box<dyn Stream>, Bytes),
    Tcp(Box<TcpClient>),
}

/// A new connection that [`open`] does not serve itself.
enum Opened {
    /// Its first request began at that time.
    Http1(Idle, Instant),
    Tcp(Box<TcpClient>),
}

/// An HTTP/1.1 connection without hyper and its buffers.
pub(super) struct Idle {
    stream: ReadAhead<Box<dyn Stream>>,
    caller: Arc<Caller>,
}

impl Idle {
    /// Waits until the next request begins, or the connection closes.
    pub(super) async fn wait(self, limits: &Limits, drain: &Drain) -> Result<Connection, CloseReason> {
        let Self { stream, caller } = self;

        // The connection was already idle for `PARK_AFTER` before it was parked.
        let idle_timeout = limits.idle_timeout.saturating_sub(PARK_AFTER);
        match ProtocolDetector::new(stream, ExpectedProtocol::Http1, limits.head_timeout, idle_timeout)
            .detect(drain)
            .await
        {
            Detection::Http1(stream, begun) => Ok(Connection::Woken(Self { stream, caller }, begun)),
            Detection::Http2(_) => unreachable!("only HTTP/1.1 is expected"),
            Detection::TimedOut(_, kind) => Err(CloseReason::TimedOut(kind)),
            Detection::Closed(reason) => Err(reason),
        }
    }
}

/// Sets up a new connection: the PROXY header, the TCP routes, the TLS handshake, then protocol detection.
///
/// Returns `Continue` for HTTP/1.1 and for a TCP route. Any other connection, including HTTP/2, is served
/// here until it closes.
async fn open(
    accepted: Accepted,
    gateway: &Arc<Gateway>,
    drain: &Arc<Drain>,
) -> ControlFlow<CloseReason, Opened> {
    let Accepted { mut stream, mut peer, mut entrance } = accepted;
    let limits = &gateway.limits;

    if entrance.proxies.sends_proxy_protocol(peer.ip()) {
        match Box::pin(proxy_protocol::read_header(&mut stream, limits.head_timeout)).await {
            Ok(source) => peer = source.unwrap_or(peer),
            Err(reason) => {
                gateway.recorder.connection_failed(reason);
                return ControlFlow::Break(CloseReason::WrongProtocol(reason));
            }
        }
    }

    if tcp::may_have_route(gateway, &entrance, peer) {
        match Box::pin(tcp::select(gateway, &entrance, stream, peer)).await {
            Ok(Selection::Https(replaying)) => stream = replaying,
            Ok(Selection::Tcp(client)) => return ControlFlow::Continue(Opened::Tcp(client)),
            Err(reason) => return ControlFlow::Break(reason),
        }
    }

    // Below TLS, because TLS buffers writes.
    let timed = WriteTimeout::new(stream, limits.body_idle_timeout).with_min_rate(limits.body_rate_min);
    stream = Box::new(timed);

    // A listener of the gateway configuration, unlike one of the node file, changes while the node runs.
    if let Some(port) = &entrance.configured {
        entrance.tls = port.acceptor(peer.ip());
    }
    let scheme = if entrance.tls.is_some() { Scheme::Https } else { Scheme::Http };
    let mut caller = Caller::new(peer, scheme, entrance.port, entrance.proxies);
    caller.listen_address = entrance.address;
    caller.named_listener = entrance.name;
    caller.is_acme_only = entrance.is_acme_only;
    if entrance.quota_service.is_some() {
        // The quota service authenticates each call before it uses the forwarding headers.
        caller.is_trusted = true;
        caller.quota_service = entrance.quota_service;
    }

    let mut protocol = ExpectedProtocol::Either;
    let mut server_name = None;
    if let Some(tls) = entrance.tls.take() {
        // Boxed, like everything that runs once per connection: otherwise this future would stay that large
        // until the end.
        let secured =
            match Box::pin(tls.paced_handshake(stream, || gateway.pacer.delay(PacedWork::Handshake))).await {
                Ok(secured) => secured,
                Err(failed) => {
                    gateway.recorder.connection_failed(failed.slug());
                    return ControlFlow::Break(CloseReason::TlsFailed(failed));
                }
            };
        // Over TLS, only ALPN selects HTTP/2 (RFC 9113 section 3.2).
        protocol = if secured.is_http2 { ExpectedProtocol::Http2 } else { ExpectedProtocol::Http1 };
        caller.certificate = secured.certificate;
        server_name = secured.server_name;
        stream = secured.stream;
    }
    if let Some(port) = &entrance.configured {
        // Routing needs the listener's name and the TLS server name.
        port.record_in(&mut caller, server_name);
    }
    let caller = Arc::new(caller);

    let detector = ProtocolDetector::new(
        ReadAhead::new(stream, Bytes::new()),
        protocol,
        limits.head_timeout,
        limits.idle_timeout,
    );
    ControlFlow::Break(match detector.detect(drain).await {
        Detection::Http1(stream, begun) => {
            return ControlFlow::Continue(Opened::Http1(Idle { stream, caller }, begun));
        }
        // Boxed: otherwise the more common HTTP/1.1 connections would carry its size.
        Detection::Http2(stream) if caller.quota_service.is_none() => {
            Box::pin(super::http2::serve::<false>(stream, caller, gateway.clone(), drain.clone())).await
        }
        Detection::Http2(stream) => {
            Box::pin(super::http2::serve::<true>(stream, caller, gateway.clone(), drain.clone())).await
        }
        Detection::TimedOut(mut stream, kind) => {
            if kind == TimeoutKind::Head {
                send_request_timeout(&mut stream, limits.body_idle_timeout).await;
                Box::pin(Linger::new(stream, None).discard_rest(limits)).await;
            }
            CloseReason::TimedOut(kind)
        }
        Detection::Closed(reason) => {
            if let CloseReason::WrongProtocol(slug) = reason {
                gateway.recorder.connection_failed(slug);
            }
            reason
        }
    })
}

/// How long an idle HTTP/1.1 connection keeps its handler and hyper's buffers.
pub(super) const PARK_AFTER: Duration = Duration::from_secs(2);

/// Serves HTTP/1.1 until the connection closes, becomes a tunnel, or has been idle for [`PARK_AFTER`].
///
/// `begun` is the time at which the first request head began. The kind of port is a constant, so that
/// requests do not test it.
async fn http1<const IS_QUOTA_SERVICE: bool>(
    idle: Idle,
    begun: Instant,
    gateway: &Arc<Gateway>,
    drain: &Drain,
) -> ControlFlow<CloseReason, Parked> {
    let Idle { stream, caller } = idle;
    let limits = &gateway.limits;
    // This timeout parks the connection, and does not close it.
    let idle_timeout = limits.idle_timeout.min(PARK_AFTER);
    let timeouts = Arc::new(Timeouts::begun(begun, limits.head_timeout, idle_timeout));

    // The layers below hyper reject ambiguous requests, track the timeouts, and write 1xx responses.
    let control = ScanControl::default();
    let stream = Strict::new(stream, caller.peer, limits.head_bytes_max, control.clone());
    let interim_queue = InterimQueue::default();
    let stream = InterimWriter::new(TrackedStream::new(stream, timeouts.clone()), interim_queue.clone());

    // hyper calls the service for each request. A response that upgrades the connection leaves its
    // tunnel in `upgrade`.
    let upgrade = Mutex::new(None::<Box<Tunnel>>);
    let follows_rejection = AtomicBool::new(false);
    let service = {
        let follows_rejection = &follows_rejection;
        let caller = &caller;
        let timeouts = &timeouts;
        let upgrade = &upgrade;
        let control = &control;
        let interim_queue = &interim_queue;
        let requests = AtomicUsize::new(0);
        service_fn(move |request: http::Request<hyper::body::Incoming>| {
            timeouts.head_received();
            drain.activity.set_busy();
            let request_number = requests.fetch_add(1, Ordering::Relaxed) + 1;
            // In HTTP/1.1, only a chunked request body has an unknown length.
            let is_chunked = request.body().size_hint().exact().is_none();
            let wants_close = keep_alive::is_disabled_by(&request);
            // HTTP/1.0 has no interim responses.
            let interim = (request.version() == Version::HTTP_11).then(Arc::<Interim>::default);

            async move {
                panic_point("connection");
                // A call of the quota service usually ends in the turn in which it starts.
                if !IS_QUOTA_SERVICE && let Some(delay) = gateway.pacer.delay(PacedWork::Request) {
                    delay.await;
                }

                // Not before the first poll: until then, hyper reads the part of a rejected body that has
                // arrived.
                let request = request.map(|body| Some(Incoming::Http1(body)));
                let mut response = if IS_QUOTA_SERVICE {
                    // Boxed, because the futures of both kinds of port have the same layout.
                    Box::pin(quota_service::handle(gateway, caller, request)).await
                } else {
                    let begun = pipeline::begin(gateway, caller, request);
                    let mut responding = pin!(pipeline::handle(gateway, begun, interim.clone()));
                    match interim {
                        Some(interim) => {
                            poll_fn(|cx| {
                                interim.poll_response(responding.as_mut(), cx, |it| interim_queue.push(&it))
                            })
                            .await
                        }
                        None => responding.await,
                    }
                };

                // A proxy needs this connection for its other clients.
                if !caller.is_trusted
                    && is_repeated_rejection(&response, follows_rejection)
                    && let Some(delay) = gateway.pacer.delay(PacedWork::Rejection)
                {
                    delay.await;
                }

                let must_close =
                    leaves_body_unread(control.progress(), request_number, is_chunked, response.body());
                let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
                if is_upgrade {
                    // What follows is not HTTP, so `Strict` must stop scanning it.
                    control.disable();
                } else if must_close || drain.is_stopping() {
                    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
                }

                if let Some(tunnel) = response.body_mut().take_tunnel() {
                    *upgrade.lock() = Some(tunnel);
                }

                // While a request body is still arriving, hyper may keep the connection open to read it.
                let is_last = wants_close && !must_close && !is_upgrade;
                Ok::<_, !>(response.map(|body| TrackedBody::new(body, timeouts.clone(), is_last)))
            }
        })
    };
    let buffer_limit = gateway.large_buffers.acquire(&caller);
    let builder = http1_builder(limits, buffer_limit.bytes());
    let mut connection = builder.serve_connection(TokioIo::new(stream), service);

    // Run hyper until it finishes, or the head or idle timeout expires.
    let mut timer = LazyTimer::default();
    let mut draining = false;
    let reason = poll_fn(|cx| {
        loop {
            match connection.poll_unpin(cx) {
                Poll::Ready(Ok(())) => return Poll::Ready(CloseReason::Closed),
                Poll::Ready(Err(error)) => return Poll::Ready(CloseReason::Http1Error(error)),
                Poll::Pending => {}
            }

            if timeouts.is_waiting() {
                drain.activity.set_waiting();
            }
            if draining || !drain.is_requested(cx) {
                return timeouts.poll_timeout(&mut timer, cx).map(CloseReason::TimedOut);
            }

            // Only after a poll, so that a request that has already arrived gets its response.
            draining = true;
            Pin::new(&mut connection).graceful_shutdown();
        }
    })
    .await;

    // Not closed cleanly: a truncated response must not look complete.
    if let CloseReason::Http1Error(error) = &reason
        && !error.is_parse()
    {
        // hyper still holds the response, whose exchange reads the flag when it is dropped.
        let cause = std::error::Error::source(error).and_then(|source| source.downcast_ref());
        caller.has_stopped_reading.store(cause.is_some_and(is_write_timeout), Ordering::Relaxed);
        return ControlFlow::Break(reason);
    }

    // hyper has written its last response and releases the stream.
    let parts = connection.into_parts();
    let mut stream = parts.io.into_inner();

    // A tunnel starts only if hyper has finished normally.
    let mut tunnel = upgrade.lock().take();
    if !matches!(reason, CloseReason::Closed) {
        tunnel = None;
    }
    // `Strict` has taken early bytes of the tunnel for an ambiguous request, and has replaced them.
    if tunnel.is_some() && control.has_rejected() {
        return ControlFlow::Break(CloseReason::WrongProtocol("unclear-before-its-upgrade"));
    }

    // A tunnel or an idle connection stays open without hyper.
    if tunnel.is_some() || matches!(reason, CloseReason::TimedOut(TimeoutKind::Idle)) {
        // Unwraps `InterimWriter`, `TrackedStream`, `Strict` and `ReadAhead`.
        let stream = stream.into_inner().into_inner().into_inner().into_inner();
        // A copy, because even an empty slice keeps hyper's buffer alive.
        let unread = Bytes::copy_from_slice(&parts.read_buf);
        return ControlFlow::Continue(match tunnel {
            Some(tunnel) => Parked::Tunnel(tunnel, stream, unread),
            None => Parked::Idle(Idle { stream: ReadAhead::new(stream, unread), caller: caller.clone() }),
        });
    }

    // All others get a lingering close, so that the client can still read its response.
    drain.activity.set_waiting();
    if let CloseReason::TimedOut(TimeoutKind::Head) = reason {
        rejected_head::record(gateway, &caller, &parts.read_buf, ResponseEnd::HeadTimeout);
        send_request_timeout(&mut stream, limits.body_idle_timeout).await;
    } else if matches!(&reason, CloseReason::Http1Error(error) if error.is_parse_too_large()) {
        rejected_head::record(gateway, &caller, &parts.read_buf, ResponseEnd::HeadTooLarge);
    }
    Box::pin(stream.into_inner().into_inner().into_linger().discard_rest(limits)).await;
    ControlFlow::Break(reason)
}

/// Whether the gateway itself responds with 4xx or 503 for the second time in a row. A client's occasional
/// error must not wait behind a flood. Updates `follows_rejection` for the connection's next request.
#[inline]
fn is_repeated_rejection(response: &http::Response<ResponseBody>, follows_rejection: &AtomicBool) -> bool {
    let status = response.status();
    let is_rejection =
        (status.is_client_error() || status == StatusCode::SERVICE_UNAVAILABLE) && response.body().is_local();

    let is_repeated = is_rejection && follows_rejection.load(Ordering::Relaxed);
    follows_rejection.store(is_rejection, Ordering::Relaxed);
    is_repeated
}

/// Whether a part of the request's body may remain unread after `response`, which prevents keep-alive.
///
/// - `request_number`: the position of the request among those that the scanner has seen, starting at 1.
#[inline]
fn leaves_body_unread(
    progress: Progress,
    request_number: usize,
    is_chunked: bool,
    response: &ResponseBody,
) -> bool {
    let is_still_arriving = progress.complete < request_number;
    // hyper reads at most one more piece of an unread body. The end of a chunked body counts as one.
    let is_too_long_to_skip = is_chunked && progress.pieces > 1;
    is_still_arriving || (is_too_long_to_skip && response.is_local())
}

/// Applies the limits of the node configuration. [`Timeouts`] replaces hyper's timeout for request heads.
fn http1_builder(limits: &Limits, buffer_bytes_max: usize) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .header_read_timeout(None)
        .half_close(false)
        .max_buf_size(limits.head_bytes_max.max(buffer_bytes_max))
        .max_header_size(limits.head_bytes_max);

    if limits.headers_max != HYPER_HEADERS_MAX {
        builder.max_headers(limits.headers_max);
    }
    builder
}

/// Writes the 408 by hand: hyper cannot respond before it has a request.
async fn send_request_timeout(mut stream: impl tokio::io::AsyncWrite + Unpin, write_timeout: Duration) {
    const RESPONSE: &[u8] = b"HTTP/1.1 408 Request Timeout\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    let sent = async {
        stream.write_all(RESPONSE).await?;
        stream.shutdown().await
    };
    // If the client does not read it, the connection is closed anyway.
    let _ = timeout(write_timeout, sent).await;
}
