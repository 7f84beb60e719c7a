//! TCPRoute and TLSRoute. Each translation is also checked as a node checks it.

use config::listener::ListenerProtocol;

use super::*;

const ALL: &str = "allowedRoutes: {namespaces: {from: All}}";

fn tcp_cluster(base: &str) -> TestCluster {
    let mut cluster = TestCluster::new(base);
    cluster.gateway("infra/web", &format!("{{name: db, port: 5432, protocol: TCP, {ALL}}}"));
    cluster
}

/// `hostname` is empty, or a field of the listener.
fn passthrough(name: &str, hostname: &str) -> String {
    format!("{{name: {name}, port: 443, protocol: TLS, tls: {{mode: Passthrough}}, {ALL}, {hostname}}}")
}

/// With an HTTPS listener for `https_host` on the same port.
fn shared_port(base: &str, https_host: &str, tls_hostname: &str) -> TestCluster {
    let mut cluster = TestCluster::new(base);
    cluster.apply(&tls_secret("infra", "tls", https_host));
    let tls = "tls: {certificateRefs: [{name: tls}]}";
    let https =
        format!("{{name: https, port: 443, protocol: HTTPS, hostname: '{https_host}', {tls}, {ALL}}}");
    cluster.gateway("infra/web", &format!("{https}, {}", passthrough("tls", tls_hostname)));
    cluster
}

impl TestCluster {
    fn connections(&mut self, kind: Kind, id: &str, hostnames: &str) {
        self.route_of_kind(kind, id, hostnames, &format!("{{{TO_CART}}}"));
    }
}

#[test]
fn the_oldest_tcp_route_gets_the_listener_even_if_it_is_invalid() {
    let mut cluster = tcp_cluster("");
    cluster.connections(Kind::TcpRoute, "shop/old", "");
    cluster.connections(Kind::TcpRoute, "blog/new", "");
    let translation = cluster.translate();

    assert_eq!(translation.configuration.listeners[0].protocol, ListenerProtocol::Tcp);
    assert_eq!(connect(&translation, ""), "shop.cart.80");
    assert_eq!(route_condition(&translation, "new", "Accepted"), "True Accepted");
    assert_eq!(route_condition(&translation, "new", "Programmed"), "False Shadowed");

    for rules in ["{backendRefs: [{name: absent, port: 80}]}", "", &rule("/a", "")] {
        cluster.route_of_kind(Kind::TcpRoute, "shop/old", "", rules);
        assert_eq!(connect(&cluster.translate(), ""), "closed", "{rules}");
    }
}

#[test]
fn one_service_port_has_an_upstream_for_each_protocol_whatever_its_app_protocol() {
    let mut cluster = TestCluster::new("");
    cluster.gateway("infra/web", &format!("{OPEN_LISTENER}, {{name: db, port: 5432, protocol: TCP, {ALL}}}"));
    cluster.put(Kind::Service, "shop/db", "ports: [{port: 5432, appProtocol: postgresql}]");
    cluster.route("shop/http", "", &rule("/", ""));
    let backends = "{name: cart, port: 80, weight: 3}, {name: db, port: 5432}, {name: absent, port: 1}";
    cluster.route_of_kind(Kind::TcpRoute, "shop/tcp", "", &format!("{{backendRefs: [{backends}]}}"));
    let translation = cluster.translate();

    assert_eq!(reasons(&translation), ["BackendNotFound"]);
    assert_eq!(translation.configuration.upstreams.len(), 3);
    assert_eq!(translation.endpoint_sets.sets.len(), 2);
    assert_eq!(json!(translation.configuration.tcp_routes[0])["split"]["branches"][0]["status"], 500);
}

#[test]
fn a_policy_applies_to_connections_as_a_whole_or_closes_them() {
    let base = "{routes: [], teams: {shop: {quotas: [open, by-header]}}, quotas: \
                {open: {key: all, concurrent: 90}, by-header: {key: {header: x-a}, limit: 9/s}, \
                 other: {key: all, limit: 9/s}}}";
    let with = |spec: &str| {
        let mut cluster = tcp_cluster(base);
        cluster.put(Kind::RoutePolicy, "shop/db", spec);
        cluster.connections(Kind::TcpRoute, "shop/route, annotations: {quorumgate.dev/policy: db}", "");
        cluster.translate()
    };

    let translation = with("access: public, quotas: [open], ip_restriction: {allow: [10.0.0.0/8]}");
    let route = &translation.configuration.tcp_routes[0];
    assert_eq!(json!(route.quotas), json!(["open"]), "{:?}", translation.events);
    assert!(route.ip_restriction.is_some());

    for spec in [
        "access: {api_keys: true}",
        "access: public, require: {a: 'true'}",
        "access: public, timeout: 1s",
        "access: public, quotas: [by-header]",
        "access: public, quotas: [other]",
    ] {
        let translation = with(spec);
        assert_eq!(connect(&translation, ""), "closed", "{spec}");
        assert!(route_condition(&translation, "route", "Programmed").starts_with("False"), "{spec}");
    }
}

