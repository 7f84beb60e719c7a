//! Raft RPCs, and the records of a snapshot file.

use serde::{Deserialize, Serialize};
use state::blob::Blob;

use super::log::{EntryV1, LogIdV1, VoteV1};

/// AppendEntries: new entries, or a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendV1 {
    /// The leader's vote.
    pub vote: VoteV1,
    /// The entry that precedes `entries`.
    pub prev: Option<LogIdV1>,
    /// The leader's last committed entry.
    pub commit: Option<LogIdV1>,
    /// In order, without a gap.
    pub entries: Vec<EntryV1>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendReplyV1 {
    /// All entries are durable.
    Success,
    /// The entries up to this one are durable.
    Partial(Option<LogIdV1>),
    /// `prev` is not in the follower's log.
    Conflict,
    /// The follower has seen this higher vote.
    HigherVote(VoteV1),
}

/// RequestVote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRequestV1 {
    /// The vote that the candidate requests.
    pub vote: VoteV1,
    /// Its last entry.
    pub last: Option<LogIdV1>,
    /// The election is part of a leadership transfer.
    pub transfer: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteReplyV1 {
    /// The responder's vote.
    pub vote: VoteV1,
    pub granted: bool,
    /// The responder's last entry.
    pub last: Option<LogIdV1>,
}

/// A chunk of a snapshot file. Chunks arrive in order; offset 0 restarts the transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotChunkV1 {
    /// The leader's vote.
    pub vote: VoteV1,
    /// The last entry that the snapshot includes.
    pub last: Option<LogIdV1>,
    /// Length of the whole file.
    pub total: u64,
    /// Position of `bytes` in the file.
    pub offset: u64,
    pub bytes: Blob,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SnapshotReplyV1 {
    /// The offset of the next chunk.
    Continue(u64),
    /// The snapshot was installed, or the receiver has seen this higher vote.
    Done(VoteV1),
}

/// A leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferV1 {
    /// The current leader's vote.
    pub from: VoteV1,
    /// The next leader.
    pub to: u64,
    /// The entry that the next leader must have.
    pub last: Option<LogIdV1>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TransferReplyV1 {
    Taken,
    /// The receiver has a different vote.
    VoteChanged {
        expected: VoteV1,
        actual: VoteV1,
    },
    /// The receiver has not flushed the required entry yet.
    LogNotFlushed {
        expected: Option<LogIdV1>,
        actual: Option<LogIdV1>,
    },
}

/// A follower's long poll on its leader, for failure detection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchV1 {
    /// The leader's term.
    pub term: u64,
    /// The leader responds after this time, or when it steps down.
    pub hold_ms: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WatchResponseV1 {
    /// Whether the responder is still the leader in that term.
    pub leads: bool,
}

/// A long poll that the leader's appends and heartbeats extend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchV2 {
    /// The leader's term.
    pub term: u64,
    /// The leader responds after this time without an append or a heartbeat, or when it steps down.
    pub gap_ms: u16,
    /// It responds after this time in any case.
    pub hold_max_ms: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WatchResponseV2 {
    /// Whether the responder is still the leader in that term.
    pub leads: bool,
    /// When the response was due, counted from the arrival of the poll.
    pub held_ms: u16,
}

/// Queries another voter whether it has also lost contact with this leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderV1 {
    /// Its Raft ID.
    pub node: u64,
    pub term: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LostResponseV1 {
    /// Whether the responder has lost contact with the leader.
    pub lost: bool,
    /// The responder's last entry. A candidate reports the next term instead, so that its log compares as the
    /// longest.
    pub last: Option<LogIdV1>,
}

/// A reading of a voter's cluster clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterTimeV1 {
    /// The last index that the voter had applied.
    pub applied: u64,
    pub time_ns: u64,
}

/// From a member to a node that does not know it yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntroductionV1 {
    /// See [`crate::peer::proof`].
    pub proof: u128,
}

/// The header of a snapshot file. `state` is the header of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotFileV1<S> {
    /// The last entry that the snapshot includes.
    pub last: Option<LogIdV1>,
    /// The log ID of the last membership.
    pub membership_at: Option<LogIdV1>,
    /// The last membership.
    pub membership: super::log::MembershipV1,
    pub state: S,
}

/// A record after the header of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotPartV1<P> {
    /// Consecutive, starting at 1.
    pub number: u64,
    pub part: P,
}
