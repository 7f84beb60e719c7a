//! SLO counters per route: since the node started, and over the burn-rate windows. Pure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use config::ids::RouteName;
use config::slo::Objectives;

/// The kinds of SLO, as named in metrics and alerts.
pub const NAMES: [&str; 2] = ["availability", "latency"];
/// The burn-rate windows, in minutes.
pub const WINDOWS_MIN: [usize; 4] = [5, 30, 60, MINUTES_MAX];
const MINUTES_MAX: usize = 360;

/// Requests that count toward an SLO, and those that missed it.
pub type Counts = [u64; 2];

/// The counts of each route with SLOs, indexed like [`NAMES`] and then like [`WINDOWS_MIN`].
pub type SloWindows = BTreeMap<RouteName, [[Counts; WINDOWS_MIN.len()]; NAMES.len()]>;

/// The counts of each route with SLOs since the node started, indexed like [`NAMES`].
#[derive(Debug, Default)]
pub struct SloCounters(pub BTreeMap<RouteName, [Counts; NAMES.len()]>);

impl SloCounters {
    /// Records a response whose head was ready after `elapsed`.
    pub fn record(&mut self, route: &RouteName, objectives: &Objectives, status: u16, elapsed: Duration) {
        let has_failed = status >= 500;
        let counts = self.of(route);
        if objectives.availability.is_some() {
            add_counts(&mut counts[0], [1, has_failed.into()]);
        }
        if !has_failed && let Some(latency) = &objectives.latency {
            add_counts(&mut counts[1], [1, (elapsed > latency.within).into()]);
        }
    }

    /// Merges the counts of another thread.
    pub fn add(&mut self, other: &Self) {
        for (route, counts) in &other.0 {
            self.of(route).iter_mut().zip(counts).for_each(|(sum, counts)| add_counts(sum, *counts));
        }
    }

    fn of(&mut self, route: &RouteName) -> &mut [Counts; NAMES.len()] {
        // Names are cheap to clone.
        self.0.entry(route.clone()).or_default()
    }
}

pub fn add_counts(sum: &mut Counts, more: Counts) {
    sum.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
}

/// Snapshots of the cumulative counts at the end of each recent minute, oldest first.
#[derive(Debug, Default)]
pub struct SloSnapshots(BTreeMap<RouteName, VecDeque<[Counts; NAMES.len()]>>);

impl SloSnapshots {
    pub(super) fn forget(&mut self, routes: &BTreeSet<RouteName>) {
        self.0.retain(|route, _| !routes.contains(route));
    }

    /// Takes the snapshot for the minute that has just passed.
    pub fn snapshot(&mut self, now: &SloCounters) {
        for (route, counts) in &now.0 {
            let snapshots = self.0.entry(route.clone()).or_default();
            if snapshots.len() == MINUTES_MAX {
                snapshots.pop_front();
            }
            snapshots.push_back(*counts);
        }
    }

    /// The counts in each window. The current, incomplete minute is the last minute of every window.
    pub fn read(&self, now: &SloCounters) -> SloWindows {
        let of_route = |(route, counts): (&RouteName, &[Counts; NAMES.len()])| {
            let before = WINDOWS_MIN.map(|minutes| {
                let snapshots = self.0.get(route)?;
                snapshots.get(snapshots.len().checked_sub(minutes)?).copied()
            });
            // If no snapshot is old enough, everything counted so far is inside the window.
            let since = |index: usize, span: usize| {
                let [requests, missed] = before[span].unwrap_or_default()[index];
                [counts[index][0] - requests, counts[index][1] - missed]
            };
            (route.clone(), std::array::from_fn(|index| std::array::from_fn(|span| since(index, span))))
        };
        now.0.iter().map(of_route).collect()
    }
}

#[cfg(test)]
mod tests {
    use config::slo::LatencyObjective;
    use config::units::Percentage;

    use super::*;

    fn share(text: &str) -> Percentage {
        Percentage::parse(text).expect("a valid percentage")
    }

    fn orders() -> RouteName {
        RouteName::parse("orders").expect("a valid name")
    }

    #[test]
    fn a_5xx_misses_the_availability_and_a_late_response_the_latency() {
        // given a route with both SLOs, and one with only availability
        let latency = LatencyObjective { within: Duration::from_millis(300), share: share("99%") };
        let both = Objectives { availability: Some(share("99.9%")), latency: Some(latency) };
        let one = Objectives { latency: None, ..both.clone() };
        let plain = RouteName::parse("plain").expect("a valid name");
        // when they respond
        let mut counted = SloCounters::default();
        for (status, ms) in [(200, 300), (200, 301), (429, 1), (404, 900), (503, 900)] {
            counted.record(&orders(), &both, status, Duration::from_millis(ms));
            counted.record(&plain, &one, status, Duration::from_millis(ms));
        }
        // then a 4xx is not a failure, and a failure does not count toward latency
        assert_eq!(counted.0[&orders()], [[5, 1], [4, 2]]);
        assert_eq!(counted.0[&plain], [[5, 1], [0, 0]]);
        // and counts from several threads are summed
        let mut sum = SloCounters::default();
        sum.add(&counted);
        sum.add(&counted);
        assert_eq!(sum.0[&orders()], [[10, 2], [8, 4]]);
    }

    #[test]
    fn each_window_counts_only_its_own_minutes() {
        let objectives = Objectives { availability: Some(share("99%")), latency: None };
        let mut counted = SloCounters::default();
        let mut minutes = SloSnapshots::default();
        let mut send = |minutes: &mut SloSnapshots, count: usize, status: u16| {
            for _ in 0..count {
                counted.record(&orders(), &objectives, status, Duration::ZERO);
                minutes.snapshot(&counted);
            }
            minutes.read(&counted)[&orders()][0]
        };
        // when one request per minute fails, then each window counts it until it ages out
        assert_eq!(send(&mut minutes, 3, 500), [[3, 3]; 4]);
        assert_eq!(send(&mut minutes, 4, 200), [[4, 0], [7, 3], [7, 3], [7, 3]]);
        assert_eq!(send(&mut minutes, 50, 200), [[4, 0], [29, 0], [57, 3], [57, 3]]);
        assert_eq!(send(&mut minutes, 1_000, 200), [[4, 0], [29, 0], [59, 0], [359, 0]]);
        assert_eq!(minutes.0[&orders()].len(), MINUTES_MAX);
    }
}
