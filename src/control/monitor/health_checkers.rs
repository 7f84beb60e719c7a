//! Measures how often load balancers check this node, so that it stops only after they have noticed. Pure.
//!
//! A script or an operator also requests `/readyz` now and then. An interval therefore counts only once it has
//! repeated, and only while the checks continue.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

/// Further checkers are ignored until one of these has stopped.
const CHECKERS_MAX: usize = 256;
/// The slowest default of common load balancers is 30 s. A client that polls less often is monitoring the node.
const INTERVAL_MAX: Duration = Duration::from_secs(40);

/// By address and path, because a load balancer may check several paths independently.
#[derive(Debug, Default)]
pub(super) struct HealthCheckers(BTreeMap<(IpAddr, &'static str), Checker>);

#[derive(Debug)]
struct Checker {
    last_check: Instant,
    /// The times between its latest checks, oldest first. Zero until it has made that many.
    gaps: [Duration; 4],
}

impl HealthCheckers {
    pub(super) fn record(&mut self, address: IpAddr, path: &'static str, now: Instant) {
        let key = (address, path);
        if let Some(checker) = self.0.get_mut(&key).filter(|it| now - it.last_check <= INTERVAL_MAX) {
            checker.gaps.rotate_left(1);
            checker.gaps[3] = now - checker.last_check;
            checker.last_check = now;
            return;
        }

        self.0.retain(|_, checker| now - checker.last_check <= INTERVAL_MAX);
        if self.0.len() < CHECKERS_MAX {
            self.0.insert(key, Checker { last_check: now, gaps: [Duration::ZERO; 4] });
        }
    }

    /// The interval of the slowest checker that has missed at most one check. Zero if there is none.
    pub(super) fn longest_interval(&self, now: Instant) -> Duration {
        let active = self.0.values().filter(|checker| now - checker.last_check <= checker.interval() * 2);
        active.map(Checker::interval).max().unwrap_or_default()
    }
}

impl Checker {
    /// The second longest gap, so that a single pause does not count.
    fn interval(&self) -> Duration {
        let mut gaps = self.gaps;
        gaps.sort_unstable();
        gaps[2]
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// The interval in seconds at `now_s`, after each checker has checked at its times.
    fn interval_s(checkers: &[&[u64]], now_s: u64) -> u64 {
        let start = Instant::now();
        let mut checks: Vec<(u64, u32)> = Vec::new();
        for (address, times) in (0..).zip(checkers) {
            checks.extend(times.iter().map(|time| (*time, address)));
        }
        checks.sort_unstable();

        let mut seen = HealthCheckers::default();
        for (time, address) in checks {
            seen.record(Ipv4Addr::from(address).into(), "/readyz", start + Duration::from_secs(time));
        }
        assert!(seen.0.len() <= CHECKERS_MAX);
        seen.longest_interval(start + Duration::from_secs(now_s)).as_secs()
    }

    #[test]
    fn the_slowest_load_balancer_decides() {
        assert_eq!(interval_s(&[&[0, 30, 60], &[78, 80, 82, 84]], 85), 30);
    }

    #[test]
    fn occasional_requests_and_slow_monitors_do_not_count() {
        assert_eq!(interval_s(&[&[0, 20]], 21), 0);
        assert_eq!(interval_s(&[&[0, 1, 2, 3, 33]], 33), 1);
        assert_eq!(interval_s(&[&[0, 60, 120, 180]], 181), 0);
    }

    #[test]
    fn a_load_balancer_that_has_removed_the_node_does_not_count() {
        assert_eq!(interval_s(&[&[0, 10, 20]], 40), 10);
        assert_eq!(interval_s(&[&[0, 10, 20]], 41), 0);
    }

    #[test]
    fn many_other_clients_displace_no_load_balancer() {
        let mut checkers: Vec<&[u64]> = vec![&[0, 10, 20]];
        checkers.resize(2 * CHECKERS_MAX, &[5]);
        assert_eq!(interval_s(&checkers, 25), 10);
    }
}
