//! Limits and token buckets in snapshots.

use config::quota::Limit;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::ids::{ClusterTime, LeaseId, Revision, SessionId};
use crate::ledger::bucket::{Bucket, Lease};
use crate::ledger::limits::Class;

/// Tokens, nanoseconds, burst.
pub(crate) type LimitV1 = (u64, u64, u64);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketV1 {
    /// Tokens that are not leased.
    pub central: i64,
    /// The fractional token.
    pub rem: u64,
    /// The time up to which it is refilled.
    pub at: ClusterTime,
    /// The table that it was last advanced with.
    pub revision: Revision,
    /// Session, lease ID, leased tokens, expiry, booked spends.
    pub leases: Vec<(SessionId, LeaseId, u64, ClusterTime, u64)>,
}

pub(crate) fn amount(limit: &Limit) -> LimitV1 {
    (limit.tokens, limit.per_ns, limit.burst)
}

pub(crate) fn limit((tokens, per_ns, burst): LimitV1) -> Limit {
    Limit { tokens, per_ns, burst }
}

pub(crate) fn tenant(class: Class) -> Option<u64> {
    match class {
        Class::Default => None,
        Class::Tenant(tenant) => Some(tenant),
    }
}

pub(crate) fn class(tenant: Option<u64>) -> Class {
    tenant.map_or(Class::Default, Class::Tenant)
}

impl From<&Bucket> for BucketV1 {
    fn from(it: &Bucket) -> Self {
        let leases = it.leases.iter().map(|l| (l.session, l.lid, l.out, l.exp, l.booked)).collect();
        Self { central: it.central, rem: it.rem, at: it.at, revision: it.revision, leases }
    }
}

impl From<BucketV1> for Bucket {
    fn from(it: BucketV1) -> Self {
        let lease = |(session, lid, out, exp, booked)| Lease { session, lid, out, exp, booked };
        let leases: SmallVec<_, _> = it.leases.into_iter().map(lease).collect();
        Self {
            central: it.central,
            rem: it.rem,
            at: it.at,
            revision: it.revision,
            leases,
            shares: Box::default(),
            constraint: None,
            lost_until: ClusterTime(0),
        }
    }
}
