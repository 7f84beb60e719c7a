//! What a node reports about itself: health, shared resources and traffic.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::UpstreamStatus;
use crate::cluster::{Health, RaftRole};

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeOverview {
    /// The name of the node.
    pub name: String,
    /// Null if the node is not a member.
    pub voter: Option<bool>,
    /// Whether it has `cluster.role: non-voter`.
    pub non_voter: bool,
    #[serde(flatten)]
    pub state: NodeState,
    /// Oldest first.
    pub points: Vec<TrafficPoint>,
    /// The endpoints of each upstream, as this node sees them.
    pub upstreams: Vec<UpstreamStatus>,
}

impl NodeOverview {
    pub fn is_unreachable(&self) -> bool {
        self.state.status == NodeStatus::Unreachable
    }
}

/// What a node reports about itself. For an unreachable node, only `status` and `problems` are set.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeState {
    pub status: NodeStatus,
    /// One `component: detail` for each component that is not ready, or the reason why the node is
    /// unreachable.
    pub problems: Vec<String>,
    /// The components that are not ready.
    pub failing_components: Vec<FailingComponent>,
    /// The version of quorumgate that the node runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The node's role in Raft.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<RaftRole>,
    /// The node's current Raft term.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// Whether a majority of the voters has recently confirmed a leader to the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quorum: Option<bool>,
    /// Index of the last log entry that the node has applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied_index: Option<u64>,
    /// The revision that the node serves.
    pub revision: Option<u64>,
    /// Why the active revision differs from the files that `apply --report-drift` watches, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config_drift: Option<crate::config::ConfigDrift>,
    /// Open client connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections: Option<u64>,
    /// Usage of the resources that all tenants share, by resource name.
    pub capacity: BTreeMap<String, ResourceUsage>,
    /// The providers' tools that were called in the last hour without a price.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unpriced_tools: Vec<UnpricedTool>,
    /// Up to 20 models that have not recovered from a cooldown, the longest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cooldowns: Vec<ModelCooldown>,
    /// Peers that belong to a different cluster.
    pub foreign_peers: Vec<String>,
    /// Seconds until the node's cluster certificate expires.
    pub certificate_s: Option<u64>,
    /// The certificates that the node presents to clients and operators.
    pub listener_certificates: Vec<ListenerCertificate>,
    pub machine: MachineStatus,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct UnpricedTool {
    /// Null if the node has reached its limit of metric series.
    pub model: Option<String>,
    /// The key that the model lacks in `per_tool_call`.
    pub tool: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ModelCooldown {
    /// The name in `models`.
    pub model: String,
    /// The upstream at which the model fails.
    pub upstream: String,
    /// For how many seconds its cooldowns have followed each other without a success.
    pub duration_s: u64,
}

/// A node's clock, disk and memory. A value is null while it is unknown.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MachineStatus {
    /// Seconds by which the clock is ahead of a majority of the voters. Negative if it is behind.
    pub clock_skew_s: Option<i64>,
    /// Seconds by which the quota calendar is ahead of a majority of the voters.
    pub calendar_ahead_s: Option<u64>,
    /// The mean duration of the Raft log writes in the last minute, if there were at least three.
    pub log_write_mean_ms: Option<u64>,
    /// How long the Raft log write in progress has taken, or 0.
    pub log_write_pending_ms: u64,
    /// Free space for the data directory.
    pub disk_free_bytes: Option<u64>,
    /// Seconds since this process last found its snapshot file damaged, if it has.
    pub snapshot_damaged_ago_s: Option<u64>,
    /// The node's memory limit, and what it needs.
    pub memory: Option<NodeMemory>,
}

/// A node's memory limit, and what it needs.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeMemory {
    /// The limit of the node's container, or else the machine's memory.
    pub limit_bytes: u64,
    /// The memory that the node uses besides the replicated state.
    pub other_bytes: u64,
    /// The estimated size of the replicated state.
    pub state_bytes: u64,
    /// Its size once all kept periods have filled for today's tenants and keys.
    pub projected_state_bytes: u64,
}

impl NodeMemory {
    /// The memory that the node needs with a state of this size. It holds two states while it receives a
    /// snapshot.
    pub fn needed_for(self, state_bytes: u64) -> u64 {
        self.other_bytes.saturating_add(state_bytes.saturating_mul(2))
    }
}

/// Rounds up, as in `131 MiB`. Memory limits are usually written in this unit.
pub fn show_mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListenerCertificate {
    /// `https`, `admin` or `quota-service`.
    pub listener: String,
    /// The certificate's file on the node.
    pub file: String,
    /// Seconds until it expires, or 0 if it has expired.
    pub expires_in_s: u64,
}

/// A node's health, or `silent` if it did not respond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeStatus {
    #[default]
    Ready,
    Degraded,
    Unready,
    #[serde(rename = "silent")]
    Unreachable,
}

impl From<Health> for NodeStatus {
    fn from(health: Health) -> Self {
        match health {
            Health::Ready => Self::Ready,
            Health::Degraded => Self::Degraded,
            Health::Unready => Self::Unready,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailingComponent {
    /// The name of the component, such as `providers`.
    pub name: String,
    /// A stable name for the problem, such as `no-leader`.
    pub kind: String,
    /// What is wrong and what to do.
    pub detail: String,
    /// True if the cause is a shutdown or a removal from the cluster that an operator requested.
    pub planned: bool,
}

/// How full a shared resource is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResourceUsage {
    /// The amount in use. The unit depends on the resource, such as entries or bytes.
    pub used: u64,
    /// The capacity, in the same unit as `used`.
    pub limit: u64,
    /// The largest share. Null if the resource has no shares or is empty.
    pub top: Option<OwnerUsage>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OwnerUsage {
    /// A tenant, client or route.
    pub owner: String,
    /// What the owner holds, in the resource's unit.
    pub used: u64,
    /// What the owner can hold while the other owners keep their shares.
    pub limit: u64,
}

impl From<world::capacity::Usage> for ResourceUsage {
    fn from(usage: world::capacity::Usage) -> Self {
        let top = usage.top.map(|top| OwnerUsage { owner: top.owner, used: top.used, limit: top.limit });
        Self { used: usage.used, limit: usage.limit, top }
    }
}

/// A node's traffic in one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TrafficPoint {
    /// End of the interval, in Unix milliseconds.
    pub at_ms: u64,
    /// 2xx and 3xx responses.
    pub served: u64,
    /// 429 responses.
    pub refused: u64,
    /// Other 4xx responses, the 5xx responses of rules in `require`, and the maintenance pages of routes.
    pub rejected: u64,
    /// Other 5xx responses.
    pub failed: u64,
    /// Median of the time to the response head. For each percentile, a 2-minute point has the worst of its
    /// 10-second points.
    pub p50_us: u64,
    /// The 90th percentile of the time to the response head, in microseconds.
    pub p90_us: u64,
    /// The 99th percentile of the time to the response head, in microseconds.
    pub p99_us: u64,
}
