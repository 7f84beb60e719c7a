//! Relays connections through a third node, for two members that cannot reach each other (a partial
//! partition).
//!
//! ```text
//! node-1 ── TLS, lane Relay ──▶ node-2 ── TCP ──▶ node-3
//!    └────────── TLS, any other lane ───────────────┘
//! ```
//!
//! The relay only copies bytes. The outer two nodes run end-to-end mTLS, so the relay cannot read or modify
//! their traffic, or impersonate either of them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use config::ids::NodeName;
use state::codec;
use state::ids::RaftId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};
use world::{Stream, World};

use super::frame::Frame;
use super::message::kind;
use super::message::relay::RelayV1;
use super::trust::Trust;
use super::wire::{CONNECT_TIMEOUT, IDLE_MAX, Wire, WireError};
use super::{InvalidAddress, ServeError, host_and_port};

/// Timeout for reading the request, and for writing its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const COPY_BYTES: usize = 16 << 10;

/// Why a relayed connection could not be established.
#[derive(Debug, thiserror::Error)]
pub(super) enum RelayError {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    Codec(#[from] codec::CodecError),
    #[error(transparent)]
    Address(#[from] InvalidAddress),
    #[error(transparent)]
    Connect(#[from] std::io::Error),
    #[error("no connection within {CONNECT_TIMEOUT:?}")]
    Timeout,
    /// This node does not relay for the caller.
    #[error("{0}")]
    Denied(ServeError),
    /// The relaying node rejected the request, with this message.
    #[error("{0}")]
    Rejected(String),
    #[error("this node does not relay from node {from} to Raft ID {to}")]
    Unsupported { from: NodeName, to: u64 },
}

/// Requests a connection to member `to` from the peer of `wire`, and returns the raw stream. The caller sets
/// the timeout.
pub(super) async fn connect(mut wire: Wire, to: RaftId) -> Result<Box<dyn Stream>, RelayError> {
    let payload = Bytes::from(codec::encode(&RelayV1 { to: to.0 }));
    wire.push(&Frame::Request { id: 0, kind: kind::RELAY, payload }).map_err(WireError::from)?;
    match wire.next().await? {
        Frame::Response { .. } => Ok(wire.into_stream()?),
        Frame::Refusal { reason, .. } => Err(RelayError::Rejected(reason)),
        _ => Err(WireError::Unexpected("a frame that is not a response").into()),
    }
}

/// Opens the connection that the peer of `wire` requests, copies bytes until it closes, and returns the
/// cause. `address` authorizes the request and resolves the Raft ID.
pub(super) async fn serve(
    world: &World,
    mut wire: Wire,
    trust: Trust,
    address: impl Fn(RaftId) -> Result<String, ServeError>,
) -> WireError {
    let request = timeout(REQUEST_TIMEOUT, wire.next()).await;
    let (id, payload) = match request {
        Ok(Ok(Frame::Request { id, kind: kind::RELAY, payload })) => (id, payload),
        Ok(Ok(_)) => return WireError::Unexpected("a frame that is not a relay request"),
        Ok(Err(error)) => return error,
        Err(_) => return WireError::Silent(REQUEST_TIMEOUT),
    };

    let connected = connect_to_target(world, &payload, address).await;
    let response = match &connected {
        Ok(_) => Frame::Response { id, payload: Bytes::new() },
        Err(reason) => Frame::Refusal { id, reason: reason.to_string() },
    };
    if let Err(error) = wire.push(&response) {
        return error.into();
    }
    match timeout(REQUEST_TIMEOUT, wire.flush()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => return error.into(),
        Err(_) => return WireError::NotReading,
    }

    let Ok(target) = connected else { return WireError::Closed };
    match wire.into_stream() {
        Ok(caller) => copy(caller, target, trust).await,
        Err(error) => error,
    }
}

async fn connect_to_target(
    world: &World,
    payload: &[u8],
    address: impl Fn(RaftId) -> Result<String, ServeError>,
) -> Result<Box<dyn Stream>, RelayError> {
    let RelayV1 { to } = codec::decode(payload)?;
    let address = address(RaftId(to)).map_err(RelayError::Denied)?;
    let (host, port) = host_and_port(&address)?;

    let connected = timeout(CONNECT_TIMEOUT, world.net.connect(host, port)).await;
    connected.map_err(|_| RelayError::Timeout)?.map_err(RelayError::Connect)
}

/// Copies in both directions until one end closes, the tunnel is idle for [`IDLE_MAX`], or the caller's
/// certificate becomes invalid.
async fn copy(caller: Box<dyn Stream>, target: Box<dyn Stream>, mut trust: Trust) -> WireError {
    let (from_caller, to_caller) = tokio::io::split(caller);
    let (from_target, to_target) = tokio::io::split(target);
    let copied = AtomicU64::new(0);

    let check = async {
        let mut seen = 0;
        let mut moved_at = Instant::now();
        loop {
            sleep(CHECK_INTERVAL).await;
            let now = Instant::now();
            let total = copied.load(Ordering::Relaxed);
            if total != seen {
                seen = total;
                moved_at = now;
            }

            if now.duration_since(moved_at) >= IDLE_MAX {
                return WireError::Silent(IDLE_MAX);
            }
            if let Err(error) = trust.check(now) {
                return error.into();
            }
        }
    };

    tokio::select! {
        biased;
        ended = copy_one_way(from_caller, to_target, &copied) => ended,
        ended = copy_one_way(from_target, to_caller, &copied) => ended,
        ended = check => ended,
    }
}

async fn copy_one_way(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    copied: &AtomicU64,
) -> WireError {
    let mut buffer = vec![0; COPY_BYTES];
    loop {
        let step = async {
            let read = from.read(&mut buffer).await?;
            to.write_all(&buffer[..read]).await?;
            to.flush().await?;
            Ok::<usize, std::io::Error>(read)
        };
        match step.await {
            Ok(0) => return WireError::Closed,
            Ok(read) => drop(copied.fetch_add(read as u64, Ordering::Relaxed)),
            // Callers close without a TLS close_notify.
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return WireError::Closed,
            Err(error) => return error.into(),
        }
    }
}
