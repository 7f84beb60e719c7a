//! The peer RPC client: one connection per target and lane, opened on demand and reopened after a failure.
//!
//! A target is a node's name, address and Raft ID. A node with a new address or ID is a different target, so
//! RPCs to the old and the new one never interfere. Unused links are dropped.
//!
//! An RPC holds a permit and a byte budget on its lane until it completes, which bounds memory. A connection
//! that does not respond to pings for 1.5 s is closed, and its pending RPCs fail.
//!
//! While a member is unreachable, RPCs to it are relayed through another member (`relay`).
//!
//! After a certificate reload, connections are replaced one lane at a time: the new connection opens first,
//! and the old one closes when it has no RPC in flight. If no new connection can be opened, the old one stays
//! in use as long as the peer's certificate is valid (`trust`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};
use world::World;

use super::link_task::{Call, LastSeen, LinkKey, LinkState, LinkTask};
use super::probe::{PeerState, has_own_name, probe};
use super::{CallError, IN_FLIGHT_BYTES_MAX, IdentitySource, Lane, PAYLOAD_BYTES_MAX, Target};
use crate::tls::Tls;

/// A link that is idle for this long is dropped when another one is created.
const UNUSED_MAX: Duration = Duration::from_mins(1);
/// How long an RPC waits for a relayed connection to open. Short, because the relay may be unreachable too,
/// while the target has recovered.
const RELAY_OPEN_TIMEOUT: Duration = Duration::from_millis(250);

/// The RPC client. Cheap to clone; connections close when the last clone is dropped.
#[derive(Clone)]
pub struct Peers(Arc<Inner>);

struct Inner {
    world: World,
    tls: watch::Receiver<Tls>,
    me: IdentitySource,
    runtime: Handle,
    links: Mutex<BTreeMap<LinkKey, Link>>,
    /// Candidates for relaying.
    members: Mutex<Vec<Target>>,
    /// Rotates through the candidates.
    relays_tried: AtomicUsize,
    began: Instant,
}

impl std::fmt::Debug for Peers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Peers")
    }
}

/// One lane to one node.
#[derive(Clone)]
struct Link {
    used: Instant,
    calls: mpsc::Sender<Call>,
    permits: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
    state: Arc<LinkState>,
    last_seen: Arc<LastSeen>,
}

impl Peers {
    /// Connections are opened lazily, run on the current runtime, and use the latest `tls`.
    pub fn new(world: World, tls: watch::Receiver<Tls>, me: IdentitySource) -> Self {
        let runtime = Handle::current();
        let began = super::tick_epoch(&world);
        Self(Arc::new(Inner {
            world,
            tls,
            me,
            runtime,
            links: Mutex::default(),
            members: Mutex::default(),
            relays_tried: AtomicUsize::default(),
            began,
        }))
    }

    /// Sets the other members of the cluster, which can act as relays.
    pub(crate) fn set_members(&self, members: Vec<Target>) {
        *self.0.members.lock() = members;
    }

    /// Sends a request and waits up to `deadline` for the response. Requests on one lane to one node are sent
    /// in the order in which their futures are first polled, and are served concurrently.
    /// While `to` is unreachable, the request is relayed through another member.
    ///
    /// # Errors
    /// [`CallError`]. After [`CallError::Unreachable`] and [`CallError::Timeout`] the request may have been
    /// served.
    pub async fn call(
        &self,
        to: &Target,
        lane: Lane,
        kind: u16,
        payload: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let begun = Instant::now();
        if let Some((link, max_wait)) = self.relayed(to, lane, deadline) {
            let response = link.call(kind, payload.clone(), max_wait).await;
            if matches!(response, Ok(_) | Err(CallError::Refused(_))) {
                return response;
            }
        }
        self.call_directly(to, lane, kind, payload, deadline.saturating_sub(begun.elapsed())).await
    }

    /// The shortest round trip of the handshakes with `to` on any lane. `None` if there was none recently.
    pub(crate) fn round_trip(&self, to: &Target) -> Option<Duration> {
        let links = self.0.links.lock();
        let direct = links.iter().filter(|(key, _)| key.to.address == to.address && key.via.is_none());
        direct.filter_map(|(_, link)| *link.state.round_trip.lock()).min()
    }

    /// Finds out which cluster `to` belongs to, over a new connection.
    pub(crate) async fn probe(&self, to: &Target) -> PeerState {
        let tls = self.0.tls.borrow().clone();
        probe(&self.0.world, &tls, (self.0.me)(), to).await
    }

