//! Validates routes: their references, overlapping matches, and unused definitions.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::names::{Names, texts};
use super::{actions, charges, overflow, resource_metadata};
use crate::access::CredentialAccess;
use crate::action::Action;
use crate::configuration::PartialConfiguration;
use crate::diagnostic::Severity;
use crate::findings::{Findings, ValuePath};
use crate::http::parse_protocol;
use crate::ids::UpstreamName;
use crate::path::Path;
use crate::path_normalization::decoded;
use crate::pattern::Pattern;
use crate::route::{Access, Charge, Match, Route, claims};
use crate::section::Partial;
use crate::tcp_route::TcpAction;
use crate::yaml::quote;

/// Maximum distinct claims used for routing. Their values are cached with each token.
const CLAIMS_MAX: usize = 32;

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let routes = ValuePath::section("routes");
    let mut indexes_by_name = BTreeMap::new();
    let mut taken = BTreeMap::new();
    for (index, route) in configuration.routes.iter().enumerate() {
        let path = routes.index(index);
        if let Some(name) = &route.name
            && let Some(first) = indexes_by_name.insert(name, index)
        {
            let wanted = format!("a unique name; routes[{first}] has this one");
            findings.error(&path.key("name"), format!("a duplicate {}", quote(name.as_str())), wanted);
        }

        actions::check(names, route, &path, findings);
        actions::check_grpc_web(configuration, route, &path, findings);
        check_access(names, route, &path, findings);
        resource_metadata::check(configuration, route, &path, findings);
        check_charges(names, route, &path, findings);
        charges::check(names, route, &path, findings);
        check_protocols(route, &path, findings);
        check_cors(route, &path, findings);
        check_matched_identity_headers(route, &path, findings);

        let Some(matches) = &route.matches else { continue };
        check_parameters(matches, &path, findings);
        if !names.is_ordered(route) {
            let priority = route.priority.unwrap_or_default();
            check_overlap(&mut taken, index, priority, matches, &path, findings);
        }
        if route.strip_prefix == Some(true) && !matches!(matches.path, Path::Prefix(_)) {
            let found = format!("true for the path {}", matches.path);
            let wanted = "false, or a path that is a prefix";
            findings.error(&path.key("strip_prefix"), found, wanted).help =
                Some("there is no prefix to strip".into());
        }
    }

    check_totals(configuration, findings);
    check_credential_locations(configuration, findings);
    check_unused(configuration, names, findings);
}

/// Bounds the regular expressions and the claims that all routes use together.
fn check_totals(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    let routes = ValuePath::section("routes");
    let matches = configuration.routes.iter().filter_map(|route| route.matches.as_ref());
    let patterns = matches.flat_map(Match::patterns).count();
    if patterns > Pattern::ALL_MAX {
        let wanted = format!("at most {} in one configuration", Pattern::ALL_MAX);
        findings.error(&routes, format!("{patterns} regular expressions"), wanted);
    }

    let routing_claims: BTreeSet<&str> = configuration
        .routes
        .iter()
        .flat_map(|route| claims(route.matches.as_ref(), route.action.as_ref()))
        .collect();
    if routing_claims.len() > CLAIMS_MAX {
        let found = format!("{} distinct claims used for routing", routing_claims.len());
        findings.error(&routes, found, format!("at most {CLAIMS_MAX} in one configuration"));
    }
}

/// Warns if a CORS preflight request cannot match the route.
fn check_cors(route: &Partial<Route>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let (Some(matches), Some(Some(_))) = (&route.matches, &route.cors) else { return };

    if !matches.headers.is_empty() || !matches.cookies.is_empty() {
        let wanted = "a `match` without `headers` and `cookies`";
        let diagnostic =
            findings.key_error(&path.key("cors"), "a route that matches by headers or cookies", wanted);
        diagnostic.severity = Severity::Warning;
        diagnostic.help =
            Some("a CORS preflight request carries neither, so it cannot match this route".into());
    }
}

