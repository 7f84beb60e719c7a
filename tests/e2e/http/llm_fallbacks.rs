//! Which failures of a provider lead to a fallback and a cooldown, and which requests must stay where they
//! are.

use std::io::Write;
use std::net::TcpStream;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{self, Behavior, Cluster, Response, Upstream, ok, until_decided, wait_until};

const OUTPUT: &str =
    r#"{"output":[{"type":"web_search_call"}],"usage":{"input_tokens":30,"output_tokens":5}}"#;

const GATEWAY: &str = r#"
upstreams:
  main: {endpoints: "http://@MAIN@"}
  spare: {endpoints: "http://@SPARE@"}
models:
  silent: {timeout: 1s, PRIMARY}
  stalls: {stream_timeout: 1s, PRIMARY}
  bad-key: {PRIMARY}
  no-credit: {PRIMARY}
  html: {PRIMARY}
  held: {PRIMARY}
  other-*: {PRIMARY}
  spare: {upstream: spare, LIMITS, per_million: {input: 1, output: 1}}
quotas:
  spend: {key: [tenant, model], unit: USD, limit: 5, period: never}
  one-request: {key: tenant, unit: tokens, limit: 600, period: never}
routes:
  - {name: llm, match: {path: /v1}, LLM, access: {api_keys: true}, quotas: [spend]}
  - {name: own-key, match: {path: /own-key}, LLM, access: public}
  - {name: first, match: {path: /first}, LLM, access: {api_keys: true}, quotas: [one-request]}
  - {name: queued, match: {path: /queued}, LLM, access: {api_keys: true}, quotas: [one-request], total_timeout: 3s}
"#;

/// The model's name selects how the main provider fails.
fn fail(request: &str, release: &OnceLock<()>) -> Behavior {
    let body: Value = serde_json::from_str(request.lines().last().unwrap_or_default()).expect("JSON");
    let error = |status, error: Value| Behavior::Respond(status, json!({"error": error}).to_string());
    match body["model"].as_str().unwrap_or_default() {
        "silent" => Behavior::Hang,
        "stalls" => Behavior::Stream(Box::new(|mut stream| {
            stream.write_all(
                b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\
                    transfer-encoding: chunked\r\n\r\n",
            )
        })),
        "bad-key" => error("401 Unauthorized", json!({})),
        "no-credit" => error("400 Bad Request", json!({"message": "Your credit balance is too low."})),
        "html" => Behavior::Respond("200 OK", "<html>".to_owned()),
        "other-account" => error("400 Bad Request", json!({"code": "invalid_encrypted_content"})),
        "other-too-long" => error("200 OK", json!({"code": "context_length_exceeded"})),
        "other-too-large" => error("429 Too Many Requests", json!({"message": "Request too large"})),
        "other-limited" => error("429 Too Many Requests", json!({})),
        "held" => {
            release.wait();
            error("503 Service Unavailable", json!({}))
        }
        _ => error("404 Not Found", json!({"code": "model_not_found"})),
    }
}

/// Sends the body later than the head, so that the gateway must wait for it.
fn serve() -> Behavior {
    Behavior::Stream(Box::new(|mut stream| {
        write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", OUTPUT.len())?;
        std::thread::sleep(Duration::from_millis(50));
        stream.write_all(OUTPUT.as_bytes())
    }))
}

struct Setup {
    cluster: Cluster,
    gateway: String,
    key: String,
    main: Upstream,
    spare: Upstream,
    /// Lets the model `held` respond.
    release: Arc<OnceLock<()>>,
}

impl Setup {
    fn start() -> Self {
        let release = Arc::new(OnceLock::new());
        let released = Arc::clone(&release);
        let main = Upstream::scripted(move |_, request| fail(request, &released));
        let spare = Upstream::scripted(|_, _| serve());
        let gateway = GATEWAY
            .replace(
                "PRIMARY",
                "fallbacks: [spare], cooldown: 1h, LIMITS, per_million: {input: 0.001, output: 0.001}",
            )
            .replace("LIMITS", "max_input_tokens: 1000, max_output_tokens: 100")
            .replace("LLM", "upstream: main, meter: {api: openai-responses}")
            .replace("@MAIN@", &main.address.to_string())
            .replace("@SPARE@", &spare.address.to_string());

        let cluster = Cluster::start_with(1, support::GATEWAY, "");
        ok(&cluster.apply(&gateway));
        let key = ok(&cluster.run(&["key", "create", "acme", "--tenant", "acme"]));
        Self { cluster, gateway, key, main, spare, release }
    }

    fn post(&self, prefix: &str, body: &Value) -> Response {
        let path = format!("{prefix}/responses");
        until_decided(|| {
            support::request(
                self.cluster.nodes[0].http,
                "POST",
                &path,
                &[("x-api-key", &self.key)],
                &body.to_string(),
            )
            .expect("the node runs")
        })
    }

    /// Starts a request for the model `held`, and returns its connection once the provider has the request.
    fn hold(&self, prefix: &str) -> TcpStream {
        assert_eq!(self.post(prefix, &json!({"model": "spare"})).status, 200);

        let body = r#"{"model":"held"}"#;
        let mut client = TcpStream::connect(self.cluster.nodes[0].http).expect("the node runs");
        let headers = format!("host: llm\r\nx-api-key: {}\r\ncontent-length: {}", self.key, body.len());
        write!(client, "POST {prefix}/responses HTTP/1.1\r\n{headers}\r\n\r\n{body}").expect("it is sent");
        wait_until("the provider has the request", || self.main.served() == 1);
        client
    }

