//! The task behind one link: connects, sends requests and keepalive pings, and dispatches responses.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use world::hooks::panic_point;
use world::{BoxFuture, Stream, World};

use super::frame::{BODY_BYTES_MAX, Frame};
use super::handshake::HelloV1;
use super::trust::Trust;
use super::wire::{CONNECT_TIMEOUT, Wire, WireError};
use super::{CallError, Identity, IdentitySource, Lane, Target, host_and_port, relay, ticks};
use crate::tls::Tls;

/// Interval of health checks on a connection, and minimum interval of pings.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A node that is silent on all connections for this long is pinged on each of them.
const QUIET_MAX: Duration = Duration::from_millis(400);
/// A connection that is silent for this long is pinged even if its node is healthy, because a NAT or firewall
/// may have dropped it.
const UNHEARD_MAX: Duration = Duration::from_millis(1500);
/// A connection that is silent for this long after a ping is closed: at the third check, even if that runs
/// slightly early.
const SILENCE_MAX: Duration = Duration::from_millis(1450);
/// After a certificate reload: the delay between reconnecting one lane and the next.
const REPLACE_LANE_EVERY: Duration = Duration::from_secs(2);
/// Retry delay after a failed reconnect.
const REPLACE_AGAIN: Duration = Duration::from_secs(5);
/// How long new RPCs are held while the old connection drains, beyond one round trip. Short, because a
/// response may depend on a held RPC.
const HOLD_MAX: Duration = Duration::from_millis(50);
/// After the hold, the new connection waits this long for a moment without an RPC in flight, such as the one
/// between two long polls. Then it is closed, and the link tries again.
const STANDBY_MAX: Duration = Duration::from_secs(1);
/// A relayed connection that is idle for this long is closed.
const RELAY_UNUSED_MAX: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Identifies a link.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkKey {
    pub to: Target,
    pub lane: Lane,
    /// The relaying member, or `None` for a direct connection.
    pub via: Option<Target>,
}

/// Shared by a link's callers and its task.
#[derive(Default)]
pub(super) struct LinkState {
    /// The last connection failed, and no new one is open.
    pub is_broken: AtomicBool,
    pub is_open: AtomicBool,
    /// Requests a connection attempt without queueing an RPC.
    pub wanted: Notify,
    /// How long the peer took to respond to the hello of the last connection.
    pub round_trip: Mutex<Option<Duration>>,
}

/// When a node last sent anything, on any lane over the same path.
#[derive(Default)]
pub(super) struct LastSeen(Mutex<Option<Instant>>);

impl LastSeen {
    fn note(&self, at: Instant) {
        *self.0.lock() = Some(at);
    }

    fn is_old(&self, now: Instant) -> bool {
        self.0.lock().is_none_or(|at| now.duration_since(at) >= QUIET_MAX)
    }
}

pub(super) struct Call {
    pub kind: u16,
    pub payload: Bytes,
    pub reply: oneshot::Sender<Result<Bytes, CallError>>,
    pub _permit: OwnedSemaphorePermit,
    pub _bytes: OwnedSemaphorePermit,
}

/// Runs until the link is dropped.
pub(super) struct LinkTask {
    pub world: World,
    pub tls: watch::Receiver<Tls>,
    pub me: IdentitySource,
    pub key: LinkKey,
    pub state: Arc<LinkState>,
    pub last_seen: Arc<LastSeen>,
    /// See [`ticks`].
    pub began: Instant,
}

/// A connection after its handshake.
struct Connection {
    wire: Wire,
    /// This node's identity at the handshake.
    identity: Identity,
    trust: Trust,
}

/// A connection that will replace the current one.
#[derive(Default)]
struct Successor<'a> {
    opening: Option<BoxFuture<'a, Result<Connection, CallError>>>,
    /// The open connection, and when it is closed if it has not taken over.
    open: Option<(Connection, Instant)>,
    /// Until when new RPCs are held for it.
    held_until: Option<Instant>,
    again_at: Option<Instant>,
}

impl Successor<'_> {
    /// Completes when the connection attempt does. Pending forever if there is none.
    async fn opened(&mut self) -> Result<Connection, CallError> {
        let Some(opening) = &mut self.opening else { return std::future::pending().await };
        let opened = opening.await;
        self.opening = None;
        opened
    }
}

