//! Turns the arguments of `simulate` into the plans to run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use config::node::Limits;
use jiff::Timestamp;
use loader::input::Input;
use world::bounds::ShrunkSizes;

use super::demand::Demand;
use super::inputs::Inputs;
use super::outages::{self, AFTERMATH_MS, Outage};
use super::routing::NO_ROUTE;
use super::traffic::{self, ANONYMOUS, Flow, LoggedFailures, Traffic};
use super::untested::Untested;
use super::whole_log::report::LogReport;
use super::whole_log::{WholeLog, expectations};
use super::{Arguments, SimulateError, limit_changes, reduction, untested};
use crate::error::{PlanError, SimulatorError};
use crate::faults::Fault;
use crate::invariant::expectations::Outcome;
use crate::plan::expectation::Expectation;
use crate::plan::{self, Plan, duration};
use crate::revision::Revision;
use crate::revision::costs::CostSources;
use crate::revision::substitutions::IP_RESTRICTIONS;
use crate::setup::client::ClientPlan;
use crate::setup::{BalancerPlan, Setup};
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
    pub demand: Demand,
    pub whole_log: Option<LogReport>,
    /// For each route of the first case, the shares of its requests that the log shows as failed.
    pub logged_failures: BTreeMap<String, LoggedFailures>,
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
    /// The results of the expectations that need no run.
    pub outcomes: Vec<Outcome>,
}

impl Case {
    fn new(title: &str, plan: Plan, baseline: Option<usize>) -> Self {
        let title = title.to_owned();
        Self {
            title,
            plan,
            seeds: 1,
            baseline,
            findings: Vec::new(),
            untested: Vec::new(),
            outcomes: Vec::new(),
        }
    }
}

impl Experiment {
    /// # Errors
    /// If an argument or a file is invalid.
    pub fn prepare(arguments: &Arguments) -> Result<Self, SimulatorError> {
        let mut notes = Vec::new();
        let mut inputs = Inputs::read(arguments, &mut notes)?;
        let period_ms = inputs.traffic.period_ms;

        let requests_max =
            usize::try_from(u64::from(arguments.max_rate) * period_ms / 1_000).unwrap_or(usize::MAX);
        let flows = reduction::reduce(inputs.traffic.flows.clone(), requests_max, &mut notes);
        let clients = traffic::clients(&flows, 0);
        let simulated = Vec::from_iter(inputs.replayables.iter().map(|it| it.revision.clone()));
        notes.extend(differences(arguments, &simulated, &clients, !inputs.traffic.unknown.addresses));

        let setup = setup(arguments, &simulated[0], clients);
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

        let mut experiment = Self {
            traffic: describe(&inputs.traffic),
            cluster,
            notes,
            cases,
            demand: Demand::default(),
            whole_log: None,
            logged_failures: BTreeMap::new(),
        };
        if inputs.whole_log.is_some() {
            experiment.logged_failures = logged_failures(&flows);
        }
        let untested = if arguments.changed.is_some() {
            experiment.add_change(&mut inputs, &flows)?
        } else {
            experiment.whole_log = inputs.whole_log.as_ref().map(LogReport::new);
            Untested::default()
        };
        experiment.demand = inputs.demands.pop().unwrap_or_default();

        experiment.add_outages(arguments, &inputs.replayables[simulated.len() - 1].undercharged)?;
        if let Some(path) = &arguments.expect {
            let of_change = if arguments.changed.is_some() { inputs.whole_log.as_ref() } else { None };
            let is_tested = |expectation: &Expectation| is_tested(expectation, of_change, &flows, &untested);
            experiment.add_expectations(path, of_change, &is_tested)?;
        }
        Ok(experiment)
    }

    /// `flows` is the part of the traffic that is simulated.
    fn add_change(&mut self, inputs: &mut Inputs, flows: &[Flow]) -> Result<Untested, SimulateError> {
        let revisions = [&inputs.revisions[0], &inputs.revisions[1]];
        let logged = inputs.whole_log.as_ref().map(|log| &log.tally.moves);
        let found = untested::find(flows, logged, &inputs.traffic.unknown, revisions);
        let mut untested = found.sentences.clone();
        let mut findings = limit_changes::describe(revisions, [&inputs.demands[0], &inputs.demands[1]]);

        if let Some(log) = &mut inputs.whole_log {
            log.tally.withhold(&found.moves);
            self.whole_log = Some(LogReport::new(log));
        }
        let left_out = reduction::total(&inputs.traffic.flows) - reduction::total(flows);
        if let Some(report) = &self.whole_log {
            untested.extend_from_slice(&report.untested);
            if report.newly_rejected > 0 {
                let requests = text::count(report.newly_rejected as usize, "request");
                findings.insert(0, format!("In the whole log, the change newly rejects {requests}."));
            }
        } else if left_out > 0 {
            let requests = text::count(left_out, "request");
            untested.push(format!("Not tested, because the traffic is reduced (try --max-rate): {requests}"));
        }

        let generated = inputs.traffic.flows.iter().map(|it| [0, 1].map(|side| &it.destinations[side].route));
        let logged = inputs.whole_log.iter().flat_map(|log| log.tally.moves.keys());
        let moves = generated.chain(logged.map(|[from, to]| [from, to]));
        let unrouted = moves.filter(|[from, to]| *from != NO_ROUTE && *to == NO_ROUTE);
        let lost_routes = BTreeSet::from_iter(unrouted.map(|[from, _]| from));
        let lost = format!("requests that no longer match, to {}", text::some_of(&lost_routes));
        if flows.iter().all(|flow| flow.destinations[1].route == NO_ROUTE) {
            return Err(SimulateError::NoTraffic(
                [vec![format!("The change leaves {lost}")], untested].concat(),
            ));
        }

        let mut plan = self.cases[0].plan.clone();
        plan.setup.gateway = vec![inputs.replayables[1].revision.clone()];
        plan.setup.clients = traffic::clients(flows, 1);
        let mut case =
            Case { findings, untested, ..Case::new("With the changed configuration", plan, Some(0)) };
        if !lost_routes.is_empty() {
            case.outcomes.push(Outcome::unmet(&"every request has a route", &lost));
        }
        self.cases.push(case);
        Ok(found)
    }

