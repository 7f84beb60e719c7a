//! Metrics for the usage of calendar quotas in the whole cluster. No label identifies a tenant.

use std::time::Duration;

use config::amount::Unit;
use config::ids::QuotaName;
use config::quota::Quota;
use state::accounts::UsageRow;

use super::catalog;
use super::registry::Scrape;

/// The sums over all keys of one quota in their current periods.
#[derive(Clone, Debug)]
pub struct PeriodTotals {
    pub(crate) quota: QuotaName,
    pub(crate) unit: Unit,
    /// Scaled. See [`UsageRow::waived_reservations`].
    pub(crate) waived: u64,
    /// Scaled, in the order of [`PARTS`].
    amounts: [u128; PARTS.len()],
    pub(crate) keys: u64,
    exhausted_keys: u64,
}

const PARTS: [&str; 4] = ["used", "overage", "lost", "granted"];

impl PeriodTotals {
    pub fn new(quota: &Quota) -> Self {
        Self {
            quota: quota.name.clone(),
            unit: quota.unit,
            amounts: [0; PARTS.len()],
            waived: 0,
            keys: 0,
            exhausted_keys: 0,
        }
    }

    pub fn add(&mut self, row: &UsageRow) {
        for (sum, amount) in self.amounts.iter_mut().zip([row.used, row.overage, row.lost, row.granted]) {
            *sum += u128::from(amount);
        }
        self.waived = self.waived.saturating_add(row.waived_reservations);
        self.keys += 1;
        self.exhausted_keys += u64::from(row.remaining == Some(0));
    }
}

/// How long usage has waited to reach the billing system.
#[derive(Clone, Copy, Debug)]
pub struct BillingDelays {
    /// The time since the end of the oldest period that a node has not reported.
    pub by_node: Duration,
    /// The time since the end of the oldest period in which a request is still in progress.
    pub by_request: Duration,
    pub pending_webhooks: u64,
    pub webhook_wait: Duration,
}

/// An amount in its unit. Sums can exceed the range of [`Unit::unscale`].
pub(super) fn unscaled(unit: Unit, scaled: u128) -> f64 {
    scaled as f64 / if unit.is_money() { 1e9 } else { 1.0 }
}

pub(super) fn collect(scrape: &mut Scrape, totals: &[PeriodTotals], delays: BillingDelays) {
    let open = scrape.family(&catalog::QUOTA_PERIOD_OPEN);
    open.add(&["node"], delays.by_node.as_secs());
    open.add(&["request"], delays.by_request.as_secs());
    scrape.set(&catalog::USAGE_WEBHOOKS_PENDING, delays.pending_webhooks);
    scrape.set(&catalog::USAGE_WEBHOOKS_WAIT, delays.webhook_wait.as_secs());
    let amounts = scrape.family(&catalog::QUOTA_PERIOD_AMOUNT);
    for PeriodTotals { quota, unit, amounts: scaled, .. } in totals {
        for (part, scaled) in PARTS.into_iter().zip(scaled) {
            amounts.add(&[quota.as_str(), unit.as_str(), part], unscaled(*unit, *scaled));
        }
    }
    let waived = scrape.family(&catalog::QUOTA_PERIOD_WAIVED);
    for total in totals {
        waived.add(&[total.quota.as_str(), total.unit.as_str()], unscaled(total.unit, total.waived.into()));
    }
    let keys = scrape.family(&catalog::QUOTA_PERIOD_KEYS);
    for total in totals {
        keys.add(&[total.quota.as_str(), "available"], total.keys - total.exhausted_keys);
        keys.add(&[total.quota.as_str(), "exhausted"], total.exhausted_keys);
    }
}
