//! Turns the arguments of `simulate` into the plans to run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use config::diagnostic::render;
use gateway_io::print;
use jiff::Timestamp;
use loader::input::Input;
use world::bounds::ShrunkSizes;

use super::outages::{self, AFTERMATH_MS, Outage};
use super::routing::{NO_ROUTE, Router};
use super::traffic::{self, ANONYMOUS, Flow, Traffic};
use super::{Arguments, SimulateError, demand, limit_changes, reduction, untested};
use crate::error::{InvalidFile, PlanError, SimulatorError};
use crate::faults::Fault;
use crate::invariant::expectations::Outcome;
use crate::plan::{self, Plan, duration};
use crate::revision::Revision;
use crate::revision::bucket::Bucket;
use crate::revision::costs::CostSources;
use crate::revision::substitutions::IP_RESTRICTIONS;
use crate::setup::client::ClientPlan;
use crate::setup::{BalancerPlan, Setup, UPGRADE_FROM_MIN};
use crate::text;

/// 2027-01-15T12:10:00Z. No day or month starts in the minutes after it, in any time zone.
const START: Timestamp = Timestamp::constant(1_800_015_000, 0);

pub struct Experiment {
    /// Describes the requests.
    pub traffic: String,
    /// Describes the nodes and the load balancer.
    pub cluster: String,
    /// How the simulation differs from reality.
    pub notes: Vec<String>,
    /// The first has the first configuration and no faults.
    pub cases: Vec<Case>,
    /// What the whole traffic charges under the last configuration.
    pub demand_per_s: BTreeMap<Bucket, f64>,
}

/// A plan that is run with several seeds.
pub struct Case {
    pub title: String,
    pub plan: Plan,
    pub seeds: u64,
    /// The index of the case that it is compared with.
    pub baseline: Option<usize>,
    /// What is known about it without a run.
    pub findings: Vec<String>,
    /// The parts of its change that the traffic does not test.
    pub untested: Vec<String>,
    /// Fails each of its runs, because some requests have lost their route.
    pub unmet: Option<Outcome>,
}

impl Case {
    fn new(title: &str, plan: Plan, baseline: Option<usize>) -> Self {
        let title = title.to_owned();
        Self { title, plan, seeds: 1, baseline, findings: Vec::new(), untested: Vec::new(), unmet: None }
    }
}

impl Experiment {
    /// # Errors
    /// If an argument or a file is invalid.
    pub fn prepare(arguments: &Arguments) -> Result<Self, SimulatorError> {
        let revisions = configurations(arguments)?;
        let mut notes = Vec::new();
        let whole = read_traffic(arguments, &revisions, &mut notes)?;
        let period_ms = whole.period_ms;
        let last = revisions.len() - 1;
        let demand_per_s =
            demand::per_second(&traffic::clients(&whole.flows, last), &whole.costs, &revisions[last]);

        let requests_max =
            usize::try_from(u64::from(arguments.max_rate) * period_ms / 1_000).unwrap_or(usize::MAX);
        let flows = reduction::reduce(whole.flows.clone(), requests_max, &mut notes);
        let clients = traffic::clients(&flows, 0);
        notes.extend(differences(arguments, &revisions, &clients, !whole.unknown.addresses));

        let setup = setup(arguments, &revisions[0], clients);
        let cluster = describe_cluster(&setup);
        let plan = Plan {
            seed: 0,
            for_ms: period_ms.max(plan::FOR_MS),
            calm_ms: AFTERMATH_MS / 2,
            setup,
            faults: Vec::new(),
            liveness: None,
            expect: Vec::new(),
        };
        let cases = vec![Case::new("Without faults", plan, None)];

        let mut experiment = Self { traffic: describe(&whole), cluster, notes, cases, demand_per_s };
        if let [before, after] = &revisions[..] {
            experiment.add_change(before, after, &whole, &flows)?;
        }
        experiment.add_outages(arguments)?;
        if let Some(path) = &arguments.expect {
            experiment.add_expectations(path)?;
        }
        Ok(experiment)
    }

