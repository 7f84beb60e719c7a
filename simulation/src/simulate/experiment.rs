//! Turns the arguments of `simulate` into the plans to run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use config::diagnostic::render;
use gateway_io::print;
use jiff::Timestamp;
use loader::input::Input;

use super::access_log::Costs;
use super::outages::{self, AFTERMATH_MS, Outage};
use super::traffic::{self, ANONYMOUS};
use super::{Arguments, SimulateError, access_log, limit_changes, reduction};
use crate::error::{InvalidFile, PlanError, SimulatorError};
use crate::faults::Fault;
use crate::invariant::expectations::Outcome;
use crate::plan::{self, Plan, duration};
use crate::revision::Revision;
use crate::revision::costs::CostSources;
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
    /// Fails each of its runs, because they lack some of the requests.
    pub unmet: Option<Outcome>,
}

/// The traffic before it is reduced.
struct Traffic {
    /// At least one.
    clients: Vec<ClientPlan>,
    costs: Costs,
    source: String,
}

impl Experiment {
    /// # Errors
    /// If an argument or a file is invalid.
    pub fn prepare(arguments: &Arguments) -> Result<Self, SimulatorError> {
        let revisions = configurations(arguments)?;
        let mut notes = Vec::new();
        let Traffic { clients: all_clients, costs, source } =
            read_traffic(arguments, &revisions, &mut notes)?;
        let period_ms = all_clients[0].replay.as_ref().map_or(1_000, |replay| replay.every_ms);
        let traffic = format!("{}, {source}", describe(&all_clients, period_ms));

        let requests_max =
            usize::try_from(u64::from(arguments.max_rate) * period_ms / 1_000).unwrap_or(usize::MAX);
        let clients = reduction::reduce(all_clients.clone(), requests_max, &mut notes);
        notes.extend(differences(arguments, &revisions, &clients));

        let setup = setup(arguments, &revisions[0], clients);
        let cluster = describe_cluster(&setup);
        let plan = Plan {
            seed: 0,
            for_ms: period_ms.max(plan::FOR_MS),
            calm_ms: AFTERMATH_MS / 2,
            setup,
            faults: Vec::new(),
            expect: Vec::new(),
        };
        let first = Case {
            title: "Without faults".to_owned(),
            plan,
            seeds: 1,
            baseline: None,
            findings: Vec::new(),
            unmet: None,
        };

        let mut experiment = Self { traffic, cluster, notes, cases: vec![first] };
        if let [before, after] = &revisions[..] {
            experiment.add_change(before, after, &all_clients, &costs)?;
        }
        experiment.add_outages(arguments)?;
        if let Some(path) = &arguments.expect {
            experiment.add_expectations(path)?;
        }
        Ok(experiment)
    }

