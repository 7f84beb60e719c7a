//! The stored responses of a node, and their eviction.
//!
//! The entries are sharded by resource and audience. The byte counts are node-wide, because a quiet tenant's
//! one large response could be the largest holding of its shard. Their lock is taken last, and only when an
//! entry is added or removed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use world::BootNs;
use world::capacity::{Holdings, Owner, Usage};
use world::shards::{ShardGuard, Shards};

/// The memory charged for an entry, in addition to its headers and body.
const OVERHEAD_BYTES: usize = 1 << 10;
const SHARDS: usize = 16;

pub(super) type Digest = [u8; 32];

/// Whose share of the store a response counts against.
/// A hash compares much faster than a name, which keeps the node-wide lock short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Holder(u64);

impl Holder {
    pub fn of(owner: &Owner) -> Self {
        Self(BuildHasherDefault::<DefaultHasher>::default().hash_one(owner.without_address()))
    }
}

/// Ordered so that the responses for one resource, and among them those of one caller, are adjacent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    /// Host and target.
    pub resource: Digest,
    /// One of the digests of an [`Audience`](super::Audience).
    pub audience: Digest,
    /// The request's headers.
    pub variant: Digest,
}

impl Key {
    /// The keys of a resource: those of one audience, or of all.
    fn range(resource: Digest, audience: Option<Digest>) -> RangeInclusive<Self> {
        let bound = |byte| Self { resource, audience: audience.unwrap_or([byte; 32]), variant: [byte; 32] };
        bound(0)..=bound(u8::MAX)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub holder: Holder,
    pub at: BootNs,
    pub expires: BootNs,
    /// The `Vary` of a shared response, and otherwise empty. It is equal for all entries of one resource and
    /// audience, so that a lookup computes only one key.
    pub vary: Vec<HeaderName>,
    pub headers: HeaderMap,
    pub body: Bytes,
}

#[derive(Debug)]
pub(super) struct Store {
    shards: Shards<Entries>,
    /// Bytes by holder.
    holdings: Arc<Mutex<Holdings<Holder>>>,
    bytes_max: u64,
}

impl Store {
    pub fn new(bytes_max: usize) -> Self {
        let holdings = Arc::default();
        let shards =
            Shards::new(SHARDS, |_| Entries { holdings: Arc::clone(&holdings), ..Entries::default() });
        Self { shards, holdings, bytes_max: bytes_max as u64 }
    }

    fn shard(&self, resource: Digest, audience: Digest) -> ShardGuard<'_, Entries> {
        let hash = u64::from_le_bytes(std::array::from_fn(|index| resource[index] ^ audience[index]));
        self.shards.lock(self.shards.index_of(hash))
    }

    /// Bytes in use.
    pub fn usage(&self) -> Usage {
        Usage::undivided(self.holdings.lock().total(), self.bytes_max)
    }

    pub fn read<T>(&self, key: &Key, read: impl FnOnce(&Entry) -> T) -> Option<T> {
        self.shard(key.resource, key.audience).by_key.get(key).map(read)
    }

    /// See [`Entry::vary`]. `None`: there is no such entry.
    pub fn vary(&self, resource: Digest, audience: Digest) -> Option<Vec<HeaderName>> {
        self.shard(resource, audience).vary(resource, audience).map(<[HeaderName]>::to_vec)
    }

    pub fn insert(&self, key: Key, entry: Entry) {
        let now = entry.at;
        self.shard(key.resource, key.audience).insert(key, entry);

        while let Some(largest) = self.largest_holder_if_full()
            && let Some(evicted) = self.next_to_evict(now, largest)
        {
            self.remove(&evicted);
        }
    }

    fn largest_holder_if_full(&self) -> Option<Holder> {
        let holdings = self.holdings.lock();
        if holdings.total() <= self.bytes_max {
            return None;
        }
        holdings.largest().map(|(holder, _)| *holder)
    }

    /// An expired response, or else the oldest of the holder that has most. So one tenant's traffic evicts
    /// its own responses.
    fn next_to_evict(&self, now: BootNs, largest: Holder) -> Option<Key> {
        let mut oldest = None;
        for shard in self.shards.lock_each() {
            if let Some((_, expired)) = shard.by_expiry.first().filter(|(expires, _)| *expires < now) {
                return Some(*expired);
            }
            oldest = oldest.into_iter().chain(shard.oldest_of(largest)).min();
        }
        oldest.map(|(_, key)| key)
    }

    pub fn remove(&self, key: &Key) {
        self.shard(key.resource, key.audience).remove(key);
    }

    /// Drops the responses of one audience for a resource.
    pub fn invalidate(&self, resource: Digest, audience: Digest) {
        self.shard(resource, audience).invalidate(resource, Some(audience));
    }

    /// Drops the responses of every audience for a resource.
    pub fn invalidate_for_all(&self, resource: Digest) {
        for mut shard in self.shards.lock_each() {
            shard.invalidate(resource, None);
        }
    }
}

