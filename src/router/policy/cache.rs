//! A route's `cache`, compiled.

use std::time::Duration;

use config::cache::Cache;
use config::gateway::GatewayConfiguration;
use config::route::Route;
use http::HeaderName;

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
