//! Selects the address for a request: finds the eligible addresses, and lets `load_balancing` choose one.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use config::upstream::{Balance, Upstream};
use smallvec::SmallVec;
use world::BootNs;

use super::load_balancing::{Candidate, Candidates, consistent_hash, least_busy, round_robin};
use super::outlier::EjectionReason;
use super::{Address, Endpoints};

/// Shorter latencies count as equal, so that a new endpoint, which may hang, does not get every request.
const LATENCY_US_MIN: u64 = 1_000;

/// How many more requests in flight an endpoint in this zone must have before one in another zone is
/// preferred.
const OTHER_ZONE_PENALTY: u64 = 16;

/// A request's constraints on the choice of endpoint and connection.
#[derive(Clone, Debug, Default)]
pub struct EndpointConstraints {
    /// The key for consistent hashing, or the id of the address that a sticky cookie names.
    pub key: Option<u64>,
    /// The ids of the addresses that were already tried.
    pub tried: SmallVec<u64, 2>,
    /// The request cannot be retried if its connection turns out to be closed, so it needs a new or very
    /// recently used one.
    pub is_unrepeatable: bool,
    /// The request is the only one of an HTTP/1 client connection, so it may wait for a lagging worker.
    pub is_from_http1: bool,
}

impl EndpointConstraints {
    #[inline]
    fn allows(&self, address: &Address) -> bool {
        !address.is_drained && !self.tried.contains(&address.id)
    }
}

impl Endpoints {
    /// Selects the address for a request. Call [`Endpoints::advance_turn`] once it is used. `None`: all were
    /// tried, or affinity allows no other.
    ///
    /// Healthy endpoints come first, then backup endpoints by priority, then those that await their first
    /// health check, then ejected ones. Drained endpoints are never selected.
    pub fn pick(&self, constraints: &EndpointConstraints, now: impl Fn() -> BootNs) -> Option<Arc<Address>> {
        self.follow_set();
        let addresses = self.addresses.load();
        if self.is_pinned(&addresses, constraints, &now) {
            return None;
        }

        let turn = self.turn.load(Ordering::Relaxed);
        let selection = Selection { upstream: &self.upstream, addresses: &addresses, constraints, turn };
        selection
            .sticky(&now)
            .or_else(|| selection.primary(&now))
            .or_else(|| selection.slow_starting_or_backup(&now))
            .or_else(|| selection.oldest_unchecked())
            .or_else(|| selection.ejected_but_reachable())
            .or_else(|| selection.next_to_be_probed())
    }

    /// Whether the request has tried its session's endpoint, and that endpoint is still in service.
    fn is_pinned(
        &self,
        addresses: &[Arc<Address>],
        constraints: &EndpointConstraints,
        now: impl Fn() -> BootNs,
    ) -> bool {
        constraints.key.is_some()
            && self.upstream.has_affinity()
            && addresses
                .iter()
                .any(|address| constraints.tried.contains(&address.id) && address.is_in_service(&now))
    }

    /// Advances the round robin.
    pub fn advance_turn(&self) {
        self.turn.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether there is a healthy address that the request has not tried, and may go to.
    pub fn has_other(&self, constraints: &EndpointConstraints, now: BootNs) -> bool {
        self.follow_set();
        let addresses = self.addresses.load();
        if self.is_pinned(&addresses, constraints, || now) {
            return false;
        }

        addresses.iter().any(|address| constraints.allows(address) && address.is_in_service(|| now))
    }
}

/// The inputs of one call of [`Endpoints::pick`].
struct Selection<'a> {
    upstream: &'a Upstream,
    addresses: &'a [Arc<Address>],
    constraints: &'a EndpointConstraints,
    turn: u64,
}

