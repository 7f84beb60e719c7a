//! Limits and models of API keys, budgets per model, and rate limits in front of a language model.

use serde_json::json;

use crate::support::{self, Behavior, Cluster, Upstream, assert_fails, ok, until_decided};

const COMPLETION: &str = concat!(
    r#"{"choices":[],"usage":{"prompt_tokens":900,"completion_tokens":100,"#,
    r#""prompt_tokens_details":{"cached_tokens":900}}}"#
);

/// A short request reserves less than the 1,000 tokens that it uses.
const GATEWAY: &str = r#"
upstreams: {provider: {endpoints: "http://@PROVIDER@"}}
models:
  small-*: {max_input_tokens: 100000, max_output_tokens: 100}
  busy: {max_input_tokens: 100000, max_output_tokens: 100, fallbacks: [small-1]}
quotas:
  per-key: {key: [tenant, client], unit: tokens, limit: unlimited, period: never}
  key-rate: {key: [tenant, client], limit: 100/d}
  per-model: {key: [tenant, model], unit: tokens, limit: 3000, period: never}
  all-tokens: {key: tenant, unit: tokens, limit: 1200/d}
  uncached: {key: tenant, unit: tokens, limit: 1200/d, exclude_cached: true}
routes:
  - {name: keys, match: {path: /keys}, @LLM@, quotas: [per-key, key-rate]}
  - {name: models, match: {path: /models}, @LLM@, quotas: [per-model]}
  - {name: all, match: {path: /all}, @LLM@, quotas: [all-tokens]}
  - {name: uncached, match: {path: /uncached}, @LLM@, quotas: [uncached]}
"#;

fn run(cluster: &Cluster, command: &str) -> String {
    ok(&cluster.run(&Vec::from_iter(command.split(' '))))
}

fn call(cluster: &Cluster, key: &str, route: &str, model: &str, prompt_bytes: usize) -> u16 {
    let body = json!({"model": model, "messages": [{"role": "user", "content": "a".repeat(prompt_bytes)}]});
    let path = format!("/{route}/chat/completions");
    let send =
        || support::request(cluster.nodes[0].http, "POST", &path, &[("x-api-key", key)], &body.to_string());
    until_decided(|| send().expect("the node runs")).status
}

#[test]
fn budgets_apply_to_single_keys_and_models() {
    let provider = Upstream::scripted(|_, request| match request.contains(r#""busy""#) {
        true => Behavior::Respond("503 Service Unavailable", "{}".to_owned()),
        false => Behavior::Respond("200 OK", COMPLETION.to_owned()),
    });
    let cluster = Cluster::start_with(1, support::GATEWAY, "");
    let gateway = GATEWAY
        .replace("@PROVIDER@", &provider.address.to_string())
        .replace("@LLM@", "upstream: provider, access: {api_keys: true}, meter: {api: openai-chat}");
    ok(&cluster.apply(&gateway));
    a_key_has_its_own_limits_and_models(&cluster);
    wrong_settings_are_rejected(&cluster);
    let key = run(&cluster, "key create other --tenant acme");
    a_fallback_and_a_pattern_count_under_the_model_that_serves(&cluster, &key);
    a_prompt_that_fits_a_rate_limit_passes(&cluster, &key);

    let applied = cluster.apply(&gateway.replace("key-rate", "renamed"));
    assert!(format!("{applied:?}").contains("For 1 API key (ci)"), "{applied:?}");
}

fn a_key_has_its_own_limits_and_models(cluster: &Cluster) {
    let key = run(cluster, "key create ci --tenant acme --limit per-key=2000 --model small-*");
    assert_eq!(call(cluster, &key, "keys", "small-1", 1), 200);
    let key = run(cluster, "key rotate ci --overlap 1h");
    let status = |model| call(cluster, &key, "keys", model, 1);
    assert_eq!(
        ["busy", "small-1", "small-1"].map(status),
        [403, 200, 429],
        "a rotation keeps settings and usage"
    );

    run(cluster, "key set ci --limit per-key=9000 --clear-models");
    run(cluster, "tenant set acme --limit per-key=3000");
    assert_eq!(["busy"; 2].map(status), [200, 429], "the tenant's limit is lower");

    run(cluster, "tenant set acme --clear-limit per-key --limit key-rate=unlimited");
    run(cluster, "key set ci --limit key-rate=2/d");
    assert_eq!(["small-1"; 3].map(status), [200, 200, 429], "the key is not exempt with its tenant");
    assert!(run(cluster, "key list").contains("limit per-key=9000"));
}

fn wrong_settings_are_rejected(cluster: &Cluster) {
    for (flag, value, error) in [
        ("--limit", "per-kye=5", "did you mean"),
        ("--limit", "per-model=5", "key: [tenant, client]"),
        ("--limit", "per-key=5/s", "an amount of tokens"),
        ("--limit", "key-rate=unlimited", "a rate such as"),
        ("--model", "large", "has no model"),
    ] {
        assert_fails(&cluster.run(&["key", "set", "ci", flag, value]), error);
    }
}

fn a_fallback_and_a_pattern_count_under_the_model_that_serves(cluster: &Cluster, key: &str) {
    let status = |model| call(cluster, key, "models", model, 1);
    assert_eq!(["small-1", "small-2", "busy", "small-3", "busy"].map(status), [200, 200, 200, 429, 503]);
    run(cluster, "quota grant per-model 1000 --tenant acme --model small-* --id top-up");
    assert_eq!(status("busy"), 200);
    assert!(run(cluster, "usage --quota per-model").contains("model small-*"));
}

fn a_prompt_that_fits_a_rate_limit_passes(cluster: &Cluster, key: &str) {
    let status = |route| call(cluster, key, route, "small-1", 3_600);
    assert_eq!(["all"; 2].map(status), [200, 429]);
    assert_eq!(["uncached"; 4].map(status), [200; 4]);
    assert_eq!(call(cluster, key, "uncached", "small-1", 20_000), 400);
}
