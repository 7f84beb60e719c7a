//! Messages between a gateway and the leader's quota service, in memory. Their wire forms are in
//! `peer::message`.
//!
//! A gateway sends an [`LeaseRequest`] and receives an [`LeaseResponse`]. The leader sends a [`Push`] on its
//! own initiative. The log stores a different type, [`crate::command::Item`], which includes the leader's
//! decision.

use config::quota::Limit;
use serde::{Deserialize, Serialize};

use crate::ids::{ClusterTime, Key, LeaseId, LimitId, SessionId, Tokens};
use crate::rate_shares::ShareOutcome;

/// One batch of a gateway's session. Only one is outstanding at a time, and a batch that has timed out stays
/// void.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseRequest {
    /// From `Replica::register`.
    pub session: SessionId,
    /// Increases with every batch of the session.
    pub seq: u64,
    /// At most [`LeaseRequest::ITEMS_MAX`], together with `shares`.
    pub items: Vec<LeaseRequestItem>,
    /// If present, even without items, the batch renews all rate shares of the session.
    pub shares: Option<Vec<ShareRequest>>,
}

impl LeaseRequest {
    /// Maximum number of items per batch. Applying one takes about 2 µs, or 7 µs while a snapshot shares its
    /// page, and no entry may block the Raft core for 5 ms (`cargo bench --bench a_million_keys`).
    pub const ITEMS_MAX: usize = 512;

    /// The keys of the items and of the rate shares.
    pub fn keys(&self) -> impl Iterator<Item = Key> {
        let shares = self.shares.iter().flatten().map(|request| request.key);
        self.items.iter().map(|item| item.key).chain(shares)
    }

    /// Whether the batch can wait for the entry of the next tick. A returned rate share may have been
    /// recalled.
    pub(crate) fn can_wait(&self) -> bool {
        self.items.iter().all(|item| item.hints.can_wait) && self.shares.as_ref().is_none_or(Vec::is_empty)
    }

    pub fn item_count(&self) -> usize {
        self.items.len() + self.shares.as_ref().map_or(0, Vec::len)
    }
}

/// States that the gateway spends no rate share of a key, and may request one. This is also its wire layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareRequest {
    pub key: Key,
    /// Tokens that the previous share lacked when it was closed, or 0.
    pub spent: Tokens,
    /// The smallest share that is of use.
    pub parts_min: u8,
    /// The preferred share, or 0 for none.
    pub parts_max: u8,
}

/// One key of a batch (docs/internals/ledger.md).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseRequestItem {
    pub key: Key,
    /// The lease that the gateway holds, if any.
    pub lid: Option<LeaseId>,
    /// Tokens and reservations held at the close of the batch.
    pub held: Tokens,
    /// Tokens spent under `lid` so far.
    pub spent: Tokens,
    /// Total cost of all waiting requests and unpaid overruns, plus the held tokens that are reserved for
    /// late costs.
    pub need: Tokens,
    /// Cost of the first waiter minus the tokens held, or 0. It is granted in full or not at all.
    pub min: Tokens,
    /// What the gateway would like to hold.
    pub want: Tokens,
    /// Exponentially weighted demand, in tokens per 1000 s.
    pub demand_per_ks: u64,
    pub hints: ItemHints,
}

impl LeaseRequestItem {
    /// Whether it requests tokens for the next requests of a key that is over its limit.
    pub(crate) fn is_top_up(&self) -> bool {
        self.hints.is_over_limit && self.want > self.held.max(self.need)
    }
}

/// Inputs to the leader's policy, which are not logged. They are sent in this layout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemHints {
    /// No request depends on the item, so it can wait for the entry of the next tick.
    pub can_wait: bool,
    /// The key has had no recent 429, so its waiters are held for a token that is about to be refilled.
    pub waits_for_refill: bool,
    /// The key is over its limit: the gateway rejects the requests that its lease cannot pay.
    pub is_over_limit: bool,
    /// The time of the gateway's own last 429, while that keeps the key over its limit.
    pub rejected_at: Option<ClusterTime>,
}

/// The reply to a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseResponse {
    pub session: SessionId,
    pub seq: u64,
    /// One per item, in the batch's order.
    pub items: Vec<Granted>,
    /// The reply to [`LeaseRequest::shares`].
    pub shares: Option<ShareOutcome>,
}

/// The reply to one item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Granted {
    pub key: Key,
    /// Whether tokens that the gateway holds stay valid; if not, it drops them before it adds the grant.
    pub keep: bool,
    /// The lease after this batch, if any.
    pub lid: Option<LeaseId>,
    /// Tokens granted.
    pub grant: Tokens,
    /// The lease's time to live in the ledger, from the batch's stamp, or 0 if this reply does not renew it.
    /// The gateway's deadline is `sent + 0.8 · ttl`, never later.
    pub ttl_ns: u64,
    /// After a rejection, the time until tokens may be available. Otherwise 0.
    pub retry_after_ns: u64,
    /// Keep waiters queued and retry after `retry_after_ns`, instead of rejecting them.
    pub hold: bool,
    /// The waiters may be within their limit. The tokens that they lack are set aside for draws, held by a
    /// silent node, or were lost in a fault.
    pub is_undecided: bool,
    /// The age of the last [`ItemHints::rejected_at`] of any gateway, if it is recent.
    pub rejected_ago_ns: Option<u64>,
    /// The bucket is nearly empty: report spends at once.
    pub tight: bool,
    /// The bucket is not low: hold more tokens, and send fewer batches.
    pub plenty: bool,
    /// Tokens left in the bucket after this grant, for `RateLimit`. May be negative (debt).
    pub left: i64,
    /// The bursts of the key's rate shares, which `left` does not include.
    pub in_shares: Tokens,
    /// The key's effective limit at the leader.
    pub limit: Limit,
    /// The quota does not exist: drop the lease, and do not admit waiters.
    pub unknown: bool,
    /// The ledger has no room for another key of this quota: drop the lease, and reject waiters.
    pub full: bool,
}

/// Why a batch or a registration failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    /// The ledger does not know the session: drop every lease at its deadline, and register again.
    #[error("the session is unknown, register again")]
    UnknownSession,
    /// The node is not a leader that can respond. The batch is void.
    #[error("not the leader")]
    NotLeader,
    /// No leader is known or its link is down; the batch is void.
    #[error("no leader can be reached")]
    Unreachable,
    /// Too many batches are queued. The batch is void.
    #[error("the leader is overloaded")]
    Overloaded,
}

/// An unsolicited message from the leader. Losing one is harmless.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Push {
    /// Another gateway needs tokens: report this key, and return spare ones and the rate share.
    Recall(Key),
    /// This quota's limits have changed: drop cached rejections, and report its keys.
    Changed(LimitId),
}
