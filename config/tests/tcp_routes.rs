//! TCP routes, their listeners and their upstreams.

use std::time::Duration;

use quorumgate_config::diagnostic::Severity;
use quorumgate_config::export::to_yaml;
use quorumgate_config::gateway::{GatewayConfiguration, parse};

const DEFINITIONS: &str = "
listeners:
  postgres: {port: 5432, protocol: tcp}
  web: {port: 8080}
  mutual:
    port: 8443
    tls: true
    hosts: {'*': {certificates: [any]}}
upstreams:
  db: {endpoints: '10.0.0.5:5432', protocol: tcp}
  keycloak: {endpoints: '10.0.0.6:8443', protocol: tcp, proxy_protocol: true}
  shop: {endpoints: 'http://shop'}
quotas:
  open: {key: all, concurrent: 90, on_quorum_loss: local-share}
  dials: {key: [address, route], limit: 30/min}
  tenants: {key: tenant, limit: 1/s}
  tokens: {key: all, limit: 1/s, unit: tokens}
";

/// TCP routes named `t0`, `t1` and so on, and protected HTTP routes named `r0`, `r1` and so on.
fn text(tcp_routes: &[&str], routes: &[&str]) -> String {
    let tcp =
        tcp_routes.iter().enumerate().map(|(i, keys)| format!("{{name: t{i}, access: public, {keys}}}"));
    let http = routes
        .iter()
        .enumerate()
        .map(|(i, keys)| format!("{{name: r{i}, access: {{api_keys: true}}, {keys}}}"));
    let tcp = Vec::from_iter(tcp).join(", ");
    let http = Vec::from_iter(http).join(", ");
    format!("{DEFINITIONS}tcp_routes: [{tcp}]\nroutes: [{http}]\n")
}

#[track_caller]
fn assert_error(text: &str, expected: &str) {
    let errors = format!("{:?}", parse(text).map(|_| ()).expect_err(text));
    assert!(errors.contains(expected), "{expected:?} is not in {errors}");
}

fn warnings(text: &str) -> String {
    format!("{:?}", parse(text).unwrap_or_else(|errors| panic!("{errors:?}")).warnings)
}

fn passthrough(hosts: &str) -> String {
    format!("match: {{listeners: https, hosts: [{hosts}]}}, upstream: keycloak")
}

#[test]
fn tcp_routes_are_stored_and_exported() {
    let db = "match: {listeners: postgres}, upstream: db, quotas: [open, dials], ip_restriction: {allow: 10.0.0.0/8}";
    let split = "match: {listeners: [https, mutual], hosts: [ID.example, '*.id.example']}, split: {by: address, \
        branches: [{upstream: db, weight: 1}, {upstream: keycloak, weight: 2}, {status: 500, weight: 1}]}";
    let configuration = parse(&text(&[db, split], &[])).expect("valid").value;

    assert_eq!(configuration.tcp_routes[1].matches.hosts, ["id.example", "*.id.example"]);
    assert_eq!(
        GatewayConfiguration::from_canonical_json(&configuration.to_canonical_json()).as_ref(),
        Ok(&configuration)
    );
    assert_eq!(parse(&to_yaml(&configuration)).expect("valid").value, configuration);
}

#[test]
fn the_idle_timeout_defaults_to_an_hour_and_survives_an_export() {
    for (keys, seconds) in [("", 3_600), (", tunnel_idle_timeout: 5m", 300), (", tunnel_idle_timeout: 2s", 2)]
    {
        let endpoints = "['db:1', '[::1]:2', _pg._tcp.db.example]";
        let text =
            format!("{{upstreams: {{db: {{endpoints: {endpoints}, protocol: tcp{keys}}}}}, tcp_routes: []}}");
        let configuration = parse(&text).expect("valid").value;

        assert_eq!(configuration.upstreams[0].tunnel_idle_timeout, Duration::from_secs(seconds));
        assert_eq!(parse(&to_yaml(&configuration)).expect("valid").value, configuration);
    }
}

#[test]
fn keys_that_would_have_no_effect_are_errors() {
    let upstream = |keys: &str| format!("{{upstreams: {{u: {{{keys}}}}}, routes: []}}");
    for (keys, expected) in [
        ("tls: {}", "`tls` with `protocol: tcp`"),
        ("response_timeout: 10s", "`response_timeout` with `protocol: tcp`"),
        ("connections_max: 90", "`concurrent` quota"),
        ("balance: {hash: client}", "`hash: address`"),
        ("health_check: {path: /up}", "an HTTP check"),
        ("long_lived_max: 0", "at least 1"),
    ] {
        assert_error(&upstream(&format!("endpoints: 'db:1', protocol: tcp, {keys}")), expected);
    }
    assert_error(&upstream("endpoints: 'https://db', protocol: tcp"), "without a scheme");
    assert_error(&upstream("endpoints: 'tcp://db:1'"), "write host:port");
    assert_error(&upstream("endpoints: 'db:1', proxy_protocol: true"), "`proxy_protocol` with HTTP");
    assert_error(
        "{listeners: {l: {port: 1, protocol: tcp, tls: true}}, routes: []}",
        "`tls` with `protocol: tcp`",
    );
}

