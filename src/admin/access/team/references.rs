//! What the upstreams and routes of a team refer to: names, endpoints, files and identity headers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use config::access::{BasicAccess, ForwardAuth, IdentityPart};
use config::expressions::ExpressionSource;
use config::gateway::GatewayConfiguration;
use config::headers::EditValue;
use config::identity::SecretSource;
use config::ids::{EndpointSetName, RouteName, UpstreamName};
use config::route::Route;
use config::template::HeaderTemplate;
use config::upstream::{Endpoint, Upstream};
use message::header_effect::is_same_header;
use router::policy::expressions::{CallerFact, Programs, caller_facts};

use super::overlap::host_covers;
use super::{Scope, Split, Violation};

/// Every name in a route must be owned or granted, and so must the credit that its quotas overflow into.
pub fn check_routes(
    scope: &Scope,
    routes: &[&Route],
    foreign: &GatewayConfiguration,
) -> Result<(), Violation> {
    let grants = &scope.grants;
    for route in routes {
        let check = |section, name: &str, is_granted: bool| {
            if is_granted || scope.owns(name) {
                return Ok(());
            }
            Err(not_granted(scope, route.name.as_str(), section, name))
        };

        for name in destinations(route, foreign) {
            check("upstreams", name.as_str(), grants.upstreams.contains(name))?;
        }

        let quotas = || scope.own_charges(route).map(|charge| &charge.quota);
        let credits = quotas().filter_map(|name| foreign.quota(name.as_str())?.overflow.as_ref());
        for name in quotas().chain(credits) {
            check("quotas", name.as_str(), grants.quotas.contains(name))?;
        }

        for name in route.access.credentials().iter().flat_map(|access| &access.issuers) {
            check("issuers", name.as_str(), grants.issuers.contains(name))?;
        }
        // On a shared host, the route would receive the sessions of that client, and could forward their
        // tokens.
        if let Some(client) = route.access.credentials().and_then(|access| access.login_client.as_ref()) {
            check("login_clients", client, grants.login_clients.contains(client))?;
        }

        if let Some(contract) = &route.contract {
            check("contracts", contract.name.as_str(), grants.contracts.contains(&contract.name))?;
        }
        for name in &route.flags {
            check("flags", name.as_str(), grants.flags.contains(name))?;
        }
    }
    Ok(())
}

fn not_granted(scope: &Scope, user: &str, section: &'static str, name: &str) -> Violation {
    Violation::NotGranted { team: scope.team(), user: user.to_owned(), section, name: name.to_owned() }
}

/// All upstreams that receive a route's requests or their headers.
pub fn destinations<'c>(
    route: &'c Route,
    foreign: &'c GatewayConfiguration,
) -> impl Iterator<Item = &'c UpstreamName> {
    let mirror = route.mirror.iter().map(|mirror| &mirror.upstream);
    let forward_auth = route.forward_auth.iter().map(|forward_auth| &forward_auth.upstream);
    route.upstreams_with_models(&foreign.models).chain(mirror).chain(forward_auth)
}