    /// `flows` is the part of the `whole` traffic that is simulated.
    fn add_change(
        &mut self,
        before: &Revision,
        after: &Revision,
        whole: &Traffic,
        flows: &[Flow],
    ) -> Result<(), SimulateError> {
        let mut untested = untested::describe(flows, &whole.unknown, before, after);
        let left_out = reduction::total(&whole.flows) - reduction::total(flows);
        if left_out > 0 {
            let requests = text::count(left_out, "request");
            untested.push(format!("Not tested, because the traffic is reduced (try --max-rate): {requests}"));
        }

        let is_unrouted = |flow: &Flow| flow.destinations[1].route == NO_ROUTE;
        let unrouted = whole.flows.iter().filter(|flow| is_unrouted(flow));
        let mut lost_routes = BTreeSet::from_iter(unrouted.map(|flow| flow.destinations[0].route.as_str()));
        lost_routes.remove(NO_ROUTE);

        let lost = format!("requests that no longer match, to {}", text::some_of(&lost_routes));
        if flows.iter().all(is_unrouted) {
            return Err(SimulateError::NoTraffic(
                [vec![format!("The change leaves {lost}")], untested].concat(),
            ));
        }

        let mut plan = self.cases[0].plan.clone();
        plan.setup.gateway = vec![after.clone()];
        plan.setup.clients = traffic::clients(flows, 1);
        self.cases.push(Case {
            findings: limit_changes::describe(whole, before, after),
            untested,
            unmet: (!lost_routes.is_empty()).then(|| Outcome::unmet(&"every request has a route", &lost)),
            ..Case::new("With the changed configuration", plan, Some(0))
        });
        Ok(())
    }

    fn add_outages(&mut self, arguments: &Arguments) -> Result<(), SimulateError> {
        let baseline = self.cases.len() - 1;
        let setup = &self.cases[baseline].plan.setup;
        let outages = match (&arguments.faults[..], &arguments.changed) {
            ([], None) => outages::standard(setup)?,
            ([], Some(_)) => Vec::new(),
            (sentences, _) => vec![Outage::parse(sentences.join("; "), sentences, setup)?],
        };

        // All runs have the same requests, so that they can be compared.
        let for_ms = outages
            .iter()
            .map(|outage| outage.end_ms() + AFTERMATH_MS)
            .fold(self.cases[0].plan.for_ms, u64::max);
        self.cases.iter_mut().for_each(|case| case.plan.for_ms = for_ms);

        for Outage { title, faults } in outages {
            let plan = Plan { faults, ..self.cases[baseline].plan.clone() };
            self.cases.push(Case { seeds: arguments.seeds, ..Case::new(&title, plan, Some(baseline)) });
        }
        Ok(())
    }

    /// They apply to the outages, or else to the changed configuration.
    fn add_expectations(&mut self, path: &Path) -> Result<(), PlanError> {
        let Input { name, text, .. } = Input::load(path)?;
        let last = self.cases.len() - 1;
        for (index, Case { plan, .. }) in self.cases.iter_mut().enumerate() {
            if index == last || !plan.faults.is_empty() {
                plan.expect = plan::expectations(&name, &text, &plan.setup, plan.for_ms)?;
            }
        }
        Ok(())
    }

    /// One plan with all outages, one after the other.
    pub fn single_plan(&self) -> Plan {
        let mut plan = Plan { faults: Vec::new(), ..self.cases[self.cases.len() - 1].plan.clone() };
        let mut offset_ms = 0;
        for case in self.cases.iter().filter(|case| !case.plan.faults.is_empty()) {
            plan.faults.extend(
                case.plan
                    .faults
                    .iter()
                    .map(|fault| Fault { at_ms: offset_ms + fault.at_ms, ..fault.clone() }),
            );
            offset_ms += case.plan.for_ms;
        }
        Plan { for_ms: plan.for_ms.max(offset_ms), ..plan }
    }
}

/// The one or two configurations, with the tenants of `--tenants`.
fn configurations(arguments: &Arguments) -> Result<Vec<Revision>, PlanError> {
    let tenants = arguments.tenants.as_deref().map(Input::load).transpose()?;
    let load = |path: &Path| {
        let revision = Revision::load(path, &arguments.overlays)?;
        match &tenants {
            Some(tenants) => Ok(with_tenants(&revision, tenants)?),
            None => Ok(revision),
        }
    };
    std::iter::once(&arguments.configuration).chain(&arguments.changed).map(|path| load(path)).collect()
}

/// As in a cluster, a tenant's record takes the place of its entry in the configuration.
fn with_tenants(revision: &Revision, list: &Input) -> Result<Revision, InvalidFile> {
    let mut configuration = config::gateway::parse(&revision.text).expect("it was parsed before").value;
    let records = config::tenants::parse_yaml_or_csv(&list.text, &configuration)
        .map_err(|errors| InvalidFile::new(&list.name, &list.text, errors))?;
    print::notice(&render(&list.name, &list.text, &records.warnings));

    let tenants = configuration.tenants.into_iter().chain(records.value.tenants);
    configuration.tenants =
        BTreeMap::from_iter(tenants.map(|tenant| (tenant.id.clone(), tenant))).into_values().collect();
    Revision::parse(
        &format!("the configuration with {}", list.name),
        &config::export::to_yaml(&configuration),
    )
}

