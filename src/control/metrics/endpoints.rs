//! Health and load metrics for upstream endpoints.

use telemetry::upstreams::{EndpointReport, UpstreamReports};
use world::BootNs;

use super::catalog::{self, Metric};
use super::registry::Scrape;

/// The maximum number of series per metric. `GET /v1/upstreams` lists every endpoint.
const ENDPOINTS_MAX: usize = 1_000;

pub(super) fn collect(scrape: &mut Scrape, upstreams: &dyn UpstreamReports, now: BootNs) {
    let endpoints = upstreams.endpoints(ENDPOINTS_MAX, now);
    let mut add = |metric: &'static Metric, value: fn(&EndpointReport) -> u64| {
        let family = scrape.family(metric);
        for endpoint in &endpoints {
            family.add(&[endpoint.upstream.as_str(), &endpoint.address], value(&endpoint.report));
        }
    };
    add(&catalog::ENDPOINT_UP, |report| report.is_up().into());
    add(&catalog::ENDPOINT_EJECTED, |report| report.ejected_s);
    add(&catalog::ENDPOINT_IN_FLIGHT, |report| report.in_flight.into());
    add(&catalog::ENDPOINT_REQUESTS, |report| report.requests);
    add(&catalog::ENDPOINT_FAILURES, |report| report.failures);
    add(&catalog::ENDPOINT_LATENCY, |report| report.latency_us.into());
}
