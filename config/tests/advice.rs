//! Values from other proxies' configurations get a warning or an error, whose advice is correct.

use std::path::Path;

use quorumgate_config::diagnostic::{Parsed, render, render_body};
use quorumgate_config::{gateway, node, tenants};

fn report<T>(parsed: Parsed<T>) -> String {
    render("f", "", &parsed.map_or_else(|errors| errors, |checked| checked.warnings))
}

fn of_gateway(text: &str) -> String {
    report(gateway::parse(text))
}

fn of_route(keys: &str) -> String {
    let matches = if keys.contains("match:") { "" } else { "match: {path: /}, " };
    let access = if keys.contains("access:") { "" } else { "access: public, " };
    let action = if keys.contains("respond:") { "" } else { "upstream: u, " };
    let upstreams = if action.is_empty() { "" } else { "u: {endpoints: 'http://u'}" };
    of_gateway(&format!("upstreams: {{{upstreams}}}\nroutes: [{{name: r, {matches}{access}{action}{keys}}}]"))
}

fn of_quota(keys: &str) -> String {
    of_gateway(&format!("quotas: {{q: {{key: tenant, {keys}}}}}"))
}

fn of_node(keys: &str) -> String {
    let rest =
        "name: n\ndata: d\ncluster: {listen: '127.0.0.1:1', plaintext: true}\nhttp: {listen: '127.0.0.1:2'}";
    report(node::parse(&format!("{rest}\n{keys}"), Path::new("/")))
}

/// Each case is a setting with `@`, a value that gets a diagnostic, a part of that diagnostic, and a value
/// that gets none.
#[track_caller]
fn assert_advice(severity: &str, report: fn(&str) -> String, cases: &[[&str; 4]]) {
    for [setting, wrong, advice, right] in cases {
        let found = report(&setting.replace('@', wrong));
        assert!(
            found.contains(&format!(": {severity}: ")) && found.contains(advice),
            "{setting}, {wrong}: {found}"
        );
        assert_eq!(report(&setting.replace('@', right)), "", "{setting}, {right}");
    }
}

#[test]
fn route_settings_that_miss_their_purpose_are_warnings() {
    let errors = "error_responses: [{statuses: [@], body: a, content_type: a/b}, \
        {statuses: [429], body: b, content_type: a/b}]";
    let cases = [
        ["body_bytes_max: @", "0", "`1024GiB`", "1024GiB"],
        ["body_bytes_max: @", "'0'", "`0B`", "0B"],
        ["body_bytes_max: @", "128", "megabytes", "128MiB"],
        ["match: {path: /, hosts: [a, @]}", "_", "hosts[1]", "b"],
        ["match: {path: @}", "'/(a|b)'", "{regex: \"/(a|b).*\"}", "{regex: '/(a|b)'}"],
        ["match: {path: {regex: '/a/@'}}", "*", "only slashes", ".*"],
        ["match: {path: {regex: '/a@'}}", "\\?b=1", "`match.query`", ""],
        ["match: {path: /, headers: {accept: '@'}}", "~*json", "literally", "*/*"],
        ["match: {path: /, headers: {@: a}}", "X-Request-Id", "removes", "x-id"],
        ["match: {path: /, headers: {upgrade: websocket}}@", "", "`upgrades", ", upgrades: websocket"],
        ["access: {api_keys: true, scopes: @}", "'a,b'", "as a list", "[a, b]"],
        ["respond: {status: 200}, headers: {response: {remove: x-@}}", "*", "each header", "a"],
        ["headers: {response: {@}}", "set: {server: ''}", "`remove`", "remove: server"],
        ["headers: {request: {set: {x-a: @}}}", "$remote_addr", "{client_address}", "~/a"],
        ["headers: {request: {set: {x-a: @}}}", "$scheme", "receive `x-forwarded-for`", "a"],
        ["ip_restriction: {allow: 10.0.0.0/8, deny: ['::1', @]}", "0.0.0.0/0", "precedence", "10.0.0.0/9"],
        ["ip_restriction: {allow: 10.0.0.0/8, deny: @}", "0.0.0.0", "single address", "10.0.0.1"],
        ["ip_restriction: {deny: [192.0.2.7@]}", ", 0.0.0.0", "single address", ""],
        ["ip_restriction: {allow: 0.0.0.0@}", "", "single address", "/0"],
        ["cors: {origins: 'https://a', expose: '*', credentials: @}", "true", "each header", "false"],
        ["cors: {origins: 'https://a', headers: '@'}", "x-*", "each header", "*"],
        ["rate_limit_headers: {reset: timestamp@}", "", "x_ratelimit", ", x_ratelimit: true"],
        ["timeout: 1s, hedge_after: @", "2s", "shorter", "100ms"],
        ["respond: {status: @}", "301", "`redirect`", "200"],
        ["respond: {status: 200}@", ", stale_if_error: 1m", "no effect", ""],
        [errors, "", "never used", "404"],
    ];

    assert_advice("warning", of_route, &cases);
}

