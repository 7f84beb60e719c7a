//! Whether the leader is near enough for approvals.
//!
//! If the leader cannot approve a cost, the request has lost a round trip before it waits for a lease. With a
//! distant or slow leader, a node therefore requests only leases, which it can also hold ahead of demand.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use state::times::DRAWS_REPORTED_EVERY;
use world::BootNs;

const ROUND_TRIP_MAX: Duration = Duration::from_millis(20);
/// One slow response between two quick ones does not close the gate.
const OPEN_FOR: Duration = DRAWS_REPORTED_EVERY.saturating_mul(3);

/// It affects only latency.
#[derive(Debug, Default)]
pub struct ApprovalGate {
    open_until_ns: AtomicU64,
}

impl ApprovalGate {
    pub fn is_open(&self, now: BootNs) -> bool {
        now.0 < self.open_until_ns.load(Relaxed)
    }

    /// The leader has confirmed the receipt of a report that was sent at `sent`.
    pub fn record_round_trip(&self, sent: BootNs, now: BootNs) {
        if now <= sent.plus(ROUND_TRIP_MAX) {
            self.open_until_ns.store(now.plus(OPEN_FOR).0, Relaxed);
        }
    }

    /// A request for an approval has failed or timed out.
    pub fn close(&self) {
        self.open_until_ns.store(0, Relaxed);
    }
}
