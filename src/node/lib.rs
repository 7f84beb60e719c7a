//! One gateway node: startup, the supervision tree, and graceful shutdown.
//!
//! ```text
//! run ─┬─ replica                  Raft and peer connections, on threads of their own
//!      ├─ supervisor               on the calling thread
//!      │    ├─ quota manager
//!      │    ├─ accounts           calendar quotas and concurrency limits
//!      │    ├─ route manager
//!      │    ├─ listener manager   the listeners of the gateway configuration
//!      │    ├─ auth actor          token cache, introspection, JWKS refresh
//!      │    └─ background jobs     admin API, certificate reload, alerts, ...
//!      └─ worker 0 … n             one thread each
//!           └─ listener ─ connection handlers
//! ```

mod background_job;
mod bootstrap;
mod descriptors;
mod handover;
mod jobs;
mod key_usage;
mod limited_net;
mod listener_manager;
mod replicated;
mod services;
mod session_renewal;
mod shutdown;
mod sockets;
mod supervisor;
mod worker;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use auth::tls::stored::StoredKeys;
use auth::tls::virtual_hosts::SharedTls;
use cluster::replica::{LeaveState, Replica, Started};
use config::node::NodeFile;
use control::monitor::health::DataPlane;
use control::monitor::notify;
use futures_util::FutureExt;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tracing::{info, warn};
use world::fatal::Fatal;
use world::{BoxFuture, World};

use self::descriptors::DescriptorBudget;
use self::listener_manager::ListenerManager;
use self::services::Services;
use self::sockets::{AdminSockets, Certificates, ClientPorts};
use self::supervisor::Supervisor;
use self::worker::WorkerError;

/// How long a node that receives a stop signal during its start still waits for its disk.
const START_TIMEOUT_AFTER_STOP: Duration = Duration::from_secs(10);

/// Runs one node until it is stopped or removed from its cluster. It then finishes the requests in flight,
/// returns its leases and transfers leadership. The client ports open when the node is ready; until then,
/// connections are refused.
///
/// A non-voter that was removed for its silence starts over, and joins as a new member.
///
/// - `stop`: the number of stop signals received. After the first, the node reports that it is not ready and
///   keeps serving for `limits.drain_delay`. The second ends that delay.
/// - `reloads`: changes when the certificate files must be reloaded immediately.
/// - `on_started`: called once the node has bound its ports and opened its data, even without a quorum.
///
/// # Errors
/// If the node cannot start or continue. The process must then exit; it can be restarted with the same data
/// directory.
pub fn run(
    world: World,
    file: NodeFile,
    stop: watch::Receiver<u32>,
    reloads: watch::Receiver<()>,
    on_started: fn(),
) -> BoxFuture<'static, Result<(), Fatal>> {
    Box::pin(run_with_rejoin(world, file, stop, reloads, on_started))
}

async fn run_with_rejoin(
    world: World,
    file: NodeFile,
    stop: watch::Receiver<u32>,
    reloads: watch::Receiver<()>,
    on_started: fn(),
) -> Result<(), Fatal> {
    let file = Arc::new(file);
    if !file.is_non_voter() {
        return Box::pin(run_as_member(world, file, stop, reloads, on_started)).await.map(drop);
    }
    loop {
        let member =
            Box::pin(run_as_member(world.clone(), file.clone(), stop.clone(), reloads.clone(), on_started));
        let (sender, exit) = oneshot::channel();
        // On a thread of its own, so that no task outlives it and keeps a port open.
        let thread = world.domains.spawn("node", Box::pin(async move { drop(sender.send(member.await)) }));
        thread.await.map_err(|error| Fatal::Internal(format!("the node's thread failed: {error}")))?;
        if exit.await.unwrap_or(Ok(Exit::Stopped))? == Exit::Stopped || *stop.borrow() > 0 {
            return Ok(());
        }
        info!(node = %file.name, "joining the cluster again, as a new member");
    }
}

/// Why a node has shut down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// It received a stop signal, or drained for `cluster leave`.
    Stopped,
    /// It found that it was no longer a member.
    Removed,
}

/// [`run`], except that a removed non-voter does not start over.
///
/// # Errors
/// As [`run`].
pub fn run_once(
    world: World,
    file: Arc<NodeFile>,
    stop: watch::Receiver<u32>,
    reloads: watch::Receiver<()>,
) -> BoxFuture<'static, Result<Exit, Fatal>> {
    Box::pin(run_as_member(world, file, stop, reloads, || {}))
}

