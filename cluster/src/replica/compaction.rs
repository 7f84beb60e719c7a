//! Triggers snapshots and purges the log, by the bounds of [`Retention`]. openraft's own policy only counts
//! entries, and knows neither the size of the state nor the transfers in progress.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::context::raft_node::RaftNode;
use crate::raft::retention::{LogSize, Retention};

/// Gives the Raft core time to act before the sizes are checked again.
const TRIGGER_INTERVAL: Duration = Duration::from_millis(50);
/// A purge shares its write with new entries, so a large one would delay their commit.
const PURGE_STEP: LogSize = LogSize { entries: 1024, bytes: 2 << 20 };

/// Runs until the Raft core stops.
pub(crate) async fn run(raft_node: Arc<RaftNode>, snapshot_after_entries: u64) {
    let mut applied = raft_node.shared.applied.clone();
    let snapshots = &raft_node.shared.snapshots;
    let trigger = raft_node.raft.trigger();
    loop {
        let index = *applied.borrow_and_update();
        let (snapshot_index, snapshot_bytes) = snapshots.index_and_size();
        let retention = Retention::new(snapshot_bytes, snapshot_after_entries);

        let is_wanted = snapshots.is_damaged()
            || raft_node.log.size_between(snapshot_index, index).reaches(retention.snapshot_after);
        let is_due = is_wanted && !raft_node.needs_switch();
        if is_due && trigger.snapshot().await.is_err() {
            return;
        }

        let needed_after = oldest_catch_up(&raft_node, snapshot_index, retention).unwrap_or(snapshot_index);
        let excess = raft_node.log.excess(snapshot_index, retention.retained, needed_after, PURGE_STEP);
        if let Some(last) = excess
            && trigger.purge_log(last).await.is_err()
        {
            return;
        }

        // A catch-up can end or stall without any new entry.
        if is_due || excess.is_some() || needed_after < snapshot_index {
            sleep(TRIGGER_INTERVAL).await;
            continue;
        }
        tokio::select! {
            biased;
            changed = applied.changed() => if changed.is_err() { return },
            () = snapshots.damage_found() => {}
        }
    }
}

/// The lowest index after which a member that is catching up needs the log, among those within the bound.
fn oldest_catch_up(raft_node: &RaftNode, snapshot_index: u64, retention: Retention) -> Option<u64> {
    if raft_node.transfers.is_empty() {
        return None;
    }

    let (_, matched) = raft_node.matched();
    let mut positions = raft_node.transfers.positions(&matched, snapshot_index, Instant::now());
    positions.retain(|position| {
        !raft_node.log.size_between(*position, snapshot_index).exceeds(retention.catch_up_max)
    });
    positions.into_iter().min()
}
