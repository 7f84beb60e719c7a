//! A rejected change reports the reason, and changes nothing.

use crate::support::{self, Cluster, quorumgate, request};

const GATEWAY: &str = "
upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}
routes: [{name: open, match: {path: /open}, upstream: echo, access: public}]
";

#[test]
fn rejected_changes_report_the_reason_and_change_nothing() {
    // given a node at revision 1
    let cluster = Cluster::start(1, GATEWAY);
    let admin = cluster.nodes[0].admin;
    let apply = |revision: &str| {
        let args = ["apply", "--admin", &admin.to_string(), "--expect-revision", revision, "gateway.yaml"];
        let output = quorumgate(cluster.folder.path(), &args);
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };

    // when a change expects another revision
    let (code, stderr) = apply("9");

    // then it is rejected with the reason
    assert_eq!(code, Some(2), "{stderr}");
    let expected = "quorumgate: not applied (409 Conflict): The active revision is 1, not 9. ";
    assert!(stderr.starts_with(expected), "{stderr}");
    assert_eq!(cluster.status(0)["revision"], 1);
    assert_eq!(apply("1"), (Some(0), String::new()));

    // when a body is too large or a query is invalid, then the response is a problem document
    let post = |path: &str, body: &str| request(admin, "POST", path, &[], body).expect("the node runs");
    let large = post("/v1/config", &"x".repeat((16 << 20) + 1));
    assert_eq!(large.status, 413, "{large:?}");
    assert_eq!(
        large.json()["detail"],
        "The request body of 16777217 bytes exceeds the limit of 16777216 bytes.",
        "{large:?}"
    );
    let query = post("/v1/config?expected=nine", GATEWAY);
    assert_eq!((query.status, query.header("content-type")), (400, Some("application/problem+json")));
    assert!(query.json()["detail"].as_str().is_some_and(|detail| detail.contains("expected")), "{query:?}");
    assert_eq!(cluster.status(0)["revision"], 1);

    // when the connection is refused, then the command knows that nothing was changed
    let closed_port = support::loopback(support::port()).to_string();
    let output = quorumgate(cluster.folder.path(), &["apply", "--admin", &closed_port, "gateway.yaml"]);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        stderr.starts_with("quorumgate: not applied: ") && stderr.contains("the node is running"),
        "{stderr}"
    );
}
