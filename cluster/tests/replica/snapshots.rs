//! Snapshots: transfer to a lagging follower, restart from a snapshot and the log, and rejection of corrupt
//! files.

use std::assert_matches;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::AtomicU64;

use config::ids::TenantId;
use config::quota::Tenant;
use quorumgate_cluster::peer::message::log::VoteV1;
use quorumgate_cluster::peer::message::raft::SnapshotChunkV1;
use quorumgate_cluster::raft::backend::{Backend, MetaKey, Redb, Write};
use quorumgate_cluster::raft::incoming::{ChunkResult, SnapshotReceiver, TransferError};
use quorumgate_cluster::raft::offline;
use quorumgate_cluster::raft::snapshot::{Content, SnapshotStore, encode};
use quorumgate_cluster::raft::types::{SnapshotMeta, StoredMembership};
use state::blob::Blob;
use world::fatal::{Fatal, FatalSignal};

use super::gate::Gate;
use super::storage::{Gateway, all_equal};
use super::*;

const FILE: &str = "raft.snapshot";

/// Nodes that make a snapshot every `after` entries.
fn nodes_with(names: &[&str], after: u64) -> Vec<Node> {
    let mut nodes = nodes(names);
    for node in &mut nodes {
        node.file = Arc::new(NodeFile { snapshot_after_entries: after, ..(*node.file).clone() });
    }
    nodes
}

/// A configuration with so many tenant limits that a snapshot with a few of them needs several chunks.
fn large(turn: u64) -> Arc<GatewayConfiguration> {
    // Revisions are compressed, so the names must look random.
    let hash = |seed| BuildHasherDefault::<DefaultHasher>::default().hash_one(seed);
    let noise =
        |n: u64| (0..7_u8).map(|part| format!("{:016x}", hash((n, part)))).collect::<Vec<_>>().concat();
    let own = |n: u64| Tenant {
        id: TenantId::parse(&format!("tenant-{n:06}-{}", noise(n))).expect("a valid name"),
        plan: None,
        limits: [(quota().name, Limit { tokens: 1000, per_ns: 1_000_000_000, burst: 2 + turn }.into())]
            .into(),
        billing_anchor: None,
    };
    let tenants = (0..2000).map(own).collect();
    Arc::new(GatewayConfiguration { tenants, quotas: vec![quota()], ..GatewayConfiguration::default() })
}

async fn three_voters(nodes: &[Node]) -> Vec<Replica> {
    let mut replicas = Vec::new();
    for node in nodes {
        replicas.push(node.start().await.replica);
    }
    replicas[0].bootstrap_default().await.expect("an empty disk can bootstrap");
    for replica in &replicas {
        until(replica, "three voters", |view| view.members.iter().filter(|m| m.voter).count() == 3).await;
    }
    replicas
}

/// Requests a token `times` times, each in its own batch, and returns how many were granted.
async fn take(gateway: &mut Gateway, times: u64) -> u64 {
    let mut taken = 0;
    for _ in 0..times {
        taken += gateway.take().await;
    }
    taken
}

/// Three nodes with a large state, including a stopped follower that lags so far that it needs a snapshot.
/// Returns the leader, the other follower, and the lagging one.
async fn one_far_behind(nodes: &[Node]) -> (Vec<Replica>, [usize; 3]) {
    let replicas = three_voters(nodes).await;
    for turn in 0..10 {
        replicas[0].apply_configuration(large(turn), None, None).await.expect("a majority runs");
    }
    let leader = leader_of(&replicas).await;
    let [other, behind] = [(leader + 1) % 3, (leader + 2) % 3];
    replicas[behind].stop().await;
    let at = replicas[leader].digest().await.expect("it has a state").0;
    let session = session(&replicas[leader], 7).await;
    let mut gateway = Gateway::new(replicas[leader].clone(), session);
    let began = Instant::now();
    // Either may be the leader when the lagging node returns.
    let lacks = |replica: &Replica| {
        let view = replica.view();
        view.applied_index > at + 100 && view.applied_index - view.log_entries > at
    };
    while !lacks(&replicas[leader]) || !lacks(&replicas[other]) {
        // A hundred entries, each of which two disks must sync.
        assert!(began.elapsed() < LONG * 3, "the log does not grow, or is not purged");
        take(&mut gateway, 10).await;
    }
    (replicas, [leader, other, behind])
}

