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
use crate::path::Path;
use crate::path_normalization::decoded;
use crate::pattern::Pattern;
use crate::route::{Access, Match, Route, claims};
use crate::section::Partial;
use crate::yaml::quote;

/// Maximum distinct claims used for routing. Their values are cached with each token.
const CLAIMS_MAX: usize = 32;

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let routes = ValuePath::section("routes");
    let mut known = BTreeMap::new();
    let mut taken = BTreeMap::new();
    for (index, route) in configuration.routes.iter().enumerate() {
        let path = routes.index(index);
        if let Some(name) = &route.name
            && let Some(first) = known.insert(name, index)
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
        if let Some(matches) = &route.matches {
            check_parameters(matches, &path, findings);
            if !names.is_ordered(route) {
                check_overlap(
                    &mut taken,
                    index,
                    route.priority.unwrap_or_default(),
                    matches,
                    &path,
                    findings,
                );
            }
            if route.strip_prefix == Some(true) && !matches!(matches.path, Path::Prefix(_)) {
                let found = format!("true for the path {}", matches.path);
                let wanted = "false, or a path that is a prefix";
                findings.error(&path.key("strip_prefix"), found, wanted).help =
                    Some("there is no prefix to strip".into());
            }
        }
    }
    let matches = || configuration.routes.iter().filter_map(|route| route.matches.as_ref());
    let patterns = matches().flat_map(Match::patterns).count();
    if patterns > Pattern::ALL_MAX {
        let wanted = format!("at most {} in one configuration", Pattern::ALL_MAX);
        findings.error(&routes, format!("{patterns} regular expressions"), wanted);
    }
    let needed = configuration.routes.iter();
    let needed: BTreeSet<&str> =
        needed.flat_map(|route| claims(route.matches.as_ref(), route.action.as_ref())).collect();
    if needed.len() > CLAIMS_MAX {
        let found = format!("{} distinct claims used for routing", needed.len());
        findings.error(&routes, found, format!("at most {CLAIMS_MAX} in one configuration"));
    }
    check_credential_locations(configuration, findings);
    check_unused(configuration, names, findings);
}

/// Warns if a CORS preflight request cannot match the route.
fn check_cors(route: &Partial<Route>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let Some(matches) = route.matches.as_ref().filter(|_| matches!(route.cors, Some(Some(_)))) else {
        return;
    };
    if !matches.headers.is_empty() || !matches.cookies.is_empty() {
        let wanted = "a `match` without `headers` and `cookies`";
        let diagnostic =
            findings.key_error(&path.key("cors"), "a route that matches by headers or cookies", wanted);
        diagnostic.severity = Severity::Warning;
        diagnostic.help =
            Some("a CORS preflight request carries neither, so it cannot match this route".into());
    }
}

/// Warns of a route that matches on one of its own identity headers, which have no trusted value until it has matched.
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
            "routes match before authentication, on the value that the client sent; use `match.claims` or `partition`"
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
        let mut places = access.credential_locations();
        // The order of the default locations depends on `issuers`, which may differ.
        if access.credential_from.is_empty() {
            places.sort();
        }
        has_claims.then_some((index, places))
    });
    let by_claims: Vec<_> = by_claims.collect();
    let Some((first, places)) = by_claims.first() else { return };
    for (index, _) in by_claims.iter().filter(|(_, other)| other != places) {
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
    let has_claims = route.matches.as_ref().is_some_and(|it| !it.claims.is_empty());
    if let Some(Access::Credential(access)) =
        route.access.as_ref().filter(|it| it.credentials().is_some_and(|it| it.login))
    {
        let path = path.key("access");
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
        } else if has_claims {
            let wanted = "a route that does not match by claims";
            findings.error(&path, "true together with `match.claims`", wanted).help =
                Some("a client that is not logged in has no claims, so it never matches this route".into());
        }
    }
    if has_claims && route.access == Some(Access::Public) {
        let path = path.key("match");
        findings.key_error(&path.key("claims"), "claims on a public route", "an authenticated route").help =
            Some("a public route has no claims".into());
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
    for (index, charge) in route.charges.iter().flatten().enumerate() {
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

fn check_unused(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let routes = || configuration.routes.iter();
    let mirrors = routes().filter_map(|route| Some(&route.mirror.as_ref()?.as_ref()?.upstream));
    let upstreams = routes().filter_map(|route| route.action.as_ref()).flat_map(Action::upstreams);
    let forward_auth = routes().filter_map(|route| Some(&route.forward_auth.as_ref()?.as_ref()?.upstream));
    let meters = || routes().filter_map(|route| route.meter.as_ref()?.as_ref());
    let of_models = configuration.models.iter().filter_map(|model| {
        let name = model.name.as_ref()?;
        model.upstream.as_ref()?.as_ref().filter(|_| meters().any(|meter| meter.serves(name)))
    });
    let mut upstreams: BTreeSet<&str> =
        upstreams.chain(of_models).chain(mirrors).chain(forward_auth).map(|name| name.as_str()).collect();
    let services = configuration.issuers.iter().flat_map(|issuer| issuer.service.iter().flatten());
    upstreams.extend(services.map(|service| service.upstream.as_str()));
    let quotas = routes().flat_map(|route| route.charges.iter().flatten());
    let credits = configuration.quotas.iter().filter_map(overflow::credit_of);
    let matched =
        configuration.descriptors.iter().filter_map(|rule| Some(rule.quota.as_ref()?.as_ref()?.as_str()));
    let mut quotas: BTreeSet<&str> =
        quotas.map(|charge| charge.quota.as_str()).chain(credits).chain(matched).collect();
    let issuers = routes().filter_map(|route| match &route.access {
        Some(Access::Credential(CredentialAccess { issuers, .. })) => Some(issuers),
        _ => None,
    });
    let mut issuers: BTreeSet<&str> = issuers.flatten().map(|name| name.as_str()).collect();
    let flags = routes().flat_map(|route| route.flags.iter().flatten());
    let mut flags: BTreeSet<&str> = flags.map(|name| name.as_str()).collect();
    // A team's routes may be elsewhere, such as in its Kubernetes namespace.
    for team in &configuration.teams {
        upstreams.extend(team.upstreams.iter().flatten().map(|name| name.as_str()));
        quotas.extend(team.quotas.iter().flatten().map(|name| name.as_str()));
        issuers.extend(team.issuers.iter().flatten().map(|name| name.as_str()));
        flags.extend(team.flags.iter().flatten().map(|name| name.as_str()));
    }
    let mut check = |section: &'static str, kind: &str, name: &str, used: &BTreeSet<&str>| {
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
    names.upstreams.iter().for_each(|name| check("upstreams", "Upstream", name, &upstreams));
    // Without routes, the configuration is for the quota service.
    if !configuration.routes.is_empty() {
        names.quotas.keys().for_each(|name| check("quotas", "Quota", name, &quotas));
    }
    names.issuers.iter().for_each(|name| check("issuers", "Issuer", name, &issuers));
    names.flags.iter().for_each(|name| check("flags", "Flag", name, &flags));
}
