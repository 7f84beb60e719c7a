//! Which request headers each service trusts as the gateway's, so that no route passes it a client's own.
//! Pure.
//!
//! A service trusts the headers that any route sets for it with `identity_headers` or
//! an auth service's `copy_headers`, whether it is that route's upstream, mirror or forward auth service.
//! Services are compared by endpoint or endpoint set, because several upstreams may name the same one.

use std::collections::{BTreeMap, BTreeSet};

use config::gateway::GatewayConfiguration;
use config::ids::UpstreamName;
use config::route::Route;
use config::upstream::{Endpoint, Upstream};

type Names<'c> = BTreeSet<&'c String>;

/// The trusted headers of each upstream of one configuration.
pub(crate) struct TrustedHeaders<'c>(BTreeMap<&'c UpstreamName, Names<'c>>);

impl<'c> TrustedHeaders<'c> {
    pub(crate) fn of(configuration: &'c GatewayConfiguration) -> Self {
        let mut by_upstream: BTreeMap<&UpstreamName, Names<'_>> = BTreeMap::new();
        for route in &configuration.routes {
            let from_service = route.access.headers_from_service(&configuration.issuers);
            let mirror = route.mirror.iter().map(|mirror| &mirror.upstream);
            for upstream in route.upstreams_with_models(&configuration.models).chain(mirror) {
                by_upstream.entry(upstream).or_default().extend(identity_headers(route).chain(from_service));
            }
            if let Some(forward_auth) = &route.forward_auth {
                by_upstream.entry(&forward_auth.upstream).or_default().extend(access_headers(route));
            }
        }

        // Several upstreams may reach one service, which then trusts the headers of all of them.
        let mut by_service: BTreeMap<Service<'_>, Names<'_>> = BTreeMap::new();
        for upstream in &configuration.upstreams {
            let Some(names) = by_upstream.get(&upstream.name).filter(|names| !names.is_empty()) else {
                continue;
            };
            for service in services(upstream) {
                by_service.entry(service).or_default().extend(names);
            }
        }

        let of_upstreams = configuration.upstreams.iter().map(|upstream| {
            let names = services(upstream).filter_map(|service| by_service.get(&service));
            (&upstream.name, names.flatten().copied().collect())
        });
        Self(of_upstreams.collect())
    }

    /// The headers that some endpoint of `upstream` trusts.
    pub(crate) fn by(&self, upstream: &UpstreamName) -> impl Iterator<Item = &'c String> + use<'_, 'c> {
        // A service verifies `Authorization` itself, and the clients of its other routes must be able to send
        // it.
        self.0.get(upstream).into_iter().flatten().copied().filter(|name| *name != "authorization")
    }
}

/// The headers by which a route identifies the caller to its upstreams.
pub(crate) fn identity_headers(route: &Route) -> impl Iterator<Item = &String> {
    access_headers(route).chain(route.forward_auth.iter().flat_map(|forward_auth| &forward_auth.copy_headers))
}

fn access_headers(route: &Route) -> impl Iterator<Item = &String> {
    route.access.credentials().into_iter().flat_map(|access| access.identity_headers.keys())
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Service<'c> {
    Address(String, u16),
    EndpointSet(&'c str),
}

fn services(upstream: &Upstream) -> impl Iterator<Item = Service<'_>> {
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
