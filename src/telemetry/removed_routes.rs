//! Drops the counters of routes that have left the configuration.
//!
//! Preview environments create and delete routes all day. Their series would grow without bound, and use up
//! the label sets of the request duration histogram.

use std::collections::BTreeSet;
use std::time::Duration;

use config::ids::RouteName;
use router::Routes;
use world::World;

use super::Telemetry;

/// A removed route keeps its counters for one or two intervals, so that their last values are scraped.
const SWEEP_INTERVAL: Duration = Duration::from_mins(5);

impl Telemetry {
    /// Never returns.
    pub async fn forget_removed_routes_periodically(&self, routes: &Routes, world: &World) {
        let mut removed = BTreeSet::new();
        loop {
            world.clock.sleep(SWEEP_INTERVAL).await;
            removed = self.sweep(&routes.names(), &removed);
        }
    }

    /// Forgets those of `removed` that have not returned. Returns the routes that were removed since the last
    /// sweep.
    fn sweep(&self, active: &BTreeSet<RouteName>, removed: &BTreeSet<RouteName>) -> BTreeSet<RouteName> {
        let expired = removed - active;
        // Held throughout, so that no reader subtracts a snapshot from counters that have restarted.
        let mut minutes = self.minutes.lock();
        minutes.forget(&expired);
        let recorders = self.recorders.lock().clone();
        let counted = recorders.iter().flat_map(|recorder| recorder.forget(&expired));
        counted.filter(|route| !active.contains(route)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ResponseSample;

    #[test]
    fn a_removed_route_loses_its_series_at_the_second_sweep_and_totals_do_not_fall() {
        // given three routes with one response each
        let telemetry = Telemetry::new();
        let recorder = telemetry.recorder();
        let [kept, gone, restored] =
            ["kept", "gone", "restored"].map(|name| RouteName::parse(name).expect("a name"));
        for route in [&kept, &gone, &restored] {
            recorder.responded(&ResponseSample {
                route: Some(route),
                objectives: None,
                method: &http::Method::GET,
                status: 204,
                branch: None,
                rejection: None,
                total: Duration::ZERO,
                upstream: None,
            });
        }
        let series = || {
            telemetry.tally().responses.into_keys().filter_map(|labels| labels.route).collect::<BTreeSet<_>>()
        };

        // when two are removed, then the first sweep keeps their series
        let removed = telemetry.sweep(&[kept.clone()].into(), &BTreeSet::new());
        assert_eq!(series().len(), 3);

        // when one of them returns, then the second sweep drops only the other
        let active = [kept, restored].into();
        assert!(telemetry.sweep(&active, &removed).is_empty());
        assert_eq!(series(), active);
        assert_eq!(telemetry.summary().answered_2xx, 3);
    }
}
