//! Rate shares: a part of one key's rate and burst, which a node refills by its own clock
//! (docs/internals/rate-shares.md).
//!
//! With a limit of 320/s and a burst of 640, a share of 5 parts refills at 50/s up to 50 tokens. The ledger's
//! bucket then refills 50/s slower, and counts the 50 tokens as leased. Nothing is logged while the node
//! spends them.
//!
//! The shares of a session form a group with one expiry, so one log entry renews them all. Buckets learn of
//! that expiry only when they are next used. An expired group is therefore never renewed, because some
//! buckets may have taken their shares back already.
//!
//! `holds(Rule::…)` is always true outside tests.

use std::collections::BTreeMap;

use config::quota::Limit;
use serde::{Deserialize, Serialize};

use super::Ledger;
use super::approvals::TokensByKey;
use super::bucket::{Bucket, Tally, signed};
use super::draws::refill_within;
use super::rules::{Rule, holds};
use crate::digest::Digester;
use crate::ids::{ClusterTime, Key, SessionId, Tokens};

/// A limit is divided into this many parts.
pub const PARTS: u8 = 32;
/// The most parts that the shares of one key have together.
pub const SHARED_PARTS_MAX: u8 = PARTS / 2;

/// The rate and burst of a share with `parts` parts of `limit`. `None` for a burst below 32, and for a bucket
/// that takes more than a minute to fill.
///
/// A node requests about twice its demand. The burst is at most one second of that rate, so a crash loses
/// about 2 s of demand.
pub fn share_limit(limit: &Limit, parts: u8) -> Option<Limit> {
    let share = proportional_share(limit, parts)?;
    let one_second = refill_within(&share, 1_000_000_000).max(1);
    Some(Limit { burst: share.burst.min(one_second), ..share })
}

/// Whether nodes can have shares of a limit: each part holds a token, and the bucket fills within a minute.
/// Gateways would otherwise have to remember their spends for longer.
pub fn is_divisible(limit: &Limit) -> bool {
    const FILL_NS_MAX: u128 = 60_000_000_000;
    /// Dividing a rate multiplies its tokens and its period by at most this.
    const FACTOR_MAX: u64 = 128;

    let fill_ns = u128::from(limit.burst) * u128::from(limit.per_ns) / u128::from(limit.tokens.max(1));
    let may_overflow = limit.tokens.max(limit.per_ns).checked_mul(FACTOR_MAX).is_none();
    limit.burst >= u64::from(PARTS) && fill_ns <= FILL_NS_MAX && !may_overflow
}

/// A share whose burst is not capped. A ledger without draws counts shares in this way.
fn proportional_share(limit: &Limit, parts: u8) -> Option<Limit> {
    if !is_divisible(limit) || !(1..=SHARED_PARTS_MAX).contains(&parts) {
        return None;
    }

    Some(Limit {
        tokens: limit.tokens * u64::from(parts),
        per_ns: limit.per_ns * u64::from(PARTS),
        burst: (limit.burst * u64::from(parts)).div_ceil(u64::from(PARTS)),
    })
}

/// Identifies the shares that expire together. This is also its stored layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ShareGroup {
    pub session: SessionId,
    /// The stamp of the batch that began the group.
    pub since: ClusterTime,
}

/// One session's share of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RateShare {
    pub group: ShareGroup,
    pub parts: u8,
    /// The share's rate and burst at the grant. They do not follow a limit change, of which the node learns
    /// later.
    pub limit: Limit,
    /// The group's expiry when the bucket was last used.
    pub exp: ClusterTime,
}

/// The part of a logged batch that renews, returns and grants shares. This is also its stored layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareBatch {
    /// Time to live of the session's group from the stamp.
    pub ttl_ns: u64,
    pub items: Vec<ShareItem>,
}

/// Returns the session's share of a key, if it has one, and grants another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareItem {
    pub key: Key,
    /// Tokens that the share lacked when the node closed it. 0 if the node never received it.
    pub spent: Tokens,
    /// The size of the new share, or 0.
    pub parts: u8,
}

/// The result of a [`ShareBatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareOutcome {
    /// The session's shares from any other group have expired.
    pub group: ShareGroup,
    pub ttl_ns: u64,
    /// One per item.
    pub grants: Vec<Option<ShareGrant>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareGrant {
    pub parts: u8,
    /// The key's effective limit at the grant.
    pub of: Limit,
}

/// The expiry of each group. An expired group is kept until no bucket has a share in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShareGroups(pub(crate) BTreeMap<ShareGroup, ClusterTime>);

impl ShareGroups {
    /// Extends the session's group to `exp`, or begins a new one if that has expired.
    fn renew(&mut self, session: SessionId, now: ClusterTime, exp: ClusterTime) -> ShareGroup {
        let earliest = ShareGroup { session, since: ClusterTime(0) };
        let new = ShareGroup { session, since: now };
        let latest = self.0.range_mut(earliest..=new).next_back();

        if let Some((group, expiry)) = latest
            && (now < *expiry || !holds(Rule::ExpiredGroupEnds))
        {
            *expiry = exp.max(*expiry);
            return *group;
        }

        self.0.insert(new, exp);
        new
    }

    /// A copy of a stored bucket whose shares have their current expiry. Only such a copy may be advanced.
    pub(super) fn with_current_expiries(&self, stored: &Bucket) -> Bucket {
        let mut bucket = stored.clone();
        for share in &mut bucket.shares {
            if let Some(expiry) = self.0.get(&share.group) {
                share.exp = *expiry;
            }
        }
        bucket
    }

