//! Binds compiled contracts to the routes of a revision: base path, operation costs, and the published
//! document.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::amount::Unit;
use config::contract::{Contract, Mode, RouteContract};
use config::cost::Cost;
use config::gateway::GatewayConfiguration;
use config::headers::EditValue;
use config::ids::ContractName;
use config::route::Route;
use config::template::{HeaderTemplate, Variable};
use config::units::UnixS;
use gateway_io::unusable::Unusable;
use message::received::Received;
use message::rejection::Rejection;
use message::request_id::X_REQUEST_ID;
use openapi::contract::security::SecurityPolicy;
use openapi::contract::{self, Call, CompiledContract, PathTree};
use openapi::publish::public_document;
use openapi::{Api, Operation};

use super::trusted_headers::identity_headers;
use crate::RouteRule;
use crate::compile::Source;
use crate::error::RouteError;
use crate::matching::table::Table;

/// A contract of one revision. Its routes share it.
pub struct Served {
    pub compiled: Arc<CompiledContract>,
    /// Without a trailing slash.
    pub base: String,
    pub publication: Option<Publication>,
}

pub struct Publication {
    pub path: String,
    /// The public document as JSON, before and after the value of `servers`.
    pub json: [String; 2],
}

/// The path that precedes those of a document whose first server has the path `default`.
pub fn base<'a>(contract: &'a Contract, default: &'a str) -> &'a str {
    contract.base.as_deref().unwrap_or(default).trim_end_matches('/')
}

/// The usable contracts of a revision. The others are added to `problems`.
pub(crate) fn serve_all(
    source: &Source,
    problems: &mut Vec<Unusable>,
) -> BTreeMap<ContractName, Arc<Served>> {
    let mut all = BTreeMap::new();
    for contract in &source.document.contracts {
        let mut report =
            |key, why| problems.push(Unusable { path: format!("contracts.{}.{key}", contract.name), why });
        let compiled = match source.contracts.get(contract) {
            Ok(compiled) => compiled,
            Err(error) => {
                report("file", error.to_string());
                continue;
            }
        };

        let base = base(contract, &compiled.base).to_owned();
        let mut publication = None;
        if let Some(path) = &contract.publish {
            publication = publish(&source.document, contract, compiled, &base, path);
            if publication.is_none() {
                report(
                    "publish",
                    format!("no route with contract {} matches the path {path}", contract.name),
                );
            }
        }

        let served = Served { compiled: Arc::clone(compiled), base, publication };
        all.insert(contract.name.clone(), Arc::new(served));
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
    let routes = routes_of(configuration, contract);
    let table = Table::new(routes.iter().map(|route| (route, route)));
    table.nearest("GET", "", path)?;
    let route_of = |operation: &Operation<'_>| {
        table.nearest(&operation.method, "", &format!("{base}{}", operation.template())).copied()
    };
    let json =
        public_document(&compiled.text, configuration.rate_limit_headers.unwrap_or_default(), route_of);
    Some(Publication { path: path.to_owned(), json })
}

/// The sunset date that the route of each operation has, by the operation's pointer. If routes for several
/// hosts or headers serve it, all need a date, and the latest one counts.
pub fn sunsets(
    configuration: &GatewayConfiguration,
    contract: &Contract,
    api: &Api<'_>,
) -> BTreeMap<String, UnixS> {
    let routes = routes_of(configuration, contract);
    let sunset = |route: &Route| route.lifecycle.as_ref()?.sunset;
    let table = Table::new(routes.iter().map(|route| (route, route)));
    let base = base(contract, &api.base()).to_owned();
    let of_operation = |operation: &Operation<'_>| {
        let path = format!("{base}{}", operation.template());
        let nearest =
            &table.nearest(&operation.method, "", &path).filter(|route| sunset(route).is_some())?.matches;
        let alike = routes
            .iter()
            .filter(|it| it.matches.path == nearest.path && it.matches.methods == nearest.methods);
        let dates: Vec<UnixS> = alike.map(sunset).collect::<Option<_>>()?;
        Some((operation.at.pointer.clone(), dates.into_iter().max()?))
    };
    api.operations.iter().filter_map(of_operation).collect()
}

/// The routes that use a contract, for any host.
fn routes_of(configuration: &GatewayConfiguration, contract: &Contract) -> Vec<Route> {
    let uses_it = |route: &&Route| route.contract.as_ref().is_some_and(|it| it.name == contract.name);
    let mut routes: Vec<Route> = configuration.routes.iter().filter(uses_it).cloned().collect();
    routes.iter_mut().for_each(|route| route.matches.hosts.clear());
    routes
}

pub struct ContractRule {
    pub settings: RouteContract,
    pub served: Arc<Served>,
    pub security: SecurityPolicy,
    /// The route as it is compiled with the cost of an operation.
    variants: BTreeMap<u64, Arc<RouteRule>>,
    /// Replaces the paths of the contract, if the route declares multi-segment parameters.
    paths: Option<PathTree>,
    /// The request headers that the route sets.
    supplied_headers: Vec<String>,
    /// The request headers to which the route adds a value, beside the client's.
    appended_headers: Vec<String>,
    /// The request headers that the route fills from the client's URL.
    url_headers: Vec<(String, HeaderTemplate)>,
}

