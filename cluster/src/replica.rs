//! The replica: this node's Raft member and its tasks, on a dedicated thread. [`Replica`] is the handle.
//!
//! ```text
//! run               the thread's main; starts the tasks
//! slot              the leader's stamped entries, one at a time
//! clock_handover    a restarted leader continues the cluster time of another voter
//! protocol_switch   converts the data of an old version, and raises the protocol
//! lease_rpc         lease RPCs to the leader
//! change            proposes a change, awaits activation
//! views             publishes the view
//! view_lease        bounds the staleness of the view
//! service           serves peer RPCs
//! rpc_error         errors of peer RPCs
//! stopping          which voters keep running at shutdown
//! leader_watch      fast leader failure detection
//! compaction        bounds the log in bytes
//! calendar          the voters' wall clocks
//! accounts          the handle's methods for accounts
//! account_rpc       account commands to the leader
//! non_voter_access  the RPCs that a non-voter may send
//! tenant_update     a partial update of a tenant, as the previous release forwards it
//! view_age          the age of the view across restarts
//! stalled_disk      notices a disk that hangs
//! ```

mod account_rpc;
mod accounts;
mod approval_rpc;
mod calendar;
mod change;
mod clock_handover;
mod compaction;
mod leader_watch;
mod lease_rpc;
mod non_voter_access;
mod protocol_switch;
mod read_index;
mod rpc_error;
mod run;
mod service;
mod slot;
mod stalled_disk;
mod stopping;
mod tenant_update;
mod view_age;
mod view_lease;
mod views;

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use config::gateway::GatewayConfiguration;
use config::ids::{IssuerName, NodeName};
use config::node::NodeFile;
use parking_lot::Mutex;
use state::accounts::Accounts;
use state::approvals::{ApprovalId, ApprovalReply, ApprovalRequest};
use state::audit::AuditEntry;
use state::cache_purges::CachePurge;
use state::certificates::CertificateChange;
use state::contracts::ContractChunk;
use state::draws::{DrawReport, ReportPace};
use state::endpoint_sets::EndpointSetsChange;
use state::idempotency::{IdempotencyChange, IdempotencyStatus};
use state::ids::{Revision, SessionId};
use state::keyring::KeyringChange;
use state::lease::{LeaseError, LeaseRequest, LeaseResponse, Push};
use state::outage::Outage;
use state::proposal::ProposeError;
use state::replica::LedgerReplica;
use state::revisions::RevisionNote;
use state::stored_json;
use state::tenants::TenantsChange;
use state::view::{Serving, View};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;
use world::fatal::{Fatal, FatalSignal};
use world::{BootNs, BoxFuture, MonoNs, World};

pub use self::accounts::AdjustResponse;
pub use self::change::Applied;
pub use self::run::PeerQueryError;
use self::run::{Channels, DirectoryLock, Request};
use crate::backup::{self, BackupError};
pub use crate::context::PeerQuery;
pub use crate::context::foreign_nodes::ForeignNode;
use crate::context::jwks_refresh::JwksRefreshState;
pub use crate::context::lifecycle::LeaveState;
use crate::context::lifecycle::Lifecycle;
pub use crate::context::pending_switch::PendingSwitch;
pub use crate::context::quorum::Quorum;
use crate::context::quorum::ViewLease;
use crate::context::serving::ServingState;
use crate::context::{Context, Published};
use crate::credentials::CertificateStatus;
pub use crate::membership::bootstrap::{BootstrapError, BootstrapOptions};
pub use crate::membership::operations::OperationError;
use crate::peer::message::members::MembersV1;
pub use crate::peer::message::members::{EndedV1 as Ended, ProgressV1 as Progress, ReportV1 as Report};
pub use crate::raft::disk_health::DiskFault;
use crate::raft::disk_health::DiskHealth;
use crate::raft::log::WriteStats;
use crate::raft::snapshot::Content;
use crate::refusals::Reason;

