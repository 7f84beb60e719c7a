//! Non-voters: what the voters let them request, and how they come and go.

use std::assert_matches;

use config::node::NodeRole;
use state::accounts::{AccountCommand, Adjustment, AdjustmentKind, Label};
use state::keyring::KeyringChange;

use super::*;

impl TestCluster {
    /// Starts a non-voter whose peers are the `voters` first nodes. Returns its index.
    async fn start_non_voter(&mut self, node: &str, voters: usize) -> usize {
        let peers =
            self.nodes[..voters].iter().map(|it| (it.file.name.clone(), it.file.cluster.advertise.clone()));
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut file = file(node, free_port(), dir.path(), peers.collect());
        file.cluster.role = NodeRole::NonVoter;
        self.nodes.push(Node { file: Arc::new(file), dir });
        self.start(self.nodes.len() - 1).await;
        self.nodes.len() - 1
    }

    async fn confirmed(&self, index: usize) {
        crate::replica::wait_for("a view lease", || self.at(index).view_lease().is_some()).await;
    }
}

#[tokio::test]
async fn non_voters_join_during_an_operation_are_not_promoted_and_leave_when_they_stop() {
    // given two voters, of which one is asked to leave and does not finish draining
    let mut test_cluster = TestCluster::new(&FIVE[..2], 2).await;
    let leader = test_cluster.leader().await;
    let leaving = test_cluster.name(1 - leader);
    test_cluster.order(&leaving, async || test_cluster.at(leader).leave(&leaving).await.map(drop)).await;

    // when non-voters start, then they join and get leases before that operation has finished
    let first = test_cluster.start_non_voter("p1", 2).await;
    let second = test_cluster.start_non_voter("p2", 2).await;
    test_cluster.confirmed(first).await;
    test_cluster.confirmed(second).await;
    let session = session(test_cluster.at(first), 1).await;
    assert!(token(test_cluster.at(first), session, &mut 0).await.items[0].grant >= 1);
    assert!(test_cluster.at(leader).view().operation.is_some());

    // and none gets the vote that becomes free
    test_cluster.go(1 - leader).await;
    test_cluster.settle(&[FIVE[leader]]).await;
    let refused = test_cluster.at(leader).replace(&test_cluster.name(leader), &name("p1")).await;
    assert_matches!(&refused, Err(OperationError::Unsafe(why)) if why.contains("non-voter"));

    // and one that stops takes its session with it, and starts again on its directory as a new member
    let old = test_cluster.at(first).view().raft_id;
    test_cluster.stop(first).await;
    until(test_cluster.at(leader), "its removal", |view| (view.members.len(), view.sessions) == (2, 0)).await;
    test_cluster.start(first).await;
    test_cluster.confirmed(first).await;
    assert!(test_cluster.at(first).view().raft_id > old);
    test_cluster.end().await;
}

#[tokio::test]
async fn the_leader_rejects_everything_that_a_non_voter_does_not_need_to_serve_requests() {
    // given a client with the identity of a non-voter
    let mut test_cluster = TestCluster::new(&FIVE[..1], 1).await;
    let index = test_cluster.start_non_voter("p1", 1).await;
    test_cluster.confirmed(index).await;
    let ghost = ghost(&test_cluster, index);
    let to = target(&test_cluster, 0);
    let adjustment = Adjustment {
        id: "a".into(),
        key: crate::replica::bucket(&test_cluster.at(0).view()),
        label: Label::of_tenant("acme"),
        kind: AdjustmentKind::Reset,
    };
    let delete = KeyringChange::Delete(config::ids::KeyName::parse("ci").expect("a valid name"));
    let own_id = test_cluster.at(index).view().raft_id.expect("a member").0;
    let mut requests = vec![
        (Lane::Quota, kind::ACCOUNTS, codec::encode(&AccountCommand::Adjust(adjustment))),
        (Lane::Quota, kind::ACCOUNTS, codec::encode(&AccountCommand::MarkNotified(Vec::new()))),
        (Lane::Quota, kind::SET_BACK, Vec::new()),
        (Lane::Quota, kind::PUSH, Vec::new()),
        (Lane::Control, kind::KEYRING, codec::encode(&delete)),
        (Lane::Control, kind::MEMBERS, codec::encode(&MembersV1::Leave(FIVE[0].to_owned()))),
        (Lane::Control, kind::MEMBERS, codec::encode(&MembersV1::Removed(own_id))),
        (Lane::Raft, kind::VOTE, Vec::new()),
        (Lane::Heartbeat, kind::APPEND, Vec::new()),
        (Lane::Snapshot, kind::SNAPSHOT, Vec::new()),
    ];
    let changes = [kind::APPLY, kind::APPLY_NOTED, kind::CONFIRM, kind::TENANTS, kind::RECORD, kind::JOIN];
    requests.extend(changes.map(|kind| (Lane::Control, kind, Vec::new())));
    for (lane, kind, payload) in requests {
        // when it sends a change or a Raft RPC, then that is rejected because of its role
        let error =
            ghost.call(&to, lane, kind, payload.into(), LONG).await.expect_err("rejected").to_string();
        assert!(error.contains("a non-voter cannot"), "{lane:?} {kind}: {error}");
    }

    // and it can neither join for another node, nor have a voter's data directory
    let join =
        JoinV1 { name: "p2".to_owned(), address: "127.0.0.1:1".to_owned(), admitted: None, forward: true };
    let joined =
        ghost.call(&to, Lane::Control, kind::JOIN_NON_VOTER, codec::encode(&join).into(), LONG).await;
    assert!(joined.is_err_and(|error| error.to_string().contains("requested to join as p2")));
    test_cluster.stop(index).await;
    test_cluster.stop(0).await;
    Arc::make_mut(&mut test_cluster.nodes[0].file).cluster.role = NodeRole::NonVoter;
    assert_matches!(refused(&test_cluster.nodes[0]).await, Fatal::Setup(why) if why.contains("belongs to voter"));
}
