//! A limit such as `60/h` on three nodes behaves like one bucket, and its ordinary requests do not wait.

use std::time::{Duration, Instant};

use crate::support::{self, Cluster, Response, until_decided};

/// A draw of `hourly` has 1 token, and one of `probe` has 8.
const GATEWAY: &str = "
upstreams: {}
quotas: {hourly: {key: all, limit: 60/h, wait: 10s}, probe: {key: all, limit: {rate: 1000/h, burst: 100000}}}
routes:
  - {name: hourly, match: {path: /hourly}, respond: {status: 200}, access: public, quotas: [hourly]}
  - {name: probe, match: {path: /probe}, respond: {status: 200}, access: public, quotas: [probe]}
";
const TOKEN_EVERY: Duration = Duration::from_mins(1);

/// A quota has no series before its first request.
fn waits(cluster: &Cluster, node: usize, quota: &str) -> u64 {
    let prefix = format!("quorumgate_quota_waits_total{{quota=\"{quota}\"}} ");
    let metrics = cluster.admin(node, "/metrics").body;
    metrics.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok()).unwrap_or(0)
}

fn remaining(response: &Response) -> usize {
    let header = response.header("ratelimit").expect("the route has a quota");
    header.split(';').find_map(|part| part.strip_prefix("r=")?.parse().ok()).expect("a remaining count")
}

/// Three nodes that have each admitted a request without a wait.
fn drawing_cluster() -> Cluster {
    let cluster = Cluster::start_with_stable_leader(3, GATEWAY);
    for node in 0..3 {
        cluster.wait(node, "/readyz", "drawing", |_| {
            let before = waits(&cluster, node, "probe");
            cluster.get(node, "/probe", None).status == 200 && waits(&cluster, node, "probe") == before
        });
    }
    cluster
}

#[test]
fn the_first_burst_is_whole_and_every_node_counts_it_down() {
    let cluster = drawing_cluster();
    let start = Instant::now();

    for spent in 1..=60 {
        let response = until_decided(|| cluster.get(spent % 3, "/hourly", None));
        assert_eq!(response.status, 200, "request {spent}: {response:?}");
        // Each of the other nodes may have one token that this node's replica lacks, and a lease that it has
        // not applied.
        let most = 60 - spent + 4 + support::refilled(start, TOKEN_EVERY);
        assert!((60 - spent..=most).contains(&remaining(&response)), "request {spent}: {response:?}");
    }

    let status = |node: usize| until_decided(|| cluster.get(node, "/hourly", None)).status;
    let more = (0..6).filter(|number| status(number % 3) != 429).count();
    assert!(more <= support::refilled(start, TOKEN_EVERY), "{more} beyond the burst");
}

#[test]
fn a_crash_causes_no_429_within_the_burst() {
    let mut cluster = drawing_cluster();
    let leader = cluster.leader();

    let killed_at = Instant::now();
    cluster.kill((leader + 1) % 3);

    let send = || cluster.get(leader, "/hourly", None);
    let statuses: Vec<u16> = (0..59).map(|_| send().status).collect();
    assert_eq!(statuses, [200; 59]);

    // The dead node may have drawn the last token. After about 6 s, that token counts as spent.
    let last = send();
    assert!(last.status != 429 || killed_at.elapsed() > Duration::from_secs(3), "{last:?}");
}
