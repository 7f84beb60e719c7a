//! A route's `cache`, compiled, and what its requests mean for other routes' caches and for those in front of
//! the gateway.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use config::cache::Cache;
use config::gateway::GatewayConfiguration;
use config::ids::UpstreamName;
use config::route::Route;
use http::HeaderName;

use super::trusted_headers::{TrustedHeaders, identity_headers, services};

#[derive(Debug)]
pub struct CacheRule {
    pub settings: Cache,
    /// A digest of all of the route's settings, so that a changed route gets none of its earlier responses.
    pub route_digest: [u8; 32],
    /// The request headers that the key holds whatever a response's `Vary` names.
    pub headers: Box<[HeaderName]>,
    /// See [`GatewayConfiguration::serves_hits_for`].
    pub serves_hits_for: Duration,
}

impl CacheRule {
    /// `None` if the route has no `cache`.
    pub(crate) fn compile(document: &GatewayConfiguration, route: &Route) -> Option<Box<Self>> {
        let settings = route.cache.as_deref()?.clone();
        let json = serde_json::to_vec(route).expect("a route is plain data");

        Some(Box::new(Self {
            settings,
            route_digest: auth::caller_id::hash(&[&json]),
            headers: route.cache_key_headers().into_iter().filter_map(|name| name.parse().ok()).collect(),
            serves_hits_for: document.serves_hits_for(route),
        }))
    }
}

/// For each upstream, the upstreams of routes with `cache` that share an endpoint or an endpoint set with it.
/// A service often has a second upstream for its writes, with a longer timeout.
pub(crate) struct CachedServices<'c>(BTreeMap<&'c UpstreamName, Arc<[UpstreamName]>>);

impl<'c> CachedServices<'c> {
    pub(crate) fn of(document: &'c GatewayConfiguration) -> Self {
        let cached = document.cached_upstreams();
        if cached.is_empty() {
            return Self(BTreeMap::new());
        }

        let mut by_service: BTreeMap<_, Vec<&UpstreamName>> = BTreeMap::new();
        for upstream in document.upstreams.iter().filter(|upstream| cached.contains(&upstream.name)) {
            for service in services(upstream) {
                by_service.entry(service).or_default().push(&upstream.name);
            }
        }

        let mut by_upstream = BTreeMap::new();
        for upstream in &document.upstreams {
            let sharing = services(upstream).filter_map(|service| by_service.get(&service)).flatten();
            let names: BTreeSet<&UpstreamName> = sharing.chain(cached.get(&upstream.name)).copied().collect();
            if !names.is_empty() {
                by_upstream.insert(&upstream.name, names.into_iter().cloned().collect());
            }
        }
        Self(by_upstream)
    }

    /// See [`RouteRule::purged_upstreams`](crate::RouteRule::purged_upstreams).
    pub(crate) fn purged_through(&self, route: &Route) -> Box<[Arc<[UpstreamName]>]> {
        if !route.upstreams().any(|name| self.0.contains_key(name)) {
            return Box::default();
        }
        route.upstreams().map(|name| self.0.get(name).cloned().unwrap_or_default()).collect()
    }
}

/// See [`RouteRule::caller_headers`](crate::RouteRule::caller_headers).
pub(crate) fn caller_headers(
    document: &GatewayConfiguration,
    route: &Route,
    trusted: &TrustedHeaders<'_>,
) -> Option<Box<[HeaderName]>> {
    let edits = &route.headers.request;
    let trusted = route.upstreams().flat_map(|upstream| trusted.by(upstream));
    let edited = trusted.filter(|name| edits.set.contains_key(*name) || edits.add.contains_key(*name));
    let from_service = route.access.headers_from_service(&document.issuers);
    let mut names: BTreeSet<&str> =
        identity_headers(route).chain(from_service).chain(edited).map(String::as_str).collect();

    if !route.flags.is_empty() {
        names.insert("quorumgate-flags");
    }
    // The upstream gets the token of a session, whose browser has sent only a cookie.
    if route.access.credentials().is_some_and(|access| access.forward_credential && access.login) {
        names.insert("authorization");
    }

    if names.is_empty() && route.forward_auth.is_none() {
        return None;
    }
    Some(names.into_iter().filter_map(|name| name.parse().ok()).collect())
}