#[test]
fn protections_that_admit_too_much_are_unsafe() {
    let cases = [
        ["headers: {request: {remove: x-@}}", "*", "each header", "a"],
        ["headers: {response: {remove: x-@}}", "*", "each header", "a"],
        ["ip_restriction: {deny: [0.0.0.0/0@]}", "", "IPv6", ", '::/0'"],
        ["ip_restriction: {deny: [0.0.0.0@, '::/0']}", "", "single address", "/0"],
        ["ip_restriction: {deny: [0.0.0.0/0, '::@']}", "", "single address", "/0"],
    ];
    assert_advice("error", of_route, &cases);

    let defaults =
        ["route_defaults: {headers: {request: {remove: x-@}}}\nroutes: []", "*", "each header", "a"];
    let top_level = ["ip_restriction: {deny: [0.0.0.0/0@]}\nroutes: []", "", "IPv6", ", '::/0'"];
    assert_advice("error", of_gateway, &[defaults, top_level]);

    let copied = of_route("forward_auth: {upstream: u, path: /verify, method: GET, copy_headers: x-auth-*}");
    assert!(copied.contains("error: routes[0].forward_auth.copy_headers"), "{copied}");
}

#[test]
fn quota_settings_that_miss_their_purpose_are_warnings() {
    let cases = [
        ["concurrent: @", "0", "`unlimited`", "unlimited"],
        ["limit: 0, period: @", "month", "`unlimited`", "never"],
        ["limit: 1, period: day, time_zone: @", "EST", "daylight", "America/New_York"],
        ["limit: 1, period: day, time_zone: @", "Etc/GMT+2", "inverted", "Etc/GMT"],
    ];
    assert_advice("warning", of_quota, &cases);
}

#[test]
fn urls_that_miss_their_purpose_are_warnings() {
    let text = "upstreams: {u: {endpoints: 'https://u:443'}}\n\
        issuers: {i: {issuer: 'https://i/a', audiences: a}}\n\
        routes: [{name: r, match: {path: /}, upstream: u, access: {issuers: i}}]";
    let endpoint = text.replace("https://u", "@://u");
    let issuer = text.replace("/a'", "/a@'");
    let cases = [
        [&endpoint, "http", "https://", "https"],
        [&issuer, "/.well-known/openid-configuration", "`iss`", ""],
    ];
    assert_advice("warning", of_gateway, &cases);
}

#[test]
fn node_settings_that_miss_their_purpose_are_warnings() {
    let cases = [
        ["limits: {body_bytes_max: @}", "0", "`1024GiB`", "1024GiB"],
        ["log: {filter: @}", "verbose", "no default level", "Warning"],
        ["log: {filter: '@quorumgate_proxy=debug'}", "", "no default level", "info, "],
        ["access_log: {file: @}", "off", "omit `access_log`", "./off"],
        ["traces: {url: 'http://c:4318@'}", "", "/v1/traces", "/v1/traces"],
        ["traces: {url: 'http://c:@/v1/traces'}", "4317", "gRPC", "4318"],
        ["alerts: [{url: 'https://hooks.slack.com/services/a'@}]", ", format: json", "remove `format`", ""],
        ["alerts: [{url: 'http://a/api/v2/alerts'@}]", ", format: json", "remove `format`", ""],
        ["alerts: [{url: 'http://a@', format: alertmanager}]", "", "append", "/api/v2/alerts"],
    ];
    assert_advice("warning", of_node, &cases);
}

#[test]
fn the_help_of_an_error_leads_to_what_was_meant() {
    let cases = [
        ["match: {path: {regex: '@/me$'}}", "~", "without the `~`", ""],
        ["match: {path: @}", "'~/me$'", "{regex: …}", "{regex: /me}"],
        ["match: {path: @}", "'= /me'", "{exact: …}", "{exact: /me}"],
        ["match: {path: @}", "'/a/.*'", "`regex`", "{regex: '/a/.*'}"],
        ["match: {path: /, hosts: '@a.test'}", "https://", "scheme", ""],
        ["match: {path: /, hosts: '@.a.test'}", "", "*.example.com", "*"],
        ["rewrite: {host: @}", "$host", "preserve_host", "a"],
    ];
    assert_advice("error", of_route, &cases);
    let zone = "limit: 1, period: day, time_zone: @";
    let cases = [
        [zone, "PST", "America/Los_Angeles", "America/Los_Angeles"],
        [zone, "IST", "ambiguous", "Asia/Kolkata"],
        [zone, "GMT+2", "instead of an offset", "Europe/Athens"],
    ];
    assert_advice("error", of_quota, &cases);
}

