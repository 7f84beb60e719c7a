//! Authorization of Raft RPCs. Non-members are rejected whatever Raft ID and term they claim. A member can
//! act only as itself, and only with plausible terms. A node that was down still accepts members that it has
//! never met.

use std::assert_matches;
use std::sync::atomic::Ordering;

use quorumgate_cluster::peer::message::log::{EntryV1, LogIdV1, PayloadV1, VoteV1};
use quorumgate_cluster::peer::message::raft::{
    AppendReplyV1, AppendV1, IntroductionV1, SnapshotChunkV1, TransferV1, VoteReplyV1, VoteRequestV1,
};
use quorumgate_cluster::peer::proof::proof;
use quorumgate_cluster::peer::{Caller, PAYLOAD_BYTES_MAX, PeerListener, Serve, ServeError};
use quorumgate_cluster::raft::backend::{Backend, MetaKey, Redb, Write};
use quorumgate_cluster::raft::offline::STORE;
use quorumgate_cluster::recover::recover;
use state::accounts::{AccountCommand, AccountId, PeriodId, Registration};
use state::blob::Blob;
use state::proposal::ProposeError;
use world::BoxFuture;
use world::fatal::FatalSignal;

use super::*;
use crate::replica::disk_hooks::{Open, over};

/// Far above any term that a test reaches.
const TERM_FAR: u64 = 1_000_000;

/// A log ID beyond every node's log.
fn far(term: u64) -> Option<LogIdV1> {
    Some(LogIdV1 { term, index: 1 << 40 })
}

/// A vote request marked as a leadership transfer, which is granted even while the leader is healthy.
fn vote(term: u64, node: u64) -> Vec<u8> {
    let vote = VoteV1 { term, node, committed: false };
    codec::encode(&VoteRequestV1 { vote, last: far(term), transfer: true })
}

fn append(term: u64, node: u64, entries: Vec<EntryV1>) -> Vec<u8> {
    let vote = VoteV1 { term, node, committed: true };
    codec::encode(&AppendV1 { vote, prev: None, commit: None, entries })
}

/// Every RPC that a candidate or leader sends.
fn words(term: u64, node: u64) -> Vec<(Lane, u16, Vec<u8>)> {
    let leader = VoteV1 { term, node, committed: true };
    let piece = SnapshotChunkV1 { vote: leader, last: far(term), total: 9, offset: 0, bytes: Blob(vec![0]) };
    vec![
        (Lane::Raft, kind::VOTE, vote(term, node)),
        (Lane::Raft, kind::PRE_VOTE, vote(term, node)),
        (Lane::Raft, kind::APPEND, append(term, node, vec![])),
        (Lane::Raft, kind::TRANSFER, codec::encode(&TransferV1 { from: leader, to: node, last: None })),
        (Lane::Heartbeat, kind::APPEND, append(term, node, vec![])),
        (Lane::Snapshot, kind::SNAPSHOT, codec::encode(&piece)),
    ]
}

/// The reason why an RPC was rejected.
async fn refusal(from: &Peers, to: &Target, lane: Lane, kind: u16, payload: Vec<u8>) -> String {
    let answer = from.call(to, lane, kind, Bytes::from(payload), LONG).await;
    answer.expect_err("it is refused").to_string()
}

/// Checks that the cluster is unaffected.
async fn goes_on(test_cluster: &TestCluster) {
    let begun = Instant::now();
    loop {
        let asked = test_cluster.leader().await;
        match test_cluster.at(asked).apply_configuration(document(), None, None).await {
            Ok(_) => break,
            // A leader that has just regained its quorum may not know that yet.
            Err(ProposeError::NoLeader) if begun.elapsed() < LONG => {}
            Err(error) => panic!("a majority runs: {error}"),
        }
    }
    for started in test_cluster.running.values() {
        let term = started.replica.view().term;
        assert!(term < TERM_FAR, "a forged term was adopted: {term}");
    }
}

