//! The endpoints of each upstream with their addresses, load and health. All worker threads share this state.

mod adaptive_concurrency;
mod cooldown;
mod ejection;
mod endpoint_set;
mod load_balancing;
pub mod outlier;
mod path_history;
mod registry;
mod report;
mod retry_budget;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use config::route::Importance;
use config::upstream::{Balance, Endpoint, HealthCheck, Upstream};
use http::HeaderValue;
use message::head::host_of;
use parking_lot::Mutex;
use smallvec::SmallVec;
use world::{BootNs, Service};

use self::adaptive_concurrency::ConcurrencyLimiter;
use self::cooldown::Cooldowns;
use self::endpoint_set::{FollowedSet, Views};
use self::load_balancing::{Candidate, Candidates, consistent_hash, least_busy, round_robin};
use self::outlier::{EjectionReason, EndpointHealth, Gate};
pub use self::path_history::PathHash;
pub use self::registry::{ActiveUpstreams, AllEndpoints};
use self::retry_budget::RetryBudget;

/// The endpoints of one upstream definition.
#[derive(Debug)]
pub struct Endpoints {
    upstream: Arc<Upstream>,
    /// This node's zone.
    zone: Option<Arc<str>>,
    /// One or more per endpoint.
    addresses: ArcSwap<Vec<Arc<Address>>>,
    /// The source of `addresses`, for an upstream with `endpoint_set`.
    set: Option<FollowedSet>,
    turn: AtomicU64,
    retries: RetryBudget,
    pub cooldowns: Cooldowns,
    limiter: ConcurrencyLimiter,
    /// When the next maintenance tasks are due.
    due: Mutex<Due>,
}

#[derive(Debug, Default)]
struct Due {
    compare: BootNs,
    resolve: BootNs,
    /// By endpoint index: when the DNS lookup started whose result is in use.
    resolved: BTreeMap<usize, BootNs>,
    check: BootNs,
}

/// One resolved address of an endpoint. Load balancing and health tracking work on addresses.
#[derive(Debug)]
pub struct Address {
    /// The index of its endpoint in the configuration, or 0 in an endpoint set.
    pub endpoint: usize,
    pub location: Location,
    /// Stable for the same endpoint, host and port.
    pub id: u64,
    /// `host:port`, for logs.
    pub text: Arc<str>,
    /// The `Host` header for it.
    pub host_header: Option<HeaderValue>,
    is_drained: bool,
    /// It is shutting down, so its failures raise no alert.
    is_terminating: bool,
    /// It is in another zone.
    is_other_zone: bool,
    state: Arc<AddressState>,
}

/// One result of resolving an endpoint.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// An IP address, or a name that has not been resolved yet.
    pub host: Box<str>,
    pub port: u16,
    weight: u32,
    is_standby: bool,
    /// The priority of its SRV record. Lower values come first.
    priority: u16,
    /// The name for the `Host` header.
    name: Box<str>,
}

impl Location {
    /// An address of an endpoint's DNS name.
    pub fn of(endpoint: &Endpoint, host: impl Into<Box<str>>) -> Self {
        Self {
            host: host.into(),
            port: endpoint.port,
            weight: endpoint.weight,
            is_standby: endpoint.is_standby,
            priority: 0,
            name: endpoint.host.as_str().into(),
        }
    }

    /// Whether it belongs to this SRV record.
    pub fn is_at(&self, service: &Service) -> bool {
        (&*self.name, self.port) == (service.host.as_str(), service.port)
    }

    /// An address from an SRV record. `is_first`: no other record has a lower priority value.
    pub fn of_service(
        endpoint: &Endpoint,
        service: &Service,
        host: impl Into<Box<str>>,
        is_first: bool,
    ) -> Self {
        Self {
            host: host.into(),
            port: service.port,
            weight: endpoint.weight * u32::from(service.weight.max(1)),
            is_standby: endpoint.is_standby || !is_first,
            priority: service.priority,
            name: service.host.as_str().into(),
        }
    }
}

/// The statistics and health of an address. They survive configuration changes.
#[derive(Debug, Default)]
struct AddressState {
    /// Higher for an address that was added later.
    generation: u64,
    /// See [`Gate`].
    gate: AtomicU64,
    in_flight: AtomicU32,
    /// Requests in flight whose response head has arrived.
    answered: AtomicU32,
    /// Peak EWMA of the time to the response head: it rises at once, and decays even without requests.
    latency_us: AtomicU32,
    /// The same, without the decay while idle.
    typical_us: AtomicU32,
    requests: AtomicU64,
    failures: AtomicU64,
    is_checked: AtomicBool,
    health: Mutex<EndpointHealth>,
}

