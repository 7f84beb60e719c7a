//! Cluster status, health, bootstrap and membership changes.

use std::collections::BTreeMap;
use std::fmt;

use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operators::Role;
use super::{EmptyBody, NoQuery, Operation, schema};

pub const STATUS: Operation<NoQuery, EmptyBody, Status> = Operation::get(
    "getStatus",
    "/v1/status",
    "Get this node's role, leader, members, revision, traffic, quotas and health.",
    Role::Viewer,
)
.open_to_controller()
.without_offload();

pub const INIT: Operation<InitQuery, EmptyBody, ClusterCreated> = Operation::post(
    "createCluster",
    "/v1/cluster/init",
    "Create a cluster, unless a peer already belongs to one.",
    Role::Owner,
);

pub const LEAVE: Operation<NoQuery, LeaveRequest, OperationStarted> =
    Operation::post("removeMember", "/v1/cluster/leave", "Start removing a member.", Role::Owner)
        .status(StatusCode::ACCEPTED);

pub const REPLACE: Operation<NoQuery, ReplaceRequest, OperationStarted> = Operation::post(
    "replaceMember",
    "/v1/cluster/replace",
    "Start replacing a member with another node.",
    Role::Owner,
)
.status(StatusCode::ACCEPTED);

/// One node's view of itself and of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// The node that responded.
    pub node: NodeIdentity,
    /// Whether a majority of the voters has recently confirmed a leader to this node.
    pub quorum: bool,
    /// Time since a leader last confirmed this view. Null if none has since the process started.
    pub view_age_ms: Option<u64>,
    /// What this node does without a quorum. Null before the first configuration.
    pub quorum_loss: Option<QuorumLossStatus>,
    pub role: RaftRole,
    /// The current Raft term.
    pub term: u64,
    /// Null without a quorum.
    pub leader: Option<LeaderIdentity>,
    /// The last known leader, with or without a quorum.
    pub last_leader: Option<LeaderIdentity>,
    /// Index of the last log entry that this node has applied.
    pub applied_index: u64,
    /// The active revision of the gateway configuration; 0 before the first.
    pub revision: u64,
    /// The revision that this node serves.
    pub serving_revision: Option<u64>,
    /// The parts of the configuration that this node cannot use, one per line.
    pub problem: Option<String>,
    /// The members of the cluster.
    pub members: Vec<MemberStatus>,
    pub membership: MembershipStatus,
    pub requests: RequestTotals,
    /// Age of the oldest lease request that no leader has responded to.
    pub ledger_silent_ms: Option<u64>,
    pub leases: LeaseTotals,
    #[serde(rename = "kept")]
    pub stored: StoredCounts,
    /// This node's decisions on each quota since its process started.
    pub quotas: Vec<QuotaDecisions>,
    pub health: Readiness,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuorumLossStatus {
    /// `quorum_loss.serve_for`. Without that setting, the longest `serve_stale_for` of a route.
    pub serve_for_ms: u64,
    /// How much of that time is left. Null while the node has a quorum.
    pub left_ms: Option<u64>,
    /// The number of routes that fail open for a different time.
    pub routes_with_own_time: u64,
    /// The number of routes.
    pub routes: u64,
    /// The number of routes that reject all traffic without a quorum, because of their credentials or a quota.
    pub closed_routes: u64,
    /// The names of the first few of them.
    pub closed_examples: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeIdentity {
    /// The name of the node.
    pub name: String,
    /// Null until the node is a member of a cluster.
    pub raft_id: Option<u64>,
    /// 32 hexadecimal digits. Null until the node is a member of a cluster.
    pub cluster_id: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaderIdentity {
    /// The leader's Raft ID.
    pub raft_id: u64,
    /// The leader's name. Null if it is not among the members that this node knows.
    pub name: Option<String>,
}

/// A node's Raft role. A voter without a quorum is a `candidate`; a non-voter is a `learner`; a node outside
/// any cluster has `none`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RaftRole {
    Leader,
    Follower,
    Candidate,
    Learner,
    #[default]
    None,
}

impl fmt::Display for RaftRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A cluster member. The nullable fields come from the leader, and are null if it did not report them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberStatus {
    /// The ID that identifies the member in Raft.
    pub raft_id: u64,
    /// The name of the node.
    pub name: String,
    /// Its peer address.
    pub address: String,
    /// False for a learner and for a non-voter.
    pub voter: bool,
    /// Whether it has `cluster.role: non-voter`. Unlike a learner, it cannot be promoted.
    pub non_voter: bool,
    /// The revision that it serves.
    pub serving_revision: Option<u64>,
    /// The parts of the configuration that it cannot use, one per line.
    pub problem: Option<String>,
    /// Index of the last log entry that it has replicated.
    pub matched: Option<u64>,
    /// Log entries that it is behind the leader.
    pub lag: Option<u64>,
    /// Time since the leader last heard from it.
    pub silent_ms: Option<u64>,
    /// Whether it responded to a direct query. Only `quorumgate cluster status` sets this.
    #[serde(rename = "answers", default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub is_reachable: Option<bool>,
}

/// The current and recent membership operations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MembershipStatus {
    /// The membership operation in progress, if there is one.
    pub operation: Option<RunningOperation>,
    /// Newest first.
    #[serde(rename = "ended")]
    pub finished: Vec<FinishedOperation>,
    /// The last response to this node's join request, while it is joining. Starts with `refused: ` if it was
    /// rejected.
    #[schemars(with = "Option<String>")]
    pub joining: Option<JoinState>,
}

