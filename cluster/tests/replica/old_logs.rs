//! The data of an old protocol: Raft chooses the log, and one entry converts it.

use std::path::PathBuf;

use bytes::Bytes;
use quorumgate_cluster::backup::DecodedBackup;
use quorumgate_cluster::peer::message::kind;
use quorumgate_cluster::peer::message::log::{EntryV1, LogIdV1, MembershipV1, NodeV1, PayloadV1, VoteV1};
use quorumgate_cluster::peer::{Identity, Lane, Peers, Target};
use quorumgate_cluster::raft::backend::{Backend, MetaKey, Redb, Write};
use quorumgate_cluster::raft::offline::{self, STORE};
use quorumgate_cluster::raft::snapshot::{Content, Decoder, SnapshotStore};
use quorumgate_cluster::recover::{IDENTITY, recover};
use quorumgate_cluster::tls::Tls;
use state::PROTOCOL_MAX;
use state::audit::AuditEntry;
use state::codec::{self, Kind};
use state::command::{Command, Member};
use state::ids::RaftId;
use state::lease::LeaseError;
use state::proposal::ProposeError;
use world::UnixMs;

use super::storage::all_equal;
use super::*;

const OLD_PROTOCOL: u16 = 4;
const CONVERTED_PROTOCOL: u16 = 11;
const SNAPSHOT: &str = "raft.snapshot";

fn kept(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/data/kept/protocol-4").join(file)
}

fn record(kind: Kind, value: &impl serde::Serialize) -> Vec<u8> {
    codec::seal(kind, &codec::encode(value)).expect("it is short")
}

fn command(command: &Command) -> PayloadV1 {
    PayloadV1::Command(command.into())
}

fn audit(what: &str) -> PayloadV1 {
    let entry = AuditEntry { at: UnixMs(1), by: "test".to_owned(), what: what.to_owned(), refused: None };
    command(&Command::Audit(entry))
}

/// The entries of [`audit`] that a replica has applied.
fn audited(replica: &Replica) -> Vec<String> {
    replica
        .view()
        .audit_log
        .iter()
        .filter(|entry| entry.by == "test")
        .map(|entry| entry.what.clone())
        .collect()
}

/// Three voters that were killed at an old protocol. They share a recorded snapshot, and their logs differ:
///
/// ```text
/// node-1  … first, second, third
/// node-2  … first, second
/// node-3  …
/// ```
///
/// So a majority has `second`, although no node knows that it is committed.
struct OldCluster {
    nodes: Vec<Node>,
    raft_ids: [u64; 3],
    snapshot: Vec<u8>,
    content: Content,
    /// The log of node-1.
    log: Vec<EntryV1>,
}

impl OldCluster {
    /// The entries that make three voters. All nodes know that they are committed.
    const COMMON: usize = 3;

    fn new() -> Self {
        let mut nodes = nodes(&["node-1", "node-2", "node-3"]);
        for node in &mut nodes {
            Arc::make_mut(&mut node.file).snapshot_after_entries = 1;
        }

        let snapshot = std::fs::read(kept("data").join(SNAPSHOT)).expect("it is kept");
        let mut decoder = Decoder::default();
        decoder.push(&snapshot).expect("a valid snapshot");
        let content = decoder.finish().expect("a complete snapshot");
        let last = LogIdV1::from(content.meta.last_log_id.expect("it has entries"));

        // A Raft ID is the index of the entry that admits its node.
        let raft_ids = [RaftId::BOOTSTRAP.0, last.index + 1, last.index + 2];
        let admit = |node: &Node| {
            let address = node.file.cluster.advertise.clone();
            command(&Command::Admit(Member { name: node.file.name.clone(), address }))
        };
        let members = nodes.iter().zip(raft_ids).map(|(node, id)| NodeV1 {
            id,
            name: node.file.name.to_string(),
            address: node.file.cluster.advertise.clone(),
        });
        let membership = MembershipV1 { voters: vec![raft_ids.to_vec()], nodes: members.collect() };
        let payloads = [
            admit(&nodes[1]),
            admit(&nodes[2]),
            PayloadV1::Membership(membership),
            audit("first"),
            audit("second"),
            audit("third"),
        ];
        let log = (last.index + 1..)
            .zip(payloads)
            .map(|(index, payload)| EntryV1 { id: LogIdV1 { index, ..last }, payload })
            .collect();

        let cluster = Self { nodes, raft_ids, snapshot, content, log };
        for (node, tail) in [3, 2, 0].into_iter().enumerate() {
            cluster.write_directory(node, tail);
        }
        cluster
    }

    fn path(&self, node: usize, file: &str) -> PathBuf {
        self.nodes[node].dir.path().join(file)
    }

    fn world(&self, node: usize) -> World {
        loopback::world(self.nodes[node].dir.path())
    }

    fn cluster_id(&self) -> u128 {
        self.content.state.cluster_id().expect("it was bootstrapped")
    }