#[tokio::test]
async fn raft_rpcs_require_a_member_name_and_raft_id() {
    // given four members, of which one leaves
    let mut test_cluster = TestCluster::new(&FIVE[..4], 4).await;
    let leader = test_cluster.leader().await;
    let gone = (leader + 1) % 4;
    test_cluster.leave(leader, gone).await;
    let view = test_cluster.at(leader).view();
    let cluster = view.cluster_id;
    let secret = view.secret.expect("founded");

    // and certificates of a node that never joined, the one that left, and a member, each with an invented
    // Raft ID
    let callers = [name("n9"), test_cluster.name(gone), test_cluster.name((leader + 2) % 4)];
    for (turn, caller) in callers.into_iter().enumerate() {
        let id = (1 << 40) + turn as u64;
        let stranger = calls_as(
            &test_cluster,
            leader,
            Identity { name: caller.clone(), cluster, raft_id: Some(RaftId(id)), protocol_max: PROTOCOL_MAX },
        );
        for index in test_cluster.running.keys().filter(|index| test_cluster.name(**index) != caller) {
            let to = target(&test_cluster, *index);
            for term in [test_cluster.at(*index).view().term + 1, TERM_FAR, u64::MAX] {
                for (lane, kind, payload) in words(term, id) {
                    // when it sends a candidate's or leader's RPCs, then they are rejected
                    let error = refusal(&stranger, &to, lane, kind, payload).await;
                    assert!(error.contains("not a member"), "{caller} {lane:?} {kind}: {error}");
                }
            }

            // and so is its introduction, even with the cluster secret that a former member has
            let proof = proof(&secret, RaftId(id), caller.as_str(), to.raft_id.expect("a member"));
            let introduction = codec::encode(&IntroductionV1 { proof });
            let error = refusal(&stranger, &to, Lane::Raft, kind::INTRODUCTION, introduction).await;
            assert!(error.contains("the other members do not know it"), "{caller}: {error}");
        }
    }
    goes_on(&test_cluster).await;
    test_cluster.end().await;
}

#[tokio::test]
async fn a_member_cannot_impersonate_others_or_send_invalid_rpcs() {
    // given a member under the test's control
    let mut test_cluster = TestCluster::new(&FIVE[..3], 3).await;
    let leader = test_cluster.leader().await;
    let liar = (leader + 1) % 3;
    let victim = (leader + 2) % 3;
    let raft_id = |index: usize| test_cluster.at(index).view().raft_id.expect("a member").0;
    let own = raft_id(liar);
    let to = target(&test_cluster, victim);
    let ghost = ghost(&test_cluster, liar);

    // when it impersonates the leader or the receiver
    let term = test_cluster.at(leader).view().term + 1;
    for other in [raft_id(leader), raft_id(victim)] {
        for (lane, kind, payload) in words(term, other) {
            let error = refusal(&ghost, &to, lane, kind, payload).await;

            // then it is rejected
            assert!(error.contains("on behalf of"), "{lane:?} {kind}: {error}");
        }
    }

    // and so is an implausible term
    for (lane, kind, payload) in words(u64::MAX, own) {
        let error = refusal(&ghost, &to, lane, kind, payload).await;
        assert!(error.contains("term"), "{lane:?} {kind}: {error}");
    }

    // and so are entries after a gap, which would make the log unreadable
    let entry = |index| EntryV1 { id: LogIdV1 { term, index }, payload: PayloadV1::Blank };
    for entries in [vec![entry(5)], vec![entry(0), entry(2)], vec![entry(u64::MAX)]] {
        let error = refusal(&ghost, &to, Lane::Raft, kind::APPEND, append(term, own, entries)).await;
        assert!(error.contains("expected entry"), "{error}");
    }
    goes_on(&test_cluster).await;

    // and nothing of it was persisted
    test_cluster.stop(victim).await;
    test_cluster.start(victim).await;
    test_cluster.settle(&FIVE[..3]).await;
    goes_on(&test_cluster).await;
    test_cluster.end().await;
}

