//! Any node says why a request was refused, who asks most, and how the cluster is; web pages of others learn nothing.

use crate::support::{self, Cluster, GATEWAY, request};

#[test]
fn a_refusal_is_explained_by_every_node() {
    support::in_calm(|| {
        let mut cluster = Cluster::start(3, GATEWAY);
        let said = |output: std::process::Output| String::from_utf8_lossy(&output.stdout).into_owned();
        // given a tenant over its limit at one node
        let token = cluster.token("acme", &["orders:read"]);
        let refused =
            (0..20).map(|_| cluster.get(0, "/orders", Some(&token))).find(|answer| answer.status == 429);
        let refused = refused.expect("five a minute are admitted");
        let id = refused.header("x-request-id").expect("every response has one").to_owned();
        assert_eq!(refused.json()["request_id"], id);
        // then the others explain it, and know who asked
        for node in [1, 2] {
            let record = cluster.admin(node, &format!("/v1/requests/{id}")).json();
            let found = ["node", "tenant", "route", "reason"]
                .map(|key| record[key].as_str().unwrap_or_default().to_owned());
            assert_eq!(found, ["node-1", "acme", "orders", "over-quota"]);
            assert_eq!(
                (&record["limits"][0]["quota"], &record["limits"][0]["left"]),
                (&"five-a-minute".into(), &0.into())
            );
        }
        let told = said(cluster.run(&["explain", &id]));
        assert!(
            told.contains("quota five-a-minute: 5/min, 0 left") && told.contains("quorumgate tenant set"),
            "{told}"
        );
        assert!(said(cluster.run(&["top"])).contains("acme"));
        assert!(said(cluster.run(&["latency"])).contains("orders"));
        let list = cluster.admin(2, "/v1/requests?tenant=acme&reason=over-quota").json();
        assert!(
            list["requests"].as_array().is_some_and(|all| all.iter().any(|it| it["id"] == id.as_str())),
            "{list}"
        );
        // and what nobody knows is said with what there is
        let unknown = cluster.run(&["explain", &"0".repeat(32)]);
        assert!(String::from_utf8_lossy(&unknown.stderr).contains("node-3 has 0 records"), "{unknown:?}");
        // and a node that is gone keeps nobody waiting
        cluster.kill(2);
        let all = cluster.admin(0, "/v1/overview").json();
        let state = |node: usize| all["nodes"][node]["status"].as_str().unwrap_or_default().to_owned();
        assert_eq!((state(1).as_str(), state(2).as_str()), ("ready", "silent"), "{all}");
    });
}

#[test]
fn pages_of_others_do_not_read_the_admin_api() {
    let cluster = Cluster::start(1, GATEWAY);
    let ask = |path: &str, headers: &[(&str, &str)]| {
        request(cluster.nodes[0].admin, "GET", path, headers, "").expect("the node runs").status
    };
    assert_eq!((ask("/", &[]), ask("/v1/status", &[])), (200, 200));
    assert_eq!(ask("/v1/status", &[("origin", "https://shop.example")]), 403);
}
