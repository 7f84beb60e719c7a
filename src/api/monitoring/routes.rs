//! The routes of the active configuration, with their recent traffic.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::operators::Role;
use crate::{EmptyBody, NoQuery, Operation};

pub const ROUTES: Operation<RoutesQuery, EmptyBody, RouteList> = Operation::get(
    "listRoutes",
    "/v1/routes",
    "List routes with their traffic, errors and latency of the last 5 to 10 minutes, over all nodes.",
    Role::Viewer,
);

pub const GET_ROUTE: Operation<NoQuery, EmptyBody, RouteDetails> = Operation::get(
    "getRoute",
    "/v1/routes/{name}",
    "Get the configuration and the recent traffic of one route.",
    Role::Viewer,
);

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RoutesQuery {
    /// Words that must all occur in a route's name, hosts, methods, path, protection, upstreams or quotas, in
    /// either case. A host name also finds the wildcards that match it.
    pub contains: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RouteDetails {
    /// Of the last 5 to 10 minutes, over all nodes.
    pub traffic: RouteTraffic,
    /// The route with its upstreams and quotas, as YAML without default values.
    pub configuration: String,
    /// Nodes that did not respond.
    pub unreachable: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RouteList {
    /// Start of the window, in Unix milliseconds; 0 if there was no traffic.
    pub from_ms: u64,
    /// The current time, in Unix milliseconds.
    pub at_ms: u64,
    /// The number of routes in the active configuration.
    pub count: usize,
    /// Busiest first, then by name; at most 1000.
    pub routes: Vec<RouteTraffic>,
    /// Whether more routes match.
    pub is_more: bool,
    /// Nodes that did not respond.
    pub unreachable: Vec<String>,
}

/// The traffic of one route. Percentiles are of the time to the response head, without requests that the
/// gateway rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RouteTraffic {
    /// Null for requests without a route, and for routes beyond the first 500 with traffic.
    pub route: Option<String>,
    /// The path that the route matches. Null for a TCP route, or if it is not in the active configuration.
    pub path: Option<String>,
    /// The listeners of a TCP route, which counts each new connection as a request. Empty for other routes.
    pub tcp_listeners: Vec<String>,
    /// The hosts that the route matches. Empty for all hosts.
    pub hosts: Vec<String>,
    /// The methods that the route matches. Empty for all methods.
    pub methods: Vec<String>,
    /// The settings that restrict who may use the route, such as `api_keys`, `issuers: main` or
    /// `forward_auth`. It starts with `public` if the route needs neither a credential nor the consent of
    /// `forward_auth`, and with `blocked` if it responds to every request with an error.
    pub protection: Vec<String>,
    /// The names of the route's upstreams.
    pub upstreams: Vec<String>,
    /// The names of the quotas that the route charges.
    pub quotas: Vec<String>,
    /// All requests in the window, including rejected ones.
    pub requests: u64,
    /// 429 responses.
    pub rate_limited: u64,
    /// Other 4xx responses.
    pub rejected: u64,
    /// 5xx responses.
    pub failed: u64,
    /// Requests that the route's `cache` has served.
    pub cache_hits: u64,
    /// Requests that were looked up in the cache, and went to the upstream.
    pub cache_misses: u64,
    /// The median of the time to the response head, in microseconds.
    pub p50_us: u64,
    /// The 90th percentile of the time to the response head, in microseconds.
    pub p90_us: u64,
    /// The 99th percentile of the time to the response head, in microseconds.
    pub p99_us: u64,
}
