//! Validates each cost of a route against the kind and the unit of its quota.

use super::names::Names;
use super::quotas::kind_of;
use crate::amount::{Decimal, Unit};
use crate::cost::Cost;
use crate::diagnostic::Expected;
use crate::findings::{Findings, ValuePath};
use crate::quota::{KeyPart, Limit, Mode, QuotaKind};
use crate::route::{Charge, Route};
use crate::section::Partial;
use crate::yaml::quote;

pub(super) fn check(
    names: &Names<'_>,
    route: &Partial<Route>,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let quotas = path.key("quotas");
    let charges = route.charges.as_deref().unwrap_or_default();
    let mut has_period = false;
    let mut forbids_hedging = false;
    for (index, charge) in Charge::indexed(charges) {
        let Some(quota) = names.quotas.get(charge.quota.as_str()) else { continue };
        let Some(kind) = kind_of(quota) else { continue };
        check_cost(route, charge, kind, quota.unit.unwrap_or_default(), &quotas.index(index), findings);

        let is_per_model = quota.key.as_ref().is_some_and(|key| key.contains(&KeyPart::Model));
        if is_per_model && !route.meter.iter().flatten().any(|meter| meter.is_llm()) {
            let found = format!("{}, which counts by model", quote(charge.quota.as_str()));
            findings.error(&quotas.index(index), found, "a `meter` with an `api` on the route");
        }

        has_period |= matches!(kind, QuotaKind::Calendar(_));
        let covers_one_attempt = kind == QuotaKind::Concurrency || matches!(charge.cost, Cost::Late(_));
        forbids_hedging |= covers_one_attempt && quota.mode != Some(Mode::Shadow);
    }

    for (index, entry) in Charge::entries(charges).enumerate() {
        check_units(names, entry, &quotas.index(index), findings);
    }

    let mut warn_of_no_effect = |key: &str, reason: &str| {
        findings.key_warning(&path.key(key), format!("`{key}` has no effect {reason}."));
    };
    let is_late = route.meter.is_some() || charges.iter().any(|charge| matches!(charge.cost, Cost::Late(_)));
    for (key, is_set) in [
        ("refund_on", route.refund_on.is_some()),
        ("on_disconnect", route.on_disconnect.is_some() && !names.has_cache),
    ] {
        if is_set && !is_late && !has_period {
            warn_of_no_effect(key, "without a calendar quota, a late cost or a meter");
        }
    }
    // With a meter, hedging is an error.
    if route.hedge_after.is_some() && route.meter.is_none() && forbids_hedging {
        let reason =
            "with an enforced concurrency limit or a late cost, which cover only one upstream request";
        warn_of_no_effect("hedge_after", reason);
    }
}

/// The quotas of a choice share one cost, so they need the same unit.
fn check_units(names: &Names<'_>, entry: &[Charge], path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let mut units = entry.iter().filter_map(|charge| {
        Some((&charge.quota, names.quotas.get(charge.quota.as_str())?.unit.unwrap_or_default()))
    });
    let Some((first, unit)) = units.next() else { return };

    if let Some((other, other_unit)) = units.find(|(_, other_unit)| *other_unit != unit) {
        let found = format!("`{first}`, which counts {unit}, and `{other}`, which counts {other_unit}");
        findings.error(path, found, "quotas of the same unit");
    }
}

fn check_cost(
    route: &Partial<Route>,
    charge: &Charge,
    kind: QuotaKind,
    unit: Unit,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let cost_path = path.key("cost");
    let name = charge.quota.as_str();

    match &charge.cost {
        Cost::Metered if route.meter.is_some() && unit != Unit::Requests => {}
        Cost::Metered => {
            let found = format!("{}, which counts {unit}, without a cost", quote(name));
            findings.error(path, found, "a `meter` on the route, or a `cost`").help =
                Some(format!("add `meter: {{api: openai-chat}}`, or write {{quota: {name}, cost: 5}}"));
        }
        cost if kind == QuotaKind::Concurrency && *cost != Cost::ONE => {
            findings.key_error(
                &cost_path,
                "a cost in a concurrency limit",
                "none, because a request takes one slot",
            );
        }
        Cost::Fixed(cost) => check_reservation(*cost, kind, unit, &cost_path, findings),
        Cost::Computed(cost) => check_reservation(cost.max, kind, unit, &cost_path.key("max"), findings),
        Cost::Late(late) => {
            check_reservation(late.reserve, kind, unit, &cost_path.key("reserve"), findings);
            if let Some(action) = &route.action
                && action.upstreams().next().is_none()
            {
                let found = format!("a late cost together with `{}`", action.key());
                findings.key_error(&cost_path, found, "a route with `upstream`, `split` or `partition`");
            }
        }
    }
}

pub(super) fn check_reservation(
    amount: Decimal,
    kind: QuotaKind,
    unit: Unit,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let expected = match unit.scale(amount) {
        Err(bad) => Expected::from(bad).expected,
        Ok(0) => "a cost above 0".to_owned(),
        Ok(cost) if kind == QuotaKind::Rate && cost > Limit::COST_MAX => {
            format!("at most {} in a rate limit", Limit::COST_MAX)
        }
        Ok(_) => return,
    };
    findings.error(path, format!("{amount} {unit}"), expected);
}
