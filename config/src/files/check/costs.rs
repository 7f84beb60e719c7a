//! Validates request costs against the bursts of their quotas.

use std::collections::BTreeMap;

use crate::amount::{Decimal, Unit};
use crate::configuration::PartialConfiguration;
use crate::cost::Cost;
use crate::diagnostic::Severity;
use crate::findings::{Findings, ValuePath};
use crate::quota::{Limit, LimitValue};
use crate::route::{Charge, Route};
use crate::section::Partial;

/// Nodes receive tokens in cycles of about this length.
const CYCLE_NS: u128 = 50_000_000;

/// A limit of a quota, and the section that sets it.
#[derive(Clone, Copy)]
struct LimitOf<'a> {
    quota: &'a str,
    limit: Limit,
    /// `quotas`, `plans` or `tenants`.
    section: &'static str,
    name: &'a str,
}

impl LimitOf<'_> {
    fn with_path<T>(&self, f: impl FnOnce(&ValuePath<'_>) -> T) -> T {
        let section = ValuePath::section(self.section);
        let owner = section.key(self.name);
        if self.section == "quotas" {
            f(&owner.key("limit"))
        } else {
            f(&owner.key("limits").key(self.quota))
        }
    }
}

fn limits(configuration: &PartialConfiguration) -> Vec<LimitOf<'_>> {
    let mut all = Vec::new();
    for quota in &configuration.quotas {
        if let (Some(name), Some(limit)) = (&quota.name, quota.limit.and_then(LimitValue::rate)) {
            let name = name.as_str();
            all.push(LimitOf { quota: name, limit, section: "quotas", name });
        }
    }
    let plans = configuration.plans.iter();
    let plans = plans.map(|plan| ("plans", plan.name.as_ref().map(|name| name.as_str()), &plan.limits));
    let tenants = configuration.tenants.iter();
    let tenants = tenants.map(|tenant| ("tenants", tenant.id.as_ref().map(|id| id.as_str()), &tenant.limits));
    for (section, name, limits) in plans.chain(tenants) {
        let Some(name) = name else { continue };
        let limits = limits.iter().flatten();
        all.extend(limits.filter_map(|(quota, limit)| {
            Some(LimitOf { quota: quota.as_str(), limit: limit.rate()?, section, name })
        }));
    }
    all
}

pub(super) fn check(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    let limits = limits(configuration);
    let smallest_bursts = smallest_bursts(&limits);

    let mut highest_costs: BTreeMap<&str, u64> = BTreeMap::new();
    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let route_path = routes.index(index);
        let contract_path = route_path.key("contract");
        let charges_path = route_path.key("quotas");
        for (index, charge) in Charge::indexed(route.charges.as_deref().unwrap_or_default()) {
            let quota = charge.quota.as_str();
            let Some(own_cost) = reserved_cost(route, charge) else { continue };
            let charge_path = charges_path.index(index);
            let (cost, path) = match highest_operation_cost(configuration, route, charge) {
                Some(highest) if highest > own_cost => (highest, contract_path.key("costs")),
                _ => (own_cost, charge_path.key("cost")),
            };

            let highest = highest_costs.entry(quota).or_insert(cost);
            *highest = cost.max(*highest);
            if let Some(smallest) = smallest_bursts.get(quota) {
                check_cost_fits(cost, smallest, &path, findings);
            }
        }
    }

    for limit in &limits {
        if let Some(cost) = highest_costs.get(limit.quota) {
            check_rate_is_usable(limit, *cost, findings);
        }
    }
}

/// The limit with the smallest burst, for each quota.
fn smallest_bursts<'a>(limits: &[LimitOf<'a>]) -> BTreeMap<&'a str, LimitOf<'a>> {
    let mut smallest: BTreeMap<&'a str, LimitOf<'a>> = BTreeMap::new();
    for limit in limits {
        let entry = smallest.entry(limit.quota).or_insert(*limit);
        if limit.limit.burst < entry.limit.burst {
            *entry = *limit;
        }
    }
    smallest
}

/// What each request reserves. `None`: that varies, or is no valid cost for a rate limit.
fn reserved_cost(route: &Partial<Route>, charge: &Charge) -> Option<u64> {
    let reserved = charge.cost.reservation().or_else(|| route.meter.as_ref()?.as_ref()?.reserve);
    reserved.and_then(Decimal::to_whole).filter(|cost| *cost <= Limit::COST_MAX)
}

/// The highest of the route's `contract.costs`, which replace a fixed cost in a quota that counts requests.
fn highest_operation_cost(
    configuration: &PartialConfiguration,
    route: &Partial<Route>,
    charge: &Charge,
) -> Option<u64> {
    let Some(Some(contract)) = &route.contract else { return None };
    let highest = contract.costs.values().copied().max()?;

    let is_replaced =
        matches!(charge.cost, Cost::Fixed(_)) && counts_requests(configuration, charge.quota.as_str());
    is_replaced.then_some(highest)
}

fn check_cost_fits(cost: u64, smallest: &LimitOf<'_>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let burst = smallest.limit.burst;
    if cost <= burst {
        return;
    }

    let quota = smallest.quota;
    let expected = format!("at most the smallest burst of `{quota}`, which is {burst}");
    let found = format!("a cost of {cost}");
    findings.error(path, found, expected).help =
        Some(format!("that burst is set by {}", smallest.with_path(|path| path.show())));
}

fn check_rate_is_usable(limit: &LimitOf<'_>, highest_cost: u64, findings: &mut Findings<'_>) {
    let burst = limit.limit.burst;
    // A cost above the burst is already reported as an error.
    if highest_cost > burst || is_usable(limit.limit, highest_cost) {
        return;
    }

    let needed = useful_burst(limit.limit, highest_cost);
    let expected = format!("{needed} or more, for the rate to be fully used");
    limit.with_path(|path| {
        let diagnostic = findings.error(path, format!("a burst of {burst}"), expected);
        diagnostic.severity = Severity::Warning;
        diagnostic.help = Some("tokens that arrive while the bucket is full are lost; raise `burst`".into());
    });
}

fn counts_requests(configuration: &PartialConfiguration, name: &str) -> bool {
    let quota =
        configuration.quotas.iter().find(|quota| quota.name.as_ref().is_some_and(|it| it.as_str() == name));
    quota.is_some_and(|quota| quota.unit.unwrap_or_default() == Unit::Requests)
}

/// Whether the burst lets clients use the full rate although tokens arrive in cycles: `B ≥ c + r·50 ms`. A
/// one-request bucket at a slow rate is assumed to be intentional.
fn is_usable(limit: Limit, cost: u64) -> bool {
    let slow = u128::from(limit.tokens) * 1_000_000_000 <= 5 * u128::from(limit.per_ns);
    (limit.burst == cost && slow) || u128::from(limit.burst) >= useful_burst(limit, cost)
}

fn useful_burst(limit: Limit, cost: u64) -> u128 {
    u128::from(cost) + (u128::from(limit.tokens) * CYCLE_NS).div_ceil(u128::from(limit.per_ns.max(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_burst_must_cover_one_cycle_of_the_rate() {
        let limit = |tokens, burst| Limit { tokens, per_ns: 1_000_000_000, burst };
        assert!(is_usable(limit(100, 6), 1));
        assert!(!is_usable(limit(100, 5), 1));
        assert!(is_usable(limit(5, 1), 1), "one at a time, slowly");
        assert!(!is_usable(limit(6, 1), 1));
    }
}
