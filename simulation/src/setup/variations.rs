//! Varies the costs, counts and features of any workload.
//!
//! A workload fixes the settings that its situation does not depend on, but a bug may need just one of those
//! to differ. Each variation is drawn by itself, so some plans stay as their workload made them, and others
//! combine several.

use std::time::Duration;

use config::amount::Decimal;
use config::cost::Cost;
use config::gateway::GatewayConfiguration;
use config::ids::RouteName;
use config::path::Path;
use config::period::PeriodKind;
use config::quorum_loss::{QuorumLoss, RateLimits};
use config::quota::{OnCrash, OnQuorumLoss, Overdraft, OverflowAfter, Threshold};
use config::route::Access;

use super::client::{ClientPlan, Spread, every};
use super::{BalancerPlan, Setup, UPGRADE_FROM_MAX, targeted};
use crate::history::request::Token;
use crate::machine::random::Random;
use crate::revision::{Revision, renames};

/// Creating more API keys would delay the traffic beyond the times that workloads aim at.
const API_KEYS_MAX: u64 = 80;

impl Setup {
    pub fn vary(&mut self, seed: u64) {
        let mut random = Random::new(seed, "variations");
        if random.one_in(3) {
            self.add_costly_route(seed, &mut random);
        }
        if random.one_in(3) {
            self.add_tenants(&mut random);
        }
        if random.one_in(4) && self.clients.iter().map(|client| client.tenants).sum::<u64>() <= API_KEYS_MAX {
            self.edit(use_api_keys);
        }
        if random.one_in(5) {
            self.add_load_balancer(&mut random);
        }

        // Other plans may start on a protocol that lacks these features.
        if self.gateway[0].has_accounts() {
            if random.one_in(3) {
                self.vary_accounts(&mut random);
            }
            if random.one_in(2) {
                self.add_rate_limit(&mut random);
            }
            if random.one_in(6) {
                let rate_limits =
                    *Random::new(seed, "whole limits").pick(&[RateLimits::Share, RateLimits::Whole]);
                self.edit(|configuration| fail_open(configuration, rate_limits));
            }
            if random.one_in(3) {
                self.edit(allow_overdrafts);
            }
            if random.one_in(3) && self.gateway[0].document.quotas.iter().any(|it| it.overflow.is_some()) {
                self.edit(spend_credit_before_overage);
            }
        }

        // Workloads upgrade from the protocol before their feature, but most clusters come from the last
        // release.
        if random.one_in(3) {
            self.upgrade_from = UPGRADE_FROM_MAX;
        }
    }

    /// Changes every revision. Returns false, and changes none, if one would become invalid.
    fn edit(&mut self, mut change: impl FnMut(&mut GatewayConfiguration)) -> bool {
        let edited = self.gateway.iter().map(|revision| {
            let mut configuration = GatewayConfiguration::clone(&revision.source);
            change(&mut configuration);
            Revision::parse("generated gateway configuration", &config::export::to_yaml(&configuration))
        });
        let Ok(gateway) = edited.collect() else { return false };

        self.gateway = gateway;
        renames::follow(&mut self.gateway);
        true
    }

    /// A steady, slow copy of a client.
    fn copy_client(&self, random: &mut Random) -> ClientPlan {
        ClientPlan {
            rate: every(*random.pick(&[130, 400, 1_100])),
            at_once: *random.pick(&[1, 1, 3]),
            spread: Spread::Turns,
            token: Token::Good,
            during_ms: None,
            ..random.pick(&self.clients).clone()
        }
    }

    /// A second route charges the same keys at a higher cost. About half of the surges move to it.
    fn add_costly_route(&mut self, seed: u64, random: &mut Random) {
        const NAME: &str = "bulk";

        let client = self.copy_client(random);
        let factor = *random.pick(&[2, 3, 7]);
        let is_added = self.edit(|configuration| {
            let original = configuration.routes.iter().find(|route| route.name.as_str() == client.route);
            let Some(mut route) = original.cloned() else { return };
            route.name = RouteName::parse(NAME).expect("a valid name");
            route.matches.path = Path::Prefix(format!("/{NAME}"));
            for charge in &mut route.charges {
                if let Some(cost) = charge.cost.to_whole() {
                    charge.cost = Cost::Fixed(Decimal::whole(cost * factor));
                }
            }
            // Faults send their own requests to the last route.
            configuration.routes.insert(0, route);
        });
        if !is_added {
            return;
        }

        let mut random = Random::new(seed, "costly surges");
        for surge in self.clients.iter_mut().filter(|it| it.during_ms.is_some() && it.route == client.route) {
            if random.one_in(2) {
                surge.route = NAME.to_owned();
            }
        }
        self.insert_client(ClientPlan { route: NAME.to_owned(), ..client });
    }

    /// One route gets another rate limit. In some plans, the second revision removes it and the third brings
    /// it back.
    fn add_rate_limit(&mut self, random: &mut Random) {
        const LATE: &str = "{reserve: 10, settle: {header: x-weight}}";

        let (settings, cost) = *random.pick(&[
            ("limit: 2/s, mode: shadow", "1"),
            ("limit: 2000/min", LATE),
            ("limit: 40/s", LATE),
            ("limit: 300/min", "2"),
        ]);
        let fails_open = self.gateway[0].document.quorum_loss.is_some();
        let outage = if fails_open { "local-share" } else { "deny" };
        let added = targeted::document(
            &format!("extra: {{key: tenant, {settings}, on_quorum_loss: {outage}}}"),
            &format!("{{quota: extra, cost: {cost}}}"),
        )
        .document;
        let route = random.pick(&self.clients).route.clone();
        let mut has_it = [true, random.one_in(2)].into_iter().cycle();
        self.edit(|configuration| {
            let route = configuration.routes.iter_mut().find(|it| it.name.as_str() == route);
            if let (Some(true), Some(route)) = (has_it.next(), route) {
                route.charges.extend_from_slice(&added.routes[0].charges);
                configuration.quotas.extend_from_slice(&added.quotas);
                configuration.quotas.sort_by(|a, b| a.name.cmp(&b.name));
            }
        });
    }

