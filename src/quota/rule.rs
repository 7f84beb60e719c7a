//! Inputs and results of the quota manager.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use config::ids::QuotaName;
use config::quota::{Limit, OnQuorumLoss};
use smallvec::SmallVec;
use state::draws::refill_ns;
use state::ids::{Key, LimitId};
use world::BootNs;

use super::counts::Counts;
use super::manager::LateCosts;
use super::wait_times::WaitTimes;

/// A quota, compiled once for each revision of the gateway configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaRule {
    /// Appears in error responses, headers and metrics.
    pub name: QuotaName,
    pub limit_id: LimitId,
    /// How long a request may wait for tokens. If `None`, it is derived from the latency of batches.
    pub wait: Option<Duration>,
    pub on_quorum_loss: OnQuorumLoss,
    /// The limit that is shown until the leader has reported the key's own.
    pub limit: Limit,
    pub counts: CachedCounts,
}

/// A quota's counters, once the quota manager has found them by name. They are not part of the rule's value.
#[derive(Debug, Default)]
pub struct CachedCounts(pub(crate) OnceLock<Arc<Counts>>);

impl Clone for CachedCounts {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for CachedCounts {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for CachedCounts {}

/// What a request costs in one quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Charge {
    pub quota: Arc<QuotaRule>,
    /// The bucket.
    pub key: Key,
    /// Tokens, at least 1. A fixed cost is at most [`Limit::COST_MAX`].
    pub cost: u32,
    /// `cost` is only a reservation, which is settled through [`Admission::late`].
    pub is_late: bool,
}

impl Charge {
    /// Whether it has a fixed cost of 1, which a token at any node can pay.
    pub(crate) fn is_one_token(&self) -> bool {
        self.cost == 1 && !self.is_late
    }
}

/// The state of a request's keys.
pub type QuotaStatuses = SmallVec<QuotaStatus, 3>;

/// A request was admitted: the tokens are spent or reserved, on every key.
#[derive(Debug)]
pub struct Admission {
    /// The instant of the admission, for all keys at once.
    pub at: BootNs,
    /// One for each charge, in their order.
    pub statuses: QuotaStatuses,
    /// Charges that were paid from this node's local share and not from a lease.
    pub paid_by_local_share: ChargeIndexes,
    /// Charges that were paid by a draw or a rate share, and not from a lease.
    pub unleased: ChargeIndexes,
    /// The reservations of the charges with a late cost, if there are any.
    pub late: Option<Box<LateCosts>>,
}

/// Indexes of a request's charges.
pub type ChargeIndexes = SmallVec<usize, 3>;

/// The state of a key for the `RateLimit` headers. An estimate: only the decision is exact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaStatus {
    pub quota: Arc<QuotaRule>,
    /// The limit of this key.
    pub limit: Limit,
    /// Tokens left as far as this node knows, never above the burst.
    pub left: u64,
    /// If no token is left, seconds until the bucket can pay for another such request. Otherwise 0.
    pub reset_s: u64,
}

impl QuotaStatus {
    pub(crate) fn new(charge: &Charge, limit: Limit, left: u64) -> Self {
        // A late cost differs from one request to the next.
        let next_cost = if charge.is_late { 1 } else { u64::from(charge.cost).min(limit.burst).max(1) };
        let reset_s = if left > 0 { 0 } else { refill_ns(&limit, next_cost).div_ceil(1_000_000_000) };
        Self { quota: Arc::clone(&charge.quota), limit, left, reset_s }
    }

    /// The state after a rejection, which shows that fewer tokens are left than `charge` costs.
    pub(crate) fn after_rejecting(self, charge: &Charge) -> Self {
        Self::new(charge, self.limit, self.left.min(u64::from(charge.cost).saturating_sub(1)))
    }

    /// The state just after `cost` was paid. The estimate alone may not include that payment.
    pub(crate) fn after_paying(self, cost: u32) -> Self {
        Self { left: self.left.min(self.limit.burst.saturating_sub(cost.into())), ..self }
    }
}

