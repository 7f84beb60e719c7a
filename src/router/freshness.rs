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
//! [`Freshness::CONTACT_WITHIN`] it serves without confirmation, and reports that in its health status. A
//! node that fails open knows the age of that configuration, and continues with an expired view lease as soon
//! as it finds no leader.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use state::outage::Outage;
use state::times::FAILOVER_MAX;
use world::{BootNs, World};

/// How often a waiting request checks whether the view lease was renewed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the outage that the node is in at a given time, if any.
pub type Outages = Box<dyn Fn(BootNs) -> Option<Outage> + Send + Sync>;

/// Returns when the view lease expires, or `None` if the view was never confirmed.
pub type FreshUntil = Box<dyn Fn() -> Option<BootNs> + Send + Sync>;

/// Checks the age of the view. There is one for each process.
pub struct Freshness {
    world: World,
    until: FreshUntil,
    outages: Outages,
    started_at: BootNs,
    serves_inherited: AtomicBool,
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
        Self {
            world,
            until,
            outages: Box::new(|_| None),
            started_at,
            serves_inherited: AtomicBool::new(false),
        }
    }

    pub fn with_outages(self, outages: Outages) -> Self {
        Self { outages, ..self }
    }

    /// Whether this node knows that it has no quorum.
    pub fn has_no_quorum(&self) -> bool {
        (self.outages)(self.world.clock.boot()).is_some_and(|outage| outage.is_certain())
    }

    /// Waits if the view lease has expired although no probe has failed, which happens when this node was
    /// paused. Returns whether the lease is valid now.
    pub async fn wait_for_renewal(&self) -> bool {
        let clock = &self.world.clock;
        let deadline = clock.boot().plus(FAILOVER_MAX);
        while matches!(self.age(), Age::Stale(_))
            && (self.outages)(clock.boot()).is_none()
            && clock.boot() < deadline
        {
            clock.sleep(POLL_INTERVAL).await;
        }
        self.age() == Age::Fresh
    }

    /// The view's age now.
    pub fn age(&self) -> Age {
        let now = self.world.clock.boot();
        let by_lease = || age((self.until)(), self.started_at, now);
        match by_lease() {
            // The outage may end in between, so the lease is read again.
            Age::Expected(_) | Age::Unconfirmed => self.inherited_age(now).unwrap_or_else(by_lease),
            known => known,
        }
    }

    /// The view's age according to what an earlier process recorded. `None` unless this node fails open and
    /// has found no leader.
    #[cold]
    fn inherited_age(&self, now: BootNs) -> Option<Age> {
        let outage = (self.outages)(now)?;
        let only_quotas_fail_open = outage.policy.fails_open && outage.policy.grace.is_zero();
        let may_start = outage.is_leaderless && (outage.is_within_grace() || only_quotas_fail_open);

        // Once the node serves, it must not stop while it catches up with a new leader.
        let was_serving = self.serves_inherited.fetch_or(may_start, Ordering::Relaxed);
        if was_serving || may_start { outage.stale_for().map(Age::Stale) } else { None }
    }

    /// Whether requests may be served from this view at all.
    pub fn serves(&self) -> bool {
        // The usual case does not read the clock.
        (self.until)().is_some() || !matches!(self.age(), Age::Expected(_))
    }

    /// Whether a token may be accepted with this view, on a route that serves for `stale_for` after the
    /// lease.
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
        assert_eq!(at(Some(105), 165), Age::Stale(Duration::from_mins(1)));
    }

    #[test]
    fn an_unconfirmed_process_waits_30_seconds() {
        assert_eq!(at(None, 101), Age::Expected(Duration::from_secs(29)));
        assert_eq!(at(None, 130), Age::Unconfirmed);
    }
}
