//! Diagnostics stay bounded in number and size, whatever a file contains.

use std::path::Path;

use quorumgate_config::diagnostic::{DIAGNOSTICS_MAX, Diagnostic, Severity, render, render_all_at};
use quorumgate_config::gateway::GatewayConfiguration;
use quorumgate_config::{gateway, node, tenants};

const MANY: usize = 2_000;
const UPSTREAMS: &str = "upstreams: {u: {endpoints: \"http://a\"}}\n";
const ROUTES: &str = "routes: [{name: r, match: {path: /}, upstream: u, access: public}]\n";

fn lines(count: usize, line: impl Fn(usize) -> String) -> String {
    (0..count).map(|number| line(number) + "\n").collect()
}

/// Asserts that few diagnostics were collected, and that the report says that there are more.
#[track_caller]
fn assert_capped(text: &str, diagnostics: &[Diagnostic], severity: Severity) {
    assert!(diagnostics.len() <= 3 * DIAGNOSTICS_MAX, "{} diagnostics", diagnostics.len());
    let report = render("f", text, diagnostics);
    assert_eq!(report.matches(&format!(": {severity}: ")).count(), DIAGNOSTICS_MAX);
    assert_eq!(
        report.lines().last(),
        Some(format!("f: more than 100 {severity}s; the rest are not shown").as_str())
    );
}

#[test]
fn unknown_keys_are_capped_in_every_kind_of_file() {
    let keys = lines(MANY, |number| format!("key{number}: 1"));
    let configuration = gateway::parse(&format!("{UPSTREAMS}{ROUTES}")).expect("valid").value;
    assert_capped(&keys, &gateway::parse(&keys).unwrap_err(), Severity::Error);
    assert_capped(&keys, &node::parse(&keys, Path::new("/etc")).unwrap_err(), Severity::Error);
    assert_capped(&keys, &tenants::parse(&keys, &configuration).unwrap_err(), Severity::Error);
    let documents = format!("{UPSTREAMS}{ROUTES}--- # keys.yaml\n{keys}");
    assert_capped(&documents, &gateway::parse(&documents).unwrap_err(), Severity::Error);
}

#[test]
fn exactly_as_many_errors_as_the_cap_are_all_shown() {
    let text = format!("{UPSTREAMS}{ROUTES}{}", lines(DIAGNOSTICS_MAX, |number| format!("key{number}: 1")));
    let report = render("f", &text, &gateway::parse(&text).unwrap_err());
    assert_eq!(report.matches(": error: ").count(), DIAGNOSTICS_MAX);
    assert!(!report.contains("not shown"));
}

#[test]
fn dangling_references_are_capped_and_keep_their_positions() {
    let tenants = lines(MANY, |number| format!("  t{number:04}: {{plan: golf}}"));
    let text = format!("{UPSTREAMS}{ROUTES}plans: {{gold: {{}}}}\ntenants:\n{tenants}");
    let errors = gateway::parse(&text).unwrap_err();
    assert_capped(&text, &errors, Severity::Error);
    for (line, error) in (5..).zip(&errors[..DIAGNOSTICS_MAX]) {
        assert_eq!((error.line, error.column), (line, 17));
        assert_eq!(error.help.as_deref(), Some("did you mean `gold`?"));
    }
}

#[test]
fn errors_in_canonical_json_are_capped() {
    let mut configuration = gateway::parse(&format!("{UPSTREAMS}{ROUTES}")).expect("valid").value;
    configuration.routes = vec![configuration.routes[0].clone(); MANY];
    let json = configuration.to_canonical_json();
    assert_capped(&json, &GatewayConfiguration::from_canonical_json(&json).unwrap_err(), Severity::Error);
}

#[test]
fn warnings_are_capped_and_do_not_hide_a_later_error() {
    // given routes with two warnings each: a `;` in the path, and a variable
    let route = |number| {
        format!("- {{name: r{number}, match: {{path: /$HOME;{number}}}, upstream: u, access: public}}")
    };
    let text = format!("{UPSTREAMS}routes:\n{}", lines(500, route));
    assert_capped(&text, &gateway::parse(&text).expect("valid").warnings, Severity::Warning);
    // when a last route has an error, then it is reported
    let text = text + "- {name: last, match: {path: /}, upstream: missing, access: public}\n";
    let errors = gateway::parse(&text).unwrap_err();
    assert_eq!(errors.iter().map(|error| error.path.as_str()).collect::<Vec<_>>(), ["routes[500].upstream"]);
    assert_eq!(errors[0].line, 503);
}

#[test]
fn long_names_are_truncated_in_diagnostics() {
    let long = "A".repeat(50_000);
    let texts = [
        format!("{ROUTES}upstreams:\n  ? {long}\n  : {{a: 1, b: 2}}\n"),
        format!("{UPSTREAMS}{ROUTES}cors: ${long}\n"),
        format!("{UPSTREAMS}{ROUTES}--- # {long}\nunknown: 1\n"),
    ];
    for text in texts {
        let report = render("f", &text, &gateway::parse(&text).unwrap_err());
        assert!(report.len() < 10_000, "{} bytes", report.len());
    }
    let json = format!("{{\"routes\": \"{long}\"}}");
    let report = render("f", &json, &GatewayConfiguration::from_canonical_json(&json).unwrap_err());
    assert!(report.len() < 10_000, "{} bytes", report.len());
}

#[test]
fn too_many_regular_expressions_are_rejected_before_any_is_compiled() {
    // given invalid expressions in every place, each of which would be an error of its own if it were
    // compiled
    let conditions = "{a: {regex: \"(\"}, regex: literal}";
    let route = |number| {
        format!(
            "- {{name: r{number}, upstream: u, access: public, match: \
             {{path: {{regex: \"/(\"}}, headers: {conditions}, query: {conditions}, cookies: {conditions}}}}}"
        )
    };
    let errors = gateway::parse(&format!("{UPSTREAMS}routes:\n{}", lines(251, route))).unwrap_err();
    assert_eq!(
        errors.iter().map(|error| error.found.as_str()).collect::<Vec<_>>(),
        ["1004 regular expressions"]
    );
}

#[test]
fn messages_about_paths_are_capped() {
    let report = render_all_at("f", UPSTREAMS, Severity::Error, vec![("upstreams.u", "unusable"); MANY]);
    assert_eq!(report.matches("f:1:16: error: upstreams.u: unusable").count(), DIAGNOSTICS_MAX);
    assert!(report.ends_with("the rest are not shown\n"), "{report}");
}

#[test]
fn ten_thousand_routes_and_upstreams_are_valid() {
    let upstreams = lines(10_000, |number| format!("  u{number}: {{endpoints: \"http://a\"}}"));
    let routes = lines(10_000, |number| {
        format!("- {{name: r{number}, match: {{path: /{number}}}, upstream: u{number}, access: public}}")
    });
    let configuration =
        gateway::parse(&format!("upstreams:\n{upstreams}routes:\n{routes}")).expect("valid").value;
    assert_eq!((configuration.routes.len(), configuration.upstreams.len()), (10_000, 10_000));
}
