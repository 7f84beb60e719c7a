//! The peer transport: RPCs between nodes over five lanes, each with its own connection.
//!
//! ```text
//! link, link_task    client: Peers::call
//! listener           server: PeerListener::open
//! probe              which cluster a peer belongs to
//! relay              connections through a third node
//! wire               full-duplex frame I/O over one stream
//! frame      (pure)  bytes <-> length-prefixed, checksummed frames
//! handshake  (pure)  identity checks and protocol negotiation
//! codec, message     the payloads
//! proof      (pure)  proof of membership
//! trust      (pure)  periodic revalidation of the peer's certificate
//! limits             limits on incoming connections
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::ids::NodeName;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use state::ids::RaftId;
use world::{BoxFuture, World};

pub(crate) mod frame;
pub(crate) mod handshake;
mod limits;
mod link;
mod link_task;
mod listener;
pub mod message;
pub(crate) mod probe;
pub mod proof;
mod relay;
#[cfg(test)]
pub(crate) mod tests;
mod trust;
mod wire;

pub use limits::descriptors_reserved;
pub use link::Peers;
pub use listener::PeerListener;

/// A class of peer traffic. Each lane has its own connection, so that a heartbeat never waits behind a
/// snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Log replication and votes.
    Raft,
    Heartbeat,
    Snapshot,
    /// Leases.
    Quota,
    /// Joining, forwarded proposals, views.
    Control,
    /// A tunnel to another member. Carries no RPCs.
    Relay,
}

impl Lane {
    /// The lanes that carry RPCs.
    pub const ALL: [Self; 5] = [Self::Raft, Self::Heartbeat, Self::Snapshot, Self::Quota, Self::Control];

    /// Maximum RPCs in flight per node on this lane.
    pub(crate) const fn calls_max(self) -> usize {
        match self {
            Self::Raft | Self::Control => 64,
            Self::Heartbeat => 16,
            Self::Snapshot => 4,
            Self::Quota => 256,
            Self::Relay => 1,
        }
    }

    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Raft => 1,
            Self::Heartbeat => 2,
            Self::Snapshot => 3,
            Self::Quota => 4,
            Self::Control => 5,
            Self::Relay => 6,
        }
    }

    pub(crate) fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().chain([Self::Relay]).find(|lane| lane.code() == code)
    }
}

/// The largest request or response payload, in bytes. Larger data (snapshots) is sent in chunks.
pub const PAYLOAD_BYTES_MAX: usize = frame::BODY_BYTES_MAX - 16;

/// Maximum payload bytes in flight per node and lane.
pub(crate) const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;

/// The destination of an RPC.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub name: NodeName,
    /// `host:port`.
    pub address: String,
    /// `None` accepts any Raft ID, but not the certificate of non-voters.
    pub raft_id: Option<RaftId>,
}

impl Target {
    pub(crate) fn is_non_voter(&self) -> bool {
        self.raft_id.is_some_and(RaftId::is_non_voter)
    }

    /// The name that its certificate must carry.
    fn certificate_name(&self) -> NodeName {
        if self.is_non_voter() { NodeName::non_voter_certificate() } else { self.name.clone() }
    }
}

/// This node's current identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub name: NodeName,
    /// `None` until it has bootstrapped or joined a cluster.
    pub cluster: Option<u128>,
    /// `None` until it has bootstrapped or joined a cluster.
    pub raft_id: Option<RaftId>,
    /// The newest protocol version that it supports.
    pub protocol_max: u16,
}

/// Returns this node's identity. Called for every handshake, because joining changes it.
pub type IdentitySource = Arc<dyn Fn() -> Identity + Send + Sync>;

/// The sender of a request. Its name is verified against its certificate, unless it is a non-voter; its Raft
/// ID is as claimed in the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub name: NodeName,
    /// `None` if it had not joined when it connected.
    pub raft_id: Option<RaftId>,
    /// The connection's remote address.
    pub address: std::net::SocketAddr,
    /// The negotiated protocol version.
    pub protocol: u16,
    /// It has the certificate of non-voters, or the Raft ID of one.
    pub is_non_voter: bool,
}

/// A recent full second of the wall clock, so that [`ticks`] coincide with the node's periodic jobs.
fn tick_epoch(world: &World) -> Instant {
    let second = Duration::from_secs(1);
    let next = Instant::now() + world::ticks::until_next(world.clock.wall(), second);
    next.checked_sub(2 * second).unwrap_or(next)
}

/// An interval aligned to `epoch`, so that the timers of all connections fire together and an idle node wakes
/// up rarely.
fn ticks(epoch: Instant, every: Duration) -> Interval {
    let into = epoch.elapsed().as_nanos() % every.as_nanos();
    let mut ticks = interval_at(Instant::now() + every - Duration::from_nanos(into as u64), every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// An error of a [`Serve`] implementation. Its message is sent to the caller.
pub type ServeError = Box<dyn std::error::Error + Send + Sync>;

/// Serves the RPCs of other nodes.
pub trait Serve: Send + Sync + 'static {
    /// Checks that an authenticated caller may use the Raft ID that it claims, and this lane.
    fn authorize(&self, caller: &Caller, lane: Lane) -> Result<(), ServeError>;

    /// Reports that an authenticated caller belongs to `cluster_id`. Also called for rejected connections.
    fn observe_cluster(&self, _caller: &NodeName, _cluster_id: u128) {}

    /// Reports that an authenticated caller was rejected, because its protocol is too old.
    fn observe_old_peer(&self, _caller: &NodeName) {}

    /// Serves one request. `kind` and `payload` are not validated. The future is dropped when the connection
    /// closes.
    fn serve(
        &self,
        from: Caller,
        lane: Lane,
        kind: u16,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, ServeError>>;

    /// The address (`host:port`) of member `to`, if this node relays to it for `caller`.
    fn relay_address(&self, caller: &Caller, to: RaftId) -> Result<String, ServeError> {
        Err(relay::RelayError::Unsupported { from: caller.name.clone(), to: to.0 }.into())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("address {address:?} is not of the form host:port")]
struct InvalidAddress {
    address: String,
}

impl From<InvalidAddress> for CallError {
    fn from(error: InvalidAddress) -> Self {
        Self::Unreachable(error.to_string())
    }
}

/// Splits `host:port`, removing the brackets of an IPv6 address.
fn host_and_port(address: &str) -> Result<(&str, u16), InvalidAddress> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.ok_or_else(|| InvalidAddress { address: address.to_owned() })?;
    Ok((host.trim_start_matches('[').trim_end_matches(']'), port))
}

/// Why an RPC failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The connection failed. The request was not served, or its response was lost.
    #[error("peer unreachable: {0}")]
    Unreachable(String),
    /// The deadline passed. The request may have been served.
    #[error("no response before the deadline")]
    Timeout,
    /// The peer rejected the request, or is not the expected node.
    #[error("rejected by the peer: {0}")]
    Refused(String),
    /// Too many RPCs are in flight on this lane, at either end. The request was not served.
    #[error("too many RPCs in flight on this lane")]
    Overloaded,
}
