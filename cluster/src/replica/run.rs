//! The replica's thread: startup, request handling and shutdown.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use config::ids::NodeName;
use config::node::NodeFile;
use futures_util::future::join_all;
use parking_lot::Mutex;
use state::PROTOCOL_MAX;
use state::PROTOCOL_MIN;
use state::accounts::AccountCommand;
use state::approvals::ApprovalId;
use state::audit::AuditEntry;
use state::cache_purges::CachePurge;
use state::calendar::VoterClocks;
use state::certificates::CertificateChange;
use state::command::ConfigChange;
use state::contracts::ContractChunk;
use state::draws::{DrawReport, ReportPace};
use state::endpoint_sets::EndpointSetsChange;
use state::idempotency::{IdempotencyChange, IdempotencyStatus};
use state::ids::{RaftId, Revision, SessionId};
use state::keyring::KeyringChange;
use state::lease::{LeaseError, LeaseRequest, LeaseResponse, Push};
use state::proposal::ProposeError;
use state::revisions::RevisionNote;
use state::tenants::TenantsChange;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;
use world::fatal::Fatal;
use world::hooks::panic_point;
use world::{BoxFuture, World};

use super::account_rpc::{self, Proposal};
use super::change::{Applied, Change};
use super::service::PeerService;
use super::stopping::{majority_stops, others_staying};
use super::{
    approval_rpc, calendar, change, compaction, leader_watch, lease_rpc, slot, stalled_disk, view_lease,
    views,
};
use crate::blocking::blocking;
use crate::context::lifecycle::LeaveState;
use crate::context::pushes::Pushes;
use crate::context::raft_node::RaftNode;
use crate::context::slot_requests::SlotRequest;
use crate::context::{Context, Published, jwks_refresh};
use crate::credentials::{self, CertificateFileError, CertificateStatus, Secured};
use crate::membership::bootstrap::{BootstrapError, BootstrapOptions};
use crate::membership::identity::IdentityError;
use crate::membership::operations::OperationError;
use crate::membership::{
    create, drive, duplicate, identity, join, non_voters, operations, reverted, split_brain,
};
use crate::peer::message::accounts::CommittedV1;
use crate::peer::message::control::IdentityV1;
use crate::peer::message::kind;
use crate::peer::message::members::{MembersV1, ReportV1};
use crate::peer::{CallError, Identity, IdentitySource, Lane, PeerListener, Peers};
use crate::raft::backend::Redb;
use crate::raft::disk_health::check_writable;
use crate::raft::log::WRITING_LOG;
use crate::raft::offline::STORE;
use crate::raft::snapshot::Content;
use crate::recover;

