//! A copy of a bucket, on which the leader dry-runs an entry before proposing it.

use config::quota::Limit;

use super::bucket::{Bucket, GrantResult, Lease, Tally};
use crate::ids::{ClusterTime, LeaseId, SessionId, Tokens};

/// A bucket as it will be at a stamp. [`BucketView::report`] and [`BucketView::grant`] run the same code as
/// applying the entry, but new leases may get different IDs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketView {
    pub(crate) limit: Limit,
    pub(crate) bucket: Bucket,
    pub(crate) at: ClusterTime,
    /// The ID for a new lease.
    pub(crate) unused_lid: LeaseId,
    /// The highest level that the bucket may have: that of an unused key.
    pub(crate) level_max: i64,
    /// Tokens that nodes may have drawn, and that cannot be granted.
    pub(crate) set_aside: Tokens,
}

impl BucketView {
    /// The ledger's part of the effective limit.
    pub fn limit(&self) -> &Limit {
        &self.limit
    }

    /// The time to which it is advanced.
    pub fn at(&self) -> ClusterTime {
        self.at
    }

    /// Tokens that are not leased. Negative for debt.
    pub fn central(&self) -> i64 {
        self.bucket.central()
    }

    /// The fractional token, in units of 1/`per_ns` tokens.
    pub(crate) fn rem(&self) -> u64 {
        self.bucket.rem()
    }

    /// Tokens in leases and rate shares.
    pub(crate) fn out_total(&self) -> Tokens {
        self.bucket.out_total()
    }

    pub fn leases(&self) -> &[Lease] {
        self.bucket.leases()
    }

    pub fn lease(&self, session: SessionId) -> Option<&Lease> {
        self.bucket.lease(session)
    }

    /// Books a report. Returns whether the tokens that the gateway holds stay valid.
    pub fn report(&mut self, session: SessionId, lid: Option<LeaseId>, held: Tokens, spent: Tokens) -> bool {
        self.bucket.report(session, lid, held, spent, &mut Tally::default())
    }

    /// Grants at least `min` or nothing, at most `max`, for `ttl_ns` from the stamp.
    pub fn grant(&mut self, session: SessionId, min: Tokens, max: Tokens, ttl_ns: u64) -> GrantResult {
        let exp = ClusterTime(self.at.0.saturating_add(ttl_ns));
        let max = max.min(self.bucket.grantable(self.set_aside));
        let granted = self.bucket.grant(session, min, max, exp, self.unused_lid);

        let is_new_lease = granted.lease.is_some_and(|(lid, _)| lid == self.unused_lid);
        if is_new_lease {
            self.unused_lid.0 += 1;
        }
        granted
    }
}
