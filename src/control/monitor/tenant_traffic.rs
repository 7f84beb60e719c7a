//! A tenant's responses per minute, over all nodes.

use std::collections::BTreeMap;

use api::monitoring::{TenantTraffic, TenantTrafficPoint};
use config::ids::TenantId;
use telemetry::tenant_history::{MINUTE_MS, MINUTES_MAX, TenantMinutes};
use world::UnixMs;

use super::Monitor;
use super::fan_out::MonitorQuery;

impl Monitor {
    pub async fn tenant_traffic(&self, tenant: TenantId) -> TenantTraffic {
        let local = self.local_tenant_traffic(&tenant);
        let responses = self.fan_out(&MonitorQuery::TenantTraffic(tenant), local).await;
        let histories = responses.into_iter().map(|(node, response)| (node, response.ok()));
        sum(histories.collect(), self.node.world.clock.wall())
    }

    pub(super) fn local_tenant_traffic(&self, tenant: &TenantId) -> TenantMinutes {
        self.node.telemetry.tenant_history(tenant, self.node.world.clock.wall())
    }
}

/// `histories` has `None` for a node that has not responded.
fn sum(histories: Vec<(String, Option<TenantMinutes>)>, now: UnixMs) -> TenantTraffic {
    let minute_of = |time: UnixMs| time.0 - time.0 % MINUTE_MS;
    let hour_start = minute_of(now).saturating_sub(MINUTES_MAX as u64 * MINUTE_MS);
    let first_start = histories.iter().filter_map(|(_, history)| Some(history.as_ref()?.since)).min();
    let from_ms = minute_of(first_start.unwrap_or(now).min(now)).max(hour_start);

    let mut traffic = TenantTraffic { from_ms, at_ms: now.0, ..TenantTraffic::default() };
    let mut minutes = BTreeMap::<u64, TenantTrafficPoint>::new();
    for (node, history) in histories {
        let Some(history) = history else {
            traffic.unreachable.push(node);
            continue;
        };
        if history.since.0 > hour_start {
            traffic.started_ms.insert(node, history.since.0);
        }

        for point in history.points.into_iter().filter(|point| point.from_ms >= from_ms) {
            let sum = minutes.entry(point.from_ms).or_default();
            sum.from_ms = point.from_ms;
            sum.served += point.served;
            sum.rate_limited += point.rate_limited;
            sum.rejected += point.rejected;
            sum.failed += point.failed;
            sum.incomplete |= point.incomplete;
        }
    }

    traffic.points = minutes.into_values().collect();
    traffic
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_added_up_and_every_gap_is_named() {
        let minute = |number: u64| number * MINUTE_MS;
        let point = |number, served, incomplete| TenantTrafficPoint {
            from_ms: minute(number),
            served,
            incomplete,
            ..TenantTrafficPoint::default()
        };
        let history = |since, points| Some(TenantMinutes { since: UnixMs(minute(since)), points });
        let histories = vec![
            (
                "old".to_owned(),
                history(0, vec![point(39, 1, false), point(50, 2, false), point(95, 3, false)]),
            ),
            ("restarted".to_owned(), history(90, vec![point(95, 4, true)])),
            ("down".to_owned(), None),
        ];

        let traffic = sum(histories, UnixMs(minute(100) + 5));

        assert_eq!(traffic.from_ms, minute(40));
        assert_eq!(traffic.points, [point(50, 2, false), point(95, 7, true)]);
        assert_eq!(traffic.started_ms, [("restarted".to_owned(), minute(90))].into());
        assert_eq!(traffic.unreachable, ["down"]);
    }
}