/// Maximum concurrent requests. More are rejected.
const CONCURRENCY_MAX: usize = 256;
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Short, so that a node that is down does not delay the console or the CLI.
const PEER_QUERY_TIMEOUT: Duration = Duration::from_secs(1);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a member did not respond to an admin API query.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerQueryError {
    #[error("the node has left the cluster")]
    NotMember,
    #[error(transparent)]
    Call(#[from] CallError),
}

/// A request from the [`super::Replica`] method of the corresponding name.
pub(crate) enum Request {
    Bootstrap(BootstrapOptions, oneshot::Sender<Result<Vec<NodeName>, BootstrapError>>),
    Apply {
        /// Canonical JSON.
        json: Arc<str>,
        expected: Option<Revision>,
        note: Option<Arc<RevisionNote>>,
        reply: oneshot::Sender<Result<Applied, ProposeError>>,
    },
    Keyring(KeyringChange, oneshot::Sender<Result<Applied, ProposeError>>),
    Tenants(TenantsChange, oneshot::Sender<Result<Applied, ProposeError>>),
    Contract(Arc<ContractChunk>, oneshot::Sender<Result<Applied, ProposeError>>),
    Certificates(CertificateChange, oneshot::Sender<Result<Applied, ProposeError>>),
    EndpointSets {
        change: EndpointSetsChange,
        wait: bool,
        reply: oneshot::Sender<Result<Applied, ProposeError>>,
    },
    PurgeCache(Arc<CachePurge>, oneshot::Sender<Result<Applied, ProposeError>>),
    Record(AuditEntry, oneshot::Sender<Result<Applied, ProposeError>>),
    Confirm(Revision, oneshot::Sender<Result<Applied, ProposeError>>),
    Idempotency(IdempotencyChange, oneshot::Sender<Result<IdempotencyStatus, ProposeError>>),
    Register(u128, oneshot::Sender<Result<SessionId, LeaseError>>),
    Ask(LeaseRequest, oneshot::Sender<Result<LeaseResponse, LeaseError>>),
    Draws(DrawReport, ReportPace, oneshot::Sender<Result<(), LeaseError>>),
    CancelApproval(SessionId, ApprovalId),
    AccountCommand(AccountCommand, oneshot::Sender<Result<(), LeaseError>>),
    ProposeAccounts(Proposal, oneshot::Sender<Result<CommittedV1, ProposeError>>),
    VoterClocks(oneshot::Sender<Option<VoterClocks>>),
    /// A leave or replace operation.
    Operation(MembersV1, oneshot::Sender<Result<ReportV1, OperationError>>),
    Members(oneshot::Sender<Option<ReportV1>>),
    Digest(oneshot::Sender<Option<(u64, u64)>>),
    /// Without a quorum, the sender is dropped.
    ReadCurrent(oneshot::Sender<Box<Content>>),
    PeerQuery(Bytes, oneshot::Sender<Vec<(String, Result<Bytes, PeerQueryError>)>>),
    LeaderQuery(Bytes, oneshot::Sender<Option<Result<Bytes, PeerQueryError>>>),
    MajorityStops(oneshot::Sender<()>),
    JwksRefresh,
    Stop,
}

impl std::fmt::Debug for Request {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Request")
    }
}

/// The data directory's lock.
pub(crate) type DirectoryLock = Box<dyn Send + Sync>;

/// The channels between the thread and the replica's handle.
pub(crate) struct Channels {
    pub published: Published,
    pub certificate: watch::Sender<CertificateStatus>,
    pub requests: mpsc::Receiver<Request>,
    pub pushes: mpsc::Sender<Push>,
    /// The receiver holds the lock until the thread has exited.
    pub keep_lock: oneshot::Sender<DirectoryLock>,
    pub started: oneshot::Sender<Result<Weak<Context>, Fatal>>,
}

/// The thread's main.
pub(crate) async fn run(world: World, file: Arc<NodeFile>, channels: Channels) {
    let Channels { published, certificate, mut requests, pushes: gateway, keep_lock, started } = channels;
    let pushes = Pushes::default();

    let ready = async {
        let lock = lock_directory(&world, &file, &published)?;
        // The receiver lives as long as the runtime. Without it, the lock is released at once.
        drop(keep_lock.send(lock));
        start(world, file, published, pushes.clone(), certificate).await
    };
    let (context, listener) = match ready.await {
        Ok(all) => all,
        Err(reason) => {
            // The caller may have been cancelled.
            let _ = started.send(Err(reason));
            return;
        }
    };
    if started.send(Ok(Arc::downgrade(&context))).is_err() {
        return;
    }

    tokio::spawn(context.signal.guard("push delivery", pushes.deliver(gateway)));
    tokio::spawn(context.signal.guard("the join task", join::keep_joined(context.clone())));
    serve(&context, &mut requests).await;

    context.is_shutting_down.store(true, Ordering::Release);
    if let Some(raft_node) = context.raft_node() {
        shut_down(&context, &raft_node).await;
    }
    drop(listener);
}

fn lock_directory(world: &World, file: &NodeFile, published: &Published) -> Result<DirectoryLock, Fatal> {
    world.disk.lock(&file.data).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => Fatal::Setup(format!(
            "cannot lock the data directory {}: {error}; check whether another process is using it",
            file.data.display()
        )),
        _ => published.signal.storage("locking the directory", &error),
    })
}

/// What a node reads from its disk before it opens the log.
struct StartupFiles {
    tls: Result<Secured, CertificateFileError>,
    has_unfinished_recovery: bool,
    /// The identity file. `None` if the node belongs to no cluster.
    member: Result<Option<IdentityV1>, IdentityError>,
    /// The data directory was reverted to an earlier copy.
    is_retired: bool,
    /// Another directory that holds the data of a cluster, if this node has none.
    nearby_data: Option<PathBuf>,
}

