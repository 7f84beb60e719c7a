//! The quotas that run out sooner after a change, if the mean demand of the traffic continues.

use std::collections::BTreeMap;

use super::demand::{self, Demand};
use crate::revision::Revision;
use crate::revision::bucket::Bucket;

/// One sentence for each such quota. Both arguments have the value before and after the change.
pub fn describe(revisions: [&Revision; 2], demands: [&Demand; 2]) -> Vec<String> {
    let [before, after] = revisions;
    let lasted_s = lifetimes(before, demands[0]);
    let mut sooner: BTreeMap<String, Vec<(f64, Bucket)>> = BTreeMap::new();
    for (bucket, lasts_s) in lifetimes(after, demands[1]) {
        let Some(quota) = after.quota(&bucket.quota) else { continue };
        let old = before.quota(&bucket.quota).or_else(|| before.quota(quota.original_name().as_str()));
        let has_lost_credit = quota.overflow.is_none() && old.is_some_and(|old| old.overflow.is_some());
        // A key that ran out each day may now stay empty for a month.
        let has_other_period = old.is_some_and(|old| old.period != quota.period);
        let lasted_s =
            old.and_then(|old| lasted_s.get(&Bucket { quota: old.name.to_string(), ..bucket.clone() }));
        if has_lost_credit || has_other_period || lasted_s.is_none_or(|lasted_s| lasts_s < *lasted_s) {
            sooner.entry(bucket.quota.clone()).or_default().push((lasts_s, bucket));
        }
    }

    let sentences = sooner.into_iter().map(|(quota, buckets)| {
        format!("If this traffic continues, `{quota}` limits {}.", demand::victims(buckets))
    });
    sentences.collect()
}

/// After how many seconds the demand exhausts each key, if it ever does.
fn lifetimes(revision: &Revision, demand: &Demand) -> BTreeMap<Bucket, f64> {
    let lifetime = |(bucket, per_s): (&Bucket, &f64)| {
        let lasts_s = demand::lifetime(revision, bucket, *per_s)?;
        Some((bucket.clone(), lasts_s))
    };
    demand.mean_per_s.iter().filter_map(lifetime).collect()
}
