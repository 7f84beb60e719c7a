//! A plan while features are added to it, and the edits that they share.

use config::amount::Decimal;
use config::cost::{Cost, LateCost, Settle};
use config::gateway::GatewayConfiguration;
use config::ids::{QuotaName, RouteName};
use config::path::Path;
use config::quota::OnQuorumLoss;
use config::route::{Charge, Route};

use crate::faults::{Fault, FaultKind};
use crate::history::request::Token;
use crate::machine::random::Random;
use crate::revision::{Revision, renames};
use crate::setup::Setup;
use crate::setup::client::{ClientPlan, Spread, every};

#[derive(Clone)]
pub struct Draft {
    pub setup: Setup,
    /// The faults of the features.
    pub faults: Vec<Fault>,
}

impl Draft {
    pub fn new(setup: Setup) -> Self {
        Self { setup, faults: Vec::new() }
    }

    /// The revision with which the cluster starts.
    pub fn first(&self) -> &Revision {
        &self.setup.gateway[0]
    }

    /// Changes every revision. Returns `None`, and changes none, if one would become invalid.
    pub fn edit(&mut self, mut change: impl FnMut(&mut GatewayConfiguration)) -> Option<()> {
        let edited = self.setup.gateway.iter().map(|revision| {
            let mut configuration = GatewayConfiguration::clone(&revision.source);
            change(&mut configuration);
            Revision::parse("generated gateway configuration", &config::export::to_yaml(&configuration)).ok()
        });

        self.setup.gateway = edited.collect::<Option<_>>()?;
        renames::follow(&mut self.setup.gateway);
        Some(())
    }

    /// A steady, slow copy of any client.
    pub fn copy_client(&self, random: &mut Random) -> ClientPlan {
        slow_copy(random.pick(&self.setup.clients), random)
    }

    /// Like [`Draft::copy_client`], for a client whose route is suitable in every revision. That route also has
    /// one upstream, no meter, and tokens of the issuer `dev`.
    pub fn copy_client_of(
        &self,
        random: &mut Random,
        is_suitable: impl Fn(&Revision, &Route) -> bool,
    ) -> Option<ClientPlan> {
        let has_suitable_route = |client: &&ClientPlan| {
            self.setup.gateway.iter().all(|revision| {
                revision.route(&client.route).is_some_and(|it| is_ordinary(it) && is_suitable(revision, it))
            })
        };
        let clients = Vec::from_iter(self.setup.clients.iter().filter(has_suitable_route));
        if clients.is_empty() {
            return None;
        }
        Some(slow_copy(random.pick::<&ClientPlan>(&clients), random))
    }

    /// Adds the sections of a [`fragment`], and a changed copy of the route `original`. The copy charges the
    /// same quotas, so that the feature meets the workload's situation.
    pub fn copy_route(
        &mut self,
        original: &str,
        name: &str,
        sections: &str,
        mut change: impl FnMut(&mut Route),
    ) -> Option<()> {
        let fragment = fragment(sections);
        self.edit(|configuration| {
            let found = configuration.routes.iter().find(|route| route.name.as_str() == original);
            let Some(mut route) = found.cloned() else { return };
            route.name = RouteName::parse(name).expect("a valid name");
            route.matches.path = Path::Prefix(format!("/{name}"));
            change(&mut route);

            // Faults send their own requests to the last route.
            configuration.routes.insert(0, route);
            merge(configuration, &fragment);
        })
    }

    /// The last client stays the last, because hot keys compete with it.
    pub fn add_client(&mut self, client: ClientPlan) {
        self.setup.clients.insert(self.setup.clients.len() - 1, client);
    }

    /// Adds a fault that starts after caches have filled, and lasts for up to 7 s.
    pub fn add_fault(&mut self, kind: FaultKind, random: &mut Random) {
        let at_ms = random.within(2_000..=14_000);
        self.faults.push(Fault { at_ms, for_ms: random.within(2_000..=7_000), kind });
    }
}

fn slow_copy(client: &ClientPlan, random: &mut Random) -> ClientPlan {
    ClientPlan {
        rate: every(*random.pick(&[130, 400, 1_100])),
        at_once: *random.pick(&[1, 1, 3]),
        spread: Spread::Turns,
        token: Token::Good,
        during_ms: None,
        ..client.clone()
    }
}

fn is_ordinary(route: &Route) -> bool {
    let issuers = route.access.required().map(|access| &access.issuers[..]);
    matches!(issuers, Some([issuer]) if issuer.as_str() == "dev")
        && route.upstreams().count() == 1
        && route.meter.is_none()
        && route.idempotency_keys.is_none()
}

/// Parses the `upstreams`, `issuers` and `quotas` of a feature. An issuer's upstream must be among them.
pub fn fragment(sections: &str) -> GatewayConfiguration {
    let upstreams = if sections.contains("upstreams:") { "" } else { "upstreams: {}\n" };
    let text = format!("{upstreams}{sections}\nroutes: []");
    config::gateway::parse(&text).unwrap_or_else(|diagnostics| panic!("{diagnostics:?}")).value
}

/// Adds the sections of a [`fragment`]. Its quotas follow the configuration's `quorum_loss`.
pub fn merge(configuration: &mut GatewayConfiguration, fragment: &GatewayConfiguration) {
    for mut quota in fragment.quotas.iter().cloned() {
        if configuration.quorum_loss.is_some() {
            quota.on_quorum_loss = OnQuorumLoss::LocalShare;
        }
        configuration.quotas.push(quota);
    }
    configuration.upstreams.extend_from_slice(&fragment.upstreams);
    configuration.issuers.extend_from_slice(&fragment.issuers);

    configuration.quotas.sort_by(|a, b| a.name.cmp(&b.name));
    configuration.upstreams.sort_by(|a, b| a.name.cmp(&b.name));
    configuration.issuers.sort_by(|a, b| a.name.cmp(&b.name));
}

pub fn charge(quota: &str, cost: Cost) -> Charge {
    Charge::new(QuotaName::parse(quota).expect("a valid name"), cost)
}

/// A cost that the response header `x-weight` settles.
pub fn late_cost(reserve: Decimal) -> Cost {
    Cost::Late(LateCost { reserve, settle: Settle::Header("x-weight".to_owned()) })
}
