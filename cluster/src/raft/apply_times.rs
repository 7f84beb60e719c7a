//! How long log entries take to apply. The thread that applies them also sends heartbeats and grants leases,
//! so one slow entry delays requests, and can cause an election.

use std::time::Duration;

use world::MonoNs;

/// An entry that takes this long is logged.
pub(super) const SLOW_ENTRY: Duration = Duration::from_millis(100);

const MINUTE_NS: u64 = 60_000_000_000;
/// The current minute, and the five before it.
const MINUTES: usize = 6;

/// The longest time of an entry in each recent minute.
#[derive(Clone, Copy, Debug, Default)]
pub struct ApplyTimes {
    /// A minute of the monotonic clock and its time, at the position `minute % MINUTES`.
    by_minute: [(u64, Duration); MINUTES],
}

impl ApplyTimes {
    pub(super) fn record(&mut self, time: Duration, now: MonoNs) {
        let minute = now.0 / MINUTE_NS;
        let (stored_minute, longest) = &mut self.by_minute[minute as usize % MINUTES];
        *longest = if *stored_minute == minute { time.max(*longest) } else { time };
        *stored_minute = minute;
    }

    /// The longest time of an entry in the last 5 to 6 minutes, or 0 if there was none.
    pub fn longest(&self, now: MonoNs) -> Duration {
        let current = now.0 / MINUTE_NS;
        let recent = self.by_minute.iter().filter(|(minute, _)| current < minute + MINUTES as u64);
        recent.map(|(_, time)| *time).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_entry_counts_for_five_minutes() {
        let at = |seconds: u64| MonoNs(seconds * 1_000_000_000);
        let mut times = ApplyTimes::default();
        for (ms, seconds) in [(900, 58), (1, 59), (20, 200)] {
            times.record(Duration::from_millis(ms), at(seconds));
        }

        assert_eq!([359, 360, 600].map(|seconds| times.longest(at(seconds)).as_millis()), [900, 20, 0]);

        times.record(Duration::from_millis(2), at(720));
        assert_eq!(times.longest(at(720)), Duration::from_millis(2));
    }
}
