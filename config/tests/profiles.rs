//! The effective values of the transparent profile, and what overrides them.

use quorumgate_config::export::to_yaml;
use quorumgate_config::gateway::{GatewayConfiguration, parse};
use quorumgate_config::profile::Profile;
use quorumgate_config::route::{Accept, Route};

const TRANSPARENT: &str = "profile: transparent";
const SPELLED_OUT: &str = "preserve_host: false, connect_timeout: 1s, response_timeout: 10s, \
    body_idle_timeout: 30s, tunnel_idle_timeout: 5m, connections_max: 256";

/// Also asserts that the configuration survives replication and export.
fn valid(defaults: &str, route: &str, upstream: &str) -> GatewayConfiguration {
    let text = format!(
        "upstreams: {{a: {{endpoints: 'https://a', {upstream}}}}}\n\
         route_defaults: {{keep_request_id: true, {defaults}}}\n\
         routes: [{{name: r, access: public, match: {{path: /}}, upstream: a, {route}}}]"
    );
    let configuration = parse(&text).expect(&text).value;
    let stored = GatewayConfiguration::from_canonical_json(&configuration.to_canonical_json());
    assert_eq!(stored.as_ref(), Ok(&configuration));
    let yaml = to_yaml(&configuration);
    assert_eq!(parse(&yaml).expect(&yaml).value, configuration, "{yaml}");
    configuration
}

fn route(defaults: &str, keys: &str) -> Route {
    valid(defaults, keys, "").routes.remove(0)
}

#[test]
fn a_key_of_the_route_or_of_its_defaults_overrides_the_profile() {
    let effective = |route: Route| {
        (route.accepts(Accept::EncodedDots), route.allows_upgrade("SPDY/3.1"), route.body_limit())
    };
    assert_eq!(effective(route(TRANSPARENT, "")), (true, true, Some(u64::MAX)));
    assert_eq!(effective(route(TRANSPARENT, "profile: strict")), (false, false, None));

    for keys in [
        "accept: [], upgrades: [], body_bytes_max: 1B",
        "accept: underscores, upgrades: websocket, body_bytes_max: 1B",
    ] {
        assert_eq!(effective(route(TRANSPARENT, keys)), (false, false, Some(1)), "{keys}");
        assert_eq!(effective(route(keys, TRANSPARENT)), (false, false, Some(1)), "{keys}");
    }
}

#[test]
fn a_key_of_the_upstream_overrides_the_profile_even_with_its_default_value() {
    for (keys, expected) in [
        ("", (true, [5, 3_600, 3_600, 3_600], None)),
        ("response_timeout: 20s, connections_max: 4", (true, [5, 20, 3_600, 3_600], Some(4))),
        (SPELLED_OUT, (false, [1, 10, 30, 300], Some(256))),
        ("credential: {env: KEY}", (false, [5, 3_600, 3_600, 3_600], None)),
    ] {
        let upstream = &valid(TRANSPARENT, "", keys).upstreams[0];
        let profile = Profile::Transparent;
        let timeouts = [
            Profile::connect_timeout,
            Profile::response_timeout,
            Profile::body_idle_timeout,
            Profile::tunnel_idle_timeout,
        ];
        let seconds = timeouts.map(|timeout| timeout(profile, upstream).as_secs());
        assert_eq!(
            (profile.preserves_host(upstream), seconds, profile.connections_max(upstream)),
            expected,
            "{keys}"
        );
    }
}

#[test]
fn spelled_out_defaults_do_not_change_a_strict_configuration() {
    assert_eq!(valid("", "upgrades: []", SPELLED_OUT), valid("", "", ""));
}

#[test]
fn no_upgrade_tunnels_http_requests() {
    let route = route("", TRANSPARENT);
    for protocol in ["h2c", "H2C", "h2c-14", "h2", "h2-16", "HTTP/2.0", "TLS/1.2", "websocket h2c"] {
        assert!(!route.allows_upgrade(protocol), "{protocol}");
    }
}

#[test]
fn a_route_to_a_language_model_stays_strict() {
    let meter = serde_json::from_str(r#"{"api": "anthropic"}"#).expect("a meter");
    let route = Route { meter: Some(meter), ..route(TRANSPARENT, "") };
    assert_eq!(route.effective_profile(), Profile::Strict);
}

#[test]
fn path_variants_are_accepted_independently_of_the_profile() {
    for what in [Accept::OtherCase, Accept::TrailingSlash] {
        let keys = format!("accept: {}", what.as_str());
        let effective = |route: Route| (route.accepts(what), route.accepts(Accept::EncodedDots));
        assert_eq!(effective(route(TRANSPARENT, "")), (false, true));
        assert_eq!(effective(route(TRANSPARENT, &keys)), (true, true));
        for defaults in ["profile: transparent, accept: []", "profile: transparent, accept: underscores"] {
            assert_eq!(effective(route(defaults, &keys)), (true, false), "{defaults}");
        }
        assert_eq!(effective(route("", &keys)), (true, false));
    }
}
