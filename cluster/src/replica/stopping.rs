//! Finds out which voters keep running when this node shuts down, so that in a whole-cluster shutdown no node
//! waits for a leader or quorum that will not come.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use state::codec;
use tokio::time::sleep;

use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::peer::message::control::StaysV1;
use crate::peer::message::kind;
use crate::peer::{CallError, Lane};

const POLL_TIMEOUT: Duration = Duration::from_millis(300);
/// The polling interval. Most leadership transfers finish before the first poll.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The other voters, and whether each keeps running. `None` if it did not respond.
pub(crate) async fn others_staying(context: &Context, raft_node: &RaftNode) -> Vec<(u64, Option<bool>)> {
    let others = raft_node.other_voters().into_iter();
    join_all(others.map(|id| async move { (id, stays(context, raft_node, id).await) })).await
}

async fn stays(context: &Context, raft_node: &RaftNode, id: u64) -> Option<bool> {
    let target = raft_node.member(id)?;
    match context.peers.call_directly(&target, Lane::Control, kind::STAYS, Bytes::new(), POLL_TIMEOUT).await {
        Ok(answer) => codec::decode(&answer).ok().map(|StaysV1(stays)| stays),
        Err(CallError::Unreachable(_)) => Some(false),
        Err(CallError::Timeout | CallError::Refused(_) | CallError::Overloaded) => None,
    }
}

/// Completes once this node and the voters that keep running no longer form a majority.
pub(crate) async fn majority_stops(context: &Context, raft_node: &RaftNode) {
    loop {
        sleep(POLL_INTERVAL).await;
        let others = others_staying(context, raft_node).await;
        let left = others.iter().filter(|(_, stays)| *stays != Some(false)).count();
        if 2 * left < others.len() {
            return;
        }
    }
}
