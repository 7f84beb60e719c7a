//! Habits from other tools, such as environment variables, get a diagnostic that says what to do instead.

use std::path::Path;

use quorumgate_config::diagnostic::{Diagnostic, render};
use quorumgate_config::{gateway, node};

const GOOD: &str = "
upstreams: {a: {endpoints: [\"http://127.0.0.1:1\"]}}
routes: [{name: open, match: {path: /open}, upstream: a, access: public}]
";

/// Renders the only diagnostic of a configuration.
fn report(text: &str) -> String {
    let diagnostics = gateway::parse(text).map_or_else(|diagnostics| diagnostics, |checked| checked.warnings);
    assert_eq!(diagnostics.len(), 1, "{}", render("f", text, &diagnostics));
    render("f", text, &diagnostics)
}

fn assert_contains(report: &str, parts: &[&str]) {
    for part in parts {
        assert!(report.contains(part), "{part:?} is missing in\n{report}");
    }
}

#[test]
fn several_documents_are_one_configuration() {
    let (upstreams, routes) = GOOD.split_once("routes:").expect("it has routes");
    let read = |text: &str| gateway::parse(text).map(|checked| checked.value);
    let joined = format!("# upstreams.yaml\n{upstreams}---\n# routes.yaml\nroutes:{routes}");
    assert_eq!(read(&joined), read(GOOD));
    // and diagnostics have the right line
    let report = report(&format!("{joined}---\n{upstreams}"));
    assert_contains(&report, &["f:9:13: ", "the first is on line 3"]);
}

#[test]
fn an_invalid_merge_key_is_the_only_error_in_its_map() {
    let text = "
upstreams: {a: {endpoints: [\"http://127.0.0.1:1\"]}}
routes:
  - &open {name: open, match: {path: /open}, upstream: a, access: public}
  - {<<: open, name: other}
";
    assert_contains(
        &report(text),
        &["f:5:6: error: routes[1]: found \"open\" after the merge key `<<`", "`<<: *defaults`"],
    );
}

#[test]
fn variables_are_reported_and_not_expanded() {
    // an invalid value gets an explanation
    let text = GOOD.replace("http://127.0.0.1:1", "http://${HOST}:1");
    assert_contains(
        &report(&text),
        &["f:2:", "error: ", "${HOST}", "variables are not expanded", "envsubst"],
    );

    // a valid value gets a warning
    let text = GOOD
        .replace("access: public", "access: public, headers: {request: {set: {x-region: \"${REGION}\"}}}");
    assert_contains(
        &report(&text),
        &["warning: found the variable REGION, expected its value", "variables are not expanded"],
    );
    let text = "name: n\n\
        data: $HOME/data\n\
        cluster: {listen: \"127.0.0.1:1\", plaintext: true}\n\
        http: {listen: \"127.0.0.1:2\"}\n";
    let warnings = node::parse(text, Path::new("/")).expect("it works").warnings;
    assert_contains(&render("f", text, &warnings), &["f:2:7: warning: found the variable HOME"]);

    // and for a secret, the help shows the supported syntax
    let text =
        "issuers: {i: {issuer: i, audiences: [a], keys: [{algorithm: HS256, secret: \"${JWT_SECRET}\"}]}}\n";
    let diagnostics: Vec<Diagnostic> =
        gateway::parse(text).expect_err("a configuration never contains a secret");
    assert_contains(&render("f", text, &diagnostics), &["help: write `{env: JWT_SECRET}`"]);
}

#[test]
fn values_that_cannot_be_meant_literally_get_a_warning() {
    for (from, to, parts) in [
        (
            "path: /open",
            "path: '/shops/:shop/items'",
            ["routes[0].match.path", "{template: \"/shops/{shop}/items\"}"],
        ),
        ("path: /open", "path: /open, methods: [PSOT]", ["not a standard HTTP method", "`POST`"]),
        ("path: /open", "path: /open, methods: [GET, any]", ["matches all methods", "omit `methods`"]),
        (
            "public",
            "public, headers: {request: {set: {x-ip: $http_x_real_ip}}}",
            ["$http_x_real_ip", "not expanded"],
        ),
        (
            "public",
            "public, headers: {request: {set: {x-team: “blue”}}}",
            ["typographic quotes", "part of the value"],
        ),
    ] {
        let report = report(&GOOD.replace(from, to));
        assert_contains(&report, &["f:3:", ": warning: "]);
        assert_contains(&report, &parts);
    }

    let text = "name: n\n\
        data: ~/data\n\
        cluster: {listen: \"127.0.0.1:1\", plaintext: true}\n\
        http: {listen: \"127.0.0.1:2\"}\n";
    let warnings = node::parse(text, Path::new("/")).expect("valid").warnings;
    assert_contains(&render("f", text, &warnings), &["f:2:7: warning: found a path that starts with `~`"]);
}

#[test]
fn an_error_names_a_pasted_character() {
    let text = GOOD.replace("access: public", "access: \u{a0}public");
    assert_contains(&report(&text), &["error: ", "note: this line has a no-break or wide space"]);
    let text = "// exported\n{\n  \"upstreams\": {}\n}\n";
    assert_contains(&report(text), &["error: ", "line is a `//` comment"]);
    // and a valid value with one gets a warning
    let text = GOOD.replace("public", "public, headers: {request: {set: {x-team: blue\u{200b}}}}");
    assert_contains(&report(&text), &["warning: found a no-break space or an invisible character"]);
}

#[test]
fn a_configuration_that_cannot_be_replicated_says_how_large_it_is() {
    let plan = "p".repeat(64);
    let tenants: String = (0..78_000).map(|n| format!("  t{n:0127}: {{plan: {plan}}}\n")).collect();
    let report = report(&format!("{GOOD}plans: {{{plan}: {{}}}}\ntenants:\n{tenants}"));
    assert_contains(
        &report,
        &["error: found a configuration of ", " bytes as JSON", "expected at most 16777216 bytes"],
    );
}
