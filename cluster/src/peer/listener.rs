//! The peer RPC server: accepts and serves connections from other nodes.
//!
//! ```text
//! accept ─▶ TLS, hello (a handshake slot) ─┬─▶ serve requests (a connection slot)
//!                                          └─▶ relay to another member (`relay`)
//! ```
//!
//! Everything that a client can hold is bounded: pending handshakes and their duration, established
//! connections, the requests and bytes in flight per connection, and unread response bytes. An error closes
//! only that connection, and is logged at most once per second for each kind of error.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use state::ids::RaftId;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use world::fatal::FatalSignal;
use world::hooks::panic_point;
use world::warnings::WarningLimiter;
use world::{BoxFuture, Listener, Share, Stream, World};

use super::frame::{BODY_BYTES_MAX, Frame};
use super::handshake::{HandshakeError, HelloV1};
use super::limits::{ConnectionSlot, HandshakeSlot, Limits, TooMany};
use super::trust::Trust;
use super::wire::{IDLE_MAX, Wire, WireError};
use super::{
    Caller, IN_FLIGHT_BYTES_MAX, Identity, IdentitySource, Lane, PAYLOAD_BYTES_MAX, Serve, ServeError, relay,
    ticks,
};
use crate::tls::{Certified, Tls, TlsError};

/// Timeout for the TLS handshake and the hello.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Dropping it closes the listening socket and all accepted connections.
#[derive(Debug)]
pub struct PeerListener {
    address: SocketAddr,
    task: AbortHandle,
}

impl PeerListener {
    /// Listens on `listen` and serves connections on the current runtime. New connections use the latest
    /// `tls`.
    ///
    /// # Errors
    /// As [`world::Net::bind`].
    pub fn open(
        world: &World,
        listen: SocketAddr,
        tls: watch::Receiver<Tls>,
        me: IdentitySource,
        service: Arc<dyn Serve>,
        signal: &FatalSignal,
    ) -> io::Result<Self> {
        let listener = world.net.bind(listen, Share::Exclusive)?;
        let address = listener.local_addr();
        let limits = Limits::new(world.net.descriptors_max());
        let warnings = Arc::default();
        let world = world.clone();
        let began = super::tick_epoch(&world);
        let acceptor = Acceptor { world, tls, me, service, limits, warnings, began };
        let task = tokio::spawn(signal.guard("the peer listener", acceptor.accept(listener)));
        Ok(Self { address, task: task.abort_handle() })
    }

    /// Its port is never 0.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for PeerListener {
    fn drop(&mut self) {
        self.task.abort(); // Also drops all connections.
    }
}

#[derive(Clone)]
struct Acceptor {
    world: World,
    tls: watch::Receiver<Tls>,
    me: IdentitySource,
    service: Arc<dyn Serve>,
    limits: Limits,
    warnings: Arc<Mutex<WarningLimiter>>,
    /// See [`ticks`].
    began: Instant,
}

/// A connection after its handshake.
struct PeerConnection {
    wire: Wire,
    caller: Caller,
    lane: Lane,
    trust: Trust,
    _slot: ConnectionSlot,
}

