//! Validates the keys that differ between ordered routes, which name a listener of the configuration, and all
//! other routes.
//!
//! Ordered routes come from independent authors, so each is validated alone: one must never make another
//! invalid.

use super::names::Names;
use crate::action::{Action, Redirect};
use crate::configuration::PartialConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::route::{Match, Route};
use crate::section::Partial;
use crate::yaml::quote;

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let Some(matches) = &route.matches else { continue };
        if names.is_ordered(route) {
            check_ordered(names, route, matches, &routes.index(index), findings);
        } else {
            check_unordered(route, matches, &routes.index(index), findings);
        }
    }
}

fn check_ordered(
    names: &Names<'_>,
    route: &Partial<Route>,
    matches: &Match,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let match_path = path.key("match");
    if let Some(other) = matches.listeners.iter().find(|name| !names.listeners.contains(name.as_str())) {
        let expected = "only listeners of this configuration, or only those of the node file";
        findings.error(&match_path.key("listeners"), quote(other.as_str()), expected).help =
            Some("their precedence rules differ, so write one route for each kind".into());
    }

    let mut reject = |path: &ValuePath<'_>, key: &str, help: &str| {
        let found = format!("`{key}` on a listener of the configuration");
        findings.key_error(&path.key(key), found, format!("no `{key}`")).help = Some(help.to_owned());
    };
    if route.priority.is_some_and(|priority| priority != 0) {
        reject(path, "priority", "the first matching route wins there, so move the route instead");
    }
    // All routes that match by claims share their credential locations.
    if !matches.claims.is_empty() {
        reject(&match_path, "claims", "use `access.claims` or `partition`");
    }
}

fn check_unordered(
    route: &Partial<Route>,
    matches: &Match,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    if matches.single_label_wildcards {
        let expected = "a route on a listener of the configuration";
        findings.error(&path.key("match").key("single_label_wildcards"), "true", expected);
    }
    // Stored revisions must stay valid.
    if let Some(Action::Redirect(Redirect { scheme: None, host: None, port: None, path: None, .. })) =
        &route.action
        && findings.has_file()
    {
        let expected = format!("at least one of `{}`", Redirect::TARGET_KEYS.join("`, `"));
        findings.error(&path.key("redirect"), "none of these keys", expected);
    }
}
