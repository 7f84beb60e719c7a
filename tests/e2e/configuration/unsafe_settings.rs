//! A new configuration with an unsafe setting is rejected. A stored one keeps serving, and raises an alert.

use serde_json::json;

use crate::support::{Cluster, ok, quorumgate, request, wait_until};

const SAFE: &str = "upstreams: {echo: {endpoints: [\"http://127.0.0.1:1\"]}}
routes:
  - {name: ping, match: {path: /ping}, respond: {status: 204}, access: public}
  - {name: admin, match: {path: /admin}, upstream: echo, access: {api_keys: true}}
";
const DETOUR: &str =
    "  - {name: v1, match: {path: /v1}, upstream: echo, access: public, strip_prefix: true}\n";

fn alert_details(cluster: &Cluster) -> Option<String> {
    let overview = cluster.admin(0, "/v1/overview").json();
    let alerts = overview["troubles"].as_array().expect("a list");
    let alert = alerts.iter().find(|alert| alert["key"] == "unsafe-configuration")?;
    Some(alert["details"].to_string())
}

#[test]
fn an_unsafe_file_is_rejected_until_a_comment_accepts_its_finding() {
    // given a file in which /v1/admin bypasses the key of /admin
    let cluster = Cluster::start(1, SAFE);
    let folder = cluster.folder.path();
    let text = format!("{SAFE}{DETOUR}");
    std::fs::write(folder.join("next.yaml"), &text).expect("written");
    let post =
        |body: &str| request(cluster.nodes[0].admin, "POST", "/v1/config", &[], body).expect("it runs");

    // then every command and the admin API reject it
    let checked = quorumgate(folder, &["check", "next.yaml"]);
    assert_eq!(checked.status.code(), Some(1));
    for command in ["plan", "apply"] {
        let output = cluster.run(&[command, "next.yaml"]);
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("/v1/admin"), "{output:?}");
    }
    let canonical = config::gateway::parse(&text).expect("valid").value.to_canonical_json();
    for body in [&text, &canonical] {
        let posted = post(body);
        assert_eq!(posted.status, 422, "{posted:?}");
        assert!(posted.json()["detail"].to_string().contains("/v1/admin"), "{posted:?}");
    }
    assert_eq!(cluster.status(0)["revision"], 1);

    // when a comment has the ID that `check` printed, then both accept it
    let printed = String::from_utf8(checked.stdout).expect("UTF-8");
    let (_, id) = printed.split_once("[ID ").expect(&printed);
    let accepted = format!("{text}# suppress-warning: {}\n", &id[..16]);
    assert_eq!(post(&accepted).status, 200);
    ok(&cluster.apply(&accepted));
}

#[test]
fn a_stored_unsafe_revision_serves_raises_an_alert_and_can_be_rolled_back_to() {
    // given a revision from a client that does not reject unsafe settings
    let cluster = Cluster::start(1, SAFE);
    let text = format!("{SAFE}{DETOUR}");
    let document = config::gateway::parse(&text).expect("valid").value;
    let headers = [("content-type", api::config::ConfigSource::MEDIA_TYPE)];
    let body = json!({"document": document, "text": text}).to_string();
    let stored = request(cluster.nodes[0].admin, "POST", "/v1/config", &headers, &body).expect("it runs");
    assert_eq!(stored.status, 200, "{stored:?}");

    // then it serves, and the alert names the bypass
    assert_eq!(cluster.get(0, "/ping", None).status, 204);
    let details = wait_until("the alert fires", || alert_details(&cluster));
    assert!(details.contains("/v1/admin"), "{details}");

    // and a safe revision resolves the alert, until a rollback raises it again
    ok(&cluster.apply(SAFE));
    wait_until("the alert is resolved", || alert_details(&cluster).is_none());
    ok(&cluster.run(&["rollback", "2"]));
    wait_until("the alert fires again", || alert_details(&cluster));
}
