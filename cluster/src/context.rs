//! State shared by the tasks of a replica. It depends on none of them; `replica` starts them.
//!
//! ```text
//! raft_node       the Raft core, its log and the replicated state
//! slot_requests   requests to the leader slot
//! quorum          quorum status and the view lease
//! contact         whether probes reach a leader
//! serving         the configuration revision that this node's gateway serves
//! lifecycle       joining, leaving, stopping
//! introductions   cached checks of callers that are not in the membership yet
//! foreign_nodes   nodes of another cluster
//! pending_switch  what a node with the data of an old version waits for
//! jwks_refresh    requests for a JWKS refresh, and their outcome
//! silence         which silent non-voters the leader removes
//! pushes          queue of the leader's pushes to the gateway
//! ```

pub(crate) mod contact;
pub(crate) mod foreign_nodes;
pub(crate) mod introductions;
pub(crate) mod jwks_refresh;
pub(crate) mod lifecycle;
pub(crate) mod pending_switch;
pub(crate) mod pushes;
pub(crate) mod quorum;
pub(crate) mod raft_node;
pub(crate) mod serving;
pub(crate) mod silence;
pub(crate) mod slot_requests;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use config::node::NodeFile;
use parking_lot::Mutex;
use state::accounts::Accounts;
use state::codec;
use state::ids::RaftId;
use state::lease::Push;
use state::replica::LedgerReplica;
use state::view::View;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use world::World;
use world::fatal::{Fatal, FatalSignal};
use world::hooks::panic_point;

use self::lifecycle::Lifecycle;
use self::pushes::Pushes;
use self::quorum::{Quorum, ViewLease};
use self::raft_node::{RaftNode, Role};
use self::serving::ServingState;
use self::slot_requests::{SLOT_QUEUE_MAX, SlotRequest};
use crate::blocking::blocking;
use crate::pauses::Pauses;
use crate::peer::message::control::IdentityV1;
use crate::peer::message::kind;
use crate::peer::message::quota::PushV1;
use crate::peer::{Identity, Lane, Peers, Target};
use crate::raft::backend::Redb;
use crate::raft::check::TERM_MAX;
use crate::raft::disk_health::DiskHealth;
use crate::raft::log::{Log, WriteStats};
use crate::raft::machine::{Machine, Raft, check_protocol};
use crate::raft::network::{Addresses, LocalNode, Network, target};
use crate::raft::offline::STORE;
use crate::raft::serve::Service;
use crate::raft::store::Store;
use crate::raft::transfers::Transfers;
use crate::raft::types::{PeerNode, RaftFatal, TypeConfig, WatchReceiver};

const PUSH_TIMEOUT: Duration = Duration::from_secs(1);
const PUSHES_IN_FLIGHT_MAX: usize = 64;

/// Starts a member's background tasks. The receiver is for the leader slot.
pub(crate) type StartTasks = fn(&Arc<Context>, &Arc<RaftNode>, mpsc::Receiver<SlotRequest>);

/// State that the tasks write and the replica's handle reads from other threads.
pub(crate) struct Published {
    pub view: watch::Sender<Arc<View>>,
    pub accounts: watch::Sender<Arc<Accounts>>,
    pub ledger: watch::Sender<Arc<LedgerReplica>>,
    pub view_lease: Arc<ViewLease>,
    pub lifecycle: Arc<Lifecycle>,
    pub serving: Arc<ServingState>,
    pub jwks_refresh: Arc<jwks_refresh::JwksRefreshState>,
    pub keyring_at: Arc<AtomicU64>,
    pub cache_purged_at: Arc<AtomicU64>,
    pub log_writes: Arc<Mutex<WriteStats>>,
    pub disk_health: Arc<DiskHealth>,
    pub peer_queries: mpsc::Sender<PeerQuery>,
    pub signal: FatalSignal,
}

/// A query from another node's admin API. The payloads are opaque to this crate.
#[derive(Debug)]
pub struct PeerQuery {
    pub payload: Bytes,
    pub is_from_non_voter: bool,
    pub reply: oneshot::Sender<Bytes>,
}

