//! Sends this node's requests for approvals to the leader, and passes them to the leader slot there.

use state::approvals::{ApprovalId, ApprovalReply, ApprovalRequest};
use state::codec;
use state::ids::{RaftId, SessionId};
use state::lease::LeaseError;
use state::times::APPROVAL_TIMEOUT;
use tokio::time::timeout;

use super::lease_rpc::{call, switched_node};
use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::context::slot_requests::{SLOT_QUEUE_MAX, SlotRequest};
use crate::peer::message::draws::ApprovalResponseV1;
use crate::peer::message::kind;

/// Runs on a worker, so it must not lock the replicated state. It need not check for the switch, because the
/// worker has a permit from a published replica.
pub(super) async fn request(
    context: &Context,
    request: ApprovalRequest,
) -> Result<ApprovalReply, LeaseError> {
    let raft_node = context.raft_node().ok_or(LeaseError::Unreachable)?;
    if raft_node.is_leader() {
        return serve(&raft_node, raft_node.raft_id, request).await;
    }
    let response: ApprovalResponseV1 =
        call(context, &raft_node, kind::APPROVE, codec::encode(&request)).await?;
    response.map_err(LeaseError::from)
}

/// A failure is harmless, because the node's next report settles the approval too.
pub(super) async fn cancel(context: &Context, session: SessionId, id: ApprovalId) {
    let Ok(raft_node) = switched_node(context) else { return };
    if raft_node.is_leader() {
        return serve_cancellation(&raft_node, raft_node.raft_id, session, id);
    }
    let sent = call::<()>(context, &raft_node, kind::CANCEL_APPROVAL, codec::encode(&(session, id)));
    let _ = timeout(APPROVAL_TIMEOUT, sent).await;
}

pub(super) async fn serve(
    raft_node: &RaftNode,
    from: RaftId,
    request: ApprovalRequest,
) -> Result<ApprovalReply, LeaseError> {
    // Batches and reports keep half of the queue.
    if raft_node.slot_requests.capacity() <= SLOT_QUEUE_MAX / 2 {
        return Ok(ApprovalReply::NeedsLease);
    }
    raft_node.call_slot(|reply| SlotRequest::Approve(from, request, reply)).await
}

pub(super) fn serve_cancellation(raft_node: &RaftNode, from: RaftId, session: SessionId, id: ApprovalId) {
    if raft_node.slot_requests.capacity() > SLOT_QUEUE_MAX / 4 {
        let _ = raft_node.slot_requests.try_send(SlotRequest::CancelApproval(from, session, id));
    }
}