    /// Adds nothing if there are none.
    pub(super) fn digest(&self, into: &mut Digester) {
        for (group, exp) in &self.0 {
            into.number(group.session.0).number(group.since.0).number(exp.0);
        }
    }
}

impl Bucket {
    /// The bursts of all shares.
    pub(crate) fn in_shares(&self) -> Tokens {
        self.shares.iter().map(|share| share.limit.burst).sum()
    }

    /// The parts of the limit that are still available for new shares.
    pub(crate) fn free_parts(&self) -> u8 {
        self.shares.iter().fold(SHARED_PARTS_MAX, |free, share| free.saturating_sub(share.parts))
    }

    /// The tokens per `limit.per_ns` that the shares leave to the ledger, rounded down.
    pub(crate) fn unshared_rate(&self, limit: &Limit) -> u64 {
        if !holds(Rule::ShareTakesRate) {
            return limit.tokens;
        }

        let mut unshared = limit.tokens;
        for share in &self.shares {
            // A share has its own period, so its rate is converted to tokens per `limit.per_ns`.
            let scaled = u128::from(share.limit.tokens) * u128::from(limit.per_ns);
            let share_rate = scaled.div_ceil(u128::from(share.limit.per_ns.max(1)));
            unshared = unshared.saturating_sub(u64::try_from(share_rate).unwrap_or(u64::MAX));
        }
        unshared
    }

    /// Removes some shares, and returns the sum of their bursts.
    pub(super) fn remove_shares(&mut self, is_removed: impl Fn(&RateShare) -> bool) -> Tokens {
        let before = self.in_shares();
        self.shares = self.shares.iter().filter(|share| !is_removed(share)).copied().collect();
        before - self.in_shares()
    }

    /// Reclaims a session's share, with its unspent tokens. The bucket must be advanced.
    pub(crate) fn return_share(&mut self, session: SessionId, spent: Tokens, tally: &mut Tally) {
        let burst = self.remove_shares(|share| share.group.session == session);
        let spent = if holds(Rule::ShareReturnsUnspent) { spent.min(burst) } else { 0 };
        self.central += signed(burst - spent);
        tally.spent += i128::from(spent);
    }

    /// Adds a share if enough parts are free, and the bucket holds the share's burst in addition to
    /// `set_aside`. Returns whether it did. The bucket must be advanced.
    pub(crate) fn grant_share(&mut self, share: RateShare, set_aside: Tokens) -> bool {
        let has_tokens = self.grantable(set_aside) >= share.limit.burst || !holds(Rule::ShareNeedsTokens);
        if !has_tokens || share.parts > self.free_parts() {
            return false;
        }

        self.central -= signed(share.limit.burst);
        self.shares = self.shares.iter().copied().chain([share]).collect();
        true
    }
}

impl Ledger {
    /// What the ledger withholds for a share. It is at least the [`share_limit`] that the node spends.
    pub(crate) fn share_limit(&self, limit: &Limit, parts: u8) -> Option<Limit> {
        if self.has_draws() { share_limit(limit, parts) } else { proportional_share(limit, parts) }
    }

    pub(crate) fn has_shares(&self, key: Key) -> bool {
        self.pages.get(&key).is_some_and(|bucket| !bucket.shares.is_empty())
    }

    /// Renews all shares of the session, and replaces its shares of the keys in the batch.
    pub(super) fn apply_share_batch(
        &mut self,
        session: SessionId,
        batch: &ShareBatch,
        approved: &TokensByKey,
    ) -> ShareOutcome {
        let exp = ClusterTime(self.cluster_time.0.saturating_add(batch.ttl_ns));
        let group = self.share_groups.renew(session, self.cluster_time, exp);

        let mut grants = Vec::with_capacity(batch.items.len());
        for item in &batch.items {
            self.return_share(session, item);
            grants.push(self.grant_share(group, exp, item, approved));
        }
        ShareOutcome { group, ttl_ns: batch.ttl_ns, grants }
    }

    /// Reclaims the session's share of a key, even of a removed quota. Otherwise the session's renewals would
    /// keep that share forever.
    fn return_share(&mut self, session: SessionId, item: &ShareItem) {
        let Some(stored) = self.pages.get(&item.key) else { return };
        if stored.shares.is_empty() {
            return;
        }

        let mut bucket = self.share_groups.with_current_expiries(stored);
        self.tables.advance(item.key, &mut bucket, self.cluster_time, &mut self.tally);
        bucket.return_share(session, item.spent, &mut self.tally);
        self.pages.set(item.key, bucket);
    }

    fn grant_share(
        &mut self,
        group: ShareGroup,
        exp: ClusterTime,
        item: &ShareItem,
        approved: &TokensByKey,
    ) -> Option<ShareGrant> {
        let ShareItem { key, parts, .. } = *item;
        let whole_limit = self.limit(key)?;
        let share = RateShare { group, parts, limit: self.share_limit(&whole_limit, parts)?, exp };

        let mut tally = Tally::default();
        let (mut bucket, _) = self.open(key, &mut tally)?;
        let set_aside = self.withheld_from_grants(key, &bucket, approved);
        let is_granted = bucket.grant_share(share, set_aside);
        self.store(key, bucket, &tally);

        if is_granted { Some(ShareGrant { parts, of: whole_limit }) } else { None }
    }

    /// Drops the expired groups in which no bucket has a share any more.
    pub(super) fn sweep_share_groups(&mut self) {
        self.share_groups.0.retain(|group, exp| self.cluster_time < *exp || self.pages.has_shares_in(group));
    }
}
