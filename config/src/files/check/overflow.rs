//! Validates `overflow`: the prepaid credit that pays for a request when a calendar quota is exhausted.

use std::collections::BTreeMap;

use super::names::Names;
use super::quotas::kind_of;
use crate::configuration::PartialConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::period::PeriodKind;
use crate::quota::{Mode, Quota, QuotaKind};
use crate::route::{Charge, Route};
use crate::section::Partial;
use crate::yaml::quote;

/// The name in the `overflow` of a calendar quota.
pub(super) fn credit_of(quota: &Partial<Quota>) -> Option<&str> {
    let credit = quota.overflow.as_ref()?.as_ref()?;
    matches!(kind_of(quota)?, QuotaKind::Calendar(_)).then(|| credit.as_str())
}

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let quotas = ValuePath::section("quotas");
    let mut credits = BTreeMap::new();
    for (name, quota) in &names.quotas {
        let quota_path = quotas.key(name);
        let Some(credit) = credit_of(quota) else {
            if quota.overflow_after.flatten().is_some() {
                let found = "`overflow_after` without `overflow`";
                findings.key_error(
                    &quota_path.key("overflow_after"),
                    found,
                    "an `overflow` that names the credit",
                );
            }
            continue;
        };

        let path = quota_path.key("overflow");
        let Some(credit_quota) = names.quotas.get(credit) else {
            findings.unknown(&path, credit, "a quota", names.quotas.keys().copied());
            continue;
        };
        if let Some(expected) = unmet_requirement(quota, credit_quota) {
            findings.error(&path, quote(credit), expected);
            continue;
        }
        credits.insert(*name, credit);
    }

    for (index, route) in configuration.routes.iter().enumerate() {
        check_route(route, &credits, &ValuePath::section("routes").index(index).key("quotas"), findings);
    }
}

fn unmet_requirement(quota: &Partial<Quota>, credit: &Partial<Quota>) -> Option<&'static str> {
    let requirements = [
        (credit.name != quota.name, "the name of another quota"),
        (kind_of(credit)? == QuotaKind::Calendar(PeriodKind::Never), "a quota with `period: never`"),
        (credit.key.as_ref()? == quota.key.as_ref()?, "a quota with the same `key`"),
        (
            credit.unit.unwrap_or_default() == quota.unit.unwrap_or_default(),
            "a quota with the same `unit`, because amounts are not converted",
        ),
        (
            credit.mode != Some(Mode::Shadow),
            "a quota without `mode: shadow`, which would pay for every request",
        ),
        (credit_of(credit).is_none(), "a quota without an `overflow` of its own"),
    ];
    requirements.into_iter().find(|(is_met, _)| !is_met).map(|(_, expected)| expected)
}

/// A request can charge an account only once. `credits` has the valid `overflow` of each quota.
fn check_route(
    route: &Partial<Route>,
    credits: &BTreeMap<&str, &str>,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let mut reached_by = BTreeMap::new();
    for (index, charge) in Charge::indexed(route.charges.as_deref().unwrap_or_default()) {
        let name = charge.quota.as_str();
        let credit = credits.get(name).copied().unwrap_or(name);
        if let Some(first) = reached_by.insert(credit, charge)
            && first.quota != charge.quota
            && !first.is_alternative_to(charge)
        {
            let found = format!("`{}` and `{name}`, which both charge `{credit}`", first.quota);
            findings.error(&path.index(index), found, "only one of them").help =
                Some("`overflow` charges its credit without an entry in the route's `quotas`".into());
        }
    }
}
