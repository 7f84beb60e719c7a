//! A copy-on-write map, split into pages by hash. A clone shares the pages, and a change copies only the page
//! it touches.
//!
//! A page is a sorted vector rather than a tree, because that uses less memory and is copied in one piece.
//! Pages are arranged in groups, which clones share too, so a clone costs one step per group. Each group has
//! a bitmap of its non-empty pages, which keeps lookups and iteration in a sparse map fast.

use std::fmt::Debug;
use std::sync::Arc;

/// Pages per group. It equals the number of groups in a full-size ledger, so neither a clone nor a change
/// copies much.
const GROUP: usize = u128::BITS as usize;
/// Slots that a full page grows by. It is small because there are many pages.
const GROWTH: usize = 4;

/// A key that can be assigned to a page.
pub(super) trait PageKey: Clone + Ord {
    /// A number that varies between keys. It need not be evenly distributed.
    fn number(&self) -> u64;
}

/// The order in which keys are assigned to pages. Mixing is needed because the slots of a shared key space
/// are small numbers.
pub(super) fn mixed(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The positions of the set bits, lowest first.
fn ones(mut bits: u128) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let position = bits.trailing_zeros() as usize;
        bits &= bits.checked_sub(1)?;
        Some(position)
    })
}

/// `None` until its first write, so that copying a sparse group updates few reference counts. An emptied page
/// stays allocated, because [`Paged::shares_page`] must tell it from one that was never written.
type Page<K, V> = Option<Arc<Vec<(K, V)>>>;

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct Paged<K, V> {
    groups: Vec<Arc<Vec<Page<K, V>>>>,
    /// For each group, a bit for each page that is not empty.
    used: Vec<u128>,
    count: usize,
}

impl<K, V> Paged<K, V> {
    /// All entries, page by page, in key order within each page.
    pub fn iter(&self) -> impl Iterator<Item = &(K, V)> {
        let groups = self.used.iter().enumerate().filter(|(_, used)| **used != 0);
        let pages =
            groups.flat_map(|(group, used)| ones(*used).map(move |position| group * GROUP + position));
        pages.flat_map(|position| self.page(position))
    }

    fn page(&self, position: usize) -> &[(K, V)] {
        // The bitmaps are small enough to stay in the CPU cache, unlike the groups and pages.
        if self.used[position / GROUP] & (1 << (position % GROUP)) == 0 {
            return &[];
        }
        match self.allocated_page(position) {
            Some(page) => page.as_slice(),
            None => &[],
        }
    }

    fn allocated_page(&self, position: usize) -> Option<&Arc<Vec<(K, V)>>> {
        self.groups[position / GROUP].get(position % GROUP)?.as_ref()
    }

    /// Pairs of corresponding pages, except shared and empty ones. Both maps must have the same number of
    /// pages.
    fn unshared<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = [&'a [(K, V)]; 2]> {
        let groups = (0..self.groups.len()).filter(|at| !Arc::ptr_eq(&self.groups[*at], &other.groups[*at]));
        let positions =
            groups.flat_map(|at| ones(self.used[at] | other.used[at]).map(move |it| at * GROUP + it));
        let pages = positions.map(|position| [self.page(position), other.page(position)]);
        pages.filter(|[ours, theirs]| !std::ptr::eq(*ours, *theirs))
    }
}

/// Compares content only, not which pages are allocated.
impl<K: PartialEq, V: PartialEq> PartialEq for Paged<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.count == other.count && self.unshared(other).all(|[ours, theirs]| ours == theirs)
    }
}

impl<K: Eq, V: Eq> Eq for Paged<K, V> {}

