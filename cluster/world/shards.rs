//! State that is split over several locks, so that requests for different keys rarely wait for each other.
//!
//! The number of shards does not depend on the machine, and no random hasher selects one, so the simulator
//! stays deterministic. A thread that holds several shards must lock them in ascending order.

use parking_lot::{Mutex, MutexGuard};

/// Aligned to a pair of cache lines, which processors fetch together, to prevent false sharing.
#[derive(Debug)]
#[repr(align(128))]
struct Shard<T>(Mutex<T>);

/// A locked shard.
pub type ShardGuard<'a, T> = MutexGuard<'a, T>;

/// A fixed number of values, each under its own lock.
#[derive(Debug)]
pub struct Shards<T>(Box<[Shard<T>]>);

impl<T> Shards<T> {
    /// Calls `value` with each index below `count`.
    ///
    /// # Panics
    /// If `count` is 0.
    pub fn new(count: usize, value: impl FnMut(usize) -> T) -> Self {
        assert!(count > 0, "there must be at least one shard");
        Self((0..count).map(value).map(Mutex::new).map(Shard).collect())
    }

    /// The index of the shard for `hash`. Consecutive numbers are spread evenly too (Fibonacci hashing).
    pub fn index_of(&self, hash: u64) -> usize {
        let mixed = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        ((mixed * self.0.len() as u64) >> 32) as usize
    }

    /// # Panics
    /// If there is no shard with this index.
    pub fn lock(&self, index: usize) -> ShardGuard<'_, T> {
        self.0[index].0.lock()
    }

    /// Locks each shard when the iterator reaches it, in ascending order. A loop holds one at a time.
    pub fn lock_each(&self) -> impl Iterator<Item = ShardGuard<'_, T>> {
        self.0.iter().map(|shard| shard.0.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_numbers_are_spread_evenly() {
        let shards = Shards::new(16, |_| 0_u32);
        for number in 0..1600 {
            *shards.lock(shards.index_of(number)) += 1;
        }
        assert!(shards.lock_each().all(|count| count.abs_diff(100) <= 5));
    }

    #[test]
    fn a_scan_holds_one_shard_at_a_time() {
        let shards = Shards::new(3, |index| index);
        for held in shards.lock_each() {
            let locked = Vec::from_iter((0..3_usize).filter(|index| shards.0[*index].0.is_locked()));
            assert_eq!(locked, [*held]);
        }
    }
}
