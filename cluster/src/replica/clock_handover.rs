//! A leader that has just started continues the cluster time of a voter that kept running
//! (docs/internals/cluster-time.md, C6).
//!
//! Its own clock stood still during the outage. Without the handover, the permits and rate shares of the
//! failed processes would stay booked for another 6 s, and tenants within their limits would be rejected.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use state::codec;
use state::ids::ClusterTime;
use tokio::time::timeout;
use world::HISTORY;

use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::peer::Lane;
use crate::peer::message::kind;
use crate::peer::message::raft::ClusterTimeV1;

/// The longest delay of the leader's first stamp, as with a voter that does not respond.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// A voter whose clock is this far ahead has seen the outage, so the others need not be awaited.
const OUTAGE_MIN: Duration = Duration::from_secs(1);

/// Must be called between the election and the first stamp.
pub(super) async fn adopt(context: &Context, raft_node: &RaftNode) {
    let index = raft_node.log.last_index().unwrap_or(0);

    let adopting = async {
        wait_until_applied(raft_node, index).await;

        let voters = raft_node.other_voters().into_iter();
        let mut readings: FuturesUnordered<_> =
            voters.map(|id| query(context, raft_node, id, index)).collect();
        while let Some(reading) = readings.next().await {
            let Some(ClusterTimeV1 { applied, time_ns }) = reading else { continue };
            let now = context.world.clock.mono();
            let advance = raft_node.shared.replicated.lock().clock.adopt(ClusterTime(time_ns), applied, now);
            if advance >= OUTAGE_MIN {
                tracing::debug!(target: HISTORY, "cluster clocks adopted");
                return;
            }
        }
    };
    // Without a reading, the clock only loses time, which is safe.
    let _ = timeout(WAIT_MAX, adopting).await;
}

/// `None` if the voter did not respond.
async fn query(context: &Context, raft_node: &RaftNode, voter: u64, index: u64) -> Option<ClusterTimeV1> {
    let target = raft_node.member(voter)?;
    let payload = Bytes::from(codec::encode(&index));
    let response = context.peers.call(&target, Lane::Raft, kind::CLUSTER_TIME, payload, WAIT_MAX).await;
    codec::decode(&response.ok()?).ok()
}

/// Reads this node's clock once it has applied `index`. The leader ignores a reading at another index.
pub(super) async fn serve(context: &Context, raft_node: &RaftNode, index: u64) -> ClusterTimeV1 {
    let _ = timeout(WAIT_MAX, wait_until_applied(raft_node, index)).await;

    let replicated = raft_node.shared.replicated.lock();
    let time = replicated.clock.read(context.world.clock.mono());
    ClusterTimeV1 { applied: replicated.applied_index(), time_ns: time.0 }
}

/// Also returns if the node stops.
async fn wait_until_applied(raft_node: &RaftNode, index: u64) {
    let _ = raft_node.shared.applied.clone().wait_for(|applied| *applied >= index).await;
}
