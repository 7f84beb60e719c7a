//! A copy-on-write map that keeps a running digest of its entries.

use serde::Serialize;

use crate::digest::Digester;
use crate::paged::{PageKey, Paged};

/// Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DigestedTable<K, V> {
    entries: Paged<K, V>,
    /// Wrapping sum of the entries' digests.
    digest: u64,
}

fn entry_digest(key: &impl Serialize, value: &impl Serialize) -> u64 {
    Digester::new().bytes(&crate::codec::encode(&(key, value))).finish()
}

impl<K: PageKey + Serialize, V: Clone + Serialize> DigestedTable<K, V> {
    pub fn new(pages: usize) -> Self {
        Self { entries: Paged::new(pages), digest: 0 }
    }

    /// 0 if it is empty.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key)
    }

    pub fn iter(&self) -> impl Iterator<Item = &(K, V)> {
        self.entries.iter()
    }

    /// The entries of one page. Consecutive turns cycle through all pages.
    pub fn page(&self, turn: usize) -> &[(K, V)] {
        self.entries.chunk(turn % self.entries.count(), None, usize::MAX)
    }

    /// `None` removes the entry.
    pub fn set(&mut self, key: &K, value: Option<V>) {
        let old = match value {
            Some(value) => {
                self.digest = self.digest.wrapping_add(entry_digest(key, &value));
                self.entries.set(key.clone(), value)
            }
            None => self.entries.remove(key),
        };

        if let Some(old) = old {
            self.digest = self.digest.wrapping_sub(entry_digest(key, &old));
        }
    }

    pub fn extend(&mut self, entries: Vec<(K, V)>) {
        for (key, value) in entries {
            self.set(&key, Some(value));
        }
    }
}
