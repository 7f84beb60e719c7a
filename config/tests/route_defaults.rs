//! `route_defaults`, and templates in headers and rewrites.

use quorumgate_config::diagnostic::Severity;
use quorumgate_config::diff::differences;
use quorumgate_config::export::to_yaml;
use quorumgate_config::gateway::{GatewayConfiguration, parse};

/// One public route with these keys. It has the path `/` unless they include a `match`.
fn source(defaults: &str, keys: &str) -> String {
    let defaults =
        if defaults.is_empty() { String::new() } else { format!("---\nroute_defaults: {{{defaults}}}\n") };
    let matches = if keys.contains("match:") { "" } else { "match: {path: /}, " };
    let action = if keys.contains("status:") { "" } else { "upstream: a, " };
    format!(
        "upstreams: {{a: {{endpoints: 'http://a', response_timeout: 20s}}}}\n\
         quotas: {{p: {{key: all, limit: 1/s}}, q: {{key: all, limit: 1/s}}, \
         paid: {{key: tenant, limit: 1/s}}}}\n\
         routes: [{{name: r, access: public, {matches}{action}{keys}}}]\n\
         {defaults}"
    )
}

/// Also asserts that the configuration survives replication and export.
fn valid(defaults: &str, keys: &str) -> GatewayConfiguration {
    let configuration = parse(&source(defaults, keys)).expect(keys).value;
    let stored = GatewayConfiguration::from_canonical_json(&configuration.to_canonical_json());
    assert_eq!(stored.as_ref(), Ok(&configuration));
    let yaml = to_yaml(&configuration);
    assert_eq!(parse(&yaml).expect(&yaml).value, configuration, "{yaml}");
    configuration
}

fn assert_effective(defaults: &str, keys: &str, expected: &str) {
    let mut route = valid(defaults, keys).routes.remove(0);
    route.ignore_defaults.clear();
    assert_eq!(route, valid("", expected).routes[0], "{defaults} with {keys}");
}

#[test]
fn a_route_inherits_every_default_that_it_does_not_replace() {
    let all = "accept: underscores, body_bytes_max: 1GiB, quotas: p, timeout: 1m, stream_idle_timeout: 1h, \
        upgrades: websocket, rewrite_location: false, keep_request_id: true, slo: {availability: 99%}, \
        headers: {request: {set: {a: b}}}";
    assert_effective(all, "", all);
    assert_effective("timeout: 1m, quotas: p", "quotas: q", "timeout: 1m, quotas: q");
    assert_effective("quotas: p, keep_request_id: true", "quotas: [], keep_request_id: false", "");
    assert_effective(
        "timeout: 1m, headers: {response: {set: {a: b}}}",
        "ignore_defaults: [timeout, headers]",
        "",
    );
    assert!(
        to_yaml(&valid(all, "")).contains("access: public\nroute_defaults:"),
        "the export repeats no default"
    );
}

#[test]
fn a_route_without_an_upstream_inherits_only_what_applies_to_it() {
    let defaults = "timeout: 1m, upgrades: websocket, quotas: p, \
        headers: {request: {set: {a: b}}, response: {always: {c: d}}}";
    for action in ["respond: {status: 200}", "redirect: {status: 302, host: b}"] {
        assert_effective(
            defaults,
            action,
            &format!("{action}, quotas: p, headers: {{response: {{always: {{c: d}}}}}}"),
        );
    }
}

#[test]
fn header_edits_are_combined_by_name() {
    for case in [
        ["set: {a: 1, b: 1}, remove: c", "set: {B: 2}, remove: d", "set: {a: 1, b: 2}, remove: [d, c]"],
        ["set: {a: 1}, add: {b: 1}, always: {c: 1}", "remove: [a, b, c]", "remove: [a, b, c]"],
        ["add: {a: 1}, set: {b: 1}", "set: {a: 2}, add: {b: 2}", "set: {a: 2, b: 1}, add: {b: 2}"],
        ["set: {a: 1}, always: {b: 1}", "always: {a: 2}, set: {b: 2}", "always: {a: 2, b: 1}, set: {b: 2}"],
        ["remove: a, always: {a: 1}", "", "remove: a, always: {a: 1}"],
        ["remove: a, always: {a: 1}", "remove: a", "remove: a"],
    ] {
        let [defaults, own, expected] = case.map(|edits| format!("headers: {{response: {{{edits}}}}}"));
        assert_effective(&defaults, &own, &expected);
    }
}

#[test]
fn a_diff_compares_effective_values() {
    let paths = |before: &str, after: &str| -> Vec<String> {
        differences(before, after).expect("YAML").into_iter().map(|it| it.path).collect()
    };
    let inherited = source("timeout: 1m", "");
    assert_eq!(paths(&inherited, &source("timeout: 2m", "")), ["routes.r.timeout", "route_defaults.timeout"]);
    assert_eq!(paths(&source("", "timeout: 60s"), &inherited), ["route_defaults.timeout"]);
}