#[tokio::test]
async fn a_node_that_is_far_behind_gets_a_snapshot_while_the_others_go_on() {
    // given a node that lacks entries which the others' logs no longer hold
    let nodes = nodes_with(&["n1", "n2", "n3"], 16);
    let (mut replicas, [leader, other, behind]) = one_far_behind(&nodes).await;

    // when it restarts, and the transfer stalls after the first chunk
    let gate = Gate::default();
    gate.close_after(1);
    let world = gate.over(loopback::world(nodes[behind].dir.path()));
    let started = nodes[behind].start_in(world).await;
    replicas[behind] = started.replica;
    wait_for("the second piece", || gate.held_up() == 1).await;
    assert_eq!(gate.begun(), 1, "it is the leader's snapshot, not one of its own");

    // then both other nodes keep responding to every batch
    for (nonce, node) in [(8, leader), (9, other)] {
        let session = session(&replicas[node], nonce).await;
        let mut seq = 0;
        // A pause of the machine or disk can delay a batch too, but not one in twenty.
        for turn in 1.. {
            let before = seq;
            for _ in 0..20 {
                token(&replicas[node], session, &mut seq).await;
            }
            if seq == before + 20 {
                break;
            }
            assert!(turn < 5, "of each twenty batches some had to be sent again: {seq} were sent");
        }
    }
    // The leader may have timed out and restarted the transfer.
    assert!(gate.held_up() >= 1, "the snapshot still stands still");
    assert!(started.fatal.borrow().is_none());

    // and when the transfer completes, all states are equal
    gate.open();
    all_equal(&replicas).await;
    for replica in &replicas {
        replica.stop().await;
    }
}

#[tokio::test]
async fn a_snapshot_transfer_restarts_after_a_leader_change() {
    // given a lagging node, and a snapshot transfer to it that stalls halfway
    let nodes = nodes_with(&["n1", "n2", "n3"], 16);
    let (mut replicas, [leader, other, behind]) = one_far_behind(&nodes).await;
    let gate = Gate::default();
    gate.close_after(1);
    let world = gate.over(loopback::world(nodes[behind].dir.path()));
    let started = nodes[behind].start_in(world).await;
    replicas[behind] = started.replica;
    wait_for("the second piece", || gate.held_up() == 1).await;

    // when the current leader stops
    let (leader, other) = if replicas[other].view().is_leader { (other, leader) } else { (leader, other) };
    replicas[leader].stop().await;
    until(&replicas[other], "leadership", |view| view.is_leader).await;
    gate.open();

    // then the next leader's snapshot is installed, which the quorum needs
    let session = session(&replicas[other], 8).await;
    token(&replicas[other], session, &mut 0).await;
    assert!(gate.begun() >= 2, "it began anew");
    all_equal(&[replicas[other].clone(), replicas[behind].clone()]).await;
    assert!(started.fatal.borrow().is_none());

    // and the old leader comes back to the same state
    replicas[leader] = nodes[leader].start().await.replica;
    all_equal(&replicas).await;
    for replica in &replicas {
        replica.stop().await;
    }
}

