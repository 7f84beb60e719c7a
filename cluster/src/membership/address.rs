//! Tries a member's new address before the leader stores it.
//!
//! Changing a stored address needs a quorum at the stored addresses. Once a majority of them is wrong, no
//! node file can repair them.

use config::ids::NodeName;
use state::ids::RaftId;

use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::peer::Target;
use crate::peer::probe::{PeerState, check_listening};

#[derive(Debug, thiserror::Error)]
#[error(
    "the leader cannot reach {name} at its new address {address}: {reason}. The cluster keeps the address \
     {stored}; correct `cluster.advertise`"
)]
pub(super) struct UnreachableAddress {
    name: NodeName,
    address: String,
    stored: String,
    reason: String,
}

/// A node without a stored address passes, because it gets no vote before it has received the log.
pub(super) async fn check(
    context: &Context,
    raft_node: &RaftNode,
    id: RaftId,
    name: &NodeName,
    address: &str,
) -> Result<(), UnreachableAddress> {
    let stored =
        raft_node.role.borrow().membership.membership().get_node(&id.0).map(|node| node.address.clone());
    let Some(stored) = stored.filter(|stored| stored != address) else { return Ok(()) };

    let target = Target { name: name.clone(), address: address.to_owned(), raft_id: Some(id) };
    let state = if id == raft_node.raft_id {
        // A node rejects a handshake with its own name.
        let Err(state) = check_listening(&context.world, address).await else { return Ok(()) };
        state
    } else {
        context.peers.probe(&target).await
    };

    let reason = match state {
        PeerState::Member { cluster_id } if cluster_id == raft_node.cluster_id => return Ok(()),
        PeerState::NotRunning => "nothing listens there, or the name does not resolve".to_owned(),
        PeerState::Unknown { reason } => reason,
        _ => "the node there is not a member".to_owned(),
    };
    Err(UnreachableAddress { name: target.name, address: target.address, stored, reason })
}
