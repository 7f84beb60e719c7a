//! Applies a logged batch of lease requests (docs/internals/ledger.md, "Applying an item").
//!
//! `holds(Rule::…)` is always true outside tests.

use std::collections::BTreeSet;

use config::quota::Limit;

use super::Ledger;
use super::approvals::TokensByKey;
use super::bucket::{Bucket, GrantResult, Tally};
use super::rules::{Rule, holds};
use crate::command::{Batch, BatchOutcome, Item, ItemOutcome};
use crate::ids::{ClusterTime, Key, SessionId};

/// An outcome that leaves the gateway without tokens.
const NO_LEASE: ItemOutcome =
    ItemOutcome { keep: false, lid: None, grant: 0, ttl_ns: 0, left: 0, unknown: false, full: false };

impl Ledger {
    /// Applies a session's batch, unless the ledger has already applied this batch or a later one.
    ///
    /// - `approved`: the tokens that its grants leave for the leader's approvals.
    pub(crate) fn batch(&mut self, batch: &Batch, approved: &TokensByKey) -> BatchOutcome {
        let Some(session) = self.sessions.get_mut(batch.session) else {
            return BatchOutcome::UnknownSession;
        };
        if batch.seq <= session.last_seq && holds(Rule::SeqRises) {
            return BatchOutcome::Stale;
        }
        session.last_seq = batch.seq;
        session.heard = self.cluster_time;

        let shares =
            batch.shares.as_ref().map(|shares| self.apply_share_batch(batch.session, shares, approved));

        let mut seen_keys = BTreeSet::new();
        let mut outcomes = Vec::with_capacity(batch.items.len());
        for item in &batch.items {
            let is_duplicate = !seen_keys.insert(item.key);
            outcomes.push(self.apply_item(batch.session, item, is_duplicate, approved));
        }
        BatchOutcome::Applied(outcomes, shares)
    }

    /// Refills the bucket of one key, books the gateway's report, and grants tokens, in that order.
    fn apply_item(
        &mut self,
        session: SessionId,
        item: &Item,
        is_duplicate: bool,
        approved: &TokensByKey,
    ) -> ItemOutcome {
        let mut tally = Tally::default();
        let Some((mut bucket, limit)) = self.open(item.key, &mut tally) else {
            // If the key has a limit, only a lack of room can have kept it from getting a bucket.
            let has_limit = self.limit(item.key).is_some();
            return ItemOutcome { unknown: !has_limit, full: has_limit, ..NO_LEASE };
        };

        let mut outcome = NO_LEASE;
        if is_duplicate {
            // No correct gateway sends a key twice in one batch, so its report cannot be trusted.
            bucket.void(session, &mut tally);
        } else {
            outcome.keep = self.book_lease_report(&mut bucket, &limit, session, item, &mut tally);

            // A gateway that cannot keep its tokens, as after its lease has expired, still gets a grant.
            let granted = self.grant_lease(&mut bucket, session, item, approved);
            outcome.grant = granted.grant;
            if let Some((lid, expiry)) = granted.lease {
                outcome.lid = Some(lid);
                outcome.ttl_ns = expiry.0 - self.cluster_time.0;
            }
        }
        outcome.left = bucket.central;

        self.lift_constraint_if_refilled(item.key, &mut bucket);
        bucket.check(Some(&limit));
        self.store(item.key, bucket, &tally);
        outcome
    }

    /// Books what the gateway has spent and returned. Returns whether the tokens that it holds stay valid.
    fn book_lease_report(
        &self,
        bucket: &mut Bucket,
        limit: &Limit,
        session: SessionId,
        item: &Item,
        tally: &mut Tally,
    ) -> bool {
        if let Some(tokens) = item.returned_allowance() {
            bucket.add(tokens, self.level_max(item.key), tally);
        }
        let keep = bucket.report(session, item.lid, item.held, item.spent, tally);

        // Only a test refills this late, to show that the order matters. Otherwise `open` has refilled.
        if !holds(Rule::RefillBeforeReport) {
            bucket.advance(Some(limit), self.cluster_time, self.tables.newest().rule, tally);
        }
        keep
    }

    /// The highest level that a key's bucket may have: that of an unused key.
    fn level_max(&self, key: Key) -> i64 {
        self.default_buckets.copy(&self.tables, key, self.cluster_time).map_or(0, |default| default.total())
    }

    /// Grants what the leader decided, as far as the bucket has the tokens, and renews the session's lease.
    fn grant_lease(
        &mut self,
        bucket: &mut Bucket,
        session: SessionId,
        item: &Item,
        approved: &TokensByKey,
    ) -> GrantResult {
        // An item whose minimum exceeds its maximum is malformed, and gets nothing.
        let decided = if item.min > item.max { 0 } else { item.max };
        let available = bucket.grantable(self.withheld_from_grants(item.key, bucket, approved));

        let new_lid = self.unused_lease_id();
        let expiry = ClusterTime(self.cluster_time.0.saturating_add(item.ttl_ns));
        let granted = bucket.grant(session, item.min, decided.min(available), expiry, new_lid);

        if let Some((lid, expiry)) = granted.lease {
            if lid == new_lid {
                self.next_lid += 1;
            }
            // The sweep keeps a session until its last lease has expired.
            let session = self.sessions.get_mut(session).expect("the batch's session was found above");
            session.leases_end = session.leases_end.max(expiry);
        }
        granted
    }
}
