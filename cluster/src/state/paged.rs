//! A sorted map in pages by hash: a clone shares the pages, and a change copies only the page it touches.
//!
//! A page is a sorted vector, not a tree: a million small pages cost less memory, and a page is copied in one piece.
//! Pages lie in groups, which clones share too, so that a clone takes as many steps as there are groups. A group knows
//! which of its pages hold anything, so that a walk over a map of few keys is short.

use std::fmt::Debug;
use std::sync::Arc;

/// Pages of a group: as many as there are groups of a real ledger, so that neither a clone nor a change copies many.
const GROUP: usize = u128::BITS as usize;
/// Places that a full page grows by: few, for there are many pages.
const GROWTH: usize = 4;

/// Decides on which page a value lies.
pub(super) trait PageKey: Clone + Ord {
    /// A number that differs from key to key; it may be small.
    fn number(&self) -> u64;
}

/// Keys lie on pages in this order. Mixed, because slots of a shared key space are small numbers.
pub(super) fn mixed(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The places of the bits that are set, the lowest first.
fn ones(mut bits: u128) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let place = bits.trailing_zeros() as usize;
        bits &= bits.checked_sub(1)?;
        Some(place)
    })
}

type Page<K, V> = Arc<Vec<(K, V)>>;

/// A map. Cheap to clone.
#[derive(Clone)]
pub(super) struct Paged<K, V> {
    groups: Vec<Arc<Vec<Page<K, V>>>>,
    /// For each group, a bit for each page that is not empty.
    used: Vec<u128>,
    count: usize,
}

impl<K, V> Paged<K, V> {
    /// All of it, page by page, each in the order of its keys.
    pub fn iter(&self) -> impl Iterator<Item = &(K, V)> {
        let groups = self.groups.iter().zip(&self.used).filter(|(_, used)| **used != 0);
        groups.flat_map(|(group, used)| ones(*used).flat_map(|place| group[place].iter()))
    }

    /// Pages of both, side by side, but for those that they share. Both must have the same number of pages.
    fn unshared<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = [&'a [(K, V)]; 2]> {
        let groups =
            self.groups.iter().zip(&other.groups).filter(|(ours, theirs)| !Arc::ptr_eq(ours, theirs));
        let pages = groups
            .flat_map(|(ours, theirs)| (0..GROUP).map(move |place| (ours.get(place), theirs.get(place))));
        let pages =
            pages.filter(|pages| !matches!(pages, (Some(ours), Some(theirs)) if Arc::ptr_eq(ours, theirs)));
        pages.map(|(ours, theirs)| [ours, theirs].map(|page| page.map_or(&[][..], |page| page)))
    }
}

/// What it holds counts, not which pages were written to.
impl<K: PartialEq, V: PartialEq> PartialEq for Paged<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.count == other.count && self.unshared(other).all(|[ours, theirs]| ours == theirs)
    }
}

impl<K: Eq, V: Eq> Eq for Paged<K, V> {}

/// As a map: most pages of a test are empty.
impl<K: Debug, V: Debug> Debug for Paged<K, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.iter().map(|(key, value)| (key, value))).finish()
    }
}

impl<K: PageKey, V: Clone> Paged<K, V> {
    pub fn new(count: usize) -> Self {
        assert!(count > 0, "a key needs a page");
        let groups = count.div_ceil(GROUP);
        Self { groups: vec![Arc::default(); groups], used: vec![0; groups], count }
    }

    /// Number of pages.
    pub fn count(&self) -> usize {
        self.count
    }

    fn page_of(&self, key: &K) -> usize {
        usize::try_from((u128::from(mixed(key.number())) * self.count as u128) >> 64)
            .expect("less than the number of pages")
    }

    fn page(&self, place: usize) -> &[(K, V)] {
        self.groups[place / GROUP].get(place % GROUP).map_or(&[], |page| page)
    }

    fn page_mut(&mut self, place: usize) -> &mut Vec<(K, V)> {
        let group = Arc::make_mut(&mut self.groups[place / GROUP]);
        if group.is_empty() {
            group.resize(GROUP, Arc::default());
        }
        Arc::make_mut(&mut group[place % GROUP])
    }