/// A team's upstream may not stand in for a foreign one, by its endpoints, its client certificate or its
/// credential.
pub fn check_upstreams(scope: &Scope, before: &Split, after: &Split) -> Result<(), Violation> {
    let own_addresses: BTreeSet<Address> = before.upstreams.iter().flat_map(addresses).collect();
    let foreign_addresses: BTreeMap<Address, &UpstreamName> = (before.foreign.upstreams.iter())
        .flat_map(|upstream| addresses(upstream).map(|address| (address, &upstream.name)))
        .collect();

    let foreign_cas =
        before.foreign.upstreams.iter().filter_map(|upstream| upstream.tls.as_ref()?.ca.as_ref());
    let granted_files = foreign_cas.chain(&scope.grants.files).cloned();
    let allowed_files: BTreeSet<String> =
        before.upstreams.iter().flat_map(files).chain(granted_files).collect();

    for upstream in &after.upstreams {
        if let Some(file) = files(upstream).find(|file| !allowed_files.contains(file)) {
            return Err(not_granted(scope, upstream.name.as_str(), "files", &file));
        }
        if let Some(source) = credential(upstream)
            && !scope.grants.files.contains(&source)
            && !before.upstreams.iter().any(|old| sends_credential_alike(old, upstream))
        {
            return Err(not_granted(scope, upstream.name.as_str(), "files", &source));
        }

        if let Some(set) = &upstream.endpoint_set
            && !own_addresses.contains(&set_address(set))
            && (!scope.owns(set.as_str()) || foreign_addresses.contains_key(&set_address(set)))
        {
            return Err(Violation::ForeignEndpointSet { team: scope.team(), set: set.clone() });
        }

        for endpoint in targets(upstream).filter(|endpoint| !own_addresses.contains(&address(endpoint))) {
            if let Some(other) = foreign_addresses.get(&address(&endpoint)) {
                return Err(Violation::ForeignEndpoint {
                    upstream: upstream.name.clone(),
                    other: (*other).clone(),
                });
            }
            check_endpoint_host(scope, upstream, &endpoint.host)?;
        }
    }
    Ok(())
}

/// Whether both upstreams send the same credential to the same destinations.
fn sends_credential_alike(old: &Upstream, new: &Upstream) -> bool {
    old.credential == new.credential
        && old.endpoints == new.endpoints
        && old.tls == new.tls
        && old.health_check == new.health_check
        && old.endpoint_set == new.endpoint_set
        && old.quorum_loss_endpoint == new.quorum_loss_endpoint
}

fn check_endpoint_host(scope: &Scope, upstream: &Upstream, host: &str) -> Result<(), Violation> {
    let grants = &scope.grants;
    let name = normalized(host);
    let (section, is_listed) = match host.parse::<IpAddr>() {
        Ok(ip) => {
            ("endpoint_networks", grants.endpoint_networks.iter().any(|net| net.contains(&ip.to_canonical())))
        }
        // Resolvers read `127.1` and `0x7f000001` as addresses.
        Err(_) if name.rsplit('.').next().is_some_and(is_number) => {
            return Err(Violation::AmbiguousAddress {
                upstream: upstream.name.clone(),
                host: host.to_owned(),
            });
        }
        Err(_) => ("endpoint_hosts", grants.endpoint_hosts.iter().any(|pattern| host_covers(pattern, &name))),
    };
    if is_listed || (grants.endpoint_hosts.is_empty() && grants.endpoint_networks.is_empty()) {
        return Ok(());
    }
    Err(not_granted(scope, upstream.name.as_str(), section, host))
}

fn is_number(label: &str) -> bool {
    label.starts_with("0x") || label.bytes().all(|byte| byte.is_ascii_digit())
}

/// The TLS files of an upstream, and its stored certificate as `certificate:NAME`.
fn files(upstream: &Upstream) -> impl Iterator<Item = String> {
    let tls = upstream.tls.iter().flat_map(|tls| {
        tls.ca.iter().chain(tls.client.iter().flat_map(|client| [&client.certificate, &client.key]))
    });
    let stored = upstream.tls.iter().flat_map(|tls| &tls.stored_certificate);
    tls.cloned().chain(stored.map(|name| format!("certificate:{name}")))
}

/// Where an upstream's credential is read from. Without a grant, a team could have any secret sent to its own
/// endpoint.
pub fn credential(upstream: &Upstream) -> Option<String> {
    upstream.credential.as_ref().map(|credential| match &credential.source {
        SecretSource::File(file) => file.clone(),
        SecretSource::Env(name) => format!("env:{name}"),
    })
}

/// Host and port, equal for the usual spellings of one endpoint.
pub type Address = (String, u16);

pub fn addresses(upstream: &Upstream) -> impl Iterator<Item = Address> {
    targets(upstream).map(|endpoint| address(&endpoint)).chain(upstream.endpoint_set.iter().map(set_address))
}

/// Stands for all endpoints of a set. No host has a space.
fn set_address(set: &EndpointSetName) -> Address {
    (format!("set {set}"), 0)
}

