//! Canaries, affinity, aliases and `service-upstream`.

use std::assert_matches;

use super::*;
use crate::input::{HostSharing, Settings};
use crate::tests::{tls_secret, translate_with};

fn site() -> TestIngress {
    ingress("shop").prefix("a.test/", "web")
}

fn canary(namespace: &str, service: &str) -> TestIngress {
    ingress(namespace).prefix("a.test/", service).annotate("canary", "true").annotate("canary-weight", "30")
}

/// Such as `web`, or `api=30 web=70`.
fn services(route: &Route) -> String {
    let names = route.upstreams().filter_map(|name| name.as_str().split('.').nth(1));
    let Action::Split(split) = &route.action else { return names.collect() };
    let mut branches: Vec<_> =
        names.zip(&split.branches).map(|(name, it)| format!("{name}={}", it.weight)).collect();
    branches.sort();
    branches.join(" ")
}

#[test]
fn the_header_decides_before_the_cookie_and_the_weight_and_all_keep_the_protections() {
    const SPLIT: &str = "api=30 web=70";
    for ((name, value), header, cookie, expected) in [
        (("canary", "true"), "other", "other", SPLIT),
        (("canary", "true"), "always", "never", "api"),
        (("canary", "true"), "never", "always", "web"),
        (("canary", "true"), "other", "always", "api"),
        (("canary", "true"), "other", "never", "web"),
        (("canary-by-header-value", "v2"), "v2", "never", "api"),
        (("canary-by-header-value", "v2"), "always", "", SPLIT),
        (("canary-by-header-pattern", "^v[23]"), "v3.1", "", "api"),
        (("canary-by-header-pattern", "^v[23]"), "xv3", "", SPLIT),
        (("canary-weight-total", "1000"), "", "", "api=30 web=970"),
        (("canary-weight", "0"), "", "", "web"),
        (("canary-weight", "150"), "", "", "api"),
    ] {
        let canary = canary("shop", "api")
            .annotate("canary-by-header", "X-Canary")
            .annotate("canary-by-cookie", "beta");
        let main =
            site().annotate("allowlist-source-range", "10.0.0.0/8").annotate("force-ssl-redirect", "true");
        let served = serve(&[canary.annotate(name, value), main]);

        served.assert_events(&[]);
        let headers = [("x-canary", header), ("cookie", &format!("beta={cookie}"))];
        let route = served.route_with(true, Scheme::Https, "a.test/", &headers).expect("a route");
        assert_eq!(services(route), expected, "{name}: {headers:?}");
        assert!(route.ip_restriction.is_some());
        let plain = served.route_with(false, Scheme::Http, "a.test/", &headers).expect("a route");
        assert_matches!(plain.action, Action::Redirect(_));
    }
}

#[test]
fn a_foreign_or_invalid_canary_gets_no_requests() {
    for (canary, event) in [
        (canary("blog", "api"), "i0 error NoMainIngress"),
        (canary("shop", "gone"), "i0 error BackendNotFound"),
        (canary("shop", "api").annotate("canary", "yes"), "i0 warning IgnoredAnnotation"),
    ] {
        let served = serve(&[canary, site()]);
        served.assert_events(&[event]);
        assert_eq!(services(served.route("a.test/").expect("a route")), "web");
    }
}

#[test]
fn a_canary_gets_requests_only_if_its_main_ingress_has_its_protections() {
    for (name, value) in [
        ("whitelist-source-range", "10.0.0.0/8"),
        ("denylist-source-range", "10.0.0.0/8"),
        ("auth-url", "http://admin.shop.svc/verify"),
        ("limit-rps", "5"),
        ("configuration-snippet", "location /metrics { deny all; }"),
        ("server-snippet", "location /metrics { deny all; }"),
    ] {
        let canary = canary("shop", "api").annotate(name, value);

        let alone = serve(&[site(), canary.clone()]);
        alone.assert_events(&["i1 error InvalidAnnotation"]);
        assert_eq!(services(alone.route("a.test/").expect("a route")), "web", "{name}");

        let both = serve(&[site().annotate(name, value).annotate("limit-rps", "5"), canary]);
        both.assert_events(&[]);
        assert_eq!(services(both.route("a.test/").expect("a route")), "api=30 web=70", "{name}");
    }

    for name in ["enable-modsecurity", "quorumgate.dev/policy", "auth-tls-secret", "proxy-ssl-verify"] {
        let served = serve(&[site(), canary("shop", "api").annotate(name, "on")]);
        assert!(served.0.events.iter().any(|it| it.is_error && it.message.contains("gets no requests")));
        assert_eq!(services(served.route("a.test/").expect("a route")), "web", "{name}");
    }
}

