//! Removal as seen by the removed node: it drains, then learns that it is no longer a member.

use std::sync::Arc;

use state::ids::RaftId;

use super::MembersRpcError;
use super::identity::{self, IdentityError};
use crate::context::Context;
use crate::context::lifecycle::LeaveState;
use crate::context::raft_node::RaftNode;
use crate::peer::message::control::IdentityV1;
use crate::peer::message::members::MembersResponseV1;

/// Serves the leader's request to finish requests and return leases.
pub(super) fn serve_drain(
    context: &Context,
    raft_node: &RaftNode,
    from: RaftId,
    id: u64,
) -> Result<MembersResponseV1, MembersRpcError> {
    authorize(raft_node, from, id)?;
    context.lifecycle.leave(LeaveState::Draining);
    let is_drained = context.lifecycle.is_drained();
    Ok(if is_drained { MembersResponseV1::Ready } else { MembersResponseV1::Draining })
}

/// Serves a member's notification that this node was removed.
pub(super) async fn serve_removed(
    context: &Arc<Context>,
    raft_node: &RaftNode,
    from: RaftId,
    id: u64,
) -> Result<MembersResponseV1, MembersRpcError> {
    authorize(raft_node, from, id)?;
    removed(context, raft_node).await;
    Ok(MembersResponseV1::Ready)
}

/// A removal message is valid if it comes from the known leader, or if this node's log has the operation.
fn authorize(raft_node: &RaftNode, from: RaftId, id: u64) -> Result<(), MembersRpcError> {
    if raft_node.raft_id != RaftId(id) {
        return Err(MembersRpcError::WrongRaftId { own: raft_node.raft_id.0, requested: id });
    }
    let leads = raft_node.role.borrow().leader == Some(from.0);
    let operation = raft_node.shared.replicated.lock().state.members().operation().cloned();
    if leads || operation.and_then(|operation| operation.change.removes()) == Some(raft_node.raft_id) {
        return Ok(());
    }
    Err(MembersRpcError::RemovalUnconfirmed { from: from.0 })
}

/// Records the removal in the identity file, so that the data directory cannot be reused, and stops the node.
pub(super) async fn removed(context: &Arc<Context>, raft_node: &RaftNode) {
    let _guard = context.membership.lock().await;
    if context.lifecycle.leave_state() == LeaveState::Removed {
        return;
    }
    let raft_id = raft_node.raft_id.0;
    let cluster_id = raft_node.cluster_id;
    tracing::warn!(raft_id, "this node was removed from its cluster");
    let name = context.file.name.as_str().to_owned();
    let identity = IdentityV1 { cluster_id, raft_id, name, removed: true };
    if let Err(error) = identity::write(&context.world, &identity).await {
        return context.signal.raise(context.signal.storage("writing the identity file", &error));
    }
    let is_new_process =
        context.quorum().confirmed.is_none() && context.lifecycle.leave_state() == LeaveState::No;
    if is_new_process && !raft_node.raft_id.is_non_voter() {
        // It was removed before this process started.
        context.signal.raise(IdentityError::Removed { raft_id, cluster_id }.into());
    }
    context.lifecycle.leave(LeaveState::Removed);
}
