//! Routes on listeners of the configuration, and the route keys that the Gateway API needs.

use quorumgate_config::export::to_yaml;
use quorumgate_config::gateway::{GatewayConfiguration, parse};

const LISTENERS: &str = "listeners: {web: {port: 10000, hosts: {'*': {}}}}\n";

/// Routes named `r0`, `r1` and so on, and the upstreams `u0` to `u16`.
fn text(routes: &[&str]) -> String {
    let upstreams = Vec::from_iter((0..17).map(|it| format!("u{it}: {{endpoints: 'http://u'}}")));
    let mut text = format!("upstreams: {{{}}}\nroutes:\n", upstreams.join(", "));
    for (index, route) in routes.iter().enumerate() {
        text += &format!("- {{name: r{index}, access: {{api_keys: true}}, {route}}}\n");
    }
    text
}

#[test]
fn ordered_routes_never_conflict() {
    let same = "match: {path: /a, listeners: web}, upstream: u0";
    let parsed = parse(&(text(&[same, same, "match: {path: /}, upstream: u0"]) + LISTENERS)).expect("valid");
    assert!(parsed.warnings.iter().all(|it| !it.path.starts_with("routes")), "{:?}", parsed.warnings);
    assert!(parse(&text(&[same, same])).is_err());
}

#[test]
fn some_keys_depend_on_the_kind_of_listener() {
    for (route, needs_order) in [
        ("match: {path: /, listeners: web}, redirect: {status: 307}", true),
        ("match: {path: /, listeners: web, hosts: '*.a', single_label_wildcards: true}, upstream: u0", true),
        (
            "match: {path: /, listeners: web}, upstream: u0, headers: {request: {set: {Authorization: a}}}",
            true,
        ),
        ("match: {path: /, listeners: web}, upstream: u0, mirror: {upstream: u0, percentage: 1%}", true),
        ("match: {path: /, listeners: web}, upstream: u0, priority: 1", false),
        ("match: {path: /, listeners: web, claims: {a: b}}, upstream: u0", false),
        ("match: {path: /, listeners: [web, http]}, upstream: u0", false),
    ] {
        assert_eq!(parse(&(text(&[route]) + LISTENERS)).is_ok(), needs_order, "{route}");
        assert_eq!(parse(&text(&[route])).is_ok(), !needs_order, "{route}");
    }
}

#[test]
fn wider_values_survive_storage_and_export() {
    let split = |count: usize, last: &str| {
        let others = Vec::from_iter((1..count).map(|it| format!("{{upstream: u{it}, weight: 1000}}")));
        format!("match: {{path: /}}, split: {{by: request, branches: [{}, {{{last}}}]}}", others.join(", "))
    };

    for route in [
        split(8, "upstream: u0, weight: 1"),
        split(16, "upstream: u0, weight: 1"),
        split(2, "upstream: u0, weight: 1000000"),
        split(2, "status: 500, weight: 1"),
        "match: {path: /}, upstream: u0, total_timeout: 1s".to_owned(),
        format!("match: {{path: /, headers: {{a: {}}}}}, upstream: u0", "x".repeat(4_096)),
    ] {
        let value = parse(&text(&[&route])).expect(&route).value;
        assert_eq!(
            GatewayConfiguration::from_canonical_json(&value.to_canonical_json()).expect(&route),
            value
        );
        assert_eq!(parse(&to_yaml(&value)).expect(&route).value, value);
    }

    for (count, last) in [
        (17, "upstream: u0, weight: 1"),
        (2, "status: 200, weight: 1"),
        (2, "status: 500, upstream: u0, weight: 1"),
    ] {
        assert!(parse(&text(&[&split(count, last)])).is_err(), "{last}");
    }
}
