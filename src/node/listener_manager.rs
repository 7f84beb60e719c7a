//! Opens and closes the listeners of the gateway configuration, and publishes their sockets to the workers.
//!
//! The route manager's report of an activated revision passes through this job on its way to the replica. So
//! a node reports a revision only after it has tried to open the revision's listeners, and the report lists
//! those that failed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use auth::tls::TlsError;
use auth::tls::virtual_hosts::SharedTls;
use config::ids::ListenerName;
use config::listener::{ListenerFailure, describe_failures};
use proxy::client::configured_port::ConfiguredPort;
use proxy::client::connection::PortSettings;
use proxy::client::listener::ListenSocket;
use router::manager::ListenerId;
use state::view::Serving;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;
use tracing::{info, warn};
use world::Share;

use super::descriptors::PER_NAMED_LISTENER;
use super::services::Services;
use super::sockets::ClientPorts;
use super::worker_count;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long an update waits for the workers to empty the accept queues of removed listeners.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// One worker's sockets, by a number that no later listener reuses.
pub type WorkerSockets = BTreeMap<u64, ListenSocket>;

/// Why this node cannot open a listener.
#[derive(Debug, thiserror::Error)]
enum OpenError {
    #[error("the node file has a listener with this name; rename one of them")]
    NameTaken,
    #[error("the node file uses port {port} for {setting}; choose another port")]
    PortTaken { port: u16, setting: String },
    #[error("the listener {other} of an earlier revision still has port {port}")]
    PortNotReleased { port: u16, other: ListenerName },
    #[error("the node file has neither http.listen nor https.listen, which provide the IP address")]
    NoAddress,
    #[error("the limit on open files allows no more listeners; raise the hard limit (`ulimit -Hn`)")]
    NoDescriptors,
    #[error(transparent)]
    Bind(#[from] io::Error),
    #[error(transparent)]
    Tls(#[from] TlsError),
}

pub struct ListenerManager {
    services: Services,
    tls: SharedTls,
    plain: PortSettings,
    /// The node file's client ports, with their keys.
    reserved_ports: BTreeMap<u16, String>,
    descriptors: Arc<Semaphore>,
    /// A worker is subscribed from its start until its drain.
    workers: Vec<watch::Sender<WorkerSockets>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// A removed listener stays until its sockets are closed. With `SO_REUSEPORT`, a successor would share
    /// its clients.
    by_port: BTreeMap<u16, BoundListener>,
    next_number: u64,
    failures: Vec<ListenerFailure>,
}

struct BoundListener {
    number: u64,
    port: Arc<ConfiguredPort>,
    /// One per worker.
    sockets: Vec<ListenSocket>,
    _descriptors: OwnedSemaphorePermit,
}

impl BoundListener {
    fn is_removed(&self) -> bool {
        self.port.is_removed.load(Ordering::Relaxed)
    }
}

impl ListenerManager {
    /// - `stopping`: see [`PortSettings::stopping`].
    pub fn new(
        services: &Services,
        tls: SharedTls,
        ports: &ClientPorts,
        stopping: &Arc<AtomicBool>,
    ) -> Arc<Self> {
        let proxies = Arc::clone(&ports.proxies);
        let workers = 0..worker_count(&services.world, &services.file);
        Arc::new(Self {
            services: services.clone(),
            tls,
            plain: PortSettings { proxies, stopping: stopping.clone(), ..PortSettings::default() },
            reserved_ports: ports.settings_by_port(),
            descriptors: Arc::new(Semaphore::new(services.descriptors.listeners)),
            workers: workers.map(|_| watch::Sender::default()).collect(),
            state: Mutex::default(),
        })
    }

    /// Listeners are opened only while every worker is subscribed.
    pub fn subscribe(&self, worker: usize) -> watch::Receiver<WorkerSockets> {
        self.workers[worker].subscribe()
    }

    /// Follows the active revision, and retries the listeners that failed.
    pub async fn run(&self) {
        let mut activated = self.services.activated.subscribe();
        loop {
            let is_complete = self.update().await;
            tokio::select! {
                biased;
                // `services` holds the sender.
                _ = activated.changed() => {}
                () = self.services.world.clock.sleep(RETRY_INTERVAL), if !is_complete => {}
            }
        }
    }

    /// The first attempt to open the listeners, once the workers have started.
    pub async fn open(&self) {
        if !self.update().await {
            // Wakes the job, which retries.
            self.services.activated.send_modify(|_| {});
        }
    }

    /// Returns whether nothing is left to retry.
    async fn update(&self) -> bool {
        let mut state = self.state.lock().await;
        let Services { activated, routes, replica, .. } = &self.services;
        // Read first, so that the listeners are at least as new as the reported revision.
        let serving = activated.borrow().clone();
        let wanted = routes.listeners();
        self.close_removed(&mut state, &wanted).await;
        if self.workers.iter().all(|worker| !worker.is_closed()) {
            self.open_missing(&mut state, wanted);
        }
        let failures = describe_failures(&state.failures);
        // The failures come first, because the report is truncated.
        let parts: Vec<&str> = failures.as_deref().into_iter().chain(serving.problem.as_deref()).collect();
        let problem = (!parts.is_empty()).then(|| parts.join("\n"));
        routes.set_listener_problem(failures);
        replica.set_serving(Serving::new(serving.revision, problem.as_deref()));
        state.failures.is_empty() && !state.by_port.values().any(BoundListener::is_removed)
    }

    async fn close_removed(&self, state: &mut State, wanted: &[ListenerId]) {
        let wanted = BTreeSet::from_iter(wanted);
        let mut removed_ports = Vec::new();
        for (port, bound) in &state.by_port {
            if bound.is_removed() || !wanted.contains(&bound.port.id) {
                bound.port.is_removed.store(true, Ordering::Relaxed);
                for worker in &self.workers {
                    worker.send_if_modified(|sockets| sockets.remove(&bound.number).is_some());
                }
                removed_ports.push(*port);
            }
        }

        let close_all = async {
            for port in removed_ports {
                let bound = &state.by_port[&port];
                for socket in &bound.sockets {
                    socket.close().await;
                }
                info!(listener = %bound.port.id.name, port, "closed a listener; draining its connections");
                state.by_port.remove(&port);
            }
        };
        // The next update closes the rest.
        let _ = timeout(CLOSE_TIMEOUT, close_all).await;
    }

    fn open_missing(&self, state: &mut State, wanted: Vec<ListenerId>) {
        let mut failures = Vec::new();
        for id in wanted {
            let Err(error) = self.ensure_open(state, &id) else { continue };
            let failure = ListenerFailure { name: id.name, port: id.port, reason: error.to_string() };
            if !state.failures.contains(&failure) {
                warn!(listener = %failure.name, %error, "cannot open a listener; retrying every second");
            }
            failures.push(failure);
        }
        state.failures = failures;
    }

    fn ensure_open(&self, state: &mut State, id: &ListenerId) -> Result<(), OpenError> {
        match state.by_port.get(&id.port) {
            Some(bound) if bound.port.id == *id && !bound.is_removed() => return Ok(()),
            Some(bound) => {
                return Err(OpenError::PortNotReleased { port: id.port, other: bound.port.id.name.clone() });
            }
            None => {}
        }
        let address = self.address_of(id)?;
        let bound = self.bind(id, address, state.next_number)?;
        state.next_number += 1;
        for (worker, socket) in self.workers.iter().zip(&bound.sockets) {
            worker.send_modify(|sockets| drop(sockets.insert(bound.number, socket.clone())));
        }
        state.by_port.insert(id.port, bound);
        info!(listener = %id.name, %address, tls = id.is_tls, "listening");
        Ok(())
    }

    fn address_of(&self, id: &ListenerId) -> Result<SocketAddr, OpenError> {
        let file = &self.services.file;
        if file.listeners.contains_key(&id.name) {
            return Err(OpenError::NameTaken);
        }
        // Binding would succeed, because the workers share these ports with `SO_REUSEPORT`.
        if let Some(setting) = self.reserved_ports.get(&id.port) {
            return Err(OpenError::PortTaken { port: id.port, setting: setting.clone() });
        }
        let https = file.https.as_ref().map(|https| https.listen);
        let mut address = file.http.listen.or(https).ok_or(OpenError::NoAddress)?;
        address.set_port(id.port);
        Ok(address)
    }

    /// Binds a socket for every worker, or none.
    fn bind(&self, id: &ListenerId, address: SocketAddr, number: u64) -> Result<BoundListener, OpenError> {
        let Services { world, routes, connections, .. } = &self.services;
        let needed = PER_NAMED_LISTENER as u32 * self.workers.len() as u32;
        let spare = self.descriptors.clone().try_acquire_many_owned(needed).ok();
        let descriptors =
            spare.or_else(|| connections.try_reserve(needed)).ok_or(OpenError::NoDescriptors)?;
        let tls = id.is_tls.then(|| self.tls.for_listener()).transpose()?;
        let port = Arc::new(ConfiguredPort {
            id: id.clone(),
            routes: routes.clone(),
            tls,
            is_removed: Arc::default(),
        });
        let settings = PortSettings { configured: Some(port.clone()), ..self.plain.clone() };
        let share = if self.workers.len() == 1 { Share::Exclusive } else { Share::ReusePort };
        let bind = |_| Ok(ListenSocket::new(world.net.bind(address, share)?, settings.clone()));
        let sockets = self.workers.iter().map(bind).collect::<io::Result<_>>()?;
        Ok(BoundListener { number, port, sockets, _descriptors: descriptors })
    }
}
