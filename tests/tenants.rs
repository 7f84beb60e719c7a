//! Per-tenant limits change on every node without a new revision, and survive restarts.

use serde_json::{Value, json};

use crate::support::{Cluster, GATEWAY, assert_fails, ok, request};

#[test]
fn a_tenants_limit_is_changed_without_a_new_configuration() {
    let gateway = GATEWAY
        .replace("routes:\n", "plans: {gold: {limits: {five-a-minute: 30/min}}}\nroutes:\n")
        .replace("quotas:\n", "quotas:\n  spend: {key: tenant, unit: USD, limit: 5, period: month}\n");
    let mut cluster = Cluster::start(3, &gateway);
    let limits = |cluster: &Cluster, node: usize, tenant: &str| {
        let shown = cluster.admin(node, &format!("/v1/tenants/{tenant}")).json();
        shown["in_force"]["five-a-minute"].to_string()
    };
    // when two tenants get records
    ok(&cluster.run(&["tenant", "set", "acme", "--limit", "five-a-minute={rate: 1/min, burst: 2}"]));
    ok(&cluster.run(&["tenant", "set", "globex", "--plan", "gold"]));
    // then each node knows them once the command returns, and other tenants are unaffected
    for node in 0..3 {
        assert_eq!(limits(&cluster, node, "acme"), "{\"burst\":2,\"rate\":\"1/min\"}");
        assert_eq!(limits(&cluster, node, "globex"), "\"30/min\"");
        assert_eq!(limits(&cluster, node, "other"), "\"5/min\"");
    }
    assert_eq!(cluster.status(0)["revision"], 1);
    // and adding a limit keeps the plan
    ok(&cluster.run(&["tenant", "set", "globex", "--limit", "plenty=7/s"]));
    let shown = ok(&cluster.run(&[
        "tenant",
        "set",
        "globex",
        "--limit",
        "spend=9.50",
        "--billing-anchor",
        "2026-01-31",
    ]));
    assert!(shown.contains("billing anchor 2026-01-31") && shown.contains("spend: 9.5"), "{shown}");
    assert_eq!(limits(&cluster, 0, "globex"), "\"30/min\"");
    // and applying a configuration that a record overrides prints a warning
    let other = gateway.replace("routes:\n", "tenants: {acme: {limits: {five-a-minute: 9/min}}}\nroutes:\n");
    let output = ok(&cluster.apply(&other));
    assert!(output.contains("no effect on tenant acme, whose record overrides it"), "{output}");
    ok(&cluster.run(&["rollback", "1"]));
    let token = cluster.token("acme", &["orders:read"]);
    let statuses = cluster.burst(6, "/orders", &token);
    assert!(statuses.get(&200).is_some_and(|admitted| *admitted <= 2), "{statuses:?}");
    // and invalid changes are rejected with a reason
    assert_fails(&cluster.run(&["tenant", "set", "acme", "--plan", "golden"]), "golden");
    assert_fails(&cluster.run(&["tenant", "set", "acme", "--limit", "five=1/s"]), "five");
    assert_fails(&cluster.run(&["tenant", "set", "acme", "--limit", "spend=1/s"]), "`period: month`");
    assert_fails(&cluster.run(&["tenant", "set", "acme"]), "Specify --plan, --limit or");
    assert_fails(&cluster.run(&["tenant", "remove", "unknown"]), "Tenant \"unknown\" has no record");
    assert_fails(&cluster.apply(GATEWAY), "Plan \"gold\" cannot be removed, because it is used by 1 tenant");
    // and the list can be imported
    let list = ok(&cluster.run(&["tenant", "list"]));
    assert_eq!(
        list,
        "tenants:\n  \"acme\": {limits: {five-a-minute: {burst: 2, rate: 1/min}}}\n  \"globex\": {limits: {plenty: 7/s, spend: 9.5}, plan: gold, billing_anchor: 2026-01-31}"
    );
    ok(&cluster.run(&["tenant", "remove", "acme"]));
    assert_eq!(limits(&cluster, 1, "acme"), "\"5/min\"");
    std::fs::write(cluster.folder.path().join("tenants.yaml"), &list).expect("written");
    assert_eq!(ok(&cluster.run(&["tenant", "import", "tenants.yaml"])), "Tenants imported: 2");
    // and the records survive a restart of all nodes
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.start_node(node));
    cluster.wait_until_ready();
    assert_eq!(ok(&cluster.run(&["tenant", "list"])), list);
    assert_eq!(limits(&cluster, 2, "acme"), "{\"burst\":2,\"rate\":\"1/min\"}");
}

/// Sends each body to another node at the same time, and returns the sorted statuses.
fn patch_together(cluster: &Cluster, path: &str, bodies: &[Value]) -> Vec<u16> {
    let mut statuses: Vec<u16> = std::thread::scope(|scope| {
        let send = |(admin, body): (_, &Value)| {
            let body = body.to_string();
            scope.spawn(move || request(admin, "PATCH", path, &[], &body).expect("the node runs").status)
        };
        let threads: Vec<_> = cluster.nodes.iter().map(|node| node.admin).zip(bodies).map(send).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
    });
    statuses.sort_unstable();
    statuses
}

#[test]
fn simultaneous_updates_through_different_nodes_are_merged_or_rejected_but_never_lost() {
    let gateway = "{upstreams: {}, routes: [], quotas: {q: {key: tenant, limit: 1, period: month}}, plans: {gold: {limits: {q: 2}}}}";
    crate::support::retry_on_stall(|| {
        let cluster = Cluster::start(3, gateway);
        let path = "/v1/tenants/acme";
        let read = || cluster.admin(0, path).json();
        for _ in 0..3 {
            // when each node sets another setting, then the tenant has all of them
            let set = [
                json!({"plan": "gold"}),
                json!({"limits": {"q": 5}}),
                json!({"billing_anchor": "2026-01-31"}),
            ];
            assert_eq!(patch_together(&cluster, path, &set), [200; 3]);
            assert_eq!(
                read()["record"],
                json!({"plan": "gold", "limits": {"q": "5"}, "billing_anchor": "2026-01-31"})
            );
            // and of three updates of the same version, one succeeds
            let conditional = format!("{path}?expected={}", read()["version"].as_str().expect("a version"));
            let raises = [6, 6, 7].map(|limit| json!({"limits": {"q": limit}}));
            assert_eq!(patch_together(&cluster, &conditional, &raises), [200, 409, 409]);
            // and null removes a setting
            let remove =
                [json!({"plan": null}), json!({"limits": {"q": null}}), json!({"billing_anchor": null})];
            assert_eq!(patch_together(&cluster, path, &remove), [200; 3]);
            assert_eq!(read()["record"], json!({}));
        }
        let invalid = [json!({}), json!({"pln": "gold"}), json!({"limits": {"typo": null}})];
        assert_eq!(patch_together(&cluster, path, &invalid), [422; 3]);

        let shown = ok(&cluster.run(&["tenant", "show", "acme"]));
        let (_, version) = shown.split_once("version ").expect("a version");
        let set = ["tenant", "set", "acme", "--plan", "gold", "--expect-version", version];
        ok(&cluster.run(&set));
        assert_fails(&cluster.run(&set), "do not have the expected version");
        assert!(ok(&cluster.run(&["audit"])).contains("PATCH /v1/tenants/acme plan=null"));
    });
}
