//! Validates the names in rewrite, redirect and header templates.
//!
//! The groups of a regular expression are known only once it is compiled, and a stored revision must be valid whatever the version
//! of that library. So routes with a regex are checked only in files. At run time, an unknown group is an empty string.

use crate::action::{Action, NewPath};
use crate::configuration::PartialConfiguration;
use crate::expressions::NamedExpressions;
use crate::findings::{Findings, ValuePath};
use crate::headers::Headers;
use crate::path::{Path, Segment};
use crate::reader::nearest;
use crate::template::{Part, Variable};

pub(super) fn check(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    let mut are_defaults_valid = true;
    if let Some(defaults) = &configuration.route_defaults
        && let Some(headers) = &defaults.headers
    {
        let values = value_names(defaults.values.as_ref());
        are_defaults_valid = check_headers(headers, &values, &ValuePath::section("route_defaults"), findings);
    }

    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let Some(matches) = &route.matches else { continue };
        if matches!(matches.path, Path::Regex(_)) && !findings.has_file() {
            continue;
        }
        let path = routes.index(index);
        let values = value_names(route.values.as_ref());
        if let Some(Action::Redirect(redirect)) = &route.action {
            check_target(redirect.path.as_ref(), &matches.path, &[], &path.key("redirect"), findings);
        }
        if let Some(Some(rewrite)) = &route.rewrite {
            check_target(rewrite.path.as_ref(), &matches.path, &values, &path.key("rewrite"), findings);
        }
        // Otherwise every route would repeat the error.
        if let Some(headers) = route.headers.as_ref().filter(|_| are_defaults_valid) {
            check_headers(headers, &[matches.path.capture_names(), values].concat(), &path, findings);
        }
    }
}

fn value_names(values: Option<&NamedExpressions>) -> Vec<&str> {
    values.into_iter().flatten().map(|(name, _)| name.as_str()).collect()
}

fn check_target(
    new: Option<&NewPath>,
    matched: &Path,
    values: &[&str],
    section: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let Some(NewPath::Template(template)) = new else { return };
    let names = matched.capture_names();
    for part in template.path().iter().chain(template.query()) {
        let Part::Placeholder { name, is_rest } = part else { continue };
        let written = if *is_rest { Segment::Rest(name) } else { Segment::Capture(name) };
        if values.contains(&name.as_str()) {
            if names.contains(&name.as_str()) {
                let expected = "different names for the value and the capture";
                findings.error(&section.key("template"), format!("the ambiguous name {written}"), expected);
            } else if *is_rest {
                let expected = format!("{{{name}}}, because a value fills at most one segment");
                findings.error(&section.key("template"), written.to_string(), expected);
            }
            continue;
        }

        let help = if !names.contains(&name.as_str()) {
            nearest(name, names.iter().chain(values).copied())
                .unwrap_or_else(|| format!("capture it in `match.path`, as {{{name}}} or `(?<{name}>…)`"))
        } else if matches!(matched, Path::Template(_)) && !matched.segments().any(|it| it == written) {
            "write it as in `match.path`, with or without the `*`".to_owned()
        } else {
            continue;
        };
        let found = format!("the unknown capture {written}");
        findings.error(&section.key("template"), found, "captures of the match's template or regex").help =
            Some(help);
    }
}

/// Returns whether all names are valid. `defined` are the route's captures and values.
fn check_headers(
    headers: &Headers,
    defined: &[&str],
    section: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) -> bool {
    let known = || Variable::ALL.into_iter().map(|(name, _)| name).chain(defined.iter().copied());
    let mut is_valid = true;
    for (direction, key, values) in headers.maps() {
        for (header, template) in
            values.iter().filter_map(|(header, value)| Some((header, value.template()?)))
        {
            for name in template.names() {
                let (found, expected) = match known().filter(|known| *known == name).count() {
                    0 => ("unknown", format!("one of {}", Vec::from_iter(known()).join(", "))),
                    1 => continue,
                    _ => {
                        ("ambiguous", "another name for the capture in `match.path`, or the value".to_owned())
                    }
                };
                let found = format!("the {found} variable {{{name}}}");
                findings.error(&section.key("headers").key(direction).key(key).key(header), found, expected);
                is_valid = false;
            }
        }
    }
    is_valid
}
