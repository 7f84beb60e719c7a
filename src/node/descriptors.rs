//! Divides the process's file descriptors among the parts of a node, so that no amount of traffic leaves
//! storage or peers without one.

use std::time::Duration;

use config::listener::Listener;
use config::node::NodeFile;
use tracing::{info, warn};
use world::World;
use world::fatal::Fatal;

use super::limited_net;

/// Storage, logs, certificate files, name resolution and listening sockets.
const BASE: u64 = 64;
/// A data-plane thread's runtime and listening sockets, and a connection per socket that has no slot yet.
const PER_THREAD: u64 = 8;
/// The socket and that connection for each named listener, per thread.
pub const PER_NAMED_LISTENER: u64 = 2;
/// The admin API, the admin API over TLS, and the health port.
const ADMIN_LISTENERS: u64 = 3;
const ADMIN_CONNECTIONS_MAX: u64 = 64;
/// Used when the process has no limit. Enough for the largest `limits.connections_max`.
const UNLIMITED: u64 = 1 << 24;
/// How long a call to another service waits for a descriptor. The calls have shorter deadlines of their own.
const SERVICE_WAIT: Duration = Duration::from_secs(30);

/// How many connections each part may have open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DescriptorBudget {
    /// Across all client ports. At most `limits.connections_max`.
    pub clients: usize,
    /// Per admin listener, and for the health port.
    pub admin: usize,
    /// Descriptors for the listeners of the gateway configuration. Further listeners take the slots of
    /// `clients`.
    pub listeners: usize,
    /// Per data-plane thread, to upstreams.
    upstreams_per_thread: usize,
    /// To identity providers, alert receivers and the trace collector.
    services: usize,
}

/// The limit leaves no descriptors for traffic.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the limit of {limit} open files is too low for {threads} worker threads. Raise the hard limit \
     (`ulimit -Hn`, or `LimitNOFILE` of systemd), or lower `http.workers`"
)]
pub struct LimitTooLow {
    limit: u64,
    threads: u64,
}

impl DescriptorBudget {
    /// The budget for this process. Logs if it lowers `limits.connections_max`.
    pub fn of_node(world: &World, file: &NodeFile) -> Result<Self, Fatal> {
        let open_files_max = world.net.descriptors_max();
        let configured = file.limits.connections_max;
        let threads = super::worker_count(world, file);
        let named_listeners = PER_NAMED_LISTENER * file.listeners.len() as u64 * u64::from(threads);
        let available = open_files_max.map(|limit| limit.saturating_sub(named_listeners));
        let budget = Self::new(available, threads, configured);
        let budget = budget.map_err(|error| Fatal::Setup(error.to_string()))?;
        let effective = budget.clients;
        let message = "limits.connections_max is lowered to fit the limit on open files; raise the hard \
            limit (`ulimit -Hn`)";
        if effective < configured as usize / 2 {
            warn!(configured, effective, open_files_max, "{message}");
        } else if effective < configured as usize {
            info!(configured, effective, open_files_max, "{message}");
        }
        Ok(budget)
    }
    /// - `limit`: the process's limit on open files, if it has one.
    /// - `threads`: data-plane threads, at least 1.
    fn new(limit: Option<u64>, threads: u16, connections_max: u32) -> Result<Self, LimitTooLow> {
        let limit = limit.unwrap_or(UNLIMITED).min(UNLIMITED);
        let threads = u64::from(threads);
        let admin = (limit / 32).min(ADMIN_CONNECTIONS_MAX);
        let services = limit / 32;
        let peers = cluster::peer::descriptors_reserved(limit);
        let reserved = BASE + threads * PER_THREAD + peers + ADMIN_LISTENERS * admin + services;
        let traffic = limit.saturating_sub(reserved);
        // Each client may need an upstream connection.
        let clients = (traffic / 2).min(connections_max.into());
        let listeners =
            ((traffic - 2 * clients) / 2).min(Listener::COUNT_MAX as u64 * PER_NAMED_LISTENER * threads);
        let upstreams_per_thread = (traffic - clients - listeners) / threads;
        if clients == 0 || upstreams_per_thread == 0 {
            return Err(LimitTooLow { limit, threads });
        }
        Ok(Self {
            clients: clients as usize,
            admin: admin as usize,
            listeners: listeners as usize,
            upstreams_per_thread: upstreams_per_thread as usize,
            services: services as usize,
        })
    }

    /// The [`World`] for one data-plane thread's connection pool. At the limit, connecting fails immediately.
    pub fn for_upstreams(&self, world: &World) -> World {
        limited_net::limit(world, self.upstreams_per_thread, Duration::ZERO)
    }

    /// The [`World`] for all calls to other services. At the limit, connecting waits.
    pub fn for_services(&self, world: &World) -> World {
        limited_net::limit(world, self.services, SERVICE_WAIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_never_take_the_descriptors_of_storage_and_peers() {
        for limit in [256, 1024, 4096, 65_536, 1 << 20] {
            for threads in [1, 2, 8] {
                let budget = DescriptorBudget::new(Some(limit), threads, 1_000_000).expect("enough");
                let upstreams = usize::from(threads) * budget.upstreams_per_thread;
                let connections =
                    budget.clients + budget.listeners + upstreams + 3 * budget.admin + budget.services;
                let left = limit - connections as u64;
                assert!(left >= BASE + cluster::peer::descriptors_reserved(limit), "{limit}: {budget:?}");
            }
        }
    }

    #[test]
    fn connections_max_is_lowered_only_if_it_does_not_fit() {
        let clients = |limit| DescriptorBudget::new(limit, 2, 10_000).map(|budget| budget.clients);
        assert_eq!(clients(None), Ok(10_000));
        assert_eq!(clients(Some(32_768)), Ok(10_000));
        assert_eq!(clients(Some(1024)), Ok(312));
        assert_eq!(clients(Some(64)), Err(LimitTooLow { limit: 64, threads: 2 }));
    }
}
