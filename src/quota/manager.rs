//! The quota manager's handle: admits or rate-limits a request.
//!
//! The hot path spends tokens from published rate shares and leases, or draws them, without a message. A request
//! that lacks a few tokens gets the leader's approval for them. Only one that needs a lease goes to the actor, which
//! runs the lease client against the cluster's ledger.

mod actor;
mod approval;
mod draw;
mod fast_path;
mod late_costs;
mod queue;
mod reported_costs;
mod shadow;
#[cfg(test)]
mod tests;
mod wait;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use config::ids::{QuotaName, TenantId};
use config::node::Limits;
use config::quota::Limit;
use ractor::{Actor, ActorCell, ActorRef, SpawnErr};
use rustc_hash::FxBuildHasher;
use state::approvals::{ApprovalId, ApprovalReply, ApprovalRequest};
use state::draws::{DrawReport, ReportPace};
use state::ids::{Key, SessionId};
use state::lease::{LeaseError, LeaseRequest, LeaseResponse, Push};
use state::limits::EffectiveLimits;
use state::outage::Outage;
use state::replica::{LedgerReplica, OwnLease};
use state::view::View;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};
use world::{BootNs, BoxFuture, World, capacity};

use self::actor::{Msg, QuotaManagerActor};
pub use self::late_costs::LateCosts;
pub use self::shadow::ShadowAdmission;
pub use self::wait::PendingAdmission;
use super::draws::{Draws, SharedDraws};
use super::entry::{Counts, Entry};
use super::lease_client::{Bounds, SavedShares};
use super::rule::{Admission, Charge, QuotaError, QuotaRule, QuotaStatus, Stats, Usage, Violation};
use crate::tenant_bounds::{KeyBounds, WaiterBounds};

const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The cluster's ledger, which the quota manager reaches through this node's replica.
pub trait Ledger: Send + Sync + 'static {
    /// Registers a session. Resolves after commit.
    fn register(&self, nonce: u128) -> BoxFuture<'static, Result<SessionId, LeaseError>>;
    /// Sends one batch to the leader. Has no timeout of its own.
    fn request_leases(&self, request: LeaseRequest) -> BoxFuture<'static, Result<LeaseResponse, LeaseError>>;
    /// Sends a report of draws to the leader. Resolves when it is queued there.
    fn report_draws(
        &self,
        _report: DrawReport,
        _pace: ReportPace,
    ) -> BoxFuture<'static, Result<(), LeaseError>> {
        Box::pin(std::future::ready(Err(LeaseError::Unreachable)))
    }
    /// Requests tokens that the leader approves without a log entry. Has no timeout of its own.
    fn request_approval(
        &self,
        _request: ApprovalRequest,
    ) -> BoxFuture<'static, Result<ApprovalReply, LeaseError>> {
        Box::pin(std::future::ready(Ok(ApprovalReply::NeedsLease)))
    }
    /// Notifies the leader of an approval that is void. The message may be lost.
    fn cancel_approval(&self, _session: SessionId, _id: ApprovalId) {}
    /// The versions of this node's replica. The newest is never older than the limits in the view.
    fn replicas(&self) -> watch::Receiver<Arc<LedgerReplica>> {
        watch::channel(Arc::default()).1
    }
    /// The tokens of a key that are in its bucket or in any node's lease, according to this node's replica.
    fn unspent_tokens(&self, key: Key, now: BootNs) -> Option<u64> {
        Some(self.replicas().borrow().bucket(key, now)?.total())
    }
    /// Until when this node's view of the limits is valid. `None` if it never was.
    fn view_lease(&self) -> Option<BootNs> {
        None
    }
    /// Set while this node has no quorum.
    fn outage(&self, _now: BootNs) -> Option<Outage> {
        None
    }
}

/// Decides whether requests are within their quotas. Cheap to clone; stays valid when its actor is restarted.
#[derive(Clone)]
pub struct QuotaManager {
    shared: Arc<Shared>,
}

