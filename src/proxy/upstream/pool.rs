//! The upstream connection pool of one worker thread. `connections_max` bounds each upstream, and tenants share it
//! through a [`FairSemaphore`].

mod connect;
mod discovery;
mod http2;
mod idle;
mod long_lived;
mod maintenance;
mod pooled;
mod transport;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use config::ids::UpstreamName;
use config::meter::Api;
use config::upstream::{Protocol, Upstream};
use gateway_io::fair_semaphore::{FairSemaphore, Permit, QueueFull};
use gateway_io::stream::tls_client::TlsClient;
use http::HeaderMap;
use message::rejection::Rejection;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use world::capacity::{Owner, Usage};
use world::{BootNs, World};

use self::http2::{Http2Connections, Http2Stream};
use self::idle::Idle;
use self::long_lived::{LongLivedLimit, WorkerLimit};
pub(super) use self::pooled::{PooledConnection, ResponseWait};
pub(super) use self::transport::SendError;
use self::transport::{Http1Connection, Transport};
use super::credential::CredentialCache;
use super::endpoints::{Address, AllEndpoints, EndpointConstraints, Endpoints};

/// The connections of one worker thread, by upstream. It is created and used on that thread.
#[derive(Debug)]
pub struct Pool {
    world: World,
    /// The base of relative file paths in the configuration.
    folder: PathBuf,
    endpoints: AllEndpoints,
    requests: Groups,
    copies: Groups,
    long_lived: WorkerLimit,
}

/// One group per upstream definition in use, the newest last. There are several during a canary rollout.
type Groups = Mutex<BTreeMap<UpstreamName, Vec<Arc<Group>>>>;

/// What a connection is used for. Each kind has its own connections and its own limit, so a mirror that hangs
/// takes no connections from a route that uses the same upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// Client and forward-auth requests.
    Requests,
    /// Mirrored requests.
    Mirrored,
}

/// The connections for one kind of traffic to one upstream definition.
#[derive(Debug)]
struct Group {
    world: World,
    upstream: Arc<Upstream>,
    /// An equal definition from a later revision. Comparing pointers avoids a deep comparison per request.
    alias: ArcSwapOption<Upstream>,
    /// `None`: plaintext.
    tls_client: Option<TlsClient>,
    credential: Option<Box<CredentialCache>>,
    endpoints: Arc<Endpoints>,
    /// HTTP/2 connections, by address id.
    shared: Mutex<BTreeMap<u64, Arc<Http2Connections>>>,
    last_used: Mutex<Instant>,
    /// Whether it was used since the last sweep.
    is_used: AtomicBool,
    /// One permit per request in flight, except those that count against `long_lived`.
    permits: FairSemaphore<Owner>,
    long_lived: LongLivedLimit,
    /// Idle HTTP/1.1 connections, oldest first. Together with the busy ones they stay within
    /// `connections_max`.
    idle: Mutex<VecDeque<Idle>>,
    /// Whether a connection has stayed open after a streamed response.
    survives_streams: AtomicBool,
}

/// The length of the wait queue, per unit of `connections_max`.
const WAITERS_PER_CONNECTION: usize = 4;

impl Group {
    fn new(upstream: Arc<Upstream>, endpoints: Arc<Endpoints>, pool: &Pool) -> Self {
        let in_flight_max = match upstream.protocol {
            Protocol::Http1 => upstream.connections_max as usize,
            Protocol::Http2 => upstream.connections_max as usize * upstream.streams_max as usize,
        };
        let queue_max = WAITERS_PER_CONNECTION * upstream.connections_max as usize;
        let tls_client = upstream.tls.clone();
        let tls_client = tls_client
            .map(|tls| TlsClient::new(pool.world.clone(), pool.folder.clone(), tls, upstream.protocol));
        let credential = upstream.credential.clone();
        let credential =
            credential.map(|it| CredentialCache::new(pool.world.clone(), pool.folder.clone(), it));
        Self {
            world: pool.world.clone(),
            credential: credential.map(Box::new),
            long_lived: LongLivedLimit::new(upstream.long_lived_max, pool.long_lived.clone()),
            upstream,
            alias: ArcSwapOption::empty(),
            tls_client,
            endpoints,
            shared: Mutex::default(),
            last_used: Mutex::new(Instant::now()),
            is_used: AtomicBool::new(true),
            permits: FairSemaphore::new(in_flight_max, queue_max),
            idle: Mutex::default(),
            survives_streams: AtomicBool::new(false),
        }
    }

