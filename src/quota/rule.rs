//! What the quota manager is given, and what it returns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::state::ids::{Key, LimitId};
use cluster::world::BootNs;
use config::ids::QuotaName;
use config::quota::{Limit, OnQuorumLoss};
use smallvec::SmallVec;

/// A quota, compiled once for each revision of the gateway configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaRule {
    /// Its name in refusals, headers and metrics.
    pub name: QuotaName,
    /// Its number in keys.
    pub limit_id: LimitId,
    /// How long a request may wait for tokens; none: it follows from how long batches take.
    pub wait: Option<Duration>,
    /// What to do without a quorum.
    pub on_quorum_loss: OnQuorumLoss,
    /// The limit that is shown until the leader has reported the key's own.
    pub limit: Limit,
}

/// What a request costs in one quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Charge {
    /// Which quota.
    pub quota: Arc<QuotaRule>,
    /// Which of its buckets.
    pub key: Key,
    /// Tokens, 1 to [`Limit::COST_MAX`].
    pub cost: u32,
}

/// The state of a request's keys.
pub type Standings = SmallVec<[Standing; 3]>;

/// A request was admitted: the tokens are spent, on every key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    /// The instant of the admission, for all keys at once.
    pub at: BootNs,
    /// One for each charge, in their order.
    pub standings: Standings,
    /// Charges that were paid from this node's local share and not from a lease.
    pub shared: Places,
    /// Charges that were paid from this node's allowance and not from a lease.
    pub allowed: Places,
}

/// Indexes of a request's charges.
pub type Places = SmallVec<[usize; 2]>;

/// The state of a key for the `RateLimit` headers. An estimate: only the decision is exact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Which quota.
    pub quota: Arc<QuotaRule>,
    /// The limit of this key.
    pub limit: Limit,
    /// Tokens left as far as this node knows, never above the burst.
    pub left: u64,
    /// Seconds until one token is there when none is left; else 0.
    pub reset_s: u64,
}

/// How much of a key's limit this node's clients use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Which key.
    pub key: Key,
    /// Its limit.
    pub limit: Limit,
    /// Tokens left as far as this node knows.
    pub left: u64,
    /// Tokens requested here in 1000 s, averaged over half a minute.
    pub wanted_per_ks: u64,
}

/// Why a request was not admitted. Nothing was spent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The leader refused, just now or so recently that its refusal still holds: 429.
    #[error("over {} quota(s) for another {retry_after:?}", violated.len())]
    Over {
        /// The quotas that lack tokens, at least one.
        violated: Vec<Violation>,
        /// The longest of the violations.
        retry_after: Duration,
    },
    /// No leader answered in time, or this node's local share is used up: 503 `quota-undecided`.
    #[error("no leader answered for {} quota(s)", quotas.len())]
    Undecided {
        /// The undecided quotas, at least one.
        quotas: Vec<Arc<QuotaRule>>,
        /// When the local share has tokens again, if it is used up; else [`Refused::ASK_AGAIN`].
        retry_after: Duration,
    },
    /// The quota has as many keys as the ledger stores, and this request needs another one: 429 `too-many-keys`.
    #[error("no room for another key of {}", quota.name)]
    KeysFull {
        /// The quota.
        quota: Arc<QuotaRule>,
        /// After this time, a key that has spent one token is full again, and is forgotten.
        retry_after: Duration,
    },
    /// Too many requests wait, or too many keys are held: 503.
    #[error("too many requests wait for quotas")]
    Overloaded,
}

impl Refused {
    /// It is unknown when a leader will answer again; a failover takes a second or two.
    pub const ASK_AGAIN: Duration = Duration::from_secs(1);
}

/// A quota that lacked tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The state of its key.
    pub standing: Standing,
    /// When tokens may be there.
    pub retry_after: Duration,
}

/// Numbers of this node's quotas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Keys held.
    pub cells: u64,
    /// Tokens held in leases that have not run out.
    pub tokens_held: u64,
    /// Requests that wait for tokens now.
    pub waiting: u64,
    /// How long the ledger has not answered; none: all requests are answered.
    pub silent: Option<Duration>,
    /// Batches of quota requests sent to the leader.
    pub asked: u64,
    /// Messages that the leader sent unasked, to recall tokens or to announce a change.
    pub pushed: u64,
    /// By quota.
    pub quotas: BTreeMap<QuotaName, QuotaStats>,
}

/// Numbers of one quota since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaStats {
    /// Requests admitted.
    pub admitted: u64,
    /// Requests refused because of this quota.
    pub refused: u64,
    /// Requests undecided because of this quota.
    pub undecided: u64,
    /// Requests that were paid from this node's local share, without a leader.
    pub shared: u64,
    /// Requests for whose key the ledger had no room.
    pub turned_away: u64,
}
