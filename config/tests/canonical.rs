//! The canonical JSON of a gateway configuration, which clusters store and replicate, never changes.

use std::time::Duration;

use quorumgate_config::gateway::{self, GatewayConfiguration};

const EVERY_KEY: &str = include_str!("canonical/every_key.yaml");
/// The stored bytes, with line breaks added for readability.
const STORED: &str = include_str!("canonical/every_key.json");

#[test]
fn the_canonical_json_is_stable() {
    // given a configuration that uses every key
    let read = gateway::parse(EVERY_KEY).expect("valid").value;
    // when it is serialized, then the bytes are unchanged and parse back
    let stored: String = STORED.lines().collect();
    let json = read.to_canonical_json();
    assert_eq!(json, stored);
    assert_eq!(GatewayConfiguration::from_canonical_json(&stored), Ok(read));
}

#[test]
fn omitted_keys_get_their_defaults() {
    let text = "upstreams: {u: {endpoints: \"http://a\"}}\n\
        routes: [{name: r, match: {path: /}, upstream: u, access: public}]\n";
    let read = gateway::parse(text).expect("valid").value;
    let json = read.to_canonical_json();
    assert!(!json.contains("connection_age_max"), "{json}");
    assert_eq!(read.upstreams[0].connection_age_max.as_secs(), 300);
    assert_eq!(GatewayConfiguration::from_canonical_json(&json), Ok(read));
}

const SMALL: &str = r#"
upstreams:
  a: {endpoints: ["http://a"]}
  b: {endpoints: ["http://b"]}
flags: {one: {}}
quotas: {q: {key: tenant, limit: 9/s}}
routes:
  - name: r
    match: {path: /}
    upstream: a
    access: public
    upgrades: [websocket]
    mirror: {upstream: b, percentage: 1%}
    flags: [one]
"#;

/// The errors that a node finds in a configuration from another node, after `change`.
fn found(change: impl Fn(&mut GatewayConfiguration)) -> Vec<String> {
    let mut configuration = gateway::parse(SMALL).expect("valid").value;
    change(&mut configuration);
    let read = GatewayConfiguration::from_canonical_json(&configuration.to_canonical_json());
    let diagnostics = read.err().unwrap_or_default();
    diagnostics.into_iter().map(|it| format!("{}: {}, {}", it.path, it.found, it.expected)).collect()
}

#[test]
fn replicated_values_are_bounds_checked() {
    assert_eq!(found(|_| {}), [""; 0]);

    // when a configuration arrives that the YAML reader would have rejected
    let mut diagnostics = found(|configuration| {
        configuration.quotas[0].wait = Some(Duration::from_secs(11));
        configuration.quotas[0].limit =
            quorumgate_config::quota::Limit { tokens: 9, per_ns: 1_000_000_000, burst: 0 }.into();
        let upstream = &mut configuration.upstreams[0];
        upstream.endpoints.clear();
        upstream.connect_timeout = Duration::ZERO;
        upstream.connection_age_max = Duration::from_millis(999);
        upstream.connections_max = u32::MAX;
        upstream.streams_max = u32::MAX;
        let route = &mut configuration.routes[0];
        route.timeout = Some(Duration::from_secs(1 << 40));
        route.upgrades = vec!["h2c".into(), "WebSocket".into()];
        route.flags = vec![route.flags[0].clone(); 2];
        let mirror = route.mirror.as_mut().expect("it has one");
        mirror.body_bytes_max = u64::MAX;
        mirror.timeout = Duration::ZERO;
    });

    // then every violation is reported
    diagnostics.sort();
    let paths: Vec<&str> = diagnostics.iter().filter_map(|it| it.split(": ").next()).collect();
    let wanted = [
        "quotas.q.limit",
        "quotas.q.wait",
        "routes[0].flags[1]",
        "routes[0].mirror.body_bytes_max",
        "routes[0].mirror.timeout",
        "routes[0].timeout",
        "routes[0].upgrades[0]",
        "routes[0].upgrades[1]",
        "upstreams.a.connect_timeout",
        "upstreams.a.connection_age_max",
        "upstreams.a.connections_max",
        "upstreams.a.endpoints",
        "upstreams.a.streams_max",
    ];
    assert_eq!(paths, wanted, "{diagnostics:#?}");
}

#[test]
fn replicated_sections_must_be_sorted_by_name() {
    let diagnostics = found(|configuration| configuration.upstreams.reverse());
    assert_eq!(diagnostics, ["upstreams: unsorted or duplicate names, unique names in ascending order"]);
}