#[tokio::test]
async fn a_leader_replaces_its_damaged_snapshot_so_that_a_follower_catches_up_and_it_can_restart() {
    // given a node that needs a snapshot, and a flipped bit in the file of both others
    let nodes = nodes_with(&["n1", "n2", "n3"], 16);
    let (mut replicas, [leader, other, behind]) = one_far_behind(&nodes).await;
    for node in [leader, other] {
        wait_for_last_snapshot(&nodes[node], &replicas[node]).await;
        let path = nodes[node].dir.path().join(FILE);
        let mut bytes = std::fs::read(&path).expect("it is there");
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        let file = std::fs::OpenOptions::new().write(true).open(&path).expect("it is there");
        std::os::unix::fs::FileExt::write_all_at(&file, &bytes[middle..=middle], middle as u64)
            .expect("written");
    }

    // when it restarts, then it catches up
    replicas[behind] = nodes[behind].start().await.replica;
    all_equal(&replicas).await;

    // and the sender has reported the damage, and can restart
    let sender = replicas.iter().position(|replica| replica.snapshot_damaged_at().is_some());
    let sender = sender.expect("a node has found the damage");
    replicas[sender].stop().await;
    replicas[sender] = nodes[sender].start().await.replica;
    all_equal(&replicas).await;
    for replica in &replicas {
        replica.stop().await;
    }
}

/// Waits until an idle node has no snapshot pending.
async fn wait_for_last_snapshot(node: &Node, replica: &Replica) {
    let began = Instant::now();
    loop {
        let kept = SnapshotStore::new(loopback::world(node.dir.path())).load().await.expect("complete");
        let last = kept.and_then(|content| content.meta.last_log_id).map_or(0, |id| id.index);
        if replica.digest().await.expect("it has a state").0 < last + node.file.snapshot_after_entries {
            return;
        }
        assert!(began.elapsed() < LONG, "no snapshot follows the one at {last}");
    }
}

/// Runs a single node until it has spent at least `tokens`, stops it, and returns its last digest. If it took
/// snapshots, its log continues after the last one.
async fn alone(node: &Node, tokens: u64) -> (u64, u64) {
    let replica = node.start().await.replica;
    replica.bootstrap_default().await.expect("an empty disk can bootstrap");
    replica.apply_configuration(document(), None, None).await.expect("one node is a majority");
    let mut gateway = Gateway::new(replica.clone(), session(&replica, 7).await);
    let began = Instant::now();
    let mut taken = 0;
    while taken < tokens || !goes_on_after_its_snapshot(node, &replica, tokens).await {
        assert!(began.elapsed() < LONG, "{taken} of {tokens} tokens, or no snapshot with entries after it");
        taken += gateway.take().await;
    }
    let digest = replica.digest().await.expect("it has a state");
    replica.stop().await;
    digest
}

/// Whether the node's log continues after its snapshot, with no further snapshot pending. The number of
/// entries in a snapshot depends on scheduling.
async fn goes_on_after_its_snapshot(node: &Node, replica: &Replica, tokens: u64) -> bool {
    let after = node.file.snapshot_after_entries;
    if after >= tokens / 2 {
        return true;
    }
    let kept = SnapshotStore::new(loopback::world(node.dir.path())).load().await.expect("complete");
    let Some(last) = kept.and_then(|content| content.meta.last_log_id) else { return false };
    let applied = replica.digest().await.expect("it has a state").0;
    (last.index + 1..last.index + after).contains(&applied)
}

/// The digest of a restarted node once it has applied `entries`, which happens after it becomes the leader.
async fn digest_of(node: &Node, entries: u64) -> (u64, u64) {
    let replica = node.start().await.replica;
    let whole = |view: &View| view.is_leader && view.applied_index > entries && view.revision == Revision(1);
    until(&replica, "the whole log", whole).await;
    let digest = replica.digest().await.expect("it has a state");
    replica.stop().await;
    digest
}

#[tokio::test]
async fn a_restart_from_a_snapshot_and_the_log_after_it_gives_the_same_state() {
    // given a node with a snapshot and a purged log that continues after it
    let nodes = nodes_with(&["n1"], 16);
    let before = alone(&nodes[0], 60).await;
    let world = loopback::world(nodes[0].dir.path());
    let content = SnapshotStore::new(world.clone()).load().await.expect("complete").expect("it is there");
    let snapshot = content.meta.last_log_id.expect("it holds entries").index;
    assert!(snapshot > 16 && snapshot < before.0, "the snapshot holds {snapshot} of {} entries", before.0);
    // when it restarts, then its state is unchanged
    let after = digest_of(&nodes[0], before.0).await;
    assert_eq!(after.1, before.1, "before {before:?}, after {after:?}");
}