impl ContractRule {
    /// `compile` compiles a variant of `route`, apart from its contract.
    pub(crate) fn compile(
        configuration: &GatewayConfiguration,
        route: &Route,
        settings: &RouteContract,
        served: Arc<Served>,
        compile: impl Fn(&Route) -> Result<RouteRule, RouteError>,
    ) -> Result<Self, RouteError> {
        check_names(settings, &served.compiled)?;

        let costs: BTreeSet<u64> = settings.costs.values().copied().collect();
        let mut variants = BTreeMap::new();
        for cost in costs {
            variants.insert(cost, Arc::new(compile(&variant(configuration, route, cost))?));
        }

        // The route needs its own path tree only if it lets a parameter span several segments.
        let paths = if settings.operations.values().any(|operation| operation.multi_segment.is_some()) {
            Some(contract::path_tree(served.compiled.operations(), |operation| {
                let name = settings.operations.get(&*operation.id)?.multi_segment.as_ref()?;
                operation.path_parameters.iter().position(|found| found == name)
            }))
        } else {
            None
        };

        let policy = |access| SecurityPolicy::new(&served.compiled.schemes, access, &settings.schemes);
        let security = route.access.credentials().map_or_default(policy);

        // A header that the route removes and then adds has none of the client's values.
        let edits = &route.headers.request;
        let (mut supplied_headers, appended_headers): (Vec<String>, Vec<String>) =
            edits.add.keys().cloned().partition(|name| edits.remove.contains(name));
        supplied_headers.extend(edits.set.keys().chain(identity_headers(route)).cloned());
        supplied_headers.extend_from_slice(route.access.headers_from_service(&configuration.issuers));

        Ok(Self {
            settings: settings.clone(),
            served,
            security,
            variants,
            paths,
            supplied_headers,
            appended_headers,
            url_headers: url_headers(route),
        })
    }

    /// # Errors
    /// As for [`CompiledContract::find`].
    pub fn find(&self, request: &Received) -> Result<Option<Call<'_>>, Rejection> {
        let Served { compiled, base, .. } = &*self.served;
        match &self.paths {
            Some(paths) => compiled.find_in(paths, base, request),
            None => compiled.find(base, request),
        }
    }

    pub fn mode(&self, operation: &str) -> Mode {
        self.settings.mode_of(operation)
    }

    /// The rule that replaces the route's own for this operation.
    pub fn variant(&self, operation: &str) -> Option<&Arc<RouteRule>> {
        self.variants.get(self.settings.costs.get(operation)?)
    }

    /// Validates the parameters as the upstream gets them, except for values that the client cannot
    /// influence.
    ///
    /// # Errors
    /// The invalid and missing parameters.
    pub fn check_parameters(&self, call: &Call<'_>, request: &Received) -> Result<(), Rejection> {
        let tolerated = &self.settings.tolerate;
        call.check_parameters(request, tolerated, |name| self.is_supplied(name, request))?;

        for (name, template) in &self.url_headers {
            if let Some(value) = request.variables().and_then(|variables| variables.fill(template)) {
                call.check_header(request, tolerated, name, &String::from_utf8_lossy(value.as_bytes()))?;
            }
        }
        Ok(())
    }

    /// Whether the upstream gets this header from the gateway alone.
    fn is_supplied(&self, name: &str, request: &Received) -> bool {
        name == X_REQUEST_ID
            || name.starts_with("x-forwarded-")
            || name.starts_with("quorumgate-")
            || self.supplied_headers.iter().any(|supplied| supplied == name)
            || (self.appended_headers.iter().any(|appended| appended == name)
                && !request.headers().contains_key(name))
    }
}

fn url_headers(route: &Route) -> Vec<(String, HeaderTemplate)> {
    // A name that is not a variable is a capture of the path.
    let is_from_url = |name: &str| {
        matches!(Variable::named(name), None | Some(Variable::Host | Variable::Path | Variable::RequestUri))
    };

    let edits = &route.headers.request;
    let mut headers = Vec::new();
    for (name, value) in edits.set.iter().chain(&edits.add) {
        if let EditValue::Templated(value) = value
            && value.template.names().any(is_from_url)
        {
            headers.push((name.clone(), value.template.clone()));
        }
    }
    headers
}

fn check_names(settings: &RouteContract, contract: &CompiledContract) -> Result<(), RouteError> {
    let find = |key, id: &String| {
        let operation = contract.operations().iter().find(|operation| *operation.id == **id);
        operation.ok_or_else(|| RouteError::UnknownOperation { key, id: id.clone() })
    };
    for id in settings.costs.keys() {
        find("costs", id)?;
    }
    for (id, own) in &settings.operations {
        let known = &find("operations", id)?.path_parameters;
        if let Some(name) = own.multi_segment.clone().filter(|name| !known.contains(name)) {
            return Err(RouteError::UnknownPathParameter { id: id.clone(), name });
        }
    }
    match settings.schemes.keys().find(|name| contract.schemes.iter().all(|it| it.name != **name)) {
        Some(name) => Err(RouteError::UnknownScheme { name: name.clone() }),
        None => Ok(()),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_has_a_sunset_date_if_its_route_has_one_for_every_host() {
        let text = "{x-route: &route {respond: {status: 200}, access: public, contract: api},
            upstreams: {}, contracts: {api: {file: a}}, routes: [
            {<<: *route, name: all, match: {path: /}},
            {<<: *route, name: a, match: {path: /a}, lifecycle: &old {version: v1, deprecated: 2026-01-01, \
                sunset: 2027-01-01}},
            {<<: *route, name: b, match: {path: /b}, lifecycle: *old},
            {<<: *route, name: partner, match: {path: /b, hosts: [partner.example]}}]}";
        let configuration = config::gateway::parse(text).expect("it is valid").value;
        let document = serde_json::json!({
            "openapi": "3.1.0",
            "paths": {"/a": {"get": {}}, "/b": {"get": {}}, "/c": {"get": {}}},
        });
        let found = sunsets(
            &configuration,
            &configuration.contracts[0],
            &Api::read(&document, &mut Default::default()),
        );
        assert_eq!(Vec::from_iter(found.keys()), ["/paths/~1a/get"]);
    }
}