/// Warns of a route that matches on one of its own identity headers, which have no trusted value until it has
/// matched.
fn check_matched_identity_headers(route: &Partial<Route>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let Some(matches) = &route.matches else { return };
    let access = route.access.as_ref().and_then(Access::credentials);
    let identity = access.into_iter().flat_map(|access| access.identity_headers.keys());
    let copied = route.forward_auth.iter().flatten().flat_map(|permission| &permission.copy_headers);
    for name in identity.chain(copied).filter(|name| matches.headers.contains_key(*name)) {
        let match_path = path.key("match");
        let headers_path = match_path.key("headers");
        let wanted = "a header that the route's authentication does not set";
        let diagnostic = findings.key_error(&headers_path.key(name), quote(name), wanted);
        diagnostic.severity = Severity::Warning;
        diagnostic.help = Some(
            "routes match before authentication, on the value that the client sent; \
             use `match.claims` or `partition`"
                .into(),
        );
    }
}

/// The credential is read before the router chooses among routes that match by claims, so they must all read
/// it from the same locations.
fn check_credential_locations(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    let routes = ValuePath::section("routes");
    let by_claims = configuration.routes.iter().enumerate().filter_map(|(index, route)| {
        let has_claims = route.matches.as_ref().is_some_and(|matches| !matches.claims.is_empty());
        let access = route.access.as_ref().and_then(Access::credentials)?;
        let mut locations = access.credential_locations();
        // The order of the default locations depends on `issuers`, which may differ.
        if access.credential_from.is_empty() {
            locations.sort();
        }
        has_claims.then_some((index, locations))
    });
    let by_claims: Vec<_> = by_claims.collect();
    let Some((first, locations)) = by_claims.first() else { return };
    for (index, _) in by_claims.iter().filter(|(_, other)| other != locations) {
        let path = routes.index(*index);
        let wanted = format!("the same locations as routes[{first}]");
        findings.key_error(&path.key("access"), "different credential locations", wanted).help =
            Some("routes that match by claims must have the same `credential_from` and `api_keys`".into());
    }
}

fn check_access(
    names: &Names<'_>,
    route: &Partial<Route>,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    if let Some(Access::Credential(CredentialAccess { issuers, .. })) = &route.access {
        let access = path.key("access");
        let path = access.key("issuers");
        for (index, issuer) in issuers.iter().enumerate() {
            if !names.issuers.contains(issuer.as_str()) {
                findings.unknown(&path.index(index), issuer.as_str(), "an issuer", texts(&names.issuers));
            }
        }
    }

    let has_claims = route.matches.as_ref().is_some_and(|matches| !matches.claims.is_empty());
    if let Some(Access::Credential(access)) = &route.access
        && access.login
    {
        check_login(names, access, has_claims, &path.key("access"), findings);
    }
    if has_claims && route.access == Some(Access::Public) {
        let path = path.key("match");
        findings.key_error(&path.key("claims"), "claims on a public route", "an authenticated route").help =
            Some("a public route has no claims".into());
    }
}

fn check_login(
    names: &Names<'_>,
    access: &CredentialAccess,
    matches_by_claims: bool,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let login = access.issuers.iter().find_map(|issuer| names.logins.get(issuer.as_str()));
    if let Some((login, client)) = login.zip(access.login_client.as_ref())
        && !login.clients.contains_key(client)
    {
        let known = login.clients.keys().map(String::as_str);
        findings.unknown(&path.key("login_client"), client, "a login client", known);
    }

    let path = path.key("login");
    if login.is_none() {
        findings.error(&path, "true", "an issuer of the route that has `login`");
    } else if matches_by_claims {
        let wanted = "a route that does not match by claims";
        findings.error(&path, "true together with `match.claims`", wanted).help =
            Some("a client that is not logged in has no claims, so it never matches this route".into());
    }
}