#[test]
fn each_problem_is_reported_once_with_its_remedy() {
    let many = Vec::from_iter((0..32).map(|index| format!("h{index}"))).join(", ");
    let header = |value: &str| format!("headers: {{request: {{set: {{a: {value}}}}}}}");
    let regex = "match: {path: {regex: '/(?<host>.*)'}}";
    let rewrite = |template: &str| format!("{regex}, rewrite: {{template: '{template}'}}");
    let cases: &[(&str, &str, &str)] = &[
        ("access: public", "", "each route states its own `access`"),
        ("cors: {origins: '*'}", "", "move `cors` to the top level"),
        ("quotas: piad", "", "route_defaults.quotas[0]"),
        ("quotas: paid", "", "`ignore_defaults: [quotas]`"),
        ("timeout: 5s", "", "the longer `response_timeout`"),
        ("body_bytes_max: 0", "", "rejects every request that has a body"),
        (
            "headers: {request: {remove: a}}",
            &format!("headers: {{request: {{remove: [{many}]}}}}"),
            "33 entries",
        ),
        (&header("{template: '{client_ip}'}"), "", "one of client_address"),
        (&header("{template: '{host}'}"), regex, "the ambiguous variable {host}"),
        ("", &header("'{client_address}'"), "is sent literally"),
        ("", &header("{template: '{host'}"), "is not closed"),
        ("", &header("{template: $remote_addr}"), "{client_address}"),
        ("", &rewrite("/$1"), "name the group"),
        ("", &rewrite("/a?b={hots}"), "did you mean `host`"),
        ("", &rewrite("/%2{host}"), "percent-encode"),
        ("", &rewrite("/{host}?"), "always appended"),
        ("", "rewrite_cookies: {path: {/: '/;Secure'}}", "further attributes"),
    ];

    for (defaults, keys, expected) in cases {
        let mut found =
            parse(&source(defaults, keys)).map_or_else(|errors| errors, |checked| checked.warnings);
        found.retain(|diagnostic| diagnostic.path.starts_with("route"));
        assert!(found.len() == 1 && format!("{found:?}").contains(expected), "{defaults} {keys}: {found:#?}");
    }
}

#[test]
fn default_request_headers_that_reach_a_provider_are_unsafe() {
    let base = "upstreams: {a: {endpoints: 'http://a'}, \
        paid: {endpoints: 'https://b', credential: {file: key}}}\n\
        models: {m: {max_input_tokens: 1000, max_output_tokens: 100}}\n\
        route_defaults: {headers: {request: {set: {x-a: a, x-id: {template: '{request_id}'}}, add: {x-b: b}, \
        remove: x-c}}}";
    for (keys, expected) in [
        ("upstream: a", None),
        ("upstream: a, meter: {api: openai-chat}", Some("x-a, x-b.")),
        ("upstream: a, mirror: {upstream: paid, percentage: 1%}", Some("x-a, x-b.")),
        ("upstream: paid, headers: {request: {remove: x-a}}", Some("x-b.")),
        ("upstream: paid, headers: {request: {add: {x-a: a, x-b: b}}}", Some("x-a.")),
        ("upstream: paid, headers: {request: {set: {x-a: a}, remove: x-b}}", None),
        ("upstream: paid, ignore_defaults: headers", None),
    ] {
        let text =
            format!("{base}\nroutes: [{{name: r, match: {{path: /}}, access: {{api_keys: true}}, {keys}}}]");
        let checked = parse(&text).expect(keys);
        let finding = checked.warnings.iter().find(|finding| finding.severity == Severity::Unsafe);
        assert_eq!(finding.and_then(|finding| finding.found.rsplit(": ").next()), expected, "{keys}");

        // An export can be applied, because it spells out what the provider gets.
        let exported = parse(&to_yaml(&checked.value)).expect(keys);
        assert_eq!(exported.value, checked.value, "{keys}");
        assert!(exported.warnings.iter().all(|finding| finding.severity != Severity::Unsafe), "{keys}");
    }
}

#[test]
fn copies_of_long_headers_are_bounded() {
    let route = |index| {
        format!("- {{name: r{index}, match: {{path: /{index}}}, respond: {{status: 200}}, access: public}}\n")
    };
    let routes: String = (0..1_100).map(route).collect();
    let long = "x".repeat(16_000);
    let text =
        format!("route_defaults: {{headers: {{response: {{always: {{a: {long}}}}}}}}}\nroutes:\n{routes}");
    assert!(parse(&text).expect_err("too large")[0].found.contains("in the first 1046 routes"));
}

#[test]
fn the_help_for_a_capture_in_a_literal_path_names_the_template() {
    for keys in ["rewrite: {path: '/$1'}", "rewrite: {path: '/{id}'}"] {
        let found = parse(&source("", keys)).map_or_else(|errors| errors, |checked| checked.warnings);
        assert!(format!("{found:?}").contains("`rewrite.template`"), "{keys}: {found:#?}");
    }
}
