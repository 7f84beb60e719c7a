//! One data-plane thread: the supervisor of its listeners, with the thread's upstream connection pool and
//! metrics recorder.
//!
//! The ports of the node file share one listener actor. Each listener of the gateway configuration has its
//! own, so that it can drain alone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use auth::tls::stored::StoredKeys;
use futures_util::future::join_all;
use gateway_io::restart_budget::{RestartBudget, RestartDecision};
use gateway_io::stream::connection_limit::ConnectionLimit;
use message::request_id::RequestIds;
use proxy::client::listener::{ListenSocket, Listener, TooManyPanics};
use proxy::detached::DetachedRequests;
use proxy::large_buffers::{self, LargeBuffers};
use proxy::pacing::Pacer;
use proxy::pipeline::Gateway;
use proxy::steps::StepServices;
use proxy::upstream::forward_auth::CachingForwardAuth;
use proxy::upstream::mirror::Mirrors;
use proxy::upstream::pool::Pool;
use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use router::charging::tenant_cache::TenantCache;
use telemetry::Recorder;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tracing::{error, warn};
use world::{BoxFuture, ThreadError};

use super::listener_manager::WorkerSockets;
use super::replicated::ReplicatedStore;
use super::services::Services;
use super::worker_count;

/// Well within the time for which the replica keeps a state that a snapshot has replaced.
const TENANT_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    #[error("the listener could not be started: {0}")]
    Spawn(#[from] SpawnErr),
    #[error("{reason}")]
    ListenerGaveUp { reason: ActorProcessingErr },
    #[error("the listener failed too often; last failure: {reason}")]
    TooManyRestarts { reason: ActorProcessingErr },
    #[error("{message}")]
    Panicked { message: String },
    #[error(transparent)]
    Thread(#[from] ThreadError),
    #[error("it exited unexpectedly")]
    Exited,
}

/// Starts worker `number` on a thread of its own. When `drain` yields the drain timeout, the worker finishes
/// its connections and exits.
pub fn spawn(
    services: &Services,
    number: usize,
    sockets: Vec<ListenSocket>,
    configured: watch::Receiver<WorkerSockets>,
    drain: watch::Receiver<Option<Duration>>,
) -> BoxFuture<'static, Result<(), WorkerError>> {
    let (report, result) = oneshot::channel();
    // Registered before the thread starts, so that metrics and threads have the same numbers.
    let recorder = services.telemetry.recorder();
    let worker = run(services.clone(), number, recorder, sockets, configured, drain);
    let main = async move {
        // The receiver is gone if the node has already stopped.
        let _ = report.send(worker.await);
    };
    let thread = services.world.domains.spawn(&format!("worker-{number}"), Box::pin(main));
    Box::pin(async move {
        thread.await?;
        result.await.unwrap_or(Err(WorkerError::Exited))
    })
}

async fn run(
    services: Services,
    number: usize,
    recorder: Arc<Recorder>,
    sockets: Vec<ListenSocket>,
    mut configured: watch::Receiver<WorkerSockets>,
    mut drain: watch::Receiver<Option<Duration>>,
) -> Result<(), WorkerError> {
    let clock = Arc::clone(&services.world.clock);
    let pacer = Arc::<Pacer>::default();
    let connections_max =
        services.descriptors.clients / usize::from(worker_count(&services.world, &services.file));
    let mut pacing = JoinSet::new();
    pacing.spawn(pacer.clone().run(number, connections_max, recorder.clone()));

    let (report, mut failure) = oneshot::channel();
    let worker = Worker {
        sockets,
        connections: services.connections.clone(),
        gateway: Arc::new(gateway(services, recorder, pacer)),
        restarts: RestartBudget::default(),
        configured: WorkerSockets::new(),
        listeners: BTreeMap::new(),
        draining: JoinSet::new(),
        report: Some(report),
    };
    let tenants = Arc::clone(&worker.gateway.services.tenants);
    let (supervisor, running) = Actor::spawn(None, WorkerActor, worker).await?;
    let drain_timeout = loop {
        tokio::select! {
            biased;
            // An error means that the node has stopped: drain without waiting.
            drain = drain.wait_for(Option::is_some) => {
                break drain.ok().and_then(|timeout| *timeout).unwrap_or_default();
            }
            error = &mut failure => return Err(error.unwrap_or(WorkerError::Exited)),
            Some(Err(error)) = pacing.join_next() => {
                return Err(WorkerError::Panicked { message: error.to_string() });
            }
            // If the supervisor has exited, `failure` reports it.
            Ok(()) = configured.changed() => {
                drop(supervisor.cast(Msg::Configure(configured.borrow_and_update().clone())));
            }
            () = clock.tick(TENANT_REFRESH_INTERVAL) => tenants.refresh(),
        }
    };
    // From now on, the node opens no listener.
    drop(configured);
    // These fail only if the supervisor has exited, which has closed its connections.
    let _ = supervisor.cast(Msg::Drain(drain_timeout));
    let _ = running.await;
    Ok(())
}