#[test]
fn a_tcp_route_uses_only_what_works_without_http() {
    let on_postgres = |keys: &str| text(&[&format!("match: {{listeners: postgres}}, {keys}")], &[]);
    let branches = "branches: [{upstream: db, weight: 1}, {upstream: keycloak, weight: 1}]";
    for (keys, expected) in [
        ("upstream: shop", "the HTTP upstream"),
        ("upstream: dbb", "the name of an upstream"),
        ("upstream: db, timeout: 1s", "timeout"),
        ("upstream: db, quotas: [tenants]", "keyed by `address`, `route` or `all`"),
        ("upstream: db, quotas: [tokens]", "counts requests"),
        ("upstream: db, quotas: [open, open]", "a duplicate"),
        (&format!("split: {{by: tenant, {branches}}}"), "`address` or `request`"),
        (&format!("split: {{by: request, override: {{header: x}}, {branches}}}"), "no `override`"),
    ] {
        assert_error(&on_postgres(keys), expected);
    }
    assert_error(
        &on_postgres("upstream: db").replace("access: public", "access: {api_keys: true}"),
        "public",
    );
    assert_error(&text(&[&passthrough("10.0.0.1")], &[]), "no server name");
}

#[test]
fn an_http_route_uses_no_tcp_listener_upstream_or_name() {
    for (route, expected) in [
        ("match: {path: /, listeners: postgres}, upstream: shop", "a listener that serves HTTP"),
        ("match: {path: /}, upstream: db", "an HTTP upstream"),
        ("match: {path: /}, upstream: shop, mirror: {upstream: db, percentage: 1%}", "an HTTP upstream"),
        ("match: {path: /}, upstream: shop, forward_auth: {upstream: db, path: /}", "an HTTP upstream"),
    ] {
        assert_error(&text(&[], &[route]), expected);
    }
    let both = text(&[&passthrough("id.example")], &["match: {path: /}, upstream: shop"]);
    assert_error(&both.replace("name: t0", "name: r0"), "routes[0] has this one");
}

#[test]
fn a_connection_has_at_most_one_route() {
    let all = "match: {listeners: postgres}, upstream: db";
    let named = "match: {listeners: postgres, hosts: a.example}, upstream: db";
    for routes in [[all, all], [all, named], [named, all]] {
        assert_error(&text(&routes, &[]), "either one route without `hosts`");
    }
    assert_error(&text(&[named, named], &[]), "matches the same connections");
    assert!(parse(&text(&[named, &named.replace("a.example", "'*.example'")], &[])).is_ok());

    assert_error(&text(&["match: {listeners: https}, upstream: db"], &[]), "list the `hosts`");
    for plaintext in ["http", "web"] {
        assert_error(&text(&[&named.replace("postgres", plaintext)], &[]), "plaintext HTTP");
    }
}

#[test]
fn a_passthrough_takes_no_host_that_an_http_route_names() {
    for (passed, matches, is_valid) in [
        ("id.example", "hosts: ID.example.", false),
        ("'*.example'", "hosts: a.b.example", false),
        ("'*.example'", "hosts: '*.example'", false),
        ("'*.example'", "hosts: '*.b.example', listeners: https", false),
        ("'*.example'", "hosts: example", true),
        ("id.example", "hosts: '*.example'", true),
        ("id.example", "hosts: id.example, listeners: http", true),
        ("id.example", "hosts: id.example, listeners: mutual", true),
        ("id.example", "hosts: id.example, scheme: http", true),
    ] {
        let text =
            text(&[&passthrough(passed)], &[&format!("match: {{path: /, {matches}}}, upstream: shop")]);
        if is_valid {
            assert!(!warnings(&text).contains("skip the checks"), "{text}");
        } else {
            assert_error(&text, "the HTTP route `r0`");
        }
    }
}

#[test]
fn a_node_repeats_the_check_of_passthrough_hosts() {
    let route = "match: {path: /, hosts: shop.example}, upstream: shop";
    let json =
        parse(&text(&[&passthrough("id.example")], &[route])).expect("valid").value.to_canonical_json();
    assert!(GatewayConfiguration::from_canonical_json(&json.replace("id.example", "shop.example")).is_err());
}

#[test]
fn a_wildcard_that_takes_hosts_from_a_protected_route_gets_a_warning() {
    for matches in ["path: /", "path: /, hosts: '*.example'"] {
        let route = format!("match: {{{matches}}}, upstream: shop");
        assert!(warnings(&text(&[&passthrough("'*.id.example'")], &[&route])).contains("skip the checks"));
    }
}

#[test]
fn a_wildcard_is_unsafe_only_if_it_leads_to_the_endpoint_of_the_protected_route() {
    let elsewhere = text(&[&passthrough("'*.id.example'")], &["match: {path: /}, upstream: shop"]);
    let same = elsewhere.replace("http://shop", "https://10.0.0.6:8443");
    let named = same.replace("*.id.example", "a.id.example");

    for (text, expected) in [(elsewhere, false), (same, true), (named, false)] {
        let findings = parse(&text).expect(&text).warnings;
        assert_eq!(findings.iter().any(|it| it.severity == Severity::Unsafe), expected, "{text}");
    }
}

#[test]
fn a_limit_that_closes_connections_without_a_leader_gets_a_warning() {
    let shared = text(&["match: {listeners: postgres}, upstream: db, quotas: [open, dials]"], &[]);
    let exact = shared.replace(", on_quorum_loss: local-share", "");

    assert!(warnings(&exact).contains("closes the TCP connections"));
    assert!(!warnings(&shared).contains("closes the TCP connections"));
    assert!(
        !warnings(&format!("{exact}quorum_loss: {{serve_for: 1h}}")).contains("closes the TCP connections")
    );
}

#[test]
fn a_route_that_forwards_to_its_own_port_gets_a_warning() {
    let remote = text(&["match: {listeners: postgres}, upstream: db"], &[]);
    for (endpoint, expected) in [
        ("127.0.0.1:5432", true),
        ("localhost:5432", true),
        ("127.0.0.1:5433", false),
        ("10.0.0.5:5432", false),
    ] {
        let found = warnings(&remote.replace("10.0.0.5:5432", endpoint));
        assert_eq!(found.contains("forwards to that port"), expected, "{endpoint}");
    }
}
