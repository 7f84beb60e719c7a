//! The configurations and the traffic of `simulate`, with the result for the whole log if there is one.

use std::collections::{BTreeMap, BTreeSet};

use config::diagnostic::render;
use config::gateway::GatewayConfiguration;
use config::quota::Tenant;
use gateway_io::print;
use loader::input::Input;

use super::access_log::AccessLog;
use super::demand::Demand;
use super::replayable::Replayable;
use super::routing::{NO_ROUTE, Router};
use super::traffic::{self, Collector, Traffic};
use super::whole_log::WholeLog;
use super::{Arguments, SimulateError};
use crate::error::{InvalidFile, PlanError, SimulatorError};
use crate::revision::Revision;
use crate::text;

/// Each list has one item for each configuration.
pub struct Inputs {
    pub revisions: Vec<Revision>,
    /// What the simulated cluster gets in place of `revisions`.
    pub replayables: Vec<Replayable>,
    /// Not yet reduced.
    pub traffic: Traffic,
    pub demands: Vec<Demand>,
    pub whole_log: Option<WholeLog>,
}

impl Inputs {
    /// Adds what it leaves out or assumes to `notes`.
    ///
    /// # Errors
    /// If a file is invalid, or no request can be simulated.
    pub fn read(arguments: &Arguments, notes: &mut Vec<String>) -> Result<Self, SimulatorError> {
        let revisions = configurations(arguments)?;
        if revisions[0].document.routes.is_empty() {
            return Err(SimulateError::NoRoutes.into());
        }

        let mut of_traffic = Vec::new();
        let inputs = if arguments.traffic.is_empty() {
            Self::generate(revisions)
        } else {
            Self::of_logs(arguments, revisions, &mut of_traffic)?
        };

        let unreachable = inputs.replayables[0].revision.unreachable_routes();
        if !unreachable.is_empty() {
            notes.push(format!("No simulated client reaches these routes: {}", text::some_of(unreachable)));
        }
        notes.extend(of_traffic);
        if inputs.traffic.flows.iter().all(|flow| flow.destinations[0].route == NO_ROUTE) {
            return Err(SimulateError::NoTraffic(notes.clone()).into());
        }
        Ok(inputs)
    }

    fn generate(revisions: Vec<Revision>) -> Self {
        let traffic = traffic::generate(&Vec::from_iter(revisions.iter().map(Router::new)));
        let demand =
            |(index, revision)| Demand::of_clients(&traffic::clients(&traffic.flows, index), revision);
        let demands = revisions.iter().enumerate().map(demand).collect();
        let unchanged =
            |revision: &Revision| Replayable { revision: revision.clone(), undercharged: BTreeSet::new() };
        let replayables = revisions.iter().map(unchanged).collect();
        Self { revisions, replayables, traffic, demands, whole_log: None }
    }

    fn of_logs(
        arguments: &Arguments,
        revisions: Vec<Revision>,
        notes: &mut Vec<String>,
    ) -> Result<Self, SimulatorError> {
        let log = AccessLog::read(&arguments.traffic, notes).map_err(SimulateError::from)?;
        let routers = Vec::from_iter(revisions.iter().map(Router::new));
        let mut collector = Collector::new(&log);
        let has_all_tenants = arguments.tenants.is_some();
        let evaluated = WholeLog::evaluate(
            &log,
            &routers,
            has_all_tenants,
            &mut |entry, routed| collector.observe(entry, routed),
            notes,
        );
        let (whole_log, usages) = evaluated.map_err(SimulateError::from)?;

        let mut replayables = Vec::new();
        for (revision, usage) in revisions.iter().zip(&usages) {
            replayables.push(Replayable::new(revision, usage).map_err(PlanError::from)?);
        }
        let credits = BTreeSet::from_iter(usages.iter().flat_map(|usage| &usage.credits));
        if !credits.is_empty() {
            notes.push(format!(
                "Only the whole log shows when this credit runs out: {}",
                text::some_of(credits)
            ));
        }

        let routers = Vec::from_iter(replayables.iter().map(|it| Router::new(&it.revision)));
        let traffic = collector.finish(&routers, notes);
        let demands = usages.into_iter().map(|usage| usage.demand).collect();
        Ok(Self { revisions, replayables, traffic, demands, whole_log: Some(whole_log) })
    }
}

/// The one or two configurations, with the tenants of `--tenants`.
fn configurations(arguments: &Arguments) -> Result<Vec<Revision>, PlanError> {
    let paths = std::iter::once(&arguments.configuration).chain(&arguments.changed);
    let revisions = paths.map(|path| Revision::load(path, &arguments.overlays));
    let revisions: Vec<Revision> = revisions.collect::<Result<_, _>>()?;
    let Some(list) = arguments.tenants.as_deref().map(Input::load).transpose()? else { return Ok(revisions) };

    // The list comes from the cluster, which has the first configuration.
    let records = config::tenants::parse_yaml_or_csv(&list.text, &revisions[0].written)
        .map_err(|errors| InvalidFile::new(&list.name, &list.text, errors))?;
    print::notice(&render(&list.name, &list.text, &records.warnings));

    let with_list = |(revision, which): (&Revision, &str)| {
        let name = format!("the {which} configuration with {}", list.name);
        Ok(Revision::parse(&name, &config::export::to_yaml(&with_tenants(revision, &records.value.tenants)))?)
    };
    revisions.iter().zip(["first", "changed"]).map(with_list).collect()
}

/// As in a cluster, a tenant's record takes the place of its entry in the configuration. It follows a renamed
/// plan. Its own limit follows a renamed quota, and has no effect once the quota is removed.
fn with_tenants(revision: &Revision, records: &[Tenant]) -> GatewayConfiguration {
    let mut configuration = config::gateway::parse(&revision.text).expect("it was parsed before").value;
    let with_current_names = |record: &Tenant| {
        let limits = configuration.quotas.iter().filter_map(|quota| {
            let limit =
                record.limits.get(&quota.name).or_else(|| record.limits.get(quota.original_name()))?;
            Some((quota.name.clone(), *limit))
        });
        let plan = record.plan.as_ref().map(|name| match configuration.plan(name) {
            Some(_) => name.clone(),
            None => configuration.current_plan_name(name).clone(),
        });
        Tenant { plan, limits: limits.collect(), ..record.clone() }
    };

    let tenants = configuration.tenants.iter().cloned().chain(records.iter().map(with_current_names));
    let tenants = BTreeMap::from_iter(tenants.map(|tenant| (tenant.id.clone(), tenant)));
    configuration.tenants = tenants.into_values().collect();
    configuration
}