/// Why a connection was closed without an error.
enum Ended {
    /// The link was dropped.
    Dropped,
    /// This node's identity has changed since the handshake.
    Changed,
    /// It is relayed and idle.
    Unused,
}

impl LinkTask {
    pub async fn run(self, mut queue: mpsc::Receiver<Call>) {
        let mut backoff = BACKOFF_MIN;
        let mut logged_reason = String::new();

        loop {
            let first = tokio::select! {
                biased;
                call = queue.recv() => match call {
                    Some(call) if call.reply.is_closed() => continue,
                    Some(call) => Some(call),
                    None => return,
                },
                () = self.state.wanted.notified() => None,
            };

            let mut has_served = false;
            let error = match self.open().await {
                Ok(connection) => {
                    self.state.is_broken.store(false, Ordering::Relaxed);
                    self.state.is_open.store(true, Ordering::Relaxed);
                    let ended = self.run_connection(connection, first, &mut queue, &mut has_served).await;
                    self.state.is_open.store(false, Ordering::Relaxed);
                    match ended {
                        Ok(Ended::Dropped) => return,
                        Ok(Ended::Changed | Ended::Unused) => continue,
                        Err(error) => CallError::Unreachable(error.to_string()),
                    }
                }
                Err(error) => match first {
                    Some(first) => fail(first, error),
                    None => error,
                },
            };

            // A target that rejects this node is still reachable.
            let is_broken = matches!(error, CallError::Unreachable(_));
            self.state.is_broken.store(is_broken, Ordering::Relaxed);

            // Log once per reason, not per attempt.
            let reason = error.to_string();
            if has_served || reason != logged_reason {
                let LinkKey { to: Target { name: node, address, .. }, lane, via } = &self.key;
                let via = via.as_ref().map(|via| via.name.as_str());
                tracing::info!(%node, %address, ?lane, via, %reason, "no connection to peer");
                logged_reason = reason;
            }

            if has_served {
                backoff = BACKOFF_MIN;
            }
            let pause = self.jitter(backoff);
            backoff = (backoff * 2).min(BACKOFF_MAX);

            // RPCs fail fast during the backoff; the caller decides whether to retry.
            if fail_calls_for(pause, &mut queue, &error).await.is_break() {
                return;
            }
        }
    }

    /// A random duration between half of `pause` and `pause`.
    fn jitter(&self, pause: Duration) -> Duration {
        let mut byte = [0];
        self.world.rng.fill(&mut byte);
        pause / 2 + pause * u32::from(byte[0]) / 510
    }

    async fn open(&self) -> Result<Connection, CallError> {
        let late = |_| CallError::Unreachable(format!("no connection within {CONNECT_TIMEOUT:?}"));
        timeout(CONNECT_TIMEOUT, self.connect()).await.map_err(late)?
    }

    async fn connect(&self) -> Result<Connection, CallError> {
        let LinkKey { to, lane, via } = &self.key;
        let stream = match via {
            None => self.dial(to).await?,
            Some(via) => {
                // Any error from the relay means that the target is unreachable.
                let failed = |why: &dyn std::fmt::Display| {
                    CallError::Unreachable(format!("via node {}: {why}", via.name))
                };
                let id = to.raft_id.ok_or_else(|| failed(&"the target's Raft ID is not known"))?;
                let stream = self.dial(via).await.map_err(|e| failed(&e))?;
                let relaying = self.handshake(stream, via, Lane::Relay).await.map_err(|e| failed(&e))?;
                relay::connect(relaying.wire, id).await.map_err(|e| failed(&e))?
            }
        };
        self.handshake(stream, to, *lane).await
    }

    async fn dial(&self, target: &Target) -> Result<Box<dyn Stream>, CallError> {
        let (host, port) = host_and_port(&target.address)?;
        self.world.net.connect(host, port).await.map_err(|e| CallError::Unreachable(e.to_string()))
    }

