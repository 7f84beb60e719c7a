//! Warns where the size of a reservation, and not the real cost, decides what a budget pays.

use crate::amount::Decimal;
use crate::configuration::GatewayConfiguration;
use crate::cost::Cost;
use crate::findings::{Findings, ValuePath};
use crate::meter::Estimate;
use crate::quota::{Mode, Quota};
use crate::route::Route;

pub(super) fn check(configuration: &GatewayConfiguration, findings: &mut Findings<'_>) {
    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let Some(meter) = route.meter.as_ref().filter(|meter| meter.is_llm()) else { continue };
        let route_path = routes.index(index);
        let path = route_path.key("meter");

        if meter.estimate == Estimate::Tight {
            let costs: Vec<String> = budgets(configuration, route).map(cost_with_tight_estimate).collect();
            if !costs.is_empty() {
                findings.warning(
                    &path.key("estimate"),
                    format!(
                        "With `estimate: tight`, parallel requests can exceed a budget: they can \
                        spend {}.",
                        costs.join(", and ")
                    ),
                    "remove `estimate`, and set `overdraft: one-request` on the quota, \
                     which then is exceeded by at most one request",
                );
            }
        }
    }
}

/// The enforced calendar quotas that the route's meter charges.
fn budgets<'c>(configuration: &'c GatewayConfiguration, route: &'c Route) -> impl Iterator<Item = &'c Quota> {
    let metered = route.charges.iter().filter(|charge| charge.cost == Cost::Metered);
    metered
        .filter_map(|charge| configuration.quota(charge.quota.as_str()))
        .filter(|quota| quota.period.is_some() && quota.mode == Mode::Enforce)
}

fn cost_with_tight_estimate(quota: &Quota) -> String {
    let Quota { name, unit, .. } = quota;
    let limit = quota.limit.amount().and_then(|limit| limit.finite()).filter(|limit| *limit > Decimal::ZERO);
    match limit.and_then(|limit| unit.scale(limit).ok()) {
        Some(limit) => {
            format!(
                "{} of the {} {unit} in `{name}`",
                unit.unscale(limit.saturating_mul(4)),
                unit.unscale(limit)
            )
        }
        // Plans, tenants, API keys or grants supply the amount.
        None => format!("four times the amount in `{name}`"),
    }
}
