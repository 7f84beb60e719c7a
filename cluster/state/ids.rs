//! Identifiers and units of the replicated state.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Cluster time in nanoseconds (docs/internals/cluster-time.md). It starts at 0 and never decreases along
/// the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterTime(pub u64);

impl ClusterTime {
    /// The time until the next multiple of `interval`. Zero for an empty interval.
    pub(crate) fn until_multiple_of(self, interval: Duration) -> Duration {
        let next = self.0.checked_next_multiple_of(crate::times::ns(interval));
        Duration::from_nanos(next.map_or(0, |next| next - self.0))
    }
}

/// A count of tokens.
pub type Tokens = u64;

/// Identifies one run of a gateway process. Assigned by the ledger, never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId(pub u64);

/// Assigned by the ledger, never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseId(pub u64);

/// Identifies a quota. Derived from its name and key expression, so a renamed quota is a different one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LimitId(pub u64);

/// Identifies a bucket: a quota and a hashed key value.
///
/// The tenant is hashed separately, so that the ledger can find a tenant's limit from the key alone. Both
/// hashes are SipHash-2-4 under the cluster secret. Keys by address, without an authenticated part, are
/// folded into `Key::SHARED_SLOTS` slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key {
    pub limit: LimitId,
    /// Hash of the tenant, or 0 if the quota is not keyed by tenant. The key of a header value has a constant
    /// here.
    pub tenant: u64,
    /// Hash of the whole value.
    pub value: u64,
}

impl Key {
    /// Number of buckets of a quota whose keys share slots.
    pub(crate) const SHARED_SLOTS: u64 = 1 << 20;
}

/// A node's ID in the Raft group. Assigned when it joins, never reused.
///
/// It is the log index of the node's admission, plus a constant for a non-voter. So every node can tell a
/// non-voter by its ID, however far its own log lags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RaftId(pub u64);

impl RaftId {
    /// The bootstrap node's ID. It is fixed, because no log exists yet that could assign one.
    pub const BOOTSTRAP: Self = Self(1);
    /// Beyond any log index, and small enough for a JSON number.
    const NON_VOTER_BASE: u64 = 1_000_000_000_000_000;

    /// The ID of the non-voter that the entry at `index` admits.
    pub const fn non_voter(index: u64) -> Self {
        Self(Self::NON_VOTER_BASE + index)
    }

    /// Whether it belongs to a member that can never vote. A learner that waits for a vote is not one.
    pub const fn is_non_voter(self) -> bool {
        self.0 >= Self::NON_VOTER_BASE
    }

    /// The log index at which it was assigned.
    pub const fn assigned_at(self) -> u64 {
        if self.is_non_voter() { self.0 - Self::NON_VOTER_BASE } else { self.0 }
    }
}

/// A configuration revision, counted from 1. 0 means that no configuration was applied yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Revision(pub u64);
