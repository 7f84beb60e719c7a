//! Per-tenant limits change on every node without a new revision, and survive restarts.

use crate::support::{Cluster, GATEWAY, assert_fails, ok};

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
