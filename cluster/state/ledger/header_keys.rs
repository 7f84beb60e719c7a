//! Buckets for the values of a header that the client chooses (docs/internals/ledger.md).
//!
//! Each value has its own bucket. What a value has spent can also be recorded in two shared buckets, its
//! *predecessors*, so a new bucket starts as the lower of them:
//!
//! * Its **slot** is the bucket that it uses before protocol 9. A slot grants nothing once it has been
//!   copied, or a node that has not yet seen the switch would spend the copied tokens a second time.
//! * Its **merged bucket** exists only after a flood. When a quota has too many buckets, the sweep evicts
//!   idle ones, and a merged bucket keeps the lowest level of those that map to it. So a new customer still
//!   gets a bucket, and an evicted value gets no second burst. No request is charged to a merged bucket.
//!
//! [`crate::layouts::header_key`] encodes the three kinds of bucket in a [`Key`]. Logs of earlier protocols
//! have only slots, and are not affected by any rule here.

#[cfg(test)]
pub(crate) mod tests;

use super::Ledger;
use super::bucket::{Bucket, Lease, Tally, signed};
use super::client_keys::NO_SESSION;
use crate::ids::{ClusterTime, Key};
use crate::layouts::header_key::{before_values_of, is_slot, merged_key, slot_of};
use crate::times::{TTL, ns};

impl Bucket {
    /// Lowers the level, leased tokens included, to that of `other`. Both buckets must be advanced to the
    /// same time.
    fn lower_to(&mut self, other: &Self) {
        if (other.total(), other.rem) < (self.total(), self.rem) {
            self.central = other.total() - signed(self.out_total());
            self.rem = other.rem;
        }
    }
}

impl Ledger {
    /// Whether `key` is a slot that the bucket of one of its values has replaced.
    pub(super) fn is_superseded_slot(&self, key: Key) -> bool {
        if !is_slot(key) || !self.census.has_header_keys(key.limit) {
            return false;
        }

        // The values of a slot are adjacent in one page, so one search finds the first of them.
        let has_value_bucket = self.pages.next_in_page(before_values_of(key)).and_then(slot_of) == Some(key);

        // The bucket of a value may also have been evicted into the merged bucket.
        has_value_bucket || self.pages.get(&merged_key(key)).is_some()
    }

    /// The bucket with which a header value starts at `to`. `None` if it has no predecessor, and for any
    /// other key.
    pub(super) fn inherit_header_bucket(&self, key: Key, to: ClusterTime) -> Option<Bucket> {
        let slot = slot_of(key)?;
        let merged = self.inherit_merged_bucket(key, slot, to);
        let Some(mut bucket) = self.inherit_slot(slot, to) else { return merged };

        // With both predecessors, the lower level counts.
        if let Some(merged) = &merged {
            bucket.lower_to(merged);
        }
        Some(bucket)
    }

    /// A copy of the merged bucket of `slot` for the header value `key`, if there is a merged bucket.
    fn inherit_merged_bucket(&self, key: Key, slot: Key, to: ClusterTime) -> Option<Bucket> {
        let mut merged = self.predecessor(merged_key(slot), to)?;

        // The merged bucket can be above the default bucket: an expired permit did not cost the evicted value
        // a draw if the node had released that draw. Other values must still pay it.
        if let Some(default) = self.default_buckets.copy(&self.tables, key, to) {
            merged.lower_to(&default);
        }
        Some(merged)
    }

    /// A copy of the bucket of `slot`, if it has one. The leases and rate shares of the copy have no session.
    fn inherit_slot(&self, slot: Key, to: ClusterTime) -> Option<Bucket> {
        let mut bucket = self.predecessor(slot, to)?;

        // Nodes may still spend the slot's leases, so these block the refill until they expire, and then
        // count as spent.
        let out = bucket.leases.iter().map(|lease| lease.out).sum();
        let last_expiry = bucket.leases.drain(..).map(|lease| lease.exp).max();
        if let Some(exp) = last_expiry {
            let lid = self.unused_lease_id();
            bucket.leases.push(Lease { session: NO_SESSION, lid, out, exp, booked: 0 });
        }

        // Its rate shares also keep their rate, until every node has seen the switch or lost its view lease.
        for share in &mut bucket.shares {
            share.group.session = NO_SESSION;
            share.exp = ClusterTime(to.0.saturating_add(ns(TTL)));
        }
        Some(bucket)
    }

    /// Records the level of a header value in its merged bucket, if its quota has too many buckets. Returns
    /// whether it did, in which case the caller must drop `idle`.
    ///
    /// - `idle`: the bucket of `key`, advanced to the present. No node may hold any of its tokens.
    pub(super) fn merge_if_crowded(&mut self, key: Key, idle: &Bucket, tally: &mut Tally) -> bool {
        let Some(target) = slot_of(key).map(merged_key) else { return false };
        if !self.census.is_crowded(key.limit) {
            return false;
        }

        // For the conservation of tokens (I8), the tally counts the previous merged bucket as dropped, and
        // the result as newly opened.
        let mut merged = Bucket { constraint: None, ..idle.clone() };
        if let Some(mut previous) = self.pages.get(&target).cloned() {
            self.tables.advance(target, &mut previous, self.cluster_time, tally);
            tally.forgotten += i128::from(previous.total());
            merged.lower_to(&previous);
        }

        tally.opened += i128::from(merged.total());
        let is_new = self.pages.set(target, merged);
        if is_new {
            self.census.add(target);
        }
        true
    }

    /// A copy of a stored bucket, advanced to `to`.
    fn predecessor(&self, key: Key, to: ClusterTime) -> Option<Bucket> {
        let mut bucket = self.share_groups.with_current_expiries(self.pages.get(&key)?);
        self.tables.advance(key, &mut bucket, to, &mut Tally::default());
        Some(bucket)
    }
}