    /// Whether both have the very same page for a key, so that its value cannot differ.
    pub fn shares_page(&self, other: &Self, key: &K) -> bool {
        let place = self.page_of(key);
        let (ours, theirs) = (&self.groups[place / GROUP], &other.groups[place / GROUP]);
        Arc::ptr_eq(ours, theirs)
            || matches!((ours.get(place % GROUP), theirs.get(place % GROUP)), (Some(a), Some(b)) if Arc::ptr_eq(a, b))
    }

    /// Keys whose values are others than before, or are only in one of both. Looks at no page that both share.
    pub fn differences(&self, before: &Self) -> Vec<K>
    where
        V: PartialEq,
    {
        assert_eq!(self.count, before.count, "only versions of one map are compared");
        let find = |page: &[(K, V)], key: &K| page.binary_search_by(|(held, _)| held.cmp(key));
        let mut found = Vec::new();
        for [ours, theirs] in self.unshared(before) {
            let is_other =
                |(key, value): &&(K, V)| find(theirs, key).map_or(true, |at| theirs[at].1 != *value);
            found.extend(ours.iter().filter(is_other).map(|(key, _)| key.clone()));
            let is_gone = |(key, _): &&(K, V)| find(ours, key).is_err();
            found.extend(theirs.iter().filter(is_gone).map(|(key, _)| key.clone()));
        }
        found
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        let page = self.page(self.page_of(key));
        page.binary_search_by(|(held, _)| held.cmp(key)).ok().map(|at| &page[at].1)
    }

    /// Sets a value; the one before.
    pub fn set(&mut self, key: K, value: V) -> Option<V> {
        let place = self.page_of(&key);
        self.used[place / GROUP] |= 1 << (place % GROUP);
        let page = self.page_mut(place);
        match page.binary_search_by(|(held, _)| held.cmp(&key)) {
            Ok(at) => Some(std::mem::replace(&mut page[at].1, value)),
            Err(at) => {
                if page.len() == page.capacity() {
                    page.reserve_exact(GROWTH);
                }
                page.insert(at, (key, value));
                None
            }
        }
    }

    /// Removes a value and yields it.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let place = self.page_of(key);
        let at = self.page(place).binary_search_by(|(held, _)| held.cmp(key)).ok()?;
        let page = self.page_mut(place);
        let (_, value) = page.remove(at);
        if page.capacity() > 2 * (page.len() + GROWTH) {
            page.shrink_to(page.len() + GROWTH);
        }
        if page.is_empty() {
            self.used[place / GROUP] &= !(1 << (place % GROUP));
        }
        Some(value)
    }

    /// The next keys behind `after`, page by page, or the first ones; fewer than `most` at the end.
    pub fn after(&self, after: Option<K>, most: usize) -> Vec<K> {
        let (mut place, mut after) = (after.as_ref().map_or(0, |after| self.page_of(after)), after);
        let mut found = Vec::new();
        while found.len() < most && place < self.count {
            let chunk = self.chunk(place, after.take(), most - found.len());
            found.extend(chunk.iter().map(|(key, _)| key.clone()));
            place += 1;
        }
        found
    }

    /// At most `most` of a page behind `after`.
    pub fn chunk(&self, page: usize, after: Option<K>, most: usize) -> &[(K, V)] {
        let page = self.page(page);
        let from = after.map_or(0, |after| page.partition_point(|(key, _)| *key <= after));
        &page[from..page.len().min(from.saturating_add(most))]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    impl PageKey for u8 {
        fn number(&self) -> u64 {
            (*self).into()
        }
    }

    proptest! {
        #[test]
        fn a_walk_finds_all_keys_in_the_order_of_their_pages(pages in 1..3 * GROUP, changes: Vec<u8>) {
            let (mut paged, mut keys) = (Paged::new(pages), BTreeSet::new());
            for key in changes {
                if keys.remove(&key) {
                    paged.remove(&key);
                } else {
                    keys.insert(key);
                    paged.set(key, ());
                }
            }
            let mut wanted = Vec::from_iter(keys);
            wanted.sort_by_key(|key| paged.page_of(key));
            prop_assert_eq!(paged.iter().map(|(key, ())| *key).collect::<Vec<_>>(), wanted);
        }
    }
}
