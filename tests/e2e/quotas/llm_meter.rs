//! A metered route with a provider's credential: what the provider receives, what is billed, and what
//! operators see.

use serde_json::{Value, json};

use crate::support::{self, Cluster, Response, Upstream, assert_fails, ok, until_decided, wait_until};

const PROVIDER_KEY: &str = "provider-key-one";
const ROTATED_KEY: &str = "provider-key-two";
const CHAT: &str = "/v1/chat/completions";
const COMPLETION: &str =
    r#"{"usage":{"prompt_tokens":30,"completion_tokens":5,"prompt_tokens_details":{"cached_tokens":20}}}"#;

const GATEWAY: &str = r#"
upstreams:
  provider: {endpoints: "http://@PROVIDER@", credential: {file: provider.key}}
  copies: {endpoints: "http://@COPIES@"}
models:
  small: {max_input_tokens: 1000, max_output_tokens: 100, per_million: {input: 2, cache_read: 1, output: 10}}
  large: {max_input_tokens: 1000, max_output_tokens: 100, per_million: {input: 20, output: 100}}
quotas:
  tokens: {key: tenant, unit: tokens, limit: 100000, period: never}
  spend: {key: tenant, unit: USD, limit: 5, period: never}
plans:
  trial: {models: [small]}
routes:
  - {name: chat, match: {path: /v1}, upstream: provider, access: {api_keys: true}, quotas: [tokens, spend],
     meter: {api: openai-chat, body_bytes_max: 1KiB}}
  - {name: gemini, match: {path: /v1beta}, upstream: provider, access: {api_keys: true}, meter: {api: gemini}}
  - {name: plain, match: {path: /plain}, upstream: provider, access: public, mirror: {upstream: copies, percentage: 100%}}
"#;

struct Setup {
    cluster: Cluster,
    provider: Upstream,
    copies: Upstream,
    collector: Upstream,
    /// The tenant's API key.
    key: String,
}

impl Setup {
    fn start() -> Self {
        let provider = Upstream::responding(COMPLETION);
        let copies = Upstream::responding("");
        let collector = Upstream::responding("{}");
        let settings = format!(
            "access_log: {{file: access.log}}\ntraces: {{url: \"http://{}/v1/traces\", sample_rate: 100%}}\n",
            collector.address
        );
        let cluster = Cluster::start_with(1, support::GATEWAY, &settings);
        let gateway = GATEWAY
            .replace("@PROVIDER@", &provider.address.to_string())
            .replace("@COPIES@", &copies.address.to_string());
        assert_fails(&cluster.apply(&gateway), "provider.key");
        std::fs::write(cluster.folder.path().join("provider.key"), format!("{PROVIDER_KEY}\n"))
            .expect("written");
        ok(&cluster.apply(&gateway));
        ok(&cluster.run(&["tenant", "set", "acme", "--plan", "trial"]));
        let key = ok(&cluster.run(&["key", "create", "acme-app", "--tenant", "acme"]));
        Self { cluster, provider, copies, collector, key }
    }

    fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
        until_decided(|| {
            support::request(self.cluster.nodes[0].http, method, path, headers, body).expect("the node runs")
        })
    }

    fn call(&self, method: &str, path: &str, body: &str) -> Response {
        let authorization = format!("Bearer {}", self.key);
        self.send(method, path, &[("authorization", &authorization), ("accept-encoding", "gzip")], body)
    }

    fn access_log(&self) -> String {
        std::fs::read_to_string(self.cluster.folder.path().join("access.log")).unwrap_or_default()
    }

    fn explain(&self, response: &Response) -> String {
        let id = response.header("x-request-id").expect("a request ID");
        self.cluster.wait(0, &format!("/v1/requests/{id}"), "recorded", |record| record.status == 200);
        ok(&self.cluster.run(&["explain", id]))
    }
}

#[test]
fn a_metered_route_bills_the_reported_usage_and_hides_the_providers_key() {
    let setup = Setup::start();
    invalid_requests_never_reach_the_provider(&setup);
    a_completion_is_billed_and_reported(&setup);
    geminis_key_locations_are_accepted_and_replaced(&setup);
    the_credential_follows_its_file(&setup);

    // The provider's keys are nowhere else.
    let Setup { cluster, copies, collector, .. } = &setup;
    wait_until("mirrored", || !copies.requests().is_empty());
    let mut outputs = vec![setup.access_log(), cluster.log(0), ok(&cluster.run(&["show"]))];
    outputs.extend(["/metrics", "/v1/requests"].map(|path| cluster.admin(0, path).body));
    outputs.extend(copies.requests().into_iter().chain(collector.requests()));
    for output in outputs {
        assert!(!output.contains("provider-key"), "{output}");
    }
}

