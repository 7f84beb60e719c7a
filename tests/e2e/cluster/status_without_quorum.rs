//! A node without a quorum reports that and the age of its view, and rejects changes.

use crate::support::{Cluster, wait_until};

const GATEWAY: &str = "
upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}
routes: [{name: open, match: {path: /open}, upstream: echo, access: public}]
";

/// Runs `cluster status` until it exits with `code`, and returns its output.
fn wait_for_status(cluster: &Cluster, node: usize, code: i32) -> String {
    wait_until(&format!("`cluster status` exits with {code}"), || {
        let run = cluster.cluster(node, &["status"]);
        let output = String::from_utf8_lossy(&run.stdout).into_owned();
        if run.status.code() == Some(code) { Ok(output) } else { Err(output) }
    })
}

fn metric(cluster: &Cluster, node: usize, name: &str) -> String {
    let text = cluster.admin(node, "/metrics").body;
    let found = text.lines().find_map(|line| line.strip_prefix(&format!("{name} ")));
    found.unwrap_or_else(|| panic!("no {name} in\n{text}")).to_owned()
}

#[test]
fn status_reports_a_lost_quorum() {
    // given three nodes that agree
    let mut cluster = Cluster::start(3, GATEWAY);
    let leader = cluster.leader();
    for node in 0..3 {
        let output = wait_for_status(&cluster, node, 0);
        assert!(output.contains(&format!("leader    node-{}\n", leader + 1)), "{output}");
    }

    for survivor in [leader, (leader + 1) % 3] {
        // when two are killed
        let others: Vec<usize> = (0..3).filter(|node| *node != survivor).collect();
        others.iter().for_each(|node| cluster.kill(*node));

        // then the third reports no quorum, no leader, and the age of its view
        let output = wait_for_status(&cluster, survivor, 1);
        for part in
            ["quorum    NO: no majority has confirmed a leader", "leader    unknown", "as of ", " ago\n"]
        {
            assert!(output.contains(part), "{part:?} is missing in\n{output}");
        }
        assert!(!output.contains("entries behind"), "the lag is unknown without a quorum:\n{output}");
        let json = cluster.status(survivor);
        assert_eq!((&json["quorum"], &json["role"]), (&false.into(), &"candidate".into()), "{json:#}");
        assert!(json["leader"].is_null() && json["last_leader"]["name"].is_string(), "{json:#}");
        assert_eq!(metric(&cluster, survivor, "quorumgate_raft_has_leader"), "0");
        assert_eq!(metric(&cluster, survivor, "quorumgate_raft_is_leader"), "0");

        // and a configuration change fails with a definite outcome
        let applied = cluster.apply(GATEWAY);
        let output = String::from_utf8_lossy(&applied.stderr).into_owned();
        assert_eq!(applied.status.code(), Some(2), "{output}");
        assert!(
            output.starts_with("quorumgate: not applied") && output.contains("nothing was changed"),
            "{output}"
        );

        // when the others are back, then the revision is unchanged
        others.iter().for_each(|node| cluster.start_node(*node));
        let output = wait_for_status(&cluster, survivor, 0);
        assert!(output.contains("revision  1\n"), "{output}");
        cluster.wait_until_ready();
    }
}

#[test]
fn a_leader_without_a_quorum_does_not_take_itself_for_a_second_node_of_its_name() {
    // given a leader that reaches only one of four followers
    let mut cluster = Cluster::start_with(5, GATEWAY, "  election_timeout: 5s\n");
    let leader = cluster.leader();
    let logged_before = cluster.log(leader).len();
    (2..5).for_each(|offset| cluster.kill((leader + offset) % 5));

    // when it has asked that follower whether it is still a member
    let log = wait_until("the follower responds", || {
        let log = cluster.log(leader).split_off(logged_before);
        let responses = ["already a member", "has no leader", "the same name"];
        responses.iter().any(|response| log.contains(response)).then_some(log)
    });

    // then it reports no conflict
    assert!(!log.contains("the same name"), "{log}");
}
