//! Tokens that a key may have left, but that the ledger cannot grant: those that are set aside for draws, held by a silent node,
//! or lost in a fault. A request that lacks only such tokens waits or gets 503, because it may be within its limit.

use config::quota::Limit;

use super::Sizing;
use crate::draws::{draw_size, refill_within};
use crate::ids::{Key, SessionId, Tokens};
use crate::leader::sizing::{Level, RECALL_RETRY_NS, RetryAdvice};
use crate::leader::{is_prefetched, lease_cap};
use crate::ledger::bucket::signed;

/// Requests wait this long after a constraint began for the nodes to release their draws.
const RELEASED_WITHIN_NS: u64 = 2_000_000_000;
/// A busy key that stays at its limit would have spent the refill of this time.
const SPENT_WITHIN_NS: u64 = 1_000_000_000;
/// How often a node asks again for tokens that are not expected soon.
const UNDECIDED_RETRY_NS: u64 = 50_000_000;

/// False for a limit such as `5/min`, of which a node holds only the tokens of requests that have arrived.
fn may_lose_tokens(limit: &Limit) -> bool {
    draw_size(limit, 1) > 0 || is_prefetched(limit) || lease_cap(limit).is_some_and(|cap| cap > 0)
}

impl Sizing<'_> {
    /// Constrains a key whose set-aside is needed, or soon will be. `lacking` is what a waiting request lacks, or 0.
    pub(super) fn constrain_if_low(&mut self, key: Key, level: &Level, lacking: Tokens) {
        if level.set_aside == 0 {
            return;
        }
        let early = (level.set_aside * 3 / 2).min(level.limit.burst / 2);
        let is_low = level.central < signed(early) || level.grantable() < lacking;
        if is_low && self.shadow(key).is_some_and(|shadow| shadow.bucket.constraint.is_none()) {
            self.constrained.insert(key);
        }
    }

    pub fn take_constrained(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.constrained).into_iter().collect()
    }

    /// The advice for a request that lacks `lacking` tokens, if withheld tokens could pay for it.
    pub(super) fn withheld(&self, key: Key, level: &Level, lacking: Tokens) -> Option<RetryAdvice> {
        let shadow = self.shadows.get(&key)?.as_ref()?;
        let bucket = &shadow.bucket;
        let permits = self.state.ledger().permits();
        if level.grantable() >= lacking
            || lacking > shadow.limit.burst
            || level.set_aside == 0 && !may_lose_tokens(&shadow.limit)
        {
            return None;
        }

        let unreleased = bucket.constraint.as_ref().map_or(u64::MAX, |constraint| constraint.number);
        let is_silent = |session: SessionId| permits.is_silent(session, self.stamp);
        let leases = bucket.leases.iter().map(|lease| (lease.session, lease.out));
        let shares = bucket.shares.iter().map(|share| (share.group.session, share.limit.burst));
        // Until all nodes have released their draws, any of them may be down.
        let out = leases.chain(shares).filter(|(session, _)| level.set_aside > 0 || is_silent(*session));
        let missing =
            out.map(|(_, tokens)| tokens).sum::<Tokens>().saturating_add(bucket.lost(&shadow.limit));
        if level.central.saturating_add_unsigned(missing) < signed(lacking) {
            return None;
        }

        let age_ns = bucket.constraint.as_ref().map_or(0, |constraint| self.stamp.0 - constraint.since.0);
        // Otherwise a failed node's few tokens would turn all the excess of an overloading tenant into 503.
        let stays_at_limit = level.set_aside == 0 && age_ns >= RELEASED_WITHIN_NS;
        if stays_at_limit
            && is_prefetched(&shadow.limit)
            && missing <= refill_within(&shadow.limit, SPENT_WITHIN_NS)
        {
            return None;
        }

        let hold = level.set_aside > 0
            && age_ns < RELEASED_WITHIN_NS
            && permits.expects_release(unreleased, self.stamp);
        let retry_after_ns =
            if hold { (age_ns / 8).clamp(RECALL_RETRY_NS, UNDECIDED_RETRY_NS) } else { UNDECIDED_RETRY_NS };
        Some(RetryAdvice { retry_after_ns, hold })
    }
}
