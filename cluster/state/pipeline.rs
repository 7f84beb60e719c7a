//! The pace of messages that are sent while earlier ones still wait for their commit: log entries, reports
//! and batches (docs/internals/replication.md).

use std::time::Duration;

use world::bounds::SizeBound;

/// Maximum number of messages that one sender has in flight.
pub const IN_FLIGHT_MAX: usize = 32;

/// Where a commit is faster than this, nothing overlaps, and waiting for the commit forms larger batches.
const GAP_MIN: Duration = Duration::from_millis(8);

/// The least time from the newest of `in_flight` messages to the next one. `None` if no more may be in
/// flight.
///
/// The gap grows by 1 ms per message, which spreads [`IN_FLIGHT_MAX`] messages over a commit of up to 750 ms.
pub fn gap(in_flight: usize) -> Option<Duration> {
    if !SizeBound::MessagesInFlight.fits(in_flight + 1, IN_FLIGHT_MAX) {
        return None;
    }

    match in_flight {
        0 => Some(Duration::ZERO),
        _ => Some(GAP_MIN + Duration::from_millis(in_flight as u64)),
    }
}
