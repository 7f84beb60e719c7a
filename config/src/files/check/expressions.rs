//! Validates the number of expressions, and the references to values. The router validates their content.

use std::collections::BTreeSet;

use super::names::Names;
use crate::action::NewPath;
use crate::configuration::PartialConfiguration;
use crate::cost::Cost;
use crate::expressions::{ExpressionSource, Rule};
use crate::findings::{Findings, ValuePath};
use crate::quota::KeyPart;
use crate::reader::nearest;
use crate::route::{Charge, Route};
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

        let rules = route.require.iter().flat_map(|rules| rules.values()).map(Rule::expression);
        let values = route.values.iter().flat_map(|values| values.values());
        let entries = Charge::entries(route.charges.as_deref().unwrap_or_default());
        let conditions = entries.filter_map(|entry| entry[0].when.as_ref());
        let sources: Vec<&ExpressionSource> = rules.chain(values).chain(conditions).collect();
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

/// A route must define the values of its quotas' keys, costs and choices.
fn check_charges(
    route: &Partial<Route>,
    names: &Names<'_>,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let mut reported = BTreeSet::new();
    for (index, charge) in Charge::indexed(route.charges.as_deref().unwrap_or_default()) {
        let Some(quota) = names.quotas.get(charge.quota.as_str()) else { continue };
        let mut used: Vec<&str> = quota.key.iter().flatten().filter_map(KeyPart::value_name).collect();
        if let Cost::Computed(cost) = &charge.cost {
            used.push(&cost.value);
        }
        used.extend(charge.choice.as_ref().map(|choice| choice.value.as_str()));

        for name in used.into_iter().filter(|name| !defines(route, name) && reported.insert((index, *name))) {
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
