//! `apply` returns only when every node has switched, and a node fails closed on the parts of a configuration
//! that it cannot use.

use std::path::Path;

use crate::support::{Cluster, GATEWAY, OWN_SECRET, own_secret, quorumgate, request};

const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----
MIIBbjCCAROgAwIBAgIUGK0IZxG5LTkIUlI5D8VQhqxf6yowCgYIKoZIzj0EAwIw
DDEKMAgGA1UEAwwBeDAeFw0yNjEyMTcxOTAwMjZaFw0zNjEyMTQxOTAwMjZaMAwx
CjAIBgNVBAMMAXgwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAT40AVZTevqVLKw
3Nv9IzpVjAuRuy9R6yrdIS1RdTUbJnv8LE7Wcnu/Huc/VtvCpkVrFH2xPqvR5fi3
qiuUu2p1o1MwUTAdBgNVHQ4EFgQUAska6YTzlxc7nDDblhrJSdRnLmswHwYDVR0j
BBgwFoAUAska6YTzlxc7nDDblhrJSdRnLmswDwYDVR0TAQH/BAUwAwEB/zAKBggq
hkjOPQQDAgNJADBGAiEAnZ+EVoCTSNU/J8K4OLGJPDuN4oiHz2sNzlu1baauOHcC
IQDHWtVeqEwU8zeIYeJgMDfG+z921HYswtbYavDvlZ4PLA==
-----END CERTIFICATE-----
";

/// The certificate's key.
const P256: &str = "-----BEGIN PUBLIC KEY-----
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE+NAFWU3r6lSysNzb/SM6VYwLkbsv
Uesq3SEtUXU1GyZ7/CxO1nJ7vx7nP1bbwqZFaxR9sT6r0eX4t6orlLtqdQ==
-----END PUBLIC KEY-----
";

const P384: &str = "-----BEGIN PUBLIC KEY-----
MHYwEAYHKoZIzj0CAQYFK4EEACIDYgAEC2/WbmPCwAPVKDgAoGiw+F7UOlnpLYDz
kWtDYN8Za8snZBt614tee21YGb/4y5YChbNh8/N4OMKP53jJvwqBGsPHZiTP0kM0
EmD3xoWbLMebV6aZ3kP9KnqwqpdeuF8s
-----END PUBLIC KEY-----
";

const RSA_1024: &str = "-----BEGIN PUBLIC KEY-----
MIGfMA0GCSqGSIb3DQEBAQUAA4GNADCBiQKBgQDG3AMt4aSTW1BDYG9bgFH60WZY
J27zkQ2WkFHLD69UlE0IuQyl8kqddtJR6xamOhwmor6V0r4J2w51rkyuJ3unYTyV
eGNOVtq9OjEYORzjmjxPqxomTFEo7tNGAS1jzXxlNYbTtiSSKWiZ6eQErWjBW+cC
FDH0sCAuKyl06m4zIQIDAQAB
-----END PUBLIC KEY-----
";

const OPEN: &str = "  - {name: open, match: {path: /open}, upstream: echo, access: public}\n";