    /// `tail` is the number of entries after the common ones.
    fn write_directory(&self, node: usize, tail: usize) {
        let identity = (self.cluster_id(), self.raft_ids[node], self.nodes[node].file.name.as_str(), false);
        std::fs::write(self.path(node, IDENTITY), record(Kind::Identity, &identity)).expect("written");
        std::fs::write(self.path(node, SNAPSHOT), &self.snapshot).expect("written");

        let purged = LogIdV1::from(self.content.meta.last_log_id.expect("it has entries"));
        let committed = self.log[Self::COMMON - 1].id;
        self.write(node, &[Write::Set(MetaKey::Purged, record(Kind::LogId, &purged))]);
        self.append(node, purged.term, &self.log[..Self::COMMON + tail]);
        self.write(node, &[Write::Set(MetaKey::Committed, record(Kind::LogId, &committed))]);
    }

    /// Stores a vote for node-1 as the leader of `term`, and `entries`.
    fn append(&self, node: usize, term: u64, entries: &[EntryV1]) {
        let vote = VoteV1 { term, node: self.raft_ids[0], committed: true };
        let mut writes = vec![Write::Set(MetaKey::Vote, record(Kind::Vote, &vote))];
        writes.extend(entries.iter().map(|entry| Write::Put(entry.id.index, record(Kind::Entry, entry))));
        self.write(node, &writes);
    }

    fn write(&self, node: usize, writes: &[Write]) {
        Redb::open(&self.world(node), Path::new(STORE)).expect("it opens").write(writes).expect("written");
    }

    /// As if node-2 had elected node-1, which then died with the switch only in its own log.
    fn kill_first_leader(&self) {
        let last = self.log.last().expect("it has entries").id;
        let term = last.term + 1;
        let entry = |offset, payload| EntryV1 { id: LogIdV1 { term, index: last.index + offset }, payload };
        let switch = command(&Command::SetProtocol(CONVERTED_PROTOCOL));
        self.append(0, term, &[entry(1, PayloadV1::Blank), entry(2, switch)]);
        self.append(1, term, &[]);
    }

    /// Starts a majority, and `late` only after the switch. Returns the test's audit entries that survive.
    async fn upgrade(&self, majority: [usize; 2], late: usize) -> Vec<String> {
        let mut replicas = Vec::new();
        for node in majority {
            replicas.push(self.nodes[node].start().await.replica);
        }

        // The conversion does not wait for the absent member, but the next switch does.
        for replica in &replicas {
            wait_for("a view lease", || replica.view_lease().is_some()).await;
        }
        session(&replicas[0], 1).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        for replica in &replicas {
            assert_eq!(replica.view().protocol, CONVERTED_PROTOCOL);
            assert_eq!(replica.view().revision, self.content.state.revision());
            assert_eq!(replica.pending_switch(self.world(0).clock.boot()), None);
        }

        replicas.push(self.nodes[late].start().await.replica);
        for replica in &replicas {
            until(replica, "the newest protocol", |view| view.protocol == PROTOCOL_MAX).await;
        }
        all_equal(&replicas).await;

        let entries = audited(&replicas[2]);
        for replica in &replicas {
            replica.stop().await;
        }
        entries
    }
}

#[tokio::test]
async fn the_longest_log_of_the_first_majority_is_converted_and_a_late_member_follows() {
    let [with_longest, without_longest, with_shortest] = [(); 3].map(|()| OldCluster::new());

    let (with_longest, without_longest, with_shortest) = tokio::join!(
        with_longest.upgrade([0, 1], 2),
        without_longest.upgrade([1, 2], 0),
        with_shortest.upgrade([2, 0], 1),
    );

    assert_eq!(with_longest, ["first", "second", "third"]);
    assert_eq!(without_longest, ["first", "second"]);
    assert_eq!(with_shortest, ["first", "second", "third"]);
}

#[tokio::test]
async fn a_switch_that_the_first_leader_did_not_commit_is_replaced_or_completed() {
    let [returns_late, returns_first] = [(); 2].map(|()| OldCluster::new());
    returns_late.kill_first_leader();
    returns_first.kill_first_leader();

    let (replaced, completed) =
        tokio::join!(returns_late.upgrade([1, 2], 0), returns_first.upgrade([0, 1], 2));

    assert_eq!(replaced, ["first", "second"]);
    assert_eq!(completed, ["first", "second", "third"]);
}

#[tokio::test]
async fn a_leader_sends_its_old_snapshot_to_the_voter_that_the_switch_needs() {
    // given a voter that has nothing of the log
    let cluster = OldCluster::new();
    for file in [SNAPSHOT, STORE] {
        std::fs::remove_file(cluster.path(2, file)).expect("removed");
    }
    offline::create(&cluster.world(2)).expect("an empty log");

    // when only that voter can make a majority, then the cluster converts its data
    assert_eq!(cluster.upgrade([0, 2], 1).await, ["first", "second", "third"]);
}

