//! The token cache: verified JWTs, API keys and introspection results.
//!
//! A hit costs one lookup in a lock-free concurrent map, keyed by the last bytes of the signature, and one
//! comparison of the whole token: if two tokens share these bytes, the other one is a miss. Only verified
//! tokens are stored, so invalid ones cannot fill the map. Times, issuer, scopes and claims are checked on
//! every hit: the cache only saves the signature check and the parsing.
//!
//! The auth actor is the only writer. Eviction uses the CLOCK algorithm: an entry that was used since the
//! hand last passed stays for another round. An owner that holds half of a full cache evicts no live entry of
//! another owner. While the cache has room, the hand drops only expired tokens, so that memory follows the
//! number of valid ones.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use config::ids::{IssuerName, TenantId};
use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;
use state::ids::Revision;
use world::UnixMs;
use world::capacity::{Holdings, ShareUsage, Usage};

use super::identity::{Identity, Verified};

/// Entries that each insert checks for expiry. More than one, so that cleanup outruns the inserts.
const SWEEP_COUNT: usize = 3;

/// The published side of the cache, which all data-plane threads read.
#[derive(Debug)]
pub struct Cache {
    entries: papaya::HashMap<Tail, Entry, FxBuildHasher>,
    entries_max: usize,
    /// The owner with the most entries, and their number.
    top: Mutex<Option<(CacheOwner, u64)>>,
    hits: AtomicU64,
    misses: AtomicU64,
}

/// The last eight bytes of a token, which are part of its signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Tail(u64);

impl Tail {
    fn of(token: &str) -> Option<Self> {
        token.as_bytes().last_chunk::<8>().map(|bytes| Self(u64::from_le_bytes(*bytes)))
    }
}

#[derive(Debug)]
pub(super) struct Entry {
    token: Box<str>,
    /// The revision of the verifiers that accepted the token.
    since: Revision,
    verified: Verified,
    /// The version of the keyring against which revocation was checked.
    keyring_version: u64,
    used: AtomicBool,
}

impl Entry {
    pub(super) fn new(token: &str, since: Revision, verified: Verified, keyring_version: u64) -> Self {
        Self { token: token.into(), since, verified, keyring_version, used: AtomicBool::new(false) }
    }

    fn owner(&self) -> CacheOwner {
        CacheOwner::of(&self.verified.identity)
    }
}

/// Whose share an entry counts against.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CacheOwner {
    Tenant(TenantId),
    Client(Arc<str>),
    /// The tokens of an issuer that name neither a tenant nor a client.
    Issuer(Option<IssuerName>),
}

impl CacheOwner {
    fn of(identity: &Identity) -> Self {
        match (&identity.tenant, &identity.client) {
            (Some(tenant), _) => Self::Tenant(tenant.clone()),
            (None, Some(client)) => Self::Client(client.clone()),
            (None, None) => Self::Issuer(identity.token.as_ref().map(|token| token.issuer.clone())),
        }
    }
}

impl fmt::Display for CacheOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tenant(tenant) => write!(f, "tenant {tenant}"),
            Self::Client(client) => write!(f, "client {client:?}"),
            Self::Issuer(Some(issuer)) => write!(f, "issuer {issuer}"),
            Self::Issuer(None) => f.write_str("unnamed clients"),
        }
    }
}

/// The size of the cache, and its hits and misses since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheStats {
    pub entries: u64,
    pub hits: u64,
    pub misses: u64,
}

