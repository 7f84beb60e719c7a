//! One caller cannot exhaust the idempotency store for the others; operators see it coming and can free it.

use crate::support::{Behavior, Cluster, Upstream, ok, request};

fn gateway(upstream: &Upstream) -> String {
    format!(
        "upstreams: {{big: {{endpoints: [\"http://{}\"]}}}}\nroutes:\n\
         - {{name: flooded, match: {{path: /flooded}}, upstream: big, access: public, \
            idempotency_keys: {{}}}}\n\
         - {{name: pay, match: {{path: /pay}}, upstream: big, access: public, idempotency_keys: {{}}}}\n",
        upstream.address
    )
}

#[test]
fn a_full_share_of_the_idempotency_store_spares_others_raises_an_alert_and_can_be_purged() {
    let upstream = Upstream::scripted(|_, _| Behavior::Respond("200 OK", "x".repeat(65_000)));
    let cluster = Cluster::start(1, &gateway(&upstream));
    let post = |path: &str, key: &str| {
        request(cluster.nodes[0].http, "POST", path, &[("idempotency-key", key)], "x").expect("the node runs")
    };

    // when one address fills its share on one route
    let rejected = (0..1_500).map(|number| post("/flooded", &number.to_string())).find(|it| it.status == 429);
    let rejected = rejected.expect("the share has a limit");
    assert_eq!(rejected.json()["type"], "urn:quorumgate:problem:too-many-idempotency-keys");

    // then other routes are served, and the alert names the route
    assert_eq!(post("/pay", "order").status, 200);
    let has_alert = |body: &str| body.contains(" on route flooded in idempotency_bytes");
    cluster.wait(0, "/v1/overview", "alerting", |response| has_alert(&response.body));

    // and a purge frees that route's records alone
    let printed = ok(&cluster.run(&["idempotency", "purge", "--route", "flooded"]));
    assert!(printed.starts_with("Idempotency records purged: 10"), "{printed}");
    assert_eq!(post("/flooded", "new").status, 200);
    assert_eq!(post("/pay", "order").header("idempotency-replayed"), Some("true"));
    cluster.wait(0, "/v1/overview", "resolved", |response| !has_alert(&response.body));
}
