//! The recent traffic of each route, over all nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use api::monitoring::{RouteDetails, RouteList, RouteTraffic, RoutesQuery};
use config::access::CredentialAccess;
use config::gateway::GatewayConfiguration;
use config::ids::RouteName;
use config::route::Route;
use telemetry::top_tenants::Window;

use super::Monitor;

const LISTED_MAX: usize = 1_000;

impl Monitor {
    pub async fn routes(&self, query: &RoutesQuery) -> RouteList {
        let (window, unreachable) = self.cluster_window().await;
        let configuration = self.node.replica.view().configuration.clone().unwrap_or_default();
        let mut routes = list(&configuration, &window, &query.contains);
        let is_more = routes.len() > LISTED_MAX;
        routes.truncate(LISTED_MAX);
        RouteList {
            from_ms: window.from.0,
            at_ms: self.node.world.clock.wall().0,
            count: configuration.route_names().count(),
            routes,
            is_more,
            unreachable,
        }
    }

    /// `None` if the active configuration has no such route.
    pub async fn route(&self, name: &str, hides_secrets: bool) -> Option<RouteDetails> {
        let active = self.node.replica.view().configuration.clone()?;
        let route = active.all_routes().find(|route| route.name.as_str() == name)?;
        let mut shown = excerpt(&active, &route);
        config::generated::redact(&mut shown);
        if hides_secrets {
            config::redaction::redact_secrets(&mut shown);
        }
        let configuration = config::export::to_yaml(&shown);
        let (window, unreachable) = self.cluster_window().await;
        Some(RouteDetails {
            traffic: traffic(&Some(route.name.clone()), Some(&route), &active, &window),
            configuration,
            unreachable,
        })
    }
}

/// One route, with the upstreams and quotas that it uses.
fn excerpt(active: &GatewayConfiguration, route: &Route) -> GatewayConfiguration {
    let upstreams = Vec::from_iter(route.upstreams_with_models(&active.models));
    let charged = route.charges.iter().filter_map(|charge| active.quota(charge.quota.as_str()));
    let quotas: Vec<_> = charged.flat_map(|quota| quota.overflow.iter().chain([&quota.name])).collect();
    let tcp_route = active.tcp_route(route.name.as_str());
    GatewayConfiguration {
        routes: if tcp_route.is_some() { Vec::new() } else { vec![route.clone()] },
        tcp_routes: Vec::from_iter(tcp_route.cloned()),
        upstreams: active.upstreams.iter().filter(|it| upstreams.contains(&&it.name)).cloned().collect(),
        quotas: active.quotas.iter().filter(|it| quotas.contains(&&it.name)).cloned().collect(),
        ..GatewayConfiguration::default()
    }
}

/// Configured routes without traffic are listed, and so are removed routes with traffic. Returns at most one
/// more than [`LISTED_MAX`].
fn list(active: &GatewayConfiguration, window: &Window, filter: &str) -> Vec<RouteTraffic> {
    let configured = Vec::from_iter(active.all_routes());
    let with_traffic = window.routes.keys().chain(window.errors.keys());
    let mut routes: BTreeMap<Option<RouteName>, Option<&Route>> =
        with_traffic.map(|name| (name.clone(), None)).collect();
    routes.extend(configured.iter().map(|route| (Some(route.name.clone()), Some(&**route))));
    let mut routes = Vec::from_iter(routes);
    routes.sort_by_cached_key(|(name, _)| Reverse(window.requests(name)));

    let filter = filter.to_lowercase();
    let rows = routes.into_iter().map(|(name, route)| traffic(&name, route, active, window));
    rows.filter(|row| filter.split_whitespace().all(|word| contains(row, word)))
        .take(LISTED_MAX + 1)
        .collect()
}

/// `word` is in lower case.
fn contains(row: &RouteTraffic, word: &str) -> bool {
    let lists = [&row.tcp_listeners, &row.hosts, &row.methods, &row.protection, &row.upstreams, &row.quotas];
    let mut texts = row.route.iter().chain(&row.path).chain(lists.into_iter().flatten());
    let mut wildcards = row.hosts.iter().filter_map(|host| host.strip_prefix('*'));
    texts.any(|text| text.to_lowercase().contains(word))
        || wildcards.any(|domain| !domain.is_empty() && word.ends_with(domain))
}

/// The settings that restrict who may use a route, under their names in the configuration.
fn protection(route: &Route, active: &GatewayConfiguration) -> Vec<String> {
    let protections = route.protections();
    let access = protections.access;
    let is_public = access.required().is_none() && protections.forward_auth.is_none();

    let mut names = Vec::new();
    if protections.is_blocking {
        names.push("blocked".to_owned());
    } else if is_public {
        names.push("public".to_owned());
    }

    names.extend(access.credentials().into_iter().flat_map(credentials));
    names.extend(enabled([
        ("forward_auth", protections.forward_auth.is_some()),
        ("ip_restriction", protections.ip_restriction.is_some() || active.ip_restriction.is_some()),
        ("sources", !protections.matches.sources.is_empty()),
        ("require", !protections.require.is_empty()),
    ]));
    names
}

fn credentials(access: &CredentialAccess) -> Vec<String> {
    let issuers: Vec<String> = access.issuers.iter().map(ToString::to_string).collect();
    let with_values =
        |name: &str, values: &[String]| (!values.is_empty()).then(|| format!("{name}: {}", values.join(" ")));

    let mut names = Vec::from_iter(with_values("issuers", &issuers));
    names.extend(enabled([
        ("api_keys", access.api_keys),
        ("basic_auth", access.basic_auth.is_some()),
        ("client_certificates", access.client_certificates),
        ("login", access.login),
        ("optional", access.optional),
        ("claims", !access.claims.is_empty()),
    ]));
    names.extend(with_values("scopes", &access.scopes));
    names.extend(with_values("any_scope", &access.any_scope));
    names
}