#[test]
fn a_wildcard_gets_no_host_of_another_team_listener_or_invalid_route() {
    let mut cluster =
        TestCluster::new("{routes: [], teams: {shop: {hosts: [shop.a.test]}, blog: {hosts: [blog.a.test]}}}");
    let listeners = [passthrough("all", ""), passthrough("own", "hostname: own.a.test")];
    cluster.gateway("infra/web", &listeners.join(", "));
    let spec = "parentRefs: [{namespace: infra, name: web, sectionName: all}], hostnames: ['*.a.test']";
    cluster.put(Kind::TlsRoute, "blog/wide", &format!("{spec}, rules: [{{{TO_CART}}}]"));
    cluster.route_of_kind(Kind::TlsRoute, "shop/broken", "broken.a.test", "{backendRefs: []}");
    cluster.connections(Kind::TlsRoute, "blog/thief", "shop.a.test");
    let translation = cluster.translate();

    assert_eq!(route_condition(&translation, "thief", "Accepted"), "False HostnameReserved");
    for host in ["shop.a.test", "own.a.test", "broken.a.test"] {
        assert_eq!(connect(&translation, host), "closed", "{host}");
    }
    for host in ["other.a.test", "blog.a.test"] {
        assert_eq!(connect(&translation, host), "blog.cart.80", "{host}");
    }
}

#[test]
fn a_tls_route_cannot_take_a_host_of_an_https_listener() {
    let mut cluster = shared_port("", "shop.a.test", "");
    cluster.route("shop/http", "shop.a.test", &rule("/", ""));
    for (name, hostnames) in
        [("same", "shop.a.test"), ("wide", "'*.a.test'"), ("any", ""), ("own", "id.a.test")]
    {
        cluster.connections(Kind::TlsRoute, &format!("blog/{name}"), hostnames);
    }
    let translation = cluster.translate();

    assert_eq!(outcome(&translation, "shop.a.test/"), "shop.http.0");
    assert_eq!(connect(&translation, "shop.a.test"), "none");
    assert_eq!(connect(&translation, "id.a.test"), "blog.cart.80");
    assert_eq!(route_condition(&translation, "same", "Programmed"), "False ListenerNotProgrammed");
    assert_eq!(route_condition(&translation, "wide", "Accepted"), "False HostnameConflict");
    assert_eq!(route_condition(&translation, "any", "Accepted"), "False UnsupportedValue");
}

#[test]
fn no_http_route_names_a_host_that_is_passed_through() {
    let base = "{routes: [], teams: {shop: {hosts: [id.a.test]}}}";
    let mut cluster = shared_port(base, "*.a.test", "hostname: id.a.test");
    cluster.route("blog/wide", "", &rule("/", ""));
    cluster.route("shop/named", "id.a.test", &rule("/", ""));
    cluster.connections(Kind::TlsRoute, "shop/id", "id.a.test");
    let translation = cluster.translate();

    assert_eq!(connect(&translation, "id.a.test"), "shop.cart.80");
    assert_eq!(outcome(&translation, "id.a.test/"), "404");
    assert_eq!(outcome(&translation, "b.a.test/"), "blog.wide.0");
}

#[test]
fn https_stays_served_beside_a_tls_listener_with_the_same_host() {
    let mut cluster = shared_port("", "a.test", "hostname: a.test");
    cluster.route("shop/http", "a.test", &rule("/", ""));
    cluster.connections(Kind::TlsRoute, "blog/tls", "a.test");
    let translation = cluster.translate();

    assert_eq!(condition(&status(&translation, "web")["listeners"][1], "Accepted"), "False HostnameConflict");
    assert_eq!(outcome(&translation, "a.test/"), "shop.http.0");
    assert_eq!(connect(&translation, "a.test"), "none");
}

#[test]
fn a_route_keeps_its_name_and_so_its_connections_when_it_gets_another_host() {
    let mut cluster = shared_port("", "shop.a.test", "");
    let names = ["b.test", "a.test, b.test"].map(|hostnames| {
        cluster.connections(Kind::TlsRoute, "shop/tls", hostnames);
        cluster.translate().configuration.tcp_routes.remove(0).name
    });
    assert_eq!(names[0], names[1]);
}

#[test]
fn an_external_name_needs_its_grant() {
    for (base, expected) in
        [("", "closed"), ("{routes: [], teams: {shop: {endpoint_hosts: [db.test]}}}", "shop.cart.80")]
    {
        let mut cluster = tcp_cluster(base);
        cluster.put(Kind::Service, "shop/cart", "type: ExternalName, externalName: db.test");
        cluster.connections(Kind::TcpRoute, "shop/db", "");
        assert_eq!(connect(&cluster.translate(), ""), expected);
    }
}

#[test]
fn routes_can_be_checked_without_their_gateway() {
    let mut cluster = TestCluster::new("");
    cluster.objects.remove(&crate::ObjectKey::new(Kind::Gateway, "infra", "web"));
    cluster.route("shop/http", "", &rule("/", ""));
    cluster.connections(Kind::TlsRoute, "shop/tls", "a.test");
    cluster.connections(Kind::TcpRoute, "shop/tcp", "");
    for gateway in crate::assumed_gateways(&cluster.objects, "ours") {
        cluster.objects.insert(gateway);
    }
    let translation = cluster.translate();

    assert!(translation.events.is_empty(), "{:?}", translation.events);
    assert_eq!(translation.configuration.tcp_routes.len(), 2);
}