/// Adds an issuer with this key, and a route `/theirs` for its tokens.
fn with_key(key: &str) -> String {
    let issuer = format!("issuers:\n  theirs: {{issuer: theirs, audiences: [quorumgate], keys: [{key}]}}\n");
    let route = "  - {name: theirs, match: {path: /theirs}, upstream: echo, \
                 access: {issuers: [theirs], scopes: []}}\n";
    GATEWAY.replace("issuers:\n", &issuer) + OPEN + route
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn a_key_that_no_node_can_use_is_refused_before_it_is_proposed() {
    // given a running node
    let cluster = Cluster::start(1, GATEWAY);
    let keys = [
        ("ES256", Some(P256.replace("PUBLIC", "PRIVATE")), "PEM of a PRIVATE KEY"),
        ("ES256", Some(CERTIFICATE[..300].to_owned()), "the certificate is malformed"),
        ("RS256", Some(CERTIFICATE.to_owned()), "another type of key"),
        ("ES256", Some(P384.to_owned()), "expected"),
        ("RS256", Some(RSA_1024.to_owned()), "1024 bits, expected at least 2048"),
        ("ES256", Some(P256[..100].to_owned()), "expected"),
        ("RS256", Some(P256.to_owned()), "another type of key"),
        ("ES256", None, "public key file theirs.pem"),
    ];

    for (algorithm, pem, message) in keys {
        // when a configuration names an invalid or missing key
        let file = cluster.folder.path().join("theirs.pem");
        match pem {
            Some(pem) => std::fs::write(file, pem).expect("written"),
            None => std::fs::remove_file(file).expect("removed"),
        }
        let document =
            with_key(&format!("{{kid: k, algorithm: {algorithm}, public_key: {{file: theirs.pem}}}}"));
        let applied = cluster.apply(&document);
        let checked = quorumgate(cluster.folder.path(), &["check", "gateway.yaml"]);

        // then `apply` and `check` both reject it, with its position
        let line = document.lines().position(|line| line.contains("theirs.pem")).expect("it is there") + 1;
        for (output, ended) in
            [(text(&applied.stderr), applied.status), (text(&checked.stdout), checked.status)]
        {
            let place = format!("gateway.yaml:{line}:");
            assert!(
                !ended.success() && output.contains(&place) && output.contains(message),
                "{message:?}: {output}"
            );
        }

        // and so does the admin API
        let written = std::fs::read_to_string(cluster.folder.path().join("gateway.yaml")).expect("readable");
        let posted = request(cluster.nodes[0].admin, "POST", "/v1/config", &[], &written).expect("it runs");
        assert!(posted.status == 422 && posted.body.contains("issuers.theirs.keys[0]"), "{posted:?}");
    }
    assert_eq!(cluster.status(0)["revision"], 1);

    // and a valid key is accepted, alone and in its certificate
    for good in [P256, CERTIFICATE] {
        std::fs::write(cluster.folder.path().join("theirs.pem"), good).expect("written");
        let applied = cluster.apply(&with_key("{kid: k, algorithm: ES256, public_key: {file: theirs.pem}}"));
        assert!(applied.status.success(), "{}", text(&applied.stderr));
    }
}

#[test]
fn a_node_file_whose_certificates_can_not_be_used_is_refused() {
    let cluster = Cluster::start(1, GATEWAY);
    let check = || quorumgate(cluster.folder.path(), &["check", "node-1.yaml"]);
    assert!(check().status.success(), "{}", text(&check().stdout));
    std::fs::write(cluster.folder.path().join("pki/node-1.pem"), "no certificate").expect("written");
    let refused = check();
    assert!(!refused.status.success() && text(&refused.stdout).contains("cluster.tls: "), "{refused:?}");
}

#[test]
fn a_node_that_lacks_a_secret_is_named_and_serves_the_rest_of_the_new_revision() {
    // given three nodes, each with a secret of its own
    let soon_closed = "  - {name: closed, match: {path: /closed}, upstream: echo, access: public}\n";
    let mut cluster = Cluster::start(3, &(GATEWAY.to_owned() + OPEN + soon_closed));
    assert_eq!(cluster.get(2, "/closed", None).status, 200);

    // when a configuration requires the first node's secret, and protects a route
    let closed = soon_closed.replace("access: public", "access: {issuers: [dev], scopes: []}");
    let document =
        with_key(&format!("{{kid: own, algorithm: HS256, secret: {{env: {OWN_SECRET}}}}}")) + &closed;
    let applied = cluster.apply(&document);

    // then it is applied, and the command names the nodes, the key and the reason, and fails
    let output = text(&applied.stdout);
    assert_eq!(applied.status.code(), Some(1), "{applied:?}");
    for words in
        ["revision 2 is applied", "node-2 returns 503", "node-3 returns 503", "issuers.theirs.keys[0]"]
    {
        assert!(output.contains(words), "{words:?} is missing in {output}");
    }
    assert!(!output.contains("node-1"), "{output}");

    let theirs = token_of(cluster.folder.path(), "node-1");
    let ours = cluster.token("acme", &[]);
    let served_by_the_new_one = |cluster: &Cluster, node: usize| {
        // The protected route is closed, the public one is served, and other keys still work.
        assert_eq!(cluster.get(node, "/closed", None).status, 401);
        assert_eq!(cluster.get(node, "/open", None).status, 200);
        assert_eq!(cluster.decided(node, "/many", &ours).status, 200);
        let answer = cluster.get(node, "/theirs", Some(&theirs));
        assert_eq!(answer.status, if node == 0 { 200 } else { 503 }, "{answer:?}");
        assert!(node == 0 || answer.body.contains("incomplete-configuration"), "{answer:?}");
    };
    (0..3).for_each(|node| served_by_the_new_one(&cluster, node));

    // and the cluster status shows it
    let status = cluster.cluster(0, &["status"]);
    let output = text(&status.stdout);
    let about = |node: &str| {
        output.lines().any(|line| line.contains(node) && line.contains("issuers.theirs.keys[0]"))
    };
    assert!(!about("node-1") && about("node-2") && about("node-3"), "{output}");
    let metrics = cluster.admin(2, "/metrics").body;
    assert!(metrics.contains("\nquorumgate_configuration_incomplete 1\n"), "{metrics}");
    assert!(metrics.contains("\nquorumgate_serving_revision 2\n"), "{metrics}");

    // when such a node starts again
    assert!(cluster.terminate(2).success());
    cluster.start_node(2);
    cluster.wait(2, "/readyz", "degraded", |answer| {
        answer.status == 200 && answer.json()["status"] == "degraded"
    });

    // then it serves the same
    served_by_the_new_one(&cluster, 2);

    // and a configuration that all can use is active everywhere
    let applied = cluster.apply(GATEWAY);
    assert!(text(&applied.stdout).contains("revision 3 is active on every node"), "{applied:?}");
}

/// A valid token of the issuer whose secret only this node has.
fn token_of(folder: &Path, node: &str) -> String {
    std::fs::write(folder.join("own.secret"), own_secret(node)).expect("written");
    let issuer = ["--issuer", "theirs", "--kid", "own", "--secret-file", "own.secret"];
    let minted = quorumgate(folder, &[&["token", "--tenant", "acme"][..], &issuer].concat());
    assert!(minted.status.success(), "{}", text(&minted.stderr));
    text(&minted.stdout).trim().to_owned()
}

#[test]
fn a_protected_route_rejects_anonymous_requests_once_apply_has_returned() {
    // given a route that is public
    let cluster = Cluster::start(3, &(GATEWAY.to_owned() + OPEN));
    let closed = GATEWAY.to_owned() + &OPEN.replace("access: public", "access: {issuers: [dev], scopes: []}");
    for round in 0..10 {
        // when it is changed to require a token
        let applied = cluster.apply(&closed);

        // then no node admits an anonymous request from then on
        for _ in 0..3 {
            for node in 0..3 {
                let answer = cluster.get(node, "/open", None);
                assert!(answer.status != 200, "round {round}, node {node}: {answer:?}");
            }
        }
        assert!(applied.status.success(), "{applied:?}");
        assert!(cluster.apply(&(GATEWAY.to_owned() + OPEN)).status.success());
    }
}