fn enabled<const N: usize>(settings: [(&'static str, bool); N]) -> impl Iterator<Item = String> {
    settings.into_iter().filter(|(_, is_enabled)| *is_enabled).map(|(name, _)| name.to_owned())
}

fn traffic(
    name: &Option<RouteName>,
    route: Option<&Route>,
    active: &GatewayConfiguration,
    window: &Window,
) -> RouteTraffic {
    let errors = window.errors.get(name).copied().unwrap_or_default();
    let percentile = |quantile| window.routes.get(name).map_or(0, |latency| latency.quantile_us(quantile));
    let cache = name.as_ref().and_then(|name| window.cache.get(name)).copied().unwrap_or_default();
    let (path, tcp_listeners) = match route {
        Some(route) if active.tcp_route(route.name.as_str()).is_some() => {
            (None, route.matches.listeners.iter().map(ToString::to_string).collect())
        }
        route => (route.map(|route| route.matches.path.to_string()), Vec::new()),
    };
    RouteTraffic {
        route: name.as_ref().map(ToString::to_string),
        path,
        tcp_listeners,
        hosts: route.map_or_default(|route| route.matches.hosts.clone()),
        methods: route.map_or_default(|route| route.matches.methods.clone()),
        protection: route.map_or_default(|route| protection(route, active)),
        upstreams: route.into_iter().flat_map(Route::upstreams).map(ToString::to_string).collect(),
        quotas: route
            .into_iter()
            .flat_map(|route| &route.charges)
            .map(|charge| charge.quota.to_string())
            .collect(),
        requests: window.requests(name),
        rate_limited: errors.rate_limited,
        rejected: errors.rejected,
        failed: errors.failed,
        cache_hits: cache.hits,
        cache_misses: cache.misses,
        p50_us: percentile(0.5),
        p90_us: percentile(0.9),
        p99_us: percentile(0.99),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use telemetry::top_tenants::RollingWindows;
    use world::UnixMs;

    use super::*;

    #[test]
    fn an_excerpt_has_only_what_the_route_uses() {
        let yaml = "
upstreams: {shop: {endpoints: ['http://127.0.0.1:1']}, other: {endpoints: ['http://127.0.0.1:2']}}
quotas:
  monthly: {key: tenant, limit: 10, period: month, overflow: credit}
  credit: {key: tenant, limit: 0, period: never}
  other: {key: address, limit: 5/s}
routes:
  - {name: orders, match: {path: /orders}, upstream: shop, access: {api_keys: true}, quotas: [monthly]}
  - {name: other, match: {path: /other}, upstream: other, access: public, quotas: [other]}";
        let active = config::gateway::parse(yaml).expect("a valid configuration").value;

        let yaml = config::export::to_yaml(&excerpt(&active, &active.routes[0]));

        assert!(yaml.contains("/orders") && !yaml.contains("other"), "{yaml}");
        assert!(config::gateway::parse(&yaml).is_ok(), "{yaml}");
    }

    #[test]
    fn a_filter_finds_routes_by_host_method_and_protection() {
        let yaml = "
upstreams: {shop: {endpoints: ['http://127.0.0.1:1']}}
routes:
  - {name: a, match: {path: /, hosts: a.example}, upstream: shop, access: {api_keys: true, scopes: [read]}}
  - {name: b, match: {path: /, hosts: '*.b.example', methods: POST}, upstream: shop, access: public}
  - {name: c, match: {path: /, hosts: c.example}, upstream: shop, access: {api_keys: true, optional: true}}
  - {name: d, match: {path: /, hosts: d.example}, respond: {status: 403}, access: public}";
        let configuration = config::gateway::parse(yaml).expect("a valid configuration").value;
        let found = |filter| -> Vec<String> {
            let routes = list(&configuration, &Window::default(), filter);
            routes.iter().map(|it| it.protection.join(", ")).collect()
        };

        assert_eq!(found(""), ["api_keys, scopes: read", "public", "public, api_keys, optional", "blocked"]);
        assert_eq!(found("A.Example"), ["api_keys, scopes: read"]);
        assert_eq!(found("www.b.example post"), ["public"]);
        assert_eq!(found("public api_keys"), ["public, api_keys, optional"]);
    }

    #[test]
    fn routes_are_listed_busiest_first_with_and_without_traffic() {
        let yaml = "
upstreams: {shop: {endpoints: ['http://127.0.0.1:1']}}
routes:
  - {name: idle, match: {path: /idle}, upstream: shop, access: public}
  - {name: orders, match: {path: /orders}, upstream: shop, access: public}";
        let configuration = config::gateway::parse(yaml).expect("a valid configuration").value;
        let orders = RouteName::parse("orders").expect("a name");
        let now = UnixMs(1_000_000);
        let latency = Some(Duration::from_micros(50));
        let mut windows = RollingWindows::default();
        for (status, latency) in [(200, latency), (404, latency), (502, latency), (429, None), (429, None)] {
            windows.record(now, Some(&orders), None, status, latency);
        }
        windows.record(now, None, None, 404, None);

        let routes = list(&configuration, &windows.read(now).0, "");

        let counts: Vec<_> = routes
            .iter()
            .map(|it| (it.path.as_deref(), [it.requests, it.rate_limited, it.rejected, it.failed]))
            .collect();
        assert_eq!(counts, [(Some("/orders"), [5, 2, 1, 1]), (None, [1, 0, 1, 0]), (Some("/idle"), [0; 4])]);
        assert_eq!(routes[0].p99_us, 50);
    }
}
