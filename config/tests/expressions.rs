//! The keys that hold expressions: their inheritance, their references and their protocol.

use quorumgate_config::diagnostic::render;
use quorumgate_config::gateway::GatewayConfiguration;
use quorumgate_config::{export, gateway};

fn source(defaults: &str, keys: &str) -> String {
    format!(
        "upstreams: {{u: {{endpoints: 'http://u'}}}}
quotas: {{rate: {{key: all, limit: 10/s}}, logins: {{key: {{value: email}}, limit: 5/min}}}}
route_defaults: {{{defaults}}}
routes:
- name: r
  match: {{path: {{template: '/{{org}}'}}}}
  upstream: u
  access: public
  {keys}
"
    )
}

/// Also checks that the configuration survives its stored and its exported form.
fn parse(text: &str) -> GatewayConfiguration {
    let parsed = gateway::parse(text).expect(text).value;
    assert_eq!(GatewayConfiguration::from_canonical_json(&parsed.to_canonical_json()).as_ref(), Ok(&parsed));
    assert_eq!(gateway::parse(&export::to_yaml(&parsed)).expect(text).value, parsed);
    parsed
}

#[test]
fn default_rules_and_values_are_combined_with_those_of_a_route() {
    for (keys, expected) in [
        ("require: {}", "require.a=x values.v=y"),
        ("require: {b: z}", "require.a=x require.b=z values.v=y"),
        ("values: {v: z}", "require.a=x values.v=z"),
        ("ignore_defaults: require", "values.v=y"),
        ("ignore_defaults: values", "require.a=x"),
    ] {
        let parsed = parse(&source("require: {a: x}, values: {v: y}", keys));
        let found = parsed.routes[0].expressions().map(|(key, source)| format!("{key}={}", source.as_str()));
        assert_eq!(Vec::from_iter(found).join(" "), expected);
    }
}

#[test]
fn an_error_says_what_to_write() {
    let many = Vec::from_iter((0..15).map(|number| format!("r{number}: x"))).join(", ");
    for (keys, expected) in [
        ("quotas: [logins]", "add `values: {email: …}`"),
        ("quotas: [{quota: rate, cost: {value: page, max: 5}}]", "did you mean `pages`?"),
        ("quotas: [{quota: rate, cost: {value: pages}}]", "max"),
        ("quotas: [{quota: rate, cost: {value: pages, max: 11}}]", "the smallest burst"),
        ("quotas: [{quota: rate, cost: {value: request.query.n, max: 5}}]", "name the expression"),
        ("rewrite: {template: '/{org}'}", "the ambiguous name {org}"),
        ("rewrite: {template: '/{pages*}'}", "at most one segment"),
        ("quotas: [{quota: rate, cost: int(request.query.n)}]", "name the expression"),
        ("require: {a: 'admin' in caller.scopes}", "in double quotes"),
        ("require: caller.authenticated", "give each expression a name"),
        (&format!("require: {{{many}}}"), "17 expressions"),
        ("require:\n    a: ! caller.authenticated", "in quotes"),
        ("require:\n    a: !has(request.json) && caller.authenticated", "in quotes"),
        ("quotas:\n  - quota: rate\n    when: !caller.authenticated", "in quotes"),
    ] {
        let errors = gateway::parse(&source("values: {pages: x, org: y}", keys)).expect_err(keys);
        let report = render("f", "", &errors);
        assert!(report.contains(expected), "{keys}: {report}");
    }
}