    /// Whether a node with this node's name runs at `to`.
    pub(crate) async fn has_own_name(&self, to: &Target) -> bool {
        let tls = self.0.tls.borrow().clone();
        has_own_name(&self.0.world, &tls, (self.0.me)(), to).await
    }

    /// Like [`Peers::call`], but never relayed.
    pub(crate) async fn call_directly(
        &self,
        to: &Target,
        lane: Lane,
        kind: u16,
        payload: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let link = self.link(LinkKey { to: to.clone(), lane, via: None });
        link.call(kind, payload, deadline).await
    }

    /// If the direct link to a member is broken: a relayed link, and the timeout to use on it.
    fn relayed(&self, to: &Target, lane: Lane, deadline: Duration) -> Option<(Link, Duration)> {
        // A relay finds its target by Raft ID.
        to.raft_id?;
        let direct = self.link(LinkKey { to: to.clone(), lane, via: None }).state;
        if !direct.is_broken.load(Ordering::Relaxed) {
            return None;
        }
        // Keep reconnecting directly, to notice when the target recovers.
        direct.wanted.notify_one();

        let members = self.0.members.lock().clone();
        let mut untried = Vec::new();
        for via in members.into_iter().filter(|via| via != to) {
            let link = self.link(LinkKey { to: to.clone(), lane, via: Some(via) });
            if link.state.is_open.load(Ordering::Relaxed) {
                return Some((link, deadline));
            }
            if link.state.is_broken.load(Ordering::Relaxed) {
                link.state.wanted.notify_one();
            } else {
                untried.push(link);
            }
        }

        // Round robin, because the first relay may never open.
        let turn = self.0.relays_tried.fetch_add(1, Ordering::Relaxed);
        let link = untried.get(turn % untried.len().max(1))?.clone();
        Some((link, RELAY_OPEN_TIMEOUT.min(deadline)))
    }

    fn link(&self, key: LinkKey) -> Link {
        let now = Instant::now();
        let mut links = self.0.links.lock();
        if let Some(link) = links.get_mut(&key)
            && !link.calls.is_closed()
        {
            link.used = now;
            return link.clone();
        }

        // RPC deadlines are far shorter, so a link dropped here has no RPC in flight.
        links.retain(|_, link| now.duration_since(link.used) < UNUSED_MAX);

        let (calls, queue) = mpsc::channel(key.lane.calls_max());
        let permits = Arc::new(Semaphore::new(key.lane.calls_max()));
        let bytes = Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX));
        let state = Arc::<LinkState>::default();
        // All lanes to a node over the same path share their `last_seen`.
        let other_lane = links.iter().find(|(other, _)| (&other.to, &other.via) == (&key.to, &key.via));
        let last_seen = other_lane.map_or_default(|(_, link)| link.last_seen.clone());
        let link =
            Link { used: now, calls, permits, bytes, state: state.clone(), last_seen: last_seen.clone() };

        let world = self.0.world.clone();
        let tls = self.0.tls.clone();
        let me = self.0.me.clone();
        let task = LinkTask { world, tls, me, key: key.clone(), state, last_seen, began: self.0.began };
        self.0.runtime.spawn(task.run(queue));

        links.insert(key, link.clone());
        link
    }
}

impl Link {
    async fn call(&self, kind: u16, payload: Bytes, deadline: Duration) -> Result<Bytes, CallError> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            let found = payload.len();
            return Err(CallError::Refused(format!(
                "the message has {found} bytes, but may have at most {PAYLOAD_BYTES_MAX}"
            )));
        }

        let overloaded = |_| CallError::Overloaded;
        let _permit = self.permits.clone().try_acquire_owned().map_err(overloaded)?;
        let weight = u32::try_from(payload.len()).expect("at most PAYLOAD_BYTES_MAX");
        let _bytes = self.bytes.clone().try_acquire_many_owned(weight).map_err(overloaded)?;

        let (reply, response) = oneshot::channel();
        let call = Call { kind, payload, reply, _permit, _bytes };
        // The queue has one place per permit, so only abandoned RPCs can fill it.
        self.calls.try_send(call).map_err(|e| match e {
            mpsc::error::TrySendError::Full(_) => CallError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => CallError::Unreachable("this node is stopping".into()),
        })?;

        match timeout(deadline, response).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) => Err(CallError::Unreachable("the connection task exited".into())),
            Err(_) => Err(CallError::Timeout),
        }
    }
}