impl AddressState {
    fn new(has_check: bool, generation: u64) -> Arc<Self> {
        Arc::new(Self { generation, ..Self::default() }.fork(has_check))
    }

    /// A copy for a definition with another health check, or with none.
    fn fork(&self, has_check: bool) -> Self {
        let (health, Gate(gate)) = {
            let health = self.health.lock();
            health.fork(has_check, Gate(self.gate.load(Ordering::Relaxed)))
        };
        Self {
            generation: self.generation,
            gate: gate.into(),
            latency_us: self.latency_us.load(Ordering::Relaxed).into(),
            typical_us: self.typical_us.load(Ordering::Relaxed).into(),
            requests: self.requests.load(Ordering::Relaxed).into(),
            failures: self.failures.load(Ordering::Relaxed).into(),
            health: Mutex::new(health),
            ..Self::default()
        }
    }
}

/// Shorter latencies count as equal, so that a new endpoint, which may hang, does not get every request.
const LATENCY_US_MIN: u64 = 1_000;

/// How many more requests in flight an endpoint in this zone must have before one in another zone is preferred.
const OTHER_ZONE_PENALTY: u64 = 16;
/// A request's constraints on the choice of endpoint and connection.
#[derive(Clone, Debug, Default)]
pub struct EndpointConstraints {
    /// The key for consistent hashing.
    pub key: Option<u64>,
    /// The ids of the addresses that were already tried.
    pub tried: SmallVec<[u64; 2]>,
    /// It cannot be retried if its connection turns out to be closed, so it needs a new or very recently used
    /// one.
    pub is_unrepeatable: bool,
}

/// Counts one request as in flight at an address, until it is dropped.
#[derive(Debug)]
pub struct Load {
    address: Arc<Address>,
    is_answered: bool,
}

impl Load {
    pub fn new(address: Arc<Address>) -> Self {
        address.state.in_flight.fetch_add(1, Ordering::Relaxed);
        Self { address, is_answered: false }
    }

