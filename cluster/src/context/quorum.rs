//! The view lease, and the quorum status derived from it (docs/internals/replication.md).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use state::times::FAILOVER_MAX;
pub(crate) use state::times::VIEW_LEASE;
use world::BootNs;

const _: () = assert!(
    VIEW_LEASE.as_millis()
        > (FAILOVER_MAX.as_millis() + PROBE_INTERVAL.as_millis() + PROBE_TIMEOUT.as_millis()),
    "a view outlives a failover and the probes around it"
);
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(500);
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Covers clock drift between two nodes over one lease, and the latency of reading the clocks.
const MARGIN: Duration = Duration::from_millis(20);
/// This long after the leader responded to a probe, every view lease based on it has expired.
pub(crate) const VIEW_LEASES_EXPIRE_AFTER: Duration = VIEW_LEASE.saturating_add(MARGIN);

/// Expiry time of a view. Never decreases.
#[derive(Debug, Default)]
pub(crate) struct ViewLease(AtomicU64);

impl ViewLease {
    /// `None` if the lease was never granted.
    pub fn end(&self) -> Option<BootNs> {
        let end = self.0.load(Ordering::Acquire);
        (end > 0).then_some(BootNs(end))
    }

    pub fn renew(&self, until: BootNs) {
        self.0.fetch_max(until.0, Ordering::AcqRel);
    }
}

/// Quorum status as seen by one node. Only a leader confirmed by a majority can renew a view lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    /// Time since a majority last confirmed a leader to this node. `None` if that has not happened since
    /// startup.
    pub confirmed: Option<Duration>,
}

impl Quorum {
    /// Derives the status from the expiry of the view lease.
    pub(crate) fn of(lease_end: Option<BootNs>, now: BootNs) -> Self {
        let confirmed = lease_end.map(|end| Duration::from_nanos(now.plus(VIEW_LEASE).since(end)));
        Self { confirmed }
    }

    /// Whether a quorum was confirmed within the maximum failover time.
    pub fn is_held(self) -> bool {
        self.confirmed.is_some_and(|ago| ago <= FAILOVER_MAX)
    }

    /// Whether the quorum has been lost for longer than a failover can explain.
    pub(crate) fn is_lost(self) -> bool {
        self.confirmed.is_some_and(|ago| ago > VIEW_LEASE)
    }
}
