//! The features that a seed adds to its workload.
//!
//! A workload fixes the settings that its situation does not depend on, but a bug may need two features to
//! meet. So a seed draws each entry of [`FEATURES`] by itself: some plans stay as their workload made them,
//! and others combine several. A feature changes the gateway configurations, and may add clients and faults.

mod accounts;
mod cache;
mod callers;
mod draft;
mod expressions;
mod rate_limits;
mod reports;
mod tcp_routes;
mod upstream_failures;

use self::draft::Draft;
use super::Setup;
use crate::faults::Fault;
use crate::machine::random::Random;

struct Feature {
    /// Also the name of its random stream.
    name: &'static str,
    /// One of this many seeds tries to add it.
    one_in: u64,
    /// Returns `None` if the plan has no place for the feature, and its changes are then discarded.
    add: fn(&mut Draft, &mut Random) -> Option<()>,
}

/// Each feature sees the ones before it. Those that change all routes or all quotas therefore come last.
const FEATURES: [Feature; 24] = [
    Feature { name: "money budget", one_in: 2, add: accounts::add_money_budget },
    Feature { name: "another rate limit", one_in: 2, add: rate_limits::add_rate_limit },
    Feature { name: "costly route", one_in: 3, add: rate_limits::add_costly_route },
    Feature { name: "overruns in an outage", one_in: 1, add: rate_limits::add_overruns_in_outage },
    Feature { name: "computed costs", one_in: 3, add: expressions::add_computed_costs },
    Feature { name: "rules and computed keys", one_in: 5, add: expressions::add_rules_and_keys },
    Feature { name: "classes of quotas", one_in: 5, add: expressions::add_classes },
    Feature { name: "stale responses", one_in: 6, add: upstream_failures::add_stale_responses },
    Feature { name: "hedging", one_in: 6, add: upstream_failures::add_hedging },
    Feature { name: "auth service", one_in: 4, add: callers::add_auth_service },
    Feature { name: "token introspection", one_in: 7, add: callers::add_introspection },
    Feature { name: "renewed credentials", one_in: 2, add: callers::add_renewed_credentials },
    Feature { name: "more tenants", one_in: 3, add: callers::add_tenants },
    // No other feature copies its client, whose pauses must stay empty.
    Feature { name: "pausing tenant", one_in: 4, add: rate_limits::add_pausing_tenant },
    // Its routes have no quotas, so it may copy that client, and no other feature may copy them.
    Feature { name: "response cache", one_in: 4, add: cache::add_cache },
    // Its route has no quotas either.
    Feature { name: "renamed issuer", one_in: 3, add: callers::add_renamed_issuer },
    Feature { name: "API keys", one_in: 4, add: callers::use_api_keys },
    Feature { name: "load balancer", one_in: 5, add: callers::add_load_balancer },
    Feature { name: "account settings", one_in: 3, add: accounts::vary_settings },
    Feature { name: "quorum loss policy", one_in: 6, add: accounts::fail_open },
    Feature { name: "overdrafts", one_in: 3, add: accounts::allow_overdrafts },
    Feature { name: "credit before overage", one_in: 3, add: accounts::spend_credit_before_overage },
    // After the features that change all quotas, so that its own stay as they are.
    Feature { name: "reports", one_in: 3, add: reports::add_reports },
    // The last one, because a later edit would drop its route.
    Feature { name: "connection limit", one_in: 3, add: tcp_routes::add_connection_limit },
];

impl Setup {
    /// Adds the features of a seed to a workload. Returns the features' own faults.
    pub fn add_features(&mut self, seed: u64) -> Vec<Fault> {
        let mut draft = Draft::new(self.clone());
        for feature in &FEATURES {
            let mut random = Random::new(seed, &format!("feature: {}", feature.name));
            if random.one_in(feature.one_in)
                && let Some(extended) = feature.added_to(&draft, &mut random)
            {
                draft = extended;
            }
        }

        *self = draft.setup;
        draft.faults
    }
}

impl Feature {
    fn added_to(&self, draft: &Draft, random: &mut Random) -> Option<Draft> {
        let mut extended = draft.clone();
        (self.add)(&mut extended, random)?;
        Some(extended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;
    use crate::setup::Workload;

    /// A feature that makes a configuration invalid is discarded, so a mistake in it would go unnoticed.
    #[test]
    fn every_feature_changes_a_workload() {
        let drafts = [Workload::Outages, Workload::Billing, Workload::RateLimits]
            .map(|it| Draft::new(it.setup(0, None)));
        for feature in &FEATURES {
            let changes = |draft: &Draft| {
                let extended = feature.added_to(draft, &mut Random::new(0, feature.name));
                extended.is_some_and(|extended| extended.setup != draft.setup)
            };
            assert!(drafts.iter().any(changes), "{}", feature.name);
        }
    }

    #[test]
    fn all_features_fit_into_one_plan_without_substituted_expressions() {
        let mut plan = Plan::parse("{workload: outages, faults: []}").expect("a valid plan");
        let mut draft = Draft::new(plan.setup.clone());
        let need_other_workload = ["renamed issuer", "credit before overage", "renewed credentials"];
        for feature in FEATURES.iter().filter(|feature| !need_other_workload.contains(&feature.name)) {
            let extended = feature.added_to(&draft, &mut Random::new(0, feature.name));
            draft = extended.unwrap_or_else(|| panic!("{}", feature.name));
        }

        let revision = &draft.setup.gateway[0];
        assert!(revision.document.expressions().count() >= 3);
        assert!(revision.document.expressions().eq(revision.written.expressions()));
        plan.setup = draft.setup;
        assert_eq!(Plan::parse(&plan.text()).expect("a valid plan"), plan);
    }

    #[test]
    fn surges_use_both_the_cheap_and_the_costly_route() {
        let uses_both = |seed: u64| {
            let mut setup = Workload::RateShares.setup(seed, None);
            setup.add_features(seed);
            let has_surge =
                |route: &str| setup.clients.iter().any(|it| it.during_ms.is_some() && it.route == route);
            has_surge("jobs") && has_surge("bulk")
        };
        assert!((0..30).any(uses_both));
    }
}