impl StartupFiles {
    /// Also discards the data of a non-voter. Blocks.
    fn read(
        world: &World,
        file: &NodeFile,
        certificate: watch::Sender<CertificateStatus>,
    ) -> std::io::Result<Self> {
        let tls = credentials::secure(world, file, certificate);
        let staged_identity = Path::new(recover::FOLDER).join(recover::IDENTITY);
        let has_unfinished_recovery = world.disk.read(&staged_identity)?.is_some();

        let member = if file.is_non_voter() {
            identity::discard_non_voter(world)?.map(|()| None)
        } else {
            identity::read(world, file.name.as_str())?
        };
        let nearby_data = match member {
            Ok(None) => identity::find_nearby(world, &file.data),
            _ => None,
        };

        let is_retired = reverted::is_retired(world)?;
        Ok(Self { tls, has_unfinished_recovery, member, is_retired, nearby_data })
    }
}

fn effective_protocol_max(file: &NodeFile) -> Result<u16, Fatal> {
    let protocol_max = file.cluster.protocol_max.unwrap_or(PROTOCOL_MAX);
    if !(PROTOCOL_MIN..=PROTOCOL_MAX).contains(&protocol_max) {
        return Err(Fatal::Setup(format!(
            "cluster.protocol_max is {protocol_max}, but this version supports at least {PROTOCOL_MIN} and \
             at most {PROTOCOL_MAX}"
        )));
    }
    Ok(protocol_max)
}

async fn start(
    world: World,
    file: Arc<NodeFile>,
    published: Published,
    pushes: Pushes,
    certificate: watch::Sender<CertificateStatus>,
) -> Result<(Arc<Context>, PeerListener), Fatal> {
    let signal = published.signal.clone();
    let disk = world.clone();
    let mut write_error = blocking(&world, move || check_writable(&disk)).await.err();
    if let Some(error) = &write_error {
        published.disk_health.suspend(WRITING_LOG, error);
    }

    let disk = world.clone();
    let files = file.clone();
    let stored = blocking(&world, move || StartupFiles::read(&disk, &files, certificate)).await;
    let StartupFiles { tls, has_unfinished_recovery, member, is_retired, nearby_data } =
        stored.map_err(|error| signal.storage("reading the identity file", &error))?;
    if has_unfinished_recovery {
        return Err(Fatal::Setup(format!(
            "a recovery of the data directory {} was interrupted: run `quorumgate cluster recover` again",
            file.data.display()
        )));
    }
    let protocol_max = effective_protocol_max(&file)?;

    let (tls, credentials) = tls.map_err(|error| Fatal::Setup(error.to_string()))?;
    let member = member?;
    // A retired node still names its cluster, so that no peer takes it for empty and no other cluster admits
    // it.
    let cluster = member.as_ref().map(|member| member.cluster_id);
    let member = if is_retired { None } else { member };
    let file = if is_retired { reverted::with_former_peers(&world, file).await } else { file };

    let identity = Arc::new(Mutex::new(Identity {
        name: file.name.clone(),
        cluster,
        raft_id: member.as_ref().map(|member| RaftId(member.raft_id)),
        protocol_max,
    }));
    let present = identity.clone();
    let me: IdentitySource = Arc::new(move || present.lock().clone());
    let peers = Peers::new(world.clone(), tls.clone(), me.clone());

    let listen = file.cluster.listen;
    let context = Context::new(world.clone(), file, peers, identity, published, pushes, start_tasks);
    context.lifecycle.was_reverted.store(is_retired, Ordering::Relaxed);
    if let Some(dir) = nearby_data {
        tracing::warn!("{}", BootstrapError::NearbyData { dir: dir.clone() });
        *context.lifecycle.nearby_data.lock() = Some(dir);
    }
    if let Some(member) = &member {
        if write_error.is_none() {
            write_error = make_log_durable(&context).await?;
        }
        context.start_raft_node(member).await?;
    }

    // Only the stored configuration shows whether this node may serve on a full disk.
    if let Some(error) = write_error {
        if !context
            .raft_node()
            .is_some_and(|raft_node| !raft_node.needs_switch() && has_quorum_loss(&raft_node))
        {
            return Err(signal.storage("checking for free space", &error));
        }
        context.disk_health.log_state();
    }

    duplicate::check_at_start(&context).await?;
    let service = Arc::new(PeerService(Arc::downgrade(&context)));
    let listener = PeerListener::open(&world, listen, tls, me, service, &signal)
        .map_err(|error| Fatal::listen("cluster.listen", listen, &error))?;
    recover::peers::check_at_start(&context).await?;

    if let Some(credentials) = credentials {
        tokio::spawn(signal.guard("the certificate watcher", credentials.watch(context.lifecycle.clone())));
    }
    Ok((context, listener))
}

