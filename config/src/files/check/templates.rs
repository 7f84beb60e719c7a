//! Validates the names in rewrite, redirect and header templates.
//!
//! A placeholder such as `{id}` names a *capture* of the route's `match.path`, one of the route's `values`,
//! or, in a header, a built-in [`Variable`]. It must name exactly one of them.
//!
//! The groups of a regular expression are known only once it is compiled, and a stored revision must be valid
//! whatever the version of that library. So routes with a regex are checked only in files. At run time, an
//! unknown group is an empty string.

use crate::access::ForwardAuth;
use crate::action::{Action, NewPath};
use crate::configuration::PartialConfiguration;
use crate::expressions::NamedExpressions;
use crate::findings::{Findings, ValuePath};
use crate::headers::Headers;
use crate::path::{Path, Segment};
use crate::reader::nearest;
use crate::template::{HeaderTemplate, Part, Variable};

pub(super) fn check(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    let are_default_headers_valid = check_default_headers(configuration, findings);

    let issuers = ValuePath::section("issuers");
    for issuer in &configuration.issuers {
        if let (Some(name), Some(Some(service))) = (&issuer.name, &issuer.service) {
            check_service(service, &[], &issuers.key(name.as_str()).key("service"), findings);
        }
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

        let captures_and_values = [matches.path.capture_names(), values].concat();
        if let Some(Some(service)) = &route.forward_auth {
            check_service(service, &captures_and_values, &path.key("forward_auth"), findings);
        }
        // Routes have inherited the default headers, so each route would repeat an error in them.
        if are_default_headers_valid && let Some(headers) = &route.headers {
            check_headers(headers, &captures_and_values, &path, findings);
        }
    }
}

/// Returns whether all names in the header templates of `route_defaults` are valid.
fn check_default_headers(configuration: &PartialConfiguration, findings: &mut Findings<'_>) -> bool {
    let Some(defaults) = &configuration.route_defaults else { return true };
    let Some(headers) = &defaults.headers else { return true };

    let values = value_names(defaults.values.as_ref());
    check_headers(headers, &values, &ValuePath::section("route_defaults"), findings)
}

fn value_names(values: Option<&NamedExpressions>) -> Vec<&str> {
    values.into_iter().flatten().map(|(name, _)| name.as_str()).collect()
}

/// Validates the placeholders in the `template` of a rewrite or redirect.
fn check_target(
    target: Option<&NewPath>,
    match_path: &Path,
    values: &[&str],
    section: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let Some(NewPath::Template(template)) = target else { return };

    let path = section.key("template");
    let captures = match_path.capture_names();
    for part in template.path().iter().chain(template.query()) {
        let Part::Placeholder { name, is_rest } = part else { continue };
        let placeholder = if *is_rest { Segment::Rest(name) } else { Segment::Capture(name) };
        let is_value = values.contains(&name.as_str());
        let is_capture = captures.contains(&name.as_str());

        if is_value && is_capture {
            let expected = "different names for the value and the capture";
            findings.error(&path, format!("the ambiguous name {placeholder}"), expected);
        } else if is_value && *is_rest {
            let expected = format!("{{{name}}}, because a value fills at most one segment");
            findings.error(&path, placeholder.to_string(), expected);
        } else if is_capture && !is_written_as_in(match_path, placeholder) {
            let help = "write it as in `match.path`, with or without the `*`".to_owned();
            report_unknown_capture(placeholder, help, &path, findings);
        } else if !is_value && !is_capture {
            let help = nearest(name, captures.iter().chain(values).copied())
                .unwrap_or_else(|| format!("capture it in `match.path`, as {{{name}}} or `(?<{name}>…)`"));
            report_unknown_capture(placeholder, help, &path, findings);
        }
    }
}

/// A match template distinguishes `{name}` from `{name*}`. A regex group may be written either way.
fn is_written_as_in(match_path: &Path, placeholder: Segment<'_>) -> bool {
    match match_path {
        Path::Template(_) => match_path.segments().any(|segment| segment == placeholder),
        _ => true,
    }
}

fn report_unknown_capture(
    placeholder: Segment<'_>,
    help: String,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let found = format!("the unknown capture {placeholder}");
    findings.error(path, found, "captures of the match's template or regex").help = Some(help);
}

/// Returns whether all names in the header templates are valid.
fn check_headers(
    headers: &Headers,
    captures_and_values: &[&str],
    section: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) -> bool {
    let defined = with_variables(captures_and_values);

    let headers_path = section.key("headers");
    let mut is_valid = true;
    for (direction, operation, values) in headers.maps() {
        let direction_path = headers_path.key(direction);
        let operation_path = direction_path.key(operation);
        for (header, value) in values {
            for name in value.templates().flat_map(HeaderTemplate::names) {
                is_valid &= check_variable(name, &defined, &operation_path.key(header), findings);
            }
        }
    }
    is_valid
}

fn check_service(
    service: &ForwardAuth,
    captures_and_values: &[&str],
    section: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let defined = with_variables(captures_and_values);
    for (header, template) in service.templates() {
        for name in template.names() {
            check_variable(name, &defined, &section.key("headers").key(header), findings);
        }
    }
}

fn with_variables<'n>(captures_and_values: &[&'n str]) -> Vec<&'n str> {
    Variable::ALL.into_iter().map(|(name, _)| name).chain(captures_and_values.iter().copied()).collect()
}

/// Returns whether `name` is defined exactly once.
fn check_variable(name: &str, defined: &[&str], path: &ValuePath<'_>, findings: &mut Findings<'_>) -> bool {
    let definitions = defined.iter().filter(|other| **other == name).count();
    if definitions == 0 {
        let expected = format!("one of {}", defined.join(", "));
        findings.error(path, format!("the unknown variable {{{name}}}"), expected);
    } else if definitions > 1 {
        let expected = "another name for the capture in `match.path`, or the value";
        findings.error(path, format!("the ambiguous variable {{{name}}}"), expected);
    }
    definitions == 1
}
