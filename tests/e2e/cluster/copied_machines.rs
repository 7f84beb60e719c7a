//! A machine that is reverted to a snapshot, and a second machine with a member's node file.

use std::path::{Path, PathBuf};

use crate::support::{
    Cluster, TIMEOUT, assert_fails, assert_timing, gateway_with_stock, poll, retry_on_stall,
};

fn data(cluster: &Cluster, index: usize) -> PathBuf {
    cluster.folder.path().join("data").join(&cluster.nodes[index].name)
}

fn copy_data(cluster: &mut Cluster, index: usize, to: &Path) {
    cluster.terminate(index);
    std::fs::create_dir_all(to).expect("created");
    for file in std::fs::read_dir(data(cluster, index)).expect("listed").flatten() {
        std::fs::copy(file.path(), to.join(file.file_name())).expect("copied");
    }
    cluster.start_node(index);
    cluster.wait_until_ready();
}

fn snapshot(cluster: &Cluster, index: usize) -> PathBuf {
    cluster.folder.path().join(format!("snapshot-{index}"))
}

/// Takes a snapshot of the second and the third node.
fn take_snapshots(cluster: &mut Cluster) {
    for index in [1, 2] {
        let to = snapshot(cluster, index);
        copy_data(cluster, index, &to);
    }
}

fn revert(cluster: &mut Cluster, index: usize) {
    cluster.kill(index);
    std::fs::remove_dir_all(data(cluster, index)).expect("removed");
    std::fs::rename(snapshot(cluster, index), data(cluster, index)).expect("moved");
}

/// Configures a machine with the name and certificate of `original`, and its own addresses and data
/// directory.
fn configure_twin(cluster: &mut Cluster, original: usize) -> usize {
    let twin = cluster.configure_node(3, "");
    let own = &cluster.nodes[twin].name;
    let taken = &cluster.nodes[original].name;
    cluster.edit_file(twin, |text| {
        text.replace(own, taken).replace(&format!("data/{taken}"), &format!("data/{own}"))
    });
    twin
}

#[test]
fn a_reverted_follower_keeps_its_data_until_it_has_rejoined_with_a_new_id() {
    // A newer leader would not know what the follower has acknowledged.
    retry_on_stall(revert_a_follower);
}

fn revert_a_follower() {
    // given a follower that has acknowledged entries since a snapshot of its machine, because the third node
    // is down
    let mut cluster = Cluster::start(3, &gateway_with_stock());
    take_snapshots(&mut cluster);
    let token = cluster.token("acme", &[]);
    cluster.terminate(0);
    cluster.wait_until_ready();
    let term = cluster.term(cluster.leader());
    assert_eq!(cluster.decided(1, "/stock", &token).status, 200);
    let follower = 3 - cluster.leader();
    let old_id = cluster.status(follower)["node"]["raft_id"].as_u64().expect("an ID");

    // when it is reverted
    revert(&mut cluster, follower);
    cluster.start_node(follower);

    // then it exits with a code that makes a service manager start it again
    let exit = poll(TIMEOUT, || cluster.exit_status(follower));
    assert_timing!(exit.is_ok() || cluster.term(3 - follower) == term, "there was an election");
    assert_eq!(exit.expect("the follower exits").code(), Some(75));

    // and it keeps its data while the others have no majority, even if its file lists no peers
    cluster.edit_file(follower, |text| {
        let is_peer = |line: &&str| line.starts_with("  peers:") || line.starts_with("    node-");
        text.split_inclusive('\n').filter(|line| !is_peer(line)).collect()
    });
    cluster.start_node(follower);
    cluster.wait(follower, "/livez", "running", |response| response.status == 200);
    assert_fails(&cluster.cluster(follower, &["init", "--force"]), "reverted to an earlier copy");
    assert!(data(&cluster, follower).join("raft.redb").exists());

    // and then it votes under a new ID
    cluster.start_node(0);
    cluster.wait(follower, "/readyz/startup", "a voter", |response| response.status == 200);
    assert!(cluster.status(follower)["node"]["raft_id"].as_u64() > Some(old_id));
    assert_eq!(cluster.decided(follower, "/stock", &token).status, 200);
}

#[test]
fn the_only_node_with_a_committed_change_exits_and_says_how_to_keep_it() {
    // After an election, the two histories could use the same term, and would look alike.
    retry_on_stall(|| {
        let mut cluster = Cluster::start(3, &gateway_with_stock());
        let terms = cluster.terms();
        take_snapshots(&mut cluster);
        for tenant in 0..20 {
            cluster.decided(0, "/stock", &cluster.token(&format!("tenant-{tenant}"), &[]));
        }
        cluster.assert_no_election(&terms);
        cluster.kill(0);
        [1, 2].into_iter().for_each(|index| revert(&mut cluster, index));
        [1, 2].into_iter().for_each(|index| cluster.start_node(index));
        cluster.wait_until_ready();
        cluster.start_node(0);
        assert_eq!(cluster.wait_for_exit(0, |_| {}).code(), Some(74), "{}", cluster.log(0));
        cluster.wait_for_log(0, "`quorumgate cluster recover` on this one");
    });
}

#[test]
fn a_second_machine_does_not_displace_a_running_member() {
    // A member that stalls cannot be told from one that is down.
    retry_on_stall(start_second_machines);
}

fn start_second_machines() {
    let mut cluster = Cluster::start(3, &gateway_with_stock());
    let twin = configure_twin(&mut cluster, 2);
    let twin_data = data(&cluster, twin);
    let conflict = format!("node node-3 is already running at {}", cluster.nodes[2].peers);
    let id = cluster.status(2)["node"]["raft_id"].as_u64().expect("an ID");

    // With a copy of the disk, it finds the member at the stored address.
    copy_data(&mut cluster, 2, &twin_data);
    cluster.start_node(twin);
    let exit = poll(TIMEOUT, || cluster.exit_status(twin));
    assert_timing!(exit.is_ok(), "the member did not respond to its twin in time");
    assert_eq!(exit.expect("the twin exits").code(), Some(2));
    cluster.wait_for_log(twin, &conflict);

    // With an empty disk, the other members reject it, even while the member restarts.
    std::fs::remove_dir_all(twin_data).expect("removed");
    cluster.start_node(twin);
    let rejected = cluster.try_wait(twin, "/readyz", |response| response.body.contains(&conflict));
    assert_timing!(rejected.is_ok(), "the member seemed to be down: {rejected:?}");
    for member in [0, 1] {
        cluster.wait(member, "/livez", "warning", |_| cluster.log(member).contains("a second machine"));
    }
    cluster.terminate(2);
    cluster.start_node(2);
    let restarted = cluster.try_wait(2, "/readyz/startup", |response| response.status == 200);
    assert_timing!(restarted.is_ok(), "the member was down long enough to be replaced: {restarted:?}");
    assert_eq!(cluster.status(2)["node"]["raft_id"], id);
    assert_eq!(cluster.admin(twin, "/readyz").status, 503);
}