/// The retired message by which members forwarded RPCs for each other.
#[derive(serde::Serialize)]
struct PassV1 {
    origin: Option<(String, u64)>,
    to: u64,
    lane: u8,
    kind: u16,
    payload: Blob,
    within_ms: u32,
}

#[tokio::test]
async fn one_member_key_cannot_forward_rpcs_for_another() {
    // given the private key of one member
    const PASS: u16 = 49;
    let test_cluster = TestCluster::new(&FIVE[..3], 3).await;
    let leader = test_cluster.leader().await;
    let stolen = (leader + 1) % 3;
    let victim = (leader + 2) % 3;
    let raft_id = |index: usize| test_cluster.at(index).view().raft_id.expect("a member").0;
    let thief = ghost(&test_cluster, stolen);
    let term = test_cluster.at(leader).view().term + 1;
    let words =
        [leader, victim].map(|origin| words(term, raft_id(origin)).into_iter().map(move |it| (origin, it)));
    for (origin, (lane, kind, payload)) in words.into_iter().flatten() {
        // when it forwards forged RPCs of the leader or the receiver
        let pass = PassV1 {
            origin: Some((test_cluster.name(origin).as_str().to_owned(), raft_id(origin))),
            to: raft_id(victim),
            lane: 1 + u8::from(lane == Lane::Heartbeat) + 2 * u8::from(lane == Lane::Snapshot),
            kind,
            payload: Blob(payload),
            within_ms: 1_000,
        };

        // then they are rejected
        let error =
            refusal(&thief, &target(&test_cluster, victim), Lane::Control, PASS, codec::encode(&pass)).await;
        assert!(error.contains("message kind 49"), "{lane:?} {kind}: {error}");
    }
    goes_on(&test_cluster).await;
    test_cluster.end().await;
}

/// Responds to each message kind with a scripted payload.
struct ScriptedPeer(fn(u16) -> Option<Vec<u8>>);

impl Serve for ScriptedPeer {
    fn authorize(&self, _: &Caller, _: Lane) -> Result<(), ServeError> {
        Ok(())
    }

