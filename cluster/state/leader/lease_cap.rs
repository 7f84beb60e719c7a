//! How many tokens of a slow bucket may be leased ahead of demand (docs/internals/lease-sizing.md).
//!
//! A lease is lost with its node. A fast bucket refills that loss within a minute; a daily or monthly quota
//! does not.

use config::quota::Limit;

use crate::ids::Tokens;

/// A bucket that takes longer than this to fill is slow.
const FAST_FILL_NS_MAX: u128 = 60_000_000_000;
const CAP_PERCENT: u64 = 2;

/// The maximum of all leases of a bucket together, apart from tokens for requests that are already waiting.
/// `None` if the bucket is fast, and its leases are sized by demand alone.
pub fn lease_cap(limit: &Limit) -> Option<Tokens> {
    let fill_ns = u128::from(limit.burst) * u128::from(limit.per_ns) / u128::from(limit.tokens.max(1));
    if fill_ns <= FAST_FILL_NS_MAX {
        return None;
    }
    Some(limit.burst.saturating_mul(CAP_PERCENT) / 100)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_bucket_that_takes_over_a_minute_to_fill_has_a_cap() {
        let per = |seconds: u64| Limit { tokens: 1_000, per_ns: seconds * 1_000_000_000, burst: 1_000 };
        for (seconds, cap) in [(1, None), (60, None), (61, Some(20)), (86_400, Some(20))] {
            assert_eq!(lease_cap(&per(seconds)), cap);
        }
    }
}
