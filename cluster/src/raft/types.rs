//! Aliases for openraft's types.

// The replica uses openraft only through these re-exports.
pub use openraft::async_runtime::WatchReceiver;
pub use openraft::errors::Fatal as RaftFatal;
pub use openraft::impls::ProgressResponder;
pub use openraft::raft::linearizable_read::LinearizerOption;
pub use openraft::{ChangeMembers, ReadPolicy};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use state::command::{Command, Outcome};

openraft::declare_raft_types!(
    /// Standard Raft terms: at most one leader per term.
    pub TypeConfig:
        D = Local<Command>,
        R = Local<Outcome>,
        NodeId = u64,
        Node = PeerNode,
        LeaderId = LeaderId,
        AsyncRuntime = openraft::impls::TokioRuntime,
);

/// A term, and the candidate voted for in it.
pub type LeaderId = openraft::vote::leader_id_std::LeaderId<u64, u64>;
/// A position in the log.
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
pub type Entry = openraft::alias::EntryOf<TypeConfig>;
/// Voters and learners.
pub type Membership = openraft::Membership<u64, PeerNode>;
/// A membership and its log ID.
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
/// A snapshot's last log ID and membership.
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;

/// Why a write or a membership change was not committed.
pub(crate) type WriteError =
    openraft::errors::RaftError<TypeConfig, openraft::errors::ClientWriteError<TypeConfig>>;

/// The result of a write.
pub(crate) type WriteResult = openraft::raft::ClientWriteResult<TypeConfig>;

/// A node's entry in the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerNode {
    /// The configured node name.
    pub name: String,
    /// `host:port` for peers.
    pub address: String,
}

/// Wraps a value that never leaves this process in this form. openraft requires the serde traits, but only
/// the versioned structs are ever serialized (see `raft::wire`).
///
/// openraft logs these values, so they print nothing of their content: commands and outcomes hold keys,
/// stored responses and whole configurations.
#[derive(Clone, PartialEq, Eq)]
pub struct Local<T>(pub T);

impl<T> std::fmt::Debug for Local<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Local(..)")
    }
}

impl<T> std::fmt::Display for Local<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(self, f)
    }
}

impl<T> Serialize for Local<T> {
    fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("this value stays inside the process: use the versioned structs"))
    }
}

impl<'de, T> Deserialize<'de> for Local<T> {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Err(serde::de::Error::custom("this value stays inside the process: use the versioned structs"))
    }
}

pub(crate) fn term(id: &LogId) -> u64 {
    id.leader_id.term
}
