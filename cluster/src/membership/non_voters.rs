//! Non-voters: members that replicate the state and hold leases, but never vote.
//!
//! ```text
//! join ───────────▶ log AdmitNonVoter ───┐
//! leave, silence ─▶ log RemoveNonVoters ─┴─▶ the leader makes Raft's learners match the state,
//!                                            all in one change
//! ```
//!
//! The replicated state decides who is a member, and Raft's membership follows. Neither step waits for a node
//! to catch up or for a membership operation, so any number of non-voters join and leave at once.
//!
//! A non-voter starts with an empty data directory and a new Raft ID every time. So its address never
//! changes, and a removed one recovers by starting over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use state::command::{Command, Member, Outcome};
use state::ids::RaftId;
use state::members::{Members, NonVoterRefusal};
use tokio::time::{sleep, timeout};
use world::{BootNs, HISTORY};

use crate::context::Context;
use crate::context::raft_node::{CommitError, RaftNode};
use crate::context::silence::{CHECK_INTERVAL, Silence};
use crate::peer::message::control::JoinResponseV1;
use crate::peer::message::kind;
use crate::peer::probe::PeerState;
use crate::peer::{Lane, Target};
use crate::raft::types::{ChangeMembers, Membership, PeerNode};

/// How long a stopping non-voter tries to leave. After that, it is removed for its silence.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(2_500);
const LEAVE_CALL_TIMEOUT: Duration = Duration::from_secs(1);
const LEAVE_RETRY: Duration = Duration::from_millis(100);

/// Serves a join request on the leader.
pub(super) async fn admit(context: &Context, raft_node: &RaftNode, member: Member) -> JoinResponseV1 {
    let name = member.name.clone();
    let checked = if context.file.cluster.peers.contains_key(&name) {
        Err(NonVoterRefusal::NameOfVoter)
    } else {
        raft_node.shared.replicated.lock().state.members().check_non_voter(&name)
    };
    if let Err(refusal) = checked {
        let contested = match refusal {
            NonVoterRefusal::NameOfVoter => BTreeSet::new(),
            NonVoterRefusal::NameInUse(id) => BTreeSet::from([id]),
            NonVoterRefusal::Full => non_voter_ids(raft_node),
        };
        raft_node.silence.lock().contest(contested);
        return JoinResponseV1::Refused(refusal.to_string());
    }

    let Ok(Outcome::Admitted(id)) = raft_node.propose(Command::AdmitNonVoter(member)).await else {
        return JoinResponseV1::Retry;
    };
    tracing::info!(node = %name, raft_id = id.0, "admitted a non-voter");
    tracing::debug!(target: HISTORY, "non-voters admitted");
    JoinResponseV1::Admitted { cluster_id: raft_node.cluster_id, raft_id: id.0 }
}

/// Serves a non-voter's request to leave. Fails unless this node is the leader.
pub(crate) async fn serve_leave(raft_node: &RaftNode, id: RaftId) -> Result<(), CommitError> {
    if !raft_node.is_removed(id) {
        raft_node.propose(Command::RemoveNonVoters(vec![id])).await?;
        tracing::info!(raft_id = id.0, "a non-voter has left");
        tracing::debug!(target: HISTORY, "non-voters that left");
    }
    Ok(())
}

/// Removes this non-voter from its cluster. It must have stopped serving requests, and returned its leases.
pub(crate) async fn leave(context: &Context, raft_node: &RaftNode) {
    let left = async {
        while !raft_node.is_removed(raft_node.raft_id) {
            let targets = match raft_node.leader() {
                Some(leader) => vec![leader],
                // A node that has just been admitted knows no leader yet.
                None => configured_peers(context),
            };

            for target in targets {
                let call = context.peers.call(
                    &target,
                    Lane::Control,
                    kind::LEAVE_NON_VOTER,
                    Bytes::new(),
                    LEAVE_CALL_TIMEOUT,
                );
                if call.await.is_ok() {
                    return;
                }
            }
            sleep(LEAVE_RETRY).await;
        }
    };

    match timeout(LEAVE_TIMEOUT, left).await {
        Ok(()) => tracing::info!("left the cluster"),
        Err(_) => {
            tracing::warn!("no leader confirmed that this node has left; it will be removed for its silence")
        }
    }
}

