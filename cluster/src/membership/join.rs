//! Sends and serves join requests.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use config::ids::NodeName;
use state::codec;
use state::codec::CodecError;
use state::command::{Command, Member, Outcome};
use state::ids::RaftId;
use state::members::NODES_MAX;
use state::members::{MemberChange, VOTERS_MAX};
use state::times::FAILOVER_MAX;
use tokio::time::{Instant, sleep, timeout};

use super::create::become_member;
use super::{address, duplicate, latency, non_voters, removal};
use crate::context::Context;
use crate::context::lifecycle::LeaveState;
use crate::context::raft_node::RaftNode;
use crate::peer::message::control::{JoinResponseV1, JoinV1};
use crate::peer::message::kind;
use crate::peer::{CallError, Lane, Target};
use crate::raft::types::PeerNode;

/// Marks a permanent rejection in the join status. Part of the admin API: the CLI matches on it.
pub(crate) const REFUSED_PREFIX: &str = "refused: ";

const JOIN_TIMEOUT: Duration = Duration::from_secs(8);
const JOIN_RETRY: Duration = Duration::from_millis(500);
/// Time for an operator to bootstrap a new node, after which it warns that it belongs to no cluster.
const BOOTSTRAP_GRACE: Duration = Duration::from_secs(5);
/// The longest DNS name, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 253 + 6;
/// A node whose view lease has been expired for this long checks whether it is still a member. Knowing a
/// leader proves no contact: an isolated node keeps reporting the last one.
const SILENT_MAX: Duration = FAILOVER_MAX;

/// Why a join request has no usable response.
#[derive(Debug, thiserror::Error)]
enum JoinError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// The result of sending a join request to one target after another.
enum RoundOutcome {
    /// At least one target responded.
    Responded,
    /// No target responded, or there was none.
    NoResponse,
    /// This node was removed from its cluster.
    Removed(Arc<RaftNode>),
    /// This node was admitted but could not start its Raft core, and exits.
    StartFailed,
}

/// Keeps this node's membership up to date: joins a cluster, updates its address, fills a vacant voter
/// position, and checks its status after losing contact. Returns when the node has been removed.
pub(crate) async fn keep_joined(context: Arc<Context>) {
    let mut logged = Vec::new();
    let mut confirmed_at = Instant::now();

    loop {
        let is_leaving = context.file.is_non_voter() && context.is_shutting_down.load(Ordering::Acquire);
        if is_leaving || context.lifecycle.leave_state() == LeaveState::Removed {
            return;
        }

        if let Some(raft_node) = &context.raft_node() {
            if raft_node.is_removed(raft_node.raft_id) {
                return removal::removed(&context, raft_node).await;
            }

            if context.view_lease.end() > Some(context.world.clock.boot()) {
                confirmed_at = Instant::now();
            }

            // Changes up to this point are handled below.
            let mut role = raft_node.role.clone();
            role.mark_unchanged();
            if is_settled(&context, raft_node) && confirmed_at.elapsed() < SILENT_MAX {
                context.lifecycle.set_joining(None);
                logged.clear();
                // Wait for a change, or until it is time to check the view lease again.
                if let Ok(Err(_)) = timeout(JOIN_RETRY, role.changed()).await {
                    // The Raft core has stopped, and the node is exiting.
                    return;
                }
                continue;
            }

            if raft_node.is_leader() && !is_settled(&context, raft_node) {
                update_leader_address(&context, raft_node, &mut logged).await;
                sleep(JOIN_RETRY).await;
                continue;
            }
        }

        // May be empty on a node that has not finished its bootstrap.
        let targets = join_targets(&context);
        if confirmed_at.elapsed() > BOOTSTRAP_GRACE && targets.is_empty() {
            warn_if_without_cluster(&context, &mut logged);
        }

        match send_round(&context, targets, &mut logged).await {
            RoundOutcome::Responded => {}
            RoundOutcome::NoResponse => {
                if let Some(raft_node) = context.raft_node()
                    && raft_node.raft_id.is_non_voter()
                    && non_voters::is_cluster_replaced(&context, &raft_node).await
                {
                    return removal::removed(&context, &raft_node).await;
                }
            }
            RoundOutcome::Removed(raft_node) => return removal::removed(&context, &raft_node).await,
            RoundOutcome::StartFailed => return,
        }
        sleep(JOIN_RETRY).await;
    }
}

/// Starts the join operation of a node that is the leader itself. Only its address can be out of date.
async fn update_leader_address(context: &Context, raft_node: &RaftNode, logged: &mut Vec<String>) {
    let address = context.file.cluster.advertise.clone();
    let id = raft_node.raft_id;
    match address::check(context, raft_node, id, &context.file.name, &address).await {
        Ok(()) => begin(raft_node, MemberChange::Join { id, address }).await,
        Err(error) => report(context, logged, format!("{REFUSED_PREFIX}{error}")),
    }
}