/// Capacity of the request queue to the replica's thread.
const REQUESTS_MAX: usize = 1024;
const PUSHES_MAX: usize = 256;
const PEER_QUERIES_MAX: usize = 16;
/// Includes the first election.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);
/// Covers all attempts, including the completion of the last one.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);
const DIGEST_TIMEOUT: Duration = Duration::from_secs(5);
const OPERATION_TIMEOUT: Duration = Duration::from_secs(10);
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// Handle to this node's replica. Cheap to clone; usable from every thread.
#[derive(Clone, Debug)]
pub struct Replica {
    view: watch::Receiver<Arc<View>>,
    accounts: watch::Receiver<Arc<Accounts>>,
    ledger: watch::Receiver<Arc<LedgerReplica>>,
    view_lease: Arc<ViewLease>,
    certificate: watch::Receiver<CertificateStatus>,
    requests: mpsc::Sender<Request>,
    /// For approvals, which are too frequent for `requests`: each of those gets a task.
    context: Weak<Context>,
    lifecycle: Arc<Lifecycle>,
    serving: Arc<ServingState>,
    jwks_refresh: Arc<JwksRefreshState>,
    keyring_at: Arc<AtomicU64>,
    cache_purged_at: Arc<AtomicU64>,
    log_writes: Arc<Mutex<WriteStats>>,
    disk_health: Arc<DiskHealth>,
    /// One permit: a backup keeps an old version of the state in memory.
    backups: Arc<Semaphore>,
    /// True once the thread has exited and no longer uses the disk.
    over: watch::Receiver<bool>,
    is_non_voter: bool,
}

/// The result of [`Replica::start`].
#[derive(Debug)]
pub struct Started {
    pub replica: Replica,
    /// Unsolicited messages from the leader. Bounded; the oldest are dropped.
    pub pushes: mpsc::Receiver<Push>,
    /// Queries from other nodes' admin APIs.
    pub peer_queries: mpsc::Receiver<PeerQuery>,
    /// Set when the replica cannot continue (disk failure, panic). The process must then exit.
    pub fatal: watch::Receiver<Option<Fatal>>,
}

