//! The rules and charges of one route, for the requests that the first configuration gives to one route.
//!
//! The log cannot decide a rule on a header. But if the first route has the same rule, the logged status shows
//! its result. So each rule and charge knows whether the change has left it as it was.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use config::access::CredentialAccess;
use config::cost::Cost;
use config::gateway::GatewayConfiguration;
use config::quota::{Mode, Plan, Quota};
use config::route::{Charge, Route};
use router::charging::phases::early_quotas_of;

use super::expressions::{Program, values_of};
use crate::revision::Revision;
use crate::simulate::untested::is_same_quota;

/// By route and quota, the lowest and the highest scaled cost. A request that skips the quota, or whose cost
/// or key is unknown, counts as 0.
pub type Costs = BTreeMap<(String, String), RangeInclusive<u64>>;

pub(super) struct Policy<'r> {
    pub route: &'r Route,
    pub credentials: CredentialChange,
    pub rules: Vec<RulePolicy<'r>>,
    /// Without those in shadow mode.
    pub charges: Vec<ChargePolicy<'r>>,
    /// A plan whose limits or models on this route differ from those of the first configuration.
    pub changed_plan: Option<&'r Plan>,
}

/// What a route does with the credentials that the first route has accepted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CredentialChange {
    Accepts,
    /// It accepts no credential of the same kind.
    Rejects,
    Unknown,
}

pub(super) struct RulePolicy<'r> {
    pub name: &'r str,
    pub program: Program,
    pub is_unchanged: bool,
}

pub(super) struct ChargePolicy<'r> {
    pub charge: &'r Charge,
    pub quota: &'r Quota,
    pub program: Option<Program>,
    pub is_before_authentication: bool,
    /// Whether the first route has the same charge, with the same limits.
    pub is_unchanged: bool,
    /// Whether the first route charges the same amount to this quota.
    pub has_same_cost: bool,
    /// A charge of the first route with the same cost, whose amount the log may have.
    pub billed_as: Option<&'r Quota>,
}

impl<'r> Policy<'r> {
    /// `first` is the first configuration, and `first_route` the route that the requests have there.
    pub(super) fn new(
        revision: &'r Revision,
        route: &'r Route,
        first: &'r Revision,
        first_route: Option<&'r Route>,
    ) -> Self {
        let configuration = &*revision.written;
        let rules = route.require.iter().filter_map(|(name, rule)| {
            let is_unchanged = first_route.is_some_and(|it| it.require.values().any(|old| old == rule));
            Some(RulePolicy {
                name,
                program: Program::of_rule(configuration, route, name, rule)?,
                is_unchanged,
            })
        });

        let early = early_quotas_of(configuration, route).expect("the revision was checked");
        let mut charges = Vec::new();
        for charge in &route.charges {
            let Some(quota) = configuration.quota(charge.quota.as_str()) else { continue };
            if quota.mode == Mode::Shadow {
                continue;
            }

            let terms = Terms::of(configuration, route, charge);
            let same = first_route.map_or_default(|it| terms.quotas_in(&first.written, it));
            charges.push(ChargePolicy {
                charge,
                quota,
                program: Program::of_charge(configuration, route, charge),
                is_before_authentication: early.contains(&quota.name),
                is_unchanged: same.iter().any(|old| old.name == quota.name)
                    && is_same_quota(first, revision, quota),
                has_same_cost: same
                    .iter()
                    .any(|old| [&quota.name, quota.original_name()].contains(&&old.name)),
                billed_as: same.into_iter().find(|old| {
                    let is_logged = old.period.is_some() || charge.cost.is_late();
                    is_logged && old.unit == quota.unit && old.exclude_cached == quota.exclude_cached
                }),
            });
        }

        let old_access = first_route.and_then(|it| it.access.credentials());
        let credentials = credential_change(old_access, route.access.credentials());
        let changed_plan = configuration.plans.iter().find(|plan| {
            let old = first.written.plan(&plan.name).or_else(|| first.written.plan(plan.original_name()));
            old.is_some_and(|old| differ_on_route([old, plan], route, &charges))
        });
        Self { route, credentials, rules: rules.collect(), charges, changed_plan }
    }
}

fn differ_on_route([old, new]: [&Plan; 2], route: &Route, charges: &[ChargePolicy<'_>]) -> bool {
    let has_other_limit = |quota: &Quota| {
        let was = old.limits.get(&quota.name).or_else(|| old.limits.get(quota.original_name()));
        was != new.limits.get(&quota.name)
            || quota.overflow.as_ref().is_some_and(|credit| old.limits.get(credit) != new.limits.get(credit))
    };
    charges.iter().any(|charge| has_other_limit(charge.quota))
        || (route.meter.is_some() && old.models != new.models)
}

/// What decides the cost and the computed key of a charge.
#[derive(PartialEq)]
struct Terms<'r> {
    cost: &'r Cost,
    when: Option<&'r config::expressions::ExpressionSource>,
    values: config::expressions::NamedExpressions,
}

impl<'r> Terms<'r> {
    fn of(configuration: &GatewayConfiguration, route: &Route, charge: &'r Charge) -> Self {
        Self {
            cost: &charge.cost,
            when: charge.when.as_ref(),
            values: values_of(configuration, route, charge),
        }
    }

    /// The quotas that a route charges on these terms.
    fn quotas_in(&self, configuration: &'r GatewayConfiguration, route: &'r Route) -> Vec<&'r Quota> {
        let same = route.charges.iter().filter(|charge| Self::of(configuration, route, charge) == *self);
        same.filter_map(|charge| configuration.quota(charge.quota.as_str())).collect()
    }
}

fn credential_change(old: Option<&CredentialAccess>, new: Option<&CredentialAccess>) -> CredentialChange {
    let Some(new) = new else { return CredentialChange::Accepts };
    let Some(old) = old else { return CredentialChange::Unknown };

    let kinds = |it: &CredentialAccess| {
        [!it.issuers.is_empty(), it.api_keys, it.client_certificates, it.basic_auth.is_some()]
    };
    let comparable =
        CredentialAccess { optional: old.optional, serve_stale_for: old.serve_stale_for, ..new.clone() };
    if comparable == *old {
        CredentialChange::Accepts
    } else if new.optional || kinds(old).into_iter().zip(kinds(new)).any(|(was, is)| was && is) {
        CredentialChange::Unknown
    } else {
        CredentialChange::Rejects
    }
}
