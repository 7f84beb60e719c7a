//! A monthly quota whose limits change from revision to revision, and two clients that use it.
//!
//! ```text
//! subscriber   on the paid plan in some revisions, and far below its limit: it must not be rejected then
//! free-tier    has the default limit and exhausts it: no change may give it more than the difference
//! ```
//! Every other revision makes one change, and the next one mostly rolls it back. Nothing refills within a
//! run, so every token that a change adds or takes shows.

use config::ids::PlanName;

use crate::faults::{FaultKind, TenantChange};
use crate::machine::random::Random;
use crate::setup::Setup;
use crate::setup::client::{ClientPlan, every};

const DEFAULTS: [u64; 4] = [3, 20, 50, 90];
/// The first one is a typo.
const PAID: [u64; 3] = [10, 1_500, 2_000];

/// The quota in one revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangingLimits {
    /// `None` if the revision does not have the quota.
    name: Option<&'static str>,
    /// Requests in 30 days.
    default: u64,
    paid: u64,
    is_subscribed: bool,
}

impl ChangingLimits {
    /// One for each revision.
    pub fn draw(revisions: usize, random: &mut Random) -> Vec<Self> {
        let first = Self {
            name: Some("monthly"),
            default: *random.pick(&DEFAULTS),
            paid: *random.pick(&PAID[1..]),
            is_subscribed: !random.one_in(3),
        };
        let mut all = vec![first];
        for revision in 1..revisions {
            let is_rollback = revision % 2 == 0 && !random.one_in(4);
            all.push(if is_rollback { all[revision - 2] } else { all[revision - 1].changed(random) });
        }
        all
    }

    fn changed(self, random: &mut Random) -> Self {
        let present = Self { name: Some("monthly"), ..self };
        let change = random.within(0..=6);
        let mut other = |values: &[u64], old: u64| {
            let others: Vec<u64> = values.iter().copied().filter(|value| *value != old).collect();
            *random.pick(&others)
        };
        match change {
            0 => Self { name: None, ..self },
            1 => Self { name: Some("renamed"), ..self },
            2 => Self { is_subscribed: !self.is_subscribed, ..present },
            3 => Self { default: other(&DEFAULTS, self.default), ..present },
            _ => Self {
                default: other(&DEFAULTS, self.default),
                paid: if self.is_subscribed { other(&PAID, self.paid) } else { self.paid },
                is_subscribed: true,
                ..present
            },
        }
    }

    /// Its line in the quotas' section, and the plans' section, which must follow that.
    pub fn quota_and_plans(&self) -> String {
        let Self { default, paid, .. } = self;
        let Some(name) = self.name else { return String::new() };
        format!(
            "  {name}: {{key: tenant, limit: {default}/30d}}\n\
             plans:\n  paid: {{limits: {{{name}: {paid}/30d}}}}\n"
        )
    }

    /// Its line in the tenants' section.
    pub fn tenant(&self) -> &'static str {
        if self.name.is_some() && self.is_subscribed { "  subscriber: {plan: paid}\n" } else { "" }
    }

    /// Its line in the routes' section.
    pub fn route(&self) -> String {
        let quotas = self.name.map_or_default(|name| format!(", quotas: [{name}]"));
        format!(
            "  - {{name: metered, match: {{path: /metered}}, upstream: first, \
             access: {{issuers: [dev], scopes: []}}{quotas}}}\n"
        )
    }
}

pub fn clients() -> [ClientPlan; 2] {
    ["subscriber", "free-tier"]
        .map(|tenant| ClientPlan { tenant: tenant.to_owned(), ..ClientPlan::new("metered", every(250)) })
}

impl Setup {
    /// Gives `subscriber` a record on the paid plan, so that revisions edit the plan of a record. `None` if some
    /// revision has the tenant on no plan, because the invariants of rate limits follow only revisions.
    pub fn subscription_by_record(&self) -> Option<FaultKind> {
        let tenant = "subscriber".to_owned();
        let change = TenantChange::Plan(PlanName::parse("paid").expect("a valid name"));
        self.check_change(&tenant, &change).ok()?;
        Some(FaultKind::Tenant { tenant, change })
    }
}

#[cfg(test)]
mod tests {
    use std::cmp::Ordering;
    use std::collections::BTreeSet;

    use crate::faults::FaultKind;
    use crate::plan::Plan;
    use crate::setup::{Setup, Workload};

    #[test]
    fn a_revision_edits_the_rate_limit_of_a_plan_that_a_record_refers_to() {
        let edits_plan_of_record = |seed: u64| {
            let plan = Plan::generate(seed, Workload::RateLimits);
            let limit = |revision: usize| plan.setup.gateway[revision].limit("monthly", "subscriber");
            let has_revision = plan.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Revision));
            let is_edited = limit(1).is_some() && limit(1) != limit(0);
            plan.changed_tenants().contains("subscriber") && has_revision && is_edited
        };
        assert!((0..60).any(edits_plan_of_record));
    }

    #[test]
    fn drawn_revisions_raise_lower_and_remove_limits_and_roll_each_back() {
        let mut seen = BTreeSet::new();
        for seed in 0..60 {
            let gateway = Setup::draw(seed, None).gateway;
            for tenant in ["subscriber", "free-tier"] {
                let burst =
                    |revision: usize| gateway[revision].limit("monthly", tenant).map(|limit| limit.burst);
                if burst(2) == burst(0) && burst(1) != burst(0) {
                    seen.insert((tenant, burst(1).map(|changed| Some(changed).cmp(&burst(0)))));
                }
            }
        }
        for tenant in ["subscriber", "free-tier"] {
            for change in [Some(Ordering::Greater), Some(Ordering::Less), None] {
                assert!(seen.contains(&(tenant, change)), "{tenant}: {change:?}");
            }
        }
    }
}
