//! What a node without a quorum knows about its situation (docs/internals/quorum-loss.md).

use std::time::Duration;

use config::quorum_loss::OutagePolicy;

use crate::times::VIEW_LEASE;

/// For this long after an outage, a local share still pays for a request that the cluster leaves undecided.
/// The tokens of nodes that failed expire within that time.
pub const RECOVERY: Duration = Duration::from_secs(10);

/// No leader has confirmed this node's view for as long as a failover takes, although the node has tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outage {
    /// The time since the last confirmation, also across restarts. `None` if it is unknown.
    pub age: Option<Duration>,
    /// Whether the last probe got no response from a leader. Otherwise this node only lags.
    pub is_leaderless: bool,
    /// Whether the last confirmation is still valid.
    pub has_view_lease: bool,
    /// The number of members, among which local shares are divided. At least 1.
    pub nodes: u64,
    pub policy: OutagePolicy,
}

impl Outage {
    /// Whether no failover can explain it any more, so that requests need not wait for a leader.
    pub fn is_certain(&self) -> bool {
        self.is_leaderless && !self.has_view_lease
    }

    /// How long ago the view lease expired. `None` if that is unknown.
    pub fn stale_for(&self) -> Option<Duration> {
        Some(self.age?.saturating_sub(VIEW_LEASE))
    }

    /// Whether [`OutagePolicy::grace`] has not passed yet.
    pub fn is_within_grace(&self) -> bool {
        self.stale_for().is_some_and(|stale_for| stale_for < self.policy.grace)
    }

    pub fn allows_local_shares(&self) -> bool {
        !self.policy.has_setting || self.is_within_grace()
    }
}
