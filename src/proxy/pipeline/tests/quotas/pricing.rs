//! What clients see of soft limits, overflow into credit, exemptions and past periods.

use serde_json::Value;

use super::*;

impl Fixture {
    /// `/v1` has these charges, and reports a cost of 3. `/usage` shows the usage.
    async fn selling(top_level: &str, charges: &str) -> Self {
        let configuration = format!(
            "{top_level}
rate_limit_headers: {{x_ratelimit: true}}
routes:
  - {{name: v1, match: {{path: /v1}}, upstream: blue, access: {{issuers: [dev]}}, quotas: [{charges}]}}
  - {{name: usage, match: {{path: /usage}}, usage: true, access: {{issuers: [dev]}}}}"
        );
        let script: Script =
            |_, _| UpstreamAction::Respond("HTTP/1.1 200 OK\r\nx-cost: 3\r\ncontent-length: 0\r\n\r\n");
        Self::start(&configuration, script).await
    }

    /// The head of the response to tenant `acme`, and its JSON body if it has one.
    async fn get(&self, path: &str) -> (String, Value) {
        let (head, body) = self.client.another().await.request(&get_as("acme", path)).await;
        (head, serde_json::from_str(&body).unwrap_or_default())
    }

    /// `quota=used` for each row.
    async fn own_usage(&self, query: &str) -> Vec<String> {
        let (head, body) = self.get(&format!("/usage{query}")).await;
        let rows = body["usage"].as_array().expect(&head).iter();
        rows.map(|row| format!("{}={}", row["quota"], row["used"]).replace('"', "")).collect()
    }
}

/// The `RateLimit` header of one quota, without its reset time.
fn state(head: &str) -> String {
    let parts = header(head, "ratelimit").unwrap_or_default().split(';');
    parts.filter(|part| !part.starts_with("t=")).collect::<Vec<_>>().join(";")
}

#[tokio::test(start_paused = true)]
async fn a_soft_limit_shows_its_included_amount_and_its_bound() {
    let quotas = "quotas: {q: {key: tenant, limit: {included: 5, up_to: 12}, period: day}}";
    let fixture = Fixture::selling(quotas, "{quota: q, cost: {reserve: 8, settle: {header: x-cost}}}").await;
    for (left, included) in [(9, "2"), (6, "0")] {
        let (head, _) = fixture.get("/v1").await;
        assert_eq!(header(&head, "ratelimit-policy"), Some("\"q\";q=12;w=86400;quorumgate-included=5"));
        assert_eq!(state(&head), format!("\"q\";r={left};quorumgate-included={included}"));
        assert_eq!(header(&head, "x-ratelimit-included-remaining"), Some(included));
    }
    let (_, problem) = fixture.get("/v1").await;
    assert!(problem.to_string().contains("It includes 5 requests, and allows up to 12"), "{problem}");
    let (_, body) = fixture.get("/usage").await;
    let figures = ["included", "limit", "used", "overage"].map(|name| body["usage"][0][name].clone());
    assert_eq!(figures, ["5", "12", "5", "1"]);
}

#[tokio::test(start_paused = true)]
async fn a_soft_limit_without_a_bound_never_tells_the_client_to_wait() {
    let quotas = "quotas: {q: {key: tenant, limit: {included: 2, up_to: unlimited}, period: day}}";
    let fixture = Fixture::selling(quotas, "q").await;
    for included in [1, 0, 0] {
        let (head, _) = fixture.get("/v1").await;
        assert_eq!(state(&head), format!("\"q\";r=999999999999999;quorumgate-included={included}"));
    }
}

#[tokio::test(start_paused = true)]
async fn credit_pays_after_the_included_amount() {
    for key in ["tenant", "[tenant, client, route]"] {
        let quotas = format!(
            "quotas: {{q: {{key: {key}, limit: 2, period: day, overflow: top-up}}, top-up: {{key: {key}, \
             limit: 2, period: never}}}}"
        );
        let fixture = Fixture::selling(&quotas, "q").await;
        assert_eq!(fixture.own_usage("").await, ["q=0", "top-up=0"]);
        for expected in ["\"q\";r=1", "\"top-up\";r=2", "\"top-up\";r=1", "\"top-up\";r=0"] {
            assert_eq!(state(&fixture.get("/v1").await.0), expected);
        }
        assert_eq!(fixture.log()[1..], ["200 q=1+0", "200 q=1+0", "200 top-up=1+0", "200 top-up=1+0"]);
        let (head, problem) = fixture.get("/v1").await;
        assert!(header(&head, "retry-after").is_some(), "{head}");
        let detail = problem["detail"].as_str().unwrap_or_default();
        assert!(detail.ends_with(" Prepaid quota \"top-up\" is exhausted."), "{detail}");
        assert_eq!(fixture.own_usage("").await, ["q=2", "top-up=2"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_fits_no_period_is_not_told_to_wait() {
    for (limit, cause) in
        [(0, "has a limit of 0 requests"), (4, "allows 4 requests per period, but the request may cost 5")]
    {
        let top_level = format!(
            "quotas: {{q: {{key: tenant, limit: 100, period: day}}}}\n\
             tenants: {{acme: {{limits: {{q: {limit}}}}}}}"
        );
        let (head, problem) = Fixture::selling(&top_level, "{quota: q, cost: 5}").await.get("/v1").await;
        assert_eq!(problem["detail"], format!("Quota \"q\" {cause}, so waiting does not help."));
        assert_eq!([header(&head, "retry-after"), header(&head, "x-ratelimit-reset")], [None, None]);
    }
}

#[tokio::test(start_paused = true)]
async fn unlimited_exempts_a_tenant_from_only_that_rate_limit() {
    let top_level = format!(
        "quotas: {{rate: {{key: tenant, limit: {BUCKET}}}, q: {{key: tenant, limit: 100, period: day}}}}
plans: {{internal: {{limits: {{rate: unlimited}}}}}}
tenants: {{acme: {{plan: internal}}, capped: {{plan: internal, limits: {{rate: {BUCKET}}}}}}}"
    );
    let fixture = Fixture::selling(&top_level, "{quota: rate, cost: 5}, q").await;
    for (left, outcome) in [(99, "200"), (98, "200"), (97, "429 over-quota")] {
        assert_eq!(state(&fixture.get("/v1").await.0), format!("\"q\";r={left}"));
        assert_eq!(fixture.outcome(&get_as("capped", "/v1")).await, outcome);
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_reads_its_own_past_periods() {
    let fixture =
        Fixture::selling("quotas: {q: {key: tenant, limit: 100, period: minute, keep_periods: 5}}", "q")
            .await;
    for tenants in [["acme", "globex"], ["acme", "acme"]] {
        for tenant in tenants {
            assert_eq!(fixture.outcome(&get_as(tenant, "/v1")).await, "200");
        }
        sleep(Duration::from_mins(1)).await;
        fixture.ledger.advance_calendar();
    }
    assert_eq!(fixture.own_usage("?period=all").await, ["q=0", "q=2", "q=1"]);
    assert_eq!(fixture.own_usage("?period=previous").await, ["q=2"]);
    let (_, all) = fixture.get("/usage?period=all").await;
    let oldest = all["usage"][2]["period"].as_str().expect("a name");
    assert_eq!(fixture.own_usage(&format!("?period={oldest}")).await, ["q=1"]);
    assert_eq!(fixture.own_usage(&format!("?period={}", &oldest[..7])).await.len(), 3);
    for bad in ["last", "", "2026-13", "all&period=previous"] {
        assert_eq!(fixture.outcome(&get_as("acme", &format!("/usage?period={bad}"))).await, "400 malformed");
    }
}
