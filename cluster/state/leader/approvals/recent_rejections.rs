//! The keys of which some node has recently reported a 429, with a request for an approval.
//!
//! A request for such a key does not wait for the refill. Otherwise, a node whose requests always arrive just
//! before the token would never reject one, and would keep delaying a tenant that is over its limit.

use std::collections::BTreeSet;

use crate::DRAWN_KEYS_MAX;
use crate::ids::{ClusterTime, Key};
use crate::times::{OVER_LIMIT_FOR, ns};

const INTERVAL_NS: u64 = ns(OVER_LIMIT_FOR) / 2;

/// It affects only latency. Keys beyond [`DRAWN_KEYS_MAX`] per interval are ignored.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct RecentRejections {
    /// The number of the interval of `current`.
    interval: u64,
    current: BTreeSet<Key>,
    previous: BTreeSet<Key>,
}

impl RecentRejections {
    pub fn insert(&mut self, key: Key, now: ClusterTime) {
        let interval = now.0 / INTERVAL_NS;
        if interval != self.interval {
            let last = std::mem::take(&mut self.current);
            self.previous = if interval == self.interval + 1 { last } else { BTreeSet::new() };
            self.interval = interval;
        }

        if self.current.len() < DRAWN_KEYS_MAX {
            self.current.insert(key);
        }
    }

    pub fn contains(&self, key: Key, now: ClusterTime) -> bool {
        match (now.0 / INTERVAL_NS).saturating_sub(self.interval) {
            0 => self.current.contains(&key) || self.previous.contains(&key),
            1 => self.current.contains(&key),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixture::key_of;

    #[test]
    fn a_key_is_kept_for_the_rest_of_its_interval_and_the_next() {
        let at = |interval| ClusterTime(interval * INTERVAL_NS);
        let mut recent = RecentRejections::default();

        recent.insert(key_of("a"), at(5));
        assert_eq!([5, 6, 7].map(|interval| recent.contains(key_of("a"), at(interval))), [true, true, false]);

        recent.insert(key_of("b"), at(6));
        assert_eq!([6, 7].map(|interval| recent.contains(key_of("a"), at(interval))), [true, false]);

        recent.insert(key_of("a"), at(8));
        assert!(!recent.contains(key_of("b"), at(8)));
    }
}