    /// Adds the upstream's credential, if it has one.
    async fn authorize(&self, api: Option<Api>, headers: &mut HeaderMap) -> Result<(), Rejection> {
        let Some(credential) = &self.credential else { return Ok(()) };
        let result = credential.authorize(api, headers).await;
        result.map_err(|why| Rejection::UpstreamCredential { upstream: self.upstream.name.clone(), why })
    }

    /// The HTTP/2 connections to an address.
    fn shared(&self, address: &Address) -> Arc<Http2Connections> {
        Arc::clone(self.shared.lock().entry(address.id).or_default())
    }

    fn shared_count(&self) -> usize {
        self.shared.lock().values().map(|shared| shared.count()).sum()
    }

    fn connections_max(&self) -> usize {
        self.upstream.connections_max as usize
    }

    fn in_flight(&self) -> usize {
        self.connections_max().saturating_sub(self.permits.available_permits())
    }

    /// A connection to `address` that is available now, and whether it was used before.
    fn ready(
        &self,
        address: &Address,
        wish: &EndpointConstraints,
        now: Instant,
    ) -> Option<(Transport, bool)> {
        match self.upstream.protocol {
            Protocol::Http1 => {
                self.take_idle(address.id, wish, now).map(|link| (Transport::Http1(link), true))
            }
            Protocol::Http2 => self.shared(address).stream().map(http2_transport),
        }
    }

    fn sweep(&self) {
        self.endpoints.follow_set();
        let idle_timeout = self.upstream.idle_timeout;
        let has = |address| self.endpoints.has(address);
        self.shared.lock().retain(|address, shared| {
            shared.sweep(if has(*address) { idle_timeout } else { Duration::ZERO });
            has(*address) || shared.count() > 0
        });
        let is_usable =
            |it: &mut Idle| it.link.client.is_quiet() && it.since.elapsed() < idle_timeout && has(it.address);
        let mut idle = self.idle.lock();
        idle.retain_mut(is_usable);
        // With 5,000 upstreams, the buffers of one idle connection each would take 40 MB.
        idle.iter_mut().for_each(|it| it.link.client.release_buffer());
    }

    /// Time since the group was last used.
    fn unused(&self) -> Duration {
        let mut last_used = self.last_used.lock();
        if self.is_used.swap(false, Ordering::Relaxed) {
            *last_used = Instant::now();
        }
        last_used.elapsed()
    }

    /// Whether another request could start without queueing.
    fn has_room(&self) -> bool {
        self.permits.available_permits() > 0
    }

    /// Waits at most `connect_timeout` for a permit.
    async fn permit(&self, owner: &Owner) -> Result<Permit<Owner>, Rejection> {
        if let Some(permit) = self.permits.try_acquire(owner) {
            return Ok(permit);
        }
        match timeout(self.upstream.connect_timeout, self.permits.acquire(owner)).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(QueueFull)) => {
                Err(Rejection::Overloaded { what: "too many requests waiting for an upstream connection" })
            }
            Err(_) => Err(Rejection::Overloaded { what: "no upstream connection became free in time" }),
        }
    }
}

impl Pool {
    /// Creates an empty pool, on the thread that will use it. Its maintenance task exits when the pool is
    /// dropped.
    ///
    /// `folder` is the base of relative file paths. `endpoints` is the health state that all threads share.
    pub fn new(world: World, folder: PathBuf, endpoints: AllEndpoints) -> Arc<Self> {
        let pool = Arc::new(Self {
            long_lived: WorkerLimit::new(world.net.descriptors_max()),
            world,
            folder,
            endpoints,
            requests: Groups::default(),
            copies: Groups::default(),
        });
        tokio::spawn(maintenance::run(Arc::downgrade(&pool)));
        pool
    }

    /// An idle connection to the next endpoint, if there is one. Never waits.
    pub fn idle(
        &self,
        upstream: &Arc<Upstream>,
        traffic: Traffic,
        owner: &Owner,
        wish: &EndpointConstraints,
        now: Instant,
    ) -> Option<Box<PooledConnection>> {
        let group = self.group(upstream, traffic);
        let permit = group.permits.try_acquire(owner)?;
        let address = group.endpoints.pick(wish, || self.world.clock.boot())?;
        let wire = group.ready(&address, wish, now)?;
        group.endpoints.advance();
        Some(PooledConnection::new(group, address, wire, permit))
    }

