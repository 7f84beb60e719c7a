//! When steady traffic exhausts each quota.
//!
//! A tenant that sends 90 requests per minute passes its first minute under `60/min`, because the bucket
//! starts full. A monthly quota takes longer still. So a run alone does not show whom a limit hits.

use std::collections::{BTreeMap, BTreeSet};

use config::amount::{Amount, Decimal};
use config::cost::Cost;
use config::period::PeriodKind;
use config::quota::{Mode, Quota};

use crate::revision::Revision;
use crate::revision::bucket::{Bucket, Requester, charged_keys};
use crate::setup::client::ClientPlan;
use crate::text;

const DAY_S: f64 = 86_400.0;
const TENANTS_MAX: usize = 100;

/// What requests charge to each key of the enforced quotas per second, in the unit of its quota.
#[derive(Default)]
pub struct Demand {
    /// Over the whole log.
    pub mean_per_s: BTreeMap<Bucket, f64>,
    /// In the busiest minute.
    pub peak_per_s: BTreeMap<Bucket, f64>,
}

impl Demand {
    /// The fixed costs of generated clients.
    pub fn of_clients(clients: &[ClientPlan], revision: &Revision) -> Self {
        let mut per_s: BTreeMap<Bucket, f64> = BTreeMap::new();
        for (index, client) in clients.iter().enumerate().filter(|(_, client)| client.rejection().is_none()) {
            let Some(route) = revision.route(&client.route) else { continue };
            let requester = Requester::of_client(client, index, std::slice::from_ref(revision));
            for (bucket, quota, cost) in charged_keys(revision, route, &requester) {
                if let (Mode::Enforce, Cost::Fixed(cost)) = (quota.mode, cost) {
                    *per_s.entry(bucket).or_default() +=
                        number(cost) * client.rate.tokens as f64 * 1e9 / client.rate.per_ns as f64;
                }
            }
        }
        Self { mean_per_s: per_s.clone(), peak_per_s: per_s }
    }

    /// The demand in an outage that begins at the peak. A peak can empty a bucket, but does not last for a
    /// calendar period.
    pub fn in_outage(&self, quota: &Quota) -> impl Iterator<Item = (&Bucket, &f64)> {
        let is_short = matches!(quota.period, None | Some(PeriodKind::Minute));
        let per_s = if is_short { &self.peak_per_s } else { &self.mean_per_s };
        per_s.iter().filter(|(bucket, _)| bucket.quota == quota.name.as_str())
    }
}

/// After how many seconds this demand exhausts a key, if it ever does.
pub fn lifetime(revision: &Revision, bucket: &Bucket, demand_per_s: f64) -> Option<f64> {
    let limit = revision.limit_value(&bucket.quota, bucket.tenant().unwrap_or_default())?;
    if let Some(limit) = limit.rate() {
        let drain_per_s = demand_per_s - limit.tokens as f64 * 1e9 / limit.per_ns as f64;
        return (drain_per_s > 1e-9).then(|| limit.burst as f64 / drain_per_s);
    }

    let amount = match limit.amount()? {
        Amount::Finite(amount) => amount,
        Amount::Soft(soft) => soft.up_to?,
        Amount::Unlimited => return None,
    };
    let period_s = match revision.quota(&bucket.quota)?.period? {
        PeriodKind::Minute => 60.0,
        PeriodKind::Hour => 3_600.0,
        PeriodKind::Day => DAY_S,
        PeriodKind::Week => 7.0 * DAY_S,
        PeriodKind::Month => 31.0 * DAY_S,
        PeriodKind::Year => 366.0 * DAY_S,
        PeriodKind::Never => f64::INFINITY,
    };
    Some(number(amount) / demand_per_s).filter(|lasts_s| *lasts_s < period_s)
}

fn number(amount: Decimal) -> f64 {
    amount.to_string().parse().expect("a decimal is a number")
}

/// Such as "acme after 2 min, globex after 5 h". `buckets` has at least one, each with its lifetime.
pub fn victims(mut buckets: Vec<(f64, Bucket)>) -> String {
    buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (first_s, first) = &buckets[0];
    if first.key.is_empty() {
        return format!("all clients {}", show(*first_s));
    }
    if first.tenant().is_none() {
        return format!("{}, the first {}", text::count(buckets.len(), "key"), show(*first_s));
    }

    let mut seen = BTreeSet::new();
    buckets.retain(|(_, bucket)| seen.insert(bucket.tenant().map(str::to_owned)));
    let tenants =
        buckets.iter().map(|(lasts_s, it)| format!("{} {}", it.tenant().unwrap_or_default(), show(*lasts_s)));
    text::first_of(TENANTS_MAX, tenants)
}

/// Such as "after 2 min".
pub fn show(seconds: f64) -> String {
    if seconds < 1.0 {
        return "at once".to_owned();
    }
    let units = [(DAY_S, "days"), (3_600.0, "h"), (60.0, "min")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= 2.0 * length).unwrap_or((1.0, "s"));
    format!("after {:.0} {unit}", seconds / length)
}
