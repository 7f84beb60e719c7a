//! How often the pacer times a turn. A worker without traffic cannot lag, so it is probed rarely, until its
//! next connection or HTTP/1.1 request, or until a probe finds a request on an open HTTP/2 connection.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use super::PROBE_INTERVAL;

const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A worker is idle after this many probes without a request or a connection.
const IDLE_AFTER_PROBES: u32 = 30;

/// Only the worker's own thread uses it.
#[derive(Default, Debug)]
pub(super) struct ProbeInterval {
    /// The worker's count of requests at the last probe.
    received: AtomicU64,
    quiet_probes: AtomicU32,
}

impl ProbeInterval {
    /// Records a probe, and returns the time until the next one.
    pub fn next(&self, received: u64) -> Duration {
        let is_quiet = self.received.swap(received, Relaxed) == received;
        let quiet_probes = if is_quiet { self.quiet_probes.load(Relaxed).saturating_add(1) } else { 0 };
        self.quiet_probes.store(quiet_probes, Relaxed);

        if quiet_probes < IDLE_AFTER_PROBES { PROBE_INTERVAL } else { IDLE_PROBE_INTERVAL }
    }

    /// Records new work. Returns whether the worker was idle, so that the next probe must be brought forward.
    #[inline]
    pub fn record_work(&self) -> bool {
        let was_idle = self.quiet_probes.load(Relaxed) >= IDLE_AFTER_PROBES;
        self.quiet_probes.store(0, Relaxed);
        was_idle
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn idle() -> ProbeInterval {
        let interval = ProbeInterval::default();
        (1..IDLE_AFTER_PROBES).for_each(|_| assert_eq!(interval.next(0), PROBE_INTERVAL));
        assert_eq!(interval.next(0), IDLE_PROBE_INTERVAL);
        interval
    }

    #[test]
    fn a_request_or_a_connection_ends_the_rare_probes_of_an_idle_worker() {
        assert_eq!(idle().next(1), PROBE_INTERVAL);

        let interval = idle();
        assert_eq!([interval.record_work(), interval.record_work()], [true, false]);
        assert_eq!(interval.next(0), PROBE_INTERVAL);
    }
}
