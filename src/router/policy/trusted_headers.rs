//! Which request headers each service trusts as the gateway's, so that no route passes it a client's own.
//! Pure.
//!
//! A service trusts the headers that any route sets for it, whether it is that route's upstream, mirror or
//! auth service. A route declares such a header in `identity_headers` or an auth service's `copy_headers`, or
//! computes it from its caller with a template.
//! Services are compared by endpoint or endpoint set, because several upstreams may name the same one.

use std::collections::{BTreeMap, BTreeSet};

use config::gateway::GatewayConfiguration;
use config::ids::UpstreamName;
use config::route::Route;
use config::upstream::{Endpoint, Upstream};

use super::expressions::{Programs, auth_services, caller_facts};

type Names<'c> = BTreeSet<&'c String>;
type ByUpstream<'c> = BTreeMap<&'c UpstreamName, Names<'c>>;

/// The trusted headers of each upstream of one configuration.
pub(crate) struct TrustedHeaders<'c> {
    all: ByUpstream<'c>,
    /// Without the computed ones.
    declared: ByUpstream<'c>,
}

impl<'c> TrustedHeaders<'c> {
    pub(crate) fn of(configuration: &'c GatewayConfiguration, programs: &Programs) -> Self {
        let mut declared = ByUpstream::new();
        let mut all = ByUpstream::new();
        for route in &configuration.routes {
            let from_service = route.access.headers_from_service(&configuration.issuers);
            let mirror = || route.mirror.iter().map(|mirror| &mirror.upstream);
            let upstreams = || route.upstreams_with_models(&configuration.models).chain(mirror());
            for upstream in upstreams() {
                declared.entry(upstream).or_default().extend(identity_headers(route).chain(from_service));
            }
            if let Some(forward_auth) = &route.forward_auth {
                declared.entry(&forward_auth.upstream).or_default().extend(access_headers(route));
            }

            for service in upstreams().chain(auth_services(configuration, route).map(|it| &it.upstream)) {
                for fact in caller_facts(configuration, route, service, programs) {
                    all.entry(service).or_default().insert(fact.header);
                }
            }
        }
        for (&upstream, names) in &declared {
            all.entry(upstream).or_default().extend(names);
        }

        Self {
            all: share_between_upstreams(configuration, &all),
            declared: share_between_upstreams(configuration, &declared),
        }
    }

    /// The headers that some endpoint of `upstream` trusts.
    pub(crate) fn by(&self, upstream: &UpstreamName) -> impl Iterator<Item = &'c String> + use<'_, 'c> {
        // A service verifies `Authorization` itself, and the clients of its other routes must be able to send
        // it.
        self.all.get(upstream).into_iter().flatten().copied().filter(|name| *name != "authorization")
    }

    /// Whether routes only compute this trusted header, and none declares it. Each route may then give it a
    /// value of its own, and read the client's value before it does.
    pub(crate) fn is_only_computed(&self, upstream: &UpstreamName, name: &str) -> bool {
        self.declared.get(upstream).into_iter().flatten().all(|declared| *declared != name)
    }

    pub(crate) fn is_same_for(&self, other: &Self, upstream: &UpstreamName) -> bool {
        self.all.get(upstream) == other.all.get(upstream)
            && self.declared.get(upstream) == other.declared.get(upstream)
    }
}

/// Several upstreams may reach one service, which then trusts the headers of all of them.
fn share_between_upstreams<'c>(
    configuration: &'c GatewayConfiguration,
    own: &ByUpstream<'c>,
) -> ByUpstream<'c> {
    let mut by_service: BTreeMap<Service<'_>, Names<'_>> = BTreeMap::new();
    for upstream in &configuration.upstreams {
        let Some(names) = own.get(&upstream.name).filter(|names| !names.is_empty()) else { continue };
        for service in services(upstream) {
            by_service.entry(service).or_default().extend(names);
        }
    }

    let of_upstreams = configuration.upstreams.iter().map(|upstream| {
        let names = services(upstream).filter_map(|service| by_service.get(&service));
        (&upstream.name, names.flatten().copied().collect())
    });
    of_upstreams.collect()
}

/// The headers that a route declares to identify the caller to its upstreams.
pub(crate) fn identity_headers(route: &Route) -> impl Iterator<Item = &String> {
    access_headers(route).chain(route.forward_auth.iter().flat_map(|forward_auth| &forward_auth.copy_headers))
}

fn access_headers(route: &Route) -> impl Iterator<Item = &String> {
    route.access.credentials().into_iter().flat_map(|access| access.identity_headers.keys())
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Service<'c> {
    Address(String, u16),
    EndpointSet(&'c str),
}

pub(super) fn services(upstream: &Upstream) -> impl Iterator<Item = Service<'_>> {
    let set = upstream.endpoint_set.iter().map(|name| Service::EndpointSet(name.as_str()));
    upstream.endpoints.iter().map(address).chain(set)
}

/// Equal for different spellings of one host. Names are not resolved, except `localhost`.
fn address(endpoint: &Endpoint) -> Service<'_> {
    let host = match endpoint.host.parse::<std::net::IpAddr>().map(|address| address.to_canonical()) {
        Ok(address) if matches!(address.to_string().as_str(), "127.0.0.1" | "::1") => "localhost".to_owned(),
        Ok(address) => address.to_string(),
        Err(_) => endpoint.host.trim_end_matches('.').to_ascii_lowercase(),
    };
    Service::Address(host, endpoint.port)
}