/// What the gateway connects to: the endpoints, and their health check ports.
fn targets(upstream: &Upstream) -> impl Iterator<Item = Endpoint> {
    let check_port = upstream.health_check.as_ref().and_then(|check| check.port);
    let fallback = upstream.quorum_loss_endpoint.map(|it| Endpoint::new(it.ip().to_string(), it.port()));
    upstream.endpoints.iter().cloned().chain(fallback).flat_map(move |endpoint| {
        std::iter::once(endpoint.port).chain(check_port).map(move |port| Endpoint::new(&endpoint.host, port))
    })
}

pub fn address(endpoint: &Endpoint) -> Address {
    let name = normalized(&endpoint.host);
    let host = match name.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) if ip.is_loopback() || ip.is_unspecified() => "localhost".to_owned(),
        Ok(ip) => ip.to_string(),
        Err(_) if name.ends_with(".localhost") => "localhost".to_owned(),
        Err(_) => name,
    };
    // The SRV records of a service have its ports.
    let port = if Endpoint::is_service(&host) { 0 } else { endpoint.port };
    (host, port)
}

pub fn normalized(host: &str) -> String {
    host.trim_end_matches('.').to_ascii_lowercase()
}

/// Where the value of an identity header comes from.
#[derive(PartialEq)]
pub enum Origin<'a> {
    /// The author of a route chooses the names of its `basic_auth` users, so other users are another origin.
    Credential(&'a IdentityPart, Option<&'a BasicAccess>),
    /// The service's upstream, and the `path` or `context` that selects its policy.
    ForwardAuth(&'a UpstreamName, &'a str, &'a BTreeMap<String, String>),
    /// A template that is filled from the caller.
    Computed {
        value: &'a EditValue,
        expressions: Vec<&'a ExpressionSource>,
        users: Option<&'a BasicAccess>,
        /// The route's declared identity headers, if one of the expressions reads a header.
        verified: Vec<(&'a String, Origin<'a>)>,
    },
}

pub fn identity_headers(route: &Route) -> impl Iterator<Item = (&String, Origin<'_>)> {
    let from_credential = route.access.credentials().into_iter().flat_map(|access| &access.identity_headers);
    let from_forward_auth = route.forward_auth.as_deref().into_iter().flat_map(copied_headers);
    let users = route.access.credentials().and_then(|access| access.basic_auth.as_deref());
    from_credential.map(move |(name, part)| (name, Origin::Credential(part, users))).chain(from_forward_auth)
}

fn copied_headers(service: &ForwardAuth) -> impl Iterator<Item = (&String, Origin<'_>)> {
    let origin = move || Origin::ForwardAuth(&service.upstream, &service.path, &service.context);
    service.copy_headers.iter().map(move |name| (name, origin()))
}

/// The [`identity_headers`], and those that the service of the route's issuer supplies.
fn declared_headers<'c>(
    route: &'c Route,
    foreign: &'c GatewayConfiguration,
) -> impl Iterator<Item = (&'c String, Origin<'c>)> {
    let service = route.access.issuer_service(&foreign.issuers).map(|(_, service)| service);
    identity_headers(route).chain(service.into_iter().flat_map(copied_headers))
}

/// The [`declared_headers`], and the route's `facts` for one service.
fn trusted_headers<'c>(
    route: &'c Route,
    foreign: &'c GatewayConfiguration,
    facts: &[CallerFact<'c>],
) -> Vec<(&'c String, Origin<'c>)> {
    let mut headers = Vec::from_iter(declared_headers(route, foreign));
    for fact in facts {
        let names = fact.value.templates().flat_map(HeaderTemplate::names);
        let origin = Origin::Computed {
            value: fact.value,
            expressions: names.filter_map(|name| route.values.get(name)).collect(),
            users: route.access.credentials().and_then(|access| access.basic_auth.as_deref()),
            verified: if fact.reads_headers {
                declared_headers(route, foreign).collect()
            } else {
                Vec::new()
            },
        };
        headers.push((fact.header, origin));
    }
    headers
}