pub(crate) struct Context {
    pub world: World,
    pub file: Arc<NodeFile>,
    pub peers: Peers,
    pub view: watch::Sender<Arc<View>>,
    pub accounts: watch::Sender<Arc<Accounts>>,
    pub ledger: watch::Sender<Arc<LedgerReplica>>,
    /// Expiry of the replica's view. The gateway's own lease is in `serving`.
    pub view_lease: Arc<ViewLease>,
    pub lifecycle: Arc<Lifecycle>,
    pub serving: Arc<ServingState>,
    pub jwks_refresh: Arc<jwks_refresh::JwksRefreshState>,
    /// Log index of the last keyring change in the view.
    pub keyring_at: Arc<AtomicU64>,
    /// Log index of the last cache purge.
    pub cache_purged_at: Arc<AtomicU64>,
    /// Queries for this node's admin API.
    pub peer_queries: mpsc::Sender<PeerQuery>,
    pub signal: FatalSignal,
    pub pushes: Pushes,
    /// Held while this node bootstraps, joins or is removed.
    pub membership: tokio::sync::Mutex<()>,
    /// Set before a deliberate shutdown of the Raft core.
    pub is_shutting_down: AtomicBool,
    pub log_writes: Arc<Mutex<WriteStats>>,
    pub disk_health: Arc<DiskHealth>,
    identity: Arc<Mutex<Identity>>,
    raft_node: Mutex<Option<Arc<RaftNode>>>,
    start_tasks: StartTasks,
    pushing: Arc<Semaphore>,
}

impl Context {
    pub fn new(
        world: World,
        file: Arc<NodeFile>,
        peers: Peers,
        identity: Arc<Mutex<Identity>>,
        published: Published,
        pushes: Pushes,
        start_tasks: StartTasks,
    ) -> Arc<Self> {
        let Published {
            view,
            accounts,
            ledger,
            view_lease,
            lifecycle,
            serving,
            jwks_refresh,
            keyring_at,
            cache_purged_at,
            log_writes,
            disk_health,
            peer_queries,
            signal,
        } = published;

        Arc::new(Self {
            world,
            file,
            peers,
            view,
            accounts,
            ledger,
            view_lease,
            lifecycle,
            serving,
            jwks_refresh,
            keyring_at,
            cache_purged_at,
            log_writes,
            disk_health,
            peer_queries,
            signal,
            pushes,
            membership: tokio::sync::Mutex::default(),
            is_shutting_down: AtomicBool::new(false),
            identity,
            raft_node: Mutex::default(),
            start_tasks,
            pushing: Arc::new(Semaphore::new(PUSHES_IN_FLIGHT_MAX)),
        })
    }

    /// `None` while this node belongs to no cluster.
    pub fn raft_node(&self) -> Option<Arc<RaftNode>> {
        self.raft_node.lock().clone()
    }

    /// This node's membership entry.
    pub fn myself(&self) -> PeerNode {
        PeerNode { name: self.file.name.as_str().to_owned(), address: self.file.cluster.advertise.clone() }
    }

    pub fn random(&self) -> u128 {
        let mut bytes = [0; 16];
        self.world.rng.fill(&mut bytes);
        u128::from_le_bytes(bytes)
    }

    pub fn quorum(&self) -> Quorum {
        Quorum::of(self.view_lease.end(), self.world.clock.boot())
    }

    /// The newest protocol version that this node supports.
    pub fn protocol_max(&self) -> u16 {
        self.identity.lock().protocol_max
    }

    /// The newest protocol version to which this node, as the leader, may upgrade the cluster.
    pub fn protocol_target(&self) -> u16 {
        let now = self.world.clock.boot();
        let cap = self.lifecycle.protocol_cap.lock().filter(|(_, until)| now < *until);
        cap.map_or(u16::MAX, |(protocol, _)| protocol).min(self.protocol_max())
    }

