//! Once `revoke` has returned, every node rejects the revoked tokens and API keys: under load, and on a node
//! that was unreachable.

mod coverage;

use std::assert_matches;
use std::fs::File;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use auth::jwt::mint::{Grant, mint};

use crate::support::{
    self, Cluster, Defer, Response, assert_timing, quorumgate, request, until_decided, wait_until,
};

const GATEWAY: &str = "
upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], leeway: 0s, \
      keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
routes:
  - {name: shop, match: {path: /shop}, upstream: echo, access: {issuers: [dev], api_keys: true, \
     scopes: [read]}}
  - {name: tokens, match: {path: /tokens}, upstream: echo, access: {issuers: [dev]}}
";

/// Exit code, standard output, and standard error.
fn command(cluster: &Cluster, node: usize, args: &[&str]) -> (Option<i32>, String, String) {
    let admin = cluster.nodes[node].admin.to_string();
    let ended = quorumgate(cluster.folder.path(), &[args, &["--admin", &admin]].concat());
    support::assert_had_leader(&ended);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    (ended.status.code(), text(&ended.stdout), text(&ended.stderr))
}

fn with_key(cluster: &Cluster, node: usize, path: &str, key: &str) -> Response {
    until_decided(|| {
        request(cluster.nodes[node].http, "GET", path, &[("x-api-key", key)], "").expect("the node runs")
    })
}

#[test]
fn a_rotation_without_overlap_ends_a_running_overlap() {
    // given a leaked secret that outlasts two rotations, with a warning each
    let cluster = Cluster::start(1, GATEWAY);
    let (_, leaked, _) = command(&cluster, 0, &["key", "create", "ci", "--scope", "read"]);
    let rotate = |flags: &[&str]| command(&cluster, 0, &[&["key", "rotate", "ci"], flags].concat());
    let status = |key: &String| with_key(&cluster, 0, "/shop", key).status;
    let (_, lost, first_warning) = rotate(&["--overlap", "24h"]);
    let (_, current, second_warning) = rotate(&["--again"]);
    for warning in [first_warning, second_warning] {
        assert!(warning.contains("key rotate ci --again --overlap 0s"), "{warning}");
    }
    assert_eq!([&leaked, &lost, &current].map(status), [200, 401, 200]);

    // when the operator follows the warning, then only the newest secret works
    let (code, newest, warning) = rotate(&["--again", "--overlap", "0s"]);
    assert_eq!((code, warning.as_str()), (Some(0), ""));
    assert_eq!([&leaked, &current, &newest].map(status), [401, 401, 200]);
}

#[test]
fn a_token_id_that_resembles_a_secret_revokes_no_key() {
    let cluster = Cluster::start(1, GATEWAY);
    let key = r#"{"name": "old", "tenant": "acme", "scopes": ["read"], "key": "1001", "migrate": true}"#;
    assert_eq!(request(cluster.nodes[0].admin, "POST", "/v1/keys", &[], key).expect("it runs").status, 200);

    let (code, _, warning) = command(&cluster, 0, &["revoke", "--token", "qg_order-17"]);
    assert!(code == Some(0) && warning.contains("NO key was revoked"), "{warning}");
    assert!(cluster.admin(0, "/v1/revocations").body.contains("qg_order-17"));
    assert_eq!(command(&cluster, 0, &["revoke", "--token", "qg_order-17", "--undo"]).0, Some(0));
    assert!(!cluster.admin(0, "/v1/revocations").body.contains("qg_order-17"));

    let wrapped = format!("qg_{0}\n{0}", "a2".repeat(10));
    for mistyped in [format!("qg_{}", "aO".repeat(20)), format!("Bearer {wrapped}"), wrapped] {
        let (_, _, error) = command(&cluster, 0, &["revoke", "--token", &mistyped]);
        assert!(error.contains("No API key has this secret"), "{error}");
    }

    let (code, _, warning) = command(&cluster, 0, &["revoke", "--issuer", "dev", "--token", "1001"]);
    assert!(code == Some(0) && warning.contains("API key old, which was NOT revoked"), "{warning}");
    assert_eq!(with_key(&cluster, 0, "/shop", "1001").status, 200);
    let (_, _, warning) = command(&cluster, 0, &["revoke", "--issuer", "dev", "--token", "1001", "--undo"]);
    assert!(warning.contains("is accepted again"), "{warning}");

    for id in ["1001".to_owned(), format!("qg_{}", "0f".repeat(16))] {
        let token = token_with_id(&cluster, &id);
        assert_eq!(cluster.decided(0, "/tokens", &token).status, 200);
        revoke_from_stdin(&cluster, &token);
        assert_eq!(cluster.decided(0, "/tokens", &token).status, 401, "{id}");
    }
    assert_eq!(with_key(&cluster, 0, "/shop", "1001").status, 200);
}