#[test]
fn a_list_of_tenants_is_told_from_a_gateway_configuration() {
    assert!(tenants::is_list("tenants: {a: {plan: gold}}") && tenants::is_list("tenant,plan\na,gold\n"));
    assert!(!tenants::is_list("tenants: {}\nroutes: []") && !tenants::is_list(""));
}

#[test]
fn an_error_in_a_generated_body_has_no_position() {
    let report = |body| render_body("f", body, &tenants::parse(body, &Default::default()).unwrap_err());
    assert_eq!(report("tenants: {a: {plan: b}}"), "tenants.a.plan: found \"b\", expected the name of a plan");
    assert!(report("tenants:\n  a: {plan: b}").starts_with("f:2:13: error: "));
}

#[test]
fn an_upgrade_that_no_client_requests_is_a_warning() {
    let cases = [
        ["upgrades: [@]", "websockets", "write `websocket`", "websocket"],
        ["upgrades: [@]", "Web-Socket", "write `websocket`", "WebSocket"],
        ["upgrades: [@]", "wss", "write `websocket`", "tcp"],
        ["upgrades: [@]", "grpc", "protocol: http2", "spdy/3.1"],
    ];
    assert_advice("warning", of_route, &cases);
}

#[test]
fn a_misplaced_key_gets_its_section() {
    for (report, help) in [
        (of_route("retries_max: 1"), "`retries_max` belongs in `upstreams.NAME`"),
        (of_route("methods: [GET]"), "`methods` belongs in `routes[].match`"),
        (of_route("route_defaults: {}"), "belongs at the top level"),
        (of_route("header_bytes_max: 1MiB"), "belongs in `limits` of the node file"),
        (of_node("upstreams: {}"), "of the gateway configuration"),
        (of_node("header_timeout: 1s"), "belongs in `limits`"),
    ] {
        assert!(report.contains(help), "{report}");
    }
    assert!(!of_route("colour: red").contains("belongs"));
}

#[test]
fn a_condition_on_claims_that_never_matches_shows_the_rule_that_was_meant() {
    let of_access = |keys: &str| {
        of_gateway(&format!(
            "upstreams: {{}}\nissuers: {{i: {{issuer: 'https://i', audiences: a}}}}\nroutes: [{{name: r, \
             match: {{path: /}}, respond: {{status: 200}}, access: {{issuers: i, {keys}}}}}]"
        ))
    };
    let cases = [
        ["claims: {a: '@'}", "*", "not a wildcard", "b"],
        ["claims: {org: '@'}", "{org}", "caller.claims.org == request.params.org", "acme"],
        ["claims: {email: '@'}", "*@example.com", "caller.claims.email.endsWith('@example.com')", "a"],
        ["claims: {sub: '@'}", "repo:*:main", "caller.claims.sub.matches('^repo:.*:main$')", "a"],
        ["claims: {a.roles: '@'}", "ops-*", "['a.roles'].exists(item, item.startsWith('ops-'))", "ops"],
        ["claims: {plan: pro}, api_keys: @", "true", "{plan: \"caller.plan == 'pro'\"}", "false"],
        ["claims: {tier: a}, api_keys: @", "true", "!has(caller.issuer) || caller.claims.tier", "false"],
    ];
    assert_advice("warning", of_access, &cases);

    let header = ["access: {api_keys: true, identity_headers: {x-a: @}}", "{claim: plan}", "?plan", "tenant"];
    assert_advice("warning", of_route, &[header]);
}

#[test]
fn a_protocol_max_below_the_oldest_protocol_names_both_ways_to_upgrade() {
    let with = |protocol_max: &str| {
        let cluster = format!("{{listen: '127.0.0.1:1', plaintext: true, protocol_max: {protocol_max}}}");
        let text = format!("name: n\ndata: d\ncluster: {cluster}\nhttp: {{listen: '127.0.0.1:2'}}");
        report(node::parse(&text, Path::new("/")))
    };

    for old in ["1", "10", "'4'"] {
        let report = with(old);
        for part in ["error: cluster.protocol_max", "11 or higher", "stop all nodes", "upgrade to 0.6.0"] {
            assert!(report.contains(part), "{report}");
        }
    }
    assert_eq!([with("11"), with("12")], ["", ""]);
    assert!(with("1001").contains("error: cluster.protocol_max"));
}
