//! The memory that `plan` shows, and that nodes report for their alerts.

use serde_json::Value;

use crate::support::Cluster;

fn gateway(keep_periods: u32) -> String {
    format!(
        "routes: [{{name: r, match: {{path: /}}, respond: {{status: 200}}, access: {{api_keys: true}}, \
         quotas: [daily]}}]
quotas: {{daily: {{key: tenant, limit: 10, period: day, keep_periods: {keep_periods}}}}}
tenants: {{acme: {{}}, globex: {{}}}}
"
    )
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn a_plan_shows_the_memory_that_the_node_projects_once_it_is_applied() {
    // given a node that has sampled its memory with one kept period
    let cluster = Cluster::start(1, &gateway(1));
    std::fs::write(cluster.folder.path().join("longer.yaml"), gateway(400)).expect("written");
    cluster.wait(0, "/metrics", "having a memory sample", |it| it.body.contains("state=\"projected\"}"));

    // when a longer history is planned, then the plan shows its memory beside the limit, without a warning
    let plan = cluster.run(&["plan", "longer.yaml", "--deny-warnings"]);
    let text = String::from_utf8_lossy(&plan.stdout);
    assert!(plan.status.success() && text.contains("The smallest limit is"), "{plan:?}");
    let plan = cluster.run(&["plan", "longer.yaml", "--output", "json"]);
    let plan: Value = serde_json::from_slice(&plan.stdout).expect("JSON");
    let memory = &plan["memory"];
    assert!(memory["projected_state_bytes"].as_u64() > memory["state_bytes"].as_u64(), "{plan}");
    assert!(memory["limit_bytes"].as_u64() > memory["needed_bytes"].as_u64(), "{plan}");

    // when it is applied, then the node reports the same projection
    cluster.activate(&gateway(400));
    cluster.wait(0, "/v1/overview", "projecting the longer history", |response| {
        let overview: Value = serde_json::from_str(&response.body).expect("JSON");
        overview["nodes"][0]["machine"]["memory"]["projected_state_bytes"] == memory["projected_state_bytes"]
    });
}
