//! When the leader grants and recalls rate shares (docs/internals/rate-shares.md).
//!
//! A full share discards its refill. That costs nothing while the ledger's bucket is full too, so shares are
//! recalled as soon as that bucket falls behind.

use std::collections::BTreeSet;

use super::{KILOSECOND_NS, Sizing};
use crate::draws::DrawReport;
use crate::ids::{ClusterTime, Key, SessionId, Tokens};
use crate::leader::sizing::{Level, is_scarce};
use crate::lease::ShareRequest;
use crate::ledger::bucket::Tally;
use crate::rate_shares::{RateShare, SHARED_PARTS_MAX, ShareBatch, ShareGroup, ShareItem};
use crate::times::{TTL, ns};

/// Whether the ledger's bucket needs the rate that is in shares: it lacks an eighth of the burst, or has
/// begun to drain.
///
/// - `demand_per_ks`: the demand for leases.
pub(super) fn falls_behind(level: &Level, in_shares: Tokens, demand_per_ks: u64) -> bool {
    let burst = level.limit.burst + in_shares;
    let missing = level.room();
    missing > burst / 8 || (missing > burst / 32 && exceeds_rate(level, demand_per_ks))
}

/// Whether the demand is above the rate that the ledger's bucket has left. Always false for a low rate, where
/// a few requests in a row look like a high demand.
fn exceeds_rate(level: &Level, demand_per_ks: u64) -> bool {
    let demand = u128::from(demand_per_ks) * u128::from(level.limit.per_ns);
    demand > u128::from(level.limit.tokens) * KILOSECOND_NS && !is_scarce(&level.limit)
}

impl Sizing<'_> {
    /// Books the shares that a session returns. Like reports, these come before an entry's first grant.
    pub fn return_shares(&mut self, session: SessionId, requests: &[ShareRequest]) {
        for request in requests {
            if let Some(shadow) = self.shadow(request.key) {
                shadow.bucket.return_share(session, request.spent, &mut Tally::default());
            }
        }
    }

    pub fn decide_shares(&mut self, session: SessionId, requests: &[ShareRequest]) -> ShareBatch {
        let mut items = Vec::with_capacity(requests.len());
        for request in requests {
            let parts = self.grant_share(session, request).unwrap_or(0);
            items.push(ShareItem { key: request.key, spent: request.spent, parts });
        }
        ShareBatch { ttl_ns: ns(TTL), items }
    }

    /// Grants the largest share that is fair to the other gateways and fits the bucket. Returns its parts, or
    /// `None` if not even `request.parts_min` can be granted.
    fn grant_share(&mut self, session: SessionId, request: &ShareRequest) -> Option<u8> {
        let key = request.key;

        // Nodes that draw from the key leave no trace in its bucket, so parts stay free for every node. With
        // three nodes, a gateway gets 5 of the 16 parts, or its minimum if that is more.
        let nodes = u8::try_from(self.state.ledger().permits().count()).ok()?.max(1);
        let per_node = (SHARED_PARTS_MAX / nodes).max(request.parts_min);

        // The gateways that are known to use the key get equal parts, whatever their minimum.
        let shadow = self.shadow(key)?;
        let leasing = shadow.leases().iter().map(|lease| lease.session);
        let sharing = shadow.bucket.shares.iter().map(|share| share.group.session);
        let gateways: BTreeSet<SessionId> = leasing.chain(sharing).chain([session]).collect();
        let fair_parts = (SHARED_PARTS_MAX / u8::try_from(gateways.len()).ok()?).max(1);
        if request.parts_min > fair_parts {
            return None;
        }

        let parts_max = request.parts_max.min(per_node).min(fair_parts).min(shadow.bucket.free_parts());
        if parts_max < request.parts_min {
            // Makes room for the gateway's next request.
            self.recall_shares_larger_than(key, fair_parts);
            return None;
        }

        // Leases may hold too many of the bucket's tokens for the largest share.
        (request.parts_min..=parts_max).rev().find(|parts| self.try_grant_parts(session, key, *parts))
    }

    /// Grants a share of exactly `parts` parts if the bucket can spare it. Returns whether it did.
    fn try_grant_parts(&mut self, session: SessionId, key: Key, parts: u8) -> bool {
        let Some(whole_limit) = self.state.limit(key) else { return false };
        let Some(limit) = self.state.ledger().share_limit(&whole_limit, parts) else { return false };
        let Some(mut trial) = self.shadow(key).cloned() else { return false };

        // The copy is not advanced again, so the share's times do not matter.
        let group = ShareGroup { session, since: self.stamp };
        let share = RateShare { group, parts, limit, exp: ClusterTime(u64::MAX) };
        if !trial.bucket.grant_share(share, trial.set_aside) {
            return false;
        }

        // What is left must cover the demand for leases, or the share would soon be recalled.
        let level = Level::of(&trial);
        let demand = self.demands.total_per_ks(key, self.now);
        if exceeds_rate(&level, demand) || falls_behind(&level, trial.bucket.in_shares(), demand) {
            return false;
        }

        self.shadows.insert(key, Some(trial));
        true
    }

    /// Recalls the shares of keys whose buckets fall behind because other nodes draw from them.
    pub fn recall_drained_shares(&mut self, reports: &[DrawReport]) {
        let ledger = self.state.ledger();
        let keys = reports.iter().flat_map(|report| &report.draws).map(|(key, _)| *key);
        for key in keys.filter(|key| ledger.has_shares(*key)) {
            let Some(shadow) = self.shadow(key) else { continue };
            if falls_behind(&Level::of(shadow), shadow.bucket.in_shares(), 0) {
                self.recall_all_shares(key);
            }
        }
    }

    /// Returns whether any gateway is expected to respond.
    pub(super) fn recall_all_shares(&mut self, key: Key) -> bool {
        self.recall_shares_larger_than(key, 0)
    }

    /// Recalls the shares of a key that have more than `parts` parts. Returns whether any gateway is expected
    /// to respond.
    fn recall_shares_larger_than(&mut self, key: Key, parts: u8) -> bool {
        let Some(shadow) = self.shadow(key) else { return false };
        let shares = shadow.bucket.shares.clone();

        let mut expects_response = false;
        for share in shares.iter().filter(|share| share.parts > parts) {
            expects_response |= self.recall_from(key, share.group.session);
        }
        expects_response
    }
}
