//! Quota usage per tenant, so that an alert can fire before the tenant is rate-limited.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::monitoring::TenantQuotaUsage;
use config::ids::{QuotaName, TenantId};
use config::quota::Limit;
use parking_lot::Mutex;
use quota::Usage;
use state::accounts::UsageRow;
use state::ids::{Key, LimitId};
use state::key::{limit_id, tenant_hash};
use state::view::View;
use telemetry::tenant_counts::TenantCounts;
use world::BootNs;

use super::Monitor;

/// Quota usage, in percent, at which an alert fires.
pub const ALERT_PERCENT: u64 = 80;
/// Quota usage, in percent, below which a firing alert is resolved.
const RESOLVE_PERCENT: u64 = 70;
/// Usage, in percent, from which a node reports a quota. It is low because the rates of all nodes are added
/// up.
const REPORT_PERCENT: u64 = 5;
const REPORTED_MAX: usize = 20;
/// A bucket that refills within this time stays full until the rate is exceeded, so its usage is measured by
/// the rate.
const FAST_REFILL: Duration = Duration::from_mins(1);
const CACHE_ENTRIES_MAX: usize = 1_000;
const CACHE_TTL_MAX: Duration = Duration::from_mins(10);

/// The last observed usage of slowly refilling buckets, each with its expiry. It outlasts the leases that it
/// was read from.
#[derive(Debug, Default)]
pub struct BucketUsageCache(Mutex<BTreeMap<Key, (TenantQuotaUsage, BootNs)>>);

impl Monitor {
    /// This node's view of the quota usage of its busiest tenants, fullest first.
    pub(super) fn local_quota_usage(&self, busiest: &TenantCounts) -> Vec<TenantQuotaUsage> {
        let view = self.node.replica.view();
        let Some((secret, quotas)) = view.secret.zip(quota_names(&view)) else { return Vec::new() };

        let (busiest, _) = busiest.top();
        let tenants = busiest.into_iter().filter_map(|(tenant, _)| tenant);
        let tenants: BTreeMap<u64, &TenantId> =
            tenants.map(|tenant| (tenant_hash(&secret, tenant.as_str()), tenant)).collect();

        let now = self.node.world.clock.boot();
        let mut cache = self.bucket_usage.0.lock();
        cache.retain(|_, (_, expiry)| now < *expiry);

        // A bucket that refills fast is reported as it is now. The others are reported from the cache.
        let mut entries = Vec::new();
        for usage in self.node.quota_manager.usage(|tenant| tenants.contains_key(&tenant)) {
            let Some(quota) = quotas.get(&usage.key.limit).cloned() else { continue };
            let refill_time = refill_time(usage.limit);
            let entry = TenantQuotaUsage {
                tenant: tenants[&usage.key.tenant].clone(),
                quota,
                key: usage.key.value,
                percent: percent_used(&usage),
                is_rate: refill_time <= FAST_REFILL,
            };
            if entry.is_rate {
                entries.push(entry);
            } else if cache.len() < CACHE_ENTRIES_MAX || cache.contains_key(&usage.key) {
                // The entry expires when a tenth of the bucket has refilled.
                cache.insert(usage.key, (entry, now.plus((refill_time / 10).min(CACHE_TTL_MAX))));
            }
        }

        entries.extend(cache.values().map(|(entry, _)| entry.clone()));
        entries.retain(|entry| entry.percent >= REPORT_PERCENT);
        entries.sort_by_key(|entry| Reverse(entry.percent));
        entries.truncate(REPORTED_MAX);
        entries
    }
}

/// Collects the fullest accounts of calendar quotas, in bounded memory.
#[derive(Default)]
pub(super) struct FullestAccounts(Vec<TenantQuotaUsage>);

impl FullestAccounts {
    pub(super) fn add(&mut self, row: &UsageRow) {
        let Some(remaining) = row.remaining else { return };
        let spent = u128::from(row.used) + u128::from(row.lost - row.waived);
        let percent = (100 * spent).checked_div(spent + u128::from(remaining)).unwrap_or(0) as u64;
        if percent < RESOLVE_PERCENT {
            return;
        }
        let Some(Ok(tenant)) = row.label.tenant().map(TenantId::parse) else { return };

        let quota = row.quota.name.clone();
        self.0.push(TenantQuotaUsage { tenant, quota, key: row.id.key.value, percent, is_rate: false });
        if self.0.len() >= 10 * REPORTED_MAX {
            self.0 = merge(std::mem::take(&mut self.0));
        }
    }

