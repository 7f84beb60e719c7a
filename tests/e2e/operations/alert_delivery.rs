//! A message that an alert receiver or a trace collector rejects, or accepts slowly, does not block later
//! ones.

use std::time::Duration;

use crate::support::{Behavior, Cluster, GATEWAY, Upstream, ok};

/// `respond` returns the status for a request that contains `marker`. All others get 200.
fn start_receiver(marker: &'static str, respond: fn() -> &'static str) -> Upstream {
    Upstream::scripted(move |_, request| {
        Behavior::Respond(if request.contains(marker) { respond() } else { "200 OK" }, String::new())
    })
}

/// A configuration with these upstreams, whose only endpoint is down.
fn with_unhealthy(names: &[&str]) -> String {
    let check = "health_check: {interval: 1s, unhealthy_after: 1}";
    let upstream = |name: &&str| format!("  {name}: {{endpoints: [\"http://127.0.0.1:1\"], {check}}}\n");
    let route = |name: &&str| {
        format!("  - {{name: {name}, match: {{path: /{name}}}, upstream: {name}, access: public}}\n")
    };
    let upstreams: String = names.iter().map(upstream).collect();
    let routes: String = names.iter().map(route).collect();
    format!("upstreams:\n{upstreams}routes:\n{routes}")
}

#[test]
fn an_alert_that_is_rejected_failing_or_accepted_slowly_does_not_block_the_next() {
    // given three receivers that reject, fail or delay the first alert
    let rejecting = start_receiver("upstream/first", || "400 Bad Request");
    let failing = start_receiver("upstream/first", || "500 Internal Server Error");
    let slow = start_receiver("upstream/first", || {
        std::thread::sleep(Duration::from_secs(6));
        "200 OK"
    });
    let receivers = [&rejecting, &failing, &slow];
    let urls = receivers.map(|receiver| format!("{{url: \"http://{}/\"}}", receiver.address));
    let cluster =
        Cluster::start_with(1, &with_unhealthy(&["first"]), &format!("alerts: [{}]\n", urls.join(", ")));
    let all_have = |key: &str| receivers.iter().all(|receiver| receiver.count(key) > 0);
    cluster.get(0, "/first", None);
    cluster.wait(0, "/livez", "sending the first alert", |_| all_have("upstream/first"));

    // when a second alert fires
    ok(&cluster.apply(&with_unhealthy(&["first", "second"])));
    cluster.get(0, "/second", None);

    // then all get it, and only the server error is retried
    cluster.wait(0, "/livez", "sending the second alert", |_| all_have("upstream/second"));
    cluster.wait(0, "/livez", "retrying", |_| failing.count("upstream/first") > 1);
    assert_eq!([rejecting.count("upstream/first"), slow.count("upstream/first")], [1, 1]);
    assert!(cluster.admin(0, "/metrics").body.contains("\nquorumgate_alerts_dropped_total 1\n"));
}

#[test]
fn spans_that_the_collector_rejects_are_not_sent_again() {
    let collector = start_receiver("GET /rare", || "400 Bad Request");
    let settings =
        format!("traces: {{url: \"http://{}/v1/traces\", sample_rate: 100%}}\n", collector.address);
    let cluster = Cluster::start_with(1, GATEWAY, &settings);
    for route in ["rare", "many"] {
        cluster.get(0, &format!("/{route}"), None);
        cluster.wait(0, "/livez", "exporting", |_| collector.count(&format!("GET /{route}")) > 0);
    }
    assert_eq!(collector.count("GET /rare"), 1);
}
