//! The quotas that run out sooner after a change, if the traffic continues beyond the simulated minute.

use std::collections::BTreeMap;

use super::demand;
use super::traffic::{self, Traffic};
use crate::revision::Revision;
use crate::revision::bucket::Bucket;

/// One sentence for each such quota. `traffic` is not reduced.
pub fn describe(traffic: &Traffic, before: &Revision, after: &Revision) -> Vec<String> {
    let lasted_s = lifetimes(traffic, 0, before);
    let mut sooner: BTreeMap<String, Vec<(f64, Bucket)>> = BTreeMap::new();
    for (bucket, lasts_s) in lifetimes(traffic, 1, after) {
        let renamed = after
            .quota(&bucket.quota)
            .map(|it| Bucket { quota: it.original_name().to_string(), ..bucket.clone() });
        let lasted_s = lasted_s.get(&bucket).or_else(|| lasted_s.get(&renamed?));
        if lasted_s.is_none_or(|lasted_s| lasts_s < *lasted_s) {
            sooner.entry(bucket.quota.clone()).or_default().push((lasts_s, bucket));
        }
    }

    let sentences = sooner.into_iter().map(|(quota, buckets)| {
        format!("If this traffic continues, `{quota}` limits {}.", demand::victims(buckets))
    });
    sentences.collect()
}

/// After how many seconds the traffic exhausts each key, if it ever does.
fn lifetimes(traffic: &Traffic, configuration: usize, revision: &Revision) -> BTreeMap<Bucket, f64> {
    demand::per_second(&traffic::clients(&traffic.flows, configuration), &traffic.costs, revision)
        .into_iter()
        .filter_map(|(bucket, per_s)| demand::lifetime(revision, &bucket, per_s).map(|it| (bucket, it)))
        .collect()
}
