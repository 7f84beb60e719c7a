//! A node's traffic over the last 12 hours, so that the console has charts without Prometheus.

use std::collections::VecDeque;
use std::time::Duration;

use api::cluster::RequestTotals;
use api::monitoring::TrafficPoint;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use world::World;

use super::Telemetry;
use super::recorder::Tally;

/// The interval of fine points, and how many are kept (30 minutes).
const FINE: (Duration, usize) = (Duration::from_secs(10), 180);
/// Fine points per coarse point, and how many coarse points are kept (12 hours).
const COARSE: (usize, usize) = (12, 360);

/// The traffic time series of one node.
#[derive(Debug, Default)]
pub struct TrafficHistory(Mutex<Points>);

#[derive(Debug, Default)]
struct Points {
    fine: VecDeque<TrafficPoint>,
    coarse: VecDeque<TrafficPoint>,
    /// Fine points not yet merged into a coarse point.
    new: usize,
}

/// One reading of the cumulative counters.
struct Totals {
    requests: RequestTotals,
    planned_5xx: u64,
    latency: Histogram<u64>,
}

impl From<Tally> for Totals {
    fn from(tally: Tally) -> Self {
        Self { requests: tally.summary(), planned_5xx: tally.planned_5xx(), latency: tally.total.histogram }
    }
}

impl TrafficHistory {
    /// The last 30 minutes at 10 s resolution, and the last 12 hours at 2 min resolution, oldest first.
    pub fn read(&self) -> (Vec<TrafficPoint>, Vec<TrafficPoint>) {
        let held = self.0.lock();
        (held.fine.iter().copied().collect(), held.coarse.iter().copied().collect())
    }

    /// Adds a point every 10 s.
    pub async fn sample_periodically(&self, telemetry: &Telemetry, world: &World) {
        let mut before = Totals::from(telemetry.tally());
        loop {
            world.clock.sleep(FINE.0).await;
            let now = Totals::from(telemetry.tally());
            self.add(difference(&before, &now, world.clock.wall().0));
            before = now;
        }
    }

    fn add(&self, point: TrafficPoint) {
        let Points { fine, coarse, new } = &mut *self.0.lock();
        push(fine, point, FINE.1);
        *new += 1;
        if *new == COARSE.0 {
            let since = fine.iter().copied().skip(fine.len() - *new);
            push(coarse, since.fold(TrafficPoint::default(), merge), COARSE.1);
            *new = 0;
        }
    }
}

fn push(points: &mut VecDeque<TrafficPoint>, point: TrafficPoint, capacity: usize) {
    if points.len() >= capacity {
        points.pop_front();
    }
    points.push_back(point);
}

/// The traffic between two readings. A planned 5xx is a rejection, so that it raises no alert.
fn difference(before: &Totals, now: &Totals, at_ms: u64) -> TrafficPoint {
    let mut latency = now.latency.clone();
    // All histograms have the same bounds, and only grow.
    let subtracted = latency.subtract(&before.latency);
    debug_assert!(subtracted.is_ok(), "counts never decrease");

    let planned = now.planned_5xx - before.planned_5xx;
    let before = &before.requests;
    let now = &now.requests;
    let refused = now.refused_over_quota - before.refused_over_quota;
    TrafficPoint {
        at_ms,
        served: (now.answered_2xx + now.answered_3xx) - (before.answered_2xx + before.answered_3xx),
        refused,
        rejected: (now.answered_4xx - before.answered_4xx).saturating_sub(refused) + planned,
        failed: now.answered_5xx - before.answered_5xx - planned,
        p50_us: latency.value_at_quantile(0.5),
        p90_us: latency.value_at_quantile(0.9),
        p99_us: latency.value_at_quantile(0.99),
    }
}

/// Sums two consecutive points, keeping the higher of each percentile.
fn merge(earlier: TrafficPoint, later: TrafficPoint) -> TrafficPoint {
    TrafficPoint {
        at_ms: later.at_ms,
        served: earlier.served + later.served,
        refused: earlier.refused + later.refused,
        rejected: earlier.rejected + later.rejected,
        failed: earlier.failed + later.failed,
        p50_us: earlier.p50_us.max(later.p50_us),
        p90_us: earlier.p90_us.max(later.p90_us),
        p99_us: earlier.p99_us.max(later.p99_us),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorder::{MAINTENANCE, Recorder, ResponseSample};

    #[test]
    fn a_planned_503_is_a_rejection_and_any_other_is_a_failure() {
        let recorder = Recorder::new();
        for rejection in [Some("rule-not-met"), Some(MAINTENANCE), Some("overloaded"), None] {
            recorder.responded(&ResponseSample {
                route: None,
                objectives: None,
                method: &http::Method::GET,
                status: 503,
                branch: None,
                rejection,
                total: Duration::ZERO,
                upstream: None,
            });
        }
        let mut tally = Tally::default();
        recorder.add_to(&mut tally);

        let point = difference(&Tally::default().into(), &tally.into(), 0);

        assert_eq!((point.rejected, point.failed), (2, 2));
    }

    #[test]
    fn twelve_fine_points_make_a_coarse_point_and_old_points_are_dropped() {
        let history = TrafficHistory::default();
        for number in 1..=250_u64 {
            history.add(TrafficPoint {
                at_ms: number * 10_000,
                served: 1,
                p99_us: number,
                ..TrafficPoint::default()
            });
        }
        let (fine, coarse) = history.read();
        assert_eq!((fine.len(), fine[0].at_ms, coarse.len()), (180, 710_000, 20));
        assert_eq!(
            coarse[1],
            TrafficPoint { at_ms: 240_000, served: 12, p99_us: 24, ..TrafficPoint::default() }
        );
    }
}