    /// Gets an idle or new connection to `upstream`; with `fresh`, always a new one. An unreachable endpoint
    /// is skipped, which is safe because nothing has been sent yet.
    ///
    /// # Errors
    /// [`Rejection::Overloaded`] if no connection became free in time, [`Rejection::UpstreamUnreachable`] if no
    /// endpoint is reachable, [`Rejection::NoEndpoints`] if there is none.
    pub async fn checkout(
        &self,
        upstream: &Arc<Upstream>,
        traffic: Traffic,
        owner: &Owner,
        fresh: bool,
        wish: &EndpointConstraints,
    ) -> Result<Box<PooledConnection>, Rejection> {
        let group = self.group(upstream, traffic);
        group.endpoints.require_any()?;
        let permit = group.permit(owner).await?;
        let mut wish = wish.clone();
        let mut why = "no endpoint available".to_owned();
        let begun = Instant::now();
        let mut is_first = true;
        while let Some(address) = group.endpoints.pick_or_wait(&wish, || self.world.clock.boot()).await {
            group.endpoints.advance();
            let opened = match (!fresh).then(|| group.ready(&address, &wish, Instant::now())).flatten() {
                Some(ready) => Ok(ready),
                None => {
                    if wish.is_unrepeatable {
                        group.replace_oldest(address.id);
                    }
                    self.open(&group, &address, fresh).await
                }
            };
            match opened {
                Ok(wire) => return Ok(PooledConnection::new(group, address, wire, permit)),
                Err(error) => why = format!("{address}: {error}"),
            }
            wish.tried.push(address.id);
            // Each attempt can take `connect_timeout`, so many unresponsive endpoints would outlast any
            // client. A second endpoint is always tried, even if `response_timeout` is the shorter timeout.
            if !is_first && begun.elapsed() >= group.upstream.response_timeout {
                break;
            }
            is_first = false;
        }
        group.endpoints.require_any()?;
        Err(Rejection::UpstreamUnreachable { upstream: upstream.name.clone(), why })
    }

    /// Adds the upstream's credential to a request. `api` is that of the route's meter.
    ///
    /// # Errors
    /// [`Rejection::UpstreamCredential`] if the secret cannot be read.
    pub async fn authorize(
        &self,
        upstream: &Arc<Upstream>,
        traffic: Traffic,
        api: Option<Api>,
        headers: &mut HeaderMap,
    ) -> Result<(), Rejection> {
        self.group(upstream, traffic).authorize(api, headers).await
    }

    pub fn now(&self) -> BootNs {
        self.world.clock.boot()
    }

    /// Whether a retry could start without queueing.
    pub fn has_room(&self, upstream: &Arc<Upstream>, traffic: Traffic) -> bool {
        self.group(upstream, traffic).has_room()
    }

    /// Requests in flight to each upstream, without mirrored ones.
    pub(super) fn usage(&self) -> Vec<(UpstreamName, Usage)> {
        let groups = self.requests.lock();
        groups.values().flatten().map(|group| (group.upstream.name.clone(), group.permits.usage())).collect()
    }

    /// Tunnels and streamed responses, by upstream and for the whole worker.
    pub(super) fn long_lived_usage(&self) -> Vec<Usage> {
        self.requests.lock().values().flatten().flat_map(|group| group.long_lived.usage()).collect()
    }

    /// The upstream's endpoints, whose state all threads share.
    pub fn endpoints(&self, upstream: &Arc<Upstream>, traffic: Traffic) -> Arc<Endpoints> {
        Arc::clone(&self.group(upstream, traffic).endpoints)
    }

    /// The group of this upstream definition, created on first use.
    fn group(&self, upstream: &Arc<Upstream>, traffic: Traffic) -> Arc<Group> {
        let groups = match traffic {
            Traffic::Requests => &self.requests,
            Traffic::Mirrored => &self.copies,
        };
        let mut groups = groups.lock();
        let held = groups.get(&upstream.name).map_or(&[][..], Vec::as_slice);
        let is_known = |it: &&Arc<Group>| {
            Arc::ptr_eq(&it.upstream, upstream)
                || it.alias.load().as_ref().is_some_and(|alias| Arc::ptr_eq(alias, upstream))
        };
        if let Some(group) = held.iter().find(is_known) {
            group.is_used.store(true, Ordering::Relaxed);
            return group.clone();
        }
        if let Some(group) = held.iter().find(|it| it.upstream == *upstream) {
            group.alias.store(Some(upstream.clone()));
            return group.clone();
        }
        let endpoints = self.endpoints.of(upstream);
        let group = Arc::new(Group::new(upstream.clone(), endpoints, self));
        groups.entry(upstream.name.clone()).or_default().push(group.clone());
        group
    }
}

fn http2_transport(place: Http2Stream) -> (Transport, bool) {
    let reused = place.reused;
    (Transport::Http2(Box::new(place)), reused)
}

#[cfg(test)]
mod tests;
