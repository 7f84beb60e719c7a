//! Notices a disk that has hung. A leader transfers its leadership, and with `quorum_loss` any node then
//! suspends Raft.
//!
//! Such a leader still commits through its followers, so Raft does not replace it. But it needs one follower
//! more for that, and it stops without warning once its write queue is full. A leader whose disk is merely
//! slow stays, because it serves its clients better than it would as a follower.

use std::sync::Arc;
use std::time::Duration;

use world::HISTORY;

use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::raft::log::WRITE_STALLED;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs as long as the replica.
pub(crate) async fn run(context: Arc<Context>, raft_node: Arc<RaftNode>) {
    let pending = || context.log_writes.lock().pending(context.world.clock.mono());
    loop {
        let earlier_index = raft_node.log.last_index();
        context.world.clock.tick(CHECK_INTERVAL).await;
        if pending() >= WRITE_STALLED && raft_node.is_leader() {
            resign(&raft_node, earlier_index, pending()).await;
        }

        // After a pause of this process, the write may have completed unnoticed.
        let is_hung = pending() >= WRITE_STALLED + raft_node.pauses.total();
        if is_hung && context.disk_health.tolerates_faults() && !raft_node.is_suspended() {
            context.disk_health.set_hung(true);
        }
    }
}

/// Transfers leadership if enough other voters have stored `earlier_index`.
async fn resign(raft_node: &RaftNode, earlier_index: Option<u64>, pending: Duration) {
    let others = raft_node.other_voters();
    let (_, matched) = raft_node.matched();
    let mut healthy = &raft_node.responsive_members(CHECK_INTERVAL) & &others;
    healthy.retain(|id| matched.get(id).is_some_and(|index| *index >= earlier_index));
    // This node cannot store a vote, so the others must elect the successor alone.
    if 2 * healthy.len() > others.len() + 1 {
        tracing::warn!(?pending, "a write to the log has not completed; giving up leadership");
        tracing::debug!(target: HISTORY, "leaders that resigned with a stalled disk");
        raft_node.transfer_leadership(TRANSFER_TIMEOUT, &healthy).await;
    }
}
