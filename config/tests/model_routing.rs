//! Routing by model: how names are resolved, what is stored, and the diagnostics.

use quorumgate_config::diagnostic::render;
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
        ("{api_keys: true}", "public", "without authentication"),
        ("routes:", "teams: {pay: {upstreams: main}}\nroutes:", "team `pay` is not granted"),
        ("meter:", "rewrite: {prefix: /openai/deployments/prod}, meter:", "runs the deployment `prod`"),
        ("model: real", "model: gpt-6", "call `smart` as `gpt-6`"),
    ] {
        let found = diagnostics(&VALID.replace(from, to));
        assert!(found.contains(expected), "{to}: {found}");
    }
}

#[test]
fn an_open_route_warns_of_a_listed_fallback_on_the_operators_account() {
    let warning = "can use `other/spare` with your credential";
    let authenticated = VALID.replace("meter: {", "meter: {models: [smart, other/*], ");
    let open = authenticated.replace("{api_keys: true}", "public");
    let found = diagnostics(&open);
    assert!(found.contains(warning), "{found}");

    for harmless in [authenticated, open.replace(", credential: {env: KEY}", "")] {
        let found = diagnostics(&harmless);
        assert!(!found.contains(warning), "{found}");
    }
}