    fn serve(
        &self,
        _: Caller,
        _: Lane,
        kind: u16,
        _: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, ServeError>> {
        let answer = self.0(kind).map(Bytes::from).ok_or("unexpected RPC".into());
        Box::pin(async move { answer })
    }
}

impl ScriptedPeer {
    /// Listens as `id` on the address of the stopped node `index`.
    fn in_place_of(
        test_cluster: &TestCluster,
        index: usize,
        id: RaftId,
        says: fn(u16) -> Option<Vec<u8>>,
    ) -> PeerListener {
        let file = &test_cluster.nodes[index].file;
        let cluster = test_cluster.running.values().next().expect("one runs").replica.view().cluster_id;
        let me = Identity { name: file.name.clone(), cluster, raft_id: Some(id), protocol_max: PROTOCOL_MAX };
        let tls = Tls::plaintext(([127, 0, 0, 1], 0).into(), "127.0.0.1:1").expect("loopback");
        let listener = PeerListener::open(
            &world(&file.data),
            file.cluster.listen,
            tokio::sync::watch::channel(tls).1,
            Arc::new(move || me.clone()),
            Arc::new(Self(says)),
            &FatalSignal::new(file.data.clone()).0,
        );
        listener.expect("the port is unused")
    }
}

/// Responds to Raft RPCs with a vote of the highest term.
fn last_term(kind: u16) -> Option<Vec<u8>> {
    let vote = VoteV1 { term: u64::MAX, node: 99, committed: false };
    match kind {
        kind::APPEND => Some(codec::encode(&AppendReplyV1::HigherVote(vote))),
        kind::VOTE | kind::PRE_VOTE => Some(codec::encode(&VoteReplyV1 { vote, granted: false, last: None })),
        _ => None,
    }
}

/// Responds to every join request that the node was removed.
fn removed(kind: u16) -> Option<Vec<u8>> {
    (kind == kind::JOIN).then(|| codec::encode(&JoinResponseV1::Removed))
}

#[tokio::test]
async fn a_response_with_an_implausible_term_is_ignored() {
    // given an impostor at a member's address
    let mut test_cluster = TestCluster::new(&FIVE[..3], 3).await;
    let leader = test_cluster.leader().await;
    let gone = (leader + 1) % 3;
    let id = test_cluster.at(gone).view().raft_id.expect("a member");
    test_cluster.stop(gone).await;
    let liar = ScriptedPeer::in_place_of(&test_cluster, gone, id, last_term);
    // when the others call it, as leaders and as candidates
    goes_on(&test_cluster).await;
    let leader = test_cluster.leader().await;
    let other = 3 - leader - gone;
    test_cluster.stop(leader).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    test_cluster.start(leader).await;
    // then no node adopts its term, and the cluster recovers when the real member returns
    goes_on(&test_cluster).await;
    assert!(test_cluster.at(other).view().term < TERM_FAR);
    drop(liar);
    test_cluster.start(gone).await;
    test_cluster.settle(&FIVE[..3]).await;
    test_cluster.end().await;
}

#[tokio::test]
async fn a_join_cannot_create_an_oversized_log_entry() {
    // given a certificate of a node that never joined
    let test_cluster = TestCluster::new(&FIVE[..3], 3).await;
    let leader = test_cluster.leader().await;
    let identity = Identity { name: name("n9"), cluster: None, raft_id: None, protocol_max: PROTOCOL_MAX };
    let stranger = calls_as(&test_cluster, leader, identity);
    // when it requests to join with the longest address that fits a message
    let join = |address: String| {
        codec::encode(&JoinV1 { name: "n9".to_owned(), address, admitted: None, forward: false })
    };
    let longest = "a".repeat(PAYLOAD_BYTES_MAX - 10);
    for address in [longest, "nowhere".to_owned()] {
        let payload = Bytes::from(join(address));
        let answer =
            stranger.call(&target(&test_cluster, leader), Lane::Control, kind::JOIN, payload, LONG).await;
        // then the address is rejected, and the cluster is unaffected
        let answer = codec::decode(&answer.expect("it may ask")).expect("a response");
        let JoinResponseV1::Refused(why) = answer else { panic!("{answer:?}") };
        assert!(why.contains("host:port"), "{why}");
    }
    goes_on(&test_cluster).await;
    test_cluster.end().await;
}

#[tokio::test]
async fn a_node_that_missed_the_replacement_of_all_its_peers_follows_an_unknown_leader() {
    // given three members, one of which is down while the other two are replaced in turn
    let mut test_cluster = TestCluster::new(&FIVE, 3).await;
    test_cluster.stop(2).await;
    test_cluster.start(3).await;
    test_cluster.settle(&FIVE[..4]).await;
    test_cluster.leave(3, 0).await;
    test_cluster.start(4).await;
    test_cluster.settle(&FIVE[1..]).await;
    test_cluster.leave(3, 1).await;
    test_cluster.settle(&FIVE[2..]).await;
    test_cluster.at(3).apply_configuration(document(), None, None).await.expect("a majority runs");
    // when a new member stops and the old one returns, so that the quorum needs it
    test_cluster.stop(3).await;
    test_cluster.start(2).await;
    // then the other new member is the leader, and the old one catches up
    until(test_cluster.at(2), "the new members", |view| {
        view.revision == Revision(2) && voting(view) == FIVE[2..]
    })
    .await;
    goes_on(&test_cluster).await;
    test_cluster.agree().await;
    test_cluster.end().await;
}

#[tokio::test]
async fn a_disk_with_the_last_term_is_rejected_with_a_reason_and_can_be_recovered() {
    // given a lone surviving node whose vote has the highest possible term
    let mut test_cluster = TestCluster::new(&FIVE[..3], 3).await;
    for index in 0..3 {
        test_cluster.stop(index).await;
    }
    let node = &test_cluster.nodes[0];
    let disk = world(node.dir.path());
    let vote = VoteV1 { term: u64::MAX, node: 99, committed: false };
    let record = codec::seal(codec::Kind::Vote, &codec::encode(&vote)).expect("a short record");
    let store = Redb::open(&disk, Path::new(STORE)).expect("it was closed in order");
    store.write(&[Write::Set(MetaKey::Vote, record)]).expect("written");
    drop(store);

    // when it starts, then it fails with advice and releases the disk
    let open = Open::default();
    let start = Replica::start(over(world(node.dir.path()), open.clone()), node.file.clone()).await;
    let fatal = start.expect_err("it does not start");
    assert_matches!(&fatal, Fatal::Setup(why) if why.contains("cluster recover"), "{fatal}");
    assert_eq!(open.0.load(Ordering::SeqCst), 0, "the log is still open");

    // and after a recovery, the new cluster has a usable term
    let fresh = tempfile::tempdir().expect("a temporary directory");
    recover(&disk, &world(fresh.path()), &node.file, fresh.path()).await.expect("two of three are lost");
    let file = NodeFile { data: fresh.path().to_owned(), ..(*node.file).clone() };
    let started = Replica::start(world(fresh.path()), Arc::new(file)).await.expect("it starts");
    let view = until(&started.replica, "leadership", |view| view.is_leader).await;
    assert!(view.term < TERM_FAR && view.revision == Revision(1), "{view:?}");
    started.replica.stop().await;
}

#[tokio::test]
async fn an_isolated_node_ignores_a_removal_reported_by_a_non_member() {
    // given two of four members, so no leader, and a configured peer that is not a member
    let mut test_cluster = TestCluster::new(&FIVE, 4).await;
    for index in 0..4 {
        test_cluster.stop(index).await;
    }
    for index in [0, 1] {
        test_cluster.start(index).await;
        until(test_cluster.at(index), "what it knew", |view| view.cluster_id.is_some()).await;
    }
    let liar = ScriptedPeer::in_place_of(&test_cluster, 4, RaftId(1 << 40), removed);

    // when that peer reports to each of them that it was removed
    let began = Instant::now();
    let has_asked = |index| {
        test_cluster.at(index).join_status().is_some_and(|reported| reported.contains("reports that"))
    };
    while !(has_asked(0) || has_asked(1)) {
        assert!(began.elapsed() < LONG, "no node has called it");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    // then they check with each other, and stay
    tokio::time::sleep(Duration::from_secs(2)).await;
    for index in [0, 1] {
        assert_eq!(*test_cluster.at(index).leave_states().borrow(), LeaveState::No);
        assert_eq!(*test_cluster.running[&index].fatal.borrow(), None);
    }
    drop(liar);
    for index in [2, 3] {
        test_cluster.start(index).await;
    }
    test_cluster.settle(&FIVE[..4]).await;
    test_cluster.end().await;
}

#[tokio::test]
async fn a_member_reports_usage_only_for_itself_and_within_the_size_limit() {
    // given a member under the test's control
    let test_cluster = TestCluster::new(&FIVE[..3], 3).await;
    let leader = test_cluster.leader().await;
    let ghost = ghost(&test_cluster, (leader + 1) % 3);
    let to = target(&test_cluster, leader);
    // when it registers a holder for another node, or sends too many items, then it is rejected
    let node = to.raft_id.expect("a member");
    let foreign = AccountCommand::Register(Registration { node, nonce: 1, replaces: None });
    let account =
        AccountId { key: crate::replica::bucket(&test_cluster.at(leader).view()), period: PeriodId::ENDLESS };
    let large = AccountCommand::MarkNotified(vec![(account, 80); AccountCommand::ITEMS_MAX + 1]);
    for (command, expected) in [(foreign, "which is not its own"), (large, "too many items")] {
        let error = refusal(&ghost, &to, Lane::Quota, kind::ACCOUNTS, codec::encode(&command)).await;
        assert!(error.contains(expected), "{error}");
    }
    goes_on(&test_cluster).await;
    test_cluster.end().await;
}
