//! The upstream connection pool of one worker thread. `connections_max` bounds each upstream, and tenants
//! share it through a [`FairSemaphore`].

mod connect;
mod discovery;
mod http2;
mod idle;
mod limits;
mod long_lived;
mod maintenance;
mod permit_queue;
mod pooled;
mod tcp;
mod transport;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use config::ids::UpstreamName;
use config::meter::Api;
use config::profile::Profile;
use config::upstream::{Protocol, Upstream};
use gateway_io::fair_semaphore::FairSemaphore;
use gateway_io::stream::tls_client::{CertificateStore, TlsClient};
use http::HeaderMap;
use message::flow_control::WindowBudget;
use message::rejection::Rejection;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use world::capacity::{Owner, Usage};
use world::{BootNs, World};

use self::http2::Http2Connections;
use self::idle::Idle;
use self::long_lived::{LongLivedLimit, WorkerLimit};
use self::permit_queue::PermitQueue;
pub(super) use self::pooled::PooledConnection;
pub use self::tcp::TcpConnection;
pub(super) use self::transport::SendError;
use self::transport::{Acquired, Http1Connection, Transport};
use super::credential::CredentialCache;
use super::endpoints::{Address, AllEndpoints, EndpointConstraints, Endpoints};
use crate::pacing::Pacer;

/// The connections of one worker thread, by upstream. It is created and used on that thread.
#[derive(Debug)]
pub struct Pool {
    pub(super) world: World,
    /// The base of relative file paths in the configuration.
    folder: PathBuf,
    certificates: OnceLock<Arc<dyn CertificateStore>>,
    endpoints: AllEndpoints,
    requests: Groups,
    transparent: Groups,
    mirrored: Groups,
    long_lived: WorkerLimit,
    /// Permits for large response buffers. Unset: all buffers are small.
    large_reads: OnceLock<FairSemaphore<Owner>>,
    /// For the windows of HTTP/2 responses. Unset: the pool gets a budget of its own.
    window_budget: OnceLock<WindowBudget<Owner>>,
    /// Unset: the worker never lags.
    pacer: OnceLock<Arc<Pacer>>,
}

/// One group per upstream definition in use, the newest last. There are several during a canary rollout.
type Groups = Mutex<BTreeMap<UpstreamName, Vec<Arc<Group>>>>;

/// What a connection is used for. Each kind has its own connections and its own limit, so a mirror that hangs
/// takes no connections from a route that uses the same upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// Requests of strict routes, and forward-auth requests.
    Requests,
    /// Requests of transparent routes.
    Transparent,
    /// Mirrored requests.
    Mirrored,
}

impl Traffic {
    /// For the client requests of a route.
    #[inline]
    pub fn of(profile: Profile) -> Self {
        match profile {
            Profile::Strict => Self::Requests,
            Profile::Transparent => Self::Transparent,
        }
    }

    #[inline]
    pub fn profile(self) -> Profile {
        if self == Self::Transparent { Profile::Transparent } else { Profile::Strict }
    }
}

/// The connections for one kind of traffic to one upstream definition.
#[derive(Debug)]
struct Group {
    world: World,
    upstream: Arc<Upstream>,
    profile: Profile,
    /// For a transparent group: the strict one of the same definition, with which it shares limits.
    strict: Option<Arc<Group>>,
    /// The inverse of `strict`.
    transparent: Mutex<Weak<Group>>,
    connections_max: usize,
    /// Whether `connections_max` follows from the node's limit on open files.
    has_node_limit: bool,
    /// An equal definition from a later revision. Comparing pointers avoids a deep comparison per request.
    alias: ArcSwapOption<Upstream>,
    /// `None`: plaintext.
    tls_client: Option<TlsClient>,
    credential: Option<Box<CredentialCache>>,
    endpoints: Arc<Endpoints>,
    /// HTTP/2 connections, by address id.
    http2: Mutex<BTreeMap<u64, Arc<Http2Connections>>>,
    last_used: Mutex<Instant>,
    /// Whether it was used since the last sweep.
    is_used: AtomicBool,
    /// One permit per request in flight, except those that count against `long_lived`.
    permits: FairSemaphore<Owner>,
    queue: Arc<PermitQueue>,
    /// One permit per abandoned request that is kept open. Half of `permits` remain for clients that wait.
    witnesses: Arc<Semaphore>,
    /// One permit per write that keeps one of `permits` after its timeout. They take at most a quarter.
    late_writes: FairSemaphore<Owner>,
    long_lived: LongLivedLimit,
    /// Shared by all groups of the worker.
    large_reads: Option<FairSemaphore<Owner>>,
    /// Idle HTTP/1.1 connections, oldest first. Together with the busy ones they stay within
    /// `connections_max`.
    idle: Mutex<VecDeque<Idle>>,
    /// Whether a connection has stayed open after a streamed response.
    survives_streams: AtomicBool,
}