/// Whether a majority of the configured peers belongs to another cluster, as after a recovery or a restore.
pub(super) async fn is_cluster_replaced(context: &Context, raft_node: &RaftNode) -> bool {
    let peers = configured_peers(context);
    let states = join_all(peers.iter().map(|peer| context.peers.probe(peer))).await;

    let is_foreign = |state: &&PeerState| match state {
        PeerState::Member { cluster_id } => *cluster_id != raft_node.cluster_id,
        _ => false,
    };
    2 * states.iter().filter(is_foreign).count() > peers.len()
}

fn configured_peers(context: &Context) -> Vec<Target> {
    let peers = context.file.cluster.peers.iter();
    peers
        .map(|(name, address)| Target { name: name.clone(), address: address.clone(), raft_id: None })
        .collect()
}

fn non_voter_ids(raft_node: &RaftNode) -> BTreeSet<RaftId> {
    raft_node.shared.replicated.lock().state.members().non_voters().map(|(id, _)| id).collect()
}

/// Removes silent non-voters while this node is the leader. Runs until the Raft core stops.
pub(crate) async fn remove_silent(context: Arc<Context>, raft_node: Arc<RaftNode>) {
    let mut role = raft_node.role.clone();
    while let Ok(term) = role.wait_for(|role| role.leading.is_some()).await.map(|role| role.leading) {
        *raft_node.silence.lock() = Silence::default();
        let mut checked_at = context.world.clock.boot();

        loop {
            sleep(CHECK_INTERVAL).await;
            if role.borrow().leading != term {
                break;
            }

            let since = std::mem::replace(&mut checked_at, context.world.clock.boot());
            let expired = find_expired(&context, &raft_node, since);
            if !expired.is_empty()
                && raft_node.propose(Command::RemoveNonVoters(expired.clone())).await.is_ok()
            {
                tracing::info!(
                    raft_ids = ?Vec::from_iter(expired.iter().map(|id| id.0)),
                    "removed silent non-voters"
                );
                tracing::debug!(target: HISTORY, count = expired.len(), "silent non-voters removed");
            }
        }
    }
}

fn find_expired(context: &Context, raft_node: &RaftNode, since: BootNs) -> Vec<RaftId> {
    let non_voters = non_voter_ids(raft_node);
    // A node that is still receiving its first snapshot sends no probes, but responds to heartbeats.
    let responsive = raft_node.responsive_members(CHECK_INTERVAL);
    // Without a quorum, it may be the leader that is cut off.
    let is_isolated = !context.quorum().is_held();

    let mut served = raft_node.served.lock();
    served.retain(|id, _| !RaftId(*id).is_non_voter() || non_voters.contains(&RaftId(*id)));
    let has_probed = |id: RaftId| served.get(&id.0).is_some_and(|report| report.at >= since);
    raft_node
        .silence
        .lock()
        .check(&non_voters, |id| is_isolated || has_probed(id) || responsive.contains(&id.0))
}

/// The change that makes Raft's learners match the non-voters of the state, if they differ.
pub(super) fn learner_change(
    members: &Members,
    membership: &Membership,
) -> Option<ChangeMembers<u64, PeerNode>> {
    // A change of the learners would also finish a change of the voters.
    if membership.get_joint_config().len() > 1 {
        return None;
    }

    // An operation removes its member from Raft first, and from the state last.
    let is_missing = |id: RaftId| {
        membership.get_node(&id.0).is_none() && members.leaving().all(|(leaving, _)| leaving != id)
    };
    let node = |member: &Member| PeerNode { name: member.name.to_string(), address: member.address.clone() };
    let added: BTreeMap<u64, PeerNode> = members
        .non_voters()
        .filter(|(id, _)| is_missing(*id))
        .map(|(id, member)| (id.0, node(member)))
        .collect();

    let is_gone = |id: &u64| RaftId(*id).is_non_voter() && members.get(RaftId(*id)).is_none();
    let removed: BTreeSet<u64> = membership.nodes().map(|(id, _)| *id).filter(is_gone).collect();

    if added.is_empty() && removed.is_empty() {
        return None;
    }
    Some(ChangeMembers::Batch(vec![ChangeMembers::RemoveNodes(removed), ChangeMembers::AddNodes(added)]))
}
