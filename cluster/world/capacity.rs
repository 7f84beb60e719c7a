//! Per-tenant shares of a bounded resource that all tenants use.
//!
//! One rule serves every such resource: an owner may grow only while it holds less than what is still free.
//! This is the dynamic threshold of shared-memory switches. One owner gets at most half, two that grow
//! together a third each, and an owner that holds nothing is admitted as long as anything is free. No share
//! has to be configured.

mod visitors;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;

use config::ids::{RouteName, TenantId};
use serde::{Deserialize, Serialize};

pub use self::visitors::{Visitor, VisitorTotals};

/// Whether an owner that holds `held` of the `used` units may take more.
pub fn is_within_share(held: u64, used: u64, limit: u64) -> bool {
    held < limit.saturating_sub(used)
}

/// The owner whose share a request counts against.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Owner {
    /// The caller's tenant.
    Tenant(TenantId),
    /// A caller without a tenant.
    Client(Arc<str>),
    /// All anonymous callers of a route.
    Route(RouteName),
    /// Those of them at one address.
    Visitor(Visitor),
}

impl Owner {
    /// Longer client names are truncated, because they are stored.
    pub const CLIENT_CHARS_MAX: usize = 256;

    /// The tenant if there is one, else the client, else the route.
    pub fn of(tenant: Option<&TenantId>, client: Option<&Arc<str>>, route: &RouteName) -> Self {
        match (tenant, client) {
            (Some(tenant), _) => Self::Tenant(tenant.clone()),
            (None, Some(client)) => Self::client(client),
            (None, None) => Self::Route(route.clone()),
        }
    }

    /// Narrows the anonymous callers of a route to those at `address`. Other owners are unchanged.
    #[inline]
    pub fn with_address(self, address: IpAddr) -> Self {
        match self {
            Self::Route(route) => Self::Visitor(Visitor { address: address.into(), route }),
            other => other,
        }
    }

    /// Widens a visitor to its route. Caches that evict from the largest owner need this, because a crowd of
    /// small visitors would otherwise displace the tenants.
    pub fn without_address(&self) -> Self {
        match self {
            Self::Visitor(visitor) => Self::Route(visitor.route.clone()),
            other => other.clone(),
        }
    }

    /// Set if the owner also counts in [`VisitorTotals`].
    #[inline]
    pub fn visitor(&self) -> Option<&Visitor> {
        match self {
            Self::Visitor(visitor) => Some(visitor),
            _ => None,
        }
    }

    /// The caller of this name that has no tenant.
    pub fn client(name: &Arc<str>) -> Self {
        if name.len() <= Self::CLIENT_CHARS_MAX {
            return Self::Client(Arc::clone(name));
        }
        Self::Client(name.chars().take(Self::CLIENT_CHARS_MAX).collect::<String>().into())
    }
}

impl Display for Owner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tenant(tenant) => write!(f, "tenant {tenant}"),
            Self::Client(client) => write!(f, "client {client:?}"),
            Self::Route(route) => write!(f, "route {route}"),
            Self::Visitor(Visitor { address, route }) => write!(f, "{address} on route {route}"),
        }
    }
}

/// How much of a resource each owner holds. Every operation is logarithmic in the number of owners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holdings<O> {
    by_owner: BTreeMap<O, u64>,
    by_amount: BTreeSet<(u64, O)>,
    total: u64,
}

impl<O> Default for Holdings<O> {
    fn default() -> Self {
        Self { by_owner: BTreeMap::new(), by_amount: BTreeSet::new(), total: 0 }
    }
}

impl<O: Clone + Ord> Holdings<O> {
    /// What all owners hold together.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// What one owner holds.
    pub fn held(&self, owner: &O) -> u64 {
        self.by_owner.get(owner).copied().unwrap_or(0)
    }

    /// The owner that holds the most, and how much.
    pub fn largest(&self) -> Option<(&O, u64)> {
        self.by_amount.last().map(|(amount, owner)| (owner, *amount))
    }