impl Group {
    /// With `strict`, the group is for transparent routes.
    fn new(
        upstream: Arc<Upstream>,
        endpoints: Arc<Endpoints>,
        strict: Option<Arc<Self>>,
        pool: &Pool,
    ) -> Self {
        let profile = if strict.is_some() { Profile::Transparent } else { Profile::Strict };
        let own_limit = profile.connections_max(&upstream);
        let connections_max = own_limit.map_or_else(|| pool.connections_max(), |limit| limit as usize);
        let (permits, queue) = match &strict {
            Some(strict) if own_limit.is_some() => (strict.permits.clone(), strict.queue.clone()),
            _ => limits::permits(&upstream, connections_max),
        };
        let witnesses = match &strict {
            Some(strict) if own_limit.is_some() => strict.witnesses.clone(),
            _ => Arc::new(Semaphore::new(permits.available_permits() / 2)),
        };
        let late_writes = match &strict {
            Some(strict) if own_limit.is_some() => strict.late_writes.clone(),
            _ => FairSemaphore::new(permits.available_permits() / 4, 0),
        };
        let long_lived = match &strict {
            Some(strict) => strict.long_lived.clone(),
            None => LongLivedLimit::new(upstream.long_lived_max, pool.long_lived.clone()),
        };

        let tls_client = upstream.tls.clone().map(|tls| {
            TlsClient::new(pool.world.clone(), pool.folder.clone(), tls, upstream.protocol)
                .with_store(pool.certificates.get().cloned())
        });
        let credential = upstream
            .credential
            .clone()
            .map(|settings| CredentialCache::new(pool.world.clone(), pool.folder.clone(), settings));

        Self {
            world: pool.world.clone(),
            credential: credential.map(Box::new),
            long_lived,
            large_reads: pool.large_reads.get().cloned(),
            profile,
            strict,
            transparent: Mutex::default(),
            connections_max,
            has_node_limit: own_limit.is_none(),
            upstream,
            alias: ArcSwapOption::empty(),
            tls_client,
            endpoints,
            http2: Mutex::default(),
            last_used: Mutex::new(Instant::now()),
            is_used: AtomicBool::new(true),
            permits,
            queue,
            witnesses,
            late_writes,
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
    fn http2(&self, address: &Address) -> Arc<Http2Connections> {
        Arc::clone(self.http2.lock().entry(address.id).or_default())
    }

    fn http2_count(&self) -> usize {
        self.http2.lock().values().map(|http2| http2.count()).sum()
    }

    fn in_flight(&self) -> usize {
        self.connections_max.saturating_sub(self.permits.available_permits())
    }

    /// A connection to `address` that is available now.
    fn try_reuse(
        &self,
        address: &Address,
        constraints: &EndpointConstraints,
        now: Instant,
    ) -> Option<Acquired> {
        match self.upstream.protocol {
            Protocol::Http1 => {
                let connection = self.take_idle(address.id, constraints, now)?;
                Some(Acquired { transport: Transport::Http1(connection), is_reused: true })
            }
            Protocol::Http2 => self.http2(address).stream().map(Acquired::from),
            Protocol::Tcp => None,
        }
    }

    /// Closes the idle connections that have timed out, or whose address the upstream no longer has.
    fn sweep(&self) {
        self.endpoints.follow_set();
        let idle_timeout = self.upstream.idle_timeout;
        let has_address = |address| self.endpoints.has(address);

        self.http2.lock().retain(|address, connections| {
            connections.sweep(if has_address(*address) { idle_timeout } else { Duration::ZERO });
            has_address(*address) || connections.count() > 0
        });

        let mut idle = self.idle.lock();
        idle.retain_mut(|entry| {
            entry.connection.client.is_quiet()
                && entry.since.elapsed() < idle_timeout
                && has_address(entry.address)
        });
        // With 5,000 upstreams, the buffers of one idle connection each would take 40 MB.
        for entry in idle.iter_mut() {
            entry.connection.client.release_buffer();
        }
    }

    /// Time since the group was last used.
    fn unused_for(&self) -> Duration {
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
            certificates: OnceLock::new(),
            large_reads: OnceLock::new(),
            window_budget: OnceLock::new(),
            pacer: OnceLock::new(),
            endpoints,
            requests: Groups::default(),
            transparent: Groups::default(),
            mirrored: Groups::default(),
        });
        tokio::spawn(maintenance::run(Arc::downgrade(&pool)));
        pool
    }

    /// Provides the client certificates for `tls.stored_certificate`. Call it before the first request.
    pub fn present_stored(&self, certificates: Arc<dyn CertificateStore>) {
        self.certificates.get_or_init(|| certificates);
    }

    /// Lets so many responses at a time use a large buffer. Call it before the first request.
    pub fn allow_large_reads(&self, responses_max: usize) {
        self.large_reads.get_or_init(|| FairSemaphore::new(responses_max, 0));
    }

    /// Lets the windows of HTTP/2 responses grow within the node's budget. Call it before the first request.
    pub fn share_window_budget(&self, budget: WindowBudget<Owner>) {
        self.window_budget.get_or_init(|| budget);
    }

    /// Lets requests wait longer while the lag of this pacer's worker keeps the pool full. Call it before the
    /// first request.
    pub fn pace_with(&self, pacer: Arc<Pacer>) {
        self.pacer.get_or_init(|| pacer);
    }