    fn wait_for_metric(&self, parts: &[&str], value: &str) {
        self.cluster.wait(0, "/metrics", &format!("at {value} for {parts:?}"), |metrics| {
            metrics.body.lines().any(|line| {
                parts.iter().all(|part| line.contains(part)) && line.ends_with(&format!(" {value}"))
            })
        });
    }
}

#[test]
fn a_result_without_content_falls_back_and_counts_towards_the_cooldown() {
    let setup = Setup::start();
    for (model, failures) in [("bad-key", 1), ("silent", 3), ("no-credit", 1), ("stalls", 3), ("html", 3)] {
        for _ in 0..=failures {
            let response = setup.post("/v1", &json!({"model": model, "stream": model == "stalls"}));
            assert_eq!(
                (response.status, response.header("quorumgate-model")),
                (200, Some("spare")),
                "{model}"
            );
        }
        wait_until(&format!("{model} was tried {failures} times"), || {
            setup.main.count(&format!("\"{model}\"")) == failures
        });
    }

    // The provider may charge for an attempt that has timed out, but not for one that it has rejected.
    setup.cluster.wait(0, "/v1/usage?tenant=acme", "waived", |usage| {
        let rows = usage.json()["usage"].as_array().cloned().unwrap_or_default();
        let is_waived = |model: &str| {
            rows.iter()
                .any(|row| row["key"]["model"] == model && row["lost"] != "0" && row["lost"] == row["waived"])
        };
        ["silent", "stalls", "bad-key", "spare"].map(is_waived) == [true, true, false, false]
    });
}

#[test]
fn a_clients_error_moves_no_other_request() {
    let setup = Setup::start();
    assert_eq!(setup.post("/v1", &json!({"model": "other-misspelled"})).body, OUTPUT);

    for _ in 0..2 {
        assert_eq!(setup.post("/own-key", &json!({"model": "bad-key"})).status, 401);
        assert!(
            setup.post("/v1", &json!({"model": "other-too-long"})).body.contains("context_length_exceeded")
        );
    }
    assert_eq!(setup.spare.served(), 1);
}

#[test]
fn a_cooldown_does_not_take_an_invalid_client_key_to_the_operators_fallback() {
    let setup = Setup::start();
    let request = json!({"model": "bad-key"});
    assert_eq!(setup.post("/v1", &request).body, OUTPUT);

    assert_eq!(setup.post("/own-key", &request).status, 401);
    assert_eq!(setup.spare.served(), 1);
}

#[test]
fn a_429_for_one_client_falls_back_without_a_cooldown() {
    let setup = Setup::start();
    for (prefix, model) in [("/v1", "other-too-large"), ("/own-key", "other-limited")] {
        for _ in 0..4 {
            assert_eq!(setup.post(prefix, &json!({"model": model})).body, OUTPUT);
        }
        wait_until(&format!("{model} was tried each time"), || setup.main.count(model) == 4);
    }
}

#[test]
fn encrypted_reasoning_stays_with_the_account_that_can_read_it() {
    let setup = Setup::start();
    let turn =
        |model| json!({"model": model, "input": [{"type": "reasoning", "encrypted_content": "sealed"}]});

    let statuses =
        ["bad-key", "bad-key", "other-account"].map(|model| setup.post("/v1", &turn(model)).status);
    assert_eq!((statuses, setup.spare.served()), ([401, 401, 200], 1));
}

#[test]
fn no_fallback_starts_after_the_client_has_left() {
    let setup = Setup::start();
    let detached = ["quorumgate_capacity_used", "detached", "total"];
    drop(setup.hold("/v1"));
    setup.wait_for_metric(&detached, "1");

    setup.release.get_or_init(|| ());
    setup.wait_for_metric(&detached, "0");
    assert_eq!(setup.spare.served(), 1);
}

#[test]
fn time_in_the_queue_does_not_count_against_the_total_timeout() {
    let setup = Setup::start();
    let _client = setup.hold("/first");
    let release = Arc::clone(&setup.release);
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(4));
        release.get_or_init(|| ());
    });

    assert_eq!(setup.post("/queued", &json!({"model": "spare"})).body, OUTPUT);
    assert!(setup.release.get().is_some(), "the request has queued");
}

#[test]
fn a_free_fallback_serves_although_its_budget_is_overdrawn() {
    let setup = Setup::start();
    setup.post("/v1", &json!({"model": "spare"}));
    setup.cluster.wait(0, "/v1/usage?tenant=acme", "billed", |usage| usage.body.contains("0.000035"));
    let gateway = setup.gateway.replace("input: 1, output: 1", "input: 0, output: 0");
    ok(&setup.cluster.apply(&gateway.replace("limit: 5,", "limit: 0.00001,")));

    assert_eq!(setup.post("/v1", &json!({"model": "bad-key"})).body, OUTPUT);
}

#[test]
fn a_fallback_without_a_price_for_an_offered_tool_serves_and_alerts() {
    let setup = Setup::start();
    assert_eq!(
        setup.post("/v1", &json!({"model": "bad-key", "tools": [{"type": "web_search"}]})).body,
        OUTPUT
    );

    setup.wait_for_metric(&["quorumgate_model_unpriced_tool_calls_total", "spare", "web_search"], "1");
    setup
        .cluster
        .wait(0, "/v1/overview", "alerting", |overview| overview.body.contains("unpriced-tool/web_search"));
}

#[test]
fn explain_names_the_timeout_of_a_model() {
    let setup = Setup::start();
    let response = setup.post("/v1", &json!({"model": "silent", "previous_response_id": "r"}));
    assert_eq!(response.status, 504);

    let path = format!("/v1/requests/{}", response.header("x-request-id").expect("an ID"));
    setup.cluster.wait(0, &path, "explained", |record| record.body.contains("models.silent.timeout"));
}
