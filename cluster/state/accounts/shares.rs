//! Counts the entries of a bounded table by owner, so that no tenant can fill it.

use world::capacity::is_within_share;

use crate::ids::Key;
use crate::paged::{PageKey, Paged};

const PAGES: usize = 1 << 10;

/// A hash, such as that of a tenant.
impl PageKey for u64 {
    fn number(&self) -> u64 {
        *self
    }
}

/// The tenant of a key, or else its quota.
pub(super) fn owner(key: Key) -> u64 {
    if key.tenant == 0 { key.limit.0 } else { key.tenant }
}

/// Cheap to clone. An entry without an owner counts only towards the total.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shares {
    limit: u64,
    total: u64,
    by_owner: Paged<u64, u64>,
}

impl Shares {
    pub fn new(limit: u64) -> Self {
        Self { limit, total: 0, by_owner: Paged::new(PAGES) }
    }

    pub fn limit(&self) -> u64 {
        self.limit
    }

    pub fn total(&self) -> u64 {
        self.total
    }

    pub fn is_half_full(&self) -> bool {
        self.total >= self.limit / 2
    }

    pub fn held(&self, owner: u64) -> u64 {
        self.by_owner.get(&owner).copied().unwrap_or(0)
    }

    pub fn has_room(&self, owner: Option<u64>) -> bool {
        is_within_share(owner.map_or(0, |owner| self.held(owner)), self.total, self.limit)
    }

    pub fn add(&mut self, owner: Option<u64>) {
        self.total += 1;
        if let Some(owner) = owner {
            self.by_owner.set(owner, self.held(owner) + 1);
        }
    }

    pub fn remove(&mut self, owner: Option<u64>) {
        self.total -= 1;
        let Some(owner) = owner else { return };
        match self.held(owner) {
            0 | 1 => self.by_owner.remove(&owner),
            held => self.by_owner.set(owner, held - 1),
        };
    }
}
