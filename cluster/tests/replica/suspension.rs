//! With `quorum_loss`, a disk failure suspends Raft, and the node recovers by itself.

use std::os::unix::fs::MetadataExt;

use super::faults::{Fault, Faults};
use super::*;

/// The only member of a cluster, with revision 1 on its disk.
async fn failing_open(node: &Node, world: World) -> Started {
    let started = node.start_in(world).await;
    let replica = &started.replica;
    replica.bootstrap_default().await.expect("an empty disk can bootstrap");
    until(replica, "the newest protocol", |view| view.protocol == state::PROTOCOL_MAX).await;

    let text = "{quorum_loss: {serve_for: 1h}, upstreams: {}, routes: []}";
    let configuration = config::gateway::parse(text).expect("it is valid").value;
    replica.apply_configuration(Arc::new(configuration), None, None).await.expect("one node is a majority");
    started
}

#[tokio::test]
async fn after_a_failed_sync_the_node_is_in_an_outage_until_its_log_is_in_a_new_file() {
    let nodes = nodes(&["n1"]);
    let faults = Faults::default();
    let world = faults.over(loopback::world(nodes[0].dir.path()));
    let Started { replica, fatal, .. } = failing_open(&nodes[0], world.clone()).await;
    let path = nodes[0].dir.path().join("raft.redb");
    let failed_file = std::fs::File::open(&path).expect("the log is there");

    // when the disk fails
    faults.arm(Fault::Unsynced);
    wait_for("the fault", || replica.disk_fault().is_some()).await;
    // then the node is in an outage, and says why
    wait_for("an outage", || replica.outage(world.clock.boot()).is_some()).await;
    let fault = replica.disk_fault().expect("it lasts").to_string();
    assert!(fault.contains("writing the log has failed: Input/output error"), "{fault}");

    // when the disk works again, then the node commits to a new file
    faults.repair();
    wait_for("a quorum", || replica.outage(world.clock.boot()).is_none()).await;
    replica.apply_configuration(document(), None, None).await.expect("Raft has resumed");
    assert_eq!(failed_file.metadata().expect("it is open").nlink(), 0);
    assert_eq!(*fatal.borrow(), None);
    replica.stop().await;

    let replica = nodes[0].start().await.replica;
    until(&replica, "both revisions", |view| view.revision == Revision(2)).await;
    replica.stop().await;
}

#[tokio::test]
async fn a_node_starts_on_a_full_disk_and_resumes_raft_when_there_is_space() {
    starts_and_resumes_raft_later(Fault::Full).await;
}

#[tokio::test]
async fn a_node_starts_without_the_space_to_write_its_log_again() {
    starts_and_resumes_raft_later(Fault::NearlyFull).await;
}

async fn starts_and_resumes_raft_later(fault: Fault) {
    let nodes = nodes(&["n1"]);
    let faults = Faults::default();
    let world = faults.over(loopback::world(nodes[0].dir.path()));
    failing_open(&nodes[0], world.clone()).await.replica.stop().await;

    faults.arm(fault);
    let replica = nodes[0].start_in(world).await.replica;
    until(&replica, "the stored configuration", |view| view.revision == Revision(1)).await;
    assert!(replica.disk_fault().is_some());
    assert_eq!(replica.view_lease(), None);

    faults.repair();
    wait_for("a quorum", || replica.view_lease().is_some()).await;
    replica.stop().await;
}