impl Cache {
    /// Holds up to `entries_max` tokens; 0 disables the cache.
    pub fn new(entries_max: u32) -> Self {
        Self {
            entries: papaya::HashMap::with_hasher(FxBuildHasher),
            entries_max: entries_max as usize,
            top: Mutex::default(),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.entries_max > 0
    }

    /// The result of verifying exactly this token with the verifiers of revision `since`, and the keyring
    /// version against which it was checked. The caller checks the token's validity period.
    pub fn get(&self, token: &str, since: Revision) -> Option<(Verified, u64)> {
        let found = self.get_uncounted(token, since);
        let counter = if found.is_some() { &self.hits } else { &self.misses };
        counter.fetch_add(1, Ordering::Relaxed);
        found
    }

    /// Like [`Cache::get`], without counting a hit or a miss.
    pub(super) fn get_uncounted(&self, token: &str, since: Revision) -> Option<(Verified, u64)> {
        let entries = self.entries.pin();
        let entry = entries.get(&Tail::of(token)?)?;
        if entry.since != since || *entry.token != *token {
            return None;
        }

        if !entry.used.load(Ordering::Relaxed) {
            entry.used.store(true, Ordering::Relaxed);
        }
        Some((entry.verified.clone(), entry.keyring_version))
    }

    pub fn usage(&self) -> Usage {
        let used = self.entries.len() as u64;
        let limit = self.entries_max as u64;

        let top = self.top.lock().as_ref().map(|(owner, held)| {
            // An owner may fill whatever the others leave free, and half of the cache in any case.
            let held_by_others = used.saturating_sub(*held);
            let share = limit.saturating_sub(held_by_others).max(limit / 2);
            ShareUsage { owner: owner.to_string(), used: *held, limit: share }
        });
        Usage { used, limit, top }
    }

    pub fn stats(&self) -> CacheStats {
        CacheStats {
            entries: self.entries.len() as u64,
            hits: self.hits.load(Ordering::Relaxed),
            misses: self.misses.load(Ordering::Relaxed),
        }
    }
}

/// The write side of a [`Cache`]. At most one may exist at a time.
pub(super) struct CacheWriter {
    cache: Arc<Cache>,
    /// The keys of all entries. The hand of the clock is at the front.
    order: VecDeque<Tail>,
    holdings: Holdings<CacheOwner>,
}

impl CacheWriter {
    /// Adopts the entries that an earlier writer has published.
    pub(super) fn new(cache: Arc<Cache>) -> Self {
        let mut order = Vec::new();
        let mut holdings = Holdings::default();
        for (tail, entry) in &cache.entries.pin() {
            order.push(*tail);
            holdings.add(&entry.owner(), 1);
        }
        order.sort_unstable();
        Self { cache, order: order.into(), holdings }
    }

    pub(super) fn insert(&mut self, entry: Entry, now: UnixMs) {
        if !self.cache.is_enabled() {
            return;
        }
        let Some(tail) = Tail::of(&entry.token) else { return };

        let owner = entry.owner();
        let replaced = self.cache.entries.pin().get(&tail).map(Entry::owner);
        match replaced {
            // The new entry takes the position of the old one.
            Some(replaced) => self.holdings.release(&replaced, 1),
            None => {
                if self.order.len() >= self.cache.entries_max {
                    self.evict(&owner, entry.since, now);
                } else {
                    self.sweep(now);
                }
                self.order.push_back(tail);
            }
        }

        self.holdings.add(&owner, 1);
        self.cache.entries.pin().insert(tail, entry);
        *self.cache.top.lock() = self.holdings.largest().map(|(owner, held)| (owner.clone(), held));
    }

    /// Advances the hand by a few entries, and removes those that have expired.
    fn sweep(&mut self, now: UnixMs) {
        let entries = self.cache.entries.pin();
        for _ in 0..SWEEP_COUNT.min(self.order.len()) {
            let Some(tail) = self.order.pop_front() else { return };
            match entries.get(&tail).filter(|entry| entry.verified.times.until <= now) {
                Some(expired) => {
                    self.holdings.release(&expired.owner(), 1);
                    entries.remove(&tail);
                }
                None => self.order.push_back(tail),
            }
        }
    }

