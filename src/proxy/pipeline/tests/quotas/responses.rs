//! What clients see of calendar quotas: headers, rejections, and their own usage.

use serde_json::{Value, json};

use super::*;

const RESPOND: Script = |_, _| UpstreamAction::Respond(OK);

fn json_of(body: &str) -> Value {
    serde_json::from_str(body).expect("JSON")
}

#[tokio::test(start_paused = true)]
async fn an_exhausted_quota_says_when_its_period_ends() {
    let route = "upstream: blue, quotas: [q], rate_limit_headers: {x_ratelimit: true}";
    let mut fixture = Fixture::public("q: {key: all, limit: 2, period: day}", route, RESPOND).await;
    // The test clock starts at 08:00 UTC.
    let is_midnight = |seconds: Option<&str>| {
        (57_540..=57_600).contains(&seconds.and_then(|text| text.parse().ok()).unwrap_or(0))
    };

    for (status, left) in [("200", "1"), ("200", "0"), ("429", "0")] {
        let (head, _) = fixture.client.request(GET).await;
        assert_eq!(&head[9..12], status);
        assert_eq!(header(&head, "ratelimit-policy"), Some("\"q\";q=2;w=86400"));
        let reset =
            header(&head, "ratelimit").and_then(|value| value.strip_prefix(&format!("\"q\";r={left};t=")));
        assert!(is_midnight(reset) && is_midnight(header(&head, "x-ratelimit-reset")), "{head}");
        assert_eq!(header(&head, "x-ratelimit-remaining"), Some(left));
    }

    let (head, body) = fixture.client.request(GET).await;
    assert!(is_midnight(header(&head, "retry-after")), "{head}");
    assert_eq!(header(&head, "x-should-retry"), Some("false"));
    let problem = json_of(&body);
    assert_eq!(problem["type"], "urn:quorumgate:problem:quota-exhausted");
    assert_eq!(problem["violated-policies"], json!(["q"]));
    assert!(
        problem["detail"]
            .as_str()
            .is_some_and(|text| text.starts_with("Quota \"q\" is exhausted. It resets in 1")),
        "{body}"
    );
    assert_eq!(problem["error"], Value::Null);

    fixture.client.send(&GET.replace("\r\n\r\n", "\r\ncontent-type: application/grpc\r\n\r\n")).await;
    let head = read_head(&mut fixture.client.stream).await.expect("a response");
    assert_eq!(header(&head, "grpc-status"), Some("8"));
}

#[tokio::test(start_paused = true)]
async fn money_is_advertised_in_millionths_and_credit_has_no_reset() {
    let quotas = "q: {key: all, unit: USD, limit: 1.5, period: never}, \
        free: {key: all, limit: unlimited, period: day}";
    let route =
        "upstream: blue, quotas: [{quota: q, cost: 1}, free], rate_limit_headers: {x_ratelimit: true}";
    let mut fixture = Fixture::public(quotas, route, RESPOND).await;
    let (head, _) = fixture.client.request(GET).await;
    assert_eq!(header(&head, "ratelimit-policy"), Some("\"q\";q=1500000;qu=\"micro-usd\""));
    assert_eq!(header(&head, "ratelimit"), Some("\"q\";r=500000"));
    assert_eq!(
        [header(&head, "x-ratelimit-unit"), header(&head, "x-ratelimit-reset")],
        [Some("micro-usd"), None]
    );
    let (head, body) = fixture.client.request(GET).await;
    assert_eq!([header(&head, "retry-after"), header(&head, "x-should-retry")], [None, Some("false")]);
    assert_eq!(
        json_of(&body)["detail"],
        "Quota \"q\" has 0.5 USD left, but the request may cost 1. It does not reset."
    );
}

