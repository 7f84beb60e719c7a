//! What `/metrics` exports on the admin API and on the health port.

use std::collections::BTreeSet;

use crate::support::{self, Cluster, GATEWAY, assert_timing};

fn has_line(text: &str, line: &str) -> bool {
    text.lines().any(|found| found == line)
}

#[test]
fn responses_are_counted_by_route_class_and_refusal() {
    let cluster = Cluster::start(1, GATEWAY);
    let token = cluster.token("acme", &[]);
    assert_eq!(cluster.decided(0, "/many", &token).status, 200);
    assert_eq!(cluster.get(0, "/many", None).status, 401);
    assert_eq!(cluster.get(0, "/nowhere", None).status, 404);
    cluster.wait(0, "/metrics", "counting all three", |response| {
        [
            "# TYPE quorumgate_requests_answered_total counter",
            r#"quorumgate_requests_answered_total{route="many",class="2xx",refusal=""} 1"#,
            r#"quorumgate_requests_answered_total{route="many",class="4xx",refusal="no-token"} 1"#,
            r#"quorumgate_requests_answered_total{route="",class="4xx",refusal="no-route"} 1"#,
        ]
        .iter()
        .all(|line| has_line(&response.body, line))
    });
}

#[test]
fn no_tenant_id_duplicates_a_series() {
    let cluster = Cluster::start(1, GATEWAY);
    cluster.get(0, "/many", Some(&cluster.token("(others)", &[])));
    let own = r#"quorumgate_tenant_requests{tenant="tenant (others)"} 1"#;
    cluster.wait(0, "/metrics", "naming the tenant", |response| has_line(&response.body, own));
    let text = cluster.admin(0, "/metrics").body;
    let mut seen = BTreeSet::new();
    for (series, _) in
        text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '))
    {
        assert!(seen.insert(series), "{series} is exported twice");
    }
}

#[test]
fn the_health_port_names_tenants_only_on_request() {
    for (setting, names_tenants) in [("", false), (", tenant_metrics: true", true)] {
        let health = support::loopback(support::port());
        let settings = format!("health: {{listen: \"{health}\", metrics: true{setting}}}\n");
        let cluster = Cluster::start_with(1, GATEWAY, &settings);
        cluster.get(0, "/many", Some(&cluster.token("acme", &[])));
        cluster.wait(0, "/metrics", "naming the tenant", |response| response.body.contains(r#""acme""#));
        let text = support::request(health, "GET", "/metrics", &[], "").expect("the node runs").body;
        assert_eq!(text.contains(r#""acme""#), names_tenants, "{text}");
        assert!(text.contains(r#"quorumgate_tenant_requests{tenant="(others)"}"#), "{text}");
    }
}

#[test]
fn writes_to_the_log_are_timed() {
    let cluster = Cluster::start(1, GATEWAY);
    let read = |suffix: &str| -> f64 {
        let text = cluster.admin(0, "/metrics").body;
        let prefix = format!("quorumgate_log_write_duration_seconds_{suffix} ");
        let value = text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok());
        value.unwrap_or_else(|| panic!("no {prefix}in\n{text}"))
    };
    let (count, sum) = (read("count"), read("sum"));
    assert!(cluster.apply(&GATEWAY.replace("/many", "/more")).status.success());
    assert!(read("count") > count && read("sum") > sum);
}

#[test]
fn a_node_exports_exactly_the_documented_metrics() {
    let page = include_str!("../../../docs/reference/metrics.md");
    let row = |line: &str| {
        let (name, rest) = line.strip_prefix("| `")?.split_once("` | ")?;
        Some(format!("{name} {}", rest.split_once(' ')?.0))
    };
    let documented: BTreeSet<String> = page.lines().filter_map(row).collect();
    let cluster = Cluster::start(1, GATEWAY);
    cluster.wait(
        0,
        "/metrics",
        "having a confirmed view, and samples of the clock and the memory",
        |response| {
            ["quorumgate_view_age_seconds", "quorumgate_clock_skew_seconds", "quorumgate_memory_limit_bytes"]
                .iter()
                .all(|name| response.body.contains(name))
        },
    );
    let text = cluster.admin(0, "/metrics").body;
    let exported = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).map(str::to_owned);
    assert_eq!(exported.collect::<BTreeSet<_>>(), documented);
}

/// Sends a request that `ample` can pay on this node, and for which `scarce` needs the cluster.
fn assert_wait_is_counted_for_the_scarce_quota(scarce: &str) {
    let gateway = format!(
        "
upstreams: {{}}
quotas: {{ample: {{key: all, limit: 1000000, period: month}}, scarce: {{key: all, wait: 10s, {scarce}}}}}
routes:
  - {{name: one, match: {{path: /one}}, respond: {{status: 200}}, access: public, quotas: [ample]}}
  - {{name: both, match: {{path: /both}}, respond: {{status: 200}}, access: public, quotas: [ample, scarce]}}
"
    );
    let cluster = Cluster::start(1, &gateway);
    let read = |metric: &str, quota: &str| -> f64 {
        let text = cluster.admin(0, "/metrics").body;
        let prefix = format!("quorumgate_quota_{metric}{{quota=\"{quota}\"}} ");
        let value = text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok());
        value.unwrap_or_else(|| panic!("no {prefix}in\n{text}"))
    };
    cluster.wait(0, "/readyz", "admitting without a wait", |_| {
        let before = read("waits_total", "ample");
        cluster.get(0, "/one", None).status == 200 && read("waits_total", "ample") == before
    });
    let before = read("waits_total", "ample");

    let response = cluster.get(0, "/both", None);
    assert_timing!(response.status != 503, "{response:?}");
    assert_eq!(response.status, 200);
    assert_timing!(
        read("waits_total", "ample") == before,
        "the request waited for `ample`, whose lease may have expired"
    );
    assert_eq!([read("waits_total", "scarce"), read("wait_seconds_count", "scarce")], [1.0, 1.0]);
    assert!(read("wait_seconds_sum", "scarce") > 0.0);
}

#[test]
fn a_wait_for_an_account_is_counted_only_for_the_quota_that_the_request_lacked() {
    support::retry_on_stall(|| assert_wait_is_counted_for_the_scarce_quota("concurrent: 1"));
}

#[test]
fn a_wait_for_tokens_is_counted_only_for_the_quota_that_the_request_lacked() {
    support::retry_on_stall(|| assert_wait_is_counted_for_the_scarce_quota("limit: 1/1d"));
}