struct Shared {
    world: World,
    ledger: Arc<dyn Ledger>,
    views: watch::Receiver<Arc<View>>,
    pushes: Mutex<mpsc::Receiver<Push>>,
    bounds: Bounds,
    actor: ArcSwapOption<ActorRef<Msg>>,
    entries: papaya::HashMap<Key, Arc<Entry>, FxBuildHasher>,
    counts: papaya::HashMap<QuotaName, Arc<Counts>, FxBuildHasher>,
    draws: SharedDraws,
    /// The limits that the actor has applied to draws and rate shares.
    limits: ArcSwap<EffectiveLimits>,
    /// Since when the ledger has not responded, or 0 if no request is outstanding.
    silent_since_ns: AtomicU64,
    batches_sent: AtomicU64,
    /// Pushes received from the leader.
    pushed: AtomicU64,
    /// Limits the requests in the mailbox.
    waiters: WaiterBounds,
    /// Limits the requests that wait for an approval.
    approval_requests: WaiterBounds,
    queues: queue::Queues,
    /// Changed by the actor alone.
    keys: parking_lot::Mutex<KeyBounds>,
    /// From the previous process. The first actor takes them, so a restarted one begins with empty local
    /// shares.
    saved_local_shares: parking_lot::Mutex<SavedShares>,
}

impl Shared {
    fn counts_of<'q>(&self, quota: &'q QuotaRule) -> &'q Arc<Counts> {
        let by_name = || Arc::clone(self.counts.pin().get_or_insert_with(quota.name.clone(), Arc::default));
        quota.counts.0.get_or_init(by_name)
    }
}

impl std::fmt::Debug for QuotaManager {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("QuotaManager")
    }
}

impl QuotaManager {
    /// A quota manager without its actor: until [`QuotaManager::start`], every request is undecided.
    pub fn new(
        world: World,
        ledger: Arc<dyn Ledger>,
        views: watch::Receiver<Arc<View>>,
        pushes: mpsc::Receiver<Push>,
        limits: &Limits,
    ) -> Self {
        let waiters_max = limits.waiters_max as usize;
        let keys_max = limits.keys_max as usize;
        Self::bounded(world, ledger, views, pushes, Bounds { waiters_max, keys_max })
    }

