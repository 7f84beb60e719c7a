//! Warnings about a valid configuration reach the operator, and `--deny-warnings` keeps it from being
//! applied.

use crate::support::{Cluster, ok, quorumgate, request};

const GATEWAY: &str = "upstreams: {echo: {endpoints: [\"http://127.0.0.1:1\"]}}
routes:
  - {name: site, match: {path: /}, upstream: echo, access: public}
  - {name: admin, match: {path: {regex: /v./admin/.*}}, priority: 1, upstream: echo, \
     access: {api_keys: true, forward_credential: true}}
";

#[test]
fn a_change_with_warnings_is_applied_unless_they_are_denied() {
    // given a file with a dead route, and one whose warning only the cluster can give
    let cluster = Cluster::start(1, GATEWAY);
    let folder = cluster.folder.path();
    let dead = GATEWAY.to_owned()
        + "  - {name: old, match: {path: {regex: /v./old}}, upstream: echo, access: public}\n";
    std::fs::write(folder.join("dead.yaml"), &dead).expect("written");
    std::fs::write(folder.join("stops.yaml"), GATEWAY.replace(", forward_credential: true", ""))
        .expect("written");

    // when warnings are denied, then each command fails, and nothing changes
    assert_eq!(quorumgate(folder, &["check", "dead.yaml", "--deny-warnings"]).status.code(), Some(1));
    for (file, warning) in [("dead.yaml", "dead.yaml:5:17: warning"), ("stops.yaml", "stops forwarding")] {
        for command in [&["plan"][..], &["apply"], &["apply", "--if-changed"]] {
            let output = cluster.run(&[command, &[file, "--deny-warnings"]].concat());
            assert_eq!(output.status.code(), Some(2), "{output:?}");
            assert!(String::from_utf8_lossy(&output.stderr).contains(warning), "{output:?}");
        }
    }
    ok(&cluster.run(&["apply", "gateway.yaml", "--deny-warnings"]));
    assert_eq!(cluster.status(0)["revision"], 1);

    // otherwise the CLI and the admin API report the warning once
    let applied = cluster.run(&["apply", "dead.yaml"]);
    assert!(ok(&applied).contains("revision 2"));
    assert_eq!(String::from_utf8_lossy(&applied.stderr).matches("never gets a request").count(), 1);
    let posted = request(cluster.nodes[0].admin, "POST", "/v1/config", &[], &dead).expect("the node runs");
    assert!(posted.json()["warnings"][0].to_string().contains("never gets a request"), "{posted:?}");
}

#[test]
fn a_bypassed_route_is_rejected_until_its_finding_is_suppressed() {
    let cluster = Cluster::start(1, GATEWAY);
    let folder = cluster.folder.path();
    let bypassed = GATEWAY.replace("priority: 1, ", "");
    std::fs::write(folder.join("next.yaml"), &bypassed).expect("written");

    let rejected = cluster.run(&["apply", "next.yaml"]);
    let printed = String::from_utf8_lossy(&rejected.stderr);
    assert!(!rejected.status.success() && printed.contains("`priority: 1`"), "{rejected:?}");
    assert_eq!(cluster.status(0)["revision"], 1);

    let (_, id) = printed.split_once("[ID ").expect("an ID");
    std::fs::write(folder.join("next.yaml"), format!("{bypassed}# suppress-warning: {}\n", &id[..16]))
        .expect("written");
    assert!(ok(&cluster.run(&["apply", "next.yaml"])).contains("revision 2"));
}

#[test]
fn a_pipeline_without_the_secrets_can_deny_warnings() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let text = GATEWAY.replace("{endpoints", "{credential: {file: absent.key}, endpoints");
    std::fs::write(folder.path().join("gateway.yaml"), text.replace(", forward_credential: true", ""))
        .expect("written");
    assert!(ok(&quorumgate(folder.path(), &["check", "gateway.yaml"])).contains("absent.key does not exist"));
    ok(&quorumgate(folder.path(), &["check", "gateway.yaml", "--deny-warnings"]));
}

#[test]
fn warnings_of_the_cluster_of_a_contract_and_of_a_node_file_can_be_suppressed() {
    let cluster = Cluster::start(1, GATEWAY);
    let folder = cluster.folder.path();
    let contract = "{openapi: 3.1.0, info: {title: a, version: '1'}, \
                    paths: {/a: {get: {parameters: [{name: a, in: query, schema: {type: object}}]}}}}";
    std::fs::write(folder.join("api.yaml"), contract).expect("written");
    let with_contract = GATEWAY.replace("access: public", "access: public, contract: api")
        + "contracts: {api: {file: api.yaml}}\n";
    let node = "name: a
data: data
cluster: {listen: '127.0.0.1:1', plaintext: true}
http: {listen: '127.0.0.1:2'}
admin: {listen: '127.0.0.1:3', https: {listen: '127.0.0.1:4', certificate: absent.pem, key: absent.key}}
";

    for (command, mut text, warning) in [
        ("plan", GATEWAY.replace(", forward_credential: true", ""), "stops forwarding"),
        ("check", with_contract, "An exploded object"),
        ("check", node.to_owned(), "admin.https: absent.pem"),
    ] {
        let run = |text: &str| {
            std::fs::write(folder.join("next.yaml"), text).expect("written");
            let arguments = [command, "next.yaml", "--deny-warnings"];
            if command == "check" { quorumgate(folder, &arguments) } else { cluster.run(&arguments) }
        };
        let denied = run(&text);
        assert!(!denied.status.success(), "{denied:?}");
        let printed = String::from_utf8([denied.stdout, denied.stderr].concat()).expect("UTF-8");
        assert!(printed.contains(warning), "{printed}");

        for rest in printed.split("[ID ").skip(1) {
            text += &format!("# suppress-warning: {}\n", &rest[..16]);
        }
        ok(&run(&text));
    }
}

#[test]
fn check_warns_of_the_data_directory_of_another_node() {
    let cluster = Cluster::start(2, GATEWAY);
    let folder = cluster.folder.path();
    let own = std::fs::read_to_string(folder.join("node-1.yaml")).expect("the node file");
    std::fs::write(folder.join("other.yaml"), own.replace("data/node-1", "data/node-2")).expect("a file");

    let output = ok(&quorumgate(folder, &["check", "other.yaml"]));

    assert!(output.contains("the data directory belongs to node \"node-2\""), "{output}");
    assert!(!ok(&quorumgate(folder, &["check", "node-1.yaml"])).contains("would not start"));
}
