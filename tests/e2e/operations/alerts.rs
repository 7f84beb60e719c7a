//! Alerts reach their receivers and the overview, and `quorumgate incident` reports them afterwards.

use std::sync::{Arc, Mutex};

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::support::{self, Behavior, Cluster, GATEWAY, Upstream, gateway_with_stock, ok};

const SECRET: &str = "a-test-secret-that-protects-nothing-at-all";

/// The alerts received so far. Verifies the signature of each message.
fn alerts(received: &Mutex<Vec<String>>) -> Vec<Value> {
    let messages = received.lock().expect("no panic").clone();
    let read = |message: &String| -> Vec<Value> {
        let (head, body) = message.split_once("\r\n\r\n").expect("a head");
        let header = |name: &str| {
            let mut lines = head.lines().filter_map(|line| line.split_once(": "));
            lines.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.to_owned())
        };
        let signed = format!(
            "{}.{}.{body}",
            header("webhook-id").expect("an id"),
            header("webhook-timestamp").expect("a time")
        );
        let signature = header("webhook-signature").expect("a signature");
        let signature = STANDARD.decode(signature.strip_prefix("v1,").expect("version 1")).expect("base64");
        let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
        hmac::verify(&key, signed.as_bytes(), &signature).expect("the signature is valid");
        let message: Value = serde_json::from_str(body).expect("JSON");
        message["alerts"].as_array().cloned().expect("a list")
    };
    messages.iter().flat_map(read).collect()
}

#[test]
fn unreachable_node_alert_fires_and_resolves_despite_receiver_errors() {
    // given a receiver that fails its first two requests
    let received = Arc::<Mutex<Vec<String>>>::default();
    let recorded = received.clone();
    let receiver = Upstream::scripted(move |number, request| {
        if number < 2 {
            return Behavior::Respond("503 Busy", String::new());
        }
        recorded.lock().expect("no panic").push(request.to_owned());
        Behavior::Respond("200 OK", String::new())
    });
    let url = format!("http://{}/hook", receiver.address);
    let settings = format!("alerts: [{{url: \"{url}\", secret: {{file: dev.secret}}}}]\n");
    let mut cluster = Cluster::start_with(3, GATEWAY, &settings);

    // when a follower is killed
    let gone = (cluster.leader() + 1) % 3;
    let has_alert = |status: &str| {
        let key = format!("node-silent/node-{}", gone + 1);
        alerts(&received).iter().any(|alert| alert["key"] == key.as_str() && alert["status"] == status)
    };
    cluster.kill(gone);

    // then the alert fires, and is resolved after a restart
    let watcher = cluster.leader();
    cluster.wait(watcher, "/livez", "firing", |_| has_alert("firing"));
    assert!(!has_alert("resolved"));
    cluster.start_node(gone);
    cluster.wait(watcher, "/livez", "resolved", |_| has_alert("resolved"));
}

#[test]
fn incident_reports_a_leader_crash_as_text_html_and_simulation_plan() {
    let mut cluster = Cluster::start(3, GATEWAY);

    // when the leader is killed, and started again once the others have noticed it
    let leader = cluster.leader();
    let watcher = (leader + 1) % 3;
    let name = format!("node-{}", leader + 1);
    let silent = &format!("node-silent/{name}");
    cluster.kill(leader);
    let has_event = |is_resolved: bool| {
        move |answer: &support::Response| {
            let body = answer.json();
            let events = body["events"].as_array().cloned().unwrap_or_default();
            events
                .iter()
                .any(|event| event["ended_ms"].is_null() != is_resolved && event["key"] == silent.as_str())
        }
    };
    cluster.wait(watcher, "/v1/events", "firing", has_event(false));
    cluster.start_node(leader);
    cluster.wait(watcher, "/v1/events", "resolved", has_event(true));

    // then any node reports it, also with the released flag names
    let output =
        ok(&cluster.run(&["incident", "--from", "10min", "--html", "page.html", "--sim-plan", "plan.yaml"]));
    assert!(output.contains(&format!("{name} is unreachable (")), "{output}");
    let is_successor = |line: &str| line.contains("was elected") && !line.contains(&name);
    assert!(output.lines().any(is_successor), "{output}");
    let written = |file: &str| std::fs::read_to_string(cluster.folder.path().join(file)).expect("written");
    assert!(written("page.html").contains(&format!("{name} is unreachable")));
    let plan = written("plan.yaml");
    assert!(written("page.html").contains("<h2>Timeline</h2>"));
    // The simulator numbers nodes by when they joined.
    let members = cluster.status(watcher)["members"].as_array().cloned().expect("a list");
    let number = members.iter().position(|member| member["name"] == name.as_str()).expect("a member") + 1;
    assert!(plan.contains(&format!("s kill node-{number} for ")) && plan.contains("    routes:"), "{plan}");
}