/// Saves what a failed sync of an earlier process has left in the page cache. If the disk is too full for that,
/// suspends Raft and returns the write's error.
async fn make_log_durable(context: &Context) -> Result<Option<std::io::Error>, Fatal> {
    let disk = context.world.clone();
    match blocking(&context.world, move || Redb::make_durable(&disk, Path::new(STORE))).await {
        Ok(()) => Ok(None),
        Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
            context.disk_health.suspend(WRITING_LOG, &error);
            Ok(Some(error))
        }
        Err(error) => Err(context.signal.storage("opening the log", &error)),
    }
}

fn has_quorum_loss(raft_node: &RaftNode) -> bool {
    let replicated = raft_node.shared.replicated.lock();
    replicated.state.configuration().is_some_and(|configuration| configuration.outage_policy().has_setting)
}

/// Spawns a member's background tasks.
fn start_tasks(
    context: &Arc<Context>,
    raft_node: &Arc<RaftNode>,
    slot_requests: mpsc::Receiver<SlotRequest>,
) {
    let spawn = |what, task: BoxFuture<'static, ()>| drop(tokio::spawn(context.signal.guard(what, task)));
    let operations = drive::run(context.clone(), raft_node.clone());
    spawn("the membership driver", Box::pin(operations));
    spawn(
        "the removal of non-voters",
        Box::pin(non_voters::remove_silent(context.clone(), raft_node.clone())),
    );
    spawn("the leader slot", Box::pin(slot::run(context.clone(), raft_node.clone(), slot_requests)));
    spawn("split-brain detection", Box::pin(split_brain::run(context.clone(), raft_node.clone())));
    spawn("the view publisher", Box::pin(views::run(context.clone(), raft_node.clone())));
    spawn("leader failure detection", Box::pin(leader_watch::run(context.clone(), raft_node.clone())));
    spawn("stalled disk detection", Box::pin(stalled_disk::run(context.clone(), raft_node.clone())));
    spawn("the measurement of pauses", Box::pin(raft_node.pauses.clone().measure()));
    spawn(
        "log compaction",
        Box::pin(compaction::run(raft_node.clone(), context.file.snapshot_after_entries)),
    );
    spawn("view lease renewal", Box::pin(view_lease::run(context.clone(), raft_node.clone())));
}

async fn serve(context: &Arc<Context>, requests: &mut mpsc::Receiver<Request>) {
    let permits = Arc::new(Semaphore::new(CONCURRENCY_MAX));
    while let Some(request) = requests.recv().await {
        panic_point("replica");
        if let Request::Stop = request {
            return;
        }
        let Ok(permit) = permits.clone().try_acquire_owned() else {
            refuse(request);
            continue;
        };
        let context = context.clone();
        tokio::spawn(async move {
            work(&context, request).await;
            drop(permit);
        });
    }
}