    pub(super) fn finish(self) -> Vec<TenantQuotaUsage> {
        merge(self.0)
    }
}

fn quota_names(view: &View) -> Option<BTreeMap<LimitId, QuotaName>> {
    let config = view.configuration.as_ref()?;
    Some(config.quotas.iter().map(|quota| (limit_id(quota), quota.name.clone())).collect())
}

/// The time that an empty bucket takes to fill.
fn refill_time(limit: Limit) -> Duration {
    let ns = u128::from(limit.burst) * u128::from(limit.per_ns) / u128::from(limit.tokens.max(1));
    Duration::from_nanos(u64::try_from(ns).unwrap_or(u64::MAX))
}

/// This node's demand as a percentage of the rate, or, for a slowly refilling bucket, the percentage that is
/// spent.
fn percent_used(usage: &Usage) -> u64 {
    let limit = usage.limit;
    let percent = if refill_time(limit) <= FAST_REFILL {
        u128::from(usage.demand_per_ks) * u128::from(limit.per_ns)
            / (u128::from(limit.tokens.max(1)) * 10_000_000_000)
    } else {
        let burst = u128::from(limit.burst.max(1));
        100 - 100 * u128::from(usage.left).min(burst) / burst
    };
    u64::try_from(percent).unwrap_or(u64::MAX)
}

/// Merges the entries of all nodes into one per tenant and quota, fullest first.
pub fn merge(entries: Vec<TenantQuotaUsage>) -> Vec<TenantQuotaUsage> {
    let mut by_key = BTreeMap::<(TenantId, QuotaName, u64), TenantQuotaUsage>::new();
    for entry in entries {
        let key = (entry.tenant.clone(), entry.quota.clone(), entry.key);
        match by_key.get_mut(&key) {
            Some(merged) if entry.is_rate => merged.percent = merged.percent.saturating_add(entry.percent),
            Some(merged) => merged.percent = merged.percent.max(entry.percent),
            None => drop(by_key.insert(key, entry)),
        }
    }
    let mut merged: Vec<_> = by_key.into_values().filter(|entry| entry.percent >= RESOLVE_PERCENT).collect();
    merged.sort_by_key(|entry| Reverse(entry.percent));
    let mut seen = BTreeSet::new();
    merged.retain(|entry| seen.insert((entry.tenant.clone(), entry.quota.clone())));
    merged.truncate(REPORTED_MAX);
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn percent(limit: Limit, left: u64, wanted_per_ks: u64) -> u64 {
        percent_used(&Usage {
            key: Key { limit: LimitId(1), tenant: 2, value: 3 },
            limit,
            left,
            demand_per_ks: wanted_per_ks,
        })
    }

    #[test]
    fn fast_limit_is_measured_by_rate_and_slow_limit_by_bucket() {
        let fast = Limit { tokens: 100, per_ns: SECOND, burst: 200 };
        assert_eq!(percent(fast, 200, 85_000), 85);
        let daily = Limit { tokens: 5_000, per_ns: 86_400 * SECOND, burst: 5_000 };
        assert_eq!(percent(daily, 1_000, 900_000), 80);
        let largest = Limit { tokens: u64::MAX, per_ns: u64::MAX, burst: u64::MAX };
        assert_eq!(percent(largest, u64::MAX, u64::MAX), 0);
    }

    #[test]
    fn merge_adds_rates_and_counts_a_bucket_once() {
        let entry = |tenant: &str, key, percent, is_rate| TenantQuotaUsage {
            tenant: TenantId::parse(tenant).expect("a name"),
            quota: QuotaName::parse("all").expect("a name"),
            key,
            percent,
            is_rate,
        };
        let entries = vec![
            entry("fast", 0, 50, true),
            entry("fast", 0, 40, true),
            entry("quiet", 0, 40, true),
            entry("quiet", 0, 29, true),
            entry("daily", 0, 81, false),
            entry("daily", 0, 83, false),
            entry("daily", 1, 95, false),
        ];
        let merged: Vec<_> =
            merge(entries).into_iter().map(|it| (it.tenant.to_string(), it.percent)).collect();
        assert_eq!(merged, [("daily".to_owned(), 95), ("fast".to_owned(), 90)]);
    }
}