    fn add_change(
        &mut self,
        before: &Revision,
        after: &Revision,
        all_clients: &[ClientPlan],
        costs: &Costs,
    ) -> Result<(), SimulateError> {
        let findings = limit_changes::describe(all_clients, costs, before, after);
        let lost = limit_changes::lost_routes(all_clients, before, after)
            .map(|routes| format!("requests that no longer match, to {routes}"));

        let mut plan = self.cases[0].plan.clone();
        plan.setup.gateway = vec![after.clone()];
        plan.setup.clients =
            plan.setup.clients.iter().filter_map(|client| traffic::rerouted(client, before, after)).collect();
        if plan.setup.clients.is_empty() {
            return Err(SimulateError::NoTraffic(
                lost.iter().map(|it| format!("The change leaves {it}")).collect(),
            ));
        }

        self.cases.push(Case {
            title: "With the changed configuration".to_owned(),
            plan,
            seeds: 1,
            baseline: Some(0),
            unmet: lost.map(|found| Outcome::unmet(&"every request has a route", &found)),
            findings,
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
            let findings = Vec::from_iter(idle_routes(&plan, &title)?);
            self.cases.push(Case {
                title,
                plan,
                seeds: arguments.seeds,
                baseline: Some(baseline),
                unmet: None,
                findings,
            });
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

    let traffic = if arguments.traffic.is_empty() {
        let source = "generated; --traffic replays your access log instead".to_owned();
        Traffic { clients: traffic::generate(&revisions[0]), costs: Costs::default(), source }
    } else {
        let minute = access_log::busiest_minute(&arguments.traffic, notes)?;
        let source = format!("from the log at {}", minute.start);
        Traffic { clients: traffic::of_log(&minute, revisions, notes), costs: minute.costs, source }
    };
    if traffic.clients.is_empty() { Err(SimulateError::NoTraffic(notes.clone())) } else { Ok(traffic) }
}

/// The substitutions, and the state of a real cluster that the simulator does not know.
fn differences(arguments: &Arguments, revisions: &[Revision], clients: &[ClientPlan]) -> Vec<String> {
    let mut notes =
        Vec::from_iter(BTreeSet::from_iter(revisions.iter().flat_map(|it| it.substitutions.lines())));
    let mut list = |what: &str, names: BTreeSet<&str>| {
        if !names.is_empty() {
            notes.push(format!("{what}: {}", text::some_of(names)));
        }
    };

    let revision = &revisions[0];
    let used = BTreeSet::from_iter(clients.iter().map(|client| client.route.as_str()));
    let routes = revision.document.routes.iter().filter(|route| revision.request_for(route, None).is_ok());
    list(
        "These routes get no requests",
        routes.map(|route| route.name.as_str()).filter(|it| !used.contains(it)).collect(),
    );
    let has_late_cost = |route: &&str| CostSources::of(revisions, route) != CostSources::default();
    list(
        "Responses report random costs, and for one model only",
        used.iter().copied().filter(has_late_cost).collect(),
    );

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

/// A warning about the routes that look unharmed only because they get no request during the faults.
fn idle_routes(plan: &Plan, title: &str) -> Result<Option<String>, SimulateError> {
    let from_ms = plan.faults[0].at_ms;
    let until_ms = plan.faults_end_ms().max(from_ms + AFTERMATH_MS / 2);
    let next_ms = |client: &ClientPlan| {
        client.replay.as_ref().and_then(|it| it.times_ms().find(|ms| *ms >= from_ms)).unwrap_or(from_ms)
    };

    let clients = &plan.setup.clients;
    let busy = BTreeSet::from_iter(
        clients.iter().filter(|client| next_ms(client) < until_ms).map(|client| &client.route),
    );
    if busy.is_empty() {
        return Err(SimulateError::Idle {
            title: title.to_owned(),
            next_s: clients.iter().map(next_ms).min().unwrap_or(0) / 1_000,
        });
    }

    let idle =
        BTreeSet::from_iter(clients.iter().map(|client| &client.route).filter(|route| !busy.contains(route)));
    Ok((!idle.is_empty()).then(|| {
        format!("These routes get no request during the fault, so try a longer one: {}", text::some_of(idle))
    }))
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
        start: START,
        upgrade_from: UPGRADE_FROM_MIN,
        drain_delay_ms: arguments.drain_delay_ms,
        load_balancer: Some(balancer),
        gateway: vec![revision.clone()],
        clients,
    }
}

fn describe(clients: &[ClientPlan], period_ms: u64) -> String {
    let tenants = BTreeSet::from_iter(
        clients.iter().map(|client| &client.tenant).filter(|tenant| *tenant != ANONYMOUS),
    );
    let routes = BTreeSet::from_iter(clients.iter().map(|client| &client.route));
    format!(
        "{} every {}, of {} on {}",
        text::count(clients.iter().map(traffic::requests).sum(), "request"),
        duration::show(period_ms),
        if tenants.is_empty() {
            "anonymous clients".to_owned()
        } else {
            text::count(tenants.len(), "tenant")
        },
        text::count(routes.len(), "route")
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
