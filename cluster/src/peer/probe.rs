//! Finds out which cluster a peer belongs to.
//!
//! A probe uses a connection of its own, so that its result is not a link's cached failure. It presents no
//! cluster ID, so a member of any cluster completes the handshake, and states its cluster ID in the hello.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use state::{PROTOCOL_MAX, codec};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout, timeout_at};
use world::{Stream, World};

use super::frame::{Frame, FrameError};
use super::handshake::{HandshakeError, HelloV1};
use super::message::bootstrap::BootstrapStateV1;
use super::message::kind;
use super::wire::{Wire, WireError};
use super::{Identity, Lane, Target, host_and_port};
use crate::tls::{Tls, TlsError};

/// Longer than Linux takes to report a host on the local network as unreachable, which is 3 s.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// Short, because every start waits this long if the node's former address drops packets.
const OWN_ADDRESS_CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// The result of a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerState {
    /// It belongs to this cluster.
    Member { cluster_id: u128 },
    /// It is creating or joining a cluster.
    Bootstrapping,
    /// It runs with an empty data directory, and speaks protocols up to `protocol_max`.
    Empty { protocol_max: u16 },
    /// Its port refuses connections, its host is down, or its name does not resolve.
    NotRunning,
    /// It may be running, but did not report its state.
    Unknown { reason: String },
}

#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("{0}")]
    Connect(io::Error),
    #[error("the connection attempt timed out after {0:?}")]
    ConnectTimeout(Duration),
    #[error("it accepted the connection, but did not respond within {PROBE_TIMEOUT:?}")]
    Silent,
    #[error("its address is not of the form host:port")]
    Address,
    #[error("{0}")]
    Tls(#[from] TlsError),
    #[error("{0}")]
    Wire(#[from] WireError),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Mismatch(#[from] HandshakeError),
    #[error("it rejected the connection: {0}")]
    Rejected(String),
    #[error("its response is malformed")]
    Malformed,
}

impl From<ProbeError> for PeerState {
    fn from(error: ProbeError) -> Self {
        match error {
            ProbeError::Connect(error) if means_not_running(&error) => Self::NotRunning,
            error => Self::Unknown { reason: error.to_string() },
        }
    }
}

/// Returns within [`PROBE_TIMEOUT`].
pub(crate) async fn probe(world: &World, tls: &Tls, me: Identity, target: &Target) -> PeerState {
    try_probe(world, tls, me, target, PROBE_TIMEOUT).await.unwrap_or_else(PeerState::from)
}

/// Whether the node at `target` has the name of `me`. A rejected handshake carries only a message, so this
/// compares that message.
pub(crate) async fn has_own_name(world: &World, tls: &Tls, me: Identity, target: &Target) -> bool {
    let expected = HandshakeError::SameNode(me.name.clone()).to_string();
    let probed = try_probe(world, tls, me, target, OWN_ADDRESS_CONNECT_TIMEOUT).await;
    matches!(probed, Err(ProbeError::Rejected(reason)) if reason == expected)
}

async fn try_probe(
    world: &World,
    tls: &Tls,
    me: Identity,
    target: &Target,
    connect_timeout: Duration,
) -> Result<PeerState, ProbeError> {
    let me = Identity { cluster: None, raft_id: None, protocol_max: PROTOCOL_MAX, ..me };
    let deadline = Instant::now() + PROBE_TIMEOUT;
    let (host, stream) = connect(world, &target.address, connect_timeout).await?;
    let state = timeout_at(deadline, exchange(tls, stream, host, &me, target)).await;
    state.map_err(|_| ProbeError::Silent)?
}

/// Checks only that `address` accepts connections, for a caller that cannot complete a handshake.
pub(crate) async fn check_listening(world: &World, address: &str) -> Result<(), PeerState> {
    connect(world, address, PROBE_TIMEOUT).await.map(drop).map_err(PeerState::from)
}

/// Also returns the host.
async fn connect<'a>(
    world: &World,
    address: &'a str,
    within: Duration,
) -> Result<(&'a str, Box<dyn Stream>), ProbeError> {
    let (host, port) = host_and_port(address).map_err(|_| ProbeError::Address)?;
    let connected = timeout(within, world.net.connect(host, port)).await;
    Ok((host, connected.map_err(|_| ProbeError::ConnectTimeout(within))?.map_err(ProbeError::Connect)?))
}

/// The resolver's errors have no kind of their own, so this lists the errors that a running peer can cause.
fn means_not_running(error: &io::Error) -> bool {
    use io::ErrorKind::*;
    !matches!(
        error.kind(),
        TimedOut | ConnectionReset | PermissionDenied | NetworkUnreachable | NetworkDown | AddrNotAvailable
    )
}

async fn exchange(
    tls: &Tls,
    stream: Box<dyn Stream>,
    host: &str,
    me: &Identity,
    target: &Target,
) -> Result<PeerState, ProbeError> {
    let (stream, certified) = tls.connect(stream, host, &target.name).await?.into_parts();
    let mut wire = Wire::new(stream);

    wire.push(&Frame::Hello(HelloV1::of(me, Lane::Control).encode()))?;
    let hello = match wire.next().await? {
        Frame::Hello(bytes) => HelloV1::decode(bytes)?,
        Frame::Reject(reason) => return Err(ProbeError::Rejected(reason)),
        _ => return Err(ProbeError::Malformed),
    };
    hello.check_server(me, target, Lane::Control, |name| certified.check(name))?;

    let state = match hello.cluster {
        Some(cluster_id) => PeerState::Member { cluster_id },
        None => bootstrap_state(&mut wire, hello.protocol.1).await?,
    };

    if let Ok(mut stream) = wire.into_stream() {
        // Only keeps a warning out of the peer's log.
        let _ = stream.shutdown().await;
    }
    Ok(state)
}

async fn bootstrap_state(wire: &mut Wire, protocol_max: u16) -> Result<PeerState, ProbeError> {
    wire.push(&Frame::Request { id: 0, kind: kind::BOOTSTRAP, payload: Bytes::new() })?;
    let payload = match wire.next().await? {
        Frame::Response { payload, .. } => payload,
        Frame::Refusal { reason, .. } => return Err(ProbeError::Rejected(reason)),
        _ => return Err(ProbeError::Malformed),
    };
    Ok(match codec::decode(&payload).map_err(|_| ProbeError::Malformed)? {
        BootstrapStateV1::Empty => PeerState::Empty { protocol_max },
        BootstrapStateV1::Bootstrapping => PeerState::Bootstrapping,
        BootstrapStateV1::Member(cluster_id) => PeerState::Member { cluster_id },
    })
}