async fn run_as_member(
    world: World,
    file: Arc<NodeFile>,
    stop: watch::Receiver<u32>,
    reloads: watch::Receiver<()>,
    on_started: fn(),
) -> Result<Exit, Fatal> {
    log_memory_limit(&file);
    let descriptors = DescriptorBudget::of_node(&world, &file)?;
    // Ports and files come first, so that a setup error is reported before the replica starts.
    let admin_sockets = AdminSockets::bind(&world, &file)?;
    let certificates = Certificates::read(&world, &file)?;
    let receivers = notify::receivers(&world, &file).map_err(|error| Fatal::Setup(error.to_string()))?;
    let stopping = Arc::<AtomicBool>::default();
    let ports = ClientPorts::reserve(&world, &file, &certificates, &stopping)?;

    let Started { replica, pushes, peer_queries, fatal } = tokio::select! {
        biased;
        started = Replica::start(world.clone(), file.clone()) => started?,
        () = async { stop_signals(&stop, 1).await; world.clock.sleep(START_TIMEOUT_AFTER_STOP).await } => {
            warn!("stopped while the data directory was still being opened; its disk may be unresponsive");
            return Ok(Exit::Stopped);
        }
    };

    let stored_keys = StoredKeys::new(replica.views());
    certificates.serve_stored(&stored_keys);
    let tls = SharedTls::new(&file, stored_keys, world.clock.clone());
    let services = Services::new(world, file, descriptors, replica, pushes, certificates.listeners());
    let journal_writer = handover::restore(&services).await?;
    let key_usage_reporter = key_usage::restore(&services).await;
    let listeners = ListenerManager::new(&services, tls, &ports, &stopping);

    let mut children = jobs::actors(&services);
    children.push(journal_writer);
    children.push(jobs::listener_manager(listeners.clone()));
    children.extend(jobs::admin_listeners(&services, admin_sockets, &certificates));
    children.extend(jobs::certificate_reload(&services, certificates, &reloads));
    children.extend(jobs::monitoring(&services, receivers, peer_queries));
    children.extend(jobs::housekeeping(&services));
    children.push(key_usage_reporter);
    children.extend(bootstrap::job(&services));
    let supervisor = Supervisor::start(services.world.clock.clone(), children).await;
    let supervisor = supervisor.map_err(|error| Fatal::Internal(error.to_string()))?;
    on_started();

    let mut node = Node {
        leave_states: services.replica.leave_states(),
        services,
        supervisor,
        listeners,
        workers: JoinSet::new(),
        drain: watch::Sender::new(None),
        stopping,
        stop,
        fatal,
    };
    let served = node.serve(&ports).await;
    let exit = if *node.leave_states.borrow() == LeaveState::Removed { Exit::Removed } else { Exit::Stopped };
    node.shut_down(served).await.map(|()| exit)
}

/// A node whose replica and supervisor are running.
struct Node {
    services: Services,
    supervisor: Supervisor,
    listeners: Arc<ListenerManager>,
    /// Empty until the node is ready.
    workers: JoinSet<Result<(), WorkerError>>,
    /// Set to the drain timeout to make the workers drain.
    drain: watch::Sender<Option<Duration>>,
    /// Makes each client connection close after its next response.
    stopping: Arc<AtomicBool>,
    /// The number of stop signals received.
    stop: watch::Receiver<u32>,
    /// The replica's fatal error.
    fatal: watch::Receiver<Option<Fatal>>,
    leave_states: watch::Receiver<LeaveState>,
}

impl Node {
    /// Opens the client ports once the node is ready, and returns when the node must shut down.
    async fn serve(&mut self, ports: &ClientPorts) -> Result<(), Fatal> {
        let probe = self.services.probe.clone();
        let mut ready = pin!(probe.wait_until_serviceable().fuse());

        loop {
            tokio::select! {
                biased;
                () = stop_signals(&self.stop, 1) => return Ok(()),
                // The sender lives as long as the replica.
                _ = self.leave_states.wait_for(|state| *state != LeaveState::No) => return Ok(()),
                error = replica_failure(&mut self.fatal) => return Err(error),
                error = self.supervisor.failure() => return Err(Fatal::Internal(error.to_string())),
                Some(exit) = self.workers.join_next() => {
                    probe.data_plane(DataPlane::Broken);
                    let error = match exit {
                        Ok(result) => result.err().unwrap_or(WorkerError::Exited),
                        Err(error) => WorkerError::Panicked { message: error.to_string() },
                    };
                    return Err(Fatal::Internal(format!("a worker thread failed: {error}")));
                }
                () = &mut ready => {}
            }

            // Only `ready` gets here, and it completes only once.
            self.start_workers(ports)?;
            self.listeners.open().await;
            probe.data_plane(DataPlane::Open);
        }
    }

    fn start_workers(&mut self, ports: &ClientPorts) -> Result<(), Fatal> {
        let Services { world, file, .. } = &self.services;
        for (number, sockets) in ports.open(world, worker_count(world, file))?.into_iter().enumerate() {
            for socket in &sockets {
                info!(
                    node = %file.name,
                    worker = number,
                    address = %socket.address(),
                    tls = socket.is_tls(),
                    "listening"
                );
            }
            let configured = self.listeners.subscribe(number);
            self.workers.spawn(worker::spawn(
                &self.services,
                number,
                sockets,
                configured,
                self.drain.subscribe(),
            ));
        }
        Ok(())
    }
}

fn log_memory_limit(file: &NodeFile) {
    if file.memory.lowers_defaults() {
        info!(
            memory_bytes_max = file.memory.bytes,
            quota_keys_max = file.limits.keys_max,
            tokens_cached_max = file.limits.tokens_cached_max,
            records_max = file.limits.records_max,
            cache_bytes_max = file.limits.cache_bytes_max,
            "the defaults of `limits` are lowered to fit the memory limit"
        );
    }

    if let Some(connections_that_fit) = file.memory.advised_connections_max(file.limits.connections_max) {
        tracing::warn!(
            "slow downloads on all connections would exceed the memory limit; raise that limit, or set \
             `limits.connections_max` to {connections_that_fit}"
        );
    }
}

/// The number of data-plane threads.
fn worker_count(world: &World, file: &NodeFile) -> u16 {
    file.http.workers.unwrap_or_else(|| world.domains.parallelism()).max(1)
}

/// Waits until `count` stop signals have been received. Waits forever if the sender is dropped.
async fn stop_signals(stop: &watch::Receiver<u32>, count: u32) {
    if stop.clone().wait_for(|received| *received >= count).await.is_err() {
        std::future::pending::<()>().await;
    }
}

async fn replica_failure(fatal: &mut watch::Receiver<Option<Fatal>>) -> Fatal {
    let error = fatal.wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
    error.unwrap_or_else(|| Fatal::Internal("the replica thread exited unexpectedly".to_owned()))
}
