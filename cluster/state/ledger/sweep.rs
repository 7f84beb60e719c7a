//! The sweep: garbage collection of the ledger, a few steps after each stamped entry, and when the limits of
//! API keys change.
//!
//! It is part of the replicated state machine, so every node drops the same buckets at the same entry. One
//! *pass* visits all buckets, page by page.

use super::Ledger;
use super::bucket::{Bucket, Tally};
use super::pages::PAGES;
use crate::ids::{Key, Revision};

/// Buckets that an entry sweeps in addition to two per item, so that the sweep outruns new keys.
const SWEEP_BUCKETS: usize = 8;
/// Pages that an entry may sweep in addition to one per item. Most of them are empty.
pub(crate) const SWEEP_PAGES: usize = PAGES / 128;
const SWEEP_SESSIONS: usize = 2;
const SWEEP_DEFAULTS: usize = 2;
const SWEEP_DEFAULTS_BEHIND: usize = 64;

/// The position of the sweep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sweep {
    pub page: usize,
    /// The last visited bucket of that page.
    pub after: Option<Key>,
    /// The newest table when this pass began. When the pass ends, every bucket has been advanced at least to
    /// that table.
    pub floor: Revision,
}

impl Ledger {
    /// Runs after every stamped entry: visits a few buckets, default buckets and sessions, and drops those
    /// that no longer matter. `items` is the size of the entry.
    ///
    /// Returns the number of buckets visited, which is at most `2 * items + SWEEP_BUCKETS`.
    pub(crate) fn sweep(&mut self, items: usize) -> usize {
        self.sessions.sweep(self.cluster_time, SWEEP_SESSIONS);
        self.sweep_share_groups();
        self.prune_removed_quotas();
        self.sweep_default_buckets(items);
        let visited = self.sweep_buckets(items);

        self.check();
        visited
    }

    fn prune_removed_quotas(&mut self) {
        let newest = self.tables.newest();
        let has_buckets = |quota| self.census.has(quota);
        let has_references = newest.limits.references.is_some();
        if let Some(kept) =
            newest.removed.pruned(self.cluster_time, has_references, self.census.all(), has_buckets)
        {
            self.tables.amend(self.cluster_time, newest.rule, kept);
        }
    }

    fn sweep_default_buckets(&mut self, items: usize) {
        // Old tables can be dropped only after every default bucket has passed them, so sweep faster while
        // they exist.
        let newest = self.tables.newest().revision;
        let is_behind = self.default_buckets.oldest().is_none_or(|oldest| oldest < newest);
        let visits_max = if is_behind { SWEEP_DEFAULTS_BEHIND + items } else { SWEEP_DEFAULTS };

        self.default_buckets.sweep(&self.tables, self.cluster_time, visits_max, &self.census, &self.permits);
        self.default_buckets.continue_backfill(
            &self.tables,
            self.cluster_time,
            SWEEP_DEFAULTS_BEHIND + items,
        );
    }

    /// Continues the pass where the previous entry stopped. Returns the number of buckets visited.
    fn sweep_buckets(&mut self, items: usize) -> usize {
        let visits_max = SWEEP_BUCKETS + 2 * items;
        // A large entry may cross more pages, so that it finds enough buckets.
        let pages_max = (SWEEP_PAGES + items).min(self.pages.count());

        let mut visited = 0;
        for _ in 0..pages_max {
            let chunk = self.pages.chunk(self.sweep.page, self.sweep.after, visits_max - visited);
            for (key, bucket) in &chunk {
                self.sweep_bucket(*key, bucket);
            }

            visited += chunk.len();
            if visited == visits_max {
                // The page may have more buckets, so the next entry resumes within it.
                if let Some((last, _)) = chunk.last() {
                    self.sweep.after = Some(*last);
                }
                break;
            }

            self.sweep.after = None;
            self.sweep.page += 1;
            if self.sweep.page == self.pages.count() {
                self.finish_pass();
            }
        }
        visited
    }

    /// Drops the limit tables that no bucket, default bucket or permit needs, and begins the next pass.
    fn finish_pass(&mut self) {
        let mut oldest_needed = self.sweep.floor;
        if let Some(oldest) = self.default_buckets.oldest() {
            oldest_needed = oldest_needed.min(oldest);
        }
        // A node may have drawn under any table since the one that it last synced.
        for synced in self.permits.synced() {
            oldest_needed = oldest_needed.min(synced.table);
        }
        self.tables.drop_before(oldest_needed);

        self.sweep.page = 0;
        self.sweep.floor = self.tables.newest().revision;
    }

    /// Advances one bucket to the present, and drops it if its key can do without it.
    fn sweep_bucket(&mut self, key: Key, stored: &Bucket) {
        let mut bucket = self.share_groups.with_current_expiries(stored);
        let mut tally = Tally::default();
        let limit = self.tables.advance(key, &mut bucket, self.cluster_time, &mut tally);
        self.lift_constraint_if_refilled(key, &mut bucket);

        // A key without a bucket gets a copy of the default bucket, so an equal bucket need not be stored.
        // `limit` is `None` once the ledger has forgotten the quota. A removed quota that is kept for a
        // rollback still has its limit, and so keeps its buckets.
        let is_level_redundant = limit.is_none() || self.has_default_level(key, &bucket);
        let is_redundant = is_level_redundant && bucket.constraint.is_none();
        let is_idle = bucket.out_total() == 0;
        if is_idle && (is_redundant || self.merge_if_crowded(key, &bucket, &mut tally)) {
            tally.forgotten += i128::from(bucket.total());
            self.pages.remove(&key);
            self.census.remove(key);
            self.tally.add(&tally);
            return;
        }

        // A refill alone is not written back, because the next use of the bucket computes it again.
        let has_changed = bucket.revision != stored.revision
            || bucket.constraint != stored.constraint
            || bucket.leases != stored.leases
            || bucket.shares.len() != stored.shares.len();
        if has_changed {
            self.store(key, bucket, &tally);
        }
    }

    /// Advances the key's default bucket to the present, and returns whether `bucket` has the same level.
    fn has_default_level(&mut self, key: Key, bucket: &Bucket) -> bool {
        let Some(default) = self.default_buckets.advanced(&self.tables, key, self.cluster_time) else {
            return false;
        };
        default.central == bucket.central && default.rem == bucket.rem
    }
}
