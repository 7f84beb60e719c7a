//! Per-tenant metric series. Only the top tenants get a series of their own, which bounds cardinality.

use telemetry::tenant_counts::TenantCounts;
use telemetry::top_tenants::Window;

use super::catalog;
use super::registry::{Family, Scrape};

/// The maximum number of tenants with a series of their own, per metric.
const TENANTS_MAX: usize = 20;

/// The `tenant` label of the series that sums all other tenants.
const OTHERS: &str = "(others)";
/// The label of a tenant whose ID is [`OTHERS`]. No tenant ID contains a space.
const TENANT_NAMED_OTHERS: &str = "tenant (others)";

/// Without `names_tenants`, all tenants are summed as [`OTHERS`].
pub(super) fn collect(scrape: &mut Scrape, window: &Window, names_tenants: bool) {
    let tenants_max = if names_tenants { TENANTS_MAX } else { 0 };
    add_top(scrape.family(&catalog::TENANT_REQUESTS), &[], &window.busiest, tenants_max);
    add_top(scrape.family(&catalog::TENANT_RATE_LIMITED), &[], &window.refused, tenants_max);
    let shadow = scrape.family(&catalog::TENANT_SHADOW_REJECTIONS);
    for (quota, callers) in &window.shadow {
        add_top(shadow, &[quota.as_str()], callers, tenants_max);
    }
}

/// `labels` precede the label `tenant`.
fn add_top(family: &mut Family, labels: &[&str], callers: &TenantCounts, tenants_max: usize) {
    let (mut top, _) = callers.top();
    top.truncate(tenants_max);
    for (tenant, calls) in &top {
        let label = match tenant.map_or("", |tenant| tenant.as_str()) {
            OTHERS => TENANT_NAMED_OTHERS,
            tenant => tenant,
        };
        family.add(&[labels, &[label]].concat(), calls.count);
    }
    // Subtracting lower bounds makes this an upper bound, like the other counts.
    let named = top.iter().map(|(_, calls)| calls.count - calls.over).sum();
    family.add(&[labels, &[OTHERS]].concat(), callers.total().saturating_sub(named));
}