    fn pacer(&self) -> &Pacer {
        self.pacer.get_or_init(Arc::default)
    }

    /// An idle connection to the next endpoint, if there is one. Never waits.
    pub fn try_checkout_idle(
        &self,
        upstream: &Arc<Upstream>,
        traffic: Traffic,
        owner: &Owner,
        constraints: &EndpointConstraints,
        now: Instant,
    ) -> Option<Box<PooledConnection>> {
        let group = self.group(upstream, traffic);
        let permit = group.try_permit(owner)?;
        let address = group.endpoints.pick(constraints, || self.world.clock.boot())?;
        let acquired = group.try_reuse(&address, constraints, now)?;
        group.endpoints.advance_turn();
        Some(PooledConnection::new(group, address, acquired, permit))
    }

    /// Gets an idle or new connection to `upstream`; with `fresh`, always a new one. An unreachable endpoint
    /// is skipped, which is safe because nothing has been sent yet.
    ///
    /// # Errors
    /// [`Rejection::UpstreamFull`] if no connection became free in time, [`Rejection::UpstreamUnreachable`]
    /// if no endpoint is reachable, [`Rejection::NoEndpoints`] if there is none.
    pub async fn checkout(
        &self,
        upstream: &Arc<Upstream>,
        traffic: Traffic,
        owner: &Owner,
        fresh: bool,
        constraints: &EndpointConstraints,
    ) -> Result<Box<PooledConnection>, Rejection> {
        let group = self.group(upstream, traffic);
        group.endpoints.require_any()?;
        let permit = group.permit(owner, constraints, self.pacer()).await?;

        let mut constraints = constraints.clone();
        let mut why = "no endpoint available".to_owned();
        let mut limit = None;
        let begun = Instant::now();
        let mut is_first_endpoint = true;
        while let Some(address) = group.endpoints.pick_or_wait(&constraints, || self.world.clock.boot()).await
        {
            group.endpoints.advance_turn();
            let ready = if fresh { None } else { group.try_reuse(&address, &constraints, Instant::now()) };
            let opened = match ready {
                Some(ready) => Ok(ready),
                None => {
                    if constraints.is_unrepeatable {
                        // Such a request skips connections that were idle for long, so the new one replaces
                        // one of them.
                        group.close_oldest_if_stale(address.id);
                    }
                    self.open(&group, &address, fresh).await
                }
            };
            match opened {
                Ok(acquired) => return Ok(PooledConnection::new(group, address, acquired, permit)),
                Err(error) => {
                    why = format!("{address}: {error}");
                    limit = error.limit();
                }
            }

            constraints.tried.push(address.id);
            // Each attempt can take `connect_timeout`, so many unresponsive endpoints would outlast any
            // client. A second endpoint is always tried, even if `response_timeout` is the shorter timeout.
            if !is_first_endpoint && begun.elapsed() >= group.upstream.response_timeout {
                break;
            }
            is_first_endpoint = false;
        }

        // The endpoint set may have become empty meanwhile, which has an error of its own.
        group.endpoints.require_any()?;
        Err(Rejection::UpstreamUnreachable { upstream: upstream.name.clone(), why, limit })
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

    pub fn net(&self) -> &dyn world::Net {
        &*self.world.net
    }

    pub fn clock(&self) -> &Arc<dyn world::Clock> {
        &self.world.clock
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
        let mut usage = Vec::new();
        for groups in [&self.requests, &self.transparent] {
            let groups = groups.lock();
            usage.extend(
                groups.values().flatten().map(|group| (group.upstream.name.clone(), group.permits.usage())),
            );
        }
        usage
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
            Traffic::Transparent => &self.transparent,
            Traffic::Mirrored => &self.mirrored,
        };
        let mut groups = groups.lock();
        let definitions = groups.get(&upstream.name).map_or(&[][..], Vec::as_slice);

        // Nearly every request finds its group by pointer.
        let is_same_pointer = |group: &&Arc<Group>| {
            Arc::ptr_eq(&group.upstream, upstream)
                || group.alias.load().as_ref().is_some_and(|alias| Arc::ptr_eq(alias, upstream))
        };
        if let Some(group) = definitions.iter().find(is_same_pointer) {
            group.is_used.store(true, Ordering::Relaxed);
            return group.clone();
        }

        // A new revision that leaves the upstream unchanged keeps its connections.
        if let Some(group) = definitions.iter().find(|group| group.upstream == *upstream) {
            group.alias.store(Some(upstream.clone()));
            return group.clone();
        }

        let endpoints = self.endpoints.of(upstream);
        let strict = (traffic == Traffic::Transparent).then(|| self.group(upstream, Traffic::Requests));
        let group = Arc::new(Group::new(upstream.clone(), endpoints, strict, self));
        if let Some(strict) = &group.strict {
            *strict.transparent.lock() = Arc::downgrade(&group);
        }
        groups.entry(upstream.name.clone()).or_default().push(group.clone());
        group
    }
}

#[cfg(test)]
mod tests;