    /// Performs the TLS and peer handshakes, and verifies that the peer is `target`.
    async fn handshake(
        &self,
        stream: Box<dyn Stream>,
        target: &Target,
        lane: Lane,
    ) -> Result<Connection, CallError> {
        let unreachable = |e: &dyn std::fmt::Display| CallError::Unreachable(e.to_string());
        let (host, _) = host_and_port(&target.address)?;
        let mut tls_updates = self.tls.clone();
        let tls = tls_updates.borrow_and_update().clone();
        let certificate_name = target.certificate_name();
        let secured = tls.connect(stream, host, &certificate_name).await.map_err(|e| unreachable(&e))?;
        let (stream, certified) = secured.into_parts();

        let mut wire = Wire::new(stream);
        let me = (self.me)();
        let hello = HelloV1::of(&me, lane).encode();
        wire.push(&Frame::Hello(hello)).map_err(|e| unreachable(&e))?;
        let sent_at = Instant::now();
        let response = wire.next().await.map_err(|e| unreachable(&e))?;
        *self.state.round_trip.lock() = Some(sent_at.elapsed());
        match response {
            Frame::Hello(bytes) => {
                let hello = HelloV1::decode(bytes).map_err(|e| unreachable(&e))?;
                hello
                    .check_server(&me, target, lane, |_| certified.check(&certificate_name))
                    .map_err(|e| CallError::Refused(e.to_string()))?;
            }
            Frame::Reject(reason) => return Err(CallError::Refused(reason)),
            _ => return Err(unreachable(&WireError::Unexpected("a frame before the hello"))),
        }

        wire.set_limit(BODY_BYTES_MAX);
        Ok(Connection { wire, identity: me, trust: Trust::new(tls_updates, certified, Instant::now()) })
    }

    /// Sends RPCs and dispatches their responses until the connection closes. Sets `has_served` at the first
    /// response.
    async fn run_connection(
        &self,
        mut connection: Connection,
        first: Option<Call>,
        queue: &mut mpsc::Receiver<Call>,
        has_served: &mut bool,
    ) -> Result<Ended, WireError> {
        let mut in_flight = InFlight::default();
        if let Some(first) = first {
            in_flight.send(first, &mut connection.wire)?;
        }

        let mut successor = Successor::default();
        let mut called_at = Instant::now();
        let mut tick = ticks(self.began, CHECK_INTERVAL);
        let ended = loop {
            if in_flight.calls.is_empty()
                && let Some((next, _)) = successor.open.take()
            {
                connection = next;
                successor.held_until = None;
                in_flight = InFlight::default();
                tracing::info!(
                    node = %self.key.to.name,
                    lane = ?self.key.lane,
                    "reconnected to peer with new certificates"
                );
            }

            let may_send = connection.wire.has_room() && successor.held_until.is_none();
            let held_until = successor.held_until.unwrap_or_else(Instant::now);
            tokio::select! {
                biased;
                _ = tick.tick() => {
                    let now = Instant::now();
                    match self.check(&mut connection, &mut in_flight, called_at, now) {
                        Ok(None) => self.replace(&connection, &mut successor, now),
                        Ok(Some(ended)) => break Ok(ended),
                        Err(error) => break Err(error),
                    }
                }
                () = sleep_until(held_until), if successor.held_until.is_some() => successor.held_until = None,
                opened = successor.opened() => match opened {
                    Ok(next) => {
                        let round_trip = self.state.round_trip.lock().unwrap_or_default();
                        let held_until = Instant::now() + round_trip + HOLD_MAX;
                        successor.held_until = Some(held_until);
                        successor.open = Some((next, held_until + STANDBY_MAX));
                    }
                    Err(error) => {
                        successor.again_at = Some(Instant::now() + REPLACE_AGAIN);
                        tracing::warn!(
                            node = %self.key.to.name, lane = ?self.key.lane, reason = %error,
                            "cannot reconnect to the peer with the new certificates; keeping the old \
                             connection"
                        );
                    }
                },
                frame = connection.wire.next() => {
                    let frame = match frame {
                        Ok(frame) => frame,
                        Err(error) => break Err(error),
                    };
                    self.last_seen.note(connection.wire.received_at());
                    if !matches!(frame, Frame::Pong) {
                        match in_flight.settle(frame) {
                            Ok(()) => *has_served = true,
                            Err(error) => break Err(error),
                        }
                    }
                },
                call = queue.recv(), if may_send => match call {
                    Some(call) => {
                        called_at = Instant::now();
                        in_flight.send(call, &mut connection.wire)?;
                    }
                    None => break Ok(Ended::Dropped),
                },
            }
        };

        if let Err(error) = &ended {
            for (_, call) in std::mem::take(&mut in_flight.calls) {
                fail(call, CallError::Unreachable(error.to_string()));
            }
        }
        ended
    }

