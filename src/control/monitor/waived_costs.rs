//! Alerts while waived costs grow. No budget limits them, but the upstream may charge for them. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use api::monitoring::{Alert, AlertRule};
use config::amount::Unit;
use config::ids::QuotaName;
use config::node::Severity;
use world::BootNs;

use crate::metrics::PeriodTotals;

/// The alert is resolved when nothing has been waived for this long.
const QUIET_TIME: Duration = Duration::from_mins(15);

#[derive(Debug, Default)]
pub(super) struct WaivedCosts(BTreeMap<QuotaName, Trend>);

/// Amounts are scaled.
#[derive(Debug)]
struct Trend {
    unit: Unit,
    /// In the current periods of all keys. It falls when a period ends.
    total: u64,
    /// Since the last quiet time.
    increase: u64,
    increased_at: BootNs,
}

impl WaivedCosts {
    /// - `waived_here`: what this process has waived in a quota. The rest of a quota's first sample may be
    ///   weeks old.
    pub fn sample(&mut self, totals: &[PeriodTotals], waived_here: impl Fn(&QuotaName) -> u64, now: BootNs) {
        let mut before = std::mem::take(&mut self.0);
        for PeriodTotals { quota, unit, waived, .. } in totals {
            let mut trend =
                before.remove(quota).filter(|trend| trend.unit == *unit).unwrap_or_else(|| Trend {
                    unit: *unit,
                    total: waived.saturating_sub(waived_here(quota)),
                    increase: 0,
                    increased_at: now,
                });

            if *waived > trend.total {
                trend.increase = trend.increase.saturating_add(waived - trend.total);
                trend.increased_at = now;
            } else if now >= trend.increased_at.plus(QUIET_TIME) {
                trend.increase = 0;
            }
            trend.total = *waived;
            self.0.insert(quota.clone(), trend);
        }
    }

    pub fn alerts(&self) -> Vec<Alert> {
        let growing = self.0.iter().filter(|(_, trend)| trend.increase > 0);
        growing.map(|(quota, trend)| trend.alert(quota)).collect()
    }
}

impl Trend {
    fn alert(&self, quota: &QuotaName) -> Alert {
        let unit = self.unit;
        let summary = format!(
            "Quota {quota} has waived {} {unit} after upstream or node failures",
            unit.unscale(self.increase)
        );
        Alert::new(AlertRule::WaivedCosts, quota.as_str(), Severity::Warning, &summary)
            .with_detail(
                "This does not count against any limit, but the upstream may charge up to that amount",
            )
            .with_detail(
                "`quorumgate usage` shows the keys. Check the upstream, its timeouts and \
                 `limits.drain_timeout`",
            )
    }
}

#[cfg(test)]
mod tests {
    use config::amount::Amount;
    use config::quota::Quota;

    use super::*;

    #[test]
    fn the_alert_fires_while_the_amount_grows() {
        let quota = Quota::new(QuotaName::parse("q").expect("a name"), Vec::new(), Amount::Unlimited);
        let mut costs = WaivedCosts::default();

        // The first 50 are old, and a period ends before minute 3.
        for (minute, waived, increase) in [
            (0, 50, None),
            (1, 57, Some(7)),
            (3, 0, Some(7)),
            (4, 2, Some(9)),
            (18, 2, Some(9)),
            (19, 2, None),
        ] {
            let mut totals = PeriodTotals::new(&quota);
            totals.waived = waived;
            costs.sample(&[totals], |_| 0, BootNs(minute * 60_000_000_000));

            let expected = increase
                .map(|it| format!("Quota q has waived {it} requests after upstream or node failures"));
            assert_eq!(costs.alerts().pop().map(|alert| alert.summary), expected, "minute {minute}");
        }
    }
}