/// Why a connection was rejected.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("{0}")]
    Tls(#[from] TlsError),
    #[error("{0}")]
    Wire(#[from] WireError),
    #[error("{0}")]
    Mismatch(#[from] HandshakeError),
    #[error("{0}")]
    NotAdmitted(ServeError),
    #[error("{0}")]
    TooMany(#[from] TooMany),
    #[error("no hello within {HANDSHAKE_TIMEOUT:?}")]
    Late,
    #[error("no hello yet, and a newer connection needed its slot")]
    Displaced,
}

impl Refusal {
    /// The key by which log lines are rate-limited.
    fn kind(&self) -> &'static str {
        match self {
            Self::Tls(_) => "tls",
            Self::Wire(_) => "wire",
            Self::Mismatch(_) => "mismatch",
            Self::NotAdmitted(_) => "not-admitted",
            Self::TooMany(_) => "too-many",
            Self::Late => "late",
            Self::Displaced => "displaced",
        }
    }
}

impl Acceptor {
    async fn accept(self, mut listener: Box<dyn Listener>) {
        let mut connections = JoinSet::new();
        loop {
            let accepted = listener.accept().await;

            while let Some(ended) = connections.try_join_next() {
                if let Err(error) = ended {
                    tracing::error!(%error, "a peer connection task panicked; the connection is closed");
                }
            }

            match accepted {
                Ok((stream, peer)) => {
                    panic_point("peer-listener");
                    let slot = self.limits.begin_handshake();
                    connections.spawn(self.clone().run_connection(stream, peer, slot));
                    // Lets an evicted connection close before the next one takes a file descriptor.
                    tokio::task::yield_now().await;
                }
                Err(error) => {
                    // Too many open files, or the connection was already reset. Retry.
                    if let Some(others) = self.log_line("accept") {
                        tracing::warn!(%error, others, "accepting a peer connection failed");
                    }
                    sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    /// Completes the handshake, unless a newer connection takes `slot` first, and then serves the connection.
    async fn run_connection(self, stream: Box<dyn Stream>, peer: SocketAddr, mut slot: HandshakeSlot) {
        let connected = tokio::select! {
            biased;
            connected = timeout(HANDSHAKE_TIMEOUT, self.handshake(stream, peer)) => {
                connected.unwrap_or(Err(Refusal::Late))
            }
            () = slot.displaced() => Err(Refusal::Displaced),
        };
        drop(slot);

        match connected {
            Ok(connection) => self.serve(connection).await,
            Err(reason) => {
                if let Some(others) = self.log_line(reason.kind()) {
                    tracing::warn!(%peer, %reason, others, "peer connection refused");
                }
            }
        }
    }

    /// If an error of this kind may be logged now, the number suppressed since the last line.
    fn log_line(&self, kind: &'static str) -> Option<u64> {
        self.warnings.lock().line(kind, self.world.clock.boot())
    }

    async fn handshake(&self, stream: Box<dyn Stream>, peer: SocketAddr) -> Result<PeerConnection, Refusal> {
        let mut tls_updates = self.tls.clone();
        let tls = tls_updates.borrow_and_update().clone();
        let (stream, certified) = tls.accept(stream, peer).await?.into_parts();
        let mut wire = Wire::new(stream);
        let Frame::Hello(hello) = wire.next().await? else {
            return Err(WireError::Unexpected("a frame before the hello").into());
        };

        let me = (self.me)();
        let admitted = self.admit(hello, &me, &certified, peer);

        let reply = match &admitted {
            Ok((_, lane, _)) => Frame::Hello(HelloV1::of(&me, *lane).encode()),
            Err(reason) => Frame::Reject(reason.to_string()),
        };
        wire.push(&reply).map_err(WireError::from)?;
        wire.flush().await.map_err(WireError::from)?;

        let (caller, lane, slot) = admitted?;
        wire.set_limit(BODY_BYTES_MAX);
        let trust = Trust::new(tls_updates, certified, Instant::now());
        Ok(PeerConnection { wire, caller, lane, trust, _slot: slot })
    }

    /// Validates the caller's hello against its certificate, authorizes it, and takes a connection slot.
    fn admit(
        &self,
        hello: Bytes,
        me: &Identity,
        certified: &Certified,
        peer: SocketAddr,
    ) -> Result<(Caller, Lane, ConnectionSlot), Refusal> {
        let hello = HelloV1::decode(hello)?;
        let has_shared_certificate = certified.is_non_voter();
        let is_non_voter = has_shared_certificate || hello.raft_id.is_some_and(RaftId::is_non_voter);

        // This comes first, because `check_caller` rejects a member of another cluster.
        if let Some(cluster_id) = hello.cluster
            && !is_non_voter
            && certified.check(&hello.name).is_ok()
        {
            self.service.observe_cluster(&hello.name, cluster_id);
        }

        // The service decides which names a non-voter may use.
        let check_name = |name: &_| if has_shared_certificate { Ok(()) } else { certified.check(name) };
        let protocol = hello.check_caller(me, check_name);
        if matches!(protocol, Err(HandshakeError::TooOld { .. })) && !is_non_voter {
            self.service.observe_old_peer(&hello.name);
        }
        let protocol = protocol?;

        let HelloV1 { name, raft_id, lane, .. } = hello;
        let caller = Caller { name, raft_id, address: peer, protocol, is_non_voter };
        self.service.authorize(&caller, lane).map_err(Refusal::NotAdmitted)?;
        let slot = self.limits.connection(&caller, lane)?;
        Ok((caller, lane, slot))
    }

    async fn serve(&self, connection: PeerConnection) {
        let PeerConnection { wire, caller, lane, trust, _slot } = connection;
        let node = caller.name.clone();
        let peer = caller.address;
        let is_non_voter = caller.is_non_voter;
        tracing::debug!(%node, %peer, ?lane, "peer connected");

        let reason = match lane {
            Lane::Relay => {
                let address = |to| self.service.relay_address(&caller, to);
                relay::serve(&self.world, wire, trust, address).await
            }
            _ => self.serve_requests(wire, caller, lane, trust).await,
        };

        // Non-voters come and go all the time.
        if matches!(reason, WireError::Closed) || (is_non_voter && matches!(reason, WireError::Io(_))) {
            tracing::debug!(%node, %peer, ?lane, "peer disconnected");
        } else if let Some(others) = self.log_line("dropped") {
            tracing::warn!(%node, %peer, ?lane, %reason, others, "peer connection dropped");
        }
    }

    async fn serve_requests(
        &self,
        mut wire: Wire,
        caller: Caller,
        lane: Lane,
        mut trust: Trust,
    ) -> WireError {
        let mut requests = Requests::new(self.service.clone(), caller, lane);
        let mut tick = ticks(self.began, CHECK_INTERVAL);

        loop {
            let may_respond = wire.has_room() && !requests.serving.is_empty();
            panic_point("peer");
            let step = tokio::select! {
                biased;
                _ = tick.tick() => {
                    let now = Instant::now();
                    wire.check(now, Some(wire.received_at()), IDLE_MAX)
                        .and_then(|()| Ok(trust.check(now)?))
                        .and_then(|()| Ok(wire.report_progress(now)?))
                }
                Some(done) = requests.serving.next(), if may_respond => requests.respond(done, &mut wire),
                frame = wire.next() => frame.and_then(|frame| requests.take(frame, &mut wire)),
            };
            if let Err(reason) = step {
                return reason;
            }
        }
    }
}

/// A response, and the size of its request.
struct Done {
    id: u64,
    bytes: usize,
    response: Result<Bytes, ServeError>,
}

/// Requests of one connection: at most `Lane::calls_max` of them and `IN_FLIGHT_BYTES_MAX` bytes.
struct Requests {
    service: Arc<dyn Serve>,
    caller: Caller,
    lane: Lane,
    /// First polled in order of arrival.
    serving: FuturesUnordered<BoxFuture<'static, Done>>,
    bytes: usize,
}

impl Requests {
    fn new(service: Arc<dyn Serve>, caller: Caller, lane: Lane) -> Self {
        let serving = FuturesUnordered::new();
        Self { service, caller, lane, serving, bytes: 0 }
    }

    fn take(&mut self, frame: Frame, wire: &mut Wire) -> Result<(), WireError> {
        match frame {
            Frame::Ping => Ok(wire.push(&Frame::Pong)?),
            Frame::Request { id, kind, payload } => {
                let full = self.serving.len() >= self.lane.calls_max();
                if full || self.bytes + payload.len() > IN_FLIGHT_BYTES_MAX {
                    return Ok(wire.push(&Frame::Overload { id })?);
                }
                let bytes = payload.len();
                self.bytes += bytes;
                let response = self.service.serve(self.caller.clone(), self.lane, kind, payload);
                self.serving.push(Box::pin(async move { Done { id, bytes, response: response.await } }));
                Ok(())
            }
            Frame::Hello(_) => Err(WireError::Unexpected("a second hello")),
            _ => Err(WireError::Unexpected("a frame that only a server sends")),
        }
    }

    fn respond(&mut self, done: Done, wire: &mut Wire) -> Result<(), WireError> {
        self.bytes -= done.bytes;
        let id = done.id;
        let frame = match done.response {
            Ok(payload) if payload.len() <= PAYLOAD_BYTES_MAX => Frame::Response { id, payload },
            Ok(payload) => {
                let found = payload.len();
                let reason =
                    format!("the response has {found} bytes, but may have at most {PAYLOAD_BYTES_MAX}");
                Frame::Refusal { id, reason }
            }
            Err(reason) => Frame::Refusal { id, reason: reason.to_string() },
        };
        Ok(wire.push(&frame)?)
    }
}