    fn add_tenants(&mut self, random: &mut Random) {
        let client = self.copy_client(random);
        let tenants = *random.pick(&[2, 7, 40]);
        self.insert_client(ClientPlan { tenant: "visitor".to_owned(), client: None, tenants, ..client });
    }

    /// The last client stays the last, because hot keys compete with it.
    fn insert_client(&mut self, client: ClientPlan) {
        self.clients.insert(self.clients.len() - 1, client);
    }

    fn add_load_balancer(&mut self, random: &mut Random) {
        let checks = vec![(*random.pick(&BalancerPlan::PATHS)).to_owned()];
        self.load_balancer = Some(BalancerPlan { checks, ..BalancerPlan::default() });
        for client in self.clients.iter_mut().filter(|client| client.spread == Spread::Turns) {
            client.spread = Spread::Balanced;
        }
    }

    fn vary_accounts(&mut self, random: &mut Random) {
        let on_crash = *random.pick(&[OnCrash::Deduct, OnCrash::Forgive]);
        let keep_periods = *random.pick(&[1, 3]);
        let thresholds = ["50%", "100%"].map(|text| Threshold::parse(text).expect("a valid threshold"));
        self.edit(|configuration| {
            for quota in configuration
                .quotas
                .iter_mut()
                .filter(|quota| quota.period.is_some() && quota.records_usage())
            {
                quota.on_crash = Some(on_crash);
                quota.notify_at = thresholds.to_vec();
                if quota.period != Some(PeriodKind::Never) {
                    quota.keep_periods = keep_periods;
                    quota.notify_final = true;
                }
            }
        });
    }
}

/// Routes of other issuers than `dev` keep their tokens, because workloads change those issuers.
fn use_api_keys(configuration: &mut GatewayConfiguration) {
    for route in &mut configuration.routes {
        if let Access::Credential(access) = &mut route.access
            && access.issuers.iter().all(|issuer| issuer.as_str() == "dev")
        {
            access.issuers.clear();
            access.api_keys = true;
        }
    }
}

fn allow_overdrafts(configuration: &mut GatewayConfiguration) {
    for quota in configuration.quotas.iter_mut().filter(|quota| quota.period.is_some()) {
        quota.overdraft = Overdraft::OneRequest;
    }
}

/// The order matters only under a soft limit, so each quota with credit gets one.
fn spend_credit_before_overage(configuration: &mut GatewayConfiguration) {
    let soft =
        targeted::document("soft: {key: tenant, limit: {included: 20, up_to: 50000}, period: month}", "soft");
    for quota in configuration.quotas.iter_mut().filter(|quota| quota.overflow.is_some()) {
        quota.limit = soft.document.quotas[0].limit;
        quota.overflow_after = Some(OverflowAfter::Included);
    }
}

fn fail_open(configuration: &mut GatewayConfiguration, rate_limits: RateLimits) {
    let serve_for = Duration::from_secs(3_600);
    configuration.quorum_loss = Some(QuorumLoss { serve_for, rate_limits });
    for quota in &mut configuration.quotas {
        quota.on_quorum_loss = OnQuorumLoss::LocalShare;
    }
    for route in &mut configuration.routes {
        if let Access::Credential(access) = &mut route.access {
            access.serve_stale_for = serve_for;
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::setup::{UPGRADE_FROM_MAX, Workload};

    #[test]
    fn plans_upgrade_from_the_last_release_and_from_older_ones() {
        let is_from_last_release = |seed: u64| {
            let mut setup = Workload::Draws.setup(seed, None);
            setup.vary(seed);
            setup.upgrade_from == UPGRADE_FROM_MAX
        };
        assert!((0..20).any(is_from_last_release));
        assert!(!(0..20).all(is_from_last_release));
    }

    #[test]
    fn surges_use_both_the_cheap_and_the_costly_route() {
        let uses_both = |seed: u64| {
            let mut setup = Workload::RateShares.setup(seed, None);
            setup.vary(seed);
            let has_surge =
                |route: &str| setup.clients.iter().any(|it| it.during_ms.is_some() && it.route == route);
            has_surge("jobs") && has_surge("bulk")
        };
        assert!((0..30).any(uses_both));
    }

    /// An edit that makes a configuration invalid is skipped, so a mistake here would go unnoticed.
    #[test]
    fn every_variation_occurs() {
        let mut missing = vec![
            "name: bulk",
            "x-weight",
            "api_keys: true",
            "on_crash: forgive",
            "overdraft: one-request",
            "notify_final",
            "quorum_loss",
        ];
        for seed in 0..40 {
            let mut setup = Workload::Machines.setup(seed, None);
            setup.vary(seed);
            missing.retain(|setting| !setup.gateway[0].text.contains(setting));
        }
        assert_eq!(missing, [""; 0]);
    }

    #[test]
    fn billing_plans_spend_credit_in_both_orders() {
        let spends_credit_first = |seed: u64| {
            let mut setup = Workload::Billing.setup(seed, None);
            setup.vary(seed);
            setup.gateway[0].text.contains("overflow_after: included")
        };
        assert!((0..40).any(spends_credit_first));
        assert!(!(0..40).all(spends_credit_first));
    }
}
