//! The health and load of an address, as the admin API and metrics show it.

use std::sync::atomic::Ordering;

use telemetry::upstreams::EndpointReport;
use world::BootNs;

use super::Address;

impl Address {
    /// A snapshot for the admin API and metrics.
    pub fn report(&self, now: BootNs) -> EndpointReport {
        let known = &self.state;
        let opinion = known.health.lock();
        let rest = opinion.ejection(now);
        let rested_ns = opinion.ejected_ns(now);
        let is_known = opinion.is_known() && !opinion.awaits_first_check();
        let is_failing = opinion.is_failing(now);
        drop(opinion);
        EndpointReport {
            state: match rest {
                _ if self.is_drained => "drained",
                _ if self.is_terminating => "standby",
                Some(rest) => rest.why.as_str(),
                None if self.location.is_standby => "standby",
                None if !is_known => "unasked",
                None if is_failing => "failing-in-use",
                None => "good",
            },
            since_s: rest.map(|rest| now.since(rest.since) / 1_000_000_000),
            ejected_s: rested_ns / 1_000_000_000,
            in_flight: known.in_flight.load(Ordering::Relaxed),
            requests: known.requests.load(Ordering::Relaxed),
            failures: known.failures.load(Ordering::Relaxed),
            latency_us: known.typical_us.load(Ordering::Relaxed),
        }
    }
}