/// Warns that this node belongs to no cluster, unless it has already logged a status.
fn warn_if_without_cluster(context: &Context, logged: &mut Vec<String>) {
    if context.raft_node().is_some() || !logged.is_empty() {
        return;
    }

    logged.push("no peers".to_owned());
    tracing::warn!(
        "this node belongs to no cluster and does not accept client traffic; run \
         `quorumgate cluster init` to create a cluster"
    );
}

/// Sends a join request to each target in turn, until a response makes further requests unnecessary.
async fn send_round(context: &Arc<Context>, targets: Vec<Target>, logged: &mut Vec<String>) -> RoundOutcome {
    // A configured peer may itself have been removed. Its report that this node was removed counts only
    // if no known member contradicts it.
    let mut is_removal_reported = false;
    let mut is_removal_contradicted = false;
    let mut has_response = false;

    for target in targets {
        let response = match send_own_join(context, &target).await {
            Ok(response) => response,
            Err(reason) => {
                report(context, logged, format!("{}: {reason}", target.name));
                continue;
            }
        };
        has_response = true;

        let members = context.raft_node().map_or_default(|raft_node| raft_node.members());
        let is_known_member = members.iter().any(|(_, name)| target.name.as_str() == name);
        is_removal_contradicted |= is_known_member && response != JoinResponseV1::Removed;
        // After an inconclusive response, try the next target: all known members may have left.
        let is_conclusive = response != JoinResponseV1::Retry;

        let status = match response {
            JoinResponseV1::Admitted { cluster_id, raft_id } if context.raft_node().is_none() => {
                if admitted_as(context, cluster_id, RaftId(raft_id)).await.is_err() {
                    return RoundOutcome::StartFailed;
                }
                format!("admitted with Raft ID {raft_id}")
            }
            JoinResponseV1::Admitted { .. } | JoinResponseV1::Underway => {
                "admitted, join in progress".to_owned()
            }
            JoinResponseV1::Member => "already a member".to_owned(),
            JoinResponseV1::Refused(reason) => format!("{REFUSED_PREFIX}{reason}"),
            JoinResponseV1::Removed => match context.raft_node() {
                Some(raft_node) if is_known_member => return RoundOutcome::Removed(raft_node),
                Some(_) => {
                    is_removal_reported = true;
                    format!("{} reports that this node was removed", target.name)
                }
                None => format!("{REFUSED_PREFIX}this node was removed"),
            },
            JoinResponseV1::Retry => format!("{} has no leader", target.name),
        };
        let status = with_latency_warning(context, &target, status, logged);
        report(context, logged, status);

        // Many non-voters join at once, and each further target costs both sides a TLS handshake.
        let is_settled = || context.raft_node().is_some_and(|raft_node| is_settled(context, &raft_node));
        if is_conclusive && (context.file.is_non_voter() || is_settled()) {
            break;
        }
    }

    if is_removal_reported
        && !is_removal_contradicted
        && let Some(raft_node) = context.raft_node()
    {
        return RoundOutcome::Removed(raft_node);
    }
    if has_response { RoundOutcome::Responded } else { RoundOutcome::NoResponse }
}

/// If `target` is too far away, adds what to configure to `status`, and logs that once.
fn with_latency_warning(context: &Context, target: &Target, status: String, logged: &[String]) -> String {
    let Some(round_trip) = context.peers.round_trip(target) else { return status };
    let Err(error) = latency::check(round_trip, context.file.cluster.election_timeout) else { return status };

    let warning = format!("{} is too far away: {error}", target.name);
    if !logged.iter().any(|status| status.ends_with(&warning)) {
        tracing::warn!("{warning}");
    }
    format!("{status}; {warning}")
}

async fn send_own_join(context: &Context, target: &Target) -> Result<JoinResponseV1, JoinError> {
    let admitted = context.raft_node().map(|raft_node| (raft_node.cluster_id, raft_node.raft_id.0));
    let join = JoinV1 {
        name: context.file.name.as_str().to_owned(),
        address: context.file.cluster.advertise.clone(),
        admitted,
        forward: true,
    };

    let kind = if context.file.is_non_voter() { kind::JOIN_NON_VOTER } else { kind::JOIN };
    send_join(context, target, kind, &join).await
}

/// Publishes the join status, and logs it unless it was logged recently. Peers that are down fail in turn,
/// several times per second.
fn report(context: &Context, logged: &mut Vec<String>, status: String) {
    const LOGGED_MAX: usize = 16;

    context.lifecycle.set_joining(Some(status.clone()));
    if logged.contains(&status) {
        return;
    }

    tracing::info!(answer = %status, "sent a join request");
    if logged.len() == LOGGED_MAX {
        logged.remove(0);
    }
    logged.push(status);
}

