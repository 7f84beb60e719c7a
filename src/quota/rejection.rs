//! Computes `Retry-After` for a request of any cost from one rejection by the leader.
//!
//! The leader rejects one number of tokens. Routes may charge the same key different costs, so a cheaper
//! request may still be admitted, and a costlier one has to wait longer.

use std::time::Duration;

use config::quota::Limit;
use state::draws::refill_ns;
use state::ids::Tokens;
use world::BootNs;

/// The leader's rejection of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderRejection {
    /// Tokens that the leader did not grant, at least 1.
    pub tokens: Tokens,
    /// Tokens that were in the ledger's bucket.
    pub available: Tokens,
    /// When the leader expects to grant `tokens`.
    pub retry_at: BootNs,
}

impl LeaderRejection {
    /// The `Retry-After` of a request that needs `lacking` more tokens than the node holds. `None` if the
    /// rejection does not apply to the request, because the leader may grant that many.
    ///
    /// At one token per second, 10 tokens that are rejected with 6 in the bucket take 4 s. A request that
    /// lacks 15 then waits 9 s, one that lacks 7 waits 1 s, and one that lacks 6 is not rejected.
    pub fn retry_after(&self, lacking: Tokens, limit: Limit, now: BootNs) -> Option<Duration> {
        let retry_at_ns = if lacking >= self.tokens {
            let more = lacking.saturating_sub(self.tokens.max(self.available));
            self.retry_at.0.saturating_add(refill_ns(&limit, more))
        } else if lacking > self.available {
            self.retry_at.0.saturating_sub(refill_ns(&limit, self.tokens - lacking))
        } else {
            return None;
        };

        if now.0 >= retry_at_ns {
            return None;
        }
        Some(Duration::from_nanos(retry_at_ns - now.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const ONE_PER_SECOND: Limit = Limit { tokens: 1, per_ns: SECOND, burst: 100 };

    fn retry_after_s(rejection: LeaderRejection, lacking: Tokens, now_s: u64) -> Option<u64> {
        rejection.retry_after(lacking, ONE_PER_SECOND, BootNs(now_s * SECOND)).map(|wait| wait.as_secs())
    }

    #[test]
    fn each_cost_has_its_own_retry_time() {
        // given 10 tokens that were rejected with 6 in the bucket
        let rejection = LeaderRejection { tokens: 10, available: 6, retry_at: BootNs(4 * SECOND) };
        // then up to 6 are not rejected, and more wait for what they lack
        let waits = [0, 1, 6, 7, 10, 15].map(|lacking| retry_after_s(rejection, lacking, 0));
        assert_eq!(waits, [None, None, None, Some(1), Some(4), Some(9)]);
    }

    #[test]
    fn a_cheaper_request_is_no_longer_rejected_once_its_tokens_are_refilled() {
        let rejection = LeaderRejection { tokens: 10, available: 0, retry_at: BootNs(10 * SECOND) };
        assert_eq!([0, 1, 2].map(|now_s| retry_after_s(rejection, 2, now_s)), [Some(2), Some(1), None]);
    }
}
