//! Membership changes: join, leave, replace, address changes, and rejection of non-members.

mod non_voters;
mod unauthorized;

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use config::ids::NodeName;
use config::node::{ClusterFile, NodeFile};
use quorumgate_cluster::peer::message::control::{ApplyV1, JoinResponseV1, JoinV1, ProbeV1};
use quorumgate_cluster::peer::message::kind;
use quorumgate_cluster::peer::message::members::MembersV1;
use quorumgate_cluster::peer::{Identity, Lane, Peers, Target};
use quorumgate_cluster::replica::{LeaveState, OperationError, Replica, Report, Started};
use quorumgate_cluster::tls::Tls;
use state::ids::{RaftId, Revision};
use state::view::View;
use state::{PROTOCOL_MAX, codec};
use world::fatal::Fatal;

use crate::loopback::world;
use crate::replica::storage::all_equal;
use crate::replica::{LONG, Node, document, file, free_port, name, nodes, session, token, until};

/// The replicas of a test cluster. It drains and stops a leaving replica, as a real node would.
struct TestCluster {
    nodes: Vec<Node>,
    running: BTreeMap<usize, Started>,
}

impl TestCluster {
    /// Starts the first `count` of `names` as voters, and applies a configuration.
    async fn new(names: &[&str], count: usize) -> Self {
        let mut test_cluster = Self { nodes: nodes(names), running: BTreeMap::new() };
        for index in 0..count {
            test_cluster.start(index).await;
        }
        test_cluster.at(0).bootstrap_default().await.expect("an empty disk can bootstrap");
        test_cluster.settle(&names[..count]).await;
        test_cluster.at(0).apply_configuration(document(), None, None).await.expect("a majority runs");
        test_cluster
    }

    async fn start(&mut self, index: usize) {
        self.running.insert(index, self.nodes[index].start().await);
    }

    async fn stop(&mut self, index: usize) {
        self.running.remove(&index).expect("it runs").replica.stop().await;
    }

    /// Gives a stopped node an empty disk. Returns the node with its old disk.
    fn replace_disk(&mut self, index: usize) -> Node {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = NodeFile { data: dir.path().to_owned(), ..(*self.nodes[index].file).clone() };
        std::mem::replace(&mut self.nodes[index], Node { file: Arc::new(file), dir })
    }

    fn at(&self, index: usize) -> &Replica {
        &self.running[&index].replica
    }

    fn name(&self, index: usize) -> NodeName {
        self.nodes[index].file.name.clone()
    }

    /// Waits until all running nodes show exactly these voters, no operation, and one leader among them.
    async fn settle(&self, voters: &[&str]) {
        for started in self.running.values() {
            until(&started.replica, &format!("voters {voters:?}"), |view| {
                let mut found: Vec<&str> = voting(view);
                found.sort_unstable();
                let mut wanted = voters.to_vec();
                wanted.sort_unstable();
                found == wanted && view.operation.is_none() && view.leader.is_some()
            })
            .await;
        }
    }