#[tokio::test]
async fn a_crash_between_a_durable_snapshot_and_the_purge_loses_and_doubles_nothing() {
    // given a node whose log holds everything, and a copy of its disk
    let nodes = nodes_with(&["n1"], 1_000_000);
    let before = alone(&nodes[0], 30).await;
    let world = loopback::world(nodes[0].dir.path());
    let held = offline::read(&world).await.expect("complete");
    let last = held.last.expect("it holds entries");
    let membership = StoredMembership::new(Some(last), held.membership.clone());
    // when a snapshot of all of it is durable, and the log is not purged, and the node starts
    let meta = SnapshotMeta { last_log_id: Some(last), last_membership: membership };
    let content = Content { meta, state: held.state };
    SnapshotStore::new(world.clone()).store(content).await.expect("it is written");
    // then its state is unchanged
    let after = digest_of(&nodes[0], before.0).await;
    assert_eq!(after.1, before.1, "before {before:?}, after {after:?}");
    // also when its log ends long before the snapshot, as on a new member that has just received one, and has
    // only its vote
    let store = || Redb::open(&world, Path::new(offline::STORE)).expect("it opens");
    let vote = store().load().expect("it is intact").vote.expect("the node has voted");
    std::fs::remove_file(nodes[0].dir.path().join(offline::STORE)).expect("removed");
    store().write(&[Write::Set(MetaKey::Vote, vote)]).expect("it is written");
    let after = digest_of(&nodes[0], before.0).await;
    assert_eq!(after.1, before.1, "before {before:?}, after {after:?}");
}

#[tokio::test]
async fn a_damaged_snapshot_is_rejected_with_a_reason() {
    // given a node's disk with a snapshot
    let nodes = nodes_with(&["n1"], 16);
    let before = alone(&nodes[0], 60).await;
    let path = nodes[0].dir.path().join(FILE);
    let good = std::fs::read(&path).expect("it is there");
    let mut flipped = good.clone();
    flipped[good.len() / 2] ^= 1;
    for damaged in [flipped, good[..good.len() - 1].to_vec(), Vec::new()] {
        std::fs::write(&path, damaged).expect("written");
        // when the node starts
        let world = loopback::world(nodes[0].dir.path());
        let refused = Replica::start(world, nodes[0].file.clone()).await.expect_err("it is damaged");
        // then the error says what is corrupt, where, and what to do
        assert_matches!(refused, Fatal::Storage(_));
        for part in ["reading the snapshot", "damaged at byte", "move the directory aside"] {
            assert!(refused.to_string().contains(part), "{part:?} in {refused}");
        }
    }
    // and it starts once the file is intact again
    std::fs::write(&path, good).expect("written");
    assert_eq!(digest_of(&nodes[0], before.0).await.1, before.1);
}

fn files(dir: &Path) -> usize {
    std::fs::read_dir(dir).expect("it is there").count()
}

/// `bytes` in three chunks.
fn pieces(vote: VoteV1, bytes: &[u8]) -> Vec<SnapshotChunkV1> {
    let total = bytes.len() as u64;
    let mut offset = 0;
    let chunk = |piece: &[u8]| {
        let chunk = SnapshotChunkV1 { vote, last: None, total, offset, bytes: Blob(piece.to_vec()) };
        offset += piece.len() as u64;
        chunk
    };
    bytes.chunks(bytes.len().div_ceil(3)).map(chunk).collect()
}