/// One shard.
#[derive(Debug, Default)]
struct Entries {
    by_key: BTreeMap<Key, Entry>,
    by_age: BTreeSet<(Holder, BootNs, Key)>,
    by_expiry: BTreeSet<(BootNs, Key)>,
    /// [`Store::holdings`].
    holdings: Arc<Mutex<Holdings<Holder>>>,
}

impl Entry {
    fn bytes(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        let vary = self.vary.iter().map(|name| size_of::<HeaderName>() + name.as_str().len());
        self.body.len() + headers.chain(vary).sum::<usize>() + OVERHEAD_BYTES
    }
}

impl Entries {
    fn remove(&mut self, key: &Key) {
        if let Some(entry) = self.by_key.remove(key) {
            self.holdings.lock().release(&entry.holder, entry.bytes() as u64);
            self.by_expiry.remove(&(entry.expires, *key));
            self.by_age.remove(&(entry.holder, entry.at, *key));
        }
    }

    /// Drops the responses for a resource: those of one audience, or of all.
    fn invalidate(&mut self, resource: Digest, audience: Option<Digest>) {
        let keys: Vec<Key> = self.by_key.range(Key::range(resource, audience)).map(|(key, _)| *key).collect();
        keys.iter().for_each(|key| self.remove(key));
    }

    /// See [`Entry::vary`]. `None`: there is no such entry.
    fn vary(&self, resource: Digest, audience: Digest) -> Option<&[HeaderName]> {
        let (_, entry) = self.by_key.range(Key::range(resource, Some(audience))).next()?;
        Some(entry.vary.as_slice())
    }

    fn insert(&mut self, key: Key, entry: Entry) {
        if self.vary(key.resource, key.audience).is_some_and(|vary| vary != entry.vary.as_slice()) {
            self.invalidate(key.resource, Some(key.audience));
        }
        self.remove(&key);

        self.holdings.lock().add(&entry.holder, entry.bytes() as u64);
        self.by_expiry.insert((entry.expires, key));
        self.by_age.insert((entry.holder, entry.at, key));
        self.by_key.insert(key, entry);
    }

    fn oldest_of(&self, holder: Holder) -> Option<(BootNs, Key)> {
        let lowest = Key { resource: [0; 32], audience: [0; 32], variant: [0; 32] };
        let (found, at, key) = self.by_age.range((holder, BootNs(0), lowest)..).next()?;
        (*found == holder).then_some((*at, *key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stores the responses in order, each with its tenant and expiry, in room for three. Returns the numbers
    /// of those left.
    fn survivors(responses: &[(&str, u64)]) -> Vec<u8> {
        let store = Store::new(3 * (OVERHEAD_BYTES + 10));
        for (number, (tenant, expires)) in (0..).zip(responses) {
            let entry = Entry {
                holder: Holder::of(&Owner::Client((*tenant).into())),
                at: BootNs(u64::from(number)),
                expires: BootNs(*expires),
                ..entry(vec![0; 10].into())
            };
            let key = Key { resource: [number; 32], audience: [0; 32], variant: [0; 32] };
            store.insert(key, entry);
        }
        assert_eq!(store.usage().used, 3 * (OVERHEAD_BYTES as u64 + 10));

        let mut numbers = Vec::new();
        for shard in store.shards.lock_each() {
            assert_eq!([shard.by_age.len(), shard.by_expiry.len()], [shard.by_key.len(); 2]);
            numbers.extend(shard.by_key.keys().map(|key| key.resource[0]));
        }
        numbers.sort_unstable();
        numbers
    }

    #[test]
    fn the_oldest_responses_are_evicted() {
        assert_eq!(survivors(&[("a", 99); 9]), [6, 7, 8]);
    }

    #[test]
    fn a_busy_tenant_evicts_only_its_own_responses_and_expired_ones() {
        let busy = [("busy", 99); 8];
        assert_eq!(survivors(&[&[("quiet", 99)], &busy[..]].concat()), [0, 7, 8]);
        assert_eq!(survivors(&[&[("quiet", 2)], &busy[..]].concat()), [6, 7, 8]);
    }

    #[test]
    fn the_callers_of_one_url_use_all_shards_and_a_delete_reaches_them() {
        let bytes_max = 64 << 20;
        let store = Store::new(bytes_max);
        let body = Bytes::from(vec![0; (64 << 10) - OVERHEAD_BYTES]);
        for caller in 0..2_000_u32 {
            let audience = auth::caller_id::hash(&[&caller.to_le_bytes()]);
            store.insert(Key { resource: [1; 32], audience, variant: [0; 32] }, entry(body.clone()));
        }
        assert_eq!(store.usage(), Usage::undivided(bytes_max as u64, bytes_max as u64));
        assert!(store.shards.lock_each().all(|shard| !shard.by_key.is_empty()));

        store.invalidate_for_all([1; 32]);

        assert_eq!(store.usage().used, 0);
    }

    fn entry(body: Bytes) -> Entry {
        Entry {
            holder: Holder::default(),
            at: BootNs(0),
            expires: BootNs(1),
            vary: Vec::new(),
            headers: HeaderMap::new(),
            body,
        }
    }
}
