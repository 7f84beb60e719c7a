//! Header values that the gateway builds from UTF-8 text. The `http` crate accepts those only as bytes.

use std::process::Command;

use crate::support::{Behavior, Cluster, Upstream, ok, quorumgate, request, until_decided};

const GATEWAY: &str = "
upstreams: {app: {endpoints: 'http://@APP@'}}
routes:
  - name: admin
    match: {path: /admin}
    upstream: app
    access:
      basic_auth:
        realm: Büro
        users: ['ann:$2y$04$Qm1x7Yk2pL9sVb4nRt6wCeIl2NDRY4VqHhLZCXZOHGEBFlXwV0/3G']
  - name: shop
    match: {path: /shop}
    upstream: app
    access: public
    strip_prefix: true
    restore_prefix: true
    forward_auth: {upstream: app, path: /verify, headers: {x-city: Zürich}, timeout: 1m}
";

#[test]
fn nodes_send_configured_and_rewritten_values() {
    let app = Upstream::scripted(|_, request| {
        let head = if request.contains("/verify") { "200 OK" } else { "302 Found\r\nlocation: /café" };
        Behavior::Respond(head, String::new())
    });
    let cluster = Cluster::start(1, &GATEWAY.replace("@APP@", &app.address.to_string()));
    let get = |path| until_decided(|| request(cluster.nodes[0].http, "GET", path, &[], "").unwrap());

    assert_eq!(get("/admin").header("www-authenticate"), Some("Basic realm=\"Büro\", charset=\"UTF-8\""));
    assert_eq!(get("/shop").header("location"), Some("/shop/café"));
    let check = app.requests().remove(0);
    assert!(check.contains("x-city: Zürich"), "{check}");
}

#[test]
fn a_command_sends_the_name_of_its_user() {
    let cluster = Cluster::start(1, &GATEWAY.replace("@APP@", "@UPSTREAM@"));
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorumgate"));
    command.args(["cluster", "status", "--admin", &cluster.nodes[0].admin.to_string()]);

    assert!(ok(&command.env("SUDO_USER", "jürgen").output().unwrap()).contains("leader"));
}

#[test]
fn route_explain_accepts_a_header() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("gateway.yaml"), GATEWAY.replace("@APP@", "127.0.0.1:9")).unwrap();
    let explain = ["route", "explain", "--file", "gateway.yaml", "--host", "h", "--path", "/shop"];

    let output = quorumgate(folder.path(), &[&explain[..], &["--header", "x-city: Zürich"]].concat());

    assert!(ok(&output).contains("shop"), "{output:?}");
}
