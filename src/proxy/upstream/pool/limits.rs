//! The limits on the requests in flight to one upstream.
//!
//! Transparent routes have their own limit, so that their long polls leave the connections of strict routes
//! free. If the upstream sets `connections_max` itself, both profiles share that.

use std::sync::Arc;

use config::profile::Profile;
use config::upstream::{Protocol, Upstream};
use gateway_io::fair_semaphore::{FairSemaphore, Permit};
use message::rejection::{Rejection, UpstreamLimit};
use world::capacity::Owner;
use world::client_address::ClientAddress;

use super::permit_queue::{PermitQueue, WaitError, WaitTerms};
use super::{Group, Pool};
use crate::pacing::Pacer;
use crate::upstream::endpoints::EndpointConstraints;

/// The length of the wait queue, per unit of `connections_max`.
pub(super) const WAITERS_PER_CONNECTION: usize = 4;
/// For a worker without a limit on open files.
const WORKER_SOCKETS_MAX: u64 = 1 << 20;

/// One permit for each request that so many connections can carry, and the queue for them.
pub(super) fn permits(
    upstream: &Upstream,
    connections_max: usize,
) -> (FairSemaphore<Owner>, Arc<PermitQueue>) {
    let in_flight_max = match upstream.protocol {
        Protocol::Http1 | Protocol::Tcp => connections_max,
        Protocol::Http2 => connections_max * upstream.streams_max as usize,
    };
    let waiters_max = WAITERS_PER_CONNECTION * upstream.connections_max as usize;
    (FairSemaphore::new(in_flight_max, waiters_max), Arc::new(PermitQueue::new(in_flight_max)))
}

impl Pool {
    /// The connections to an upstream without a limit of its own. An eighth of the worker's sockets is left
    /// to the others.
    pub(super) fn connections_max(&self) -> usize {
        let sockets = self.world.net.descriptors_max().unwrap_or(u64::MAX).min(WORKER_SOCKETS_MAX);
        (sockets - sockets / 8) as usize
    }

    /// Closes idle connections of either profile, so that a new one stays within `connections_max`.
    pub(super) fn make_room_for(&self, group: &Group) {
        let mut idle = group.idle.lock();
        group.make_room(&mut idle);
        let own = idle.len() + group.in_flight();
        drop(idle);

        if Profile::Transparent.connections_max(&group.upstream).is_none() {
            return;
        }
        let Some(other) = group.strict.clone().or_else(|| group.transparent.lock().upgrade()) else { return };
        let mut idle = other.idle.lock();
        // Only one, as in `Group::make_room`: queued requests may already hold the permits for the others.
        if own + idle.len() > group.connections_max {
            idle.pop_front();
        }
    }
}

impl Group {
    /// Whether `owner` is held to a share of the permits. The queue alone is not fair to the other tenants if
    /// a request may keep its permit for an hour.
    #[inline]
    fn is_held_to_share(&self, owner: &Owner) -> bool {
        if !self.has_node_limit {
            return false;
        }
        match owner {
            Owner::Tenant(_) | Owner::Client(_) => self.in_flight() >= self.connections_max / 2,
            // Anonymous callers may be all the traffic of a site, and an internal address may be its load
            // balancer.
            Owner::Visitor(visitor) => {
                !visitor.address.is_internal() && self.is_excluded_from_reserve(visitor.address)
            }
            Owner::Route(_) => false,
        }
    }

    /// The last eighth of the permits is reserved for addresses that hold fewer than are free.
    fn is_excluded_from_reserve(&self, address: ClientAddress) -> bool {
        let free = self.permits.available_permits();
        7 * free <= self.in_flight() && self.permits.held_by(address) >= free
    }

    #[inline]
    pub(super) fn try_permit(&self, owner: &Owner) -> Option<Permit<Owner>> {
        if self.is_held_to_share(owner) {
            self.permits.try_acquire_share(owner)
        } else {
            self.permits.try_acquire(owner)
        }
    }

    /// Waits at most `connect_timeout` for a permit, unless the worker's lag is the reason for the wait.
    pub(super) async fn permit(
        &self,
        owner: &Owner,
        constraints: &EndpointConstraints,
        pacer: &Pacer,
    ) -> Result<Permit<Owner>, Rejection> {
        if let Some(permit) = self.try_permit(owner) {
            return Ok(permit);
        }
        let full = |what| Rejection::UpstreamFull { what, limit: UpstreamLimit::ConnectionsMax };
        if self.is_held_to_share(owner) && self.has_room() {
            return Err(full("the caller holds too many upstream connections"));
        }

        let timeout = self.profile.connect_timeout(&self.upstream);
        let terms = WaitTerms { owner, timeout, may_use_backlog: constraints.is_from_http1 };
        self.queue.wait(&self.permits, pacer, terms).await.map_err(|error| match error {
            WaitError::QueueFull => full("too many requests waiting for an upstream connection"),
            WaitError::TimedOut => full("no upstream connection became free in time"),
            WaitError::WorkerOverloaded => full("the worker is overloaded; add CPU or nodes"),
        })
    }
}