/// A membership operation in progress. Only the leader knows its step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunningOperation {
    /// The ID of the membership operation.
    pub id: u64,
    /// `join`, `leave` or `replace`.
    pub kind: String,
    /// The node that joins, leaves or is replaced.
    pub node: String,
    /// The node that replaces it.
    #[serde(rename = "by")]
    pub replacement: Option<String>,
    /// A description of the current step.
    pub step: Option<String>,
    /// Time spent in the current step.
    pub since_ms: Option<u64>,
    /// The log index that a node which is catching up has reached.
    #[serde(rename = "has")]
    pub replicated_index: Option<u64>,
    /// The log index that it must reach.
    #[serde(rename = "of")]
    pub target_index: Option<u64>,
}

impl RunningOperation {
    pub fn is_join_of(&self, node: &str) -> bool {
        self.kind == "join" && self.node == node
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FinishedOperation {
    /// The ID of the membership operation.
    pub id: u64,
    /// `join`, `leave` or `replace`.
    pub kind: String,
    /// The node that joined, left or was replaced.
    pub node: String,
    /// The node that replaced it.
    #[serde(rename = "by")]
    pub replacement: Option<String>,
    /// `done`, or `failed: ` and the reason.
    #[schemars(with = "String")]
    pub result: OperationResult,
}

/// Encoded as `done` or `failed: REASON`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum OperationResult {
    #[default]
    Done,
    Failed(String),
}

impl fmt::Display for OperationResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Failed(reason) => write!(f, "failed: {reason}"),
        }
    }
}

impl From<String> for OperationResult {
    fn from(encoded: String) -> Self {
        match encoded.as_str() {
            "done" => Self::Done,
            other => Self::Failed(other.trim_prefix("failed: ").to_owned()),
        }
    }
}

impl From<OperationResult> for String {
    fn from(result: OperationResult) -> Self {
        result.to_string()
    }
}

/// The state of a join request. Encoded as `refused: REASON`, or as a description of the progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum JoinState {
    Pending(String),
    Refused(String),
}

impl fmt::Display for JoinState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pending(progress) => f.write_str(progress),
            Self::Refused(reason) => write!(f, "refused: {reason}"),
        }
    }
}

impl From<String> for JoinState {
    fn from(encoded: String) -> Self {
        match encoded.strip_prefix("refused: ") {
            Some(reason) => Self::Refused(reason.to_owned()),
            None => Self::Pending(encoded),
        }
    }
}

impl From<JoinState> for String {
    fn from(state: JoinState) -> Self {
        state.to_string()
    }
}

/// A node's traffic since its process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RequestTotals {
    /// Requests whose head was received completely.
    pub received: u64,
    /// Responses with a 2xx status.
    pub answered_2xx: u64,
    /// Responses with a 3xx status.
    pub answered_3xx: u64,
    /// Responses with a 4xx status.
    pub answered_4xx: u64,
    /// Responses with a 5xx status.
    pub answered_5xx: u64,
    /// Requests that passed their quotas.
    pub admitted: u64,
    /// Requests that were rate-limited with 429.
    pub refused_over_quota: u64,
    /// Requests rejected with 503 because no leader could decide on a quota.
    pub undecided: u64,
    /// 502 and 504 responses generated by the gateway.
    pub upstream_failed: u64,
    /// Open client connections.
    pub connections: u64,
}

/// A node's quota leases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseTotals {
    /// Quota keys that have a lease cell.
    pub cells: u64,
    /// Tokens in unexpired leases.
    pub tokens: u64,
    /// Requests that are waiting for tokens.
    pub waiting: u64,
    /// Batches of lease requests sent to the leader.
    #[serde(rename = "asked")]
    pub batches_sent: u64,
    /// Unsolicited messages from the leader, such as token recalls.
    pub pushed: u64,
}