/// Initializes this node with the Raft ID that the cluster assigned to it.
async fn admitted_as(context: &Arc<Context>, cluster_id: u128, raft_id: RaftId) -> Result<(), ()> {
    let _guard = context.membership.lock().await;
    if context.raft_node().is_some() {
        return Ok(());
    }
    become_member(context, cluster_id, raft_id).await.map(drop).map_err(drop)
}

/// Whether the membership lists this node with its current address, and as a voter unless the voter set is
/// full or it is a non-voter.
fn is_settled(context: &Context, raft_node: &RaftNode) -> bool {
    is_member_as(raft_node, raft_node.raft_id.0, &context.myself())
}

fn is_member_as(raft_node: &RaftNode, id: u64, node: &PeerNode) -> bool {
    let role = raft_node.role.borrow();
    let membership = role.membership.membership();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let awaits_vote = !voters.contains(&id) && voters.len() < VOTERS_MAX && !RaftId(id).is_non_voter();
    membership.get_node(&id) == Some(node) && !awaits_vote
}

/// The leader, then the configured peers, then all members, without duplicates. The membership of a node that
/// lost contact may be stale, and so may the addresses in its configuration.
fn join_targets(context: &Context) -> Vec<Target> {
    let raft_node = context.raft_node();
    let peers = context.file.cluster.peers.iter().filter(|(name, _)| **name != context.file.name);
    let peers = peers.map(|(name, address)| (name.clone(), address.clone()));
    let members = raft_node.iter().flat_map(|raft_node| raft_node.trusted_members());
    let leader = raft_node.as_ref().and_then(|raft_node| raft_node.leader()).into_iter();
    let place = |target: Target| (target.name, target.address);
    let all = leader.map(place).chain(peers).chain(members.map(place));

    let mut seen = BTreeSet::new();
    // Accept any Raft ID: a node that lost its disk and rejoined can respond too.
    let target = |(name, address)| Target { name, address, raft_id: None };
    all.filter(|place| seen.insert(place.clone())).map(target).collect()
}

async fn send_join(
    context: &Context,
    target: &Target,
    kind: u16,
    join: &JoinV1,
) -> Result<JoinResponseV1, JoinError> {
    let payload = Bytes::from(codec::encode(join));
    let response = context.peers.call(target, Lane::Control, kind, payload, JOIN_TIMEOUT).await;
    Ok(codec::decode(&response?)?)
}

/// Serves a join request. `kind` is [`kind::JOIN`] or [`kind::JOIN_NON_VOTER`].
pub(crate) async fn serve_join(context: &Arc<Context>, kind: u16, join: JoinV1) -> JoinResponseV1 {
    let Some(raft_node) = context.raft_node() else { return JoinResponseV1::Retry };

    // Any member can report a removal, even without a leader.
    if let Some((cluster_id, id)) = join.admitted
        && cluster_id == raft_node.cluster_id
        && raft_node.is_removed(RaftId(id))
    {
        return JoinResponseV1::Removed;
    }

    if !is_address(&join.address) {
        let found: String = join.address.chars().take(64).collect();
        return JoinResponseV1::Refused(format!("address {found:?} is not of the form host:port"));
    }
    if kind == kind::JOIN
        && let Err(error) = duplicate::check_join(context, &raft_node, &join).await
    {
        return JoinResponseV1::Refused(error.to_string());
    }

    if !raft_node.is_leader() {
        return forward_to_leader(context, &raft_node, kind, join).await;
    }
    serve_on_leader(context, &raft_node, kind, join).await
}

/// A request is forwarded at most once.
async fn forward_to_leader(
    context: &Context,
    raft_node: &RaftNode,
    kind: u16,
    join: JoinV1,
) -> JoinResponseV1 {
    if !join.forward {
        return JoinResponseV1::Retry;
    }
    let Some(leader) = raft_node.leader() else { return JoinResponseV1::Retry };

    let join = JoinV1 { forward: false, ..join };
    send_join(context, &leader, kind, &join).await.unwrap_or(JoinResponseV1::Retry)
}

