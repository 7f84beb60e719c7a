//! Warns of reservations that exceed a limit, so that their requests are always rejected.
//!
//! These are not errors: a tenant record or a grant may raise the limit, and a request may set a lower maximum than its model's.
//! A fixed reservation that exceeds a burst is an error; see `costs`.

use std::collections::BTreeMap;

use super::names::Names;
use super::overflow::credit_of;
use crate::amount::{Amount, Decimal, Unit};
use crate::configuration::PartialConfiguration;
use crate::cost::Cost;
use crate::findings::{Findings, ValuePath};
use crate::meter::{Api, Meter, Model};
use crate::quota::{Limit, LimitValue, Overdraft};
use crate::section::Partial;

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let highest = highest_limits(configuration);
    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let route_path = routes.index(index);
        let path = route_path.key("quotas");
        let meter = route.meter.as_ref().and_then(Option::as_deref);
        for (index, charge) in route.charges.iter().flatten().enumerate() {
            let name = charge.quota.as_str();
            let Some(quota) = names.quotas.get(name).filter(|quota| credit_of(quota).is_none()) else {
                continue;
            };
            if quota.overdraft == Some(Overdraft::OneRequest) {
                continue;
            }
            let Some(own) = quota.limit else { continue };
            // A limit of 0 is deliberate.
            let Some(limit) = highest.get(name).and_then(|it| it.finite()).filter(|it| *it > Decimal::ZERO)
            else {
                continue;
            };
            let unit = quota.unit.unwrap_or_default();
            let (subject, reserved) =
                match (charge.cost.reservation().or(meter.and_then(|it| it.reserve)), meter) {
                    (Some(_), _) if own.rate().is_some() => continue,
                    (Some(reserved), _) if matches!(charge.cost, Cost::Computed(_)) => {
                        ("A request with the highest cost".to_owned(), reserved)
                    }
                    (Some(reserved), _) => ("Each request".to_owned(), reserved),
                    (None, Some(meter)) => {
                        let Some((reserved, model)) = largest_output(&configuration.models, meter, unit)
                        else {
                            continue;
                        };
                        let divisor = if own.rate().is_some() { Limit::ESTIMATE_DIVISOR } else { 1 };
                        let reserved =
                            unit.scale(reserved).map_or(reserved, |it| unit.unscale(it.div_ceil(divisor)));
                        (
                            format!("For its output alone, a request for {model} that sets no maximum"),
                            reserved,
                        )
                    }
                    (None, None) => continue,
                };
            if reserved > limit {
                let sentence = format!(
                    "{subject} reserves {reserved} {unit}, but the highest limit of `{name}` is {limit}, so it is rejected."
                );
                findings.key_warning(&path.index(index), sentence);
            }
        }
    }
}

/// The highest amount or burst that the configuration sets for each quota.
fn highest_limits(configuration: &PartialConfiguration) -> BTreeMap<&str, Amount> {
    let own = configuration.quotas.iter().filter_map(|quota| quota.name.as_ref().zip(quota.limit.as_ref()));
    let plans = configuration.plans.iter().map(|plan| &plan.limits);
    let overrides =
        plans.chain(configuration.tenants.iter().map(|tenant| &tenant.limits)).flatten().flatten();
    let mut highest = BTreeMap::new();
    for (quota, limit) in own.chain(overrides) {
        let amount = match limit {
            LimitValue::Rate(limit) => Amount::whole(limit.burst),
            LimitValue::Amount(amount) => amount.finite().map_or(Amount::Unlimited, Amount::Finite),
        };
        highest.entry(quota.as_str()).and_modify(|known| *known = amount.max(*known)).or_insert(amount);
    }
    highest
}

/// The highest cost of `max_output_tokens` among the meter's models, and that model's name.
fn largest_output<'a>(models: &'a [Partial<Model>], meter: &Meter, unit: Unit) -> Option<(Decimal, &'a str)> {
    let cost = |model: &'a Partial<Model>| {
        let name = model.name.as_ref().filter(|name| meter.serves(name))?;
        let tokens = u128::from(meter.estimate.output_tokens(model.max_output_tokens?));
        let scaled = match unit {
            Unit::Money(_) => {
                tokens.saturating_mul(model.per_million.as_ref()?.as_ref()?.output?.to_billionths())
                    / 1_000_000
            }
            Unit::Requests | Unit::Tokens => tokens,
        };
        Some((unit.unscale(u64::try_from(scaled).ok()?), name.as_str()))
    };
    models.iter().filter(|_| meter.api != [Api::OpenaiEmbeddings]).filter_map(cost).max()
}
