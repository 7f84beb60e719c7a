//! Confirms this node's leadership for the probes of view leases, with one round of heartbeats for all.
//!
//! Each probe starts a read of its own. openraft completes a read only when a majority has acknowledged a
//! message that was sent *after* that read began, so no earlier confirmation can renew a lease. A periodic
//! probe merely delays the heartbeat that it needs, and so shares it with the probes of the other members. An
//! append or a regular heartbeat within that time makes it unnecessary.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use world::HISTORY;

use crate::context::raft_node::RaftNode;
use crate::raft::types::{LinearizerOption, ReadPolicy};

/// Longer than one tick of the rate limits, and than the usual offset between the members' wall clocks.
const SHARED_WAIT: Duration = Duration::from_millis(60);

/// The read index, confirmed as soon as possible. `None` if no majority confirms this node as its leader.
pub(super) async fn immediate(raft_node: &RaftNode) -> Option<u64> {
    let (read, _) = raft_node.raft.get_read_log_id(ReadPolicy::ReadIndex).await.ok()?;
    Some(read.index())
}

/// Like [`immediate`], but up to [`SHARED_WAIT`] later.
pub(super) async fn shared(raft_node: &RaftNode) -> Option<u64> {
    let began = Instant::now();
    // An acknowledgement of any age is too old, and the read itself sends no heartbeat.
    let option = LinearizerOption::new(Some(Duration::ZERO), false);
    let mut read = pin!(async { Some(raft_node.raft.get_read_log_id(option).await.ok()?.0.index()) });

    if let Ok(index) = timeout(SHARED_WAIT, &mut read).await {
        tracing::debug!(target: HISTORY, "probes that needed no heartbeat of their own");
        return index;
    }
    if claim_heartbeat(&mut raft_node.probe_heartbeat_at.lock(), began, Instant::now()) {
        raft_node.raft.trigger().heartbeat().await.ok()?;
    }
    read.await
}

/// Whether a read must trigger a heartbeat, because no other has done so since it `began`.
fn claim_heartbeat(triggered_at: &mut Option<Instant>, began: Instant, now: Instant) -> bool {
    let is_needed = triggered_at.is_none_or(|at| at <= began);
    if is_needed {
        *triggered_at = Some(now);
    }
    is_needed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_is_shared_only_by_reads_that_began_before_it() {
        let start = Instant::now();
        let mut triggered_at = None;

        let needs_heartbeat = [0, 2, 59, 60, 61].map(|began_ms| {
            let began = start + Duration::from_millis(began_ms);
            claim_heartbeat(&mut triggered_at, began, began + SHARED_WAIT)
        });

        assert_eq!(needs_heartbeat, [true, false, false, true, false]);
    }
}