    async fn leader(&self) -> usize {
        let began = Instant::now();
        loop {
            let leads = |started: &&usize| self.at(**started).view().is_leader;
            if let Some(index) = self.running.keys().find(leads) {
                return *index;
            }
            assert!(began.elapsed() < LONG, "no leader was elected");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Starts an operation that removes `node`, retrying while there is no leader.
    async fn order(&self, node: &NodeName, order: impl AsyncFn() -> Result<(), OperationError>) {
        let began = Instant::now();
        let mut may_have_begun = false;
        let ours = format!(" of {node} ");
        loop {
            match order().await {
                Ok(()) => return,
                // Then it has started or already finished.
                Err(OperationError::Busy(why)) if may_have_begun && why.contains(&ours) => return,
                Err(OperationError::Unknown(_)) if may_have_begun => return,
                Err(OperationError::Timeout) => may_have_begun = true,
                Err(OperationError::NoLeader | OperationError::Busy(_)) => {}
                Err(other) => panic!("{other}"),
            }
            assert!(began.elapsed() < LONG, "not begun");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits for a membership report that satisfies `holds`.
    async fn report(&self, asked: usize, holds: impl Fn(&Report) -> bool) -> Report {
        let began = Instant::now();
        loop {
            let report = self.at(asked).members().await;
            if let Some(report) = report.filter(&holds) {
                return report;
            }
            assert!(began.elapsed() < LONG, "no such report");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Does what a leaving node does: drains, waits for its removal, and stops.
    async fn go(&mut self, index: usize) {
        let mut leave_states = self.at(index).leave_states();
        let wait = async |leave_states: &mut tokio::sync::watch::Receiver<LeaveState>, wanted: LeaveState| {
            let seen = tokio::time::timeout(LONG, leave_states.wait_for(|state| *state >= wanted)).await;
            assert_matches!(seen, Ok(Ok(_)), "it is {wanted:?}");
        };
        wait(&mut leave_states, LeaveState::Draining).await;
        let voters = self.at(index).view();
        assert!(voting(&voters).contains(&self.name(index).as_str()), "it keeps its vote until it is ready");
        self.at(index).set_drained();
        wait(&mut leave_states, LeaveState::Removed).await;
        self.stop(index).await;
    }

    async fn leave(&mut self, asked: usize, index: usize) {
        let node = self.name(index);
        self.order(&node, async || self.at(asked).leave(&node).await.map(drop)).await;
        self.go(index).await;
    }

    /// Waits until all running nodes have the same state.
    async fn agree(&self) {
        let running: Vec<Replica> = self.running.values().map(|started| started.replica.clone()).collect();
        all_equal(&running).await;
    }

    async fn end(mut self) {
        while let Some((_, started)) = self.running.pop_first() {
            started.replica.stop().await;
        }
    }
}

fn voting(view: &View) -> Vec<&str> {
    view.members.iter().filter(|member| member.voter).map(|member| member.name.as_str()).collect()
}

/// An RPC client with the identity of member `index`.
fn ghost(test_cluster: &TestCluster, index: usize) -> Peers {
    let view = test_cluster.at(index).view();
    let name = test_cluster.name(index);
    calls_as(
        test_cluster,
        index,
        Identity { name, cluster: view.cluster_id, raft_id: view.raft_id, protocol_max: PROTOCOL_MAX },
    )
}

/// An RPC client of any holder of a certificate from this CA, with the address of member `index`.
fn calls_as(test_cluster: &TestCluster, index: usize, identity: Identity) -> Peers {
    let tls = Tls::plaintext(([127, 0, 0, 1], 0).into(), "127.0.0.1:1").expect("loopback");
    let never_changes = tokio::sync::watch::channel(tls).1;
    Peers::new(world(test_cluster.nodes[index].dir.path()), never_changes, Arc::new(move || identity.clone()))
}

/// The RPC target of member `index`.
fn target(test_cluster: &TestCluster, index: usize) -> Target {
    Target {
        name: test_cluster.name(index),
        address: test_cluster.nodes[index].file.cluster.advertise.clone(),
        raft_id: test_cluster.at(index).view().raft_id,
    }
}

/// Copies the files of a stopped node.
fn copy(from: &Path, to: &Path) {
    for file in std::fs::read_dir(from).expect("it is there") {
        let file = file.expect("it can be read");
        std::fs::copy(file.path(), to.join(file.file_name())).expect("copied");
    }
}

async fn refused(node: &Node) -> Fatal {
    match Replica::start(world(node.dir.path()), node.file.clone()).await {
        Err(fatal) => fatal,
        Ok(mut started) => {
            let fatal = tokio::time::timeout(LONG, started.fatal.wait_for(Option::is_some)).await;
            let fatal = fatal.expect("it does not go on").expect("the signal is kept").clone();
            started.replica.stop().await;
            fatal.expect("it rang")
        }
    }
}

const FIVE: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

#[tokio::test]
async fn a_cluster_grows_to_five_and_shrinks_to_three_without_its_first_member() {
    // given a single-node cluster whose first member has the same Raft ID in the state and in the membership
    let mut test_cluster = TestCluster::new(&FIVE, 1).await;
    let founder = test_cluster.at(0).view();
    assert_eq!(founder.raft_id, Some(RaftId::BOOTSTRAP));
    let only = test_cluster.name(0);
    let error = test_cluster.at(0).leave(&only).await.expect_err("no voter would be left");
    assert_matches!(&error, OperationError::Unsafe(why) if why.contains("only voter"), "{error}");

    // when it becomes three, then five
    for count in [3, 5] {
        for index in 1..count {
            if !test_cluster.running.contains_key(&index) {
                test_cluster.start(index).await;
            }
        }
        test_cluster.settle(&FIVE[..count]).await;
    }
    let session_of_a_member = session(test_cluster.at(4), 4).await;
    assert!(token(test_cluster.at(4), session_of_a_member, &mut 0).await.items[0].grant >= 1);

    // and a third node removes the first member, which is the leader unless it was starved of CPU, and then
    // the current leader
    test_cluster.leave(2, 0).await;
    test_cluster.settle(&FIVE[1..]).await;
    let second = test_cluster.leader().await;
    let name_of_second = test_cluster.name(second);
    let asked = if second == 2 { 3 } else { 2 };
    test_cluster.leave(asked, second).await;
    let left: Vec<&str> = (1..5).filter(|index| *index != second).map(|index| FIVE[index]).collect();
    test_cluster.settle(&left).await;

    // then three are left, which agree and grant leases
    test_cluster.agree().await;
    let applied = test_cluster
        .at(asked)
        .apply_configuration(document(), Some(Revision(1)), None)
        .await
        .expect("a majority runs");
    assert_eq!((applied.revision, applied.unconfirmed), (Revision(2), vec![]));
    let all_matched = |report: &Report| report.matched.iter().all(|(_, matched)| matched.is_some());
    let report = test_cluster.report(asked, all_matched).await;
    assert!(report.operation.is_none());
    let ended = report.ended.last().expect("an operation has ended").clone();
    let named = (ended.kind.as_str(), ended.node.as_str(), ended.failed);
    assert_eq!(named, ("leave", name_of_second.as_str(), None));

    // and no node starts on the disk of one that left
    for gone in [0, second] {
        let fatal = refused(&test_cluster.nodes[gone]).await;
        assert_matches!(&fatal, Fatal::Setup(why) if why.contains("removed") && why.contains("empty"),
            "{fatal}");
    }
    test_cluster.end().await;
}

#[tokio::test]
async fn every_original_node_is_replaced_and_raft_ids_are_not_reused() {
    // given three nodes, and three replacements
    let names = ["n1", "n2", "n3", "n4", "n5", "n6"];
    let mut test_cluster = TestCluster::new(&names, 3).await;
    let mut given = Vec::new();
    for old in 0..3 {
        let new = old + 3;

        // when the next one is started, it joins by itself
        test_cluster.start(new).await;
        test_cluster.settle(&names[old..=new]).await;
        given.extend(test_cluster.at(new).view().members.iter().map(|member| member.raft_id));

        // and when it replaces an old one, in one change
        let from = test_cluster.name(old);
        let to = test_cluster.name(new);
        test_cluster.order(&from, async || test_cluster.at(new).replace(&from, &to).await.map(drop)).await;
        test_cluster.go(old).await;
        test_cluster.settle(&names[old + 1..=new]).await;
    }

    // then only the three new ones are left, with new Raft IDs
    test_cluster.agree().await;
    let view = test_cluster.at(3).view();
    assert_eq!(voting(&view), ["n4", "n5", "n6"]);
    let mut ids: Vec<u64> = given.iter().map(|id| id.0).collect();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 6, "six nodes, six numbers: {ids:?}");
    test_cluster.end().await;
}

#[tokio::test]
async fn a_sixth_node_waits_until_a_voter_is_replaced_or_leaves() {
    let names = ["n1", "n2", "n3", "n4", "n5", "n6", "n7"];
    let mut test_cluster = TestCluster::new(&names, 5).await;
    for index in [5, 6] {
        test_cluster.start(index).await;
        until(test_cluster.at(index), "a learner that waits", |view| {
            let found = view.members.iter().find(|member| Some(member.raft_id) == view.raft_id);
            found.is_some_and(|member| !member.voter) && view.operation.is_none()
        })
        .await;
    }
    // when it replaces a voter
    let old = test_cluster.name(1);
    let new = test_cluster.name(5);
    test_cluster.order(&old, async || test_cluster.at(5).replace(&old, &new).await.map(drop)).await;
    test_cluster.go(1).await;
    test_cluster.settle(&["n1", "n3", "n4", "n5", "n6"]).await;
    // and when a voter leaves, the next one takes its place by itself
    test_cluster.leave(0, 2).await;
    test_cluster.settle(&["n1", "n4", "n5", "n6", "n7"]).await;
    test_cluster.end().await;
}

#[tokio::test]
async fn a_node_with_a_lost_disk_takes_its_old_place_and_its_old_disk_is_refused() {
    let mut test_cluster = TestCluster::new(&FIVE[..3], 3).await;
    // given a node that is stopped, and whose disk is replaced by an empty one
    let victim = (test_cluster.leader().await + 1) % 3;
    let before = test_cluster.at(victim).view().raft_id;
    test_cluster.stop(victim).await;
    let old = test_cluster.replace_disk(victim);
    // when it starts again
    test_cluster.start(victim).await;
    let after = until(test_cluster.at(victim), "another number", |view| view.raft_id.is_some()).await.raft_id;
    test_cluster.settle(&FIVE[..3]).await;
    assert!(after > before, "{after:?} after {before:?}");
    for started in test_cluster.running.values() {
        until(&started.replica, "three members", |view| view.members.len() == 3).await;
    }
    test_cluster.agree().await;
    // then no node starts on the old disk
    test_cluster.stop(victim).await;
    let fatal = refused(&old).await;
    assert_matches!(&fatal, Fatal::Setup(why) if why.contains("removed"), "{fatal}");
    test_cluster.start(victim).await;
    test_cluster.settle(&FIVE[..3]).await;
    test_cluster.end().await;
}

#[tokio::test]
async fn a_node_that_loses_its_disk_again_before_its_join_has_finished_rejoins() {
    let mut test_cluster = TestCluster::new(&FIVE[..3], 3).await;
    let victim = (test_cluster.leader().await + 1) % 3;

    // A join lasts until the old ID's view lease has expired, which is seconds after the new ID got its vote.
    for _ in 0..2 {
        test_cluster.stop(victim).await;
        test_cluster.replace_disk(victim);
        test_cluster.start(victim).await;
        until(test_cluster.at(victim), "its new ID has a vote", |view| {
            view.members.iter().any(|member| member.voter && Some(member.raft_id) == view.raft_id)
        })
        .await;
    }

    test_cluster.settle(&FIVE[..3]).await;
    test_cluster.agree().await;
    test_cluster.end().await;
}

#[tokio::test]
async fn a_node_that_comes_back_at_another_address_is_found_there() {
    let mut test_cluster = TestCluster::new(&FIVE[..3], 3).await;
    for index in [(test_cluster.leader().await + 1) % 3, test_cluster.leader().await] {
        // given a node that is stopped and moves
        test_cluster.stop(index).await;
        let port = free_port();
        let node = &test_cluster.nodes[index].file;
        let cluster = ClusterFile {
            listen: ([127, 0, 0, 1], port).into(),
            advertise: format!("127.0.0.1:{port}"),
            ..node.cluster.clone()
        };
        test_cluster.nodes[index].file = Arc::new(NodeFile { cluster, ..(**node).clone() });

        // when it comes back
        test_cluster.start(index).await;

        // then all know its address, and it receives later entries
        for started in test_cluster.running.values() {
            until(&started.replica, "the new address", |view| {
                let ours = |address: &str| address.ends_with(&format!(":{port}"));
                view.members.iter().any(|member| ours(&member.address)) && view.operation.is_none()
            })
            .await;
        }
        let applied = test_cluster
            .at(index)
            .apply_configuration(document(), None, None)
            .await
            .expect("a majority runs");
        assert_eq!(applied.unconfirmed, Vec::<String>::new());
        test_cluster.agree().await;
    }
    test_cluster.end().await;
}

#[tokio::test]
async fn a_node_removed_while_down_is_fenced_and_learns_of_its_removal() {
    let mut test_cluster = TestCluster::new(&FIVE[..3], 3).await;

    // given a node that is removed while it is down, and a client with its certificate and disk
    let gone = (test_cluster.leader().await + 1) % 3;
    let asked = (gone + 1) % 3;
    let ghost = ghost(&test_cluster, gone);
    test_cluster.stop(gone).await;
    let to = target(&test_cluster, asked);
    let reports = async |lane, kind| {
        let nothing = Bytes::from_static(&[255]);
        ghost.call(&to, lane, kind, nothing, LONG).await.expect_err("it makes no sense").to_string()
    };
    let words = [
        (Lane::Raft, kind::APPEND),
        (Lane::Raft, kind::VOTE),
        (Lane::Heartbeat, kind::PRE_VOTE),
        (Lane::Snapshot, kind::SNAPSHOT),
        (Lane::Quota, kind::ASK),
        (Lane::Control, kind::PROBE),
        (Lane::Control, kind::MEMBERS),
    ];
    for (lane, kind) in words {
        let error = reports(lane, kind).await;
        assert!(!error.contains("removed"), "a member is heard, if not understood: {error}");
    }

    let node = test_cluster.name(gone);
    test_cluster.order(&node, async || test_cluster.at(asked).leave(&node).await.map(drop)).await;
    let left: Vec<&str> = (0..3).filter(|index| *index != gone).map(|index| FIVE[index]).collect();
    test_cluster.settle(&left).await;

    // A pause of the machine can also cause an election, so the node returns several times: a real
    // disturbance would occur each time.
    let disk = tempfile::tempdir().expect("a temporary directory");
    copy(test_cluster.nodes[gone].dir.path(), disk.path());
    for turn in 1.. {
        let before = (test_cluster.leader().await, test_cluster.at(asked).view().term);

        // then all its RPCs are rejected, on existing and on new connections
        for (lane, kind) in words {
            let error = reports(lane, kind).await;
            assert!(error.contains("removed from this cluster"), "{lane:?} {kind}: {error}");
        }

        // when it restarts on its disk, which lists it as a voter
        let fatal = refused(&test_cluster.nodes[gone]).await;

        // then it exits with advice, and the others are unaffected
        assert_matches!(&fatal, Fatal::Setup(why) if why.contains("removed") && why.contains("empty"),
            "{fatal}");
        let after = (test_cluster.leader().await, test_cluster.at(asked).view().term);
        if after == before {
            break;
        }
        assert!(turn < 5, "leader and term {before:?}, and then {after:?}");
        copy(disk.path(), test_cluster.nodes[gone].dir.path());
    }

    // and the next start fails without contacting a peer
    let Err(Fatal::Setup(why)) =
        Replica::start(world(test_cluster.nodes[gone].dir.path()), test_cluster.nodes[gone].file.clone())
            .await
    else {
        panic!("the disk remembers");
    };
    assert!(why.contains("removed"), "{why}");
    test_cluster.end().await;
}

#[tokio::test]
async fn an_unassigned_raft_id_is_rejected_and_a_follower_cannot_remove_a_member() {
    let test_cluster = TestCluster::new(&FIVE[..3], 3).await;
    let leader = test_cluster.leader().await;
    let victim = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let view = test_cluster.at(leader).view();
    let raft_id = |index: usize| test_cluster.at(index).view().raft_id.expect("a member");

    // given a certificate of this CA, and a Raft ID that the log has not reached, or that is assigned but
    // unused
    let cluster = view.cluster_id;
    let made_up = |id| {
        calls_as(
            &test_cluster,
            other,
            Identity { name: name("n9"), cluster, raft_id: id, protocol_max: PROTOCOL_MAX },
        )
    };

    let join =
        JoinV1 { name: "n9".to_owned(), address: "127.0.0.1:1".to_owned(), admitted: None, forward: false };
    let call = async |peers: &Peers, to: usize, kind: u16, payload: Vec<u8>| {
        peers.call(&target(&test_cluster, to), Lane::Control, kind, Bytes::from(payload), LONG).await
    };
    let answer = call(&made_up(None), leader, kind::JOIN, codec::encode(&join)).await.expect("it may ask");
    let Ok(JoinResponseV1::Admitted { raft_id: given, .. }) = codec::decode(&answer) else {
        panic!("it is let in: {answer:?}")
    };

    let apply = ApplyV1 { json: document().to_canonical_json(), expected: None, request_id: 9 };
    for id in [1 << 40, given] {
        let stranger = made_up(Some(RaftId(id)));

        // when it sends a member's RPCs
        let words = [
            (leader, kind::MEMBERS, codec::encode(&MembersV1::Leave(FIVE[other].to_owned()))),
            (victim, kind::MEMBERS, codec::encode(&MembersV1::Drain(raft_id(victim).0))),
            (victim, kind::MEMBERS, codec::encode(&MembersV1::Removed(raft_id(victim).0))),
            (leader, kind::APPLY, codec::encode(&apply)),
            (
                leader,
                kind::PROBE,
                codec::encode(&ProbeV1 { node: id, revision: 1, problem: None, applied: 1 }),
            ),
        ];
        for (to, kind, payload) in words {
            // then they are rejected
            let error = call(&stranger, to, kind, payload).await.expect_err("no member").to_string();
            assert!(error.contains("n9 is not a member"), "{kind}: {error}");
        }

        // and it cannot join under another name
        let join = JoinV1 { name: "n8".to_owned(), ..join.clone() };
        let error =
            call(&stranger, leader, kind::JOIN, codec::encode(&join)).await.expect_err("not its name");
        assert!(error.to_string().contains("requested to join as n8"), "{error}");
    }

    // and a follower cannot declare another member removed
    let ghost = ghost(&test_cluster, other);
    for words in [MembersV1::Removed(raft_id(victim).0), MembersV1::Drain(raft_id(victim).0)] {
        let error =
            call(&ghost, victim, kind::MEMBERS, codec::encode(&words)).await.expect_err("not its to say");
        assert!(error.to_string().contains("no operation that removes it"), "{error}");
    }
    assert_eq!(*test_cluster.at(victim).leave_states().borrow(), LeaveState::No);
    let after = test_cluster.at(leader).view();
    assert_eq!((voting(&after).len(), after.operation.is_none(), after.revision), (3, true, view.revision));
    test_cluster.end().await;
}

#[tokio::test]
async fn a_change_waits_for_the_view_lease_of_an_unreachable_removed_member() {
    let mut test_cluster = TestCluster::new(&FIVE[..3], 3).await;
    // given an unreachable member that is removed
    let leader = test_cluster.leader().await;
    let gone = (leader + 1) % 3;
    let node = test_cluster.name(gone);
    test_cluster.stop(gone).await;
    test_cluster.order(&node, async || test_cluster.at(leader).leave(&node).await.map(drop)).await;
    until(test_cluster.at(leader), "two members, while its view lasts", |view| {
        view.members.len() == 2 && view.operation.is_some()
    })
    .await;
    // when a configuration is applied
    let applied =
        test_cluster.at(leader).apply_configuration(document(), None, None).await.expect("a majority runs");
    // then the call returns only after that member's view lease has expired or the operation has ended
    let over = test_cluster.report(leader, |_| true).await.operation.is_none();
    assert!(over || applied.unconfirmed == [node.as_str()], "{:?}", applied.unconfirmed);
    test_cluster.end().await;
}

#[tokio::test]
async fn operations_are_exclusive_and_preserve_the_quorum() {
    let mut test_cluster = TestCluster::new(&FIVE[..3], 3).await;
    let leader = test_cluster.leader().await;
    let dead = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let unknown = name("unknown");
    let error = test_cluster.at(other).leave(&unknown).await.expect_err("there is no such member");
    assert_matches!(&error, OperationError::Unknown(why) if why.contains("n1, n2, n3"), "{error}");

    // given a leave in progress whose node is still draining
    let leader_name = test_cluster.name(leader);
    let other_name = test_cluster.name(other);
    test_cluster
        .order(&other_name, async || test_cluster.at(leader).leave(&other_name).await.map(drop))
        .await;

    // when another is requested
    let error = test_cluster.at(leader).leave(&leader_name).await.expect_err("one at a time");
    assert_matches!(&error, OperationError::Busy(why) if why.contains(other_name.as_str()), "{error}");
    let running = test_cluster.report(leader, |_| true).await.operation.expect("under way");
    assert_eq!((running.kind.as_str(), running.node.as_str()), ("leave", other_name.as_str()));
    test_cluster.go(other).await;

    // and of two voters of which one is down, only that one can be removed
    test_cluster.stop(dead).await;
    let began = Instant::now();
    loop {
        match test_cluster.at(leader).leave(&leader_name).await {
            Err(OperationError::Unsafe(why)) => break assert!(why.contains("0 of 1 voters"), "{why}"),
            // It responded a moment ago.
            Err(OperationError::Busy(_) | OperationError::NoLeader | OperationError::Timeout) => {}
            other => panic!("{other:?}"),
        }
        assert!(began.elapsed() < LONG, "not refused");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    test_cluster.start(dead).await;
    test_cluster.end().await;
}

#[tokio::test]
async fn an_operation_survives_a_leader_change() {
    let mut test_cluster = TestCluster::new(&FIVE[..4], 3).await;
    let leader = test_cluster.leader().await;
    let leaver = (leader + 1) % 3;

    // given a leave that waits for its node to drain
    let node = test_cluster.name(leaver);
    test_cluster.order(&node, async || test_cluster.at(leader).leave(&node).await.map(drop)).await;
    until(test_cluster.at(leaver), "the leave", |view| view.operation.is_some()).await;

    // when the leader goes down in the middle of it
    test_cluster.stop(leader).await;

    // then the next leader resumes and reports it
    let next = test_cluster.leader().await;
    test_cluster.report(next, |report| report.operation.is_some()).await;
    test_cluster.start(leader).await;
    test_cluster.go(leaver).await;
    let left: Vec<&str> = (0..3).filter(|index| *index != leaver).map(|index| FIVE[index]).collect();
    test_cluster.settle(&left).await;

    // and a join is resumed as well
    test_cluster.start(3).await;
    until(test_cluster.at(3), "admission", |view| view.raft_id.is_some()).await;
    let leader = test_cluster.leader().await;
    test_cluster.stop(leader).await;
    test_cluster.start(leader).await;
    let mut all = left.clone();
    all.push("n4");
    test_cluster.settle(&all).await;
    test_cluster.agree().await;
    test_cluster.end().await;
}

#[tokio::test]
async fn a_node_of_another_cluster_is_refused_and_two_processes_on_one_directory_are_too() {
    let test_cluster = TestCluster::new(&FIVE[..2], 2).await;

    // given a node with its own cluster, whose configuration lists a member of this one
    let dir = tempfile::tempdir().expect("a temporary directory");
    let port = free_port();
    let stranger = |peers| Arc::new(file("n9", port, dir.path(), peers));
    let alone = Replica::start(world(dir.path()), stranger(BTreeMap::new())).await.expect("it starts");
    alone.replica.bootstrap_default().await.expect("an empty disk can bootstrap");
    alone.replica.stop().await;
    let peers = BTreeMap::from([(name("n1"), test_cluster.nodes[0].file.cluster.advertise.clone())]);
    let started = Replica::start(world(dir.path()), stranger(peers)).await.expect("it starts");
    let view = until(&started.replica, "its own leadership", |view| view.is_leader).await;
    assert_ne!(view.cluster_id, test_cluster.at(0).view().cluster_id);

    // when it sends this leader a join request, with its own cluster ID or without one
    let theirs = (view.cluster_id.expect("founded"), view.raft_id.expect("a member").0);
    let join = JoinV1 {
        name: "n9".to_owned(),
        address: format!("127.0.0.1:{port}"),
        admitted: Some(theirs),
        forward: true,
    };
    let leader = test_cluster.leader().await;
    let ask = async |cluster, raft_id| {
        let ghost = calls_as(
            &test_cluster,
            leader,
            Identity { name: name("n9"), cluster, raft_id, protocol_max: PROTOCOL_MAX },
        );
        let payload = Bytes::from(codec::encode(&join));
        ghost.call(&target(&test_cluster, leader), Lane::Control, kind::JOIN, payload, LONG).await
    };

    // then it is rejected in the handshake, or by the join handler
    let error = ask(view.cluster_id, view.raft_id).await.expect_err("of another cluster").to_string();
    assert!(error.contains(&format!("belongs to cluster {:032x}", theirs.0)), "{error}");
    let answer = ask(None, None).await.expect("a stranger may ask");
    let Ok(JoinResponseV1::Refused(why)) = codec::decode(&answer) else { panic!("{answer:?}") };
    assert!(why.contains(&format!("data directory belongs to cluster {:032x}", theirs.0)), "{why}");

    // and the clusters stay separate
    assert_eq!(voting(&started.replica.view()), ["n9"]);
    assert_eq!(test_cluster.at(leader).view().members.len(), 2);

    // and a second process cannot use a locked data directory
    let Err(Fatal::Setup(why)) = Replica::start(world(dir.path()), stranger(BTreeMap::new())).await else {
        panic!("the directory is taken");
    };
    assert!(why.contains("another process"), "{why}");
    started.replica.stop().await;
    test_cluster.end().await;
}
