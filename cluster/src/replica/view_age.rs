//! Keeps the age of this node's view on its disk, so that a node that fails open can serve after a restart,
//! and no restart extends the time for which it does (docs/internals/quorum-loss.md).
//!
//! A record that is a few seconds old only shortens that time.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use world::{Clock, UnixMs};

use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::record_file::RecordFile;

/// How often the record is written during an outage.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often it is written otherwise.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ViewAgeV1 {
    /// The cluster ID and the Raft ID under which the view was confirmed.
    member: (u128, u64),
    age: Duration,
    at: ClockReading,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ClockReading {
    wall: UnixMs,
    boot_id: Option<String>,
    boot_ns: u64,
}

impl ClockReading {
    fn now(clock: &dyn Clock) -> Self {
        Self { wall: clock.wall(), boot_id: clock.boot_id(), boot_ns: clock.boot().0 }
    }

    /// The longer of the times that the two clocks show. `None` if the machine has rebooted and its wall
    /// clock was set back.
    fn since(&self, earlier: &Self) -> Option<Duration> {
        let by_wall = self.wall.0.checked_sub(earlier.wall.0).map(Duration::from_millis);
        if self.boot_id.is_none() || self.boot_id != earlier.boot_id {
            return by_wall;
        }
        by_wall.max(self.boot_ns.checked_sub(earlier.boot_ns).map(Duration::from_nanos))
    }
}

fn member(raft_node: &RaftNode) -> (u128, u64) {
    (raft_node.cluster_id, raft_node.raft_id.0)
}

/// The age of the view on this node's disk. `None` if it is unknown.
pub(super) async fn load(context: &Context, raft_node: &RaftNode) -> Option<Duration> {
    const CONSEQUENCE: &str = "this node accepts no credentials until it has a quorum";
    let world = &context.world;
    let loaded = RecordFile::VIEW_AGE.load::<ViewAgeV1>(world).await;
    let loaded =
        loaded.inspect_err(|error| tracing::warn!(%error, "cannot read the age of the view: {CONSEQUENCE}"));
    let record = loaded.ok()?.filter(|record| record.member == member(raft_node))?;

    let Some(downtime) = ClockReading::now(&*world.clock).since(&record.at) else {
        tracing::warn!(
            "the clock is earlier than before the restart: {CONSEQUENCE}. Correct the clock, and restart \
             the node"
        );
        return None;
    };
    Some(record.age + downtime)
}

/// Runs forever.
pub(super) async fn save_periodically(context: &Context, raft_node: &RaftNode) {
    let mut due_at = Instant::now();
    let mut has_failed = false;
    loop {
        context.world.clock.tick(CHECK_INTERVAL).await;
        // A non-voter starts with an empty log.
        if !context.serving.contact.policy().fails_open || raft_node.raft_id.is_non_voter() {
            continue;
        }
        if Instant::now() < due_at && context.quorum().is_held() {
            continue;
        }

        let at = ClockReading::now(&*context.world.clock);
        let lease_end = context.serving.lease.end();
        let Some(age) = context.serving.contact.age(lease_end, context.world.clock.boot()) else { continue };
        let result = save(context, raft_node, &ViewAgeV1 { member: member(raft_node), age, at }).await;
        if let Err(error) = &result
            && !has_failed
        {
            tracing::warn!(
                %error,
                "cannot write to the data directory; after a restart without a quorum, this node may not \
                 serve"
            );
        }
        has_failed = result.is_err();
        due_at = Instant::now() + SAVE_INTERVAL;
    }
}

async fn save(context: &Context, raft_node: &RaftNode, record: &ViewAgeV1) -> io::Result<()> {
    // The state on the disk must be as new as the record says.
    let applied = context.view.borrow().applied_index;
    raft_node.log.flush_committed(applied).await?;
    RecordFile::VIEW_AGE.store(&context.world, record).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(wall_s: u64, boot_id: &str, boot_s: u64) -> ClockReading {
        ClockReading {
            wall: UnixMs(wall_s * 1000),
            boot_id: Some(boot_id.into()),
            boot_ns: boot_s * 1_000_000_000,
        }
    }

    #[test]
    fn a_clock_that_is_set_back_does_not_hide_the_downtime() {
        let downtime = |now: ClockReading| now.since(&reading(5000, "a", 100)).map(|it| it.as_secs());

        assert_eq!(downtime(reading(1000, "a", 160)), Some(60));
        assert_eq!(downtime(reading(5001, "a", 160)), Some(60));
        assert_eq!(downtime(reading(9000, "a", 101)), Some(4000), "a virtual machine from a snapshot");
        assert_eq!(downtime(reading(5060, "b", 900)), Some(60));
        assert_eq!(downtime(reading(4999, "b", 900)), None);
    }
}