fn invalid_requests_never_reach_the_provider(setup: &Setup) {
    let too_large = format!(r#"{{"model":"small","user":"{}"}}"#, "a".repeat(1_100));
    for (path, body, status, problem) in [
        (CHAT, r#"{"model":"small""#, 400, "invalid-llm-request"),
        (CHAT, r#"{"model":"small","model":"large"}"#, 400, "invalid-llm-request"),
        (CHAT, "{}", 400, "invalid-llm-request"),
        (CHAT, r#"{"model":"other"}"#, 404, "unknown-model"),
        (CHAT, r#"{"model":"large"}"#, 403, "model-not-allowed"),
        (CHAT, too_large.as_str(), 413, "body-too-large"),
        ("/v1/deployments/large/chat/completions", r#"{"model":"small"}"#, 403, "model-not-allowed"),
        (CHAT, r#"{"model":"small","service_tier":"priority"}"#, 400, "invalid-llm-request"),
        ("/v1beta/models/small:generateContent?fields=candidates", "{}", 400, "invalid-llm-request"),
        ("/v1/batches", "{}", 404, "unmetered-endpoint"),
    ] {
        let response = setup.call("POST", path, body);
        assert_eq!(response.status, status, "{response:?}");
        assert_eq!(response.json()["type"], format!("urn:quorumgate:problem:{problem}"));
        assert!(response.json()["error"]["message"].is_string(), "{response:?}");
    }

    let denied = setup.call("POST", CHAT, r#"{"model":"large"}"#);
    let id = denied.header("x-request-id").expect("an ID");
    wait_until("the plan is named", || {
        let output = setup.cluster.run(&["explain", id]);
        String::from_utf8_lossy(&output.stdout).contains("plans.trial.models: [small]")
    });

    let encoded = setup.send("POST", CHAT, &[("x-api-key", &setup.key), ("content-encoding", "gzip")], "{}");
    assert!(encoded.status == 400 && encoded.body.contains("Content-Encoding"), "{encoded:?}");
    assert_eq!(setup.provider.requests(), [""; 0]);
}

fn a_completion_is_billed_and_reported(setup: &Setup) {
    // when the tenant lists the models, and requests more output than the model allows
    assert_eq!(setup.call("GET", "/v1/models", "").status, 200);
    let response = setup.call("POST", CHAT, r#"{"model":"small","max_tokens":5000}"#);
    assert_eq!((response.status, response.body.as_str()), (200, COMPLETION));

    // then the provider gets its own key and the lowered maximum
    let sent = setup.provider.requests().pop().expect("a request");
    assert!(
        sent.contains(&format!("authorization: Bearer {PROVIDER_KEY}\r\n")) && !sent.contains(&setup.key)
    );
    assert!(sent.contains("accept-encoding: identity\r\n"), "{sent}");
    assert!(sent.ends_with(r#"{"model":"small","max_tokens":100}"#), "{sent}");

    // and only the completion is billed
    for (quota, used) in [("tokens", "35"), ("spend", "0.00009")] {
        setup.cluster.wait(0, &format!("/v1/usage?tenant=acme&quota={quota}"), "billed", |usage| {
            let row = usage.json()["usage"][0].clone();
            row["used"] == used && row["lost"] == "0" && row["models"] == json!({"small": used})
        });
    }

    // and the access log, `explain`, the metrics and the trace agree
    wait_until("logged", || setup.access_log().contains("\"model\":\"small\""));
    let log = setup.access_log();
    let line = log.lines().find(|line| line.contains("\"model\":\"small\"")).expect("a line");
    let line: Value = serde_json::from_str(line).expect("JSON");
    let expected = json!({
        "model": "small", "input_tokens": 30, "cached_tokens": 20, "output_tokens": 5, "cost": "0.00009",
        "complete": true,
    });
    assert_eq!(line["usage"], expected);
    let explained = setup.explain(&response);
    assert!(
        explained.contains("model small, 30 input tokens (20 cached), 5 output tokens, cost 0.00009"),
        "{explained}"
    );
    let metrics = setup.cluster.admin(0, "/metrics").body;
    let labels = concat!(
        r#"route="chat",gen_ai_operation_name="chat","#,
        r#"gen_ai_provider_name="openai",gen_ai_request_model="small""#
    );
    for sample in [
        format!("gen_ai_client_token_usage_sum{{{labels},gen_ai_token_type=\"input\"}} 30"),
        format!("gen_ai_client_operation_duration_seconds_count{{{labels},error_type=\"\"}} 1"),
    ] {
        assert!(metrics.contains(&sample), "{sample} is missing in {metrics}");
    }
    let attribute = json!({"key": "gen_ai.usage.output_tokens", "value": {"intValue": "5"}}).to_string();
    wait_until("traced", || setup.collector.requests().concat().contains(&attribute));
}

fn geminis_key_locations_are_accepted_and_replaced(setup: &Setup) {
    let path = "/v1beta/models/small:generateContent";
    let in_header = setup.send("POST", path, &[("x-goog-api-key", &setup.key), ("api-key", "other")], "{}");
    let in_query = setup.send("POST", &format!("{path}?key={}", setup.key), &[], "{}");
    assert_eq!((in_header.status, in_query.status), (200, 200));
    for sent in setup.provider.requests().iter().rev().take(2) {
        assert!(sent.contains(&format!("x-goog-api-key: {PROVIDER_KEY}\r\n")), "{sent}");
        assert!(!sent.contains(&setup.key) && !sent.contains("\napi-key"), "{sent}");
    }
}

fn the_credential_follows_its_file(setup: &Setup) {
    let file = setup.cluster.folder.path().join("provider.key");
    let get = || setup.send("GET", "/plain", &[("authorization", "Bearer forged")], "");
    std::fs::write(&file, ROTATED_KEY).expect("written");
    wait_until("rotated", || get().status == 200 && setup.provider.count(ROTATED_KEY) > 0);

    std::fs::remove_file(&file).expect("removed");
    let rejected =
        wait_until("the credential is missing", || Some(get()).filter(|response| response.status == 503));
    assert!(!rejected.body.contains("provider.key"), "{rejected:?}");
    assert!(setup.explain(&rejected).contains("provider.key: there is no such file"));
    assert!(
        setup
            .provider
            .requests()
            .iter()
            .all(|sent| sent.contains("provider-key-") && !sent.contains("forged"))
    );
}