    /// The response head has arrived. A body may stream indefinitely, so it does not count for adaptive
    /// concurrency.
    pub fn is_answered(&mut self) {
        if !std::mem::replace(&mut self.is_answered, true) {
            self.address.state.answered.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn address(&self) -> &Arc<Address> {
        &self.address
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let known = &self.address.state;
        known.in_flight.fetch_sub(1, Ordering::Relaxed);
        if self.is_answered {
            known.answered.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// FNV-1a, which gives the same result on every node.
pub fn hash(text: &[u8]) -> u64 {
    text.iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

impl Endpoints {
    fn new(
        upstream: Arc<Upstream>,
        zone: Option<Arc<str>>,
        views: Option<&Views>,
        before: Option<&Self>,
    ) -> Self {
        let held = before.map(|before| before.addresses.load_full()).unwrap_or_default();
        let is_checked_alike =
            before.is_some_and(|before| before.upstream.health_check == upstream.health_check);
        let has_check = upstream.health_check.is_some();
        let generation = next_generation(&held);
        let held_by_id = by_id(&held);
        let state_of = |id: u64| match held_by_id.get(&id) {
            Some(known) if is_checked_alike => Arc::clone(&known.state),
            // During a canary rollout both definitions are in use, and each must follow its own health check.
            Some(known) => Arc::new(known.state.fork(has_check)),
            None => AddressState::new(has_check, generation),
        };
        let each = upstream.endpoints.iter().enumerate();
        let addresses = each.flat_map(|(index, endpoint)| {
            // Keep the addresses that were already resolved for this name.
            let known = held.iter().filter(|address| {
                before
                    .and_then(|before| before.upstream.endpoints.get(address.endpoint))
                    .is_some_and(|old| (&old.host, old.port) == (&endpoint.host, endpoint.port))
            });
            let mut locations: Vec<Location> = known
                .map(|address| match Endpoint::is_service(&endpoint.host) {
                    true => address.location.clone(),
                    false => Location::of(endpoint, address.location.host.clone()),
                })
                .collect();
            if locations.is_empty() {
                locations.push(Location::of(endpoint, endpoint.host.as_str()));
            }
            let upstream = &upstream;
            let zone = zone.as_deref();
            locations
                .into_iter()
                .map(move |location| address_of(upstream, index, endpoint, location, zone, state_of))
        });
        let set = upstream
            .endpoint_set
            .clone()
            .zip(views)
            .map(|(name, views)| FollowedSet::new(name, upstream.quorum_loss_endpoint, views));
        let addresses = ArcSwap::from_pointee(match &set {
            Some(set) => set.addresses(&upstream, zone.as_deref(), state_of),
            None => addresses.collect(),
        });
        Self {
            upstream,
            zone,
            addresses,
            set,
            turn: AtomicU64::default(),
            retries: RetryBudget::default(),
            cooldowns: Cooldowns::default(),
            limiter: ConcurrencyLimiter::default(),
            due: Mutex::default(),
        }
    }

    pub fn upstream(&self) -> &Arc<Upstream> {
        &self.upstream
    }

    pub fn addresses(&self) -> Arc<Vec<Arc<Address>>> {
        self.follow_set();
        self.addresses.load_full()
    }

    /// Selects the address for a request. Call [`Endpoints::advance`] once it is used. `None`: all were tried,
    /// or affinity allows no other.
    ///
    /// Healthy endpoints come first, then backup endpoints by priority, then those that await their first health
    /// check, then ejected ones. Drained endpoints are never selected.
    pub fn pick(&self, wish: &EndpointConstraints, now: impl Fn() -> BootNs) -> Option<Arc<Address>> {
        self.follow_set();
        let addresses = self.addresses.load();
        if self.is_pinned(&addresses, wish, &now) {
            return None;
        }
        let turn = self.turn.load(Ordering::Relaxed);
        let is_free = |it: &Address| !it.is_drained && !wish.tried.contains(&it.id);
        let chosen = |is_eligible: &dyn Fn(&Address) -> bool| {
            let mut eligible = addresses.iter().enumerate().filter(|(_, it)| is_free(it) && is_eligible(it));
            // Many upstreams have a single address.
            let first = eligible.next()?;
            let Some(second) = eligible.next() else { return Some(Arc::clone(first.1)) };
            let eligible = [first, second].into_iter().chain(eligible);
            let eligible = eligible.map(|(index, address)| address.candidate(index, &self.upstream.balance));
            let candidates: Candidates = eligible.collect();
            let index = match (&self.upstream.balance, wish.key) {
                (Balance::RoundRobin, _) => round_robin(&candidates, turn),
                (Balance::Hash(_), Some(key)) => {
                    consistent_hash(&candidates, key, self.upstream.hash_balance_factor)
                }
                _ => least_busy(&candidates, turn),
            };
            addresses.get(index?).cloned()
        };
        // Slow start admits a share of the keys, so that a session returns once and does not alternate.
        let roll = wish.key.unwrap_or(turn);
        chosen(&|it| !it.location.is_standby && it.lets_pass(&now, roll))
            // Endpoints in slow start, if there are no others, or else backups.
            .or_else(|| {
                let available = addresses.iter().filter(|it| is_free(it) && it.lets_pass(&now, 0));
                let tier = available.map(|it| it.tier()).min()?;
                chosen(&|it| it.tier() == tier && it.lets_pass(&now, 0))
            })
            // The oldest of the unchecked endpoints, which may be serving requests already.
            .or_else(|| {
                let rank = |it: &Address| (it.tier(), it.state.generation);
                let unchecked = addresses.iter().filter(|it| is_free(it) && it.awaits_first_check());
                let first = unchecked.map(|it| rank(it)).min()?;
                chosen(&|it| rank(it) == first && it.awaits_first_check())
            })
            // Panic mode: all are ejected, and one must take the request.
            .or_else(|| chosen(&|it| it.state.health.lock().why() != Some(EjectionReason::Unreachable)))
            .or_else(|| {
                let free = addresses.iter().filter(|it| is_free(it));
                free.min_by_key(|address| address.state.health.lock().ends()).cloned()
            })
    }

    /// Whether the request has tried its session's endpoint, and that endpoint is still in service.
    fn is_pinned(
        &self,
        addresses: &[Arc<Address>],
        wish: &EndpointConstraints,
        now: impl Fn() -> BootNs,
    ) -> bool {
        wish.key.is_some()
            && self.upstream.has_affinity()
            && addresses.iter().any(|it| wish.tried.contains(&it.id) && it.lets_pass(&now, 0))
    }

    /// Advances the round robin.
    pub fn advance(&self) {
        self.turn.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether the adaptive concurrency limit allows another request.
    pub fn admits(&self, importance: Importance) -> bool {
        !self.upstream.adaptive_concurrency || self.limiter.admits(self.awaiting_response(), importance)
    }

    /// Requests that are waiting for their response head.
    fn awaiting_response(&self) -> u32 {
        let of = |known: &AddressState| {
            let answered = known.answered.load(Ordering::Relaxed);
            known.in_flight.load(Ordering::Relaxed).saturating_sub(answered)
        };
        self.addresses.load().iter().map(|it| of(&it.state)).sum()
    }

    /// Credits the retry budget for one request.
    pub fn earn_retry(&self) {
        self.retries.earn(self.upstream.retries_share.into());
    }

    /// Takes one retry from the budget, if it has one.
    pub fn may_retry(&self) -> bool {
        self.retries.spend()
    }

    /// Records the time until the head of a successful response.
    fn record_latency(&self, address: &Address, us: u32, now: BootNs) {
        if self.upstream.adaptive_concurrency {
            self.limiter.record(us, self.awaiting_response(), now);
        }
        for average in [&address.state.latency_us, &address.state.typical_us] {
            let before = average.load(Ordering::Relaxed);
            average.store(us.max(before - before / 8 + us / 8), Ordering::Relaxed);
        }
    }

    /// Whether there is a healthy address that the request has not tried, and may go to.
    pub fn has_other(&self, wish: &EndpointConstraints, now: BootNs) -> bool {
        self.follow_set();
        let addresses = self.addresses.load();
        let is_other =
            |it: &Arc<Address>| !it.is_drained && !wish.tried.contains(&it.id) && it.lets_pass(|| now, 0);
        !self.is_pinned(&addresses, wish, || now) && addresses.iter().any(is_other)
    }

    /// Claims the maintenance tasks that are due. The caller must run them; no other thread will.
    pub fn due_tasks(&self, now: BootNs) -> DueTasks {
        let mut chores = DueTasks::default();
        let addresses = self.addresses.load();
        let mut due = self.due.lock();
        if now >= due.compare {
            due.compare = now.plus(Duration::from_secs(1));
            for latency_us in addresses.iter().map(|it| &it.state.latency_us) {
                // Decay, so that one slow response does not keep requests away forever.
                latency_us.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |us| Some(us - us / 8)).ok();
            }
            self.compare(&addresses, now);
        }
        if now >= due.resolve {
            due.resolve = now.plus(self.upstream.resolve_every);
            let is_name = |endpoint: &&Endpoint| endpoint.host.parse::<IpAddr>().is_err();
            chores.resolve = self.upstream.endpoints.iter().filter(is_name).cloned().collect();
        }
        chores.reach =
            addresses.iter().filter(|it| it.state.health.lock().claim_probe(now)).cloned().collect();
        if let Some(check) = &self.upstream.health_check {
            let are_all_due = now >= due.check;
            if are_all_due {
                due.check = now.plus(check.interval);
            }
            let are_due = addresses.iter().filter(|it| are_all_due || it.awaits_first_check());
            chores.check =
                are_due.filter(|it| !it.state.is_checked.swap(true, Ordering::Relaxed)).cloned().collect();
        }
        chores
    }

    /// Applies the result of a DNS lookup. Addresses that are gone get no new requests.
    ///
    /// `begun` is when the lookup started, so that a slow lookup cannot overwrite the result of a later one.
    pub fn resolved(&self, endpoint: &Endpoint, mut found: Vec<Location>, begun: BootNs) {
        let index = self.upstream.endpoints.iter().position(|it| it == endpoint);
        let Some(index) = index.filter(|_| !found.is_empty()) else { return };
        let mut due = self.due.lock();
        let last = due.resolved.entry(index).or_default();
        if begun < *last {
            return;
        }
        *last = begun;
        let held = self.addresses.load_full();
        found.sort();
        found.dedup();
        if held.iter().filter(|it| it.endpoint == index).map(|it| &it.location).eq(&found) {
            return;
        }
        let mut next: Vec<Arc<Address>> = held.iter().filter(|it| it.endpoint != index).cloned().collect();
        let generation = next_generation(&held);
        let state_of = |id| match held.iter().find(|it| it.id == id) {
            Some(known) => Arc::clone(&known.state),
            None => AddressState::new(self.upstream.health_check.is_some(), generation),
        };
        let address =
            |location| address_of(&self.upstream, index, endpoint, location, self.zone.as_deref(), state_of);
        next.extend(found.into_iter().map(address));
        next.sort_by(|a, b| (a.endpoint, &a.location).cmp(&(b.endpoint, &b.location)));
        tracing::debug!(upstream = %self.upstream.name, name = endpoint.host, addresses = next.len(), "DNS addresses changed");
        self.addresses.store(Arc::new(next));
    }

    /// Whether the upstream still has this address.
    pub fn has(&self, id: u64) -> bool {
        self.addresses.load().iter().any(|address| address.id == id)
    }
}

fn by_id(addresses: &[Arc<Address>]) -> BTreeMap<u64, &Address> {
    addresses.iter().map(|address| (address.id, &**address)).collect()
}

fn next_generation(addresses: &[Arc<Address>]) -> u64 {
    addresses.iter().map(|it| it.state.generation + 1).max().unwrap_or(0)
}

fn address_of(
    upstream: &Upstream,
    index: usize,
    endpoint: &Endpoint,
    location: Location,
    own_zone: Option<&str>,
    state_of: impl Fn(u64) -> Arc<AddressState>,
) -> Arc<Address> {
    let Location { host, port, name, .. } = &location;
    let text = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    // A TLS connection that was verified for one name must not be reused for another.
    let id = hash(format!("{} {text}", endpoint.host).as_bytes());
    let is_same = |drained: &Endpoint| (&drained.host, drained.port) == (&endpoint.host, endpoint.port);
    Arc::new(Address {
        endpoint: index,
        text: text.into(),
        id,
        host_header: host_of(name, *port, upstream.tls.is_some()),
        location,
        is_other_zone: own_zone.zip(endpoint.zone.as_deref()).is_some_and(|(own, its)| own != its),
        is_drained: upstream.drained.iter().any(is_same),
        is_terminating: upstream.endpoint_set.is_some() && endpoint.is_standby,
        state: state_of(id),
    })
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

impl Address {
    fn lets_pass(&self, now: impl FnOnce() -> BootNs, roll: u64) -> bool {
        Gate(self.state.gate.load(Ordering::Relaxed)).lets_pass(now, roll)
    }

    /// `None` for a primary endpoint, and the priority of a backup. Lower tiers are used first.
    fn tier(&self) -> Option<u16> {
        self.location.is_standby.then_some(self.location.priority)
    }

    fn awaits_first_check(&self) -> bool {
        self.state.health.lock().awaits_first_check()
    }

    /// The host as the configuration or the endpoint set has it, before DNS resolution.
    pub fn configured_host<'a>(&'a self, upstream: &'a Upstream) -> &'a str {
        upstream.endpoints.get(self.endpoint).map_or(&*self.location.host, |endpoint| endpoint.host.as_str())
    }

    /// The address that `check` connects to. On another port it has a state of its own, so that a failed
    /// connection counts only as a failed check.
    pub fn for_check(self: &Arc<Self>, upstream: &Upstream, check: &HealthCheck) -> Arc<Self> {
        let Some(port) = check.port.filter(|port| *port != self.location.port) else {
            return Arc::clone(self);
        };
        let endpoint = Endpoint::new(self.configured_host(upstream), port);
        address_of(
            upstream,
            self.endpoint,
            &endpoint,
            Location { port, ..self.location.clone() },
            None,
            |_| AddressState::new(true, 0),
        )
    }

    /// The typical time until the response head. Zero before the first response.
    fn typical_latency(&self) -> Duration {
        Duration::from_micros(self.state.typical_us.load(Ordering::Relaxed).into())
    }

    fn candidate(&self, index: usize, balance: &Balance) -> Candidate {
        let in_flight = u64::from(self.state.in_flight.load(Ordering::Relaxed));
        let load = match balance {
            Balance::Latency => {
                let usual_us = u64::from(self.state.latency_us.load(Ordering::Relaxed));
                usual_us.max(LATENCY_US_MIN) * (in_flight + 1)
            }
            Balance::LeastRequests if self.is_other_zone => in_flight + OTHER_ZONE_PENALTY,
            _ => in_flight,
        };
        Candidate { index, weight: self.location.weight, load, id: self.id }
    }
}

/// The maintenance tasks that are due for an upstream.
#[derive(Debug, Default)]
pub struct DueTasks {
    /// DNS names to resolve.
    pub resolve: Vec<Endpoint>,
    /// Unreachable addresses to probe.
    pub reach: Vec<Arc<Address>>,
    /// Addresses whose health check is due.
    pub check: Vec<Arc<Address>>,
}

#[cfg(test)]
mod tests;