    fn bounded(
        world: World,
        ledger: Arc<dyn Ledger>,
        views: watch::Receiver<Arc<View>>,
        pushes: mpsc::Receiver<Push>,
        bounds: Bounds,
    ) -> Self {
        let shared = Shared {
            world,
            ledger,
            views,
            pushes: Mutex::new(pushes),
            bounds,
            actor: ArcSwapOption::empty(),
            entries: papaya::HashMap::default(),
            counts: papaya::HashMap::default(),
            draws: Draws::shared(bounds.keys_max),
            limits: ArcSwap::default(),
            silent_since_ns: AtomicU64::new(0),
            batches_sent: AtomicU64::new(0),
            pushed: AtomicU64::new(0),
            waiters: WaiterBounds::new(bounds.waiters_max),
            approval_requests: WaiterBounds::new(approval::REQUESTS_MAX),
            queues: queue::Queues::default(),
            keys: parking_lot::Mutex::new(KeyBounds::new(bounds.keys_max)),
            saved_local_shares: parking_lot::Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Starts the actor under `supervisor`, on the calling runtime (the control domain's). After a failure,
    /// all leases are dropped, and a new session begins.
    ///
    /// # Errors
    /// If the actor cannot be spawned.
    pub fn start(&self, supervisor: ActorCell) -> BoxFuture<'_, Result<ActorCell, SpawnErr>> {
        Box::pin(async move {
            let shared = Arc::clone(&self.shared);
            let (actor, _) = Actor::spawn_linked(None, QuotaManagerActor, shared, supervisor).await?;
            self.shared.actor.store(Some(Arc::new(actor.clone())));
            Ok(actor.get_cell())
        })
    }

    /// Charges one request on all its keys, or on none. If leases have the tokens, this takes a few atomic
    /// operations and one clock read; a draw takes a short lock. Otherwise the request waits for the leader,
    /// as long as its quotas allow.
    ///
    /// The keys of `charges` must be distinct. A request without charges is admitted.
    ///
    /// - `tenant`: whose bound on this node's keys and waiting requests it counts against. Without one, its
    ///   quota's bound.
    /// - `received`: when the node received the request. A local share does not count requests as a burst
    ///   only because they have waited together since.
    ///
    /// # Errors
    /// [`QuotaError`]; nothing was spent.
    pub async fn admit_for(
        &self,
        tenant: Option<&TenantId>,
        charges: &[Charge],
        received: Instant,
    ) -> Result<Admission, QuotaError> {
        match self.try_admit(charges) {
            Some(decision) => decision,
            // Boxed because it is rare, and every request's future would contain it.
            None => Box::pin(self.wait(tenant, charges, received))
                .await
                .inspect_err(|error| self.count_error(error)),
        }
    }

    /// [`QuotaManager::admit_for`] without waiting. `None` if the request would have to wait; nothing was
    /// spent.
    pub fn try_admit(&self, charges: &[Charge]) -> Option<Result<Admission, QuotaError>> {
        self.try_fast_path(charges, None, Counts::rejected)
    }

    /// [`QuotaManager::admit_for`] for a new request without a tenant.
    ///
    /// # Errors
    /// [`QuotaError`]; nothing was spent.
    pub async fn admit(&self, charges: &[Charge]) -> Result<Admission, QuotaError> {
        self.admit_for(None, charges, Instant::now()).await
    }

    /// Counts a request that waited and was not admitted.
    fn count_error(&self, error: &QuotaError) {
        match error {
            QuotaError::Exceeded { violated, .. } => {
                self.count(violated.iter().map(|violation| &violation.status.quota), Counts::rejected);
            }
            QuotaError::Undecided { quotas, .. } => self.count(quotas, Counts::undecided),
            QuotaError::KeysFull { quota, .. } => self.count([quota], Counts::keys_full),
            QuotaError::Overloaded => {}
        }
    }

    fn count<'a>(&self, quotas: impl IntoIterator<Item = &'a Arc<QuotaRule>>, increment: impl Fn(&Counts)) {
        for quota in quotas {
            increment(self.shared.counts_of(quota));
        }
    }

    fn wake(&self, key: Key) {
        self.notify(Msg::Low(key));
    }

    fn notify(&self, message: Msg) {
        if let Some(actor) = &*self.shared.actor.load() {
            // If the actor is gone, its successor begins without leases.
            let _ = actor.cast(message);
        }
    }

    /// The state of a charge's key. Spends nothing.
    pub fn status(&self, charge: &Charge) -> QuotaStatus {
        let now = self.shared.world.clock.boot();
        if let Some(entry) = self.shared.entries.pin().get(&charge.key) {
            return entry.status(charge, &self.shared.draws, now);
        }

        let lease = OwnLease { has_late_costs: charge.is_late, ..OwnLease::default() };
        let remaining = self.shared.draws.lock(charge.key).remaining(charge.key, lease, now);
        match remaining {
            Some(remaining) => QuotaStatus::new(charge, remaining.limit, remaining.left()),
            None => {
                let limit = limit_in(&self.shared.views.borrow(), charge);
                QuotaStatus::new(charge, limit, limit.burst)
            }
        }
    }

    /// The largest cost that can ever be admitted on a charge's key: its burst.
    pub fn cost_max(&self, charge: &Charge) -> u64 {
        limit_in(&self.shared.views.borrow(), charge).burst
    }

    /// Counters for status and metrics.
    pub fn stats(&self) -> Stats {
        let now = self.shared.world.clock.boot();
        let entries = self.shared.entries.pin();
        let alive = entries.values().filter(|entry| now.0 < entry.cell.deadline_ns());
        let tokens_held = alive.map(|entry| entry.cell.held().total()).sum();

        let counts = self.shared.counts.pin();
        let quotas: BTreeMap<_, _> =
            counts.iter().map(|(name, counts)| (name.clone(), counts.read())).collect();
        let silent = self.silent_at(now);

        Stats {
            cells: entries.len() as u64,
            tokens_held,
            waiting: self.waiter_usage().used,
            silent,
            batches_sent: self.shared.batches_sent.load(Relaxed),
            pushed: self.shared.pushed.load(Relaxed),
            quotas,
        }
    }

    /// How full `limits.quota_keys_max` is.
    pub fn key_usage(&self) -> capacity::Usage {
        self.shared.keys.lock().usage()
    }

    /// How full `limits.quota_waiters_max` is.
    pub fn waiter_usage(&self) -> capacity::Usage {
        self.shared.waiters.usage()
    }

    /// How much the keys of some tenants use of their limits.
    ///
    /// - `is_wanted`: selects by tenant hash.
    pub fn usage(&self, is_wanted: impl Fn(u64) -> bool) -> Vec<Usage> {
        let now = self.shared.world.clock.boot();
        let drawn = self.shared.draws.usage(|key| is_wanted(key.tenant), now);
        let mut by_key: BTreeMap<Key, Usage> = drawn.into_iter().map(|usage| (usage.key, usage)).collect();

        // An entry's demand includes the draws, but only since the entry was created.
        for (key, entry) in self.shared.entries.pin().iter().filter(|(key, _)| is_wanted(key.tenant)) {
            let usage = entry.usage(*key, &self.shared.draws, now);
            let drawn_per_ks = by_key.get(key).map_or(0, |drawn| drawn.demand_per_ks);
            by_key.insert(*key, Usage { demand_per_ks: usage.demand_per_ks.max(drawn_per_ks), ..usage });
        }
        by_key.into_values().collect()
    }

    /// How long the ledger has not responded to this node. `None` if no request is outstanding.
    pub fn silent(&self) -> Option<Duration> {
        self.silent_at(self.shared.world.clock.boot())
    }

    fn silent_at(&self, now: BootNs) -> Option<Duration> {
        let since = self.shared.silent_since_ns.load(Relaxed);
        if since == 0 {
            return None;
        }
        Some(Duration::from_nanos(now.since(BootNs(since))))
    }

    /// Takes the result of the previous process's [`QuotaManager::save_local_shares`]. Must precede
    /// [`QuotaManager::start`].
    pub fn restore_local_shares(&self, saved: SavedShares) {
        *self.shared.saved_local_shares.lock() = saved;
    }

    /// What the local shares hold, once no more requests are admitted. `None` if the actor is gone. It has no
    /// timeout.
    pub async fn save_local_shares(&self) -> Option<SavedShares> {
        let (reply, saved) = oneshot::channel();
        self.notify(Msg::SaveLocalShares(reply.into()));
        saved.await.ok()
    }

    /// Returns every lease in a final batch. Resolves when the leader has it, or after three seconds. From
    /// now on, requests that would have to wait are not admitted.
    pub async fn drain(&self) {
        let Some(actor) = self.shared.actor.load_full() else { return };
        let (reply, done) = oneshot::channel();
        if actor.cast(Msg::Drain(reply.into())).is_ok() {
            // Leases that were not returned expire.
            let _ = timeout(DRAIN_TIMEOUT, done).await;
        }
    }
}

fn limit_in(view: &View, charge: &Charge) -> Limit {
    view.limits.limit(charge.key).unwrap_or(charge.quota.limit)
}

fn exceeded(violated: Vec<Violation>) -> QuotaError {
    let retry_after = violated.iter().map(|v| v.retry_after).max().unwrap_or_default();
    QuotaError::Exceeded { violated, retry_after }
}
