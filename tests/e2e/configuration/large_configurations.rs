//! Configurations that exceed one peer message, and routes that change often.

use std::fmt::Write;

use crate::support::{self, Cluster, GATEWAY, ok, until_decided};

/// [`GATEWAY`] with further upstreams, and with further routes of 16 kB each.
fn enlarged(upstream_count: usize, route_count: usize) -> String {
    let mut upstreams = "upstreams:\n".to_owned();
    for number in 0..upstream_count {
        writeln!(upstreams, "  u{number}: {{endpoints: \"http://@UPSTREAM@\"}}").expect("a string");
    }
    let mut routes = "routes:\n".to_owned();
    let rest = format!(
        "upstream: echo, access: public, headers: {{response: {{set: {{x-long: {}}}}}}}",
        "x".repeat(16_000)
    );
    for number in 0..route_count {
        writeln!(routes, "  - {{name: r{number}, match: {{path: /r{number}}}, {rest}}}").expect("a string");
    }
    GATEWAY.replace("upstreams:\n", &upstreams).replace("routes:\n", &routes)
}

#[test]
fn a_configuration_above_the_size_of_a_peer_message_survives_a_restart_and_a_rollback() {
    support::retry_on_stall(|| {
        let mut cluster = Cluster::start(3, GATEWAY);
        cluster.kill(2);
        cluster.wait_until_ready();
        // The exit code reports the stopped node.
        support::assert_had_leader(&cluster.apply(&enlarged(1_001, 260)));
        cluster.start_node(2);
        cluster.wait(2, "/v1/status", "revision 2", |response| response.json()["serving_revision"] == 2);
        cluster.wait_until_ready();
        let accept = [("accept", "application/json")];
        let stored =
            support::request(cluster.nodes[2].admin, "GET", "/v1/config", &accept, "").expect("a response");
        assert!(stored.body.len() > 4 << 20, "{} bytes", stored.body.len());
        for (revision, status) in [("1", 404), ("2", 200)] {
            ok(&cluster.run(&["rollback", revision]));
            assert_eq!(
                [0, 1, 2].map(|node| until_decided(|| cluster.get(node, "/r259", None)).status),
                [status; 3]
            );
        }
    });
}

#[test]
fn route_changes_neither_take_leased_tokens_nor_refill_a_bucket() {
    support::retry_on_stall(|| {
        // given a node that holds a lease
        let gateway = support::gateway_with_stock();
        let cluster = Cluster::start(1, &gateway);
        let token = cluster.token("acme", &[]);
        let start = std::time::Instant::now();
        let spent = cluster.hold_some_stock(0, &token);

        // when another route changes more often than the history has revisions
        for number in 0..40 {
            ok(&cluster.apply(&gateway.replace("/rare", &format!("/rare{number}"))));
            assert_eq!(cluster.decided(0, "/stock", &token).status, 200);
        }

        // then the tenant gets exactly its burst
        let total = spent + 40 + cluster.rest_of_stock(0, &token);
        let refilled = support::refilled(start, std::time::Duration::from_mins(1));
        support::assert_admitted(total, 100..=100 + refilled);
    });
}
