//! A copy-on-write set that is read in order. [`crate::paged`] orders by hash, and cannot find the smallest
//! key. Here, a clone shares all chunks, and a change copies one chunk and the list of chunks.

use std::sync::Arc;

/// A longer chunk is split in half.
const CHUNK_MAX: usize = 512;

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct SortedSet<T> {
    /// In order. No chunk is empty.
    chunks: Arc<Vec<Arc<Vec<T>>>>,
}

impl<T> Default for SortedSet<T> {
    fn default() -> Self {
        Self { chunks: Arc::default() }
    }
}

/// Compares content only. The chunks depend on the order of the changes.
impl<T: PartialEq> PartialEq for SortedSet<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Eq> Eq for SortedSet<T> {}

impl<T> SortedSet<T> {
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    /// The elements from the first one that is not skipped. `is_skipped` must select a prefix of the set.
    pub fn iter_skipping(&self, is_skipped: impl Fn(&T) -> bool) -> impl Iterator<Item = &T> {
        let first = self.chunks.partition_point(|chunk| is_skipped(&chunk[chunk.len() - 1]));
        let offset = self.chunks.get(first).map_or(0, |chunk| chunk.partition_point(&is_skipped));
        self.chunks[first..].iter().flat_map(|chunk| chunk.iter()).skip(offset)
    }
}

impl<T: Clone + Ord> SortedSet<T> {
    /// The position of the chunk to which `element` belongs. `None` if the set is empty.
    fn chunk_of(&self, element: &T) -> Option<usize> {
        let last = self.chunks.len().checked_sub(1)?;
        Some(self.chunks.partition_point(|chunk| chunk[chunk.len() - 1] < *element).min(last))
    }

    pub fn insert(&mut self, element: T) {
        let Some(position) = self.chunk_of(&element) else {
            self.chunks = Arc::new(vec![Arc::new(vec![element])]);
            return;
        };
        let Err(offset) = self.chunks[position].binary_search(&element) else { return };

        let chunks = Arc::make_mut(&mut self.chunks);
        let chunk = Arc::make_mut(&mut chunks[position]);
        chunk.reserve_exact(1);
        chunk.insert(offset, element);

        if chunk.len() > CHUNK_MAX {
            let second_half = chunk.split_off(CHUNK_MAX / 2);
            chunk.shrink_to_fit();
            chunks.insert(position + 1, Arc::new(second_half));
        }
    }

    pub fn remove(&mut self, element: &T) {
        let Some(position) = self.chunk_of(element) else { return };
        let Ok(offset) = self.chunks[position].binary_search(element) else { return };

        let chunks = Arc::make_mut(&mut self.chunks);
        let chunk = Arc::make_mut(&mut chunks[position]);
        chunk.remove(offset);
        if chunk.is_empty() {
            chunks.remove(position);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn it_has_the_content_of_a_btree_set_and_leaves_its_clones_unchanged() {
        let mut set = SortedSet::default();
        let mut expected = BTreeSet::new();
        // The numbers below 3,001, scrambled, and some of them twice.
        let numbers = || (0..4_000).map(|step| step * 1_237 % 3_001);
        for number in numbers() {
            set.insert(number);
            expected.insert(number);
        }
        let before = set.clone();

        for number in numbers().filter(|number| number % 3 == 0 || (500..2_000).contains(number)) {
            set.remove(&number);
            expected.remove(&number);
        }

        assert!(before.iter().copied().eq(0..3_001));
        for start in (0..3_100).step_by(31) {
            assert!(set.iter_skipping(|number| *number < start).eq(expected.range(start..)), "{start}");
        }
    }
}
