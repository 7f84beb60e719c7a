//! Validates the number of expressions, and the references to values. The router validates their content.

use std::collections::BTreeSet;

use super::names::Names;
use crate::action::NewPath;
use crate::configuration::PartialConfiguration;
use crate::cost::Cost;
use crate::expressions::ExpressionSource;
use crate::findings::{Findings, ValuePath};
use crate::quota::KeyPart;
use crate::reader::nearest;
use crate::route::Route;
use crate::section::Partial;
use crate::template::Part;
use crate::yaml::quote;

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let routes = ValuePath::section("routes");
    let mut distinct = BTreeSet::new();
    for (index, route) in configuration.routes.iter().enumerate() {
        let path = routes.index(index);
        check_charges(route, names, &path.key("quotas"), findings);
        check_metered_rewrite(route, &path.key("rewrite"), findings);

        let named = route.require.iter().chain(&route.values).flat_map(|entries| entries.values());
        let conditions = route.charges.iter().flatten().filter_map(|charge| charge.when.as_ref());
        let sources: Vec<&ExpressionSource> = named.chain(conditions).collect();
        if sources.len() > ExpressionSource::PER_ROUTE_MAX {
            let expected = format!("at most {}, including the defaults", ExpressionSource::PER_ROUTE_MAX);
            findings.error(&path, format!("{} expressions", sources.len()), expected);
        }
        distinct.extend(sources);
    }

    if distinct.len() > ExpressionSource::ALL_MAX {
        let expected = format!("at most {} in one configuration", ExpressionSource::ALL_MAX);
        findings.error(&routes, format!("{} distinct expressions", distinct.len()), expected);
    }
}

fn defines(route: &Partial<Route>, name: &str) -> bool {
    route.values.as_ref().is_some_and(|values| values.contains_key(name))
}

/// A route must define the values of its quotas' keys and costs.
fn check_charges(
    route: &Partial<Route>,
    names: &Names<'_>,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    for (index, charge) in route.charges.iter().flatten().enumerate() {
        let Some(quota) = names.quotas.get(charge.quota.as_str()) else { continue };
        let mut used: Vec<&str> = quota.key.iter().flatten().filter_map(KeyPart::value_name).collect();
        if let Cost::Computed(cost) = &charge.cost {
            used.push(&cost.value);
        }

        for name in used.into_iter().filter(|name| !defines(route, name)) {
            let found = format!("{}, which needs the value `{name}`", quote(charge.quota.as_str()));
            let defined = route.values.iter().flatten().map(|(name, _)| name.as_str());
            let help =
                nearest(name, defined).unwrap_or_else(|| format!("add `values: {{{name}: …}}` to the route"));
            findings.error(&path.index(index), found, "a route that defines it").help = Some(help);
        }
    }
}

/// The upstream's path can select an endpoint and a model, and the meter prices the path of the
/// configuration.
fn check_metered_rewrite(route: &Partial<Route>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let Some(Some(rewrite)) = &route.rewrite else { return };
    let Some(NewPath::Template(template)) = &rewrite.path else { return };

    let has_value = template.path().iter().filter_map(Part::name).any(|name| defines(route, name));
    if has_value && route.meter.iter().flatten().any(|meter| meter.is_llm()) {
        let found = "a value in the path of a route that meters a language model";
        findings.error(&path.key("template"), found, "only captures, because the path can decide the price");
    }
}
