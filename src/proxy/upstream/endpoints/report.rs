//! The health and load of an address, as the admin API and metrics show it.

use std::sync::atomic::Ordering;

use telemetry::upstreams::EndpointReport;
use world::BootNs;

use super::Address;

impl Address {
    /// A snapshot for the admin API and metrics.
    pub fn report(&self, now: BootNs) -> EndpointReport {
        let state = &self.state;
        let health = state.health.lock();
        let ejection = health.ejection(now);
        let ejected_ns = health.ejected_ns(now);
        let is_known = health.is_known() && !health.awaits_first_check();
        let is_failing = health.is_failing(now);
        drop(health);

        EndpointReport {
            state: match ejection {
                _ if self.is_drained => "drained",
                _ if self.is_terminating => "standby",
                Some(ejection) => ejection.why.as_str(),
                None if self.location.is_standby => "standby",
                None if !is_known => "unasked",
                None if is_failing => "failing-in-use",
                None => "good",
            },
            since_s: ejection.map(|ejection| now.since(ejection.since) / 1_000_000_000),
            ejected_s: ejected_ns / 1_000_000_000,
            in_flight: state.in_flight.load(Ordering::Relaxed),
            requests: state.requests.load(Ordering::Relaxed),
            failures: state.failures.load(Ordering::Relaxed),
            latency_us: state.typical_us.load(Ordering::Relaxed),
        }
    }
}
