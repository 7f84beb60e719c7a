//! Whether a key is over its limit, so that its requests never wait (docs/internals/over-limit.md).
//!
//! A 429 at any node starts that state. It ends after [`OVER_LIMIT_FOR`] without another 429, or as soon as
//! unspent tokens collect. It admits nothing, so its fields need not be consistent with each other.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use config::quota::Limit;
use state::approvals::approval_cap;
use state::draws::{refill_ns, refill_within};
use state::ids::Tokens;
use state::replica::TokenLevel;
use state::times::{OVER_LIMIT_FOR, TICK, ns};
use world::BootNs;

use crate::rule::Charge;

/// A node tops up the lease of such a key to its demand of this time.
pub const TOP_UP_HORIZON: Duration = Duration::from_millis(200);

/// A key that has had two 429s while this many tokens were refilled keeps exceeding its limit.
const REPEAT_WINDOW_TOKENS: Tokens = 10;
/// The shortest such window under a limit with approvals, of whose 429s a node knows only its own.
const OWN_REPEAT_WINDOW: Duration = Duration::from_secs(3);
/// The shortest `Retry-After`.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(1);

/// The level at which a key is no longer over its limit: 26 tokens under `100/s` on three nodes. It is at
/// most half of the burst, so a token that is left at the wrong node never stops the refill.
///
/// `None` if the state does not suit the limit: below 5 tokens per second, a token would be left there for
/// too long, and a very small burst has no room for the tokens between a grant and its report.
pub fn recovery_level(limit: &Limit, gateways: u64) -> Option<Tokens> {
    let per_horizon = refill_within(limit, ns(TOP_UP_HORIZON));
    let half_burst = limit.burst / 2;
    if per_horizon == 0 || half_burst < refill_within(limit, 2 * ns(TICK)).max(2) {
        return None;
    }
    Some(half_burst.min(per_horizon.saturating_add(2 * gateways)))
}

/// Times are in nanoseconds of [`BootNs`], and 0 means never.
#[derive(Debug, Default)]
pub struct OverLimit {
    /// See [`recovery_level`]. 0 while the key cannot be over its limit.
    recovery_level: AtomicU64,
    /// This node's last 429, of any cost.
    any_rejected_at: AtomicU64,
    /// This node's last 429 of those that start the state.
    own_rejected_at: AtomicU64,
    /// The same for all nodes.
    rejected_at: AtomicU64,
    /// The value of `own_rejected_at` before its last change.
    earlier_rejected_at: AtomicU64,
    recovered_at: AtomicU64,
}

fn is_recent(rejected_at: u64, now: BootNs) -> bool {
    rejected_at > 0 && now < BootNs(rejected_at).plus(OVER_LIMIT_FOR)
}

impl OverLimit {
    #[inline]
    pub fn is_active(&self, now: BootNs) -> bool {
        self.is_caused_by(self.rejected_at.load(Relaxed), now)
    }

    fn is_caused_by(&self, rejected_at: u64, now: BootNs) -> bool {
        is_recent(rejected_at, now)
            && rejected_at > self.recovered_at.load(Relaxed)
            && self.recovery_level.load(Relaxed) > 0
    }

    /// This node's last 429, if that keeps the key over its limit.
    pub fn own_rejection(&self, now: BootNs) -> Option<BootNs> {
        let rejected_at = self.own_rejected_at.load(Relaxed);
        if self.is_caused_by(rejected_at, now) { Some(BootNs(rejected_at)) } else { None }
    }

    /// Whether a request may wait for a token that is about to be refilled.
    pub fn waits_for_refill(&self, limit: &Limit, now: BootNs) -> bool {
        !is_recent(self.any_rejected_at.load(Relaxed), now)
            && !self.is_active(now)
            && !self.is_rejected_repeatedly(limit, now)
    }

    /// The next request of such a key takes the token anyway, so a wait would serve no more requests.
    fn is_rejected_repeatedly(&self, limit: &Limit, now: BootNs) -> bool {
        // With a slower refill, a client that obeys `Retry-After` can arrive a moment before its token.
        if refill_ns(limit, 1) > ns(RETRY_AFTER_MIN) {
            return false;
        }

        let rejected_at = self.earlier_rejected_at.load(Relaxed);
        if rejected_at == 0 {
            return false;
        }

        let ago_ns = now.since(BootNs(rejected_at));
        ago_ns < refill_ns(limit, REPEAT_WINDOW_TOKENS)
            || (ago_ns < ns(OWN_REPEAT_WINDOW) && approval_cap(limit) > 0)
    }

    /// Records a 429 of this node. Returns whether it starts the state.
    pub fn record_rejection(&self, charge: &Charge, now: BootNs) -> bool {
        self.any_rejected_at.store(now.0, Relaxed);
        if !charge.is_one_token() {
            return false;
        }

        let was_active = self.is_active(now);
        self.earlier_rejected_at.store(self.own_rejected_at.load(Relaxed), Relaxed);
        self.own_rejected_at.store(now.0, Relaxed);
        self.record_cluster_rejection(now);
        !was_active && self.is_active(now)
    }

    /// Records a 429 of any node.
    pub fn record_cluster_rejection(&self, at: BootNs) {
        self.rejected_at.fetch_max(at.0, Relaxed);
    }

    /// Ends the state if the key may have `margin` tokens more than its recovery level.
    pub fn recover_if_refilled(&self, at_most: TokenLevel, margin: Tokens, now: BootNs) {
        if at_most.covers(self.recovery_level.load(Relaxed) + margin) {
            self.recovered_at.store(now.0, Relaxed);
        }
    }

    /// Manager: `None` disables the state.
    pub fn set_recovery_level(&self, level: Option<Tokens>) {
        self.recovery_level.store(level.unwrap_or(0), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a request at this second may wait, after 429s at seconds 100 and 103.
    fn waits_at(second: u64, token_s: u64) -> bool {
        let at = |second| BootNs(ns(Duration::from_secs(second)));
        let state = OverLimit::default();
        state.earlier_rejected_at.store(at(100).0, Relaxed);
        state.any_rejected_at.store(at(103).0, Relaxed);

        state.waits_for_refill(&Limit { tokens: 1, per_ns: at(token_s).0, burst: 60 }, at(second))
    }

    #[test]
    fn two_recent_rejections_rule_out_a_wait_only_if_the_shortest_retry_after_suffices() {
        assert_eq!([105, 109, 110].map(|second| waits_at(second, 1)), [false, false, true]);
        assert!(waits_at(105, 2));
    }

    #[test]
    fn a_limit_with_approvals_remembers_two_rejections_for_three_seconds() {
        let second = ns(Duration::from_secs(1));
        let state = OverLimit::default();
        state.earlier_rejected_at.store(100 * second, Relaxed);
        let waits = |tokens, at| {
            state.waits_for_refill(&Limit { tokens, per_ns: second, burst: tokens }, BootNs(at * second))
        };

        assert_eq!([waits(10, 102), waits(10, 103), waits(100, 102)], [false, true, true]);
    }
}
