//! The configurations and the traffic of `simulate`, with the result for the whole log if there is one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use config::diagnostic::render;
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
        let evaluated =
            WholeLog::evaluate(&log, &routers, &mut |entry, routed| collector.observe(entry, routed), notes);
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
