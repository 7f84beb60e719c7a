use std::time::Duration;

use config::meter::{Api, Model};

use super::*;

const PRICES: &str = "
large: {litellm_provider: openai, COMMON, search_context_cost_per_query: 0.01, input_cost_per_second: 1}
coder: {litellm_provider: openai, COMMON, supports_web_search: true, input_cost_per_second: 1}
painter: {litellm_provider: openai, mode: image_generation}
claude: {litellm_provider: anthropic, COMMON}
gemini/flash: {litellm_provider: gemini, COMMON, supports_audio_input: true}
";

/// Imports entries of a `model_name` and a `model`. Only the variable `MODEL` is set.
fn imported(entries: &[(&str, &str)], settings: &str) -> Imported {
    let entries: Vec<_> = entries
        .iter()
        .map(|(name, model)| json!({"model_name": name, "litellm_params": {"model": model}}))
        .collect();
    let list = format!("model_list: {}\n{settings}", json!(entries));
    let prices = PRICES.replace(
        "COMMON",
        "max_tokens: 1000, input_cost_per_token: 0.000001, output_cost_per_token: 0.000002",
    );
    let [list, prices] =
        [list, prices].map(|text| SourceFile::parse_like_python("in.yaml", &text).expect("valid YAML"));
    import(&list, Some(&prices), &[], |name| (name == "MODEL").then(|| "openai/large".to_owned()))
        .expect("it converts")
}

fn models(imported: &Imported) -> BTreeMap<String, Model> {
    let models = config::gateway::parse(&imported.text).expect("it is valid").value.models;
    models.into_iter().map(|model| (model.name.to_string(), model)).collect()
}

#[test]
fn wildcards_and_local_models_keep_a_budget_of_dollars() {
    let imported = imported(&[("*", "openai/*"), ("local/*", "ollama/*"), ("large", "anthropic/claude")], "");
    let models = models(&imported);

    assert_eq!(Vec::from_iter(models.keys()), ["coder", "large", "local/*"]);
    assert!(models["large"].supports(Api::Anthropic) && models["large"].fallbacks.is_empty());
    assert!(imported.text.contains("unit: USD") && imported.text.contains("overdraft: one-request"));
}

#[test]
fn a_model_accepts_what_it_supports() {
    let models = models(&imported(&[("*", "*")], ""));

    assert!(models["coder"].per_tool_call.is_some() && models["coder"].rename_max_tokens);
    assert!(
        models["flash"].per_million.as_ref().is_some_and(|prices| prices.audio_input == Some(prices.input))
    );
    assert!(models.values().all(|model| model.supports(Api::OpenaiChat)));
    let paths = [Api::Gemini, Api::OpenaiChat].map(|api| models["flash"].base_path_for(api));
    assert_eq!(paths, [Some("/v1beta"), Some("/v1beta/openai")]);
}

#[test]
fn an_alias_keeps_the_timeout_and_the_fallbacks_of_its_model() {
    let settings = "router_settings: {timeout: 1.5, cooldown_time: 0, model_group_alias: {best: a}, \
        fallbacks: [{a: [b, local/x]}]}";
    let models = models(&imported(&[("a", "large"), ("b", "claude"), ("local/*", "ollama/*")], settings));

    let best = &models["best"];
    assert_eq!(Vec::from_iter(best.fallbacks.iter().map(|name| name.as_str())), ["b", "local/x"]);
    assert_eq!((best.timeout, best.cooldown), (Some(Duration::from_millis(1_500)), Duration::ZERO));
}

#[test]
fn a_model_from_the_environment_does_not_end_the_import() {
    let entries = [("a", "os.environ/MODEL"), ("b", "os.environ/UNSET")];
    assert_eq!(Vec::from_iter(models(&imported(&entries, "")).keys()), ["a"]);

    let closed = imported(&entries[1..], "");
    assert!(closed.text.contains("503") && closed.warning_lines().concat().contains("Set UNSET"));
}

#[test]
fn warnings_are_grouped_with_the_worst_first() {
    let entries = [("a", "large"), ("b", "coder"), ("c", "bedrock/x"), ("d", "bedrock/y")];
    let lines = imported(&entries, "").warning_lines();

    assert_eq!([&lines[0], &lines[2]], ["warning: Some requests will fail", "    in.yaml:1: c, d"]);
    assert_eq!(lines.concat().matches("input_cost_per_second").count(), 1);
}

#[test]
fn the_last_value_of_a_repeated_key_applies() {
    let imported =
        imported(&[("a", "large")], "router_settings: {timeout: 1}\nrouter_settings: {timeout: 2}");
    assert_eq!(models(&imported)["a"].timeout, Some(Duration::from_secs(2)));
}

#[test]
fn a_fine_tuned_model_has_the_price_of_its_family() {
    let [list, prices] = [
        "model_list: [{model_name: a, litellm_params: {model: 'ft:gpt-9:acme::x1'}}]",
        "'ft:gpt-9': {litellm_provider: openai, input_cost_per_token: 0.000003, \
         output_cost_per_token: 0.000004}",
    ]
    .map(|text| SourceFile::parse_like_python("in.yaml", text).expect("valid YAML"));

    let text = import(&list, Some(&prices), &[], |_| None).expect("it converts").text;
    assert!(text.contains("input: 3.0, output: 4.0"), "{text}");
}

#[test]
fn a_hosted_model_without_a_price_is_neither_served_nor_a_fallback() {
    let settings = "router_settings: {model_group_alias: {best: b}, fallbacks: [{a: [b]}]}";
    let imported = imported(&[("a", "large"), ("b", "anthropic/unlisted"), ("groq/*", "groq/*")], settings);
    let models = models(&imported);

    assert_eq!(Vec::from_iter(models.keys()), ["a"]);
    assert!(models["a"].fallbacks.is_empty());
    assert!(imported.warning_lines().concat().contains("The price is unknown"));
}

#[test]
fn max_tokens_lowers_the_output_and_keeps_the_context_window() {
    let [list, prices] = [
        "model_list:
- {model_name: a, litellm_params: {model: large, max_tokens: 50}}
- {model_name: b, litellm_params: {model: large, max_completion_tokens: 5000}}
- {model_name: c, litellm_params: {model: large}, model_info: {max_tokens: 70}}",
        "large: {litellm_provider: openai, max_tokens: 1000}",
    ]
    .map(|text| SourceFile::parse_like_python("in.yaml", text).expect("valid YAML"));

    let models = models(&import(&list, Some(&prices), &[], |_| None).expect("it converts"));
    let limits = models.values().map(|model| (model.max_input_tokens, model.max_output_tokens));
    assert_eq!(Vec::from_iter(limits), [(1_000, 50), (1_000, 1_000), (1_000, 70)]);
}