    /// Loads the log, vote and snapshot, then starts the Raft core and the member's tasks.
    ///
    /// # Errors
    /// The disk failed, a record is corrupt, or the log is missing. The log is always created before the
    /// identity file.
    pub async fn start_raft_node(self: &Arc<Self>, identity: &IdentityV1) -> Result<Arc<RaftNode>, Fatal> {
        let log = self.open_log().await?;

        let protocol_max = self.protocol_max();
        let (machine, shared) = Machine::open(&self.world, log.clone(), self.signal.clone(), protocol_max)
            .await
            .map_err(|error| self.signal.storage("reading the snapshot", &error))?;
        check_protocol(shared.replicated.lock().state.protocol(), protocol_max)?;

        let addresses = Addresses::default();
        let transfers = Transfers::default();
        let pauses = Pauses::default();
        let me = LocalNode {
            pauses: pauses.clone(),
            raft_id: RaftId(identity.raft_id),
            name: identity.name.clone(),
            shared: Some(shared.clone()),
            log: Some(log.clone()),
            refusals: self.lifecycle.refusals.clone(),
            snapshot_after_entries: self.file.snapshot_after_entries,
        };
        let network =
            Network::new(me, self.peers.clone(), addresses.clone(), transfers.clone(), self.world.clone());

        let settings = crate::raft::config(self.file.cluster.election_timeout);
        let raft = Raft::new(identity.raft_id, settings, network, log.clone(), machine)
            .await
            .map_err(|error| error.into_fatal().expect("the settings are valid"))
            .map_err(|error| self.signal.raised().unwrap_or_else(|| self.core_failure(&error)))?;

        let (role, roles) = watch::channel(Role::default());
        let (slot_requests, slot_receiver) = mpsc::channel(SLOT_QUEUE_MAX);
        let raft_node = Arc::new(RaftNode {
            raft_id: RaftId(identity.raft_id),
            cluster_id: identity.cluster_id,
            service: Service::new(raft.clone(), log.clone(), self.world.clone(), self.signal.clone()),
            raft,
            log,
            shared,
            role: roles,
            slot_requests,
            served: Mutex::default(),
            served_changed: tokio::sync::Notify::new(),
            progress: Mutex::default(),
            abandoned_operation: Mutex::default(),
            silence: Mutex::default(),
            transfers,
            pauses,
            probe_heartbeat_at: Mutex::default(),
            received_appends: watch::Sender::default(),
            lost_leader: Mutex::default(),
            candidacy: Mutex::default(),
            is_reached: AtomicBool::new(false),
            contested_at: Mutex::default(),
            introductions: Mutex::default(),
            introducing: tokio::sync::Mutex::default(),
        });

        {
            let mut me = self.identity.lock();
            me.cluster = Some(identity.cluster_id);
            me.raft_id = Some(raft_node.raft_id);
        }
        *self.raft_node.lock() = Some(raft_node.clone());

        let watched = watch_role(self.clone(), raft_node.clone(), role, addresses);
        tokio::spawn(self.signal.guard("the Raft role watcher", watched));
        (self.start_tasks)(self, &raft_node, slot_receiver);
        Ok(raft_node)
    }

    /// Opens the existing log, which this process has created or made durable, and checks that its term still
    /// allows an election.
    async fn open_log(&self) -> Result<Log, Fatal> {
        let failed = |what| move |error: std::io::Error| self.signal.storage(what, &error);

        let world = self.world.clone();
        let is_suspended = self.disk_health.is_suspended();
        let opened = blocking(&self.world, move || {
            let path = Path::new(STORE);
            if is_suspended {
                return Store::in_memory(&world, path);
            }
            Ok(Store::new(&world, path, Redb::open_durable(&world, path)?))
        })
        .await;
        let backend = Arc::new(opened.map_err(failed("opening the log"))?);

        let log = Log::open(
            &self.world,
            backend,
            self.signal.clone(),
            self.log_writes.clone(),
            self.disk_health.clone(),
        )
        .await
        .map_err(failed("reading the log"))?;

        if log.term() > TERM_MAX {
            return Err(Fatal::Setup(format!(
                "the data directory {} holds Raft term {}, above the maximum of {TERM_MAX}, so no election \
                 is possible. If a majority of the other nodes is running, start this node with an empty \
                 data directory. Otherwise, run `quorumgate cluster recover`",
                self.file.data.display(),
                log.term()
            )));
        }
        Ok(log)
    }

