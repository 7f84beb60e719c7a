//! One route in front of several providers: where each model goes, when a fallback serves, and what is
//! billed.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tokio::net::TcpSocket;

use crate::support::{self, Behavior, Cluster, Response, Upstream, ok, until_decided};

const CHAT: &str = "/llm/v1/chat/completions";
const COMPLETION: &str =
    r#"{"choices":[{"message":{"content":"Hi"}}],"usage":{"prompt_tokens":30,"completion_tokens":5}}"#;
const EVENTS: &str = "200 OK\r\ncontent-type: text/event-stream";
const ROLE: &str = "data: {\"choices\":[{\"delta\":{\"role\":\"assistant\",\"content\":\"\"}}]}\n\n";
const CONTENT: &str = "data: {\"choices\":[{\"delta\":{\"content\":\"Hi\"}}]}\n\n";
const ERROR: &str = "data: {\"error\":{\"message\":\"Busy\"}}\n\n";

const GATEWAY: &str = r#"
upstreams:
  main: {endpoints: "http://@MAIN@", credential: {file: main.key, header: x-main}}
  spare: {endpoints: "http://@SPARE@"}
  down: {endpoints: "http://@DOWN@"}
models:
  main/*: {provider_model: "*", api: openai-chat, fallbacks: [claude, down, spare], LIMITS, per_million: {input: 1, output: 2}}
  spare: {upstream: spare, provider_model: real, base_path: /api, api: openai-chat, LIMITS, per_million: {input: 100, output: 200}}
  down: {upstream: down, api: openai-chat, LIMITS, per_million: {input: 1, output: 2}}
  claude: {upstream: spare, provider_model: claude-real, api: anthropic, LIMITS, per_million: {input: 1, output: 2}}
  gemini: {provider_model: gemini-real, api: gemini, LIMITS, per_million: {input: 1, output: 2}}
  free: {api: openai-responses, LIMITS, per_million: {input: 0, output: 0}}
  closes: {api: openai-responses, LIMITS, per_million: {input: 1, cache_read: 0.1, output: 2}}
quotas:
  spend: {key: tenant, unit: USD, limit: 5, period: never}
plans:
  trial: {models: [main/*, down], limits: {spend: 0.01}}
tenants: {trial: {plan: trial}, poor: {limits: {spend: 0.01}}}
routes:
  - {name: llm, match: {path: /llm}, strip_prefix: true, upstream: main, access: {api_keys: true}, quotas: [spend],
     meter: {api: [openai-chat, anthropic]}, rewrite: {host: secret.example},
     headers: {request: {set: {openai-project: secret-project, x-proxy-auth: secret-token}}}}
  - {name: tight, match: {path: /tight}, upstream: main, access: {api_keys: true}, quotas: [spend],
     meter: {api: [openai-responses, gemini], estimate: tight}}
"#;

/// The model's name selects how the provider behaves.
fn respond(model: &str) -> Behavior {
    match model {
        "limited" => Behavior::Respond("429 Too Many Requests\r\nretry-after: 300", String::new()),
        "unavailable" => {
            Behavior::Respond("503 Service Unavailable\r\nx-request-id: req_failed", String::new())
        }
        "invalid" => Behavior::Respond("400 Bad Request", String::new()),
        "closes" => Behavior::Close,
        "error-body" => Behavior::Respond("200 OK", r#"{"error":{"message":"Busy"}}"#.to_owned()),
        "empty" => Behavior::Respond(EVENTS, ROLE.to_owned()),
        "early-error" => Behavior::Respond(EVENTS, [ROLE, ERROR].concat()),
        "late-error" => Behavior::Respond(EVENTS, [ROLE, CONTENT, ERROR].concat()),
        _ => Behavior::Respond(
            "200 OK\r\nx-request-id: req_served\r\nopenai-organization: org",
            COMPLETION.to_owned(),
        ),
    }
}

struct Setup {
    cluster: Cluster,
    /// Holds a port that refuses connections.
    _down: TcpSocket,
    /// What the providers have received, each prefixed with the provider's name.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Setup {
    fn start() -> Self {
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let mut gateway =
            GATEWAY.replace("LIMITS", "max_input_tokens: 1000, max_output_tokens: 100, cooldown: 0s");
        let down = TcpSocket::new_v4().expect("a socket");
        down.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        gateway = gateway.replace("@DOWN@", &down.local_addr().expect("an address").to_string());
        for name in ["MAIN", "SPARE"] {
            let requests = requests.clone();
            let service = Upstream::scripted(move |_, request| {
                requests.lock().expect("not poisoned").push(format!("{name} {request}"));
                let body: Value =
                    serde_json::from_str(request.lines().last().unwrap_or_default()).expect("JSON");
                respond(body["model"].as_str().unwrap_or_default())
            });
            gateway = gateway.replace(&format!("@{name}@"), &service.address.to_string());
        }
        let cluster = Cluster::start_with(1, support::GATEWAY, "access_log: {file: access.log}\n");
        std::fs::write(cluster.folder.path().join("main.key"), "secret-key").expect("written");
        ok(&cluster.apply(&gateway));
        Self { cluster, requests, _down: down }
    }

    fn key(&self, tenant: &str) -> String {
        ok(&self.cluster.run(&["key", "create", tenant, "--tenant", tenant]))
    }

    /// The response, and the requests that the providers have received for it.
    fn post(&self, key: &str, path: &str, model: &str) -> (Response, Vec<String>) {
        self.post_body(key, path, &json!({"model": model}))
    }

    fn post_body(&self, key: &str, path: &str, body: &Value) -> (Response, Vec<String>) {
        let headers = [("x-api-key", key), ("openai-organization", "tenants"), ("true-client-ip", "tenants")];
        let body = body.to_string();
        let response = until_decided(|| {
            support::request(self.cluster.nodes[0].http, "POST", path, &headers, &body)
                .expect("the node runs")
        });
        (response, std::mem::take(&mut self.requests.lock().expect("not poisoned")))
    }

    fn get(&self, path: &str, headers: &[(&str, &str)]) -> Response {
        until_decided(|| {
            support::request(self.cluster.nodes[0].http, "GET", path, headers, "").expect("the node runs")
        })
    }

    fn expect_bill(&self, tenant: &str, models: &Value) {
        self.cluster.wait(0, &format!("/v1/usage?tenant={tenant}"), "billed", |usage| {
            let row = usage.json()["usage"][0].clone();
            row["lost"] == row["waived"].as_str().unwrap_or("0") && row["models"] == *models
        });
    }
}

#[test]
fn requests_are_routed_by_model_and_fall_back() {
    let setup = Setup::start();
    only_the_model_that_served_is_billed(&setup);
    plans_and_budgets_apply_to_fallbacks(&setup);
    let key = setup.key("other");
    each_api_has_its_own_models(&setup, &key);
    a_response_that_has_begun_is_final(&setup, &key);
    the_body_names_the_model_of_the_path(&setup, &key);
    a_stored_file_has_no_fallback_at_another_upstream(&setup, &key);
    a_stream_that_breaks_before_its_head_loses_only_cached_input(&setup);
    a_free_model_serves_an_overdrawn_tenant(&setup);

    // After a 429, the fallback comes first.
    let attempts = ["main/limited", "main/good"].map(|model| setup.post(&key, CHAT, model).1);
    assert_eq!(attempts.each_ref().map(Vec::len), [2, 1]);
    assert!(attempts[1][0].starts_with("SPARE"), "{attempts:?}");
}

fn a_free_model_serves_an_overdrawn_tenant(setup: &Setup) {
    let key = setup.key("overdrawn");
    setup.post(&key, CHAT, "spare");
    setup.expect_bill("overdrawn", &json!({"spare": "0.004"}));
    ok(&setup.cluster.run(&["tenant", "set", "overdrawn", "--limit", "spend=0.001"]));
    let statuses = ["closes", "free"].map(|model| setup.post(&key, "/tight/v1/responses", model).0.status);
    assert_eq!(statuses, [429, 200]);
}

fn only_the_model_that_served_is_billed(setup: &Setup) {
    let key = setup.key("acme");
    let (response, sent) = setup.post(&key, CHAT, "main/good");
    assert_eq!((response.body.as_str(), response.header("quorumgate-cost")), (COMPLETION, Some("0.00004")));
    assert_eq!(response.header("openai-organization"), None);
    assert!(
        sent[0].starts_with("MAIN POST /v1/chat/completions ") && sent[0].matches("secret").count() == 4,
        "{sent:?}"
    );
    assert!(!sent[0].contains("tenants") && !sent[0].contains("x-forwarded"), "{sent:?}");

    for failure in ["unavailable", "closes", "error-body", "empty", "early-error"] {
        let (response, sent) = setup.post(&key, CHAT, &format!("main/{failure}"));
        let headers = ["quorumgate-model", "quorumgate-cost"].map(|name| response.header(name));
        assert_eq!((headers, sent.len()), ([Some("spare"), Some("0.004")], 2), "{failure}: {response:?}");
        assert!(
            sent[1].starts_with("SPARE POST /api/chat/completions ") && sent[1].contains(r#""model":"real""#),
            "{sent:?}"
        );
        assert!(!sent[1].contains("secret") && !sent[1].contains(&key), "{sent:?}");
    }
    setup.expect_bill("acme", &json!({"main/*": "0.00004", "spare": "0.02"}));

    let logged = || {
        let log = std::fs::read_to_string(setup.cluster.folder.path().join("access.log")).ok()?;
        serde_json::from_str::<Value>(log.lines().find(|line| line.contains("req_failed"))?).ok()
    };
    setup.cluster.wait(0, "/livez", "logged", |_| logged().is_some());
    let line = logged().expect("a line");
    assert_eq!(
        [&line["upstream"], &line["provider_request_id"], &line["failed_models"][0]["error"]],
        ["spare", "req_served", "5xx"]
    );
    let metrics = setup.cluster.admin(0, "/metrics").body;
    assert!(metrics.contains(r#"gen_ai_request_model="main/*",error_type="error-event"} 2"#), "{metrics}");
}

fn plans_and_budgets_apply_to_fallbacks(setup: &Setup) {
    // The only fallback of the plan cannot be reached, which costs nothing.
    let key = setup.key("trial");
    let (response, sent) = setup.post(&key, CHAT, "main/unavailable");
    assert!(response.status >= 500 && sent.len() == 1, "{response:?}");
    assert_eq!(setup.post(&key, CHAT, "main/good").0.status, 200);
    setup.expect_bill("trial", &json!({"main/*": "0.00004"}));
    let headers = [("x-api-key", key.as_str())];
    assert_eq!(model_ids(&setup.get("/llm/v1/models", &headers)), ["down"]);
    let statuses = ["main/good", "spare", "none"]
        .map(|name| setup.get(&format!("/llm/v1/models/{name}"), &headers).status);
    assert_eq!(statuses, [200, 403, 404]);

    // The same budget does not cover the costly fallback.
    let (response, sent) = setup.post(&setup.key("poor"), CHAT, "main/good");
    assert!(response.body.contains("spend") && sent.is_empty(), "{response:?}");
}

fn each_api_has_its_own_models(setup: &Setup, key: &str) {
    assert_eq!(
        model_ids(&setup.get("/llm/v1/models", &[("x-api-key", key), ("anthropic-version", "1")])),
        ["claude"]
    );
    let (_, sent) = setup.post(key, "/llm/v1/messages/count_tokens", "claude");
    assert!(sent[0].starts_with("SPARE") && sent[0].ends_with(r#"{"model":"claude-real"}"#), "{sent:?}");
    for (model, message) in
        [("claude", "not translated"), ("main/*", "does not exist"), ("main/\"", "does not exist")]
    {
        let (response, _) = setup.post(key, CHAT, model);
        assert!(response.status == 404 && response.body.contains(message), "{response:?}");
        assert_eq!(response.json()["error"]["status"], "NOT_FOUND");
    }
}

fn a_response_that_has_begun_is_final(setup: &Setup, key: &str) {
    for (model, status, body) in
        [("main/invalid", 400, String::new()), ("main/late-error", 200, [ROLE, CONTENT, ERROR].concat())]
    {
        let (response, sent) = setup.post(key, CHAT, model);
        assert_eq!((response.status, response.body, sent.len()), (status, body, 1));
    }
}

fn the_body_names_the_model_of_the_path(setup: &Setup, key: &str) {
    let nested = json!({"generateContentRequest": {"model": "models/gemini"}});
    for (path, body, expected) in [
        ("/llm/openai/deployments/spare/chat/completions", json!({"messages": []}), r#""model":"real""#),
        ("/tight/models/gemini:countTokens", nested, r#""model":"models/gemini-real""#),
    ] {
        let (_, sent) = setup.post_body(key, path, &body);
        assert!(sent[0].contains(expected), "{sent:?}");
    }
}

fn a_stored_file_has_no_fallback_at_another_upstream(setup: &Setup, key: &str) {
    let body = json!({"model": "main/unavailable", "messages": [{"content": [{"file": {"file_id": "f"}}]}]});
    let (response, sent) = setup.post_body(key, CHAT, &body);
    assert_eq!((response.status, sent.len()), (503, 1));
}

fn a_stream_that_breaks_before_its_head_loses_only_cached_input(setup: &Setup) {
    // A quarter of its 32 bytes and of the overhead is 72 tokens.
    let body = json!({"model": "closes", "stream": true});
    assert_eq!(setup.post_body(&setup.key("broken"), "/tight/responses", &body).0.status, 502);
    setup
        .cluster
        .wait(0, "/v1/usage?tenant=broken", "lost", |usage| usage.json()["usage"][0]["lost"] == "0.0000072");
}

fn model_ids(response: &Response) -> Vec<Value> {
    response.json()["data"].as_array().expect("a list").iter().map(|model| model["id"].clone()).collect()
}
