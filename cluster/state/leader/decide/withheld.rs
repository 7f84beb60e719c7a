//! Tokens that a key may have left, but that the ledger cannot grant until every node has released its draw, or
//! has confirmed the handover.
//!
//! A request that lacks only such tokens waits or gets 503, because it may be within its limit. That ends
//! when the permit of a failed node expires: its tokens then count as spent, and the request gets 429.

use super::Sizing;
use crate::ids::{Key, Tokens};
use crate::leader::sizing::{Level, RECALL_RETRY_NS, RetryAdvice};
use crate::ledger::bucket::signed;

/// Requests wait this long after a constraint began for the nodes to release their draws.
const RELEASED_WITHIN_NS: u64 = 2_000_000_000;
/// How often a node retries for tokens that are not expected soon.
const UNDECIDED_RETRY_NS: u64 = 50_000_000;

impl Sizing<'_> {
    /// Constrains a key whose set-aside is needed, or soon will be. `lacking` is what a waiting request
    /// lacks, or 0.
    pub(super) fn constrain_if_low(&mut self, key: Key, level: &Level, lacking: Tokens) {
        if level.set_aside == 0 {
            return;
        }

        let low_level = (level.set_aside * 3 / 2).min(level.limit.burst / 2);
        let is_awaited = level.grantable() < lacking;
        let awaited_constraint = self.state.ledger().awaited_constraint();
        let Some(shadow) = self.shadow(key) else { return };

        let must_constrain = match &shadow.bucket.constraint {
            // Nodes take their time to confirm a constraint that was set ahead of need, unless it is repeated.
            Some(constraint) => is_awaited && constraint.number > awaited_constraint,
            None => is_awaited || level.central < signed(low_level),
        };
        if must_constrain {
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
        if level.set_aside == 0 {
            return None;
        }

        // The bucket can pay the request anyway, or not even a full bucket could.
        if level.grantable() >= lacking || lacking > shadow.limit.burst {
            return None;
        }

        // `central` already includes the set-aside. Until all nodes have released their draws, any of them
        // may be down, so their leases and rate shares may be unspent too.
        let best_case_level = level.central.saturating_add_unsigned(shadow.bucket.out_total());
        if best_case_level < signed(lacking) {
            return None;
        }

        let constraint = shadow.bucket.constraint.as_deref();
        let constrained_ns = constraint.map_or(0, |constraint| self.stamp.0 - constraint.since.0);
        // If the key is not constrained yet, no node has released its draw.
        let constraint_number = constraint.map_or(u64::MAX, |constraint| constraint.number);
        let expects_release = constrained_ns < RELEASED_WITHIN_NS
            && self.state.ledger().permits().expects_release(constraint_number, self.stamp);
        if !expects_release && !self.approvals.expects_handover(self.state.ledger(), self.stamp) {
            return Some(RetryAdvice { retry_after_ns: UNDECIDED_RETRY_NS, hold: false });
        }

        // The longer the release takes, the less often the gateway retries.
        let retry_after_ns = (constrained_ns / 8).clamp(RECALL_RETRY_NS, UNDECIDED_RETRY_NS);
        Some(RetryAdvice { retry_after_ns, hold: true })
    }
}
