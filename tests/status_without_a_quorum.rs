//! A node that has lost its majority says so, says how old its figures are, and changes nothing.

use std::time::{Duration, Instant};

use crate::support::{Cluster, PATIENCE};

const GATEWAY: &str = "
upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}
routes: [{name: open, match: {path: /open}, upstream: echo, access: public}]
";

/// Asks for the status until it ends with `code`; what it says then.
fn until(cluster: &Cluster, node: usize, code: i32) -> String {
    let until = Instant::now() + PATIENCE;
    loop {
        let ended = cluster.cluster(node, &["status"]);
        let said = String::from_utf8_lossy(&ended.stdout).into_owned();
        if ended.status.code() == Some(code) {
            return said;
        }
        assert!(Instant::now() < until, "never ended with {code}: {said}\n{}", cluster.log(node));
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn metric(cluster: &Cluster, node: usize, name: &str) -> String {
    let text = cluster.admin(node, "/metrics").body;
    let found = text.lines().find_map(|line| line.strip_prefix(&format!("{name} ")));
    found.unwrap_or_else(|| panic!("no {name} in\n{text}")).to_owned()
}

#[test]
fn whoever_asks_a_node_without_a_majority_is_told_so() {
    // given three nodes that agree
    let mut cluster = Cluster::start(3, GATEWAY);
    let leader = cluster.leader();
    for node in 0..3 {
        let said = until(&cluster, node, 0);
        assert!(said.contains(&format!("leader    node-{}\n", leader + 1)), "{said}");
    }
    for survivor in [leader, (leader + 1) % 3] {
        // when two are killed
        let others: Vec<usize> = (0..3).filter(|node| *node != survivor).collect();
        others.iter().for_each(|node| cluster.kill(*node));
        // then the third says that there is no quorum, that nobody leads, and how old the rest is
        let said = until(&cluster, survivor, 1);
        for part in
            ["quorum    NO: no majority has confirmed a leader", "leader    not known", "as of ", " ago\n"]
        {
            assert!(said.contains(part), "{part:?} is missing in\n{said}");
        }
        assert!(!said.contains("entries behind"), "nobody knows that:\n{said}");
        let json = cluster.status(survivor);
        assert_eq!((&json["quorum"], &json["role"]), (&false.into(), &"candidate".into()), "{json:#}");
        assert!(json["leader"].is_null() && json["last_leader"]["name"].is_string(), "{json:#}");
        assert_eq!(metric(&cluster, survivor, "quorumgate_raft_has_leader"), "0");
        assert_eq!(metric(&cluster, survivor, "quorumgate_raft_is_leader"), "0");
        // and a document is not applied, which is certain
        let applied = cluster.apply(GATEWAY);
        let said = String::from_utf8_lossy(&applied.stderr).into_owned();
        assert_eq!(applied.status.code(), Some(2), "{said}");
        assert!(
            said.starts_with("quorumgate: not applied") && said.contains("nothing was changed"),
            "{said}"
        );
        // when the others are back, then all is as it was
        others.iter().for_each(|node| cluster.start_node(*node));
        let said = until(&cluster, survivor, 0);
        assert!(said.contains("revision  1\n"), "{said}");
        cluster.wait_until_ready();
    }
}
