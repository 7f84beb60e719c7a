//! Keeps the addresses of an upstream equal to its endpoint set.
//!
//! Nothing pushes a change. Each selection of an address first checks, without a lock, whether the node has
//! published another view. So a change costs nothing for idle upstreams, and no worker uses a set that is
//! older than the revision that routed its request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use config::ids::EndpointSetName;
use config::upstream::{Endpoint, Upstream};
use message::rejection::Rejection;
use parking_lot::Mutex;
use state::endpoint_sets::StoredEndpoint;
use state::view::View;
use tokio::sync::watch;
use tokio::time::timeout;
use world::BootNs;

use super::address::{AddressState, address_of, by_id, next_generation};
use super::outlier::EjectionReason;
use super::{Address, EndpointConstraints, Endpoints, Location};

/// How long after an endpoint became unreachable its replacement is expected. Kubernetes stops the old pod as
/// soon as the new one is ready, which can be before the new address has reached this node.
const REPLACEMENT_WITHIN: Duration = Duration::from_secs(2);

pub(super) type Views = watch::Receiver<Arc<View>>;

pub(super) struct FollowedSet {
    name: EndpointSetName,
    /// Replaces the set while the view is frozen: pods move, and other pods get their addresses.
    fallback: Option<Arc<[StoredEndpoint]>>,
    /// Has seen the view that the addresses are from.
    views: ArcSwap<Views>,
    /// The set in that view. The lock orders the updates of several workers.
    endpoints: Mutex<Arc<[StoredEndpoint]>>,
}

impl std::fmt::Debug for FollowedSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name.as_str())
    }
}

impl FollowedSet {
    pub(super) fn new(name: EndpointSetName, fallback: Option<SocketAddr>, views: &Views) -> Self {
        let fallback =
            fallback.map(|address| [StoredEndpoint { address, zone: None, is_terminating: false }].into());
        let mut views = views.clone();
        let endpoints = Mutex::new(read(&mut views, &name, fallback.as_ref()));
        Self { name, fallback, views: ArcSwap::from_pointee(views), endpoints }
    }

    pub(super) fn addresses(
        &self,
        upstream: &Upstream,
        own_zone: Option<&str>,
        state_of: impl Fn(u64) -> Arc<AddressState>,
    ) -> Vec<Arc<Address>> {
        self.endpoints.lock().iter().map(|stored| to_address(stored, upstream, own_zone, &state_of)).collect()
    }
}

/// Marks the current view as seen. A missing set is empty.
fn read(
    views: &mut Views,
    name: &EndpointSetName,
    fallback: Option<&Arc<[StoredEndpoint]>>,
) -> Arc<[StoredEndpoint]> {
    let view = views.borrow_and_update();
    match fallback {
        Some(fallback) if view.is_frozen => Arc::clone(fallback),
        _ => view.endpoint_sets.get(name).map_or_default(|set| Arc::clone(&set.endpoints)),
    }
}

fn to_address(
    stored: &StoredEndpoint,
    upstream: &Upstream,
    own_zone: Option<&str>,
    state_of: impl Fn(u64) -> Arc<AddressState>,
) -> Arc<Address> {
    let endpoint = Endpoint {
        is_standby: stored.is_terminating,
        zone: stored.zone.as_deref().map(Into::into),
        ..Endpoint::new(stored.address.ip().to_string(), stored.address.port())
    };
    address_of(upstream, 0, &endpoint, Location::of(&endpoint, endpoint.host.as_str()), own_zone, state_of)
}

impl Endpoints {
    /// Applies a change of the endpoint set. An address that stays keeps its health, and its ID and thereby
    /// its pooled connections.
    #[inline]
    pub fn follow_set(&self) {
        if let Some(set) = &self.set
            && set.views.load().has_changed().unwrap_or(false)
        {
            self.update_from(set);
        }
    }

    #[cold]
    fn update_from(&self, set: &FollowedSet) {
        let mut applied = set.endpoints.lock();
        let mut views = Views::clone(&set.views.load());
        let latest = read(&mut views, &set.name, set.fallback.as_ref());

        if !Arc::ptr_eq(&latest, &applied) {
            let current = self.addresses.load_full();
            let current_by_id = by_id(&current);
            let generation = next_generation(&current);
            let state_of = |id: u64| match current_by_id.get(&id) {
                Some(known) => Arc::clone(&known.state),
                None => AddressState::new(self.upstream.health_check.is_some(), generation),
            };
            let addresses = latest
                .iter()
                .map(|stored| to_address(stored, &self.upstream, self.zone.as_deref(), state_of));
            self.addresses.store(Arc::new(addresses.collect()));
            *applied = latest;
        }

        // Stored last, so that a worker that finds no change also finds the new addresses.
        set.views.store(Arc::new(views));
    }

    /// # Errors
    /// [`Rejection::NoEndpoints`] if the upstream's endpoint set is empty or does not exist.
    pub fn require_any(&self) -> Result<(), Rejection> {
        match &self.upstream.endpoint_set {
            Some(set) if self.addresses().is_empty() => {
                Err(Rejection::NoEndpoints { upstream: self.upstream.name.clone(), set: set.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Like [`Endpoints::pick`]. If the request has tried every endpoint of a set, and one has only just
    /// become unreachable, it waits for a new one.
    pub async fn pick_or_wait(
        &self,
        constraints: &EndpointConstraints,
        now: impl Fn() -> BootNs,
    ) -> Option<Arc<Address>> {
        if let Some(address) = self.pick(constraints, &now) {
            return Some(address);
        }

        // Only an endpoint set is worth waiting for.
        let set = self.set.as_ref()?;
        let mut views = Views::clone(&set.views.load());
        // A wait of zero still picks once more, because another worker may have applied a change since.
        let wait_ns = match self.last_lost_at(now()) {
            Some(lost_at) => lost_at.plus(REPLACEMENT_WITHIN).since(now()),
            None => 0,
        };

        let replacement = async {
            loop {
                let address = self.pick(constraints, &now);
                if address.is_some() || wait_ns == 0 || views.changed().await.is_err() {
                    return address;
                }
            }
        };
        timeout(Duration::from_nanos(wait_ns), replacement).await.ok().flatten()
    }

    /// When the last of the unreachable addresses became unreachable.
    fn last_lost_at(&self, now: BootNs) -> Option<BootNs> {
        let addresses = self.addresses.load();
        let ejections = addresses.iter().filter_map(|address| address.state.health.lock().ejection(now));
        ejections.filter(|it| it.why == EjectionReason::Unreachable).map(|it| it.since).max()
    }
}
