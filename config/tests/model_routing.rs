//! Routing by model: how names are resolved, what is stored, and the diagnostics.

use quorumgate_config::diagnostic::{Severity, render};
use quorumgate_config::gateway::{self, GatewayConfiguration};
use quorumgate_config::model_routing::ModelMatch;

const VALID: &str = r#"
upstreams:
  main: {endpoints: "http://a"}
  other: {endpoints: "http://b", credential: {env: KEY}}
models:
  smart: {provider_model: real, fallbacks: [other/spare], LIMITS, per_million: {input: 9, output: 9}}
  gpt-*: {fallbacks: [other/gpt-*], LIMITS, per_million: {input: 1, output: 1}}
  gpt-*-pro: {LIMITS}
  gpt-5: {LIMITS}
  other/*: {upstream: other, provider_model: "*", LIMITS}
routes:
- {name: pay-llm, match: {path: /v1}, upstream: main, access: {api_keys: true}, meter: {api: [openai-chat, openai-responses]}}
"#;

fn complete(text: &str) -> String {
    text.replace("LIMITS", "max_input_tokens: 100, max_output_tokens: 10")
}

fn parse(text: &str) -> GatewayConfiguration {
    gateway::parse(&complete(text)).expect("it is valid").value
}

fn diagnostics(text: &str) -> String {
    let text = complete(text);
    render(
        "gateway.yaml",
        &text,
        &gateway::parse(&text).map_or_else(|errors| errors, |checked| checked.warnings),
    )
}

#[test]
fn an_exact_name_wins_and_then_the_longest_pattern() {
    let models = parse(VALID).models;
    for (name, expected) in [
        ("gpt-5", Some("gpt-5")),
        ("gpt-4", Some("gpt-*")),
        ("gpt-4-pro", Some("gpt-*-pro")),
        ("gpt-4-PRO", None),
        ("gpt-", None),
        ("other/..", None),
    ] {
        assert_eq!(
            ModelMatch::find(&models, name).map(|found| found.model.name.as_str()),
            expected,
            "{name}"
        );
    }
    let found = ModelMatch::find(&models, "gpt-4").expect("a match");
    let fallbacks: Vec<_> = found.fallbacks(&models).map(|it| [it.name(), it.provider_model()]).collect();
    assert_eq!(fallbacks, [["other/gpt-4", "gpt-4"]]);
}

#[test]
fn one_api_is_stored_as_a_string_and_several_as_a_list() {
    let one = parse(&VALID.replace(", openai-responses", ""));
    for (configuration, stored) in
        [(one, r#""api":"openai-chat""#), (parse(VALID), r#""api":["openai-chat","#)]
    {
        let json = serde_json::to_string(&configuration).expect("JSON");
        assert!(json.contains(stored), "{json}");
        assert_eq!(
            serde_json::from_str::<GatewayConfiguration>(&json).expect("it can be read"),
            configuration
        );
    }
}

#[test]
fn wrong_references_and_surprising_combinations_are_reported() {
    assert_eq!(diagnostics(VALID), "");
    for (from, to, expected) in [
        ("upstream: other", "upstream: othre", "an upstream"),
        ("[other/spare]", "[spare]", "a model"),
        ("[other/spare]", "[smart]", "the model itself"),
        ("[other/spare]", "[other/*]", "a name without `*`"),
        ("model: real", "model: real-*", "a name without `*`"),
        ("gpt-*-pro", "gpt-*-*", "at most one `*`"),
        ("meter: {", "meter: {models: smart, ", "add the fallback to `meter.models`"),
        ("meter: {", "meter: {models: gpt-5, ", "not used by any route"),
        ("upstream: other", "upstream: other, api: gemini", "a fallback with the same `api`"),
        ("openai-responses", "anthropic", "set the model's `api`"),
    ] {
        let found = diagnostics(&VALID.replace(from, to));
        assert!(found.contains(expected), "{to}: {found}");
    }
}

/// The sentences of the unsafe settings.
fn unsafe_settings(text: &str) -> Vec<String> {
    let findings = gateway::parse(&complete(text)).expect("it is valid").warnings;
    findings.into_iter().filter(|it| it.severity == Severity::Unsafe).map(|it| it.found).collect()
}

#[track_caller]
fn assert_unsafe(text: &str, expected: &str) {
    let found = unsafe_settings(text);
    assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
}

#[test]
fn a_teams_route_must_not_reach_a_model_without_a_grant() {
    let with_grants = |upstreams| format!("teams: {{pay: {{upstreams: {upstreams}}}}}{VALID}");

    assert_unsafe(&with_grants("main"), "team `pay` is not granted");
    assert_eq!(unsafe_settings(&with_grants("[main, other]")), [""; 0]);
}

#[test]
fn an_open_route_must_not_reach_a_model_on_the_operators_account() {
    let open = VALID.replace("{api_keys: true}", "public");
    let listed = open.replace("meter: {", "meter: {models: [smart, other/*], ");
    assert_unsafe(&open, "without authentication");
    assert_unsafe(&listed, "can use `other/spare` with your credential");

    for text in [open, listed] {
        for (from, to) in [
            ("public", "{api_keys: true}"),
            ("public", "public, ip_restriction: {allow: [10.0.0.0/8]}"),
            (", credential: {env: KEY}", ""),
        ] {
            assert_eq!(unsafe_settings(&text.replace(from, to)), [""; 0], "{to}");
        }
    }
}

#[test]
fn a_pattern_must_not_be_a_cheaper_name_for_a_model_of_its_upstream() {
    let aliased = VALID.replace("model: real", "model: gpt-6");
    assert_unsafe(&aliased, "call `smart` as `gpt-6`");

    let at_another_provider = aliased.replace("meter: {", "meter: {models: [gpt-*], ")
        + "- {name: b, match: {path: /b}, upstream: other, access: {api_keys: true}, \
           meter: {api: openai-chat, models: [smart]}}";
    assert_eq!(unsafe_settings(&at_another_provider), [""; 0]);
}

#[test]
fn a_route_to_one_deployment_must_not_offer_several_prices() {
    let rewritten = VALID.replace("meter:", "rewrite: {prefix: /openai/deployments/prod}, meter:");
    assert_unsafe(&rewritten, "runs the deployment `prod`");

    let one_price = rewritten.replace("meter: {", "meter: {models: [gpt-5, gpt-*-pro], ");
    assert_eq!(unsafe_settings(&one_price), [""; 0]);
}