impl Replica {
    /// Starts the replica: locks the data directory, loads log, vote and snapshot, and listens for peers. A
    /// node without a cluster keeps sending join requests to its configured peers. Never creates a cluster.
    pub fn start(world: World, file: Arc<NodeFile>) -> BoxFuture<'static, Result<Started, Fatal>> {
        Box::pin(Self::start_thread(world, file))
    }

    async fn start_thread(world: World, file: Arc<NodeFile>) -> Result<Started, Fatal> {
        let (view, views) = watch::channel(Arc::new(View::default()));
        let (published_ledger, ledger) = watch::channel(Arc::default());
        let (published_accounts, accounts) = watch::channel(Arc::default());
        let (certificate, certificates) = watch::channel(CertificateStatus::default());
        let (requests, request_receiver) = mpsc::channel(REQUESTS_MAX);
        let (push_sender, pushes) = mpsc::channel(PUSHES_MAX);
        let (query_sender, peer_queries) = mpsc::channel(PEER_QUERIES_MAX);
        let (signal, fatal) = FatalSignal::new(file.data.clone());
        let (started, starting) = oneshot::channel();
        let (keep_lock, lock_kept) = oneshot::channel::<DirectoryLock>();

        let view_lease = Arc::<ViewLease>::default();
        let lifecycle = Arc::<Lifecycle>::default();
        let serving = Arc::<ServingState>::default();
        let jwks_refresh = Arc::<JwksRefreshState>::default();
        let keyring_at = Arc::<AtomicU64>::default();
        let cache_purged_at = Arc::<AtomicU64>::default();
        let log_writes = Arc::<Mutex<WriteStats>>::default();
        let disk_health = Arc::<DiskHealth>::default();
        let published = Published {
            view,
            accounts: published_accounts,
            ledger: published_ledger,
            view_lease: view_lease.clone(),
            lifecycle: lifecycle.clone(),
            serving: serving.clone(),
            jwks_refresh: jwks_refresh.clone(),
            keyring_at: keyring_at.clone(),
            cache_purged_at: cache_purged_at.clone(),
            log_writes: log_writes.clone(),
            disk_health: disk_health.clone(),
            peer_queries: query_sender,
            signal: signal.clone(),
        };

        let channels = Channels {
            published,
            certificate,
            requests: request_receiver,
            pushes: push_sender,
            keep_lock,
            started,
        };
        let domains = world.domains.clone();
        let is_non_voter = file.is_non_voter();
        let thread = domains.spawn("raft", Box::pin(run::run(world, file, channels)));

        let (over_sender, mut over) = watch::channel(false);
        tokio::spawn(async move {
            if let Err(panic) = thread.await {
                signal.raise(Fatal::Internal(format!("the replica thread exited: {panic}")));
            }
            // Released only now, because the thread's tasks may use the disk until they are dropped.
            drop(lock_kept.await);
            over_sender.send_replace(true);
        });

        let died = |_| Fatal::Internal("the replica thread exited before it was ready".to_owned());
        let context = match starting.await.map_err(died)? {
            Ok(context) => context,
            Err(reason) => {
                // The caller may inspect or reuse the data directory at once.
                drop(over.wait_for(|over| *over).await);
                return Err(reason);
            }
        };

        let replica = Self {
            view: views,
            accounts,
            ledger,
            view_lease,
            certificate: certificates,
            requests,
            context,
            lifecycle,
            serving,
            jwks_refresh,
            keyring_at,
            cache_purged_at,
            log_writes,
            disk_health,
            backups: Arc::new(Semaphore::new(1)),
            over,
            is_non_voter,
        };
        Ok(Started { replica, pushes, peer_queries, fatal })
    }

    /// Whether this node is configured as a non-voter. The other nodes reject its changes.
    pub fn is_non_voter(&self) -> bool {
        self.is_non_voter
    }

    /// The current view. Until the state has reached the oldest supported protocol, it has only the Raft role
    /// and the members.
    pub fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    /// The log index of the last keyring change. Requests check it, and reload the view only if it has
    /// changed.
    pub fn keyring_at(&self) -> Arc<AtomicU64> {
        self.keyring_at.clone()
    }

    /// The log index of the last cache purge. It changes just before the view has that purge.
    pub fn cache_purged_at(&self) -> Arc<AtomicU64> {
        self.cache_purged_at.clone()
    }

    /// Subscribes to view changes. The applied index, the counters and the audit log change without a
    /// notification.
    pub fn views(&self) -> watch::Receiver<Arc<View>> {
        self.view.clone()
    }

    /// Until when this node may accept tokens under its view (docs/internals/replication.md). `None` before
    /// the first lease.
    pub fn view_lease(&self) -> Option<BootNs> {
        self.serving.lease.end()
    }

    /// Set while this node tries in vain to renew its view lease.
    pub fn outage(&self, now: BootNs) -> Option<Outage> {
        self.serving.outage(now)
    }

    /// The quorum status as seen by this node.
    pub fn quorum(&self, now: BootNs) -> Quorum {
        Quorum::of(self.view_lease.end(), now)
    }

    /// Set while this node has the data of an old version. Its view then looks like that of an empty cluster.
    pub fn pending_switch(&self, now: BootNs) -> Option<PendingSwitch> {
        self.lifecycle.switch.pending(now)
    }

    /// The expiry of this node's certificate, and whether the files on disk were rejected.
    pub fn certificate(&self) -> CertificateStatus {
        self.certificate.borrow().clone()
    }

    /// Reports what this node's gateway serves. Until it serves the view's revision, its view lease is not
    /// renewed, and a new configuration does not count as active on this node.
    pub fn set_serving(&self, serving: Serving) {
        self.serving.set(serving);
    }

    /// Requests a JWKS refresh from the leader.
    pub fn request_jwks_refresh(&self) {
        // If the queue is full, the next token with an unknown key repeats the request.
        drop(self.requests.try_send(Request::JwksRefresh));
    }

    /// Completes on the leader after any node has called [`Replica::request_jwks_refresh`].
    pub async fn jwks_refresh_requested(&self) {
        self.jwks_refresh.requested.notified().await;
    }

    /// Records the outcome of a JWKS refresh on the leader: the issuers whose keys could not be fetched.
    pub fn finish_jwks_refresh(&self, failed: Vec<IssuerName>) {
        self.jwks_refresh.finish(failed);
    }

    /// Whether the last refresh of an issuer's JWKS failed. A follower knows that as of its last
    /// [request](Replica::request_jwks_refresh).
    pub fn has_jwks_refresh_failed(&self, issuer: &IssuerName) -> bool {
        self.jwks_refresh.has_failed(issuer)
    }

    /// Creates a cluster of this node alone, unless a peer belongs to one. Returns the peers whose state
    /// could not be verified.
    ///
    /// # Errors
    /// See [`BootstrapError`].
    pub async fn bootstrap(&self, options: BootstrapOptions) -> Result<Vec<NodeName>, BootstrapError> {
        let (reply, answer) = oneshot::channel();
        self.requests
            .send(Request::Bootstrap(options, reply))
            .await
            .map_err(|_| BootstrapError::Unavailable)?;
        match timeout(BOOTSTRAP_TIMEOUT, answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) | Err(_) => Err(BootstrapError::Unavailable),
        }
    }

    /// [`Replica::bootstrap`] with the default options.
    ///
    /// # Errors
    /// See [`BootstrapError`].
    pub async fn bootstrap_default(&self) -> Result<(), BootstrapError> {
        self.bootstrap(BootstrapOptions::default()).await.map(drop)
    }

    /// Peers that belong to another cluster. Empty while this node belongs to none.
    pub fn foreign_nodes(&self, now: BootNs) -> Vec<ForeignNode> {
        let Some(own) = self.view().cluster_id else { return Vec::new() };
        let mut nodes = self.lifecycle.foreign_nodes.list(now);
        nodes.retain(|node| node.cluster_id != own);
        nodes
    }

    /// Reads the cluster certificate files now.
    pub fn reload_certificates(&self) {
        self.lifecycle.reload.notify_one();
    }

    /// Starts to remove a member, and returns the progress. The operation continues across leader changes.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub async fn leave(&self, node: &NodeName) -> Result<Report, OperationError> {
        self.order(MembersV1::Leave(node.as_str().to_owned())).await
    }

    /// Starts to replace member `old` with member `new`, and returns the progress.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub async fn replace(&self, old: &NodeName, new: &NodeName) -> Result<Report, OperationError> {
        let old = old.as_str().to_owned();
        let new = new.as_str().to_owned();
        self.order(MembersV1::Replace { old, new }).await
    }

    async fn order(&self, order: MembersV1) -> Result<Report, OperationError> {
        let (reply, answer) = oneshot::channel();
        self.requests.try_send(Request::Operation(order, reply)).map_err(|_| OperationError::NoLeader)?;
        match timeout(OPERATION_TIMEOUT, answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) | Err(_) => Err(OperationError::Timeout),
        }
    }

    /// The leader's membership report, or `None` if the leader is unreachable.
    pub async fn members(&self) -> Option<Report> {
        let (reply, answer) = oneshot::channel();
        self.requests.try_send(Request::Members(reply)).ok()?;
        timeout(MEMBERS_TIMEOUT, answer).await.ok()?.ok()?
    }

    /// Subscribes to the progress of this node's removal.
    pub fn leave_states(&self) -> watch::Receiver<LeaveState> {
        self.lifecycle.leave_states()
    }

    /// Marks this node as stopping, so that other stopping nodes do not wait for it.
    pub fn set_stopping(&self) {
        self.lifecycle.set_stopping();
    }

    /// Completes once so many voters have stopped, or are stopping, that there is no quorum.
    pub async fn majority_stops(&self) {
        let (reply, answer) = oneshot::channel();
        if self.requests.try_send(Request::MajorityStops(reply)).is_err() || answer.await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Reports that this node has drained and returned its leases, so it can be removed.
    pub fn set_drained(&self) {
        self.lifecycle.set_drained();
    }

    /// The result of this node's last join or address change request. `None` once its membership is up to
    /// date.
    pub fn join_status(&self) -> Option<String> {
        self.lifecycle.joining()
    }

    /// The reason, if the cluster permanently rejected this node's last join request.
    pub fn join_refusal(&self) -> Option<String> {
        self.join_status()?.strip_prefix(crate::membership::join::REFUSED_PREFIX).map(str::to_owned)
    }

    /// Requests and responses of other nodes that were rejected for `reason` since startup.
    pub fn refused(&self, reason: Reason) -> u64 {
        self.lifecycle.refusals.count(reason)
    }

    /// How long this node's writes to the Raft log have taken since startup.
    pub fn log_writes(&self) -> WriteStats {
        *self.log_writes.lock()
    }

    /// Set while this node has suspended Raft, because its disk does not work.
    pub fn disk_fault(&self) -> Option<DiskFault> {
        self.disk_health.fault()
    }

    /// When this process last found its snapshot file damaged.
    pub fn snapshot_damaged_at(&self) -> Option<BootNs> {
        self.disk_health.snapshot_damaged_at()
    }

    /// Whether this node keeps serving when its disk does not work.
    pub fn tolerates_disk_faults(&self) -> bool {
        self.disk_health.tolerates_faults()
    }

    /// Whether this process started on a data directory that was reverted to an earlier copy.
    pub fn was_reverted(&self) -> bool {
        self.lifecycle.was_reverted.load(Ordering::Relaxed)
    }

    /// The duration of a write to the log, if that keeps this node too far behind the leader to obtain leases
    /// in time.
    pub fn disk_lag(&self, now: MonoNs) -> Option<Duration> {
        view_lease::disk_lag(&self.log_writes(), *self.serving.lagged_at.lock(), now)
    }

    /// Replaces the gateway configuration. Returns when every member's gateway serves it, or can no longer
    /// accept tokens under the old one (except on routes with `serve_stale_for`).
    ///
    /// `note` records the author and reason. With a note, applying the active configuration again creates no
    /// new revision.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn apply_configuration(
        &self,
        document: Arc<GatewayConfiguration>,
        expected: Option<Revision>,
        note: Option<RevisionNote>,
    ) -> Result<Applied, ProposeError> {
        let too_large = |error: stored_json::TooLarge| ProposeError::Rejected(error.to_string());
        let json = stored_json::pack(&document.to_canonical_json()).map_err(too_large)?;
        // The proposal can take seconds, during which this node builds its own copy.
        drop(document);
        stored_json::check_size(&json, note.as_ref().and_then(|note| note.text.as_deref()))
            .map_err(too_large)?;
        let note = note.map(Arc::new);
        self.propose(|reply| Request::Apply { json, expected, note, reply }).await
    }

    /// Confirms the configuration that has been on trial since this revision.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn confirm(&self, since: Revision) -> Result<Applied, ProposeError> {
        self.propose(|reply| Request::Confirm(since, reply)).await
    }

    /// Stores a part of an OpenAPI contract. A configuration can refer to the contract once all parts are
    /// stored.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn store_contract_chunk(&self, chunk: ContractChunk) -> Result<Applied, ProposeError> {
        self.propose(|reply| Request::Contract(Arc::new(chunk), reply)).await
    }

    /// Changes TLS certificates or ACME orders.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn change_certificates(&self, change: CertificateChange) -> Result<Applied, ProposeError> {
        self.propose(|reply| Request::Certificates(change, reply)).await
    }

    /// Replaces or removes endpoint sets. With `wait`, returns once every member uses them, and otherwise
    /// once they are committed.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn change_endpoint_sets(
        &self,
        change: EndpointSetsChange,
        wait: bool,
    ) -> Result<Applied, ProposeError> {
        self.propose(|reply| Request::EndpointSets { change, wait, reply }).await
    }

    /// Purges the response cache. Returns once every member has applied the purge, or has lost its view
    /// lease.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn purge_cache(&self, purge: Arc<CachePurge>) -> Result<Applied, ProposeError> {
        self.propose(|reply| Request::PurgeCache(purge, reply)).await
    }

    /// Appends an entry to the audit log.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn record_audit(&self, act: AuditEntry) -> Result<Applied, ProposeError> {
        self.propose(|reply| Request::Record(act, reply)).await
    }

    /// Changes API keys or revocations. Returns when no member admits requests under the old keyring, except
    /// on routes with `serve_stale_for`.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn change_keyring(&self, change: KeyringChange) -> Result<Applied, ProposeError> {
        self.propose(|reply| Request::Keyring(change, reply)).await
    }

    /// Changes tenant records. Returns when every member has applied the change, or lists those that have
    /// not.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn change_tenants(&self, change: TenantsChange) -> Result<Applied, ProposeError> {
        self.propose(|reply| Request::Tenants(change, reply)).await
    }

    /// Sends a query to the admin API of every other member, and returns each member's name with its
    /// response.
    pub async fn query_peers(&self, question: Bytes) -> Vec<(String, Result<Bytes, PeerQueryError>)> {
        let (reply, answer) = oneshot::channel();
        if self.requests.try_send(Request::PeerQuery(question, reply)).is_err() {
            return Vec::new();
        }
        answer.await.unwrap_or_default()
    }

    /// Sends a query to the leader. `None`: this node is the leader, or knows none.
    pub async fn query_leader(&self, query: Bytes) -> Option<Result<Bytes, PeerQueryError>> {
        let (reply, response) = oneshot::channel();
        // If the request is not served, `reply` is dropped.
        drop(self.requests.try_send(Request::LeaderQuery(query, reply)));
        response.await.unwrap_or(Some(Err(crate::peer::CallError::Overloaded.into())))
    }

    /// Claims an idempotency key, or records the outcome of its request.
    ///
    /// # Errors
    /// See [`ProposeError`]. The request must then not be forwarded.
    pub async fn change_idempotency(
        &self,
        change: IdempotencyChange,
    ) -> Result<IdempotencyStatus, ProposeError> {
        self.propose(|reply| Request::Idempotency(change, reply)).await
    }

    async fn propose<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T, ProposeError>>) -> Request,
    ) -> Result<T, ProposeError> {
        let (reply, answer) = oneshot::channel();
        self.requests.try_send(request(reply)).map_err(|_| ProposeError::NoLeader)?;
        match timeout(APPLY_TIMEOUT, answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Registers a session of this process with the ledger. Returns after the commit.
    ///
    /// # Errors
    /// [`LeaseError`]; try again.
    pub fn register(
        &self,
        nonce: u128,
    ) -> impl Future<Output = Result<SessionId, LeaseError>> + Send + 'static {
        self.send(move |reply| Request::Register(nonce, reply))
    }

    /// Sends one lease batch to the leader. There is no timeout; the caller drops the future.
    ///
    /// # Errors
    /// [`LeaseError`]; the batch is void.
    pub fn request_leases(
        &self,
        ask: LeaseRequest,
    ) -> impl Future<Output = Result<LeaseResponse, LeaseError>> + Send + 'static {
        self.send(move |reply| Request::Ask(ask, reply))
    }

    /// Sends a report of draws to the leader, and returns when it is queued there. [`Replica::ledger`] shows
    /// whether it is applied.
    ///
    /// # Errors
    /// [`LeaseError`]. Send the same report again.
    pub fn report_draws(
        &self,
        report: DrawReport,
        pace: ReportPace,
    ) -> impl Future<Output = Result<(), LeaseError>> + Send + 'static {
        self.send(move |reply| Request::Draws(report, pace, reply))
    }

    /// Requests tokens that the leader approves without a log entry. Has no timeout of its own.
    ///
    /// # Errors
    /// [`LeaseError`]. The leader may have approved the tokens.
    pub fn request_approval(
        &self,
        request: ApprovalRequest,
    ) -> impl Future<Output = Result<ApprovalReply, LeaseError>> + Send + 'static {
        let context = self.context.clone();
        async move {
            let context = context.upgrade().ok_or(LeaseError::Unreachable)?;
            approval_rpc::request(&context, request).await
        }
    }

    /// Notifies the leader that this node will never spend an approval. The message may be lost.
    pub fn cancel_approval(&self, session: SessionId, id: ApprovalId) {
        let _ = self.requests.try_send(Request::CancelApproval(session, id));
    }

    fn send<T: Send + 'static>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T, LeaseError>>) -> Request + Send + 'static,
    ) -> impl Future<Output = Result<T, LeaseError>> + Send + 'static {
        let requests = self.requests.clone();
        async move {
            let (reply, answer) = oneshot::channel();
            requests.try_send(request(reply)).map_err(|e| match e {
                mpsc::error::TrySendError::Full(_) => LeaseError::Overloaded,
                mpsc::error::TrySendError::Closed(_) => LeaseError::Unreachable,
            })?;
            answer.await.unwrap_or(Err(LeaseError::Unreachable))
        }
    }

    /// The last applied index and the state's digest, which is equal on all nodes at equal indexes. `None` if
    /// this node belongs to no cluster or has stopped.
    pub async fn digest(&self) -> Option<(u64, u64)> {
        let (reply, answer) = oneshot::channel();
        self.requests.try_send(Request::Digest(reply)).ok()?;
        timeout(DIGEST_TIMEOUT, answer).await.ok()?.ok()?
    }

    /// The token buckets in this node's replica. They are never older than the limits in its view.
    pub fn ledger(&self) -> &watch::Receiver<Arc<LedgerReplica>> {
        &self.ledger
    }

    /// Starts a backup of this node, named `node`, and returns the chunks of the file. It includes every
    /// change that was committed before this call.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub async fn backup(&self, world: &World, node: &NodeName) -> Result<mpsc::Receiver<Bytes>, BackupError> {
        let permit = self.backups.clone().try_acquire_owned().map_err(|_| BackupError::InProgress)?;
        let content = self.read_current().await.ok_or(BackupError::NoQuorum)?;
        Ok(backup::stream(world, node.to_string(), *content, permit))
    }

    /// A linearizable read of the whole state. `None` without a quorum.
    async fn read_current(&self) -> Option<Box<Content>> {
        let (reply, response) = oneshot::channel();
        self.requests.try_send(Request::ReadCurrent(reply)).ok()?;
        response.await.ok()
    }

    /// Transfers leadership if this node is the leader, or leaves the cluster if it is a non-voter, then
    /// stops. The gateway must have stopped serving requests.
    pub async fn stop(&self) {
        // Fails if the thread has already exited.
        let _ = self.requests.send(Request::Stop).await;
        let mut over = self.over.clone();
        if timeout(STOP_TIMEOUT, over.wait_for(|over| *over)).await.is_err() {
            tracing::warn!(
                within = ?STOP_TIMEOUT,
                "the replica did not stop in time; its disk may be unresponsive"
            );
        }
    }
}
