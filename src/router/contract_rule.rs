//! Binds compiled contracts to the routes of a revision: base path, operation costs, and the published document.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::amount::Unit;
use config::contract::{Contract, RouteContract};
use config::cost::Cost;
use config::gateway::GatewayConfiguration;
use config::ids::ContractName;
use config::openapi::Operation;
use config::openapi::publish::public_document;
use config::route::Route;
use gateway_io::unusable::Unusable;

use super::RouteRule;
use super::compile::Source;
use super::error::RouteError;
use super::table::Table;
use super::trusted_headers::identity_headers;
use crate::contract::CompiledContract;
use crate::message::request_id::X_REQUEST_ID;

/// A contract of one revision. Its routes share it.
pub struct Served {
    pub compiled: Arc<CompiledContract>,
    /// Without a trailing slash.
    pub base: String,
    pub publication: Option<Publication>,
}

pub struct Publication {
    pub path: String,
    /// The public document as JSON, without `servers`.
    pub json: String,
}

/// The path that precedes those of a document whose first server has the path `default`.
pub fn base<'a>(contract: &'a Contract, default: &'a str) -> &'a str {
    contract.base.as_deref().unwrap_or(default).trim_end_matches('/')
}

/// The usable contracts of a revision. The others are added to `problems`.
pub(super) fn serve_all(
    source: &Source,
    problems: &mut Vec<Unusable>,
) -> BTreeMap<ContractName, Arc<Served>> {
    let mut all = BTreeMap::new();
    for contract in &source.document.contracts {
        let mut report =
            |key, why| problems.push(Unusable { path: format!("contracts.{}.{key}", contract.name), why });
        let Ok(compiled) = source.contracts.get(contract).map_err(|error| report("file", error.to_string()))
        else {
            continue;
        };
        let base = base(contract, &compiled.base).to_owned();
        let publication = contract.publish.as_ref().and_then(|path| {
            let publication = publish(&source.document, contract, compiled, &base, path);
            if publication.is_none() {
                report(
                    "publish",
                    format!("no route with contract {} matches the path {path}", contract.name),
                );
            }
            publication
        });
        all.insert(
            contract.name.clone(),
            Arc::new(Served { compiled: Arc::clone(compiled), base, publication }),
        );
    }
    all
}

/// `None` if none of the contract's routes matches `path`.
fn publish(
    configuration: &GatewayConfiguration,
    contract: &Contract,
    compiled: &CompiledContract,
    base: &str,
    path: &str,
) -> Option<Publication> {
    let uses_it = |route: &&Route| route.contract.as_ref().is_some_and(|it| it.name == contract.name);
    let mut routes: Vec<Route> = configuration.routes.iter().filter(uses_it).cloned().collect();
    routes.iter_mut().for_each(|route| route.matches.hosts.clear());
    let table = Table::new(routes.iter().map(|route| (route, route)));
    table.nearest("GET", "", path)?;
    let route_of = |operation: &Operation<'_>| {
        table.nearest(&operation.method, "", &format!("{base}{}", operation.path)).copied()
    };
    let document = serde_json::from_str(&compiled.text).expect("a compiled contract is JSON");
    let document = public_document(document, configuration.rate_limit_headers.unwrap_or_default(), route_of);
    Some(Publication { path: path.to_owned(), json: document.to_string() })
}

pub struct ContractRule {
    pub settings: RouteContract,
    pub served: Arc<Served>,
    /// The route as it is compiled with the cost of an operation, by `operationId`.
    pub with_cost: BTreeMap<String, Arc<RouteRule>>,
    /// The request headers that the route sets.
    supplied_headers: Vec<String>,
}

impl ContractRule {
    /// `compile` compiles a variant of `route`, apart from its contract.
    pub(super) fn compile(
        configuration: &GatewayConfiguration,
        route: &Route,
        settings: &RouteContract,
        served: Arc<Served>,
        compile: impl Fn(&Route) -> Result<RouteRule, RouteError>,
    ) -> Result<Self, RouteError> {
        let mut by_cost: BTreeMap<u64, Arc<RouteRule>> = BTreeMap::new();
        let mut with_cost = BTreeMap::new();
        for (id, cost) in &settings.costs {
            if !served.compiled.operations().iter().any(|operation| *operation.id == **id) {
                return Err(RouteError::UnknownOperation { id: id.clone() });
            }
            let rule = match by_cost.get(cost) {
                Some(known) => Arc::clone(known),
                None => Arc::new(compile(&variant(configuration, route, *cost))?),
            };
            by_cost.insert(*cost, Arc::clone(&rule));
            with_cost.insert(id.clone(), rule);
        }
        let edits = &route.headers.request;
        let supplied_headers =
            edits.set.keys().chain(edits.add.keys()).chain(identity_headers(route)).cloned().collect();
        Ok(Self { settings: settings.clone(), served, with_cost, supplied_headers })
    }

    /// Whether the upstream gets this header from the gateway, whatever the client sends.
    pub fn is_supplied(&self, name: &str) -> bool {
        name == X_REQUEST_ID
            || name.starts_with("x-forwarded-")
            || name.starts_with("quorumgate-")
            || self.supplied_headers.iter().any(|supplied| supplied == name)
    }
}

/// `route` with `cost` in place of its fixed costs in requests.
fn variant(configuration: &GatewayConfiguration, route: &Route, cost: u64) -> Route {
    let mut variant = route.clone();
    variant.contract.iter_mut().for_each(|contract| contract.costs.clear());
    for charge in &mut variant.charges {
        let unit = configuration.quota(charge.quota.as_str()).map(|quota| quota.unit);
        if unit == Some(Unit::Requests) && matches!(charge.cost, Cost::Fixed(_)) {
            charge.cost = Cost::whole(cost);
        }
    }
    variant
}
