//! Recovery after a majority of the disks is lost, with the commands of `docs/operate/backup.md`.

use crate::support::{Cluster, GATEWAY, quorumgate, wait_until};

fn run(cluster: &Cluster, args: &[&str]) -> (bool, String) {
    let output = quorumgate(cluster.folder.path(), args);
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&text).into_owned())
}

#[test]
fn one_disk_of_three_recovers_the_configuration_and_quota_usage() {
    // given three nodes at their second revision, and a tenant that has spent 4 of the 10 tokens of this hour
    let mut cluster = Cluster::start(3, GATEWAY);
    let changed =
        GATEWAY.replace("plenty: {key: tenant, limit: 100/s}", "plenty: {key: tenant, limit: 200/s}");
    assert!(cluster.apply(&changed).status.success());
    let token = cluster.token("acme", &[]);
    cluster.spend(4, "/hourly", &token);
    let recover = |cluster: &Cluster, what: &str| {
        run(cluster, &["cluster", "recover", "--config", "node-3.yaml", what])
    };
    let (done, message) = recover(&cluster, "--i-have-lost-the-majority");
    assert!(!done && message.contains("must be stopped"), "{message}");

    // when two disks are lost, one of which turns up again later
    (0..3).for_each(|index| cluster.kill(index));
    let data = cluster.folder.path().join("data");
    std::fs::remove_dir_all(data.join("node-1")).expect("removed");
    std::fs::rename(data.join("node-2"), data.join("lost")).expect("moved");

    // then recovery of the third requires confirmation
    let (done, message) = run(&cluster, &["cluster", "recover", "--config", "node-3.yaml"]);
    assert!(
        !done && message.contains("--inspect") && message.contains("--i-have-lost-the-majority"),
        "{message}"
    );

    // and it can be inspected
    let (done, message) = recover(&cluster, "--inspect");
    assert!(
        done && message.contains("last entry term ") && message.contains("revision   2 committed"),
        "{message}"
    );
    assert_eq!(message.matches("voter").count(), 3, "{message}");

    // when it is recovered, and the nodes start
    let (done, message) = recover(&cluster, "--i-have-lost-the-majority");
    assert!(
        done && message.contains("configuration revision 2") && message.contains("before-recovery-1"),
        "{message}"
    );
    assert!(data.join("node-3/before-recovery-1/raft.redb").exists());
    cluster.start_node(2);
    cluster.wait(2, "/readyz", "ready", |answer| answer.status == 200);
    cluster.start_node(0);
    cluster.start_node(1);
    cluster.wait_until_ready();
    for index in 0..3 {
        cluster.wait(index, "/v1/status", "one of three voters", |answer| {
            let status: serde_json::Value = serde_json::from_str(&answer.body).unwrap_or_default();
            let members = status["members"].as_array().map_or(&[][..], Vec::as_slice);
            members.len() == 3 && members.iter().all(|member| member["voter"] == true)
        });
        assert_eq!(cluster.status(index)["revision"], 2);
    }

    // then spent tokens stay spent
    let before = cluster.upstream.served();
    let after: Vec<u16> = (0..30).map(|n| cluster.decided(n % 3, "/hourly", &token).status).collect();
    let admitted = cluster.upstream.served() - before;
    assert!(admitted <= 6, "4 and {admitted} of 10 were admitted: {after:?}");

    // when the other old disk turns up again
    cluster.kill(1);
    std::fs::remove_dir_all(data.join("node-2")).expect("removed");
    std::fs::rename(data.join("lost"), data.join("node-2")).expect("moved");
    cluster.start_node(1);

    // then it is rejected, and its log says why and what to do
    cluster.wait(1, "/readyz", "unready", |answer| answer.status == 503);
    wait_until("the node logs what to do", || {
        cluster.log(1).contains("start the node of the old cluster with an empty data directory")
    });
    assert_eq!(cluster.status(0)["members"].as_array().map(Vec::len), Some(3));
}

#[test]
fn a_recovery_bills_what_the_last_node_has_served() {
    const FAIL_OPEN: &str = "
quorum_loss: {serve_for: 1h}
upstreams: {}
quotas: {yearly: {key: route, limit: 10000, period: year}}
routes: [{name: all, match: {path: /}, respond: {status: 200}, access: public, quotas: [yearly]}]
";

    // given a node that has served one request with a quorum, and 40 without
    let mut cluster = Cluster::start(3, FAIL_OPEN);
    let serve_one = |cluster: &Cluster| wait_until("a 200", || cluster.get(2, "/", None).status == 200);
    serve_one(&cluster);
    cluster.kill(0);
    cluster.kill(1);
    (0..40).for_each(|_| serve_one(&cluster));
    cluster.terminate(2);

    // when it is recovered
    let (done, message) =
        run(&cluster, &["cluster", "recover", "--config", "node-3.yaml", "--i-have-lost-the-majority"]);
    assert!(done, "{message}");
    cluster.start_node(2);

    // then all of them are billed
    cluster.wait(2, "/v1/usage", "billed", |usage| {
        usage.status == 200 && usage.json()["usage"][0]["used"] == "41"
    });
}
