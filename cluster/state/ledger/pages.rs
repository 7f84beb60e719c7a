//! Bucket storage, with running sums of the buckets' digests and leased tokens.

use std::collections::BTreeMap;

use super::bucket::Bucket;
use super::rate_shares::ShareGroup;
use crate::digest::Digester;
use crate::ids::{Key, Tokens};
use crate::layouts::header_key::slot_of;
use crate::paged::{PageKey, Paged};

/// With a million buckets, a page has about 60. Copying a page that a snapshot shares then takes about as
/// long as the change itself.
pub(crate) const PAGES: usize = 1 << 14;

impl PageKey for Key {
    fn number(&self) -> u64 {
        // The header values of a slot share its page, where one search finds them.
        let key = slot_of(*self).unwrap_or(*self);
        key.limit.0 ^ key.tenant.rotate_left(32) ^ key.value
    }
}

/// All buckets. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pages {
    buckets: Paged<Key, Bucket>,
    /// Wrapping sum of the buckets' digests.
    digest: u64,
    /// Tokens in leases.
    out: Tokens,
    /// The number of rate shares in each group that has any.
    shares: BTreeMap<ShareGroup, u64>,
}

impl Pages {
    pub fn new(count: usize) -> Self {
        Self { buckets: Paged::new(count), digest: 0, out: 0, shares: BTreeMap::new() }
    }

    pub fn count(&self) -> usize {
        self.buckets.count()
    }

    pub fn get(&self, key: &Key) -> Option<&Bucket> {
        self.buckets.get(key)
    }

    /// Stores a bucket. Returns whether the key is new.
    pub fn set(&mut self, key: Key, bucket: Bucket) -> bool {
        self.digest = self.digest.wrapping_add(digest(&key, &bucket));
        self.out += bucket.out_total();
        for share in &bucket.shares {
            *self.shares.entry(share.group).or_default() += 1;
        }

        let before = self.buckets.set(key, bucket);
        if let Some(bucket) = &before {
            self.subtract(&key, bucket);
        }
        before.is_none()
    }

    pub fn remove(&mut self, key: &Key) {
        if let Some(bucket) = self.buckets.remove(key) {
            self.subtract(key, &bucket);
        }
    }

    /// Takes a replaced or removed bucket out of the running sums.
    fn subtract(&mut self, key: &Key, bucket: &Bucket) {
        self.digest = self.digest.wrapping_sub(digest(key, bucket));
        self.out -= bucket.out_total();
        for share in &bucket.shares {
            let count = self.shares.get_mut(&share.group).expect("every stored share is counted");
            *count -= 1;
            if *count == 0 {
                self.shares.remove(&share.group);
            }
        }
    }

    pub fn has_shares_in(&self, group: &ShareGroup) -> bool {
        self.shares.contains_key(group)
    }

    /// Tokens in the leases of all buckets, including expired leases whose bucket has not been advanced yet.
    pub fn out(&self) -> Tokens {
        self.out
    }

    /// Up to `max_len` buckets of one page that follow `after`.
    pub fn chunk(&self, page: usize, after: Option<Key>, max_len: usize) -> Vec<(Key, Bucket)> {
        self.buckets.chunk(page, after, max_len).to_vec()
    }

    /// The first stored key that follows `key` in its page.
    pub fn next_in_page(&self, key: Key) -> Option<Key> {
        self.buckets.chunk(self.buckets.page_of(&key), Some(key), 1).first().map(|(next, _)| *next)
    }

    pub fn iter(&self) -> impl Iterator<Item = &(Key, Bucket)> {
        self.buckets.iter()
    }

    /// Uses the running sum, without visiting any bucket.
    pub fn digest(&self, into: &mut Digester) {
        into.number(self.digest);
    }

    /// Whether the running sums match the buckets.
    pub fn sums_match_buckets(&self) -> bool {
        let sum = self.iter().fold(0_u64, |sum, (key, bucket)| sum.wrapping_add(digest(key, bucket)));
        let out: Tokens = self.iter().map(|(_, bucket)| bucket.out_total()).sum();
        sum == self.digest && out == self.out
    }
}

fn digest(key: &Key, bucket: &Bucket) -> u64 {
    let mut digester = Digester::new();
    digester.number(key.limit.0).number(key.tenant).number(key.value);
    bucket.digest(&mut digester);
    digester.finish()
}
