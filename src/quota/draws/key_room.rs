//! The node-wide bound on drawn keys, and each owner's share of it.
//!
//! Its lock is taken after those of the shards, and never for a draw from a key that is already counted.

use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use state::ids::{Key, LimitId};
use world::bounds::SizeBound;
use world::capacity::is_within_share;

/// The number of keys of each quota, or of each tenant that can have several in it.
type KeysByOwner = FxHashMap<(LimitId, u64), u64>;

#[derive(Debug)]
pub(super) struct KeyRoom {
    by_owner: Mutex<KeysByOwner>,
    /// Changes only under the lock of `by_owner`.
    total: AtomicU64,
    keys_max: u64,
}

impl KeyRoom {
    pub fn new(keys_max: usize) -> Self {
        Self { by_owner: Mutex::default(), total: AtomicU64::new(0), keys_max: keys_max as u64 }
    }

    pub fn is_crowded(&self) -> bool {
        self.total.load(Relaxed) > self.keys_max / 4
    }

    pub fn has_room_for(&self, key: Key) -> bool {
        self.fits(&self.by_owner.lock(), key)
    }

    /// Counts all of these keys, or none if one of them has no room.
    pub fn try_add(&self, keys: &[Key]) -> bool {
        let mut by_owner = self.by_owner.lock();
        if !keys.iter().all(|key| self.fits(&by_owner, *key)) {
            return false;
        }

        for key in keys {
            *by_owner.entry(owner(*key)).or_default() += 1;
        }
        self.total.fetch_add(keys.len() as u64, Relaxed);
        true
    }

    pub fn remove(&self, key: Key) {
        let mut by_owner = self.by_owner.lock();
        let Entry::Occupied(mut held) = by_owner.entry(owner(key)) else { return };

        *held.get_mut() -= 1;
        if *held.get() == 0 {
            held.remove();
        }
        self.total.fetch_sub(1, Relaxed);
    }

    fn fits(&self, by_owner: &KeysByOwner, key: Key) -> bool {
        let held = by_owner.get(&owner(key)).copied().unwrap_or(0);
        let fits = is_within_share(held, self.total.load(Relaxed), self.keys_max);
        if !fits {
            SizeBound::DrawnKeys.count_reached();
        }
        fits
    }
}

/// A quota that is keyed by tenant alone is one owner, because a tenant has only one of its keys.
fn owner(key: Key) -> (LimitId, u64) {
    (key.limit, if key.value == key.tenant { 0 } else { key.tenant })
}
