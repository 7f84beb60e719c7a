//! Allowances: the part of each large enough limit that the ledger withholds under protocols 2 to 8, because
//! the nodes of those releases spend it without a lease. This version spends none. It needs them to replay
//! old logs, and to run beside old nodes.
//!
//! Of a limit with rate r and burst B, each node with a session has a bucket of rate r/128 and burst ⌊B/32⌋.
//! The ledger has the rest.

use config::quota::Limit;

/// An allowance has 1/`BURST_PARTS` of the burst.
const BURST_PARTS: u64 = 32;
/// Maximum cluster size. Each member has one part, one more is needed while a member is replaced, and the
/// ledger keeps one.
pub const NODES_MAX: usize = BURST_PARTS as usize - 2;
/// An allowance has 1/`RATE_PARTS` of the rate. This is small, because the refill of a node that is down is
/// lost.
const RATE_PARTS: u64 = 128;
/// Buckets that take longer to fill have no allowances, because gateways would have to remember spends for
/// that long.
const FILL_NS_MAX: u128 = 60_000_000_000;

/// Each node's part of a limit. `None` if it would hold no token, or fill too slowly.
pub fn allowance(limit: &Limit) -> Option<Limit> {
    let burst = limit.burst / BURST_PARTS;
    let fill_ns = u128::from(limit.burst) * u128::from(limit.per_ns) / u128::from(limit.tokens.max(1));
    if burst == 0 || fill_ns > FILL_NS_MAX {
        return None;
    }

    // The rate is divided by stretching its period, which needs no rounding. The ledger's part also
    // multiplies the tokens, so neither product may overflow.
    let per_ns = limit.per_ns.checked_mul(RATE_PARTS)?;
    limit.tokens.checked_mul(RATE_PARTS)?;
    Some(Limit { tokens: limit.tokens, per_ns, burst })
}

/// The ledger's part of a limit: what the allowances of `nodes` nodes leave.
pub(super) fn without_allowances(limit: &Limit, nodes: u64) -> Limit {
    // The ledger keeps at least one part of the burst.
    let nodes = nodes.min(BURST_PARTS - 1);
    if nodes == 0 {
        return *limit;
    }
    let Some(allowance) = allowance(limit) else { return *limit };

    Limit {
        tokens: limit.tokens * (RATE_PARTS - nodes),
        per_ns: allowance.per_ns,
        burst: limit.burst - nodes * allowance.burst,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowances_and_the_rest_add_up_to_the_limit() {
        let limit = Limit { tokens: 100, per_ns: 1_000_000_000, burst: 200 };
        let part = allowance(&limit).expect("it is large enough");
        let rest = without_allowances(&limit, 3);
        assert_eq!(3 * part.burst + rest.burst, limit.burst);
        // Both use the same period.
        assert_eq!(part.per_ns, rest.per_ns);
        assert_eq!(3 * part.tokens + rest.tokens, limit.tokens * RATE_PARTS);
    }

    #[test]
    fn small_and_slow_limits_have_no_allowances() {
        let small = Limit { tokens: 10, per_ns: 1_000_000_000, burst: 31 };
        let slow = Limit { tokens: 1_000, per_ns: 3_600_000_000_000, burst: 1_000 };
        let huge = Limit { tokens: u64::MAX, per_ns: 1, burst: 1_000 };
        for limit in [small, slow, huge] {
            assert_eq!((allowance(&limit), without_allowances(&limit, 5)), (None, limit));
        }
    }
}