fn check_charges(
    names: &Names<'_>,
    route: &Partial<Route>,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let quotas = path.key("quotas");
    let mut charged = BTreeSet::new();
    for (index, charge) in Charge::indexed(route.charges.as_deref().unwrap_or_default()) {
        let name = charge.quota.as_str();
        let path = quotas.index(index);
        if !charged.insert(name) {
            let wanted = "each quota once; `{quota: …, cost: 2}` charges it twice";
            findings.error(&path, format!("a duplicate {}", quote(name)), wanted);
        }

        let Some(quota) = names.quotas.get(name) else {
            findings.unknown(&path, name, "a quota", names.quotas.keys().copied());
            continue;
        };
        let needs_token = quota.key.iter().flatten().any(|part| part.is_authenticated());
        if route.access == Some(Access::Public) && needs_token {
            let found = format!("{} on a public route", quote(name));
            findings.error(&path, found, "a quota keyed by `address`, `route` or `all`").help =
                Some("a public route has no tenant or client".into());
        }
    }
}

/// Requests tunnelled in an upgraded protocol would bypass authentication and quotas, so every node repeats
/// this check.
fn check_protocols(route: &Partial<Route>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let upgrades = path.key("upgrades");
    for (index, protocol) in route.upgrades.iter().flatten().enumerate() {
        let wanted = match parse_protocol(protocol) {
            Ok(lower) if lower == *protocol => continue,
            Ok(_) => "a protocol in lower case".to_owned(),
            Err(wanted) => wanted.expected,
        };
        findings.error(&upgrades.index(index), quote(protocol), wanted);
    }
}

/// Warns of a path that no request can match.
fn check_parameters(matches: &Match, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    if !matches!(matches.path, Path::Regex(_)) && decoded(matches.path.text()).contains(';') {
        let path = path.key("match");
        let diagnostic = findings.error(&path.key("path"), matches.path.to_string(), "a path without `;`");
        diagnostic.severity = Severity::Warning;
        diagnostic.help = Some(
            "many servers treat `;` as the start of path parameters, so requests for this path are rejected"
                .to_owned(),
        );
    }
}

/// Maps a host and a method (`None`: any) to the first route that matches them.
type Taken<'a> = BTreeMap<(Option<&'a str>, Option<&'a str>), usize>;

/// A key for everything that distinguishes two routes, except method and host.
fn conditions(priority: i16, matches: &Match) -> String {
    let mut value = serde_json::to_value(matches).expect("a match is plain data");
    sort(&mut value);
    for key in ["path", "methods", "hosts"] {
        value.as_object_mut().and_then(|map| map.remove(key));
    }
    let (kind, path) = matches.path.shape();
    format!("{priority} {kind} {path:?} {value}")
}

/// All lists of a match are alternatives, whose order does not matter.
fn sort(value: &mut Value) {
    match value {
        Value::Array(items) => items.sort_by_key(Value::to_string),
        Value::Object(map) => map.values_mut().for_each(sort),
        _ => {}
    }
}

/// Rejects two routes with the same path, host, method and conditions, because neither would take precedence.
fn check_overlap<'a>(
    taken: &mut BTreeMap<String, Taken<'a>>,
    index: usize,
    priority: i16,
    matches: &'a Match,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let any_or = |texts: &'a [String]| -> Vec<Option<&'a str>> {
        if texts.is_empty() { vec![None] } else { texts.iter().map(|text| Some(text.as_str())).collect() }
    };
    let hosts = any_or(&matches.hosts);
    let methods = any_or(&matches.methods);

    let taken = taken.entry(conditions(priority, matches)).or_default();
    for host in &hosts {
        for method in &methods {
            let first = *taken.entry((*host, *method)).or_insert(index);
            if first != index {
                let method = method.unwrap_or("any method");
                let host = host.unwrap_or("any host");
                let found = format!("{method} {host} {}", matches.path);
                let wanted = format!("a distinct match; routes[{first}] matches the same requests");
                findings.error(&path.key("match"), found, wanted);
                return;
            }
        }
    }
}

