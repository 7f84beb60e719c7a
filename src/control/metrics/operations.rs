//! Metrics of the operations of OpenAPI contracts.

use std::cmp::Reverse;

use config::ids::TenantId;
use telemetry::Telemetry;

use super::catalog;
use super::registry::Scrape;

/// The most series with a tenant.
const TENANT_SERIES_MAX: usize = 100;

pub(super) fn collect(scrape: &mut Scrape, telemetry: &Telemetry, names_tenants: bool) {
    let counts = telemetry.operations(&|_, _, calls| names_tenants && calls.violations > 0);
    let all = || {
        let all = counts.by_operation.iter();
        all.map(|((contract, id), stats)| (contract.as_str(), id.as_deref().unwrap_or_default(), stats))
    };

    let requests = scrape.family(&catalog::OPERATION_REQUESTS);
    for (contract, id, stats) in all() {
        for (class, count) in &stats.classes {
            requests.add(&[contract, id, &format!("{class}xx")], *count);
        }
    }

    let violations = scrape.family(&catalog::CONTRACT_VIOLATIONS);
    let mut by_tenant = Vec::new();
    for (contract, id, stats) in all() {
        for ((reason, is_enforced), count) in &stats.violations {
            violations.add(&[contract, id, reason, if *is_enforced { "enforce" } else { "report" }], *count);
        }
        for (tenant, calls) in &stats.callers {
            let tenant = tenant.as_ref().map_or("", TenantId::as_str);
            by_tenant.push((Reverse(calls.violations), [contract, id, tenant]));
        }
    }

    by_tenant.sort_unstable();
    let tenants = scrape.family(&catalog::TENANT_CONTRACT_VIOLATIONS);
    for (Reverse(count), labels) in by_tenant.iter().take(TENANT_SERIES_MAX) {
        tenants.add(labels, *count);
    }
}
