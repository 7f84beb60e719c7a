//! Bounds the size of the log in bytes. openraft only counts entries, and an entry with reports can be a
//! thousand times as large as another.
//!
//! A snapshot is due when the log since the last one is a third of that snapshot's size. So snapshots add at
//! most three bytes to each byte written, and the log, which is held in memory and replayed at a restart,
//! stays small beside the state.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::context::raft_node::RaftNode;

/// A smaller log is not worth a snapshot, however small the state is.
const LOG_BYTES_MIN: u64 = 20_000_000;
/// The part of the threshold that stays in the log behind a snapshot, for followers that lag.
const RETAINED_DIVISOR: u64 = 4;
/// Gives the Raft core time to act before the sizes are checked again.
const TRIGGER_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the Raft core stops.
pub(crate) async fn run(raft_node: Arc<RaftNode>) {
    let mut applied = raft_node.shared.applied.clone();
    let trigger = raft_node.raft.trigger();
    loop {
        let index = *applied.borrow_and_update();
        let (snapshot_index, snapshot_bytes) = raft_node.shared.snapshots.index_and_size();
        let threshold = (snapshot_bytes / 3).max(LOG_BYTES_MIN);
        let is_due = raft_node.log.bytes_between(snapshot_index, index) >= threshold;
        let excess = raft_node.log.excess(snapshot_index, threshold / RETAINED_DIVISOR);

        if is_due && trigger.snapshot().await.is_err() {
            return;
        }
        if let Some(last) = excess
            && trigger.purge_log(last).await.is_err()
        {
            return;
        }

        if is_due || excess.is_some() {
            sleep(TRIGGER_INTERVAL).await;
        } else if applied.changed().await.is_err() {
            return;
        }
    }
}
