//! A node whose disk fails exits with code 74 and logs why. The others continue, and it recovers on a working
//! disk.

use crate::support::{self, Cluster, GATEWAY};

/// The entry exceeds the file size limit, which the small entries of requests may not reach for a long time.
fn write_a_large_entry(cluster: &Cluster) {
    let endpoints = Vec::from_iter((1..=2_500).map(|port| format!("127.0.0.1:{port}@{}", "z".repeat(60))));
    let mut args = vec!["endpoint-set", "set", "unused"];
    args.extend(endpoints.iter().map(String::as_str));
    // The command fails if its node is the one that exits.
    cluster.run(&args);
}

fn a_disk_fills_up(on_the_leader: bool) {
    // given a tenant that has spent 4 of its 10 tokens of this hour
    let mut cluster = Cluster::start(3, GATEWAY);
    let token = cluster.token("acme", &[]);
    cluster.spend(4, "/hourly", &token);
    let leader = cluster.leader();
    let victim = if on_the_leader { leader } else { (leader + 1) % 3 };

    // when one node's disk is full, while requests come to all
    cluster.fill_disk(victim);
    write_a_large_entry(&cluster);
    let ended = cluster.wait_for_exit(victim, |cluster| {
        for index in 0..3 {
            // The failing node may have exited already.
            let _ = cluster.try_get(index, "/many", Some(&token));
        }
    });

    // then it exits with code 74, and its last line says what failed and what to do
    assert_eq!(ended.code(), Some(74), "{}", cluster.log(victim));
    let log = cluster.log(victim);
    let last = log.lines().last().unwrap_or_default();
    let data = format!("/data/{}", cluster.nodes[victim].name);
    for part in ["quorumgate: data directory ", data.as_str(), "File too large", "free up disk space"] {
        assert!(last.contains(part), "{part:?} in {last:?}\n{log}");
    }

    // and the others have a leader, and accept a change
    let survivors = [(victim + 1) % 3, (victim + 2) % 3];
    for survivor in survivors {
        cluster.wait(survivor, "/v1/status", "led by another", |answer| {
            let leader = &answer.json()["leader"]["name"];
            leader.is_string() && *leader != cluster.nodes[victim].name.as_str()
        });
    }
    let applied = cluster.apply(
        &GATEWAY.replace("plenty: {key: tenant, limit: 100/s}", "plenty: {key: tenant, limit: 200/s}"),
    );
    // The node that is gone is named, and the change succeeds without it.
    let output = String::from_utf8_lossy(&applied.stdout).into_owned();
    let named = output.contains(&format!("{} has not confirmed it", cluster.nodes[victim].name));
    assert!(applied.status.success() && named, "{applied:?}");

    // when there is room again
    cluster.start_node(victim);

    // then the node restarts on its disk, and receives the change
    cluster.wait_until_ready();
    assert_eq!(cluster.status(victim)["revision"], 2);

    // and over all that time, no token of the hour was spent twice
    let before = cluster.upstream.served();
    let after: Vec<u16> = (0..30).map(|n| cluster.decided(n % 3, "/hourly", &token).status).collect();
    let admitted = cluster.upstream.served() - before;
    assert!(admitted <= 6, "4 and {admitted} of 10 were admitted: {after:?}");
}

#[test]
fn a_leader_with_a_full_disk_exits_and_the_others_continue() {
    a_disk_fills_up(true);
}

#[test]
fn a_follower_with_a_full_disk_exits_and_the_others_continue() {
    a_disk_fills_up(false);
}

#[test]
fn startup_reports_a_full_disk_and_a_port_in_use() {
    // given a node
    let mut cluster = Cluster::start(1, GATEWAY);

    // when a second process is started from its file
    let run = ["run", "--config", "node-1.yaml"];
    let second = support::quorumgate(cluster.folder.path(), &run);

    // then it exits with the code for invalid configuration
    assert_eq!(second.status.code(), Some(2));
    let output = String::from_utf8_lossy(&second.stderr).into_owned();
    assert!(output.contains("choose another address, or stop the process that uses this one"), "{output}");

    // when the first is started again on a full disk
    cluster.terminate(0);
    cluster.start_node_with_full_disk(0);
    let ended = cluster.wait_for_exit(0, |_| {});

    // then it exits with the code for a disk failure
    assert_eq!(ended.code(), Some(74), "{}", cluster.log(0));
    cluster.wait_for_log(0, "checking for free space: File too large");
}