#[test]
fn a_canary_without_ready_pods_uses_those_of_the_main_service() {
    let slice = |service: &str, address: &str, is_ready: bool| {
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "namespace": "shop",
                "name": service,
                "labels": {"kubernetes.io/service-name": service},
            },
            "ports": [{"name": "http", "port": 80}],
            "endpoints": [{"addresses": [address], "conditions": {"ready": is_ready}}],
        });
        format!("\n---\n{slice}\n")
    };
    let all = [
        site(),
        canary("shop", "api").annotate("canary-weight", "100"),
        ingress("shop").prefix("b.test/", "api"),
    ];

    for (own, as_canary, as_main) in [
        (slice("api", "10.0.0.2", true), "10.0.0.2", "10.0.0.2"),
        (slice("api", "10.0.0.2", false), "10.0.0.1", ""),
        (String::new(), "10.0.0.1", ""),
    ] {
        let served = serve_with("", &(own + &slice("web", "10.0.0.1", true)), &all);
        for (url, expected) in [("a.test/", as_canary), ("b.test/", as_main)] {
            let name = served.route(url).expect("a route").upstreams().next().expect("an upstream");
            let set = &served.0.endpoint_sets.sets[name.as_str()];
            let addresses: String = set.iter().map(|it| it.address.ip().to_string()).collect();
            assert_eq!(addresses, expected, "{url}");
        }
    }
}

#[test]
fn a_canary_shares_the_affinity_cookie_of_its_main_ingress() {
    let main = site()
        .annotate("affinity", "cookie")
        .annotate("session-cookie-name", "sticky")
        .annotate("session-cookie-expires", "60")
        .annotate("session-cookie-samesite", "Lax")
        .annotate("upstream-hash-by", "$remote_addr");
    let served = serve(&[main, canary("shop", "api")]);

    served.assert_events(&[]);
    let yaml = config::export::to_yaml(&served.0.configuration);
    assert_eq!(
        yaml.matches("sticky_cookie: {name: sticky, max_age: 1m, same_site: lax}").count(),
        2,
        "{yaml}"
    );
}

#[test]
fn affinity_on_a_weighted_canary_alone_causes_a_warning() {
    let served = serve(&[site(), canary("shop", "api").annotate("affinity", "cookie")]);
    served.assert_events(&["i1 warning OneSidedAffinity"]);
}

#[test]
fn an_alias_gets_all_paths_of_its_host_but_takes_no_other_host() {
    let all = [
        ingress("blog").prefix("blog.test/", "web"),
        site().tls("a.test").annotate("server-alias", "b.test, own.test blog.test"),
        ingress("shop").prefix("a.test/admin", "admin").annotate("allowlist-source-range", "10.0.0.0/8"),
        ingress("shop").prefix("own.test/", "api"),
    ];
    let served = serve_with("", &tls_secret("shop", "tls", "a.test"), &all);

    served.assert_routes(&[
        ("b.test/", "redirect"),
        ("https://b.test/", "shop.web"),
        ("own.test/", "shop.api"),
        ("blog.test/admin", "blog.web"),
    ]);
    assert!(served.route("https://b.test/admin").is_some_and(|route| route.ip_restriction.is_some()));
    assert_eq!(served.certificate_owner("b.test"), Some("shop"));
}

#[test]
fn service_upstream_uses_the_cluster_ip_unless_that_could_evade_a_grant() {
    let team = "{routes: [], teams: {shop: {endpoint_networks: [10.1.0.0/16]}}}";
    for (fields, expected) in [
        ("clusterIPs: [10.96.0.7], selector: {app: a}", Some("10.96.0.7")),
        ("clusterIPs: [None], selector: {app: a}", None),
        ("clusterIPs: [10.96.0.7]", None),
    ] {
        let service = format!(
            "\n---\n{{apiVersion: v1, kind: Service, metadata: {{namespace: shop, name: mesh}}, \
             spec: {{{fields}, ports: [{{name: http, port: 80}}]}}}}\n"
        );
        let served = serve_with(
            team,
            &service,
            &[ingress("shop").prefix("a.test/", "mesh").annotate("service-upstream", "true")],
        );

        let endpoint = served.0.configuration.upstreams[0].endpoints.first();
        assert_eq!(endpoint.map(|it| it.host.as_str()), expected);
        assert_eq!(served.0.events.is_empty(), expected.is_some());
    }
}

#[test]
fn with_merged_hosts_an_older_alias_yields_to_the_rule_of_another_namespace() {
    let all = [site().annotate("server-alias", "blog.test"), ingress("blog").prefix("blog.test/", "web")];
    let settings = Settings { host_sharing: HostSharing::Merge, ..Settings::default() };
    Served(translate_with(settings, "", &manifests(&all))).assert_routes(&[("blog.test/", "blog.web")]);
}

#[test]
fn with_merged_hosts_a_namespace_is_warned_of_an_alias_that_lacks_its_paths() {
    let all = [site().annotate("server-alias", "b.test"), ingress("blog").prefix("a.test/api", "api")];
    let settings = Settings { host_sharing: HostSharing::Merge, ..Settings::default() };
    let served = Served(translate_with(settings, "", &manifests(&all)));

    served.assert_events(&["i1 warning AliasNotShared"]);
    served.assert_routes(&[("a.test/api", "blog.api"), ("b.test/api", "shop.web")]);
}
