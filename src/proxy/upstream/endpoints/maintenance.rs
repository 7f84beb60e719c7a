//! Schedules an upstream's DNS lookups, probes and health checks, and applies DNS results.
//!
//! The pool of every worker thread polls this schedule, and each task goes to the first that finds it due.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use config::upstream::Endpoint;
use world::BootNs;

use super::address::{AddressState, address_of, next_generation};
use super::{Address, Endpoints, Location};

/// When each periodic task is due next.
#[derive(Debug, Default)]
pub(super) struct Due {
    eject_outliers: BootNs,
    resolve: BootNs,
    /// By endpoint index: when the DNS lookup started whose result is in use.
    resolved: BTreeMap<usize, BootNs>,
    check: BootNs,
}

/// The maintenance tasks that are due for an upstream.
#[derive(Debug, Default)]
pub struct DueTasks {
    /// DNS names to resolve.
    pub resolve: Vec<Endpoint>,
    /// Unreachable addresses to probe.
    pub probe: Vec<Arc<Address>>,
    /// Addresses whose health check is due.
    pub check: Vec<Arc<Address>>,
}

impl Endpoints {
    /// Claims the maintenance tasks that are due. The caller must run them; no other thread will.
    pub fn due_tasks(&self, now: BootNs) -> DueTasks {
        let mut tasks = DueTasks::default();
        let addresses = self.addresses.load();
        let mut due = self.due.lock();

        if now >= due.eject_outliers {
            due.eject_outliers = now.plus(Duration::from_secs(1));
            for latency_us in addresses.iter().map(|it| &it.state.latency_us) {
                // Decay, so that one slow response does not keep requests away forever.
                latency_us.try_update(Ordering::Relaxed, Ordering::Relaxed, |us| Some(us - us / 8)).ok();
            }
            self.eject_outliers(&addresses, now);
        }

        if now >= due.resolve {
            due.resolve = now.plus(self.upstream.resolve_every);
            let is_name = |endpoint: &&Endpoint| endpoint.host.parse::<IpAddr>().is_err();
            tasks.resolve = self.upstream.endpoints.iter().filter(is_name).cloned().collect();
        }

        tasks.probe =
            addresses.iter().filter(|it| it.state.health.lock().claim_probe(now)).cloned().collect();

        if let Some(check) = &self.upstream.health_check {
            let are_all_due = now >= due.check;
            if are_all_due {
                due.check = now.plus(check.interval);
            }
            for address in addresses.iter() {
                let is_due = are_all_due || address.awaits_first_check();
                // The swap claims the check, unless the previous one is still running.
                if is_due && !address.state.is_check_running.swap(true, Ordering::Relaxed) {
                    tasks.check.push(Arc::clone(address));
                }
            }
        }

        tasks
    }

    /// Applies the result of a DNS lookup. Addresses that are gone get no new requests.
    ///
    /// `begun` is when the lookup started, so that a slow lookup cannot overwrite the result of a later one.
    pub fn apply_dns_result(&self, endpoint: &Endpoint, mut found: Vec<Location>, begun: BootNs) {
        if found.is_empty() {
            return;
        }
        let Some(index) = self.upstream.endpoints.iter().position(|it| it == endpoint) else { return };

        let mut due = self.due.lock();
        let applied_lookup = due.resolved.entry(index).or_default();
        if begun < *applied_lookup {
            return;
        }
        *applied_lookup = begun;

        let current = self.addresses.load_full();
        found.sort();
        found.dedup();
        let current_locations = current.iter().filter(|it| it.endpoint == index).map(|it| &it.location);
        if current_locations.eq(&found) {
            return;
        }

        // Replace the addresses of this endpoint. An address that stays keeps its health and statistics.
        let mut next: Vec<Arc<Address>> = current.iter().filter(|it| it.endpoint != index).cloned().collect();
        let generation = next_generation(&current);
        let state_of = |id| match current.iter().find(|it| it.id == id) {
            Some(known) => Arc::clone(&known.state),
            None => AddressState::new(self.upstream.health_check.is_some(), generation),
        };
        let address =
            |location| address_of(&self.upstream, index, endpoint, location, self.zone.as_deref(), state_of);
        next.extend(found.into_iter().map(address));
        next.sort_by(|a, b| (a.endpoint, &a.location).cmp(&(b.endpoint, &b.location)));

        tracing::debug!(
            upstream = %self.upstream.name,
            name = endpoint.host,
            addresses = next.len(),
            "DNS addresses changed"
        );
        self.addresses.store(Arc::new(next));
    }
}
