//! Validates the references between routes and contracts. The documents themselves are validated when they
//! are compiled.

use std::collections::BTreeSet;

use crate::configuration::PartialConfiguration;
use crate::contract::RouteContract;
use crate::findings::{Findings, ValuePath};
use crate::route::Route;
use crate::section::Partial;
use crate::yaml::quote;

pub(super) fn check(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    let defined =
        configuration.contracts.iter().filter_map(|contract| Some(contract.name.as_ref()?.as_str()));
    let defined: BTreeSet<&str> = defined.collect();

    let mut unused = defined.clone();
    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let Some(Some(contract)) = &route.contract else { continue };
        let route_path = routes.index(index);
        let path = route_path.key("contract");

        let name = contract.name.as_str();
        unused.remove(name);
        if !defined.contains(name) {
            findings.unknown(&path.key("name"), name, "a contract", defined.iter().copied());
        }

        check_schemes(route, contract, &path.key("schemes"), findings);
        if !contract.costs.is_empty() && route.charges.as_ref().is_none_or(Vec::is_empty) {
            findings.key_warning(&path.key("costs"), "`costs` has no effect without `quotas`.".to_owned());
        }
    }

    for name in unused {
        let sentence = format!("Contract {} is not used by any route.", quote(name));
        findings.key_warning(&ValuePath::section("contracts").key(name), sentence);
    }
}

/// A security scheme may name only issuers that the route accepts.
fn check_schemes(
    route: &Partial<Route>,
    contract: &RouteContract,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let access = route.access.as_ref().and_then(|access| access.credentials());
    let accepted: Vec<&str> =
        access.iter().flat_map(|access| &access.issuers).map(|issuer| issuer.as_str()).collect();

    for (scheme, settings) in &contract.schemes {
        for issuer in settings.issuers.iter().filter(|issuer| !accepted.contains(&issuer.as_str())) {
            let expected = "one of the route's `access.issuers`";
            findings.unknown(&path.key(scheme), issuer.as_str(), expected, accepted.iter().copied());
        }
    }
}
