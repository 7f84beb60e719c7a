//! Validates the routes that set `Authorization` for their upstream.
//!
//! A literal would be a secret in the configuration, so the value must be a template. Ordered routes are
//! exempt, because the Gateway API lets them set any header.

use super::names::Names;
use crate::access::{Access, CredentialAccess};
use crate::action::Action;
use crate::configuration::PartialConfiguration;
use crate::diagnostic::Expected;
use crate::findings::{Findings, ValuePath};
use crate::headers::{Headers, parse_set};
use crate::route::Route;
use crate::section::Partial;
use crate::upstream::Upstream;
use crate::yaml::quote;

const NAME: &str = "authorization";

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let defaults = configuration.route_defaults.as_ref().and_then(|defaults| defaults.headers.as_ref());
    if let Some(headers) = defaults {
        require_template(headers, &ValuePath::section("route_defaults"), findings);
    }

    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let path = routes.index(index);
        let Some(headers) = &route.headers else { continue };
        if route.matches.is_none() || names.is_ordered(route) {
            continue;
        }
        require_template(headers, &path, findings);
        if headers.request.set.get(NAME).is_some_and(|value| value.template().is_some()) {
            check_other_sources(configuration, route, &path, findings);
        }
    }
}

fn require_template(headers: &Headers, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    for (key, values) in [("set", &headers.request.set), ("add", &headers.request.add)] {
        if let Some((name, value)) = values.iter().find(|(name, _)| name.eq_ignore_ascii_case(NAME))
            && (key == "add" || value.template().is_none())
            && let Err(Expected { expected, help }) = parse_set(name)
        {
            findings
                .key_error(&path.key("headers").key("request").key(key).key(name), quote(name), expected)
                .help = help;
        }
    }
}

/// Reports the settings that would replace the template's value, or whose value it would replace.
fn check_other_sources(
    configuration: &PartialConfiguration,
    route: &Partial<Route>,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let mut reject = |other: String| {
        let found = format!("`{NAME}` together with {other}");
        findings
            .key_error(&path.key("headers").key("request").key("set").key(NAME), found, "only one of them")
            .help = Some(format!(
            "if `route_defaults` sets it, give the route `headers: {{request: {{remove: [{NAME}]}}}}`"
        ));
    };

    for name in route.action.iter().flat_map(Action::upstreams) {
        let mut upstreams = configuration.upstreams.iter();
        if upstreams.any(|upstream| upstream.name.as_ref() == Some(name) && has_credential(upstream)) {
            reject(format!("the `credential` of upstream {}", quote(name.as_str())));
        }
    }
    if route.access.as_ref().and_then(Access::credentials).is_some_and(forwards_authorization) {
        reject("`forward_credential`".to_owned());
    }
}

fn has_credential(upstream: &Partial<Upstream>) -> bool {
    let mut credential = upstream.credential.iter().flatten();
    credential.any(|credential| credential.header.as_deref().is_none_or(|header| header == NAME))
}

/// The token of a login session is forwarded in that header too.
fn forwards_authorization(access: &CredentialAccess) -> bool {
    access.forward_credential && (access.login || access.reads_authorization())
}
