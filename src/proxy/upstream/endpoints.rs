//! The endpoints of each upstream with their addresses, load and health. All worker threads share this state.

mod adaptive_concurrency;
mod address;
mod cooldown;
mod ejection;
mod endpoint_set;
mod hang;
mod load_balancing;
mod maintenance;
pub mod outlier;
mod path_history;
mod registry;
mod report;
mod retry_budget;
mod selection;
mod suspects;
mod visitors;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use config::route::Importance;
use config::upstream::{Endpoint, Upstream};
use parking_lot::Mutex;
use world::BootNs;

use self::adaptive_concurrency::ConcurrencyLimiter;
pub use self::address::{Address, Load, Location};
use self::address::{AddressState, address_of, by_id, next_generation};
use self::cooldown::Cooldowns;
pub use self::cooldown::{CooldownCause, SentCall};
use self::endpoint_set::{FollowedSet, Views};
pub use self::hang::{GiveUp, Witness};
use self::maintenance::Due;
pub use self::maintenance::DueTasks;
pub use self::path_history::PathHash;
pub use self::registry::{ActiveUpstreams, AllEndpoints};
use self::retry_budget::RetryBudget;
pub use self::selection::EndpointConstraints;
pub use self::suspects::Operation;
pub use self::visitors::VisitorHash;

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
    /// The round-robin counter.
    turn: AtomicU64,
    retries: RetryBudget,
    pub cooldowns: Cooldowns,
    limiter: ConcurrencyLimiter,
    /// When the next maintenance tasks are due.
    due: Mutex<Due>,
}

/// FNV-1a, which gives the same result on every node.
pub fn hash(text: &[u8]) -> u64 {
    text.iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

fn ago(duration: Duration, now: BootNs) -> BootNs {
    BootNs(now.0.saturating_sub(BootNs(0).plus(duration).0))
}

impl Endpoints {
    /// `previous` is the last definition with this name. The addresses that both have keep their state.
    fn new(
        upstream: Arc<Upstream>,
        zone: Option<Arc<str>>,
        views: Option<&Views>,
        previous: Option<&Self>,
    ) -> Self {
        let previous_addresses = previous.map_or_default(|previous| previous.addresses.load_full());
        let has_same_check =
            previous.is_some_and(|previous| previous.upstream.health_check == upstream.health_check);
        let has_check = upstream.health_check.is_some();
        let generation = next_generation(&previous_addresses);
        let previous_by_id = by_id(&previous_addresses);
        let state_of = |id: u64| match previous_by_id.get(&id) {
            Some(known) if has_same_check => Arc::clone(&known.state),
            // During a canary rollout both definitions are in use, and each must follow its own health check.
            Some(known) => Arc::new(known.state.fork(has_check)),
            None => AddressState::new(has_check, generation),
        };

        let set = match (&upstream.endpoint_set, views) {
            (Some(name), Some(views)) => {
                Some(FollowedSet::new(name.clone(), upstream.quorum_loss_endpoint, views))
            }
            _ => None,
        };
        let addresses = match &set {
            Some(set) => set.addresses(&upstream, zone.as_deref(), state_of),
            None => {
                let mut addresses = Vec::new();
                for (index, endpoint) in upstream.endpoints.iter().enumerate() {
                    for location in initial_locations(endpoint, previous, &previous_addresses) {
                        let address =
                            address_of(&upstream, index, endpoint, location, zone.as_deref(), state_of);
                        addresses.push(address);
                    }
                }
                addresses
            }
        };

        Self {
            upstream,
            zone,
            addresses: ArcSwap::from_pointee(addresses),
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

    /// Whether the adaptive concurrency limit allows another request.
    pub fn admits(&self, importance: Importance) -> bool {
        !self.upstream.adaptive_concurrency || self.limiter.admits(self.awaiting_response(), importance)
    }

    /// Requests that are waiting for their response head.
    fn awaiting_response(&self) -> u32 {
        let awaiting = |known: &AddressState| {
            let answered = known.answered.load(Ordering::Relaxed);
            known.in_flight.load(Ordering::Relaxed).saturating_sub(answered)
        };
        self.addresses.load().iter().map(|it| awaiting(&it.state)).sum()
    }

    /// Credits the retry budget for one request.
    pub fn earn_retry(&self) {
        self.retries.earn(self.upstream.retries_share.into());
    }

    /// Takes one retry from the budget, if it has one.
    pub fn spend_retry(&self) -> bool {
        self.retries.spend()
    }

    /// Records the time until the head of a successful response.
    fn record_latency(&self, address: &Address, us: u32, now: BootNs) {
        if self.upstream.adaptive_concurrency {
            self.limiter.record(us, self.awaiting_response(), now);
        }

        // Peak EWMA: a slower response replaces the average, and a faster one gets a weight of 1/8.
        for average in [&address.state.latency_us, &address.state.typical_us] {
            let previous = average.load(Ordering::Relaxed);
            average.store(us.max(previous - previous / 8 + us / 8), Ordering::Relaxed);
        }
    }

    /// Whether the upstream still has this address.
    pub fn has(&self, id: u64) -> bool {
        self.addresses.load().iter().any(|address| address.id == id)
    }
}

/// The locations that the previous definition has resolved for `endpoint`, or else its unresolved host.
fn initial_locations(
    endpoint: &Endpoint,
    previous: Option<&Endpoints>,
    previous_addresses: &[Arc<Address>],
) -> Vec<Location> {
    let mut locations = Vec::new();
    for address in previous_addresses {
        let old = previous.and_then(|previous| previous.upstream.endpoints.get(address.endpoint));
        let is_same_endpoint = old.is_some_and(|old| old.host == endpoint.host && old.port == endpoint.port);
        if !is_same_endpoint {
            continue;
        }

        if Endpoint::is_service(&endpoint.host) {
            // The port, weight and priority depend on the SRV record.
            locations.push(address.location.clone());
        } else {
            locations.push(Location::of(endpoint, address.location.host.clone()));
        }
    }

    if locations.is_empty() {
        locations.push(Location::of(endpoint, endpoint.host.as_str()));
    }
    locations
}

#[cfg(test)]
mod tests;