/// The upstreams to which routes, served models and auth services send requests.
fn used_upstreams(configuration: &PartialConfiguration) -> BTreeSet<&str> {
    let mut used: Vec<&UpstreamName> = Vec::new();
    for route in &configuration.routes {
        used.extend(route.action.iter().flat_map(Action::upstreams));
        used.extend(route.mirror.iter().flatten().map(|mirror| &mirror.upstream));
        used.extend(route.forward_auth.iter().flatten().map(|service| &service.upstream));
    }
    for route in &configuration.tcp_routes {
        used.extend(route.action.iter().flat_map(TcpAction::upstreams));
    }

    let meters = || configuration.routes.iter().filter_map(|route| route.meter.as_ref()?.as_ref());
    for model in &configuration.models {
        if let (Some(name), Some(Some(upstream))) = (&model.name, &model.upstream)
            && meters().any(|meter| meter.serves(name))
        {
            used.push(upstream);
        }
    }

    let services = configuration.issuers.iter().flat_map(|issuer| issuer.service.iter().flatten());
    used.extend(services.map(|service| &service.upstream));
    used.into_iter().map(UpstreamName::as_str).collect()
}

/// The quotas that routes, overflows and descriptor rules charge.
fn used_quotas(configuration: &PartialConfiguration) -> BTreeSet<&str> {
    let charges = configuration.routes.iter().flat_map(|route| route.charges.iter().flatten());
    let credits = configuration.quotas.iter().filter_map(overflow::credit_of);
    let matched =
        configuration.descriptors.iter().filter_map(|rule| Some(rule.quota.as_ref()?.as_ref()?.as_str()));
    let of_tcp_routes = configuration.tcp_routes.iter().flat_map(|route| route.quotas.iter().flatten());
    let charged = charges.map(|charge| &charge.quota).chain(of_tcp_routes);
    charged.map(|name| name.as_str()).chain(credits).chain(matched).collect()
}

fn check_unused(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let mut upstreams = used_upstreams(configuration);
    let mut quotas = used_quotas(configuration);
    let mut issuers: BTreeSet<&str> = BTreeSet::new();
    let mut flags: BTreeSet<&str> = BTreeSet::new();
    for route in &configuration.routes {
        if let Some(Access::Credential(access)) = &route.access {
            issuers.extend(access.issuers.iter().map(|name| name.as_str()));
        }
        flags.extend(route.flags.iter().flatten().map(|name| name.as_str()));
    }

    // A team's routes may be elsewhere, such as in its Kubernetes namespace.
    for team in &configuration.teams {
        upstreams.extend(team.upstreams.iter().flatten().map(|name| name.as_str()));
        quotas.extend(team.quotas.iter().flatten().map(|name| name.as_str()));
        issuers.extend(team.issuers.iter().flatten().map(|name| name.as_str()));
        flags.extend(team.flags.iter().flatten().map(|name| name.as_str()));
    }

    let mut warn_if_unused = |section: &'static str, kind: &str, name: &str, used: &BTreeSet<&str>| {
        if !used.contains(name) {
            let mut sentence = format!("{kind} {} is not used by any route.", quote(name));
            match section {
                "issuers" => sentence += " Ignore this if operators log in with its tokens.",
                "quotas" => sentence += " Ignore this if the quota service charges it.",
                _ => {}
            }
            findings.key_warning(&ValuePath::section(section).key(name), sentence);
        }
    };
    names.upstreams.iter().for_each(|name| warn_if_unused("upstreams", "Upstream", name, &upstreams));
    // Without routes, the configuration is for the quota service.
    if !configuration.routes.is_empty() || !configuration.tcp_routes.is_empty() {
        names.quotas.keys().for_each(|name| warn_if_unused("quotas", "Quota", name, &quotas));
    }
    names.issuers.iter().for_each(|name| warn_if_unused("issuers", "Issuer", name, &issuers));
    names.flags.iter().for_each(|name| warn_if_unused("flags", "Flag", name, &flags));
}