/// Serves one request. The caller may have stopped waiting.
async fn work(context: &Arc<Context>, request: Request) {
    match request {
        Request::Bootstrap(options, reply) => {
            let created = create::create_cluster(context, options).await;
            // The caller's next request must find the new cluster in the view.
            if created.is_ok()
                && let Some(raft_node) = context.raft_node()
            {
                views::publish(context, &raft_node, false);
            }
            drop(reply.send(created));
        }
        Request::Apply { json, expected, note, reply } => {
            let change = ConfigChange { json, expected, request_id: context.random(), note };
            drop(reply.send(change::propose(context, Change::Document(change)).await));
        }
        Request::Confirm(since, reply) => {
            drop(reply.send(change::propose(context, Change::Confirm(since)).await));
        }
        Request::Certificates(change, reply) => {
            drop(reply.send(change::propose(context, Change::Certificates(change)).await));
        }
        Request::EndpointSets { change, wait, reply } => {
            drop(reply.send(change::propose(context, Change::EndpointSets { change, wait }).await));
        }
        Request::PurgeCache(purge, reply) => {
            drop(reply.send(change::propose(context, Change::PurgeCache(purge)).await));
        }
        Request::Contract(chunk, reply) => {
            drop(reply.send(change::propose(context, Change::Contract(chunk)).await));
        }
        Request::Record(act, reply) => {
            drop(reply.send(change::propose(context, Change::Record(act)).await));
        }
        Request::Keyring(change, reply) => {
            drop(reply.send(change::propose(context, Change::Keyring(change)).await));
        }
        Request::Tenants(change, reply) => {
            drop(reply.send(change::propose(context, Change::Tenants(change)).await));
        }
        Request::Idempotency(change, reply) => {
            drop(reply.send(change::change_idempotency(context, change).await))
        }
        Request::Register(nonce, reply) => drop(reply.send(lease_rpc::register(context, nonce).await)),
        Request::Ask(batch, reply) => {
            reply_unless_closed(reply, lease_rpc::request_leases(context, batch)).await
        }
        Request::Draws(report, pace, reply) => {
            reply_unless_closed(reply, lease_rpc::report_draws(context, report, pace)).await;
        }
        Request::CancelApproval(session, id) => approval_rpc::cancel(context, session, id).await,
        Request::AccountCommand(command, reply) => {
            let sent = async { account_rpc::send(context, Proposal::Command(command)).await.map(drop) };
            reply_unless_closed(reply, sent).await;
        }
        Request::ProposeAccounts(proposal, reply) => {
            drop(reply.send(account_rpc::propose(context, proposal).await));
        }
        Request::VoterClocks(reply) => drop(reply.send(calendar::clocks(context).await)),
        Request::Operation(order, reply) => drop(reply.send(operations::start(context, order).await)),
        Request::Members(reply) => drop(reply.send(operations::report(context).await)),
        Request::PeerQuery(query, reply) => drop(reply.send(query_peers(context, query).await)),
        Request::LeaderQuery(query, reply) => drop(reply.send(query_leader(context, query).await)),
        Request::Digest(reply) => {
            let digest = context.raft_node().map(|raft_node| {
                let replicated = raft_node.shared.replicated.lock();
                (replicated.applied_index(), replicated.state.digest())
            });
            let _ = reply.send(digest);
        }
        Request::ReadCurrent(reply) => {
            if let Some(content) = view_lease::read_current(context).await {
                drop(reply.send(Box::new(content)));
            }
        }
        Request::MajorityStops(mut reply) => {
            let Some(raft_node) = context.raft_node() else { return };
            tokio::select! {
                biased;
                () = reply.closed() => return,
                () = majority_stops(context, &raft_node) => {}
            }
            let _ = reply.send(());
        }
        Request::JwksRefresh => request_jwks_refresh(context).await,
        Request::Stop => {}
    }
}

/// Abandons `call` as soon as the caller stops waiting.
async fn reply_unless_closed<T>(mut reply: oneshot::Sender<T>, call: impl Future<Output = T>) {
    let result = tokio::select! {
        biased;
        () = reply.closed() => return,
        result = call => result,
    };
    drop(reply.send(result));
}

/// The leader refreshes JWKS for all nodes. A lost message is harmless: the next token with an unknown key
/// sends another.
async fn request_jwks_refresh(context: &Context) {
    let Some(raft_node) = context.raft_node() else { return };
    if raft_node.is_leader() {
        context.jwks_refresh.requested.notify_one();
    } else if let Some(leader) = raft_node.leader() {
        let call = context.peers.call(
            &leader,
            Lane::Control,
            kind::JWKS_REFRESH,
            Bytes::new(),
            jwks_refresh::CALL_TIMEOUT,
        );
        if let Ok(response) = call.await {
            context.jwks_refresh.adopt(&response);
        }
    }
}

