//! Whether this node's view of the cluster is fresh enough to serve requests.
//!
//! ```text
//!                     public route        authenticated route
//! view lease valid    served              served
//! view lease expired  served              503 stale-view, except within `serve_stale_for`
//! never confirmed     503, for 30 s       503 stale-view
//!   after 30 s        served              503 stale-view
//! ```
//! A process that has just started knows only the gateway configuration on its disk, which the cluster may
//! have replaced long ago. It keeps its client ports closed until a leader has confirmed the view. After
//! [`Freshness::CONTACT_WITHIN`] it serves without confirmation, and reports that in its health status.

use std::time::Duration;

use world::{BootNs, World};

/// Returns when the view lease expires, or `None` if the view was never confirmed.
pub type FreshUntil = Box<dyn Fn() -> Option<BootNs> + Send + Sync>;

/// Checks the age of the view. There is one for each process.
pub struct Freshness {
    world: World,
    until: FreshUntil,
    started_at: BootNs,
}

impl std::fmt::Debug for Freshness {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Freshness")
    }
}

/// What is known of the view's age.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Age {
    /// Within its lease.
    Fresh,
    /// Its lease expired this long ago.
    Stale(Duration),
    /// No leader has confirmed it since the process started. This much time is left to wait for one.
    Expected(Duration),
    /// No leader has confirmed it in time: the configuration on the disk is served.
    Unconfirmed,
}

impl Freshness {
    /// How long a process waits for a leader before it serves the configuration on its disk.
    pub const CONTACT_WITHIN: Duration = Duration::from_secs(30);

    /// For a process that starts now.
    pub fn new(world: World, until: FreshUntil) -> Self {
        let started_at = world.clock.boot();
        Self { world, until, started_at }
    }

    /// The view's age now.
    pub fn age(&self) -> Age {
        age((self.until)(), self.started_at, self.world.clock.boot())
    }

    /// Whether requests may be served from this view at all.
    pub fn serves(&self) -> bool {
        // The usual case does not read the clock.
        (self.until)().is_some() || self.age() == Age::Unconfirmed
    }

    /// Whether a token may be accepted with this view, on a route that serves for `stale_for` after the lease.
    pub fn trusts(&self, stale_for: Duration) -> bool {
        match self.age() {
            Age::Fresh => true,
            Age::Stale(ago) => ago < stale_for,
            // The age is unknown, so no limit can be kept.
            Age::Expected(_) | Age::Unconfirmed => false,
        }
    }
}

fn age(until: Option<BootNs>, started_at: BootNs, now: BootNs) -> Age {
    match until {
        Some(until) if now < until => Age::Fresh,
        Some(until) => Age::Stale(Duration::from_nanos(now.since(until))),
        None => match started_at.plus(Freshness::CONTACT_WITHIN).since(now) {
            0 => Age::Unconfirmed,
            left => Age::Expected(Duration::from_nanos(left)),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn at(until: Option<u64>, now: u64) -> Age {
        age(until.map(|s| BootNs(s * SECOND)), BootNs(100 * SECOND), BootNs(now * SECOND))
    }

    #[test]
    fn a_lease_expires_exactly_at_its_deadline() {
        assert_eq!(at(Some(105), 104), Age::Fresh);
        assert_eq!(at(Some(105), 105), Age::Stale(Duration::ZERO));
        assert_eq!(at(Some(105), 165), Age::Stale(Duration::from_secs(60)));
    }

    #[test]
    fn an_unconfirmed_process_waits_30_seconds() {
        assert_eq!(at(None, 101), Age::Expected(Duration::from_secs(29)));
        assert_eq!(at(None, 130), Age::Unconfirmed);
    }
}