#[tokio::test]
async fn a_node_among_old_peers_serves_nothing_says_why_and_leaves_its_data_as_it_was() {
    // given the first upgraded node, whose snapshot is overdue
    let cluster = OldCluster::new();
    let world = cluster.world(0);
    let before = offline::read(&world).await.expect("it is readable");
    let replica = cluster.nodes[0].start().await.replica;
    let view = until(&replica, "its members", |view| view.members.len() == 3).await;

    // when a member of an old version connects
    let old = Identity {
        name: name("node-2"),
        cluster: Some(cluster.cluster_id()),
        raft_id: Some(RaftId(cluster.raft_ids[1])),
        protocol_max: 10,
    };
    let tls = Tls::plaintext(([127, 0, 0, 1], 0).into(), "127.0.0.1:1").expect("loopback");
    let peers =
        Peers::new(cluster.world(1), tokio::sync::watch::channel(tls).1, Arc::new(move || old.clone()));
    let address = cluster.nodes[0].file.cluster.advertise.clone();
    let target = Target { name: name("node-1"), address, raft_id: None };
    let rejected = peers.call(&target, Lane::Control, kind::STAYS, Bytes::new(), LONG).await;

    // then both nodes learn how to upgrade
    let pending = replica.pending_switch(world.clock.boot()).expect("its data is old");
    assert_eq!((pending.protocol, &pending.old_peer), (OLD_PROTOCOL, &Some(name("node-2"))));
    for message in [rejected.expect_err("it is too old").to_string(), pending.to_string()] {
        assert!(message.contains("stop all nodes") && message.contains("to 0.6.0"), "{message}");
    }

    // and nothing of the state is published, and nothing is accepted
    assert!(view.configuration.is_none() && view.secret.is_none() && view.audit_log.is_empty());
    assert_eq!(replica.register(1).await, Err(LeaseError::Unreachable));
    let change = replica.apply_configuration(document(), None, None).await;
    assert_eq!(change, Err(ProposeError::Rejected(pending.to_string())));

    // and after several election timeouts, the data is unchanged
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!((replica.view_lease(), replica.view().revision), (None, Revision(0)));
    replica.stop().await;
    let after = offline::read(&world).await.expect("it is readable");
    assert_eq!((after.last, after.state.digest()), (before.last, before.state.digest()));
    assert!(std::fs::read(cluster.path(0, SNAPSHOT)).expect("it is there") == cluster.snapshot);
}

#[tokio::test]
async fn no_snapshot_of_an_old_state_is_written() {
    let cluster = OldCluster::new();
    let stored = SnapshotStore::new(cluster.world(0)).store(cluster.content.clone()).await;
    assert_eq!(stored.expect_err("its protocol is old").kind(), std::io::ErrorKind::InvalidData);
}

#[tokio::test]
async fn a_recovery_and_a_restore_convert_the_data_before_they_write_it() {
    // given an old data directory, and an old backup
    let cluster = OldCluster::new();
    let path = kept("cluster.backup");
    let backup =
        DecodedBackup::read(&path, std::fs::File::open(&path).expect("it is kept")).expect("it is intact");
    assert_eq!((backup.info.protocol, backup.state().protocol()), (OLD_PROTOCOL, CONVERTED_PROTOCOL));

    // when each becomes a new cluster
    let [recovered, restored] = [(); 2].map(|()| nodes(&["node-1"]).remove(0));
    let into = recovered.dir.path();
    recover(&cluster.world(0), &loopback::world(into), &cluster.nodes[0].file, into)
        .await
        .expect("recovered");
    backup.restore(&loopback::world(restored.dir.path()), &restored.file, false).await.expect("restored");

    // then the new directories need no switch, and the old one is unchanged
    for node in [recovered, restored] {
        let written = offline::read(&loopback::world(node.dir.path())).await.expect("it is readable");
        assert_eq!(written.state.protocol(), CONVERTED_PROTOCOL);
        assert!(written.state.configuration().is_some());
    }
    assert_eq!(
        offline::read(&cluster.world(0)).await.expect("it is readable").state.protocol(),
        OLD_PROTOCOL
    );
}

#[tokio::test]
async fn a_bootstrap_that_was_interrupted_before_its_switch_is_completed() {
    // given a log that ends with the bootstrap entry
    let nodes = nodes(&["n1"]);
    let replica = nodes[0].start().await.replica;
    replica.bootstrap_default().await.expect("an empty disk can bootstrap");
    assert_eq!(replica.view().protocol, PROTOCOL_MAX);
    replica.stop().await;

    let world = loopback::world(nodes[0].dir.path());
    let bootstrap = LogIdV1 { term: 1, index: 2 };
    let writes = [
        Write::RemoveFrom(bootstrap.index + 1),
        Write::Set(MetaKey::Committed, record(Kind::LogId, &bootstrap)),
    ];
    Redb::open(&world, Path::new(STORE)).expect("it opens").write(&writes).expect("written");
    let state = offline::read(&world).await.expect("it is readable").state;
    assert!(state.cluster_id().is_some() && state.protocol() == 1);

    // when the node starts, then it reaches the newest protocol
    let replica = nodes[0].start().await.replica;
    until(&replica, "the newest protocol", |view| view.protocol == PROTOCOL_MAX).await;
    replica.stop().await;
}
