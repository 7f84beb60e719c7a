//! Every node explains a rejected request and reports cluster-wide statistics. Cross-origin pages cannot read
//! them.

use crate::support::{Cluster, GATEWAY, request, wait_until};

#[test]
fn every_node_explains_a_rate_limited_request() {
    let mut cluster = Cluster::start(3, GATEWAY);
    let stdout = |output: std::process::Output| String::from_utf8_lossy(&output.stdout).into_owned();

    // given a tenant over its limit at one node
    let token = cluster.token("acme", &["orders:read"]);
    let refused = (0..20).map(|_| cluster.decided(0, "/orders", &token)).find(|answer| answer.status == 429);
    let refused = refused.expect("the limit is five per minute");
    let id = refused.header("x-request-id").expect("every response has one").to_owned();
    assert_eq!(refused.json()["request_id"], id);

    // then the others explain it, with its tenant
    for node in [1, 2] {
        let record =
            cluster.wait(node, &format!("/v1/requests/{id}"), "explaining", |it| it.status == 200).json();
        let found = ["node", "tenant", "route", "reason"]
            .map(|key| record[key].as_str().unwrap_or_default().to_owned());
        assert_eq!(found, ["node-1", "acme", "orders", "over-quota"]);
        assert_eq!(
            (&record["limits"][0]["quota"], &record["limits"][0]["left"]),
            (&"five-a-minute".into(), &0.into())
        );
    }
    let explanation = stdout(cluster.run(&["explain", &id]));
    assert!(
        explanation.contains("quota five-a-minute: 5/min, 0 left")
            && explanation.contains("quorumgate tenant set"),
        "{explanation}"
    );
    assert!(stdout(cluster.run(&["top"])).contains("acme"));
    assert!(stdout(cluster.run(&["latency"])).contains("orders"));
    cluster.wait(2, "/v1/requests?tenant=acme&reason=over-quota", "listing the request", |list| {
        list.json()["requests"].as_array().is_some_and(|all| all.iter().any(|it| it["id"] == id.as_str()))
    });

    // and for an unknown ID, the error lists what each node holds
    wait_until("node-3 reports its records", || {
        let unknown = cluster.run(&["explain", &"0".repeat(32)]);
        String::from_utf8_lossy(&unknown.stderr).contains("node-3 has 0 records").then_some(()).ok_or(unknown)
    });

    // and a dead node does not block the overview
    cluster.kill(2);
    let all = cluster
        .wait(0, "/v1/overview", "seeing node-2", |all| all.json()["nodes"][1]["status"] == "ready")
        .json();
    assert_eq!(all["nodes"][2]["status"], "silent", "{all}");
}

#[test]
fn the_explanation_of_a_429_names_the_plan() {
    for (limit, of_plan) in [("limit: 5/min", "1/h"), ("limit: 5, period: never", "1")] {
        let plans = format!("\nplans: {{starter: {{limits: {{five-a-minute: {of_plan}}}}}}}\n");
        let gateway = GATEWAY.replace("limit: 5/min", limit) + &plans + "tenants: {acme: {plan: starter}}\n";
        let cluster = Cluster::start(1, &gateway);
        let token = cluster.token("acme", &["orders:read"]);

        let rejected = (0..3).map(|_| cluster.decided(0, "/orders", &token)).find(|it| it.status == 429);
        let rejected = rejected.expect("the plan admits one request");

        let path = format!("/v1/requests/{}", rejected.header("x-request-id").expect("an ID"));
        let record = cluster.wait(0, &path, "explaining", |it| it.status == 200);
        assert!(record.body.contains("The tenant's plan is `starter`."), "{}", record.body);
    }
}

#[test]
fn cross_origin_requests_to_the_admin_api_are_rejected() {
    let cluster = Cluster::start(1, GATEWAY);
    let get = |path: &str, headers: &[(&str, &str)]| {
        request(cluster.nodes[0].admin, "GET", path, headers, "").expect("the node runs").status
    };
    assert_eq!((get("/", &[]), get("/v1/status", &[])), (200, 200));
    assert_eq!(get("/v1/status", &[("origin", "https://shop.example")]), 403);
}

#[test]
fn a_tenant_with_an_exhausted_quota_is_near_its_limit_and_hides_no_other_failure() {
    // given an old failure, and a tenant that keeps sending after it has used 5 of 5
    let cluster = Cluster::start(1, &GATEWAY.replace("limit: 5/min", "limit: 5, period: never"));
    assert_eq!(cluster.get(0, "/missing", None).status, 404);
    let token = cluster.token("acme", &["orders:read"]);
    for _ in 0..70 {
        cluster.decided(0, "/orders", &token);
    }

    // then the overview has both
    let is_near = |overview: &crate::support::Response| overview.json()["near_limits"][0]["percent"] == 100;
    let overview = cluster.wait(0, "/v1/overview", "sampling the usage", is_near).json();
    assert_eq!(overview["near_limits"][0]["tenant"], "acme");
    let requests = overview["requests"].as_array().expect("a list");
    assert_eq!([429, 404].map(|status| requests.iter().filter(|it| it["status"] == status).count()), [19, 1]);
    let setting = &requests[0]["settings"][0];
    assert_eq!([&setting["key"], &setting["value"]], ["quotas.five-a-minute.limit", "5"]);
}
