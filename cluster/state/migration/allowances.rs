//! Allowances: the part of each large enough limit that the ledger withholds under protocols 2 to 8, because
//! the nodes of those releases spend it without a lease. A bucket that was last used under such
//! a protocol still replays the limit tables of that time.
//!
//! Of a limit with rate r and burst B, each node with a session has a bucket of rate r/128 and burst ⌊B/32⌋.
//! The ledger has the rest.

use std::sync::Arc;

use config::quota::Limit;

use crate::State;
use crate::ledger::Ledger;
use crate::rate_shares::is_divisible;

/// An allowance has 1/`BURST_PARTS` of the burst.
const BURST_PARTS: u64 = 32;
/// An allowance has 1/`RATE_PARTS` of the rate. This is small, because the refill of a node that is down is
/// lost.
const RATE_PARTS: u64 = 128;

impl State {
    /// Must follow every change of the sessions before protocol 9.
    pub(crate) fn reserve_allowances(&mut self) {
        if !self.old_rules().before_allowances() {
            self.ledger.count_nodes();
        }
    }
}

impl Ledger {
    /// Reserves allowances for newly registered nodes, and releases those of nodes whose sessions have
    /// expired.
    pub(crate) fn count_nodes(&mut self) {
        self.push_table(Arc::clone(self.effective_limits()), self.sessions.nodes());
    }
}

/// Each node's part of a limit. `None` if it would hold no token, or fill too slowly.
pub fn allowance(limit: &Limit) -> Option<Limit> {
    if !is_divisible(limit) {
        return None;
    }

    // The rate is divided by stretching its period, which needs no rounding.
    Some(Limit { tokens: limit.tokens, per_ns: limit.per_ns * RATE_PARTS, burst: limit.burst / BURST_PARTS })
}

/// The ledger's part of a limit: what the allowances of `nodes` nodes leave.
pub(crate) fn without_allowances(limit: &Limit, nodes: u64) -> Limit {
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