    /// Records that `owner` holds `amount` more. The caller checks the share.
    pub fn add(&mut self, owner: &O, amount: u64) {
        self.set(owner, self.held(owner) + amount);
    }

    /// Records that `owner` has released `amount`.
    pub fn release(&mut self, owner: &O, amount: u64) {
        self.set(owner, self.held(owner).saturating_sub(amount));
    }

    fn set(&mut self, owner: &O, amount: u64) {
        if let Some((owner, before)) = self.by_owner.remove_entry(owner) {
            self.by_amount.remove(&(before, owner));
            self.total -= before;
        }
        if amount > 0 {
            self.by_owner.insert(owner.clone(), amount);
            self.by_amount.insert((amount, owner.clone()));
            self.total += amount;
        }
    }
}

/// How full a resource is, for metrics and alerts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Units in use.
    pub used: u64,
    /// Capacity, in units.
    pub limit: u64,
    /// The owner that holds the most. `None` if the resource has no shares, or no owner holds any of it.
    pub top: Option<ShareUsage>,
}

/// How full one owner's share is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareUsage {
    /// The owner, for display.
    pub owner: String,
    /// Units that it holds.
    pub used: u64,
    /// Units that it can hold while the other owners keep theirs.
    pub limit: u64,
}

impl Usage {
    /// The usage of a resource that is divided by [`is_within_share`].
    pub fn new(used: u64, limit: u64, largest: Option<(impl Display, u64)>) -> Self {
        let top = largest.map(|(owner, held)| {
            let of_others = used.saturating_sub(held);
            let limit = limit.saturating_sub(of_others).div_ceil(2);
            ShareUsage { owner: owner.to_string(), used: held, limit }
        });
        Self { used, limit, top }
    }

    /// The usage of a resource without shares.
    pub fn undivided(used: u64, limit: u64) -> Self {
        Self { used, limit, top: None }
    }

    /// Adds the usage of the same resource on another thread.
    pub fn add(&mut self, other: &Self) {
        self.used += other.used;
        self.limit += other.limit;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(holdings: &mut Holdings<&'static str>, owner: &'static str) -> bool {
        let is_admitted = is_within_share(holdings.held(&owner), holdings.total(), 120);
        if is_admitted {
            holdings.add(&owner, 1);
        }
        is_admitted
    }

    #[test]
    fn one_owner_gets_half_and_the_next_half_of_the_rest() {
        let mut holdings = Holdings::default();
        let taken =
            ["a", "b"].map(|owner| (0..200).map(|_| usize::from(take(&mut holdings, owner))).sum::<usize>());
        assert_eq!(taken, [60, 30]);
        assert!(take(&mut holdings, "c"));
    }

    #[test]
    fn owners_that_grow_together_get_equal_shares() {
        let mut holdings = Holdings::default();
        for owner in ["a", "b"].repeat(200) {
            take(&mut holdings, owner);
        }
        assert_eq!([holdings.held(&"a"), holdings.held(&"b")], [40, 40]);
    }

    #[test]
    fn usage_names_the_largest_owner_and_the_limit_of_its_share() {
        let mut holdings = Holdings::default();
        holdings.add(&"a", 50);
        holdings.add(&"b", 30);
        holdings.release(&"a", 30);
        let usage = Usage::new(holdings.total(), 120, holdings.largest());
        assert_eq!(usage.top, Some(ShareUsage { owner: "b".to_owned(), used: 30, limit: 50 }));
        holdings.release(&"a", 20);
        holdings.release(&"b", 30);
        assert_eq!(holdings, Holdings::default());
    }

    #[test]
    fn a_long_client_name_is_truncated() {
        let long: Arc<str> = "ü".repeat(10_000).into();
        assert_eq!(Owner::client(&long), Owner::Client("ü".repeat(Owner::CLIENT_CHARS_MAX).into()));
    }
}