/// How much of a key's limit this node's clients use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    pub key: Key,
    pub limit: Limit,
    /// Tokens left as far as this node knows.
    pub left: u64,
    /// Demand on this node in tokens per 1000 s, averaged over 30 s.
    pub demand_per_ks: u64,
}

/// Why a request was not admitted. Nothing was spent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuotaError {
    /// The leader or this node's replica has rejected it: 429.
    #[error("{} quota(s) exhausted, retry in {retry_after:?}", violated.len())]
    Exceeded {
        /// The quotas that lack tokens, at least one.
        violated: Vec<Violation>,
        /// The longest of the violations.
        retry_after: Duration,
    },
    /// No leader responded in time, the lacking tokens are with a failed node, or this node's local share is
    /// used up: 503 `quota-undecided`.
    #[error("no leader responded for {} quota(s)", quotas.len())]
    Undecided {
        /// The undecided quotas, at least one.
        quotas: Vec<Arc<QuotaRule>>,
        /// When the local share has tokens again, if it is used up. Otherwise
        /// [`QuotaError::RETRY_AFTER_DEFAULT`].
        retry_after: Duration,
    },
    /// The quota has reached the ledger's cap on keys, and this request needs a new one: 429 `too-many-keys`.
    #[error("quota {} has too many keys", quota.name)]
    KeysFull {
        quota: Arc<QuotaRule>,
        /// After this time, a key that has spent one token is full again, and is dropped.
        retry_after: Duration,
    },
    /// Too many requests wait, or too many keys are held: 503.
    #[error("too many requests are waiting for quotas")]
    Overloaded,
}

impl QuotaError {
    /// It is unknown when a leader will respond again. A failover takes a second or two.
    pub const RETRY_AFTER_DEFAULT: Duration = Duration::from_secs(1);
}

/// A quota that lacked tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub status: QuotaStatus,
    /// When tokens may be available.
    pub retry_after: Duration,
}

/// Quota statistics of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Keys held.
    pub cells: u64,
    /// Tokens in leases that have not expired.
    pub tokens_held: u64,
    /// Requests that wait for tokens now.
    pub waiting: u64,
    /// How long the ledger has not responded. `None` if no request is outstanding.
    pub silent: Option<Duration>,
    /// Batches sent to the leader.
    pub batches_sent: u64,
    /// Pushes from the leader, which recall tokens or announce a limit change.
    pub pushed: u64,
    pub quotas: BTreeMap<QuotaName, QuotaStats>,
}

/// Counters of one quota since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaStats {
    /// Requests admitted.
    pub admitted: u64,
    /// Requests rejected because of this quota.
    pub rejected: u64,
    /// Requests undecided because of this quota.
    pub undecided: u64,
    /// Requests that were paid from this node's local share, without a leader.
    pub paid_by_local_share: u64,
    /// Requests for whose key the ledger had no room.
    pub keys_full: u64,
    /// Requests that this quota would have rejected, had it not been in shadow mode.
    pub shadow_rejected: u64,
    /// Requests that this quota could not decide on in shadow mode.
    pub shadow_undecided: u64,
    /// Requests that waited for the cluster because they lacked tokens of this quota.
    pub waits: WaitTimes,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_bucket_resets_when_it_can_pay_the_fixed_cost_again() {
        let limit = Limit { tokens: 60, per_ns: 60_000_000_000, burst: 60 };
        let key = Key { limit: LimitId(1), tenant: 1, value: 1 };
        let quota = Arc::new(QuotaRule {
            name: QuotaName::parse("per-tenant").unwrap(),
            limit_id: key.limit,
            wait: None,
            on_quorum_loss: OnQuorumLoss::Deny,
            limit,
            counts: CachedCounts::default(),
        });

        for (cost, is_late, left, reset_s) in
            [(1, false, 0, 1), (3, false, 0, 3), (3, false, 3, 0), (3, true, 0, 1)]
        {
            let charge = Charge { quota: Arc::clone(&quota), key, cost, is_late };
            assert_eq!(QuotaStatus::new(&charge, limit, left).reset_s, reset_s);
        }
    }
}
