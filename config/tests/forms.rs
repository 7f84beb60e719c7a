//! Different ways to write one configuration give the same result: spellings of values, merge keys and
//! overlays.

use std::path::Path;

use quorumgate_config::diagnostic::render;
use quorumgate_config::diff::differences;
use quorumgate_config::gateway::{self, GatewayConfiguration};
use quorumgate_config::node;
use quorumgate_config::yaml::overlay;

const BASE: &str = r#"upstreams:
  shop: {endpoints: ["http://a:1", "http://b:1"], connect_timeout: 90s, protocol: http2}
quotas:
  fair: {key: address, limit: 600/min}
routes:
  - name: cart
    match: {path: /cart, methods: [POST], sources: [192.0.2.7/32], headers: {x-api: "1.10", x-beta: "true"}}
    upstream: shop
    access: public
    priority: 5
    strip_prefix: true
    quotas: [fair]
  - {name: debug, match: {path: /debug}, upstream: shop, access: public}
"#;

fn parse(text: &str) -> GatewayConfiguration {
    gateway::parse(text).unwrap_or_else(|errors| panic!("{}", render("base", text, &errors))).value
}

fn with_overlays(base: &str, overlays: &[&str]) -> String {
    let mut source = base.to_owned();
    for (number, text) in (1..).zip(overlays) {
        overlay::append(&mut source, &format!("overlay-{number}.yaml"), text);
    }
    source
}

#[test]
fn other_spellings_mean_the_same() {
    for (from, to) in [
        ("90s", "1m30s"),
        ("http2", "HTTP2"),
        ("http://a:1", "a:1"),
        ("http://a:1", "HTTP://a:1"),
        ("path: /cart", "path: /cart/"),
        ("key: address", "key: Address"),
        ("600/min", "600r/m"),
        ("[POST]", "post"),
        ("192.0.2.7/32", "192.0.2.7"),
        ("x-api", "X-API"),
        ("\"1.10\"", "1.10"),
        ("\"true\"", "true"),
        ("access: public", "access: Public"),
        ("priority: 5", "priority: \"5\""),
        ("strip_prefix: true", "strip_prefix: on"),
        ("[fair]", "fair"),
        ("[fair]", "[{quota: fair, cost: 1.0}]"),
        ("key: address", "key: address, mode: enforce"),
        ("key: address", "key: address, unit: requests"),
        ("upstreams:", "models: {}\nupstreams:"),
        ("upstreams:", "$schema: gateway.schema.json\nupstreams:"),
        ("priority: 5", "<<: {priority: 5}"),
    ] {
        let text = BASE.replace(from, to);

        assert_eq!(parse(&text), parse(BASE), "{to}");
    }
}

#[test]
fn other_spellings_of_nested_values_are_valid() {
    let text = r#"upstreams: {shop: {endpoints: [{url: "http://a:1"}], eject_share: 10%}}
issuers: {main: {issuer: "https://id.example", audiences: [api]}}
routes:
  - name: chat
    match: {path: {prefix: /chat}, methods: [GET]}
    upstream: shop
    access: {issuers: [main], credential_from: [{websocket_protocol: bearer}]}
    cors: {origins: ["https://shop.example"]}
"#;
    for (from, to) in [
        ("http://a:1", "a:1"),
        ("10%", "10 %"),
        ("/chat", "/chat/"),
        ("GET", "ANY"),
        ("bearer", "Bearer"),
        ("https://shop", "HTTPS://shop"),
    ] {
        parse(&text.replace(from, to));
    }
}

#[test]
fn a_number_that_stands_for_a_string_keeps_its_digits() {
    let before = BASE.replace("\"1.10\"", "1.1");
    let after = BASE.replace("\"1.10\"", "1.10");
    assert_ne!(parse(&before), parse(&after));
    assert_eq!(differences(&before, &after).expect("valid").len(), 1);
}

#[test]
fn any_as_a_method_means_all_methods() {
    assert_eq!(parse(&BASE.replace("[POST]", "[ANY]")), parse(&BASE.replace("methods: [POST], ", "")));
}

#[test]
fn own_keys_override_merged_ones_and_earlier_maps_override_later_ones() {
    let merged = r#"x-open: &open {upstream: shop, access: public, timeout: 1s, priority: 1}
x-slow: &slow {<<: *open, timeout: 9s}
upstreams: {shop: {endpoints: "http://a:1"}}
routes:
  - {name: a, priority: 2, <<: [*slow, *open], match: {path: /a}}
"#;
    let written_out = r#"upstreams: {shop: {endpoints: "http://a:1"}}
routes: [{name: a, match: {path: /a}, upstream: shop, access: public, timeout: 9s, priority: 2}]
"#;
    assert_eq!(parse(merged), parse(written_out));
}

#[test]
fn overlays_merge_maps_and_routes_and_replace_everything_else() {
    let production = r#"---
upstreams: {shop: {endpoints: ["http://c:1"], protocol: null}}
quotas:
  # fair: {limit: 1/s}
routes:
  - {name: cart, priority: 6}
  - {name: debug, $remove: true}
  - {name: ping, match: {path: /ping}, respond: {status: 200}, access: public}
"#;
    let source =
        with_overlays(BASE, &[production, "# empty\n", r#"{"routes": [{"name": "cart", "priority": 7}]}"#]);
    let expected = BASE
        .replace(r#""http://a:1", "http://b:1""#, r#""http://c:1""#)
        .replace(", protocol: http2", "")
        .replace("priority: 5", "priority: 7")
        .replace(
            "debug, match: {path: /debug}, upstream: shop",
            "ping, match: {path: /ping}, respond: {status: 200}",
        );
    assert_eq!(parse(&source), parse(&expected));
}

#[test]
fn an_error_points_into_the_overlay_that_has_it() {
    for (text, expected) in [
        ("# Production\nquotas: {fair: {limit: 9}}\n", "overlay-2.yaml:2:24: error: quotas.fair.limit"),
        (
            "routes: [{name: debgu, $remove: true}]\n",
            "overlay-2.yaml:1:10: error: routes: found `$remove` for \"debgu\"",
        ),
        ("quotas: {fair: {limit: 1/s, limit: 2/s}}\n", "found a duplicate \"limit\""),
    ] {
        let source = with_overlays(BASE, &["routes: []", text]);
        let report = render("base", &source, &gateway::parse(&source).expect_err("invalid"));
        assert!(report.contains(expected), "no {expected} in {report}");
    }
}

#[test]
fn nodes_can_share_a_base_file_with_one_list_of_peers() {
    let base = r#"data: data
cluster: {plaintext: true, peers: {a: "127.0.0.1:1", b: "127.0.0.1:2"}}
http: {listen: "127.0.0.1:3"}
limits: {body_bytes_max: 2MB, drain_delay: 0}
"#;
    let source = with_overlays(base, &["name: b\ncluster: {listen: \"127.0.0.1:2\"}\n"]);
    let file = node::parse(&source, Path::new("/etc")).expect("valid").value;
    assert_eq!(file.cluster.peers.keys().map(|name| name.as_str()).collect::<Vec<_>>(), ["a"]);
    assert_eq!(file.limits.body_bytes_max, 2_000_000);
    assert!(file.limits.drain_delay.is_some_and(|delay| delay.is_zero()));
}