/// The size of the ledger and of the Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredCounts {
    /// The number of token buckets in the ledger.
    pub buckets: u64,
    /// The number of sessions in the ledger. A session is one run of a gateway process.
    pub sessions: u64,
    /// The number of entries in this node's Raft log.
    pub log_entries: u64,
}

/// A node's decisions on one quota since its process started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaDecisions {
    /// The name of the quota.
    pub name: String,
    /// Requests that the quota admitted.
    pub admitted: u64,
    /// Requests that were rate-limited.
    pub refused: u64,
    /// Requests rejected because no leader could decide.
    pub undecided: u64,
    /// Requests admitted from the node's local share while no leader responded.
    pub local_share: u64,
    /// Requests rejected because the ledger had no room for their key.
    #[serde(rename = "turned_away")]
    pub ledger_full: u64,
    /// Requests that the quota would have rejected, had it not been in shadow mode.
    pub shadow_rejected: u64,
}

/// `ready`: working. `degraded`: serving, with a failure. `unready`: cannot serve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    #[default]
    Ready,
    Degraded,
    Unready,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ComponentHealth {
    pub status: Health,
    /// A stable name for the problem, such as `no-leader`. Absent if the component is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// What is wrong and what to do. For `providers`, also the age of each key set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// True if the component is unready because the node is shutting down or leaving the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub planned: bool,
}

/// A node's health, by component.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Readiness {
    /// The worst status of any component.
    pub status: Health,
    /// Omitted on the health listener.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub components: BTreeMap<String, ComponentHealth>,
}

impl Readiness {
    /// The component that is present while a disk fault has suspended Raft.
    pub const DISK: &str = "disk";
    /// The component that reports whether the node holds a view lease.
    pub const VIEW: &str = "view";
    /// The component that is present while the node cannot read a secret of the active configuration.
    pub const SECRETS: &str = "secrets";
    /// The `kind` of a component before the cluster's first configuration.
    pub const NO_CONFIGURATION: &str = "no-configuration";
    /// The `kind` of a node that has the data of an old version, and waits for the protocol switch.
    pub const OLD_PROTOCOL: &str = "old-protocol";
    /// The `kind` of a component while the client listeners wait for the other components.
    pub const LISTENERS_CLOSED: &str = "listeners-closed";

    pub fn serves(&self) -> bool {
        self.status != Health::Unready
    }

    /// Whether the node can also serve routes that require a token, which need a view lease.
    pub fn serves_tokens(&self) -> bool {
        self.serves() && self.components.get(Self::VIEW).is_some_and(|view| view.status == Health::Ready)
    }

    /// The overall status alone, for unauthenticated callers.
    pub fn without_components(self) -> Self {
        Self { status: self.status, components: BTreeMap::new() }
    }
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct InitQuery {
    /// Proceed even if a peer does not report its state, or another cluster's data is beside the data
    /// directory.
    pub force: bool,
    /// Respond with 503 while a peer is not running.
    pub require_peers: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClusterCreated {
    /// The first member.
    pub node: String,
    /// Peers that were not running, or that `force` skipped.
    #[serde(default)]
    pub unverified_peers: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LeaveRequest {
    /// The member to remove. Default: the node that receives the request.
    #[schemars(with = "Option<schema::Name>")]
    #[serde(default)]
    pub node: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceRequest {
    /// The member to remove.
    #[schemars(with = "schema::Name")]
    pub old: String,
    /// The node that takes its place.
    #[schemars(with = "schema::Name")]
    pub new: String,
}

/// A membership operation has started. `membership` in `GET /v1/status` reports its progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OperationStarted {
    /// The ID of the new operation.
    pub id: Option<u64>,
    /// The membership operation in progress, if there is one.
    pub operation: Option<RunningOperation>,
    /// Newest first.
    #[serde(rename = "ended")]
    pub finished: Vec<FinishedOperation>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_encoded_states_round_trip() {
        let results =
            [("done", OperationResult::Done), ("failed: slow", OperationResult::Failed("slow".into()))];
        for (encoded, result) in results {
            assert_eq!(OperationResult::from(encoded.to_owned()), result);
            assert_eq!(result.to_string(), encoded);
        }
        let refused = JoinState::Refused("removed".into());
        for (encoded, state) in
            [("refused: removed", refused), ("a member", JoinState::Pending("a member".into()))]
        {
            assert_eq!(JoinState::from(encoded.to_owned()), state);
            assert_eq!(state.to_string(), encoded);
        }
    }
}
