//! The openraft integration: log, state machine, network and settings. No other module imports openraft.
//!
//! ```text
//! types      aliases for openraft's types
//! wire       openraft's types ↔ versioned structs
//! backend    durable storage: a small trait over redb
//! store      replaces a redb file after a failed write
//! disk_health  suspends Raft during a disk fault
//! log        log and vote: an in-memory image and a single writer
//! snapshot   the snapshot file
//! incoming   receives snapshots
//! transfers  the members that catch up through a snapshot
//! retention  when a snapshot is due, and how much log is kept (pure)
//! machine    applies entries
//! apply_times  how long that takes
//! network    outgoing RPCs
//! appends    pipelining of AppendEntries requests
//! commit_notifications  merges them into the next request of a busy log
//! serve      incoming RPCs
//! check      validation of incoming RPCs (pure)
//! acknowledged  validation of the members' responses (pure)
//! offline    access to a stopped node's data directory
//! ```

mod acknowledged;
mod appends;
pub mod apply_times;
pub mod backend;
pub(crate) mod check;
mod commit_notifications;
pub mod disk_health;
pub mod incoming;
pub mod log;
pub mod machine;
pub(crate) mod network;
pub mod offline;
pub(crate) mod retention;
pub(crate) mod serve;
pub mod snapshot;
pub(crate) mod store;
pub(crate) mod transfers;
pub mod types;
pub(crate) mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, Instant as _, SnapshotPolicy};

use state::times::{ELECTION_MAX, ELECTION_MIN, HEARTBEAT};

/// The `tracing` target of openraft's own events.
pub const LOG_TARGET: &str = "openraft";

/// The openraft settings (docs/internals/replication.md).
///
/// openraft neither takes snapshots nor purges the log by itself: `replica::compaction` does.
///
/// `election_timeout` replaces [`ELECTION_MAX`], and the other times scale with it. Failover takes at most
/// twice that and 0.5 s. With the default, leases outlast it. No bound depends on that.
pub(crate) fn config(election_timeout: Duration) -> Arc<Config> {
    let ms =
        |time: Duration| (time.as_millis() * election_timeout.as_millis() / ELECTION_MAX.as_millis()) as u64;
    let config = Config {
        cluster_name: "quorumgate".to_owned(),
        heartbeat_interval: ms(HEARTBEAT),
        election_timeout_min: ms(ELECTION_MIN),
        election_timeout_max: ms(ELECTION_MAX),
        enable_pre_vote: Some(true),
        // A restarted leader would campaign without a pre-vote, and its higher term could depose its
        // successor.
        enable_leader_restore: Some(false),
        install_snapshot_timeout: 30_000,
        max_payload_entries: 512,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        api_channel_size: Some(4096),
        notification_channel_size: Some(65_536),
        ..Config::default()
    };
    Arc::new(config.validate().expect("the times above are in the order that openraft wants"))
}

/// Members that responded to this leader within `within`. Empty on a follower.
pub(crate) fn heard(metrics: &types::Metrics, within: Duration) -> BTreeSet<u64> {
    let all = metrics.heartbeat.iter().flatten();
    let recent = all.filter(|(_, at)| at.is_some_and(|at| at.elapsed() <= within));
    recent.map(|(id, _)| *id).collect()
}

/// Whether this leader rejects proposals, because no majority has acknowledged a recent request.
pub(crate) fn is_leader_lease_expired(metrics: &types::Metrics, election_timeout: Duration) -> bool {
    // The only voter needs no acknowledgement, so its last one may be of any age.
    let has_peers = metrics.membership_config.voter_ids().count() > 1;
    has_peers && metrics.last_quorum_acked.is_some_and(|at| at.elapsed() >= election_timeout)
}

/// Time since each other member last responded to this leader, or `None` if it never did. Empty on a
/// follower.
pub(crate) fn silent(metrics: &types::Metrics) -> BTreeMap<u64, Option<Duration>> {
    metrics.heartbeat.iter().flatten().map(|(id, at)| (*id, at.map(|at| at.elapsed()))).collect()
}

/// Time since this leader sent the last append or heartbeat that member `id` has acknowledged.
pub(crate) fn silence_of(metrics: &types::Metrics, id: u64) -> Option<Duration> {
    metrics.heartbeat.as_ref()?.get(&id)?.map(|at| at.elapsed())
}
