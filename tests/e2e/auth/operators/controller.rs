//! The listener for the Kubernetes controller, and its exclusive right to write the configuration.

use std::fs;
use std::process::Output;

use super::{enable_remote_admin, remote, wait_for_audit};
use crate::support::{Cluster, GATEWAY, assert_fails, ok, port, quorumgate, wait_until};

const TOKEN: &str = "0123456789abcdef0123456789abcdef";
const WRONG_TOKEN: &str = "admin.controller.token_file";
const ONLY_WRITER: &str = "The Kubernetes controller manages";

/// A node with `admin.controller` and `admin.https`.
struct Managed {
    cluster: Cluster,
    controller_port: u16,
    operator_port: u16,
    /// The text that was added to the node file.
    setting: String,
}

impl Managed {
    /// Starts the node without a token file.
    fn start() -> Self {
        let mut cluster = Cluster::start(1, GATEWAY);
        let controller_port = port();
        let setting = format!(
            "controller: {{listen: 127.0.0.1:{controller_port}, certificate: pki/localhost.pem, \
             key: pki/localhost.key, token_file: token}}, "
        );
        cluster.edit_file(0, |text| text.replace("admin: {", &format!("admin: {{{setting}")));
        let operator_port = enable_remote_admin(&mut cluster, "", "");
        let managed = Self { cluster, controller_port, operator_port, setting };
        managed.write("empty.yaml", "routes: []");
        managed
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.cluster.folder.path().join(name), text).expect("written");
    }

    fn call(&self, token: &str, args: &[&str]) -> Output {
        remote(&self.cluster, self.controller_port, token, args)
    }

    fn wait_for_access(&self, token: &str, expected: bool) {
        wait_until("the token file is reloaded", || {
            self.call(token, &["history"]).status.success() == expected
        });
    }

    fn set_token(&self, token: &str) {
        self.write("token", token);
        self.wait_for_access(token, true);
    }

    fn verify(&self, check: &str) -> bool {
        let health = self.cluster.nodes[0].admin.to_string();
        quorumgate(
            self.cluster.folder.path(),
            &["cluster", "verify", "--health", &health, "--controller", check],
        )
        .status
        .success()
    }
}

#[test]
fn the_token_file_can_appear_change_and_vanish_while_the_node_runs() {
    let node = Managed::start();
    assert_fails(&node.call("", &["history"]), WRONG_TOKEN);
    assert_fails(&node.call(TOKEN, &["history"]), WRONG_TOKEN);
    node.set_token(TOKEN);

    let rotated = TOKEN.to_uppercase();
    node.set_token(&rotated);
    assert_fails(&node.call(TOKEN, &["history"]), WRONG_TOKEN);

    fs::remove_file(node.cluster.folder.path().join("token")).expect("removed");
    node.wait_for_access(&rotated, false);
}

#[test]
fn the_controller_writes_the_configuration_and_nothing_else() {
    let node = Managed::start();
    assert!(!node.verify("connected"));
    node.set_token(TOKEN);
    ok(&node.call(TOKEN, &["apply", "empty.yaml", "--if-changed"]));
    assert!(node.verify("connected"));
    ok(&node.call(TOKEN, &["certificate", "list"]));
    assert!(ok(&node.cluster.run(&["history"])).contains("kubernetes-controller"));

    for command in ["key list", "tenant list", "operator add eve", "cluster backup stolen", "key create ci"] {
        let args: Vec<&str> = command.split(' ').collect();
        assert_fails(&node.call(TOKEN, &args), "The controller may only");
    }
    wait_for_audit(&node.cluster, "The controller may only");
    // Each listener accepts only its own tokens.
    assert_fails(&remote(&node.cluster, node.operator_port, TOKEN, &["history"]), "token");
    let owner = ok(&node.cluster.run(&["operator", "add", "anna", "--role", "owner"]));
    assert_fails(&node.call(&owner, &["history"]), WRONG_TOKEN);
}

#[test]
fn operators_cannot_write_a_revision_but_keep_their_other_rights() {
    let Managed { cluster, operator_port, .. } = &Managed::start();
    let owner = ok(&cluster.run(&["operator", "add", "anna", "--role", "owner"]));
    for command in ["apply empty.yaml", "rollback 1", "upstreams drain shop 127.0.0.1:1"] {
        let args: Vec<&str> = command.split(' ').collect();
        assert_fails(&cluster.run(&args), ONLY_WRITER);
        assert_fails(&remote(cluster, *operator_port, &owner, &args), ONLY_WRITER);
    }
    assert_fails(&cluster.run(&["apply", "empty.yaml", "--expect-revision", "0"]), "revision");
    ok(&cluster.run(&["plan", "empty.yaml"]));
    ok(&cluster.run(&["key", "create", "ci"]));
    assert_eq!(cluster.admin(0, "/v1/rollout").json()["revision"], 1);
}

#[test]
fn turning_the_controller_off_fails_the_check_and_lets_the_files_be_applied_again() {
    // given a controller that has opened a listener
    let mut node = Managed::start();
    node.set_token(TOKEN);
    assert!(node.verify("off"));
    node.write(
        "merged.yaml",
        &format!("routes: []\nlisteners: {{web: {{port: {}, hosts: {{'*': {{}}}}}}}}", port()),
    );
    ok(&node.call(TOKEN, &["apply", "merged.yaml", "--if-changed"]));
    assert!(!node.verify("off"));

    // when it is turned off anyway
    node.cluster.terminate(0);
    node.cluster.edit_file(0, |text| text.replace(&node.setting, ""));
    node.cluster.start_node(0);
    node.cluster.wait_until_ready();

    // then no content counts as applied
    assert!(node.cluster.admin(0, "/v1/rollout").json()["content_id"].is_null());
    ok(&node.cluster.run(&["apply", "empty.yaml", "--if-changed"]));
    assert!(node.verify("on"));
}

#[test]
fn viewers_and_teams_do_not_see_the_credentials_of_namespaces() {
    let node = Managed::start();
    node.set_token(TOKEN);
    let merged = "
upstreams: {login: {endpoints: '127.0.0.1:1'}}
routes:
  - name: shop.admin--0123456789ab
    match: {path: /}
    upstream: login
    access: {basic_auth: {users: ['ann:$apr1$OMaZ7UsG$ZcHT826ewp8G6QG77nq6L0']}}
    forward_auth: {upstream: login, path: /auth, headers: {x-secret: hunter2}}
";
    node.write("merged.yaml", merged);
    ok(&node.call(TOKEN, &["apply", "merged.yaml", "--if-changed"]));

    for (command, is_visible) in [
        ("operator add vera --role viewer", false),
        ("operator add tom --role operator --team blog", false),
        ("operator add olga --role operator", true),
    ] {
        let args: Vec<&str> = command.split(' ').collect();
        let token = ok(&node.cluster.run(&args));
        let shown = ok(&remote(&node.cluster, node.operator_port, &token, &["show"]));
        assert_eq!(["OMaZ7UsG", "hunter2"].map(|secret| shown.contains(secret)), [is_visible; 2], "{shown}");
    }
}
