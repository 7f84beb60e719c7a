//! What a replica shows of a nearly empty bucket, in fractions of a token.

use std::time::Duration;

use config::quota::Limit;

use crate::ids::Tokens;
use crate::times::ns;

/// The tokens of one key, as far as a node can tell without the leader.
#[derive(Clone, Copy, Debug)]
pub struct Headroom {
    /// The most that the key can have: other nodes' leases and rate shares count as unspent.
    pub at_most: TokenLevel,
    /// The tokens in the ledger's bucket alone.
    pub unleased: TokenLevel,
}

/// A number of tokens that grows at the rate of a limit, regardless of its burst.
#[derive(Clone, Copy, Debug)]
pub struct TokenLevel {
    limit: Limit,
    /// In units of 1/`limit.per_ns` tokens, of which `limit.tokens` are refilled per nanosecond.
    units: i128,
}

impl TokenLevel {
    pub(super) fn new(limit: Limit, tokens: i64, fraction: u64) -> Self {
        Self { limit, units: i128::from(tokens) * i128::from(limit.per_ns) + i128::from(fraction) }
    }

    pub fn after(self, time: Duration) -> Self {
        let refill = i128::from(ns(time)).saturating_mul(self.limit.tokens.into());
        Self { units: self.units.saturating_add(refill), ..self }
    }

    pub fn plus(self, tokens: Tokens) -> Self {
        Self { units: self.units.saturating_add(self.units_of(tokens)), ..self }
    }

    pub fn covers(self, tokens: Tokens) -> bool {
        self.units >= self.units_of(tokens)
    }

    /// The time until the level covers `tokens`, rounded up.
    pub fn time_to_cover(self, tokens: Tokens) -> Duration {
        let lacking = u128::try_from(self.units_of(tokens).saturating_sub(self.units)).unwrap_or(0);
        let time_ns = lacking.div_ceil(self.limit.tokens.max(1).into());
        Duration::from_nanos(u64::try_from(time_ns).unwrap_or(u64::MAX))
    }

    fn units_of(self, tokens: Tokens) -> i128 {
        i128::from(tokens).saturating_mul(self.limit.per_ns.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_counts_debt_and_the_fractional_token() {
        // given 5 per minute, a debt of one token, and three quarters of the next token
        let second = 1_000_000_000;
        let level = TokenLevel::new(Limit { tokens: 5, per_ns: 60 * second, burst: 5 }, -1, 45 * second);

        assert_eq!(level.time_to_cover(1), Duration::from_secs(15));
        assert_eq!([14, 15].map(|time| level.after(Duration::from_secs(time)).covers(1)), [false, true]);
        assert_eq!(level.plus(2).time_to_cover(1), Duration::ZERO);
    }
}