impl Selection<'_> {
    /// The address that the request's sticky cookie names, while it is in service.
    #[inline]
    fn sticky(&self, now: &impl Fn() -> BootNs) -> Option<Arc<Address>> {
        let id = self.constraints.key?;
        self.upstream.sticky_cookie.as_ref()?;
        self.allowed()
            .find(|address| address.id == id && !address.is_terminating && address.is_in_service(now))
            .cloned()
    }

    /// A healthy address that is not a backup.
    #[inline]
    fn primary(&self, now: &impl Fn() -> BootNs) -> Option<Arc<Address>> {
        // Slow start admits a share of the keys, so that a session returns once and does not alternate.
        let roll = self.constraints.key.unwrap_or(self.turn);
        self.balance(&|address| !address.location.is_standby && address.lets_pass(now, roll))
    }

    /// A primary address in slow start, regardless of its share, or else a backup of the best priority.
    fn slow_starting_or_backup(&self, now: &impl Fn() -> BootNs) -> Option<Arc<Address>> {
        let in_service = self.allowed().filter(|address| address.is_in_service(now));
        let best_tier = in_service.map(|address| address.tier()).min()?;
        self.balance(&|address| address.tier() == best_tier && address.is_in_service(now))
    }

    /// One of the oldest addresses that await their first health check. They may be serving requests already.
    fn oldest_unchecked(&self) -> Option<Arc<Address>> {
        let rank = |address: &Address| (address.tier(), address.state.generation);
        let unchecked = self.allowed().filter(|address| address.awaits_first_check());
        let best_rank = unchecked.map(|address| rank(address)).min()?;
        self.balance(&|address| rank(address) == best_rank && address.awaits_first_check())
    }

    /// Panic mode: all addresses are ejected, and one must take the request.
    fn ejected_but_reachable(&self) -> Option<Arc<Address>> {
        self.balance(&|address| address.state.health.lock().why() != Some(EjectionReason::Unreachable))
    }

    /// The last resort when all addresses are unreachable.
    fn next_to_be_probed(&self) -> Option<Arc<Address>> {
        self.allowed().min_by_key(|address| address.state.health.lock().ends()).cloned()
    }

    fn allowed(&self) -> impl Iterator<Item = &Arc<Address>> {
        self.addresses.iter().filter(|address| self.constraints.allows(address))
    }

    /// Applies the upstream's load balancing algorithm to the allowed addresses that are eligible.
    #[inline]
    fn balance(&self, is_eligible: &dyn Fn(&Address) -> bool) -> Option<Arc<Address>> {
        let mut eligible = self
            .addresses
            .iter()
            .enumerate()
            .filter(|(_, address)| self.constraints.allows(address) && is_eligible(address));

        // Many upstreams have a single address.
        let first = eligible.next()?;
        let Some(second) = eligible.next() else { return Some(Arc::clone(first.1)) };

        let candidates: Candidates = [first, second]
            .into_iter()
            .chain(eligible)
            .map(|(index, address)| address.candidate(index, &self.upstream.balance))
            .collect();
        let index = match (&self.upstream.balance, self.constraints.key) {
            (Balance::RoundRobin, _) => round_robin(&candidates, self.turn),
            (Balance::Hash(_), Some(key)) => {
                consistent_hash(&candidates, key, self.upstream.hash_balance_factor)
            }
            _ => least_busy(&candidates, self.turn),
        };
        self.addresses.get(index?).cloned()
    }
}

impl Address {
    fn candidate(&self, index: usize, balance: &Balance) -> Candidate {
        let in_flight = u64::from(self.state.in_flight.load(Ordering::Relaxed));
        let load = match balance {
            Balance::Latency => {
                let latency_us = u64::from(self.state.latency_us.load(Ordering::Relaxed));
                latency_us.max(LATENCY_US_MIN) * (in_flight + 1)
            }
            Balance::LeastRequests if self.is_other_zone => in_flight + OTHER_ZONE_PENALTY,
            _ => in_flight,
        };
        Candidate { index, weight: self.location.weight, load, id: self.id }
    }
}
