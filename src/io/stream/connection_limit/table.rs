//! The open connections of a listener, in which evictions find their candidates.
//!
//! Connections take turns among the shards, because all of them may come from one address. Nothing holds
//! two shards at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use world::capacity::Holdings;
use world::client_address::ClientAddress;
use world::shards::Shards;

use super::{Activity, SAMPLE_SIZE};

const SHARDS: usize = 16;

#[derive(Debug)]
pub(super) struct ConnectionTable {
    shards: Shards<OpenConnections>,
    next_id: AtomicU64,
    /// The next sample begins at this ID, in the shard of this ID.
    cursor: AtomicU64,
}

#[derive(Debug, Default)]
struct OpenConnections {
    by_id: BTreeMap<u64, (Arc<Activity>, Option<ClientAddress>)>,
    by_owner: Holdings<ClientAddress>,
}

fn shard_of(id: u64) -> usize {
    id as usize % SHARDS
}

impl ConnectionTable {
    pub fn new() -> Self {
        let shards = Shards::new(SHARDS, |_| OpenConnections::default());
        Self { shards, next_id: AtomicU64::new(0), cursor: AtomicU64::new(0) }
    }

    /// Returns the connection's ID. Newer connections have higher IDs.
    pub fn insert(&self, activity: Arc<Activity>, owner: Option<ClientAddress>) -> u64 {
        let id = self.next_id.fetch_add(1, Relaxed);
        let mut shard = self.shards.lock(shard_of(id));
        shard.by_id.insert(id, (activity, owner));
        if let Some(owner) = owner {
            shard.by_owner.add(&owner, 1);
        }
        id
    }

    pub fn remove(&self, id: u64) {
        let mut shard = self.shards.lock(shard_of(id));
        if let Some((_, Some(owner))) = shard.by_id.remove(&id) {
            shard.by_owner.release(&owner, 1);
        }
    }

    pub fn busy_ids(&self) -> BTreeSet<u64> {
        let mut ids = BTreeSet::new();
        for shard in self.shards.lock_each() {
            let busy = shard.by_id.iter().filter(|(_, (activity, _))| activity.waiting_since().is_none());
            ids.extend(busy.map(|(id, _)| *id));
        }
        ids
    }

    /// Visits up to [`SAMPLE_SIZE`] connections, shard by shard. The next call continues behind them.
    pub fn visit_sample(&self, mut visit: impl FnMut(u64, &Arc<Activity>)) {
        let start = self.cursor.load(Relaxed);
        let mut cursor = start;
        let mut visited = 0;

        // The last step returns to the first shard, for its connections before the cursor.
        for step in 0..=SHARDS {
            let ids = match step {
                0 => start..u64::MAX,
                SHARDS => 0..start,
                _ => 0..u64::MAX,
            };
            let shard = self.shards.lock((shard_of(start) + step) % SHARDS);
            for (id, (activity, _)) in shard.by_id.range(ids).take(SAMPLE_SIZE - visited) {
                visit(*id, activity);
                cursor = id + SHARDS as u64;
                visited += 1;
            }
            if visited == SAMPLE_SIZE {
                break;
            }
        }
        self.cursor.store(cursor, Relaxed);
    }

    pub fn held_by(&self, owner: ClientAddress) -> u64 {
        self.shards.lock_each().map(|shard| shard.by_owner.held(&owner)).sum()
    }

    /// The address that holds more than half of `connections_max`, and its number of connections.
    pub fn majority(&self, connections_max: usize) -> Option<(ClientAddress, u64)> {
        // Such an address also holds more than half of at least one shard.
        let mut candidates = BTreeSet::new();
        for shard in self.shards.lock_each() {
            if let Some((owner, held)) = shard.by_owner.largest()
                && held * 2 > shard.by_id.len() as u64
            {
                candidates.insert(*owner);
            }
        }

        let mut totals = candidates.into_iter().map(|owner| (owner, self.held_by(owner)));
        totals.find(|(_, held)| held * 2 > connections_max as u64)
    }

    /// Up to [`SAMPLE_SIZE`] connections of `owner` that are not evicted yet: the newest of each shard.
    pub fn newest_of(&self, owner: ClientAddress) -> Vec<(u64, Arc<Activity>)> {
        let mut newest = Vec::new();
        for shard in self.shards.lock_each() {
            let owned = shard.by_id.iter().rev().filter(|(_, (_, other))| *other == Some(owner));
            let candidates = owned.filter(|(_, (activity, _))| !activity.is_evicted());
            for (id, (activity, _)) in candidates.take(SAMPLE_SIZE / SHARDS) {
                newest.push((*id, Arc::clone(activity)));
            }
        }
        newest
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn address(host: u8) -> ClientAddress {
        IpAddr::from([192, 0, 2, host]).into()
    }

    #[test]
    fn consecutive_samples_visit_every_connection_equally_often() {
        for count in [1, 17, SAMPLE_SIZE, 100, 2_000] {
            let table = ConnectionTable::new();
            for _ in 0..count {
                table.insert(Arc::default(), None);
            }

            let mut visits = vec![0_usize; count];
            for _ in 0..count {
                table.visit_sample(|id, _| visits[id as usize] += 1);
            }

            assert_eq!(visits, vec![count.min(SAMPLE_SIZE); count]);
        }
    }

    #[test]
    fn the_majority_is_counted_over_all_threads_and_shards() {
        let table = ConnectionTable::new();
        std::thread::scope(|scope| {
            for host in [1, 1, 2, 3] {
                let table = &table;
                scope.spawn(move || {
                    for _ in 0..250 {
                        let closed = table.insert(Arc::default(), Some(address(host)));
                        table.insert(Arc::default(), Some(address(host)));
                        table.remove(closed);
                    }
                });
            }
        });
        assert_eq!(table.majority(1_001), None);

        table.insert(Arc::default(), Some(address(1)));

        assert_eq!(table.majority(1_001), Some((address(1), 501)));
    }
}
