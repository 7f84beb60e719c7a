//! Measures for how long the replica's thread did not run, as under a CPU limit, on a loaded host or in a
//! paused virtual machine.
//!
//! A timeout that expires during such a pause says nothing about the peer: its response may be waiting in the
//! socket. And whatever stops this node probably stops its peers too.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Shorter than the pauses of a CPU limit, whose period is 100 ms.
const TICK: Duration = Duration::from_millis(60);
/// The interval while there is no recent pause. It is no multiple of that period, so a few ticks notice a CPU
/// limit. The first pause is measured up to this much too short.
const IDLE_TICK: Duration = Duration::from_millis(530);
/// A tick that is less late than this shows no pause.
const PAUSE_MIN: Duration = Duration::from_millis(15);
/// How long a pause counts after it has ended.
const REMEMBERED_FOR: Duration = Duration::from_secs(2);
/// Enough to miss a heartbeat or the response to a probe.
const LONG_PAUSE: Duration = Duration::from_millis(400);

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Pauses(Arc<Mutex<Ticks>>);

#[derive(Debug, Default)]
struct Ticks {
    due_at: Option<Instant>,
    /// The end and the length of each recent pause, oldest first.
    recent: VecDeque<(Instant, Duration)>,
}

impl Ticks {
    /// Includes a pause that has just ended, because the caller may run before the tick does.
    fn lengths(&self, now: Instant) -> impl Iterator<Item = Duration> {
        let overdue =
            self.due_at.map(|at| now.saturating_duration_since(at)).filter(|late| *late >= PAUSE_MIN);
        self.recent.iter().map(|(_, length)| *length).chain(overdue)
    }

    /// Returns when the next tick is due.
    fn tick(&mut self, now: Instant) -> Instant {
        let late = self.due_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        if late >= PAUSE_MIN {
            self.recent.push_back((now, late));
        }
        self.recent.retain(|(ended_at, _)| now < *ended_at + REMEMBERED_FOR);

        let interval = if self.recent.is_empty() { IDLE_TICK } else { TICK };
        *self.due_at.insert(now + interval)
    }
}

impl Pauses {
    /// Runs forever, on the thread that it measures.
    pub(crate) async fn measure(self) {
        loop {
            let due_at = self.0.lock().tick(Instant::now());
            sleep_until(due_at).await;
        }
    }

    /// Records that a `timeout` expired after `waited`. If that was late, all of the wait may have been a pause,
    /// which an idle tick can miss.
    pub(crate) fn observe_timeout(&self, timeout: Duration, waited: Duration) {
        if waited >= timeout + PAUSE_MIN {
            self.0.lock().recent.push_back((Instant::now(), waited));
        }
    }

    /// The total length of the recent pauses.
    pub(crate) fn total(&self) -> Duration {
        self.0.lock().lengths(Instant::now()).sum()
    }

    pub(crate) fn has_long_one(&self) -> bool {
        self.0.lock().lengths(Instant::now()).any(|length| length >= LONG_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_once_from_the_moment_it_ends_until_it_is_forgotten() {
        let mut ticks = Ticks::default();
        let pause = Duration::from_secs(3);
        let mut now = ticks.tick(Instant::now()) + pause;
        assert_eq!(Vec::from_iter(ticks.lengths(now)), [pause]);

        now = ticks.tick(now);
        assert_eq!(Vec::from_iter(ticks.lengths(now)), [pause]);

        (0..40).for_each(|_| now = ticks.tick(now));
        assert_eq!(ticks.lengths(now).count(), 0);
    }

    #[test]
    fn a_late_timeout_counts_as_a_pause() {
        let pauses = Pauses::default();
        let timeout = Duration::from_millis(330);

        pauses.observe_timeout(timeout, timeout + PAUSE_MIN / 2);
        assert_eq!(pauses.total(), Duration::ZERO);

        pauses.observe_timeout(timeout, 2 * timeout);
        assert_eq!(pauses.total(), 2 * timeout);
    }

    #[test]
    fn ticks_are_frequent_only_after_a_pause() {
        let mut ticks = Ticks::default();
        let start = Instant::now();
        assert_eq!(ticks.tick(start), start + IDLE_TICK);

        let late = start + IDLE_TICK + PAUSE_MIN;
        assert_eq!(ticks.tick(late), late + TICK);
    }
}
