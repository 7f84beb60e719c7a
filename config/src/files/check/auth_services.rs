//! Validates auth services: the `forward_auth` of routes, the `service` of issuers, and the routes that
//! accept such an issuer.

use std::collections::BTreeSet;

use super::actions::check_upstream;
use super::names::Names;
use crate::access::{Access, AuthProtocol, ForwardAuth};
use crate::configuration::PartialConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::ids::IssuerName;
use crate::route::Route;
use crate::section::Partial;
use crate::team::is_named_after;
use crate::upstream::Protocol;
use crate::yaml::quote;

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let issuers = ValuePath::section("issuers");
    let mut services = BTreeSet::new();
    for issuer in &configuration.issuers {
        let (Some(name), Some(Some(service))) = (&issuer.name, &issuer.service) else { continue };
        let path = issuers.key(name.as_str());
        let path = path.key("service");
        check_service(configuration, names, service, &path, findings);
        check_ownership(configuration, service, &path, findings);
        services.insert(name);
    }

    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let path = routes.index(index);
        check_accepted_services(route, &services, &path, findings);
        if let Some(Some(service)) = &route.forward_auth {
            let path = path.key("forward_auth");
            check_service(configuration, names, service, &path, findings);
            check_literal_headers(route, service, &path, findings);
        }
    }
}

fn check_service(
    configuration: &PartialConfiguration,
    names: &Names<'_>,
    service: &ForwardAuth,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let name = &service.upstream;
    check_upstream(names, name.as_str(), &path.key("upstream"), findings);

    if service.protocol == AuthProtocol::Grpc
        && let Some(upstream) = configuration.upstreams.iter().find(|it| it.name.as_ref() == Some(name))
        && upstream.protocol != Some(Protocol::Http2)
    {
        findings.error(&path.key("protocol"), "`grpc` over HTTP/1.1", "an upstream with HTTP/2").help =
            Some(format!("add `protocol: http2` to the upstream {name}"));
    }

    if service.body_bytes_max.is_some() && !service.cache_for.is_zero() {
        let found = "`cache_for` together with `body_bytes_max`";
        findings.key_error(&path.key("cache_for"), found, "only one of them").help =
            Some("a cached approval would admit a body that the service has not seen".into());
    }
}

/// An issuer's service can name any tenant, so no team may decide which server that is.
fn check_ownership(
    configuration: &PartialConfiguration,
    service: &ForwardAuth,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let upstream = service.upstream.as_str();
    let mut teams = configuration.teams.iter().filter_map(|team| team.name.as_ref());
    if let Some(team) = teams.find(|team| is_named_after(upstream, team.as_str())) {
        let found = format!("{}, which belongs to team {team}", quote(upstream));
        findings.error(&path.key("upstream"), found, "an upstream that no team can change").help =
            Some("the service can bill any tenant; use an upstream that is not named after a team".into());
    }
}

fn check_accepted_services(
    route: &Partial<Route>,
    services: &BTreeSet<&IssuerName>,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let Some(Access::Credential(access)) = &route.access else { return };
    let mut accepted = access.issuers.iter().filter(|name| services.contains(name));
    let Some(first) = accepted.next() else { return };

    if let Some(second) = accepted.next() {
        let path = path.key("access");
        let found = format!("the services {first} and {second}");
        findings.error(&path.key("issuers"), found, "at most one issuer with `service`");
    }
    if route.matches.as_ref().is_some_and(|matches| !matches.claims.is_empty()) {
        let path = path.key("match");
        let found = format!("`match.claims` together with the service {first}");
        findings.key_error(&path.key("claims"), found, "only one of them").help =
            Some("the service is called after routing; use `access.claims` or `partition`".into());
    }
}

fn check_literal_headers(
    route: &Partial<Route>,
    service: &ForwardAuth,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    for (name, value) in route.headers.iter().flat_map(|headers| &headers.request.set) {
        let is_withheld = value.template().is_none() && !ForwardAuth::is_credential_header(name);
        if is_withheld && service.cache_by.contains(name) {
            let sentence = format!(
                "The route sets `{name}` to a literal value, which the forward auth service does not \
                 receive. Pass a constant in the query of `forward_auth.path`, or move an upstream's secret \
                 to that upstream's `credential`."
            );
            findings.key_warning(&path.key("cache_by"), sentence);
        }
    }
}