    /// The fatal error for a Raft core that stopped or failed to start.
    fn core_failure(&self, reason: &RaftFatal<TypeConfig>) -> Fatal {
        match reason {
            RaftFatal::StorageError(error) => {
                self.signal.storage("running Raft", &std::io::Error::other(error.clone()))
            }
            RaftFatal::Panicked | RaftFatal::Stopped => {
                Fatal::Internal(format!("the Raft core stopped: {reason}"))
            }
        }
    }

    /// Sends a push to a member, or drops it if too many are in flight.
    pub fn push(&self, raft_node: &RaftNode, to: RaftId, push: &Push) {
        if to == raft_node.raft_id {
            return self.pushes.push(push.clone());
        }
        let Some(target) = raft_node.member(to.0) else { return };
        let Ok(permit) = self.pushing.clone().try_acquire_owned() else { return };
        let payload = Bytes::from(codec::encode(&PushV1::from(push)));
        let peers = self.peers.clone();
        tokio::spawn(async move {
            // A lost push is harmless, because leases expire.
            let _ = peers.call(&target, Lane::Quota, kind::PUSH, payload, PUSH_TIMEOUT).await;
            drop(permit);
        });
    }
}

/// Publishes this node's Raft role, and raises a fatal error if the Raft core stops.
async fn watch_role(
    context: Arc<Context>,
    raft_node: Arc<RaftNode>,
    role: watch::Sender<Role>,
    addresses: Addresses,
) {
    let mut server_metrics = raft_node.raft.server_metrics();
    let all_metrics = raft_node.raft.metrics();

    loop {
        panic_point("roles");

        let next = {
            let metrics = server_metrics.borrow_watched();
            let term = metrics.vote.leader_id.term;
            let leading = (metrics.state.is_leader() && metrics.vote.committed).then_some(term);
            let published = role.borrow();
            Role {
                leading,
                since: if published.leading == leading {
                    published.since
                } else {
                    context.world.clock.boot()
                },
                leader: metrics.current_leader,
                term,
                membership: metrics.membership_config.clone(),
            }
        };

        role.send_if_modified(|published| {
            if *published == next {
                return false;
            }

            log_new_leader(raft_node.raft_id, published, &next);
            addresses.update(&next.membership);
            context.peers.set_members(relays(raft_node.raft_id, &next));
            *published = next;
            true
        });

        let stop_reason = all_metrics.borrow_watched().running_state.clone().err();
        if let Some(reason) = stop_reason {
            // Lets pending callers fail at once.
            role.send_modify(|role| {
                role.leading = None;
                role.leader = None;
            });
            if !context.is_shutting_down.load(Ordering::Acquire) {
                context.signal.raise(context.core_failure(&reason));
            }
            return;
        }

        // These change too when the core stops, whereas `all_metrics` changes several times per entry.
        if server_metrics.changed().await.is_err() {
            break;
        }
    }

    // The last metrics may hold the cause.
    let stop_reason = all_metrics.borrow_watched().running_state.clone().err();
    if !context.is_shutting_down.load(Ordering::Acquire) {
        context.signal.raise(context.core_failure(&stop_reason.unwrap_or(RaftFatal::Panicked)));
    }
}

fn log_new_leader(me: RaftId, previous: &Role, next: &Role) {
    let Some(leader) = next.leader else { return };
    if previous.leader == Some(leader) || leader == me.0 {
        return;
    }

    let node = next.membership.membership().get_node(&leader).map(|node| node.name.as_str());
    tracing::info!(node, term = next.term, "following a new leader");
}

/// The members that may relay this node's RPCs: all others except non-voters.
fn relays(me: RaftId, role: &Role) -> Vec<Target> {
    let others = role.membership.membership().nodes().filter(|(id, _)| **id != me.0);
    others.filter_map(|(id, node)| target(*id, node)).filter(|member| !member.is_non_voter()).collect()
}
