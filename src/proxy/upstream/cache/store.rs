//! The stored responses of a node, and their eviction.
//!
//! The entries are sharded by resource and audience. The byte counts are node-wide, because a quiet tenant's
//! one large response could be the largest holding of its shard. Their lock is taken last, and only when an
//! entry is added or removed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{HeaderMap, HeaderName};
use http::{Response, StatusCode};
use parking_lot::Mutex;
use state::cache_purges::Selection;
use world::BootNs;
use world::capacity::{Holdings, Owner, Usage, is_within_share};
use world::shards::{ShardGuard, Shards};

use super::provenance::Provenance;
use crate::upstream::cache_control;

/// The memory charged for an entry, in addition to its headers and body.
const OVERHEAD_BYTES: usize = 1 << 10;
const SHARDS: usize = 16;
const LOWEST_KEY: Key = Key { resource: [0; 32], audience: [0; 32], variant: [0; 32] };

pub(super) type Digest = [u8; 32];

/// Whose share of the store a response counts against.
/// A hash compares much faster than a name, which keeps the node-wide lock short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Holder(u64);

impl Holder {
    pub fn of(owner: &Owner) -> Self {
        Self(hash_of(owner.without_address()))
    }
}

fn hash_of(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// Ordered so that the responses for one resource, and among them those of one caller, are adjacent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    /// The URL.
    pub resource: Digest,
    /// Who may receive the response.
    pub audience: Digest,
    /// The request's headers.
    pub variant: Digest,
}

impl Key {
    /// The keys of a resource: those of one audience, or of all.
    pub fn range(resource: Digest, audience: Option<Digest>) -> RangeInclusive<Self> {
        let bound = |byte| Self { resource, audience: audience.unwrap_or([byte; 32]), variant: [byte; 32] };
        bound(0)..=bound(u8::MAX)
    }
}

#[derive(Debug)]
pub(super) struct Entry {
    pub holder: Holder,
    pub provenance: Provenance,
    /// When its request was sent.
    pub at: BootNs,
    /// Until when it is served without an upstream request.
    pub fresh_until: BootNs,
    /// From when it is evicted first.
    pub expires: BootNs,
    /// Whether a request with a credential that the gateway does not verify may get it.
    pub is_public: bool,
    /// The headers in [`Key::variant`]. It is equal for all entries of one resource and audience, so that a
    /// lookup computes only one key.
    pub vary: Vec<HeaderName>,
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

#[derive(Clone, Debug)]
pub(super) struct Store {
    shards: Arc<Shards<Entries>>,
    /// The bytes of bodies that are being read, by holder.
    reserved: Arc<Mutex<Holdings<Holder>>>,
    /// Bytes by holder.
    holdings: Arc<Mutex<Holdings<Holder>>>,
    bytes_max: u64,
}

/// Room for a body that is being read. All reservations together take at most half of the store.
#[derive(Debug)]
pub(super) struct Reservation {
    store: Store,
    holder: Holder,
    now: BootNs,
    bytes: u64,
}

impl Reservation {
    /// Evicts entries to make room. Returns `false` if the holder's other reservations leave none.
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        let more = (bytes as u64).saturating_sub(self.bytes);
        if more == 0 {
            return true;
        }

        {
            let mut reserved = self.store.reserved.lock();
            let limit = self.store.bytes_max / 2;
            let used = reserved.total();
            if used + more > limit || !is_within_share(reserved.held(&self.holder), used, limit) {
                return false;
            }
            reserved.add(&self.holder, more);
        }
        self.bytes += more;
        self.store.evict(self.now);
        true
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.store.reserved.lock().release(&self.holder, self.bytes);
    }
}

impl Store {
    pub fn new(bytes_max: usize) -> Self {
        let holdings = Arc::default();
        let shards =
            Shards::new(SHARDS, |_| Entries { holdings: Arc::clone(&holdings), ..Entries::default() });
        Self { shards: Arc::new(shards), reserved: Arc::default(), holdings, bytes_max: bytes_max as u64 }
    }