    /// `undercharged` has the quotas that the simulated cluster charges less than a real one.
    fn add_outages(
        &mut self,
        arguments: &Arguments,
        undercharged: &BTreeSet<String>,
    ) -> Result<(), SimulateError> {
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

        let mut untested = Vec::new();
        if !undercharged.is_empty() {
            let names = text::some_of(undercharged);
            untested.push(format!(
                "Not tested, because the simulated cluster does not charge them in full: {names}"
            ));
        }
        for Outage { title, faults } in outages {
            let plan = Plan { faults, ..self.cases[baseline].plan.clone() };
            let case = Case::new(&title, plan, Some(baseline));
            self.cases.push(Case { seeds: arguments.seeds, untested: untested.clone(), ..case });
        }
        Ok(())
    }

    /// They apply to the outages, or else to the changed configuration. They also apply to `log`, the whole
    /// log under that configuration, and may then name callers that are not replayed.
    fn add_expectations(
        &mut self,
        path: &Path,
        log: Option<&WholeLog>,
        is_tested: &dyn Fn(&Expectation) -> bool,
    ) -> Result<(), PlanError> {
        let Input { name, text, .. } = Input::load(path)?;
        let last = self.cases.len() - 1;
        let Plan { setup, for_ms, .. } = &self.cases[last].plan;
        let mut known = setup.clone();
        known.clients.extend(log.into_iter().flat_map(|log| expectations::clients(&log.tally)));

        for expectation in plan::expectations(&name, &text, &known, *for_ms)? {
            let of_log = log.and_then(|log| expectations::evaluate(&expectation, &log.tally));
            for (index, case) in self.cases.iter_mut().enumerate() {
                let has_faults = !case.plan.faults.is_empty();
                if index != last && !has_faults {
                    continue;
                }

                let mut clients = case.plan.setup.clients.iter();
                if clients.any(|it| expectations::selects(&expectation, &it.route, &it.tenant, it.name())) {
                    case.plan.expect.push(expectation.clone());
                } else if has_faults || of_log.is_none() {
                    case.outcomes.push(Outcome::unmet(&expectation, &"no data: no such request is replayed"));
                }
            }
            if let Some(outcome) = of_log {
                self.cases[1].outcomes.push(outcome);
            } else if !is_tested(&expectation) {
                let found = "no data: the change was evaluated for none of its requests";
                self.cases[1].outcomes.push(Outcome::unmet(&expectation, &found));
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

/// Whether the change was evaluated for any of the requests that an expectation counts. The cluster's result
/// alone does not show that, because it serves the requests whose settings it cannot test.
fn is_tested(expectation: &Expectation, log: Option<&WholeLog>, flows: &[Flow], untested: &Untested) -> bool {
    let selected = flows.iter().filter(|flow| {
        let route = flow.destinations.last().map_or("", |to| to.route.as_str());
        expectations::selects(expectation, route, &flow.client.tenant, flow.client.name())
    });
    let moves = BTreeSet::from_iter(selected.filter_map(|flow| match &flow.destinations[..] {
        [before, after] => Some([before.route.clone(), after.route.clone()]),
        _ => None,
    }));

    let is_evaluated = match log {
        Some(log) => !expectations::is_undecided(expectation, &log.tally),
        None => moves.is_empty() || !moves.is_subset(&untested.moves),
    };
    is_evaluated || !moves.is_disjoint(&untested.timed_moves)
}

fn logged_failures(flows: &[Flow]) -> BTreeMap<String, LoggedFailures> {
    let mut routes: BTreeMap<&str, [f64; 3]> = BTreeMap::new();
    for flow in flows {
        let [min, max, requests] = routes.entry(&flow.destinations[0].route).or_default();
        *min += flow.logged_failures.min * flow.requests() as f64;
        *max += flow.logged_failures.max * flow.requests() as f64;
        *requests += flow.requests() as f64;
    }

    let shares = routes.into_iter().map(|(name, [min, max, requests])| {
        (name.to_owned(), LoggedFailures { min: min / requests, max: max / requests })
    });
    shares.collect()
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
    let unused = if arguments.traffic.is_empty() {
        "Calendar quotas start without usage and grants"
    } else {
        "Calendar quotas have only the usage and grants that the log shows"
    };
    list(unused, quotas.map(|quota| quota.name.as_str()).collect());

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

    let check_interval = Duration::from_millis(arguments.check_interval_ms);
    let default_drain_delay = Limits::default_drain_delay(check_interval);
    Setup {
        nodes: arguments.nodes,
        delay_ms: (1, 1),
        sync_ms: (1, 4),
        snapshot_after: 20_000,
        bounds: ShrunkSizes::new(),
        start: START,
        drain_delay_ms: arguments.drain_delay_ms.unwrap_or(default_drain_delay.as_millis() as u64),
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
