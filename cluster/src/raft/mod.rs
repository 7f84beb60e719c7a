//! The only folder that names openraft: log, state machine, network, and how they are set.
//!
//! ```text
//! types      our names for openraft's types
//! wire       openraft's types ↔ versioned structs
//! backend    what keeps records: a small trait, redb behind it
//! log        log and vote: image in memory, one ordered queue to one writer
//! snapshot   one file, in records
//! incoming   a snapshot that is being received
//! machine    applies entries
//! network    calls to other nodes
//! appends    the order of append requests
//! serve      calls from other nodes
//! check      whether a call is valid (pure)
//! offline    the disk of a stopped node
//! ```

mod appends;
pub mod backend;
pub(crate) mod check;
pub mod incoming;
pub mod log;
pub mod machine;
pub(crate) mod network;
pub mod offline;
pub(crate) mod serve;
pub mod snapshot;
pub mod types;
pub(crate) mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, Instant as _, SnapshotPolicy};

use crate::leader::times::{ELECTION_MAX, ELECTION_MIN, HEARTBEAT};

/// The target of the library's own log lines.
pub const LOG_TARGET: &str = "openraft";

/// How the consensus core is set (cluster/decisions.md, "Times").
///
/// - `snapshot_after`: entries after which a snapshot is made. A quarter as many stay in the log behind it; who is
///   further behind than twice as many gets the snapshot though the log may still hold what it lacks.
///
/// Failover takes at most `2 · election_max + 0.5 s`; lease times depend on it.
pub(crate) fn config(snapshot_after: u64) -> Arc<Config> {
    let ms = |time: Duration| time.as_millis() as u64;
    let config = Config {
        cluster_name: "quorumgate".to_owned(),
        heartbeat_interval: ms(HEARTBEAT),
        election_timeout_min: ms(ELECTION_MIN),
        election_timeout_max: ms(ELECTION_MAX),
        enable_pre_vote: Some(true),
        // A leader sends entries before its own disk has them. If it went on leading its term after a power cut, it could
        // give the place of an entry that it lost, and others have, to another one (simulator, seed 1).
        enable_leader_restore: Some(false),
        install_snapshot_timeout: 30_000,
        max_payload_entries: 512,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_after),
        max_in_snapshot_log_to_keep: snapshot_after / 4,
        replication_lag_threshold: 2 * snapshot_after,
        api_channel_size: Some(4096),
        notification_channel_size: Some(65_536),
        ..Config::default()
    };
    Arc::new(config.validate().expect("the times above are in the order that openraft wants"))
}

/// Members that answered this leader within `within`; nobody if it does not lead.
pub(crate) fn heard(metrics: &types::Metrics, within: Duration) -> BTreeSet<u64> {
    let all = metrics.heartbeat.iter().flatten();
    let recent = all.filter(|(_, at)| at.is_some_and(|at| at.elapsed() <= within));
    recent.map(|(id, _)| *id).collect()
}

/// For how long each other member has not answered this leader; none: never. Empty if it does not lead.
pub(crate) fn silent(metrics: &types::Metrics) -> BTreeMap<u64, Option<Duration>> {
    metrics.heartbeat.iter().flatten().map(|(id, at)| (*id, at.map(|at| at.elapsed()))).collect()
}