/// The request pipeline's view of the services, with this thread's own pool and recorder.
fn gateway(services: Services, recorder: Arc<Recorder>, pacer: Arc<Pacer>) -> Gateway {
    let world = &services.worker_world;
    let file = &services.file;

    let pool =
        Pool::new(services.descriptors.for_upstreams(world), file.folder.clone(), services.endpoints.clone());
    pool.pace_with(pacer.clone());
    pool.present_stored(StoredKeys::new(services.replica.views()));
    let workers = worker_count(world, file);
    let large_buffers_max = large_buffers::permits_per_worker(file.memory, workers);
    pool.allow_large_reads(large_buffers_max);
    pool.share_window_budget(services.capacity.response_windows.clone());

    let records_max = file.limits.records_max as usize / usize::from(workers);
    let tenants = Arc::new(TenantCache::new(services.replica.views()));
    let node_settings = telemetry::settings::NodeSettings::of(file);
    let recent = services.telemetry.recent(world, records_max, node_settings, tenants.clone());
    let observers = telemetry::observers(
        world,
        &recorder,
        Some(recent),
        &services.tokens,
        tenants.clone(),
        services.traces.clone(),
    );

    let mirrors = Mirrors::new(file.limits.mirrors_max, pool.clone(), recorder.clone());
    let forward_auth = CachingForwardAuth::new(pool.clone());
    let detached = Arc::<DetachedRequests>::default();
    services.capacity.register(&pool, &mirrors, &forward_auth, detached.permits());

    Gateway {
        limits: file.limits.clone(),
        stamp_admissions: file.stamp_admissions,
        services: StepServices {
            cpu: services.capacity.cpu.clone(),
            world: world.clone(),
            routes: Arc::new(services.routes),
            views: services.replica.views(),
            freshness: services.freshness,
            tokens: services.tokens,
            logins: services.logins,
            new_keys: services.new_keys,
            forward_auth: Arc::new(forward_auth),
            tenants,
            quotas: services.quota_manager,
            accounts: services.accounts,
            idempotency: Arc::new(ReplicatedStore {
                replica: services.replica,
                capacity: services.capacity.clone(),
            }),
        },
        mirrors,
        pacer,
        compressors: Default::default(),
        large_buffers: LargeBuffers::new(large_buffers_max),
        upload_windows: services.capacity.upload_windows.clone(),
        metered_bodies: services.capacity.metered_bodies.clone(),
        detached,
        pool,
        cache: services.cache,
        observers,
        recorder,
        ids: RequestIds::new(world),
    }
}

enum Msg {
    /// Let the connections finish within this timeout, then exit.
    Drain(Duration),
    /// The listeners of the gateway configuration have changed.
    Configure(WorkerSockets),
}

/// The ports of one listener actor.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PortGroup {
    NodeFile,
    /// A key of [`WorkerSockets`].
    Configured(u64),
}

/// The state of a worker's supervisor.
struct Worker {
    sockets: Vec<ListenSocket>,
    gateway: Arc<Gateway>,
    connections: ConnectionLimit,
    restarts: RestartBudget,
    configured: WorkerSockets,
    /// Each is replaced at its restart.
    listeners: BTreeMap<PortGroup, Listener>,
    draining: JoinSet<()>,
    report: Option<oneshot::Sender<WorkerError>>,
}