fn read_traffic(
    arguments: &Arguments,
    revisions: &[Revision],
    notes: &mut Vec<String>,
) -> Result<Traffic, SimulateError> {
    if revisions[0].document.routes.is_empty() {
        return Err(SimulateError::NoRoutes);
    }
    let unreachable = revisions[0].unreachable_routes();
    if !unreachable.is_empty() {
        notes.push(format!("No simulated client reaches these routes: {}", text::some_of(unreachable)));
    }

    let routers = Vec::from_iter(revisions.iter().map(Router::new));
    let traffic = if arguments.traffic.is_empty() {
        traffic::generate(&routers)
    } else {
        traffic::of_logs(&arguments.traffic, &routers, notes)?
    };
    if traffic.flows.iter().all(|flow| flow.destinations[0].route == NO_ROUTE) {
        return Err(SimulateError::NoTraffic(notes.clone()));
    }
    Ok(traffic)
}

/// The substitutions, and the state of a real cluster that the simulator does not know.
fn differences(
    arguments: &Arguments,
    revisions: &[Revision],
    clients: &[ClientPlan],
    has_addresses: bool,
) -> Vec<String> {
    let mut notes =
        Vec::from_iter(BTreeSet::from_iter(revisions.iter().flat_map(|it| it.substitutions.lines())));
    if has_addresses {
        // The lists have been applied to the logged addresses.
        notes.retain(|line| !line.starts_with(IP_RESTRICTIONS));
    }

    let mut list = |what: &str, names: BTreeSet<&str>| {
        if !names.is_empty() {
            notes.push(format!("{what}: {}", text::some_of(names)));
        }
    };

    let revision = &revisions[0];
    let used = BTreeSet::from_iter(clients.iter().map(|client| client.route.as_str()));
    let routes = revision.document.routes.iter().filter(|route| revision.request_for(route, None).is_ok());
    list(
        "These routes get no requests, and are not tested",
        routes.map(|route| route.name.as_str()).filter(|it| !used.contains(it)).collect(),
    );
    let has_late_cost = |route: &&str| CostSources::of(revisions, route, None) != CostSources::default();
    list("Responses report random costs", used.iter().copied().filter(has_late_cost).collect());

    let quotas = revisions.iter().flat_map(|it| &it.document.quotas).filter(|quota| quota.period.is_some());
    list("Calendar quotas start without usage and grants", quotas.map(|quota| quota.name.as_str()).collect());

    let has_tenant_limits = revision.document.routes.iter().any(|route| revision.counts_by_tenant(route));
    if has_tenant_limits && arguments.tenants.is_none() && !arguments.traffic.is_empty() {
        let tenants = clients.iter().map(|client| client.tenant.as_str());
        let unknown = tenants.filter(|tenant| *tenant != ANONYMOUS && revision.tenant(tenant).is_none());
        list("Without --tenants, these tenants have the default limits", unknown.collect());
    }
    if (1..arguments.nodes.into()).contains(&arguments.traffic.len()) {
        notes.push(
            "A node logs only its own requests. Unless you have joined the logs, pass that of each node"
                .to_owned(),
        );
    }
    notes
}

/// A cluster in one region, with fast disks.
fn setup(arguments: &Arguments, revision: &Revision, clients: Vec<ClientPlan>) -> Setup {
    let mut balancer = BalancerPlan {
        interval_ms: arguments.check_interval_ms,
        fall: arguments.check_failures,
        retries: arguments.connect_retries,
        ..BalancerPlan::default()
    };
    if !arguments.health_checks.is_empty() {
        balancer.checks.clone_from(&arguments.health_checks);
    }
    Setup {
        nodes: arguments.nodes,
        delay_ms: (1, 1),
        sync_ms: (1, 4),
        snapshot_after: 20_000,
        bounds: ShrunkSizes::new(),
        start: START,
        upgrade_from: UPGRADE_FROM_MIN,
        drain_delay_ms: arguments.drain_delay_ms,
        load_balancer: Some(balancer),
        gateway: vec![revision.clone()],
        clients,
    }
}

fn describe(traffic: &Traffic) -> String {
    let flows = &traffic.flows;
    let mut tenants = BTreeSet::from_iter(flows.iter().map(|flow| flow.client.tenant.as_str()));
    tenants.remove(ANONYMOUS);
    let mut routes = BTreeSet::from_iter(flows.iter().map(|flow| flow.destinations[0].route.as_str()));
    routes.remove(NO_ROUTE);

    format!(
        "{} every {}, of {} on {}, {}",
        text::count(reduction::total(flows), "request"),
        duration::show(traffic.period_ms),
        if tenants.is_empty() {
            "anonymous clients".to_owned()
        } else {
            text::count(tenants.len(), "tenant")
        },
        text::count(routes.len(), "route"),
        traffic.source
    )
}

fn describe_cluster(setup: &Setup) -> String {
    let BalancerPlan { checks, interval_ms, .. } = setup.load_balancer.clone().unwrap_or_default();
    let nodes = text::count(setup.nodes.into(), "node");
    format!(
        "{nodes} behind a load balancer that checks {} every {}",
        checks.join(" and then "),
        duration::show(interval_ms)
    )
}