#[tokio::test(start_paused = true)]
async fn a_metered_route_reserves_and_settles_and_its_errors_suit_the_sdks() {
    const ANSWER: &str =
        "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 11\r\n\r\n{\"cost\":30}";
    let quota = "q: {key: all, unit: tokens, limit: 100, period: month, wait: 10ms}";
    let route = "upstream: blue, quotas: [q], meter: {pointer: /cost, reserve: 60}";
    let fixture =
        Fixture::public(quota, route, |_, _| UpstreamAction::RespondAfter(Duration::from_secs(5), ANSWER))
            .await;

    let mut first = fixture.begin(GET).await;
    let (head, body) = fixture.client.another().await.request(GET).await;
    assert_eq!([header(&head, "retry-after"), header(&head, "x-should-retry")], [Some("1"), None]);
    let error = json!({
        "message": "Quota \"q\" is reserved by requests in progress.",
        "type": "rate_limit_error",
        "code": "quota-reserved",
        "status": "RESOURCE_EXHAUSTED",
    });
    assert_eq!(json_of(&body)["error"], error);

    assert_eq!(first.read_response().await.1, "{\"cost\":30}");
    // The second request is metered although its client leaves.
    drop(fixture.begin(GET).await);
    assert_eq!(fixture.booked().await, [60, 0, 0]);

    let (_, body) = fixture.client.another().await.request(GET).await;
    assert_eq!(json_of(&body)["error"]["type"], "insufficient_quota");
}

#[tokio::test(start_paused = true)]
async fn shadow_quotas_reject_nothing_and_are_not_advertised() {
    let quotas = format!(
        "q: {{key: all, limit: 1, period: month, mode: shadow}}, rate: {{key: all, limit: {BUCKET}, \
         mode: shadow}}"
    );
    let mut fixture =
        Fixture::public(&quotas, "upstream: blue, quotas: [q, {quota: rate, cost: 5}]", RESPOND).await;
    for _ in 0..3 {
        let (head, _) = fixture.client.request(GET).await;
        assert!(head.starts_with("http/1.1 200") && !head.contains("ratelimit"), "{head}");
    }
    assert_eq!(fixture.booked().await, [1, 0, 2]);
    assert_eq!(fixture.log(), ["200 q=1+0", "200 q=1+0 shadow:q", "200 q=1+0 shadow:q shadow:rate"]);
}

#[tokio::test(start_paused = true)]
async fn a_caller_sees_only_its_own_usage() {
    let configuration = "\
quotas:
  monthly: {key: tenant, limit: 10, period: month}
  shared: {key: all, limit: 10, period: month}
  trial: {key: tenant, limit: 1, period: day, mode: shadow}
  parallel: {key: tenant, concurrent: 5}
  by-team: {key: {claim: team}, limit: 10, period: day}
routes:
  - {name: v1, match: {path: /v1}, upstream: blue, access: {issuers: [dev]}, quotas: [monthly, shared, trial, parallel, by-team]}
  - {name: usage, match: {path: /usage}, usage: true, access: {issuers: [dev]}}";
    let mut fixture = Fixture::start(configuration, RESPOND).await;
    for _ in 0..3 {
        assert_eq!(fixture.outcome(&get_as("acme", "/v1")).await, "200");
    }

    for (tenant, used, remaining) in [("acme", "3", "7"), ("globex", "0", "10")] {
        let (head, body) = fixture.client.request(&get_as(tenant, "/usage?tenant=acme")).await;
        assert_eq!(header(&head, "cache-control"), Some("no-store"));
        let rows = json_of(&body)["usage"].as_array().expect("rows").clone();
        let rows: Vec<Value> =
            rows.iter().map(|row| json!([row["quota"], row["key"], row["used"], row["remaining"]])).collect();
        assert_eq!(rows, [json!(["monthly", {"tenant": tenant}, used, remaining])]);
    }

    assert_eq!(fixture.outcome(&GET.replace("/v1/a", "/usage")).await, "401 no-token");
    assert_eq!(
        fixture.outcome(&get_as("acme", "/usage").replace("GET", "DELETE")).await,
        "405 method-not-allowed"
    );
}