/// The gateway strips an identity header from all requests to a service, and the service trusts it. So on a
/// service that foreign routes use too, a team may neither introduce such a header nor give one a value of
/// its own.
///
/// This also covers unchanged routes whose upstream has other endpoints now.
pub fn check_identity_headers(before: &Split, after: &Split) -> Result<(), Violation> {
    let known: BTreeSet<_> = identity_conflicts(before).into_iter().collect();
    let changed: BTreeSet<&RouteName> =
        super::changed(&before.routes, &after.routes).into_iter().map(|route| &route.name).collect();
    let is_new = |conflict: &(&RouteName, &UpstreamName, &String)| {
        changed.contains(conflict.0) || !known.contains(conflict)
    };
    match identity_conflicts(after).into_iter().find(is_new) {
        Some((route, upstream, header)) => Err(Violation::IdentityHeader {
            route: route.clone(),
            upstream: upstream.clone(),
            header: header.clone(),
        }),
        None => Ok(()),
    }
}

/// The team's routes that use a header differently than the foreign routes to the same foreign service do.
fn identity_conflicts(split: &Split) -> Vec<(&RouteName, &UpstreamName, &String)> {
    let programs =
        Programs::compile(split.routes.iter().chain(&split.foreign.routes).flat_map(Route::expressions));
    let trusted_by = trusted_headers_by_upstream(&split.foreign, &programs);

    // Upstreams that have an address in common reach the same service.
    let mut foreign_at: BTreeMap<Address, Vec<&UpstreamName>> = BTreeMap::new();
    for upstream in split.foreign.upstreams.iter().filter(|upstream| trusted_by.contains_key(&upstream.name))
    {
        for address in addresses(upstream) {
            foreign_at.entry(address).or_default().push(&upstream.name);
        }
    }
    let mut shared_with: BTreeMap<&UpstreamName, BTreeSet<&UpstreamName>> = BTreeMap::new();
    for upstream in split.upstreams.iter().chain(&split.foreign.upstreams) {
        let others = addresses(upstream).filter_map(|address| foreign_at.get(&address)).flatten();
        shared_with.insert(&upstream.name, others.copied().collect());
    }

    let mut conflicts = Vec::new();
    for route in &split.routes {
        for upstream in destinations(route, &split.foreign) {
            let Some(others) = shared_with.get(upstream).filter(|others| !others.is_empty()) else {
                continue;
            };

            let trusted = || others.iter().flat_map(|other| &trusted_by[other]);
            let facts = caller_facts(&split.foreign, route, upstream, &programs);
            let introduced = trusted_headers(route, &split.foreign, &facts)
                .into_iter()
                .filter(|header| !trusted().any(|known| known == header));

            let edits = &route.headers.request;
            let service = route.forward_auth.iter().filter(|service| service.upstream == *upstream);
            let written = edits.set.iter().chain(&edits.add).chain(service.flat_map(|it| &it.headers));
            let forged = written
                .filter(|&edit| facts.iter().all(|fact| (fact.header, fact.value) != edit))
                .map(|(name, _)| name)
                .filter(|name| trusted().any(|(known, _)| is_same_header(known, name)));

            let headers = introduced.map(|(name, _)| name).chain(forged);
            conflicts.extend(headers.map(|header| (&route.name, upstream, header)));
        }
    }
    conflicts
}

/// The distinct [`trusted_headers`] of the routes to each upstream. An upstream without routes has no entry.
fn trusted_headers_by_upstream<'c>(
    foreign: &'c GatewayConfiguration,
    programs: &Programs,
) -> BTreeMap<&'c UpstreamName, Vec<(&'c String, Origin<'c>)>> {
    let mut by_upstream: BTreeMap<&UpstreamName, Vec<(&String, Origin<'_>)>> = BTreeMap::new();
    for route in &foreign.routes {
        for upstream in destinations(route, foreign) {
            let headers = by_upstream.entry(upstream).or_default();
            for header in trusted_headers(route, foreign, &caller_facts(foreign, route, upstream, programs)) {
                if !headers.contains(&header) {
                    headers.push(header);
                }
            }
        }
    }
    by_upstream
}
