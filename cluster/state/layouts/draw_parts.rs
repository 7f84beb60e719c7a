//! Snapshot parts for draws.

use serde::{Deserialize, Serialize};

use super::ledger::{class, tenant};
use crate::approvals::Handover;
use crate::draws::Constraint;
use crate::ids::{ClusterTime, Key, LimitId};
use crate::ledger::Ledger;
use crate::ledger::bucket::Bucket;
use crate::ledger::draw_permits::DrawPermits;
use crate::snapshot::{PART_MAX, in_parts};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrawPartV1 {
    /// The permits, and the number of the newest constraint.
    Permits(DrawPermits, u64),
    /// The constraint and `lost_until` of at most `PART_MAX` buckets.
    Buckets(Vec<(Key, Option<Constraint>, ClusterTime)>),
    /// Quota, tenant and `lost_until` of at most `PART_MAX` default buckets.
    DefaultBuckets(Vec<(LimitId, Option<u64>, ClusterTime)>),
    /// The newest handover, and how many of the newest constraints were set ahead of need.
    Handover(Handover, u64),
}

pub(crate) fn parts(ledger: &Ledger) -> impl Iterator<Item = DrawPartV1> {
    let permits =
        ledger.has_draws().then(|| DrawPartV1::Permits(ledger.permits.clone(), ledger.last_constraint));

    let buckets =
        ledger.pages.iter().filter(|(_, bucket)| bucket.constraint.is_some() || bucket.lost_until.0 > 0);
    let buckets =
        buckets.map(|(key, bucket)| (*key, bucket.constraint.as_deref().copied(), bucket.lost_until));

    let defaults = ledger.default_buckets.all().into_iter().filter(|(_, bucket)| bucket.lost_until.0 > 0);
    let defaults = defaults.map(|((limit, class), bucket)| (*limit, tenant(*class), bucket.lost_until));

    (permits.into_iter())
        .chain(ledger.handover.map(|handover| DrawPartV1::Handover(handover, ledger.early_constraints)))
        .chain(in_parts(buckets, PART_MAX).map(DrawPartV1::Buckets))
        .chain(in_parts(defaults, PART_MAX).map(DrawPartV1::DefaultBuckets))
}

/// The caller's digest check detects an item without a bucket.
pub(crate) fn restore(ledger: &mut Ledger, part: DrawPartV1) {
    match part {
        DrawPartV1::Permits(permits, last_constraint) => {
            ledger.permits = permits;
            ledger.last_constraint = last_constraint;
        }
        DrawPartV1::Handover(handover, early_constraints) => {
            ledger.handover = Some(handover);
            ledger.early_constraints = early_constraints;
        }
        DrawPartV1::Buckets(buckets) => {
            for (key, constraint, lost_until) in buckets {
                let Some(bucket) = ledger.pages.get(&key).cloned() else { continue };
                ledger.pages.set(key, Bucket { constraint: constraint.map(Box::new), lost_until, ..bucket });
            }
        }
        DrawPartV1::DefaultBuckets(defaults) => {
            for (limit, tenant, lost_until) in defaults {
                let class_key = (limit, class(tenant));
                let Some(bucket) = ledger.default_buckets.get(&class_key).cloned() else { continue };
                ledger.default_buckets.put(class_key, Bucket { lost_until, ..bucket });
            }
        }
    }
}
