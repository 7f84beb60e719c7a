//! More API keys and tenants than one request or one log entry holds.

use std::io::Write;
use std::net::TcpStream;
use std::ops::Range;

use super::{GATEWAY, run, status};
use crate::support::{Cluster, retry_on_stall};

fn write_keys(cluster: &Cluster, numbers: Range<usize>) {
    let rows: String = numbers.map(|number| format!("k{number},acme,{number:064x},orders\n")).collect();
    let file = cluster.folder.path().join("keys.csv");
    std::fs::write(file, format!("name,tenant,sha256,scopes\n{rows}")).expect("it is written");
}

#[test]
fn all_keys_of_a_large_tenant_are_listed_and_revoked() {
    let cluster = Cluster::start(1, GATEWAY);
    write_keys(&cluster, 0..2_100);
    run(&cluster, "key import keys.csv");

    run(&cluster, "revoke --tenant acme");

    let (list, _) = run(&cluster, "key list --tenant acme");
    assert_eq!(list.lines().filter(|line| line.contains("  revoked")).count(), 2_100);
}

#[test]
fn a_misspelled_filter_does_not_list_every_customer() {
    let cluster = Cluster::start(1, GATEWAY);

    for (path, status) in [
        ("/v1/keys?tenant_id=acme", 400),
        ("/v1/tenants?plans=gold", 400),
        ("/v1/keys?tenant=acme&tenant_id=7", 200),
        ("/v1/keys?_=1&limit=5", 200),
    ] {
        assert_eq!(cluster.admin(0, path).status, status, "{path}");
    }
    assert!(run(&cluster, "tenant list --plan glod").1.contains("no tenant has the plan glod"));
}

#[test]
fn the_last_use_of_a_key_survives_a_stop_without_a_quorum() {
    retry_on_stall(|| {
        // given a key that only one node has seen
        let mut cluster = Cluster::start(3, GATEWAY);
        let (secret, _) = run(&cluster, "key create ci --scope orders");
        assert_eq!(status(&cluster, 0, "/orders", &secret), 200);

        // when that node is the last to stop
        for node in [1, 2, 0] {
            cluster.terminate(node);
        }
        (0..3).for_each(|node| cluster.start_node(node));

        cluster.wait(0, "/v1/keys", "the last use", |list| {
            list.status == 200 && list.json()["keys"][0]["used_ms"].is_u64()
        });
    });
}

#[test]
fn the_revocation_of_a_large_tenant_continues_when_its_client_disconnects() {
    let cluster = Cluster::start(1, GATEWAY);
    write_keys(&cluster, 0..10_000);
    run(&cluster, "key import keys.csv");
    let wait_until_revoked = |name: &str| {
        cluster.wait(0, &format!("/v1/keys?prefix={name}&limit=1"), "revoked", |list| {
            list.json()["keys"][0]["ends_ms"] == 0
        })
    };

    // when the client disconnects after the first part
    let address = cluster.nodes[0].admin;
    let body = r#"{"tenant": "acme"}"#;
    let mut client = TcpStream::connect(address).expect("the node listens");
    let head = format!("host: {address}\r\ncontent-type: application/json\r\ncontent-length: {}", body.len());
    write!(client, "POST /v1/revocations HTTP/1.1\r\n{head}\r\n\r\n{body}").expect("it is sent");
    wait_until_revoked("k0");
    drop(client);

    // then the last key is revoked too
    wait_until_revoked("k9999");
}
