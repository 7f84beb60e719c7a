//! Samples of the usage in the current periods: curves for the console, and totals for metrics.
//!
//! The replicated state has only the current amounts. Every node samples its own copy into memory, for a
//! bounded number of keys, so a curve survives for as long as any node runs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

use api::monitoring::{Alert, TenantQuotaUsage};
use api::usage::{UsageHistory, UsagePoint, UsageSeries};
use config::ids::QuotaName;
use parking_lot::Mutex;
use state::accounts::{AccountId, Accounts, UsageRow};
use state::ids::LimitId;
use world::UnixMs;

use super::Monitor;
use super::billing_backlog::BillingBacklog;
use super::fan_out::MonitorQuery;
use super::quota_usage::FullestAccounts;
use super::waived_costs::WaivedCosts;
use crate::memory::ActiveKeys;
use crate::metrics::PeriodTotals;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// A sample visits all accounts that are not final. A pause of this many times its duration keeps it at 1 % of
/// a core.
const PAUSE_FACTOR: u32 = 100;
/// Alerts about billing fire after ten minutes.
const SAMPLE_INTERVAL_MAX: Duration = Duration::from_mins(2);
/// Keys with a curve, divided evenly among the calendar quotas.
const CURVES_MAX: usize = 10_000;
const POINTS_MAX: usize = 64;

/// Billed amounts with their times in Unix milliseconds, oldest first.
pub(super) type Curve = Vec<(u64, u64)>;

#[derive(Debug, Default)]
pub(super) struct UsageSamples {
    curves: Mutex<BTreeMap<AccountId, Curve>>,
    totals: Mutex<Vec<PeriodTotals>>,
    near_limits: Mutex<Vec<TenantQuotaUsage>>,
    backlog: Mutex<Arc<BillingBacklog>>,
    waived_costs: Mutex<WaivedCosts>,
    pub(super) active_keys: Mutex<ActiveKeys>,
}

impl UsageSamples {
    pub(super) fn curves(&self, ids: &[AccountId]) -> Vec<Curve> {
        let curves = self.curves.lock();
        ids.iter().map(|id| curves.get(id).cloned().unwrap_or_default()).collect()
    }

    pub(super) fn totals(&self) -> Vec<PeriodTotals> {
        self.totals.lock().clone()
    }

    pub(super) fn near_limits(&self) -> Vec<TenantQuotaUsage> {
        self.near_limits.lock().clone()
    }

    pub(super) fn backlog(&self) -> Arc<BillingBacklog> {
        self.backlog.lock().clone()
    }

    pub(super) fn waived_cost_alerts(&self) -> Vec<Alert> {
        self.waived_costs.lock().alerts()
    }

    /// Visits all accounts. `active` are the calendar quotas of the configuration.
    fn sample(&self, accounts: &Accounts, active: &[LimitId], now: UnixMs) {
        let curves_max = CURVES_MAX / active.len().max(1);
        // For each quota, its totals and a min-heap of its `curves_max` accounts with the highest bills.
        let quotas = accounts.quotas().filter(|(id, _)| active.contains(id));
        let mut quotas: BTreeMap<_, _> =
            quotas.map(|(id, quota)| (id, (PeriodTotals::new(quota), BinaryHeap::new()))).collect();

        let mut fullest = FullestAccounts::default();
        for row in accounts.open_usage_where(None, |id| !accounts.has_ended(id)) {
            let Some((totals, highest)) = quotas.get_mut(&row.id.key.limit) else { continue };
            totals.add(&row);
            fullest.add(&row);
            highest.push(Reverse((billed(&row), row.id)));
            if highest.len() > curves_max {
                highest.pop();
            }
        }

        let counts = accounts.quotas().filter_map(|(id, quota)| Some((&**quota, quotas.get(&id)?.0.keys)));
        self.active_keys.lock().sample(counts, accounts.calendar().unwrap_or(0));

        let (totals, highest): (Vec<_>, Vec<_>) = quotas.into_values().unzip();
        *self.totals.lock() = totals;
        *self.near_limits.lock() = fullest.finish();

        // An account that is no longer among the highest loses its curve.
        let mut curves = self.curves.lock();
        let mut before = std::mem::take(&mut *curves);
        for Reverse((billed, id)) in highest.into_iter().flatten() {
            let mut curve = before.remove(&id).unwrap_or_default();
            append(&mut curve, now, billed);
            curves.insert(id, curve);
        }
    }
}