#[tokio::test]
async fn a_stalled_transfer_is_aborted_and_a_restarted_one_replaces_it() {
    // given a snapshot in three chunks
    let mut bytes = Vec::new();
    let add = |record: &[u8]| {
        bytes.extend_from_slice(record);
        Ok(())
    };
    encode(&Content::default(), add).expect("memory does not fail");
    let vote = |term| VoteV1 { term, node: 1, committed: true };
    let old = pieces(vote(1), &bytes);
    let new = pieces(vote(2), &bytes);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (signal, fatal) = FatalSignal::new(dir.path().to_owned());
    let incoming = SnapshotReceiver::new(
        loopback::world(dir.path()),
        signal.clone(),
        Arc::default(),
        Duration::from_millis(200),
    );

    // when only the first chunk arrives
    assert_matches!(incoming.take(old[0].clone()).await, Ok(ChunkResult::Next(n)) if n == old[1].offset);

    // then the transfer is aborted, and the sender must restart it
    wait_for("the draft's end", || files(dir.path()) == 0).await;
    let late = incoming.take(old[1].clone()).await.expect_err("it has ended");
    assert_matches!(late, TransferError::Aborted, "{late}");

    // when a transfer is running, then an older leader cannot disturb it, and an out-of-order chunk aborts it
    let incoming = SnapshotReceiver::new(loopback::world(dir.path()), signal, Arc::default(), LONG);
    assert_matches!(incoming.take(new[0].clone()).await, Ok(ChunkResult::Next(_)));
    assert_eq!(files(dir.path()), 1);
    let refused = incoming.take(old[0].clone()).await.expect_err("a newer one runs");
    assert_matches!(refused, TransferError::Superseded { .. }, "{refused}");
    let refused = incoming.take(new[2].clone()).await.expect_err("the second is missing");
    assert_matches!(refused, TransferError::OutOfOrder { .. }, "{refused}");
    wait_for("the draft's end", || files(dir.path()) == 0).await;

    // and a complete transfer succeeds, and leaves no file if it is not installed
    for (n, piece) in new.iter().enumerate() {
        match incoming.take(piece.clone()).await.expect("a good piece") {
            ChunkResult::Next(next) => assert_eq!(next, new[n + 1].offset),
            ChunkResult::Complete(_, received) => {
                assert_eq!((n, received.meta()), (2, &SnapshotMeta::default()))
            }
        }
    }
    wait_for("the draft's end", || files(dir.path()) == 0).await;

    // and a repeated chunk is acknowledged again, without harm to the transfer
    for (sent, wanted) in [(0, 1), (1, 2), (1, 2)] {
        let result = incoming.take(new[sent].clone()).await;
        assert_matches!(result, Ok(ChunkResult::Next(next)) if next == new[wanted].offset);
    }
    assert_matches!(incoming.take(new[2].clone()).await, Ok(ChunkResult::Complete(..)));

    // and a corrupt one is rejected without a fatal error
    let mut damaged = new[0].clone();
    damaged.bytes.0[0] ^= 1;
    let refused = incoming.take(damaged).await.expect_err("it is damaged");
    assert!(refused.to_string().contains("damaged at byte 0"), "{refused}");
    wait_for("the draft's end", || files(dir.path()) == 0).await;
    assert!(fatal.borrow().is_none());
}

#[tokio::test]
async fn a_cancelled_snapshot_stops_and_leaves_no_file() {
    // given a snapshot that is being written
    let dir = tempfile::tempdir().expect("a temporary directory");
    let gate = Gate::default();
    gate.close_after(1);
    let snapshots = SnapshotStore::new(gate.over(loopback::world(dir.path())));
    let building = tokio::spawn({
        let snapshots = snapshots.clone();
        async move { snapshots.store(Content::default()).await.map(drop) }
    });
    wait_for("the second record", || gate.held_up() == 1).await;

    // when its node stops
    building.abort();
    assert!(building.await.expect_err("it was aborted").is_cancelled());
    gate.open();

    // then nothing of it is left
    wait_for("the draft's end", || files(dir.path()) == 0).await;
    assert!(snapshots.current().is_none());

    // and readers do not wait for writers
    gate.close_after(1);
    let writing = AtomicU64::new(0);
    let content = Content::default();
    let (stored, ()) = tokio::join!(snapshots.store(content), async {
        wait_for("the second record", || gate.held_up() == 1).await;
        assert!(snapshots.current().is_none());
        writing.store(1, Ordering::SeqCst);
        gate.open();
    });
    stored.expect("it is written");
    assert!(writing.load(Ordering::SeqCst) == 1 && snapshots.current().is_some());
}
