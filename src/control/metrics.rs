//! The Prometheus metrics registry behind `GET /metrics`.
//!
//! Nothing on the request path writes to the registry. Each worker thread counts in its own
//! [`Recorder`](telemetry::Recorder), and other components keep their own state. A scrape reads a snapshot of
//! each, and `prometheus-client` encodes the result. The registry is per scrape and not global, so that the
//! simulator can run many nodes in one process.
//!
//! To add a metric, declare it in `catalog.rs` and set it in the file for its source.

mod capacity;
mod catalog;
mod certificates;
mod endpoints;
mod machine;
mod models;
mod operations;
mod process;
mod quotas;
#[cfg(test)]
mod reference;
mod registry;
mod replication;
mod tenants;
mod traffic;
mod usage;
mod workers;

use api::monitoring::{ListenerCertificate, MachineStatus};
use cluster::replica::Replica;
use config::ids::RouteName;
use quota::QuotaManager;
use quota::accounts::AccountManager;
use router::Routes;
use telemetry::Telemetry;
use telemetry::upstreams::UpstreamReports;
use world::World;

pub use self::capacity::Capacity;
pub use self::quotas::decisions;
use self::registry::Scrape;
pub use self::usage::{BillingDelays, PeriodTotals};
use crate::certificate_report::CertificateReport;

/// The `Content-Type` of [`render`]'s output.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4";

/// The components that a scrape reads.
pub struct Sources<'a> {
    pub world: &'a World,
    pub replica: &'a Replica,
    pub quota_manager: &'a QuotaManager,
    pub account_manager: &'a AccountManager,
    pub routes: &'a Routes,
    pub upstreams: &'a dyn UpstreamReports,
    pub telemetry: &'a Telemetry,
    /// Whether tenant IDs may appear in labels.
    pub names_tenants: bool,
    pub has_config_drift: bool,
    pub unsafe_settings: usize,
    pub alerts_dropped: u64,
    /// Attempts to deliver a usage webhook: accepted, rejected and failed ones.
    pub usage_webhooks: [u64; 3],
    pub period_totals: Vec<PeriodTotals>,
    pub billing_delays: BillingDelays,
    pub listener_certificates: Vec<ListenerCertificate>,
    pub machine: MachineStatus,
    pub capacities: Vec<Capacity>,
    pub error_budgets: Vec<ErrorBudget>,
}

/// The error budget of one SLO.
#[derive(Clone, Debug)]
pub struct ErrorBudget {
    pub route: RouteName,
    /// `availability` or `latency`.
    pub objective: &'static str,
    /// The fraction of requests that may miss the SLO.
    pub allowed: f64,
}

/// Renders all of a node's metrics in the Prometheus text format, version 0.0.4.
pub fn render(sources: &Sources<'_>) -> String {
    let clock = &sources.world.clock;
    let mut scrape = Scrape::default();

    let tally = sources.telemetry.tally();
    traffic::collect(&mut scrape, &tally);
    workers::collect(&mut scrape, &sources.telemetry.worker_loads());
    models::collect(&mut scrape, &tally.model_calls);
    operations::collect(&mut scrape, sources.telemetry, sources.names_tenants);
    replication::collect(&mut scrape, sources);

    let configuration = sources.replica.view().configuration.clone().unwrap_or_default();
    quotas::collect(
        &mut scrape,
        &sources.quota_manager.stats(),
        &sources.account_manager.stats(),
        &configuration.quotas,
    );
    usage::collect(&mut scrape, &sources.period_totals, sources.billing_delays);
    tenants::collect(&mut scrape, &sources.telemetry.recent_window(clock.wall()), sources.names_tenants);

    endpoints::collect(&mut scrape, sources.upstreams, clock.boot());
    capacity::collect(&mut scrape, &sources.capacities);
    let budgets = scrape.family(&catalog::SLO_ERROR_BUDGET);
    for budget in &sources.error_budgets {
        budgets.add(&[budget.route.as_str(), budget.objective], budget.allowed);
    }

    let certificates = scrape.family(&catalog::LISTENER_CERTIFICATE_EXPIRES);
    for ListenerCertificate { listener, file, expires_in_s } in &sources.listener_certificates {
        certificates.add(&[listener.as_str(), file.as_str()], *expires_in_s);
    }
    let report = CertificateReport::of(&sources.replica.view(), clock.wall());
    certificates::collect(&mut scrape, &report, clock.wall());

    scrape.set(&catalog::ALERTS_DROPPED, sources.alerts_dropped);
    let webhooks = scrape.family(&catalog::USAGE_WEBHOOKS);
    for (outcome, count) in ["delivered", "dropped", "failed"].into_iter().zip(sources.usage_webhooks) {
        webhooks.add(&[outcome], count);
    }

    machine::collect(&mut scrape, &sources.machine);
    process::collect(&mut scrape, &gateway_io::os::process::usage());
    scrape.encode()
}
