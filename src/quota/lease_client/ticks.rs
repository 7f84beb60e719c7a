//! The instants at which a node sends what no request waits for.
//!
//! They precede the ticks of cluster time by the lead of the draw reports, so one log entry per tick takes
//! the spends and prefetches of all keys and nodes.

use std::time::Duration;

use state::replica::LedgerReplica;
use state::times::{TICK, ns};
use world::BootNs;

/// Replaces [`TICK`] where that delay would cost tokens. Every fifth one coincides with a tick.
pub const SHORT_TICK: Duration = Duration::from_millis(10);

/// Each replica has a slightly different clock. This keeps one phase, so that all keys share one timer.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ticks {
    phase_ns: u64,
}

impl Ticks {
    pub fn of(replica: &LedgerReplica, now: BootNs) -> Self {
        Self { phase_ns: replica.next_tick(now, TICK).0 % ns(TICK) }
    }

    /// The first instant after `time`, of those that are `period` apart.
    pub fn after(self, time: BootNs, period: Duration) -> BootNs {
        let since_last_ns = (time.0 + ns(TICK) - self.phase_ns) % ns(period);
        BootNs(time.0 + ns(period) - since_last_ns)
    }
}