    /// The periodic health check, which also pings a quiet connection. Returns `None` if the connection stays
    /// open. `called_at` is when the last RPC was sent.
    fn check(
        &self,
        connection: &mut Connection,
        in_flight: &mut InFlight,
        called_at: Instant,
        now: Instant,
    ) -> Result<Option<Ended>, WireError> {
        connection.wire.check(now, connection.wire.pinged_at(), SILENCE_MAX)?;
        connection.trust.check(now)?;

        // Abandoned RPCs count too: a dead connection may be why they timed out.
        let is_doubtful = !in_flight.calls.is_empty() || self.last_seen.is_old(now);
        in_flight.drop_abandoned();

        if in_flight.calls.is_empty() {
            if (self.me)() != connection.identity {
                return Ok(Some(Ended::Changed));
            }
            if self.key.via.is_some() && now - called_at > RELAY_UNUSED_MAX {
                return Ok(Some(Ended::Unused));
            }
        }

        let quiet_max = if is_doubtful { QUIET_MAX } else { UNHEARD_MAX };
        if now - connection.wire.received_at() >= quiet_max {
            connection.wire.ping(now)?;
        }
        Ok(None)
    }

    /// After a certificate reload, starts to replace the connection when it is this lane's turn.
    fn replace<'a>(&'a self, present: &Connection, successor: &mut Successor<'a>, now: Instant) {
        let Some(changed_at) = present.trust.changed_at() else { return };
        let turn = changed_at + REPLACE_LANE_EVERY * u32::from(self.key.lane.code() - 1);
        successor.open.take_if(|(_, deadline)| now >= *deadline);

        let under_way = successor.opening.is_some() || successor.open.is_some();
        if !under_way && now >= turn && successor.again_at.is_none_or(|again| now >= again) {
            successor.opening = Some(Box::pin(self.open()));
        }
    }
}

/// RPCs in flight on this connection.
#[derive(Default)]
struct InFlight {
    calls: BTreeMap<u64, Call>,
    id_next: u64,
}

impl InFlight {
    fn send(&mut self, mut call: Call, wire: &mut Wire) -> Result<(), WireError> {
        if call.reply.is_closed() {
            return Ok(());
        }
        panic_point("link");
        let id = self.id_next;
        self.id_next += 1;
        let payload = std::mem::take(&mut call.payload);
        self.calls.insert(id, call);
        let kind = self.calls[&id].kind;
        Ok(wire.push(&Frame::Request { id, kind, payload })?)
    }

    fn settle(&mut self, frame: Frame) -> Result<(), WireError> {
        let (id, response) = match frame {
            Frame::Response { id, payload } => (id, Ok(payload)),
            Frame::Refusal { id, reason } => (id, Err(CallError::Refused(reason))),
            Frame::Overload { id } => (id, Err(CallError::Overloaded)),
            _ => return Err(WireError::Unexpected("a frame that is not a response")),
        };
        if id >= self.id_next {
            return Err(WireError::Unexpected("a response to an unknown request"));
        }
        // The caller may have timed out.
        if let Some(call) = self.calls.remove(&id) {
            let _ = call.reply.send(response);
        }
        Ok(())
    }

    fn drop_abandoned(&mut self) {
        self.calls.retain(|_, call| !call.reply.is_closed());
    }
}

/// Fails every RPC that arrives during `pause`. Breaks if the link is dropped.
async fn fail_calls_for(
    pause: Duration,
    queue: &mut mpsc::Receiver<Call>,
    error: &CallError,
) -> ControlFlow<()> {
    let until = sleep(pause);
    tokio::pin!(until);

    loop {
        tokio::select! {
            biased;
            () = &mut until => return ControlFlow::Continue(()),
            call = queue.recv() => match call {
                Some(call) => { fail(call, error.clone()); }
                None => return ControlFlow::Break(()),
            },
        }
    }
}

fn fail(call: Call, error: CallError) -> CallError {
    // The caller may have timed out.
    let _ = call.reply.send(Err(error.clone()));
    error
}
