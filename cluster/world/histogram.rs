//! A histogram with fixed bucket bounds, as Prometheus exports it. The owner supplies the bounds.

/// Counts values against `N` ascending upper bounds, which are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FixedHistogram<const N: usize> {
    /// The count of each bucket, not cumulative. A value above the last bound is in none.
    pub buckets: [u64; N],
    /// The number of values.
    pub count: u64,
    /// The sum of the values.
    pub sum: u64,
}

impl<const N: usize> Default for FixedHistogram<N> {
    fn default() -> Self {
        Self { buckets: [0; N], count: 0, sum: 0 }
    }
}

impl<const N: usize> FixedHistogram<N> {
    /// Counts one value.
    pub fn record(&mut self, bounds: &[u64; N], value: u64) {
        if let Some(bucket) = self.buckets.get_mut(bounds.partition_point(|bound| *bound < value)) {
            *bucket += 1;
        }
        self.count += 1;
        self.sum = self.sum.saturating_add(value);
    }

    /// Merges a histogram that has the same bounds.
    pub fn add(&mut self, other: &Self) {
        self.buckets.iter_mut().zip(other.buckets).for_each(|(sum, count)| *sum += count);
        self.count += other.count;
        self.sum = self.sum.saturating_add(other.sum);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_inclusive_and_larger_values_are_only_in_the_totals() {
        let mut histogram = FixedHistogram::default();
        [0, 10, 11, 100, 101].into_iter().for_each(|value| histogram.record(&[10, 100], value));
        histogram.add(&histogram.clone());
        assert_eq!((histogram.buckets, histogram.count, histogram.sum), ([4, 4], 10, 444));
    }
}
