//! What an account has left, as far as this node knows.

use super::cell::Cell;
use super::prefetch::PREFETCH_DIVISOR;
use super::request::{Included, Status};
use crate::accounts::{Position, UNLIMITED};

/// What the account has left after this node's unreported usage.
pub(super) fn remaining(position: &Position<'_>, cell: Option<&Cell>) -> i128 {
    let balance = &position.balance;
    let Some(cell) = cell else { return balance.remaining };

    let left = balance.remaining - i128::from(cell.consumed(position.quota));
    if balance.topped_up == 0 {
        return left;
    }

    // What a higher limit has admitted before a downgrade does not spend the grants.
    let earlier_costs = cell.unbooked().flat_map(|usage| usage.by_terms.before_downgrade(position.amounts()));
    let Some(earlier) = earlier_costs.reduce(u64::saturating_add) else { return left };
    let used = cell.unbooked().map(|usage| usage.used).fold(0, u64::saturating_add);
    let unspent_grants = balance.remaining.min(balance.topped_up.into());
    left.max(unspent_grants - i128::from(used.saturating_sub(earlier)))
}

/// The figures for response headers.
pub(super) fn status(position: &Position<'_>, cell: Option<&Cell>) -> Status {
    let balance = &position.balance;
    let limit =
        if balance.limit == UNLIMITED { None } else { Some(balance.limit.saturating_add(balance.granted)) };

    // A small limit is never prefetched, so the leases of other nodes pay for requests that have already
    // arrived.
    let mut reserved = cell.map_or(0, |cell| cell.reserved);
    if limit.is_some_and(|limit| limit < PREFETCH_DIVISOR) {
        let leased_elsewhere = balance.leased.saturating_sub(cell.map_or(0, |cell| cell.leased));
        reserved = reserved.saturating_add(leased_elsewhere);
    }

    let remaining = if position.is_slots {
        balance.free + i128::from(cell.map_or(0, |cell| cell.available))
    } else {
        remaining(position, cell) - i128::from(reserved)
    };

    let included = position.included.map(|included| {
        let limit = included.saturating_add(balance.granted);
        let unbooked = cell.into_iter().flat_map(Cell::unbooked);
        let reserved_or_unbooked = unbooked.fold(reserved, |sum, usage| sum.saturating_add(usage.used));
        let covered = included.max(balance.used_under_earlier_limits).saturating_add(balance.granted);
        let remaining = covered.saturating_sub(balance.used).saturating_sub(reserved_or_unbooked);
        Included { limit, remaining }
    });

    Status {
        limit,
        included,
        remaining: u64::try_from(remaining.max(0)).unwrap_or(u64::MAX),
        period: position.period,
    }
}