#[test]
fn slo_alert_counts_the_requests_of_all_nodes() {
    // given a route whose upstream is down
    let gateway = GATEWAY.replace("{name: dead,", "{name: dead, slo: {availability: 99.9%},");
    let cluster = Cluster::start(3, &gateway);
    let token = cluster.token("acme", &[]);

    // when some requests fail at each node, and no node alone has seen enough of them
    for node in [0, 1, 2].repeat(4) {
        assert!(cluster.get(node, "/dead", Some(&token)).status >= 500);
    }

    // then every node reports the same alert
    let expected = "Route dead is missing its availability SLO: 100% of requests failed in the last hour \
                    (error budget 0.1%)";
    for node in [0, 1, 2] {
        cluster.wait(node, "/v1/overview", "names the route", |answer| {
            let alerts = answer.json()["troubles"].as_array().cloned().unwrap_or_default();
            alerts.iter().any(|it| it["key"] == "objective/dead/availability" && it["what"] == expected)
        });
    }
    let output = ok(&cluster.run(&["latency"]));
    assert!(output.contains("dead: 100% of requests missed the availability SLO"), "{output}");
}

#[test]
fn quota_usage_alert_fires_before_the_tenant_is_rate_limited() {
    // given a tenant with a burst of 100 and a rate of one per minute
    let cluster = Cluster::start(3, &gateway_with_stock());
    let token = cluster.token("acme", &[]);

    // when it has sent 90 of them, to all nodes
    cluster.spend(90, "/stock", &token);

    // then every node reports the alert
    for node in [0, 1, 2] {
        cluster.wait(node, "/v1/overview", "names the tenant", |answer| {
            let alerts = answer.json()["troubles"].as_array().cloned().unwrap_or_default();
            alerts.iter().any(|it| it["key"] == "tenant/acme/stock")
        });
    }
}

#[test]
fn only_a_503_with_a_body_is_maintenance_and_misses_no_objective() {
    // given a maintenance page, and a route that an import could not convert
    let gateway = "routes:
  - {name: closed, match: {path: /closed}, access: public, respond: {status: 503, body: Later},
     slo: {availability: 99%}}
  - {name: broken, match: {path: /broken}, access: public, respond: {status: 503}, slo: {availability: 99%}}
";
    let cluster = Cluster::start(1, gateway);

    // when a client calls both
    assert_eq!(["/closed", "/broken"].map(|path| cluster.get(0, path, None).status), [503, 503]);

    // then only the second is a failure in the metrics
    let labels = ["\"closed\",error_type=\"maintenance\"", "\"broken\",error_type=\"503\""];
    let metrics =
        cluster.wait(0, "/metrics", "counting", |it| labels.iter().all(|label| it.body.contains(label)));
    let missed: Vec<&str> =
        metrics.body.lines().filter(|line| line.starts_with("quorumgate_objective_missed_total")).collect();
    assert!(matches!(missed[..], [only] if only.contains("broken")), "{missed:?}");
}