fn billed(row: &UsageRow) -> u64 {
    row.used.saturating_add(row.overage)
}

/// A full curve loses the point whose neighbors are closest, which keeps the points evenly spaced.
fn append(curve: &mut Curve, now: UnixMs, billed: u64) {
    // The clock may have been set back.
    curve.retain(|(at_ms, _)| *at_ms < now.0);
    if curve.len() == POINTS_MAX {
        let closest = (1..POINTS_MAX - 1).min_by_key(|index| curve[index + 1].0 - curve[index - 1].0);
        curve.remove(closest.unwrap_or(1));
    }
    curve.push((now.0, billed));
}

impl Monitor {
    /// Never returns.
    pub async fn sample_usage_periodically(self: &Arc<Self>) {
        let world = &self.node.world;
        let mut interval = SAMPLE_INTERVAL;
        loop {
            world.clock.sleep(interval).await;

            let accounts = self.accounts();
            if accounts.calendar().is_none() {
                continue;
            }

            let view = self.node.replica.view();
            let configuration = view.configuration.clone().unwrap_or_default();
            let calendar_quotas = configuration.quotas.iter().filter(|quota| quota.records_usage());
            let active: Vec<_> = calendar_quotas.map(state::key::limit_id).collect();

            let monitor = Arc::clone(self);
            let now = world.clock.wall();
            let boot = world.clock.boot();
            let counters = self.node.account_manager.stats().quotas;
            let sample = move || {
                let samples = &monitor.usage_samples;
                samples.sample(&accounts, &active, now);

                let waived_here =
                    |quota: &QuotaName| counters.get(quota).map_or(0, |counters| counters.waived);
                samples.waived_costs.lock().sample(&samples.totals(), waived_here, boot);

                let backlog = samples.backlog().next(&view, &accounts, boot);
                *samples.backlog.lock() = Arc::new(backlog);
            };
            world.domains.blocking(Box::new(sample)).await;

            let duration = Duration::from_nanos(world.clock.boot().since(boot));
            interval = (duration * PAUSE_FACTOR).clamp(SAMPLE_INTERVAL, SAMPLE_INTERVAL_MAX);
        }
    }

    /// For each row, the curve of the node that has sampled it for the longest time.
    pub async fn usage_history(&self, rows: &[UsageRow]) -> UsageHistory {
        let ids: Vec<AccountId> = rows.iter().map(|row| row.id).collect();
        let local = self.usage_samples.curves(&ids);
        let responses = self.fan_out(&MonitorQuery::UsageCurves(ids), local).await;
        let now = self.node.world.clock.wall();
        let series = rows.iter().enumerate().map(|(index, row)| {
            let curves = responses.iter().filter_map(|(_, curves)| curves.as_ref().ok()?.get(index));
            let longest = curves.filter(|curve| !curve.is_empty()).min_by_key(|curve| curve[0].0);
            series(row, longest.map_or(&[], Vec::as_slice), now)
        });
        UsageHistory { series: series.collect() }
    }
}

fn series(row: &UsageRow, samples: &[(u64, u64)], now: UnixMs) -> UsageSeries {
    let period = row.bounds;
    // The successor of a closed period can have samples from before its recorded start.
    let first_sample_ms = samples.first().map_or(u64::MAX, |(at_ms, _)| *at_ms);
    let start = period.end().map(|_| (first_sample_ms.min(u64::from(period.start()) * 60_000), 0));
    let earlier = start.into_iter().chain(samples.iter().copied()).filter(|(at_ms, _)| *at_ms < now.0);
    let points = earlier.chain([(now.0, billed(row))]);
    let point = |(at_ms, billed)| UsagePoint { at_ms, billed: row.quota.unit.unscale(billed).to_string() };
    UsageSeries { usage: row.into(), points: points.map(point).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_curve_of_a_month_is_bounded_and_evenly_spaced() {
        let minutes = 31 * 24 * 60;
        let mut curve = Curve::new();
        (1..=minutes).for_each(|minute| append(&mut curve, UnixMs(minute), minute));
        assert_eq!((curve.len(), curve[0], curve[POINTS_MAX - 1]), (POINTS_MAX, (1, 1), (minutes, minutes)));
        let widest = curve.windows(2).map(|pair| pair[1].0 - pair[0].0).max();
        assert!(widest <= Some(3 * minutes / POINTS_MAX as u64), "{curve:?}");
    }
}