/// Prints a flat map, because most pages are usually empty.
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

    /// The position of the page of `key`.
    pub fn page_of(&self, key: &K) -> usize {
        usize::try_from((u128::from(mixed(key.number())) * self.count as u128) >> 64)
            .expect("less than the number of pages")
    }

    fn page_mut(&mut self, position: usize) -> &mut Vec<(K, V)> {
        let group = Arc::make_mut(&mut self.groups[position / GROUP]);
        if group.is_empty() {
            group.resize(GROUP, None);
        }
        Arc::make_mut(group[position % GROUP].get_or_insert_default())
    }

    /// Whether two versions of one map share the page of `key`, in which case no version between them has
    /// changed its value.
    pub fn shares_page(&self, other: &Self, key: &K) -> bool {
        let position = self.page_of(key);
        self.allocated_page(position).map(Arc::as_ptr) == other.allocated_page(position).map(Arc::as_ptr)
    }

    /// Keys that were added, removed or changed since `before`. Skips shared pages.
    pub fn differences(&self, before: &Self) -> Vec<K>
    where
        V: PartialEq,
    {
        assert_eq!(self.count, before.count, "only versions of one map are compared");
        let find = |page: &[(K, V)], key: &K| page.binary_search_by(|(stored, _)| stored.cmp(key));
        let mut found = Vec::new();
        for [ours, theirs] in self.unshared(before) {
            let has_changed =
                |(key, value): &&(K, V)| find(theirs, key).map_or(true, |at| theirs[at].1 != *value);
            found.extend(ours.iter().filter(has_changed).map(|(key, _)| key.clone()));
            let is_gone = |(key, _): &&(K, V)| find(ours, key).is_err();
            found.extend(theirs.iter().filter(is_gone).map(|(key, _)| key.clone()));
        }
        found
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        let page = self.page(self.page_of(key));
        page.binary_search_by(|(stored, _)| stored.cmp(key)).ok().map(|at| &page[at].1)
    }

    /// Sets a value, and returns the previous one.
    pub fn set(&mut self, key: K, value: V) -> Option<V> {
        let position = self.page_of(&key);
        self.used[position / GROUP] |= 1 << (position % GROUP);
        let page = self.page_mut(position);
        match page.binary_search_by(|(stored, _)| stored.cmp(&key)) {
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

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let position = self.page_of(key);
        let at = self.page(position).binary_search_by(|(stored, _)| stored.cmp(key)).ok()?;
        let page = self.page_mut(position);
        let (_, value) = page.remove(at);
        if page.capacity() > 2 * (page.len() + GROWTH) {
            page.shrink_to(page.len() + GROWTH);
        }
        if page.is_empty() {
            self.used[position / GROUP] &= !(1 << (position % GROUP));
        }
        Some(value)
    }

    /// Up to `max_len` keys that follow `after` in iteration order, or the first ones. Returns fewer only at
    /// the end.
    pub fn after(&self, after: Option<K>, max_len: usize) -> Vec<K> {
        self.iter_after(after).take(max_len).map(|(key, _)| key.clone()).collect()
    }

    /// The entries that follow `after` in iteration order, or all. `after` need not be in the map.
    pub fn iter_after(&self, after: Option<K>) -> impl Iterator<Item = &(K, V)> {
        let first = after.as_ref().map_or(0, |after| self.page_of(after));
        let groups = self.used.iter().enumerate().skip(first / GROUP);
        let pages =
            groups.flat_map(|(group, used)| ones(*used).map(move |position| group * GROUP + position));
        let later = pages.filter(move |page| *page > first).flat_map(|page| self.page(page));
        self.chunk(first, after, usize::MAX).iter().chain(later)
    }

    /// Up to `max_len` entries of one page that follow `after`.
    pub fn chunk(&self, page: usize, after: Option<K>, max_len: usize) -> &[(K, V)] {
        let page = self.page(page);
        let from = after.map_or(0, |after| page.partition_point(|(key, _)| *key <= after));
        &page[from..page.len().min(from.saturating_add(max_len))]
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

    #[test]
    fn a_page_is_not_shared_after_a_change_that_was_undone() {
        let before = Paged::<u8, ()>::new(GROUP);
        let mut after = before.clone();

        after.set(1, ());
        after.remove(&1);

        assert_eq!(after, before);
        assert_eq!([1, 2].map(|key| after.shares_page(&before, &key)), [false, true]);
    }

    proptest! {
        #[test]
        fn iteration_yields_all_keys_in_page_order(pages in 1..3 * GROUP, changes: Vec<u8>) {
            let mut paged = Paged::new(pages);
            let mut keys = BTreeSet::new();
            for key in changes {
                if keys.remove(&key) {
                    paged.remove(&key);
                } else {
                    keys.insert(key);
                    paged.set(key, ());
                }
            }
            let mut expected = Vec::from_iter(keys);
            expected.sort_by_key(|key| paged.page_of(key));
            prop_assert_eq!(paged.iter().map(|(key, ())| *key).collect::<Vec<_>>(), expected.clone());
            for (position, key) in expected.iter().enumerate() {
                let rest: Vec<u8> = paged.iter_after(Some(*key)).map(|(key, ())| *key).collect();
                prop_assert_eq!(&rest[..], &expected[position + 1..]);
            }
        }
    }
}
