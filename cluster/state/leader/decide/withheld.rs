//! Tokens that a key may have left, but that the ledger cannot grant: those that are set aside for draws,
//! held by a silent node, or lost in a fault. A request that lacks only such tokens waits or gets 503,
//! because it may be within its limit.

use config::quota::Limit;

use super::Sizing;
use crate::draws::{draw_size, refill_within};
use crate::ids::{Key, Tokens};
use crate::leader::sizing::{Level, RECALL_RETRY_NS, RetryAdvice};
use crate::leader::{is_prefetched, lease_cap};
use crate::ledger::bucket::signed;
use crate::shadow::BucketView;

/// Requests wait this long after a constraint began for the nodes to release their draws.
const RELEASED_WITHIN_NS: u64 = 2_000_000_000;
/// A busy key that stays at its limit would have spent the refill of this time.
const SPENT_WITHIN_NS: u64 = 1_000_000_000;
/// How often a node retries for tokens that are not expected soon.
const UNDECIDED_RETRY_NS: u64 = 50_000_000;

/// Whether a node may hold tokens ahead of demand, which a crash would lose. False for a limit such as
/// `5/min`, of which a node holds only the tokens of requests that have arrived.
fn may_lose_tokens(limit: &Limit) -> bool {
    draw_size(limit, 1) > 0 || is_prefetched(limit) || lease_cap(limit).is_some_and(|cap| cap > 0)
}

impl Sizing<'_> {
    /// Constrains a key whose set-aside is needed, or soon will be. `lacking` is what a waiting request
    /// lacks, or 0.
    pub(super) fn constrain_if_low(&mut self, key: Key, level: &Level, lacking: Tokens) {
        if level.set_aside == 0 {
            return;
        }

        let low_level = (level.set_aside * 3 / 2).min(level.limit.burst / 2);
        let is_low = level.central < signed(low_level) || level.grantable() < lacking;
        if is_low && self.shadow(key).is_some_and(|shadow| shadow.bucket.constraint.is_none()) {
            self.constrained.insert(key);
        }
    }

    pub fn take_constrained(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.constrained).into_iter().collect()
    }

    /// The advice for a request that lacks `lacking` tokens, if withheld tokens could pay for it. `None` if
    /// they make no difference to the request.
    pub(super) fn advice_if_withheld(&self, key: Key, level: &Level, lacking: Tokens) -> Option<RetryAdvice> {
        let shadow = self.shadows.get(&key)?.as_ref()?;
        let limit = &shadow.limit;
        let has_set_aside = level.set_aside > 0;

        // The bucket can pay the request anyway, or not even a full bucket could.
        if level.grantable() >= lacking || lacking > limit.burst {
            return None;
        }
        // Under a limit such as `5/min`, nodes hold no spare tokens, so none can be withheld.
        if !has_set_aside && !may_lose_tokens(limit) {
            return None;
        }

        // `central` already includes the set-aside.
        let in_doubt = self.tokens_in_doubt(shadow);
        let best_case_level = level.central.saturating_add_unsigned(in_doubt);
        if best_case_level < signed(lacking) {
            return None;
        }

        // A busy key that stays at its limit would have spent the tokens in doubt by now. Without this
        // exception, a failed node's few tokens would turn all the excess of an overloading tenant into 503.
        let constraint = shadow.bucket.constraint.as_deref();
        let constrained_ns = constraint.map_or(0, |constraint| self.stamp.0 - constraint.since.0);
        let stays_at_limit = !has_set_aside && constrained_ns >= RELEASED_WITHIN_NS;
        if stays_at_limit && is_prefetched(limit) && in_doubt <= refill_within(limit, SPENT_WITHIN_NS) {
            return None;
        }

        // If the key is not constrained yet, no node has released its draw.
        let constraint_number = constraint.map_or(u64::MAX, |constraint| constraint.number);
        let expects_release = has_set_aside
            && constrained_ns < RELEASED_WITHIN_NS
            && self.state.ledger().permits().expects_release(constraint_number, self.stamp);
        if !expects_release {
            return Some(RetryAdvice { retry_after_ns: UNDECIDED_RETRY_NS, hold: false });
        }

        // The longer the release takes, the less often the gateway retries.
        let retry_after_ns = (constrained_ns / 8).clamp(RECALL_RETRY_NS, UNDECIDED_RETRY_NS);
        Some(RetryAdvice { retry_after_ns, hold: true })
    }

    /// Tokens that have left the bucket, but may be unspent: those at nodes that may be down, and those lost
    /// in recent faults.
    fn tokens_in_doubt(&self, shadow: &BucketView) -> Tokens {
        let bucket = &shadow.bucket;
        let permits = self.state.ledger().permits();
        // Until all nodes have released their draws, any of them may be down.
        let may_be_down = |session| shadow.set_aside > 0 || permits.is_silent(session, self.stamp);

        let leases = bucket.leases.iter().filter(|lease| may_be_down(lease.session));
        let in_leases: Tokens = leases.map(|lease| lease.out).sum();
        let shares = bucket.shares.iter().filter(|share| may_be_down(share.group.session));
        let in_shares: Tokens = shares.map(|share| share.limit.burst).sum();

        (in_leases + in_shares).saturating_add(bucket.lost(&shadow.limit))
    }
}
