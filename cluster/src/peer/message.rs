//! Peer messages and stored records: versioned structs, and their conversion to and from in-memory types.
//!
//! ```text
//! log      commands and entries        on disk, and inside Raft messages
//! raft     append, vote, snapshot      between Raft cores (converted in `raft::wire`)
//! quota    lease, register, push       between a gateway and the leader
//! accounts reports, grants, clocks     between a node and the leader
//! control  apply, join, probe          between replicas
//! members  reports, leave, removal     between replicas
//! relay    a connection                through a third node
//! ```
//!
//! A struct here is never edited after a release; a change is a new struct with the next number, used from a
//! new protocol on. `released.rs` checks that.
//!
//! This version never sends [`kind::ASK`], [`kind::ASK_V2`], [`kind::ASK_V3`] or [`kind::PROBE`]. It serves
//! them because 0.6.0 chooses the kind by the protocol of its applied state, which is older than the
//! cluster's while that node catches up.

pub mod accounts;
pub(crate) mod bootstrap;
pub mod control;
pub(crate) mod draws;
pub mod log;
pub mod members;
pub(crate) mod over_limit;
pub mod quota;
pub mod raft;
pub(crate) mod rate_shares;
pub mod relay;

#[cfg(test)]
mod golden;
#[cfg(test)]
mod released;

