//! Counts the accounts of a table against its bound, in total and by owner. Those of known keys do not count.

use std::collections::BTreeSet;

use world::capacity::is_within_share;

use super::shares::owner;
use super::standing::Standing;
use crate::ids::Key;
use crate::paged::Paged;

/// How many accounts with invented keys a known tenant can always have. They do not count against the bound.
pub(super) const KNOWN_TENANT_ALLOWANCE: u64 = 1024;
/// An owner with this fraction of the bound is large. The share of a smaller one is full only if the table is
/// more than 99 % full.
const LARGE_OWNER_DIVISOR: u64 = 128;
const PAGES: usize = 1 << 13;

/// Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Room {
    limit: u64,
    /// The accounts that count against `limit`.
    used: u64,
    by_owner: Paged<u64, Held>,
    large_owners: BTreeSet<u64>,
}

/// The accounts of one owner, by standing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Held {
    unknown: u64,
    of_known_tenant: u64,
    known: u64,
}

impl Held {
    fn counted(self) -> u64 {
        self.unknown + self.of_known_tenant.saturating_sub(KNOWN_TENANT_ALLOWANCE)
    }

    fn of_mut(&mut self, standing: Standing) -> &mut u64 {
        match standing {
            Standing::Unknown => &mut self.unknown,
            Standing::OfKnownTenant => &mut self.of_known_tenant,
            Standing::Known => &mut self.known,
        }
    }
}

/// A tenant has only one key in a quota that is keyed by tenant alone, so that key needs no share.
fn share_owner(key: Key) -> Option<u64> {
    let is_keyed_by_tenant_alone = key.tenant != 0 && key.value == key.tenant;
    if is_keyed_by_tenant_alone { None } else { Some(owner(key)) }
}

impl Room {
    pub fn new(limit: u64) -> Self {
        Self { limit, used: 0, by_owner: Paged::new(PAGES), large_owners: BTreeSet::new() }
    }

    pub fn limit(&self) -> u64 {
        self.limit
    }

    pub fn used(&self) -> u64 {
        self.used
    }

    pub fn is_half_full(&self) -> bool {
        self.used >= self.limit / 2
    }

    /// Whether the tenant has accounts whose keys have several parts.
    pub fn has_composite_keys(&self, tenant: u64) -> bool {
        self.by_owner.get(&tenant).is_some()
    }

    /// The owner with the most accounts that count, and their number. `None` if every owner is small.
    pub fn largest_owner(&self) -> Option<(u64, u64)> {
        let owners = self.large_owners.iter().map(|owner| (*owner, self.held(*owner).counted()));
        owners.max_by_key(|(_, counted)| *counted)
    }

    /// Whether `key` may open another account.
    pub fn admits(&self, key: Key, standing: Standing) -> bool {
        self.is_exempt(key, standing) || self.is_within(key, self.limit)
    }

    /// Whether another account of `key` would not count against the bound.
    pub fn is_exempt(&self, key: Key, standing: Standing) -> bool {
        match standing {
            Standing::Known => true,
            Standing::OfKnownTenant => self.held_with(key).of_known_tenant < KNOWN_TENANT_ALLOWANCE,
            Standing::Unknown => false,
        }
    }

    /// Whether the owner of `key` is within its share of `limit`.
    pub fn is_within(&self, key: Key, limit: u64) -> bool {
        is_within_share(self.held_with(key).counted(), self.used, limit)
    }

    /// `used` without what the largest owner holds beyond its share. Only that owner must make room for its excess.
    pub fn used_within_shares(&self) -> u64 {
        let Some((_, held)) = self.largest_owner() else { return self.used };
        let others = self.used - held;
        others + held.min(self.limit.saturating_sub(others) / 2)
    }

    /// Whether the owner of `key` must give up accounts.
    pub fn must_shrink(&self, key: Key, standing: Standing) -> bool {
        !self.admits(key, standing)
            && !is_within_share(self.held_with(key).counted(), self.used_within_shares(), self.limit)
    }

    /// Counts `accounts` more accounts of `key`, or fewer if the number is negative.
    pub fn count(&mut self, key: Key, standing: Standing, accounts: i64) {
        let changed = |count: u64| count.checked_add_signed(accounts).expect("a removed account was counted");
        let Some(owner) = share_owner(key) else {
            if standing != Standing::Known {
                self.used = changed(self.used);
            }
            return;
        };

        let mut held = self.held(owner);
        self.used -= held.counted();
        let count = held.of_mut(standing);
        *count = changed(*count);
        self.used += held.counted();

        if held == Held::default() {
            self.by_owner.remove(&owner);
        } else {
            self.by_owner.set(owner, held);
        }
        if held.counted() > self.limit / LARGE_OWNER_DIVISOR {
            self.large_owners.insert(owner);
        } else {
            self.large_owners.remove(&owner);
        }
    }

    fn held_with(&self, key: Key) -> Held {
        share_owner(key).map_or_default(|owner| self.held(owner))
    }

    fn held(&self, owner: u64) -> Held {
        self.by_owner.get(&owner).copied().unwrap_or_default()
    }
}