    /// Removes one entry to make room for one of `inserter`, verified at `revision`.
    fn evict(&mut self, inserter: &CacheOwner, revision: Revision, now: UnixMs) {
        let inserter_holds_half = self.holdings.held(inserter) * 2 >= self.cache.entries_max as u64;
        let entries = self.cache.entries.pin();

        // Readers may set `used` again behind the hand, so only the first round grants second chances.
        let mut second_chances = self.order.len();
        while let Some(tail) = self.order.pop_front() {
            let Some(entry) = entries.get(&tail) else { return };
            let owner = entry.owner();

            let is_live = entry.since >= revision && entry.verified.times.check(now).is_ok();
            let is_protected = inserter_holds_half && owner != *inserter;
            // A second chance clears `used`, so the entry must be used again to survive the next round.
            let take_second_chance = || second_chances > 0 && entry.used.swap(false, Ordering::Relaxed);
            let stays = is_live && (is_protected || take_second_chance());
            if !stays {
                entries.remove(&tail);
                self.holdings.release(&owner, 1);
                return;
            }

            second_chances = second_chances.saturating_sub(1);
            self.order.push_back(tail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Validity;
    use crate::testing::{NOW, verified_token};

    fn cache(entries_max: u32) -> (Arc<Cache>, CacheWriter) {
        let cache = Arc::new(Cache::new(entries_max));
        (cache.clone(), CacheWriter::new(cache))
    }

    /// Inserts the tenant's token of this number, and returns it.
    fn insert_at(writer: &mut CacheWriter, tenant: &str, number: u32, revision: u64) -> String {
        let token = format!("{tenant:.3}{number:05}");
        writer.insert(Entry::new(&token, Revision(revision), verified_token(tenant).1, 7), NOW);
        token
    }

    fn insert(writer: &mut CacheWriter, tenant: &str, number: u32) -> String {
        insert_at(writer, tenant, number, 1)
    }

    #[test]
    fn a_token_is_served_only_for_the_revision_that_verified_it() {
        let (cache, mut writer) = cache(4);
        let token = insert(&mut writer, "acme", 1);
        assert_eq!(cache.get(&token, Revision(1)), Some((verified_token("acme").1, 7)));
        assert_eq!(cache.get(&token, Revision(2)), None);
    }

    #[test]
    fn a_token_that_only_shares_its_tail_is_a_miss() {
        let (cache, mut writer) = cache(4);
        let (token, verified) = verified_token("acme");
        writer.insert(Entry::new(&token, Revision(1), verified, 7), NOW);
        assert_eq!(cache.get(&format!("x{token}"), Revision(1)), None);
        assert_eq!(cache.get(&token[token.len() - 8..], Revision(1)), None);
        assert_eq!(cache.get("short", Revision(1)), None);
    }

    #[test]
    fn the_cache_stays_bounded_and_keeps_recently_used_tokens() {
        // given a cache of four, and one token that is used all the time
        let (cache, mut writer) = cache(4);
        let hot = insert(&mut writer, "hot", 0);
        // when a hundred others are inserted
        for number in 0..100 {
            insert(&mut writer, &format!("ten{number}"), number);
            assert!(cache.get(&hot, Revision(1)).is_some(), "after {number}");
            assert!(cache.stats().entries <= 4);
        }
    }

    #[test]
    fn an_insert_succeeds_when_every_entry_was_recently_used() {
        let (cache, mut writer) = cache(3);
        for number in 0..20 {
            let token = insert(&mut writer, &format!("ten{number}"), number);
            assert!(cache.get(&token, Revision(1)).is_some());
            assert!(cache.stats().entries <= 3);
        }
    }

    #[test]
    fn expired_tokens_are_dropped_long_before_the_cache_is_full() {
        // given a large cache with a token that never expires
        let (cache, mut writer) = cache(10_000);
        let mut insert_until = |token: &str, end, now| {
            let verified = Verified { times: Validity::until(end), ..verified_token("acme").1 };
            writer.insert(Entry::new(token, Revision(1), verified, 7), now);
        };
        insert_until("an API key", None, NOW);
        // when a new token arrives every second, and each is valid for 100 s
        for second in 0..1_000 {
            let now = UnixMs(NOW.0 + second * 1_000);
            insert_until(&format!("{second:08}"), Some(UnixMs(now.0 + 100_000)), now);
            assert!(cache.stats().entries <= 150, "{:?} after {second} s", cache.stats());
        }
        // then the valid ones are still there
        let valid = (900..1_000).map(|second| format!("{second:08}")).chain(["an API key".to_owned()]);
        assert!(valid.into_iter().all(|token| cache.get(&token, Revision(1)).is_some()));
        assert_eq!(cache.usage().top.map(|top| top.used), Some(cache.stats().entries));
    }

    #[test]
    fn a_disabled_cache_stores_nothing() {
        let (cache, mut writer) = cache(0);
        let token = insert(&mut writer, "acme", 1);
        assert_eq!(cache.get(&token, Revision(1)), None);
    }

    #[test]
    fn one_tenants_flood_does_not_evict_another_tenants_tokens() {
        // given a tenant with four unused tokens in a cache of ten
        let (cache, mut writer) = cache(10);
        let tokens: Vec<String> = (0..4).map(|number| insert(&mut writer, "acme", number)).collect();
        // when another tenant floods the cache, and the writer is replaced halfway
        for _ in 0..2 {
            (0..100).for_each(|number| drop(insert(&mut writer, "flood", number)));
            writer = CacheWriter::new(cache.clone());
        }
        // then the first tenant still has all of its tokens
        assert!(tokens.iter().all(|token| cache.get(token, Revision(1)).is_some()));
        let top = ShareUsage { owner: "tenant flood".to_owned(), used: 6, limit: 6 };
        assert_eq!(cache.usage(), Usage { used: 10, limit: 10, top: Some(top) });
        // and its entries are evicted once they are obsolete
        (100..200).for_each(|number| drop(insert_at(&mut writer, "flood", number, 2)));
        assert_eq!(cache.usage().top.map(|top| top.used), Some(10));
    }
}