    fn shard(&self, resource: Digest, audience: Digest) -> ShardGuard<'_, Entries> {
        let hash = u64::from_le_bytes(std::array::from_fn(|index| resource[index] ^ audience[index]));
        self.shards.lock(self.shards.index_of(hash))
    }

    /// Bytes in use.
    pub fn usage(&self) -> Usage {
        let reserved = self.reserved.lock().total();
        Usage::undivided(reserved + self.holdings.lock().total(), self.bytes_max)
    }

    pub fn reservation(&self, holder: Holder, now: BootNs) -> Reservation {
        Reservation { store: self.clone(), holder, now, bytes: 0 }
    }

    pub fn get(&self, key: &Key) -> Option<Arc<Entry>> {
        self.shard(key.resource, key.audience).by_key.get(key).cloned()
    }

    /// See [`Entry::vary`]. `None`: there is no such entry.
    pub fn vary(&self, resource: Digest, audience: Digest) -> Option<Vec<HeaderName>> {
        self.shard(resource, audience).vary(resource, audience).map(<[HeaderName]>::to_vec)
    }

    pub fn insert(&self, key: Key, entry: Arc<Entry>) {
        let now = entry.at;
        self.shard(key.resource, key.audience).insert(key, entry);
        self.evict(now);
    }

    fn evict(&self, now: BootNs) {
        while let Some(largest) = self.largest_holder_if_full()
            && let Some(evicted) = self.next_to_evict(now, largest)
        {
            self.remove(&evicted);
        }
    }

    fn largest_holder_if_full(&self) -> Option<Holder> {
        let reserved = self.reserved.lock().total();
        let holdings = self.holdings.lock();
        if reserved + holdings.total() <= self.bytes_max {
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

    /// Returns whether it has removed anything.
    pub fn purge(&self, selection: &Selection) -> bool {
        let label = match selection {
            Selection::Route { group: Some(group), .. } | Selection::Upstream { group: Some(group), .. } => {
                Some(hash_of(group))
            }
            Selection::Route { route, .. } => Some(hash_of(route)),
            Selection::Upstream { .. } => None,
        };
        let mut has_removed = false;
        for mut shard in self.shards.lock_each() {
            let count = shard.by_key.len();
            shard.remove_where(label, |entry| entry.provenance.is_in(selection));
            has_removed |= shard.by_key.len() < count;
        }
        has_removed
    }

    pub fn clear(&self) {
        for mut shard in self.shards.lock_each() {
            shard.remove_where(None, |_| true);
        }
    }
}

/// One shard.
#[derive(Debug, Default)]
struct Entries {
    by_key: BTreeMap<Key, Arc<Entry>>,
    /// See [`Entry::labels`].
    by_label: BTreeSet<(u64, Key)>,
    by_age: BTreeSet<(Holder, BootNs, Key)>,
    by_expiry: BTreeSet<(BootNs, Key)>,
    /// [`Store::holdings`].
    holdings: Arc<Mutex<Holdings<Holder>>>,
}

impl Entry {
    pub fn response(&self) -> Response<Bytes> {
        let mut response = Response::new(self.body.clone());
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers.clone();
        response
    }

    /// The value of its `Age` header.
    pub fn age_s(&self, now: BootNs) -> u64 {
        cache_control::age_s(&self.headers).saturating_add(now.since(self.at) / 1_000_000_000)
    }

    /// The hashes of its route and its groups, by which a purge finds it without a scan.
    fn labels(&self) -> impl Iterator<Item = u64> {
        self.provenance.groups.iter().map(hash_of).chain([hash_of(&self.provenance.route)])
    }

    fn bytes(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        let vary = self.vary.iter().map(|name| size_of::<HeaderName>() + name.as_str().len());
        self.body.len() + headers.chain(vary).sum::<usize>() + self.provenance.bytes() + OVERHEAD_BYTES
    }
}

impl Entries {
    fn remove(&mut self, key: &Key) {
        if let Some(entry) = self.by_key.remove(key) {
            self.holdings.lock().release(&entry.holder, entry.bytes() as u64);
            self.by_expiry.remove(&(entry.expires, *key));
            self.by_age.remove(&(entry.holder, entry.at, *key));
            for label in entry.labels() {
                self.by_label.remove(&(label, *key));
            }
        }
    }

    /// Visits only the entries with `label`, if that is set.
    fn remove_where(&mut self, label: Option<u64>, is_removed: impl Fn(&Entry) -> bool) {
        let candidates: Vec<Key> = match label {
            Some(label) => {
                let labelled = self.by_label.range((label, LOWEST_KEY)..).take_while(|(it, _)| *it == label);
                labelled.map(|(_, key)| *key).collect()
            }
            None => self.by_key.keys().copied().collect(),
        };
        for key in candidates {
            if self.by_key.get(&key).is_some_and(|entry| is_removed(entry)) {
                self.remove(&key);
            }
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

    fn insert(&mut self, key: Key, entry: Arc<Entry>) {
        if self.vary(key.resource, key.audience).is_some_and(|vary| vary != entry.vary.as_slice()) {
            self.invalidate(key.resource, Some(key.audience));
        }
        self.remove(&key);

        self.holdings.lock().add(&entry.holder, entry.bytes() as u64);
        self.by_expiry.insert((entry.expires, key));
        self.by_age.insert((entry.holder, entry.at, key));
        self.by_label.extend(entry.labels().map(|label| (label, key)));
        self.by_key.insert(key, entry);
    }

    fn oldest_of(&self, holder: Holder) -> Option<(BootNs, Key)> {
        let (found, at, key) = self.by_age.range((holder, BootNs(0), LOWEST_KEY)..).next()?;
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
            store.insert(key, Arc::new(entry));
        }
        assert_eq!(store.usage().used, 3 * (OVERHEAD_BYTES as u64 + 10));

        let mut numbers = Vec::new();
        for shard in store.shards.lock_each() {
            assert_eq!(
                [shard.by_age.len(), shard.by_expiry.len(), shard.by_label.len()],
                [shard.by_key.len(); 3]
            );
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
            store
                .insert(Key { resource: [1; 32], audience, variant: [0; 32] }, Arc::new(entry(body.clone())));
        }
        assert_eq!(store.usage(), Usage::undivided(bytes_max as u64, bytes_max as u64));
        assert!(store.shards.lock_each().all(|shard| !shard.by_key.is_empty()));

        store.invalidate_for_all([1; 32]);

        assert_eq!(store.usage().used, 0);
    }

    #[test]
    fn bodies_that_are_being_read_count_against_the_bound_and_leave_room_for_another_tenant() {
        let store = Store::new(4_000);
        store.insert(LOWEST_KEY, Arc::new(entry(vec![0; 2_500].into())));
        let reserve = |holder, bytes| {
            let mut reservation = store.reservation(Holder(holder), BootNs(0));
            reservation.grow_to(bytes).then_some(reservation)
        };

        let reservations = [reserve(1, 1_000), reserve(1, 1), reserve(2, 1_001), reserve(2, 1_000)];

        assert_eq!(reservations.each_ref().map(Option::is_some), [true, false, false, true]);
        assert_eq!(store.usage().used, 2_000, "the entry was evicted");
        drop(reservations);
        assert_eq!(store.usage().used, 0);
    }

    #[test]
    fn the_age_of_a_response_saturates() {
        let headers = HeaderMap::from_iter([(http::header::AGE, u64::MAX.into())]);

        assert_eq!(Entry { headers, ..entry(Bytes::new()) }.age_s(BootNs(2_000_000_000)), u64::MAX);
    }

    fn entry(body: Bytes) -> Entry {
        Entry {
            holder: Holder::default(),
            provenance: Provenance::of_route("v1"),
            fresh_until: BootNs(0),
            is_public: false,
            status: StatusCode::OK,
            at: BootNs(0),
            expires: BootNs(1),
            vary: Vec::new(),
            headers: HeaderMap::new(),
            body,
        }
    }
}