#[test]
fn a_token_without_its_signature_is_revoked() {
    let cluster = Cluster::start(1, GATEWAY);

    for id in ["7".to_owned(), format!("qg_{}", "0f".repeat(16))] {
        let token = token_with_id(&cluster, &id);
        assert_eq!(cluster.decided(0, "/tokens", &token).status, 200);
        revoke_from_stdin(&cluster, token.rsplit_once('.').expect("it has a signature").0);
        assert_eq!(cluster.decided(0, "/tokens", &token).status, 401, "{id}");
    }
}

#[test]
fn a_pasted_token_is_revoked_and_not_recorded() {
    let cluster = Cluster::start(1, GATEWAY);
    let token = token_with_id(&cluster, "7");

    let (code, _, output) = command(&cluster, 0, &["revoke", "--token", &format!("Bearer {token}")]);

    assert_eq!((code, cluster.decided(0, "/tokens", &token).status), (Some(0), 401), "{output}");
    let signature = token.rsplit_once('.').expect("it has a signature").1;
    for path in ["/v1/revocations", "/v1/audit"] {
        assert!(!cluster.admin(0, path).body.contains(signature), "{path}");
    }
}

#[test]
fn several_credentials_in_one_value_are_rejected() {
    let cluster = Cluster::start(1, GATEWAY);
    let [a, b] = ["a", "b"].map(|name| command(&cluster, 0, &["key", "create", name, "--scope", "read"]).1);
    let [c, d] = ["7", "8"].map(|id| token_with_id(&cluster, id));

    for value in [format!("{a}\n{b}"), format!("{c}\n{d}"), format!("{c} {a}")] {
        let (code, _, error) = command(&cluster, 0, &["revoke", "--token", &value]);
        assert!(code == Some(2) && error.contains("has 2 tokens or secrets"), "{error}");
    }

    for action in ["delete", "pause", "find"] {
        let (code, _, error) = command(&cluster, 0, &["key", action, &format!("{a}\n{b}")]);
        assert!(code == Some(2) && error.contains("has 2 tokens or secrets"), "{action}: {error}");
    }
}

fn token_with_id(cluster: &Cluster, id: &str) -> String {
    let secret = std::fs::read(cluster.folder.path().join("dev.secret")).expect("it was written");
    let grant = Grant {
        kid: "dev",
        issuer: "quorumgate-dev",
        audience: "quorumgate",
        tenant: "acme",
        client: "developer",
        scopes: &[],
        claims: &[("jti".to_owned(), vec![id.to_owned()])].into(),
        lifetime: Duration::from_hours(1),
    };
    mint(&secret, &grant, gateway_io::os::real().clock.wall()).expect("the secret is long enough")
}

fn revoke_from_stdin(cluster: &Cluster, token: &str) {
    let file = cluster.folder.path().join("token.txt");
    std::fs::write(&file, token).expect("it can be written");
    let ended = Command::new(env!("CARGO_BIN_EXE_quorumgate"))
        .args(["revoke", "--token-from-stdin", "--admin", &cluster.nodes[0].admin.to_string()])
        .stdin(File::open(file).expect("it was written"))
        .output()
        .expect("the binary was built");
    assert!(ended.status.success(), "{ended:?}");
}

#[test]
fn revoked_credentials_are_rejected_on_every_node() {
    support::retry_on_stall(revoke);
}