async fn serve_on_leader(context: &Context, raft_node: &RaftNode, kind: u16, join: JoinV1) -> JoinResponseV1 {
    let Ok(name) = NodeName::parse(&join.name) else {
        return JoinResponseV1::Refused(format!("{:?} is not a valid node name", join.name));
    };
    if name == context.file.name {
        // A leader that has lost its quorum asks a follower for its status, which forwards the request.
        let is_own_request = join.admitted == Some((raft_node.cluster_id, raft_node.raft_id.0))
            && join.address == context.file.cluster.advertise;
        if is_own_request {
            return JoinResponseV1::Member;
        }
        return JoinResponseV1::Refused(format!(
            "{name} is the leader's own name: two nodes are configured with the same name"
        ));
    }

    if kind == kind::JOIN_NON_VOTER {
        return match join.admitted {
            None => non_voters::admit(context, raft_node, Member { name, address: join.address }).await,
            Some(_) => JoinResponseV1::Underway,
        };
    }

    abandon_lost_learner(context, raft_node, &join).await;
    match join.admitted {
        None => assign_raft_id(raft_node, name, join).await,
        Some((cluster_id, _)) if cluster_id != raft_node.cluster_id => JoinResponseV1::Refused(format!(
            "the node's data directory belongs to cluster {cluster_id:032x}, but this is cluster {:032x}",
            raft_node.cluster_id
        )),
        Some((_, id)) => join_admitted_node(context, raft_node, id, name, join).await,
    }
}

/// Abandons the current operation if it waits for an earlier Raft ID of the node that sent `join`. A learner
/// that lost its disk never catches up, and would block the new join until its catch-up times out.
async fn abandon_lost_learner(context: &Context, raft_node: &RaftNode, join: &JoinV1) {
    let operation = raft_node.shared.replicated.lock().state.members().operation().cloned();
    let Some(operation) = operation else { return };
    let (MemberChange::Join { id, .. } | MemberChange::Replace { new: id, .. }) = operation.change else {
        return;
    };
    let Some(learner) = raft_node.member(id.0) else { return };

    let is_sender = join.admitted.is_some_and(|(_, sender)| sender == id.0);
    if learner.name.as_str() != join.name || is_sender {
        return;
    }

    // The request may be a late duplicate of the learner's own, or come from a second machine.
    if !duplicate::runs_as_another_process(context, raft_node, &learner, join).await {
        *raft_node.abandoned_operation.lock() = Some(operation.id);
    }
}

/// Serves the first request of a node, which has no Raft ID yet.
async fn assign_raft_id(raft_node: &RaftNode, name: NodeName, join: JoinV1) -> JoinResponseV1 {
    // A join that finishes removes all other Raft IDs of its name, including any that we assigned now.
    if has_join_in_progress(raft_node, &name) {
        return JoinResponseV1::Underway;
    }

    // A node that lost its disk takes its own place.
    let members = raft_node.members().iter().filter(|(_, other)| *other != join.name).count();
    if members >= NODES_MAX {
        return JoinResponseV1::Refused(format!(
            "the cluster is full: it has {members} members, and the maximum is {NODES_MAX}"
        ));
    }

    let member = Member { name, address: join.address };
    match raft_node.propose(Command::Admit(member)).await {
        Ok(Outcome::Admitted(id)) => {
            tracing::info!(node = %join.name, raft_id = id.0, "admitted a new node");
            JoinResponseV1::Admitted { cluster_id: raft_node.cluster_id, raft_id: id.0 }
        }
        Ok(_) | Err(_) => JoinResponseV1::Retry,
    }
}

/// Starts a join operation for the node with Raft ID `id`, unless its membership is up to date.
async fn join_admitted_node(
    context: &Context,
    raft_node: &RaftNode,
    id: u64,
    name: NodeName,
    join: JoinV1,
) -> JoinResponseV1 {
    let known = raft_node.shared.replicated.lock().state.members().get(RaftId(id)).cloned();
    if known.is_none_or(|member| member.name != name) {
        return JoinResponseV1::Refused(format!("Raft ID {id} was not assigned to {name} by this cluster"));
    }

    let node = PeerNode { name: join.name, address: join.address };
    if is_member_as(raft_node, id, &node) {
        return JoinResponseV1::Member;
    }
    if let Err(error) = address::check(context, raft_node, RaftId(id), &name, &node.address).await {
        return JoinResponseV1::Refused(error.to_string());
    }

    begin(raft_node, MemberChange::Join { id: RaftId(id), address: node.address }).await;
    JoinResponseV1::Underway
}

fn has_join_in_progress(raft_node: &RaftNode, name: &NodeName) -> bool {
    let replicated = raft_node.shared.replicated.lock();
    let Some(operation) = replicated.state.members().operation() else { return false };
    matches!(operation.change, MemberChange::Join { .. }) && operation.node == *name
}

/// Validates an address before it enters the log. An entry too large to replicate would block the log for
/// good.
fn is_address(text: &str) -> bool {
    let parts = text.rsplit_once(':');
    text.len() <= ADDRESS_BYTES_MAX
        && parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

/// Starts a join unless an operation is in progress, in which case the node retries later.
async fn begin(raft_node: &RaftNode, change: MemberChange) {
    if raft_node.shared.replicated.lock().state.members().operation().is_none()
        && let Err(reason) = raft_node.propose(Command::BeginMemberChange(change)).await
    {
        tracing::warn!(%reason, "could not start a join");
    }
}
