//! The audit trail cannot be bypassed, and user input cannot inject terminal control sequences.

use std::assert_matches;
use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::json;

use super::wait_for_audit;
use crate::support::signer::Signer;
use crate::support::{Cluster, GATEWAY, TIMEOUT, ok, request};

/// Sends `head` and `body` as they are, and returns the status line's beginning.
fn send(cluster: &Cluster, head: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(cluster.nodes[0].admin).expect("the node runs");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    write!(stream, "{head}\r\nhost: localhost\r\n\r\n{body}").expect("written");
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("a response");
    String::from_utf8_lossy(&status).into_owned()
}

#[test]
fn an_entry_names_the_target_however_the_request_is_sent() {
    let cluster = Cluster::start(1, GATEWAY);
    let post = |path: &str, body: &str| {
        request(cluster.nodes[0].admin, "POST", path, &[], body).expect("it runs").status
    };
    assert_eq!(post(&format!("/v1/keys?{}", "x".repeat(500)), r#"{"name": "long-query"}"#), 200);
    assert_eq!(post("/v1/keys", &format!(r#"{{"name": "long-body"}}{}"#, " ".repeat(9_000))), 200);
    let chunks = "13\r\n{\"name\": \"chunked\"}\r\n0\r\n\r\n";
    assert_eq!(
        send(&cluster, "POST /v1/keys HTTP/1.1\r\ntransfer-encoding: chunked", chunks),
        "HTTP/1.1 200"
    );
    assert_eq!(post("/v1/tenants", "tenants: {acme: {limits: {plenty: 5/s}}}"), 200);
    assert_eq!(post("/v1/keys", r#"["array", null, [], null, null]"#), 422);

    let audit = wait_for_audit(&cluster, "must be a JSON object");
    for target in ["name=long-query", "name=long-body", "name=chunked", "tenant=acme"] {
        assert!(audit.contains(target), "{target} is missing in {audit}");
    }

    // An invalid request has one entry, among the rejected ones.
    assert_eq!(post("/v1/config?message=invalid", ""), 422);
    let audit = wait_for_audit(&cluster, "422 Unprocessable");
    let entries: Vec<&str> = audit.lines().filter(|line| line.contains("message=invalid")).collect();
    assert_matches!(entries[..], [entry] if entry.contains("refused: 422"), "{audit}");
}

#[test]
fn large_yaml_is_accepted_and_changes_are_audited_but_not_plans() {
    let cluster = Cluster::start(1, GATEWAY);
    let yaml = GATEWAY.replace("@UPSTREAM@", &cluster.upstream.address.to_string());
    // Larger than the limit for JSON bodies.
    let yaml = format!("{yaml}# {}\n", "x".repeat(100_000));
    let post =
        |target: &str| request(cluster.nodes[0].admin, "POST", target, &[], &yaml).expect("the node runs");

    assert_eq!(post("/v1/config?dry_run=true").json()["changes"], json!([]));
    assert_eq!(post("/v1/config?message=applied").json()["unconfirmed"], json!([]));
    let rollback = "/v1/config/rollback?revision=1&dry_run=true";
    assert_eq!(
        request(cluster.nodes[0].admin, "POST", rollback, &[], "").expect("the node runs").status,
        200
    );

    let audit = wait_for_audit(&cluster, "POST /v1/config?message=applied");
    assert!(!audit.contains("dry_run"), "{audit}");
}

#[test]
fn a_write_that_matches_no_operation_is_recorded_as_rejected() {
    let cluster = Cluster::start(1, GATEWAY);
    let put = |path: &str| request(cluster.nodes[0].admin, "PUT", path, &[], "").expect("the node runs");

    assert_eq!(put("/v1/unknown").status, 404);
    wait_for_audit(&cluster, "no such path");

    let response = put("/v1/status");
    assert_eq!((response.status, response.header("allow")), (405, Some("GET,HEAD")));
    wait_for_audit(&cluster, "does not support the method");
}

#[test]
fn an_oversized_body_is_rejected_before_it_is_sent() {
    let cluster = Cluster::start(1, GATEWAY);
    for (path, bytes) in [("/v1/config", 17 << 20), ("/v1/keys", 1 << 20)] {
        assert_eq!(
            send(&cluster, &format!("POST {path} HTTP/1.1\r\ncontent-length: {bytes}"), ""),
            "HTTP/1.1 413"
        );
    }
}

#[test]
fn commands_print_no_control_characters_and_no_forged_lines() {
    let cluster = Cluster::start(1, GATEWAY);
    let signer = Signer::new("key");
    std::fs::write(cluster.folder.path().join("o.jwk"), signer.public_jwk().to_string()).expect("written");
    let issuer =
        "issuers:\n  o: {issuer: o, audiences: a, keys: [{algorithm: EdDSA, public_key: {file: o.jwk}}]}\n";
    ok(&cluster.apply(&GATEWAY.replace("issuers:\n", issuer).replace("[dev]", "[dev, o]")));
    let subject = "ann\x1b[2J\u{9b}\u{202e}\nforged";
    let token = signer.token("o", "a", json!({"sub": subject, "tenant": "acme"}));
    let response = cluster.get(0, "/many", Some(&token));
    let id = response.header("x-request-id").expect("every response has one");
    cluster.wait(0, &format!("/v1/requests/{id}"), "a record", |record| record.status == 200);
    ok(&cluster.run(&["revoke", "--subject", subject]));

    for args in [&["explain", id][..], &["explain", id, "--output", "json"], &["audit"]] {
        let printed = ok(&cluster.run(args));
        assert!(printed.contains(r"ann\u001b[2J\u009b\u202e\nforged"), "{args:?}: {printed:?}");
    }
}
