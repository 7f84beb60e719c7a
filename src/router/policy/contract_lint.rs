//! Warnings about routes that do not apply their contract as the document means it.

use std::collections::BTreeSet;

use config::access::CredentialAccess;
use config::contract::RouteContract;
use config::gateway::GatewayConfiguration;
use config::printable;
use config::route::{Accept, Route};
use gateway_io::unusable::Unusable;
use openapi::contract::security::SecurityPolicy;
use openapi::contract::store::ContractSet;
use openapi::contract::{CompiledContract, Operation};
use openapi::{Requirement, Scheme};

use crate::matching::table::Table;
use crate::policy::contract_rule::base;

pub fn warnings(configuration: &GatewayConfiguration, contracts: &ContractSet) -> Vec<Unusable> {
    let mut warnings = Vec::new();
    for (index, route) in configuration.routes.iter().enumerate() {
        let Some(settings) = &route.contract else { continue };
        let Some(contract) = configuration.contract(&settings.name) else { continue };
        let Ok(compiled) = contracts.get(contract) else { continue };
        let operations = operations_of(configuration, route, compiled, base(contract, &compiled.base));

        let mut messages = match route.access.credentials() {
            Some(access) => of_schemes(compiled, &operations, access, settings),
            None if route.forward_auth.is_some() => Vec::new(),
            None => Vec::from_iter(of_public_route(&operations, settings)),
        };

        if settings.allow_anonymous
            && !route.charges.is_empty()
            && configuration.anonymous_variant(route).charges.is_empty()
            && let Some(operation) = operations.iter().find(|operation| operation.allows_anonymous())
        {
            messages.push(format!(
                "No quota limits anonymous requests to operations such as {}. Add a quota with `key: \
                 address`.",
                operation.id
            ));
        }

        let spans_segments = |operation: &&&Operation| {
            operation.multi_segment.is_some()
                || operation.has_resource_names()
                || settings.operations.get(&*operation.id).is_some_and(|own| own.multi_segment.is_some())
        };
        if !route.accepts(Accept::EncodedSlashes)
            && let Some(operation) = operations.iter().find(spans_segments)
        {
            messages.push(format!(
                "Generated clients send the slashes in the multi-segment parameter of {} as %2F, \
                 which the route rejects. Add `accept: [encoded-slashes]`.",
                operation.id
            ));
        }

        let path = format!("routes[{index}].contract");
        for message in &messages {
            warnings.push(Unusable { path: path.clone(), why: printable::line(message).to_string() });
        }
    }
    warnings
}

/// The operations that `route` matches, and that no route with the same other conditions takes from it.
fn operations_of<'c>(
    configuration: &GatewayConfiguration,
    route: &Route,
    contract: &'c CompiledContract,
    base: &str,
) -> Vec<&'c Operation> {
    let is_rival = |other: &&Route| {
        let mut conditions = other.matches.clone();
        conditions.path = route.matches.path.clone();
        conditions.methods.clone_from(&route.matches.methods);
        conditions == route.matches
    };
    let name = |route: &Route| route.contract.as_ref().map(|it| it.name.clone());
    let rivals = configuration.routes.iter().filter(|other| name(other) == name(route)).filter(is_rival);
    let mut rivals: Vec<Route> = rivals.cloned().collect();
    rivals.iter_mut().for_each(|rival| rival.matches.hosts.clear());
    let table = Table::new(rivals.iter().map(|rival| (rival, &rival.name)));
    let is_own =
        |it: &&Operation| table.nearest(&it.method, "", &format!("{base}{}", it.shape)) == Some(&&route.name);
    contract.operations().iter().filter(is_own).collect()
}

fn of_public_route(operations: &[&Operation], settings: &RouteContract) -> Option<String> {
    let is_verified = |scheme: &&Scheme| settings.schemes.get(&scheme.name).is_none_or(|it| it.verify);
    operations.iter().filter(|it| !it.allows_anonymous()).find_map(|operation| {
        let name = &operation.security.iter().flat_map(|it| &it.schemes).find(is_verified)?.name;
        Some(format!(
            "A public route does not check the security scheme {name}, which operations such as {} require. \
             If the upstream checks it, set `contract.schemes: {{{name}: {{verify: false}}}}`.",
            operation.id
        ))
    })
}

fn of_schemes(
    contract: &CompiledContract,
    operations: &[&Operation],
    access: &CredentialAccess,
    settings: &RouteContract,
) -> Vec<String> {
    let policy = SecurityPolicy::new(&contract.schemes, access, &settings.schemes);
    let requirements = operations.iter().flat_map(|operation| &operation.security);
    let schemes = requirements.flat_map(|requirement| &requirement.schemes);
    let names: BTreeSet<&str> = schemes.map(|scheme| scheme.name.as_str()).collect();

    let warning = |name: &&str| {
        if policy.is_closed(name) {
            return Some(format!(
                "No credential that the route accepts meets the security scheme {name}, so operations that \
                 require it are rejected. Accept its type in `access`, or set `contract.schemes.{name}`."
            ));
        }
        if settings.schemes.contains_key(*name) {
            return None;
        }

        let mut others = names.iter().filter(|other| *other != name && policy.also_meets(other, name));
        let exposed = others.find_map(|other| {
            Some((other, operations.iter().find(|operation| is_exposed(operation, name, other))?))
        });
        if let Some((other, operation)) = exposed {
            return Some(format!(
                "A credential for the security scheme {other} also meets {name}, which operations such as {} \
                 require. Set `scopes` or `issuers` in `contract.schemes.{name}`.",
                operation.id
            ));
        }

        if policy.is_substituted(name) {
            return Some(format!(
                "The route does not accept the type of the security scheme {name}, so its other credentials \
                 meet that scheme. To confirm this, set `api_keys` or `issuers` in \
                 `contract.schemes.{name}`."
            ));
        }
        None
    };
    names.iter().filter_map(warning).collect()
}

/// Whether an operation needs no scope for the scheme `name`, and is not meant for clients that only hold
/// `other`.
fn is_exposed(operation: &Operation, name: &str, other: &str) -> bool {
    let needs_no_scope = |requirement: &Requirement| {
        requirement.schemes.iter().any(|scheme| scheme.name == name && scheme.scopes.is_empty())
    };
    let needs_only_other =
        |requirement: &Requirement| requirement.schemes.iter().all(|scheme| scheme.name == other);
    operation.security.iter().any(needs_no_scope) && !operation.security.iter().any(needs_only_other)
}