fn refuse(request: Request) {
    match request {
        Request::Bootstrap(_, reply) => drop(reply.send(Err(BootstrapError::Unavailable))),
        Request::Apply { reply, .. }
        | Request::Keyring(_, reply)
        | Request::Confirm(_, reply)
        | Request::Contract(_, reply)
        | Request::Certificates(_, reply)
        | Request::EndpointSets { reply, .. }
        | Request::PurgeCache(_, reply)
        | Request::Record(_, reply)
        | Request::Tenants(_, reply) => {
            drop(reply.send(Err(ProposeError::NoLeader)));
        }
        Request::Idempotency(_, reply) => drop(reply.send(Err(ProposeError::NoLeader))),
        Request::Register(_, reply) => drop(reply.send(Err(LeaseError::Overloaded))),
        Request::Ask(_, reply) => drop(reply.send(Err(LeaseError::Overloaded))),
        Request::Draws(.., reply) | Request::AccountCommand(_, reply) => {
            drop(reply.send(Err(LeaseError::Overloaded)))
        }
        Request::ProposeAccounts(_, reply) => drop(reply.send(Err(ProposeError::NoLeader))),
        Request::VoterClocks(reply) => drop(reply),
        Request::Operation(_, reply) => drop(reply.send(Err(OperationError::NoLeader))),
        Request::Members(reply) => drop(reply),
        Request::Digest(reply) => drop(reply),
        Request::ReadCurrent(reply) => drop(reply),
        Request::PeerQuery(_, reply) => drop(reply),
        Request::LeaderQuery(_, reply) => drop(reply),
        Request::MajorityStops(reply) => drop(reply),
        Request::CancelApproval(..) | Request::JwksRefresh | Request::Stop => {}
    }
}

async fn query_leader(context: &Context, query: Bytes) -> Option<Result<Bytes, PeerQueryError>> {
    let leader = context.raft_node().filter(|raft_node| !raft_node.is_leader())?.leader()?;
    let response = context.peers.call(&leader, Lane::Control, kind::PEER_QUERY, query, PEER_QUERY_TIMEOUT);
    Some(response.await.map_err(PeerQueryError::Call))
}

/// Queries the admin APIs of all other members concurrently.
async fn query_peers(context: &Context, query: Bytes) -> Vec<(String, Result<Bytes, PeerQueryError>)> {
    let Some(raft_node) = context.raft_node() else { return Vec::new() };
    let others = raft_node.members().into_iter().filter(|(id, _)| *id != raft_node.raft_id.0);
    let calls = others.map(|(id, name)| {
        let target = raft_node.member(id);
        let query = query.clone();
        async move {
            let Some(target) = target else { return (name, Err(PeerQueryError::NotMember)) };
            let call =
                context.peers.call(&target, Lane::Control, kind::PEER_QUERY, query, PEER_QUERY_TIMEOUT);
            let response = call.await.map_err(PeerQueryError::Call);
            (name, response)
        }
    });
    join_all(calls).await
}

/// Transfers leadership, or leaves the cluster as a non-voter, then stops the Raft core.
async fn shut_down(context: &Context, raft_node: &RaftNode) {
    if raft_node.raft_id.is_non_voter() && context.lifecycle.leave_state() != LeaveState::Removed {
        non_voters::leave(context, raft_node).await;
    }
    if raft_node.is_leader() && !raft_node.other_voters().is_empty() {
        hand_over(context, raft_node).await;
    }
    match timeout(SHUTDOWN_TIMEOUT, raft_node.raft.shutdown()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%error, "the Raft core stopped with an error"),
        Err(_) => tracing::warn!(within = ?SHUTDOWN_TIMEOUT, "the Raft core did not stop in time"),
    }
}

/// Transfers leadership to a voter that keeps running, if there is one.
async fn hand_over(context: &Context, raft_node: &RaftNode) {
    let others = others_staying(context, raft_node).await.into_iter();
    let candidates: BTreeSet<u64> =
        others.filter(|(_, stays)| *stays != Some(false)).map(|(id, _)| id).collect();
    if candidates.is_empty() {
        return tracing::info!("no other voter keeps running; skipping leadership transfer");
    }
    let taken = tokio::select! {
        biased;
        taken = raft_node.transfer_leadership(TRANSFER_TIMEOUT, &candidates) => taken,
        () = majority_stops(context, raft_node) => false,
    };
    if !taken {
        tracing::warn!("no other node took over leadership");
    }
}
