//! Caps what anonymous callers hold together, because further addresses and public routes cost an attacker
//! nothing.
//!
//! A visitor belongs to three groups: its route, its address, and all visitors. For its share, it counts as
//! holding a fraction of what the others in a group hold. With a third, the group approaches three quarters
//! of the resource. Unlike a fixed cap, this leaves a lone visitor, which may be a load balancer, the same
//! half as a tenant, and keeps room for the next.
//!
//! The replicated idempotency store applies these rules too, so changing them needs a new protocol version.

use std::collections::BTreeMap;

use config::ids::RouteName;
use serde::{Deserialize, Serialize};

use super::{ShareUsage, Usage};
use crate::client_address::ClientAddress;

/// One route or one address can hold this many times what is free: three quarters of the resource.
const GROUP_RATIO: u64 = 3;
/// All visitors can hold seven eighths.
const TOTAL_RATIO: u64 = 7;

/// The anonymous callers of one route at one address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Visitor {
    /// The client address, as reported by trusted proxies.
    pub address: ClientAddress,
    /// The route that matched the request.
    pub route: RouteName,
}

/// How much of one resource each group of visitors holds. Its methods take `None` for any other owner, which
/// is in no group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VisitorTotals {
    by_route: BTreeMap<RouteName, u64>,
    by_address: BTreeMap<ClientAddress, u64>,
    total: u64,
}

impl VisitorTotals {
    /// Records that `visitor` holds `amount` more.
    pub fn add(&mut self, visitor: Option<&Visitor>, amount: u64) {
        let Some(Visitor { address, route }) = visitor else { return };
        *self.by_route.entry(route.clone()).or_default() += amount;
        *self.by_address.entry(*address).or_default() += amount;
        self.total += amount;
    }

    /// Records that `visitor` has released `amount` of what it holds.
    pub fn release(&mut self, visitor: Option<&Visitor>, amount: u64) {
        let Some(Visitor { address, route }) = visitor else { return };
        subtract(&mut self.by_route, route, amount);
        subtract(&mut self.by_address, address, amount);
        self.total -= amount;
    }

    /// What all visitors of a route hold.
    pub fn held_on(&self, route: &RouteName) -> u64 {
        self.by_route.get(route).copied().unwrap_or(0)
    }

    /// What an address holds on all routes.
    pub fn held_by(&self, address: ClientAddress) -> u64 {
        self.by_address.get(&address).copied().unwrap_or(0)
    }

    /// The amount to pass to [`is_within_share`](super::is_within_share) for an owner that holds `held`
    /// itself.
    pub fn weighted(&self, visitor: Option<&Visitor>, held: u64) -> u64 {
        let Some(Visitor { address, route }) = visitor else { return held };
        let at_address = self.held_by(*address);
        // An address may be a load balancer. What it holds on other routes is exempt up to `held`, so that
        // two equally busy routes get a third each, as two tenants do.
        let exempt = at_address.min(2 * held);

        let for_route = self.held_on(route).saturating_sub(held) / GROUP_RATIO;
        let for_address = (at_address - exempt) / GROUP_RATIO;
        let for_total = (self.total - exempt) / TOTAL_RATIO;
        held + for_route.max(for_address).max(for_total)
    }

    /// Replaces the top owner of `usage` with a group that is closer to its cap, so that alerts cover the
    /// caps too.
    pub fn include_in(&self, usage: Usage) -> Usage {
        self.include_groups_in(usage, self.by_address.iter().max_by_key(|(_, held)| **held))
    }

    /// Like [`Self::include_in`], but omits the cap of an address on all routes, which takes a scan of every
    /// address.
    pub fn include_routes_in(&self, usage: Usage) -> Usage {
        self.include_groups_in(usage, None)
    }

    fn include_groups_in(&self, mut usage: Usage, address: Option<(&ClientAddress, &u64)>) -> Usage {
        let Some(top) = &mut usage.top else { return usage };

        let route = self.by_route.iter().max_by_key(|(_, held)| **held);
        let groups = [
            route.map(|(route, held)| (format!("route {route}"), *held, GROUP_RATIO)),
            address.map(|(address, held)| (address.to_string(), *held, GROUP_RATIO)),
            Some(("anonymous callers".to_owned(), self.total, TOTAL_RATIO)),
        ];

        let free = usage.limit.saturating_sub(usage.used);
        for (owner, used, ratio) in groups.into_iter().flatten() {
            let limit = ((free + used) * ratio).div_ceil(ratio + 1);
            if used.saturating_mul(top.limit) > top.used.saturating_mul(limit) {
                *top = ShareUsage { owner, used, limit };
            }
        }
        usage
    }
}

fn subtract<K: Ord>(totals: &mut BTreeMap<K, u64>, key: &K, amount: u64) {
    let Some(total) = totals.get_mut(key) else { return };
    *total -= amount;
    if *total == 0 {
        totals.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capacity::{Owner, is_within_share};
    use crate::testing::visitor;

    const LIMIT: u64 = 800;

    /// Lets each owner in turn take all that it can, up to `wanted`.
    fn fill(wanted: u64, owners: impl IntoIterator<Item = Owner>) -> VisitorTotals {
        let mut totals = VisitorTotals::default();
        for owner in owners {
            let mut held = 0;
            while held < wanted
                && is_within_share(totals.weighted(owner.visitor(), held), totals.total, LIMIT)
            {
                totals.add(owner.visitor(), 1);
                held += 1;
            }
        }
        totals
    }

    #[test]
    fn a_lone_visitor_gets_half_and_leaves_no_entry_behind() {
        let mut totals = fill(LIMIT, [visitor("shop", 1)]);
        assert_eq!(totals.total, 400);

        totals.release(visitor("shop", 1).visitor(), 400);
        assert_eq!(totals, VisitorTotals::default());
    }

    #[test]
    fn one_address_gets_a_third_on_each_of_two_routes_and_leaves_room_for_another_route() {
        let mut totals = VisitorTotals::default();
        let owners = [visitor("shop", 1), visitor("blog", 1)];
        for held in 0..LIMIT / 3 {
            for owner in &owners {
                assert!(is_within_share(totals.weighted(owner.visitor(), held), totals.total, LIMIT));
                totals.add(owner.visitor(), 1);
            }
        }

        assert!(is_within_share(totals.weighted(visitor("wiki", 1).visitor(), 0), totals.total, LIMIT));
    }

    #[test]
    fn each_group_stops_at_its_cap_and_is_reported_as_full() {
        let cases = [
            (fill(20, (0..50).map(|n| visitor("shop", n))), "route shop", 600),
            (fill(20, (0..50).map(|n| visitor(&format!("r{n}"), 1))), "address 192.0.2.1", 600),
            (fill(20, (0..50).map(|n| visitor(&format!("r{n}"), n))), "anonymous callers", 700),
        ];
        for (totals, owner, cap) in cases {
            let usage = totals.include_in(Usage::new(totals.total, LIMIT, Some(("a small owner", 1))));
            assert_eq!(usage.top, Some(ShareUsage { owner: owner.to_owned(), used: cap, limit: cap }));
        }
    }
}