/// Message kinds, each with its request and response type. Numbers are never reused.
pub mod kind {
    /// [`super::raft::AppendV1`] → [`super::raft::AppendReplyV1`].
    pub const APPEND: u16 = 1;
    /// [`super::raft::VoteRequestV1`] → [`super::raft::VoteReplyV1`].
    pub const VOTE: u16 = 2;
    /// Like [`VOTE`], but changes no state.
    pub const PRE_VOTE: u16 = 3;
    /// [`super::raft::SnapshotChunkV1`] → `super::raft::SnapshotReplyV1`.
    pub const SNAPSHOT: u16 = 4;
    /// [`super::raft::TransferV1`] → `super::raft::TransferReplyV1`.
    pub const TRANSFER: u16 = 5;
    /// [`super::raft::IntroductionV1`] → nothing.
    pub const INTRODUCTION: u16 = 6;
    /// [`super::raft::WatchV1`] → `super::raft::WatchResponseV1`.
    pub const WATCH: u16 = 7;
    /// [`super::raft::LeaderV1`] → `super::raft::LostResponseV1`.
    pub const LOST: u16 = 8;
    /// A log index → [`super::raft::ClusterTimeV1`], once the receiver has applied that index.
    pub const CLUSTER_TIME: u16 = 9;
    /// [`super::raft::WatchV2`] → `super::raft::WatchResponseV2`.
    pub const WATCH_V2: u16 = 10;
    /// [`super::quota::LeaseRequestV1`] → `super::quota::LeaseResponseV1`.
    pub const ASK: u16 = 16;
    /// [`super::quota::RegisterV1`] → `super::quota::RegisterResponseV1`.
    pub const REGISTER: u16 = 17;
    /// [`super::quota::PushV1`] → nothing.
    pub const PUSH: u16 = 18;
    /// [`state::accounts::AccountCommand`] → `super::accounts::AccountResponseV1`.
    pub const ACCOUNTS: u16 = 19;
    /// Nothing → `super::accounts::AccountResponseV1`. Sets the calendar back to the voters' clocks.
    pub const SET_BACK: u16 = 20;
    /// `super::rate_shares::LeaseRequestV2` → `super::rate_shares::LeaseResponseV2`.
    pub const ASK_V2: u16 = 21;
    /// `super::rate_shares::LeaseRequestV2` → `super::draws::LeaseResponseV3`.
    pub const ASK_V3: u16 = 22;
    /// [`state::draws::DrawReport`] and [`state::draws::ReportPace`] → `super::draws::DrawResponseV1`.
    pub const DRAWS: u16 = 23;
    /// `super::over_limit::LeaseRequestV3` → `super::over_limit::LeaseResponseV4`.
    pub const ASK_V4: u16 = 24;
    /// Like [`DRAWS`], followed by [`state::approvals::ApprovalReport`].
    pub const DRAWS_V2: u16 = 25;
    /// [`state::approvals::ApprovalRequest`] → `super::draws::ApprovalResponseV1`.
    pub const APPROVE: u16 = 26;
    /// A session and a [`state::approvals::ApprovalId`] → nothing.
    pub const CANCEL_APPROVAL: u16 = 27;
    /// [`super::control::ApplyV1`] → `super::control::ApplyResponseV1`.
    pub const APPLY: u16 = 32;
    /// [`super::control::JoinV1`] → [`super::control::JoinResponseV1`].
    pub const JOIN: u16 = 33;
    /// [`super::control::ProbeV1`] → `super::control::ProbeResponseV1`.
    pub const PROBE: u16 = 34;
    /// [`super::members::MembersV1`] → `super::members::MembersResponseV1`.
    pub const MEMBERS: u16 = 35;
    /// Nothing → the names of the issuers whose last refresh failed. Requests a JWKS refresh, because a
    /// token has an unknown key ID.
    pub const JWKS_REFRESH: u16 = 36;
    /// [`state::keyring::KeyringChange`] → `super::control::ApplyResponseV1`.
    pub const KEYRING: u16 = 37;
    /// [`state::idempotency::IdempotencyChange`] → [`state::idempotency::IdempotencyStatus`], or `None`
    /// if it was not committed.
    pub const IDEMPOTENCY: u16 = 38;
    /// [`super::control::ApplyV1`] and [`state::revisions::RevisionNote`] →
    /// `super::control::ApplyResponseV1`.
    pub const APPLY_NOTED: u16 = 39;
    /// The first revision of a trial → `super::control::ApplyResponseV1`.
    pub const CONFIRM: u16 = 40;
    /// [`state::audit::AuditEntry`] → `super::control::ApplyResponseV1`.
    pub const RECORD: u16 = 41;
    /// [`state::tenants::TenantsChange`] → `super::control::ApplyResponseV1`.
    pub const TENANTS: u16 = 42;
    /// An admin API query → its response. Both are opaque to this crate, except in `replica::tenant_update`.
    pub const PEER_QUERY: u16 = 43;
    /// [`super::accounts::ProbeV2`] → `super::control::ProbeResponseV1`.
    pub const PROBE_V2: u16 = 44;
    /// Nothing → [`state::calendar::VoterClocks`], or `None` if the receiver is not the leader.
    pub const CLOCKS: u16 = 45;
    /// Like [`JOIN`], for a non-voter.
    pub const JOIN_NON_VOTER: u16 = 46;
    /// Nothing → nothing. Asks the leader to remove the calling non-voter, which has drained.
    pub const LEAVE_NON_VOTER: u16 = 47;
    /// Nothing → `super::control::StaysV1`.
    pub const STAYS: u16 = 48;
    // 49 is retired.
    /// [`super::relay::RelayV1`] → a connection.
    pub const RELAY: u16 = 50;
    /// `super::members::IsMemberV1` → `super::members::IsMemberResponseV1`.
    pub const KNOWN: u16 = 56;
    /// Nothing → `super::bootstrap::BootstrapStateV1`. Only sent to a node without a cluster.
    pub const BOOTSTRAP: u16 = 57;
    /// [`state::contracts::ContractChunk`] → `super::control::ApplyResponseV1`.
    pub const CONTRACT: u16 = 60;
    /// Nothing → the `cluster.advertise` of the receiver's node file.
    pub const ADVERTISED: u16 = 61;
    /// [`state::certificates::CertificateChange`] → `super::control::ApplyResponseV1`.
    pub const CERTIFICATES: u16 = 62;
    /// [`state::endpoint_sets::EndpointSetsChange`], and whether to wait for its activation →
    /// `super::control::ApplyResponseV1`.
    pub const ENDPOINT_SETS: u16 = 63;
    /// [`state::cache_purges::CachePurge`] → `super::control::ApplyResponseV1`.
    pub const PURGE_CACHE: u16 = 64;
}