impl Worker {
    async fn listen(&mut self, group: PortGroup, me: &ActorRef<Msg>) -> Result<(), SpawnErr> {
        let sockets = match group {
            PortGroup::NodeFile => self.sockets.clone(),
            PortGroup::Configured(number) => vec![self.configured[&number].clone()],
        };
        let listener =
            Listener::start(sockets, self.gateway.clone(), self.connections.clone(), me.get_cell()).await?;
        self.listeners.insert(group, listener);
        Ok(())
    }

    async fn configure(&mut self, sockets: WorkerSockets, me: &ActorRef<Msg>) -> Result<(), SpawnErr> {
        while self.draining.try_join_next().is_some() {}
        let previous = std::mem::replace(&mut self.configured, sockets);
        for number in previous.keys().filter(|number| !self.configured.contains_key(number)) {
            if let Some(listener) = self.listeners.remove(&PortGroup::Configured(*number)) {
                self.draining.spawn(drain_listener(listener, self.gateway.limits.drain_timeout));
            }
        }
        let added: Vec<u64> =
            self.configured.keys().copied().filter(|number| !previous.contains_key(number)).collect();
        for number in added {
            self.listen(PortGroup::Configured(number), me).await?;
        }
        Ok(())
    }

    async fn drain(&mut self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        self.gateway.observers.drain_deadline.get_or_init(|| deadline);
        join_all(self.listeners.values().cloned().map(|listener| drain_listener(listener, timeout))).await;
        // The remaining connections of removed listeners close with the worker.
        let _ = timeout_at(deadline, async { while self.draining.join_next().await.is_some() {} }).await;
        if timeout_at(deadline, self.gateway.detached.finished()).await.is_err() {
            warn!("cancelled upstream requests whose clients had disconnected; their costs are unknown");
        }
    }

    /// `None` for a listener that was replaced or removed.
    fn group_of(&self, id: ActorId) -> Option<PortGroup> {
        self.listeners.iter().find(|(_, listener)| listener.cell().get_id() == id).map(|(group, _)| *group)
    }

    async fn restart(
        &mut self,
        group: PortGroup,
        reason: ActorProcessingErr,
        me: &ActorRef<Msg>,
    ) -> Result<(), WorkerError> {
        if reason.is::<TooManyPanics>() {
            return Err(WorkerError::ListenerGaveUp { reason });
        }
        match self.restarts.try_restart(self.gateway.services.world.clock.boot()) {
            RestartDecision::Allowed => {
                warn!(%reason, "listener failed and its connections were closed; restarting it");
                Ok(self.listen(group, me).await?)
            }
            RestartDecision::Exhausted => Err(WorkerError::TooManyRestarts { reason }),
        }
    }
}

async fn drain_listener(listener: Listener, timeout: Duration) {
    let connections = listener.drain(timeout).await;
    if connections > 0 {
        warn!(connections, "closed connections that did not finish within the drain timeout");
    }
}

struct WorkerActor;

impl Actor for WorkerActor {
    type Msg = Msg;
    type State = Worker;
    type Arguments = Worker;

    async fn pre_start(&self, me: ActorRef<Msg>, mut worker: Worker) -> Result<Worker, ActorProcessingErr> {
        worker.listen(PortGroup::NodeFile, &me).await?;
        Ok(worker)
    }

    async fn handle(
        &self,
        me: ActorRef<Msg>,
        message: Msg,
        worker: &mut Worker,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Msg::Configure(sockets) => worker.configure(sockets, &me).await?,
            Msg::Drain(timeout) => {
                worker.drain(timeout).await;
                me.stop(None);
            }
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        me: ActorRef<Msg>,
        event: SupervisionEvent,
        worker: &mut Worker,
    ) -> Result<(), ActorProcessingErr> {
        let SupervisionEvent::ActorFailed(child, reason) = event else { return Ok(()) };
        let Some(group) = worker.group_of(child.get_id()) else { return Ok(()) };
        if let Err(error) = worker.restart(group, reason, &me).await {
            error!(%error, "the listener cannot be restarted");
            if let Some(report) = worker.report.take() {
                // The receiver is gone if the node is already stopping.
                let _ = report.send(error);
            }
            me.stop(None);
        }
        Ok(())
    }
}
