//! Warns of reservations that exceed a limit, so that their requests are always rejected.
//!
//! These are not errors: a tenant record or a grant may raise the limit, and a request may set a lower
//! maximum than its model's. A fixed reservation that exceeds a burst is an error; see `costs`.

use std::collections::BTreeMap;

use super::names::Names;
use super::overflow::credit_of;
use crate::amount::{Amount, Decimal, Unit};
use crate::configuration::PartialConfiguration;
use crate::cost::Cost;
use crate::findings::{Findings, ValuePath};
use crate::meter::{Api, Meter, Model};
use crate::quota::{Limit, LimitValue, Overdraft};
use crate::route::{Charge, Route};
use crate::section::Partial;

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let highest = highest_limits(configuration);
    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let route_path = routes.index(index);
        let path = route_path.key("quotas");
        for (index, charge) in Charge::indexed(route.charges.as_deref().unwrap_or_default()) {
            let name = charge.quota.as_str();
            let Some(quota) = names.quotas.get(name) else { continue };
            // Credit or an overdraft admits a request beyond the limit.
            if credit_of(quota).is_some() || quota.overdraft == Some(Overdraft::OneRequest) {
                continue;
            }
            let Some(own_limit) = quota.limit else { continue };
            let Some(limit) = highest.get(name).and_then(|amount| amount.finite()) else { continue };
            // A limit of 0 is deliberate.
            if limit == Decimal::ZERO {
                continue;
            }

            let unit = quota.unit.unwrap_or_default();
            let is_rate = own_limit.rate().is_some();
            let largest = largest_reservation(&configuration.models, route, charge, unit, is_rate);
            let Some((subject, reserved)) = largest else { continue };
            if reserved > limit {
                let sentence = format!(
                    "{subject} reserves {reserved} {unit}, but the highest limit of `{name}` is {limit}, \
                     so it is rejected."
                );
                findings.key_warning(&path.index(index), sentence);
            }
        }
    }
}

/// Which request reserves the most for `charge`, as the subject of a sentence, and how much it reserves.
fn largest_reservation(
    models: &[Partial<Model>],
    route: &Partial<Route>,
    charge: &Charge,
    unit: Unit,
    is_rate: bool,
) -> Option<(String, Decimal)> {
    let meter = route.meter.as_ref().and_then(Option::as_deref);
    if let Some(reserved) = charge.cost.reservation().or(meter.and_then(|meter| meter.reserve)) {
        // `costs` compares a fixed reservation with the burst.
        if is_rate {
            return None;
        }
        let subject = match charge.cost {
            Cost::Computed(_) => "A request with the highest cost",
            _ => "Each request",
        };
        return Some((subject.to_owned(), reserved));
    }

    let (output, model) = largest_output(models, meter?, unit)?;
    let divisor = if is_rate { Limit::ESTIMATE_DIVISOR } else { 1 };
    let reserved = unit.scale(output).map_or(output, |scaled| unit.unscale(scaled.div_ceil(divisor)));
    Some((format!("For its output alone, a request for {model} that sets no maximum"), reserved))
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
    if meter.api == [Api::OpenaiEmbeddings] {
        return None;
    }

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
    models.iter().filter_map(cost).max()
}