fn revoke() {
    // given an API key, which is valid on every node when the command returns, on routes that accept keys
    let cluster = Cluster::start(3, GATEWAY);
    let (code, key, output) =
        command(&cluster, 0, &["key", "create", "ci", "--tenant", "acme", "--scope", "read"]);
    assert_timing!(!output.contains(support::UNCONFIRMED), "{output}");
    assert!(code == Some(0) && key.starts_with("qg_"), "{key} {output}");
    for node in 0..3 {
        assert_eq!(with_key(&cluster, node, "/shop", &key).status, 200);
        assert_eq!(with_key(&cluster, node, "/tokens", &key).status, 401);
    }
    let (code, _, output) = command(&cluster, 1, &["key", "create", "ci"]);
    assert!(code == Some(2) && output.contains("another API key called ci"), "{output}");

    // when it is rotated, then both secrets are valid
    let (_, new, _) = command(&cluster, 1, &["key", "rotate", "ci", "--overlap", "1h"]);
    (0..3).for_each(|node| {
        assert_eq!([&key, &new].map(|key| with_key(&cluster, node, "/shop", key).status), [200, 200]);
    });
    let (_, listed, _) = command(&cluster, 2, &["key", "list", "--tenant", "acme"]);
    assert!(listed.starts_with("ci  tenant acme  scopes read") && !listed.contains(&new), "{listed}");

    // when a tenant's tokens are revoked under load, then no node admits one after the command has returned
    let token = cluster.token("acme", &["read"]);
    let (is_revoked, stop) = (AtomicBool::new(false), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _end = Defer(|| stop.store(true, Ordering::SeqCst));
        let ask = |node| {
            let (mut before, mut after) = (0, 0);
            while !stop.load(Ordering::SeqCst) || (is_revoked.load(Ordering::SeqCst) && after < 10) {
                let began_after = is_revoked.load(Ordering::SeqCst);
                let statuses = [
                    cluster.decided(node, "/shop", &token).status,
                    with_key(&cluster, node, "/shop", &new).status,
                ];
                assert!(!began_after || statuses == [401, 401], "node {node} answers {statuses:?}");
                if began_after { after += 1 } else { before += 1 }
            }
            before
        };
        let asking: Vec<_> = (0..3).map(|node| scope.spawn(move || ask(node))).collect();
        let (code, _, output) = command(&cluster, 2, &["revoke", "--tenant", "acme"]);
        is_revoked.store(true, Ordering::SeqCst);
        stop.store(true, Ordering::SeqCst);
        let before: usize = asking.into_iter().map(|asking| asking.join().expect("no panic")).sum();
        assert_timing!(!output.contains(support::UNCONFIRMED), "{output}");
        assert_eq!(code, Some(0), "{output}");
        assert_timing!(before > 0, "the load started after the revocation");
    });

    // when the tenant gets a new token, then it is valid
    let token = wait_until("a new token is accepted", || {
        let token = cluster.token("acme", &["read"]);
        (cluster.decided(0, "/shop", &token).status == 200).then_some(token)
    });
    assert_eq!(cluster.decided(1, "/shop", &token).status, 200);

    // when a node is paused during a revocation, then the command names it, and it accepts no token when it
    // resumes
    let still = (cluster.leader() + 1) % 3;
    assert_eq!(cluster.decided(still, "/shop", &token).status, 200);
    cluster.signal(still, rustix::process::Signal::STOP);
    let _goes_on = Defer(|| cluster.signal(still, rustix::process::Signal::CONT));
    let (code, _, output) = command(&cluster, (still + 1) % 3, &["revoke", "--issuer", "dev"]);
    cluster.signal(still, rustix::process::Signal::CONT);
    let answer = cluster.get(still, "/shop", Some(&token));
    assert_matches!(answer.status, 401 | 503, "the node that stood still answers {answer:?}");
    let name = &cluster.nodes[still].name;
    assert!(code == Some(1) && output.contains(&format!("{name} has not confirmed it")), "{code:?} {output}");
}
