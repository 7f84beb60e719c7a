//! The requests that wait for their allowance or for an upstream pool: how long they wait, and whether the worker
//! can be the reason. Pure.
//!
//! A lagging worker keeps a pool full, because it reads the responses late. A slow upstream fills the pool too,
//! but leaves the worker idle, or lets many turns pass without a response.

use std::time::Duration;

use tokio::time::Instant;

/// The most that one turn or pause adds to the [`TurnClock`].
pub(super) const TICK_MAX: Duration = Duration::from_millis(10);
/// Busy time counts this many times on the [`TurnClock`], because short turns read responses often.
const BUSY_WEIGHT: u32 = 4;
/// The balance of idle time from which the worker has CPU time to spare, and the highest balance.
const SPARE_FROM: Duration = Duration::from_millis(80);
const SPARE_MAX: Duration = Duration::from_millis(100);
/// Busy time is divided by this, so the balance grows while the worker is idle for over a fifth of the time.
const BUSY_PER_IDLE: u32 = 4;
/// How long the longest wait counts as lag, on the [`TurnClock`]. Not every turn ends a wait.
const PEAK_KEPT_FOR: Duration = Duration::from_millis(40);

/// Measures the time in which the worker could have read a response. An idle second adds a second. A turn
/// or a pause of 1 ms adds 4 ms, and one of a second only 10 ms.
pub(crate) type TurnClock = Duration;

#[derive(Debug, Default)]
pub(super) struct RequestWaits {
    waiting: usize,
    clock: TurnClock,
    /// Idle time minus a part of the busy time, since requests began to wait.
    spare: Duration,
    peak: Duration,
    peak_at: TurnClock,
    /// When the first and the last request of this turn started after waiting for its allowance.
    starts: Option<(Instant, Instant)>,
}

impl RequestWaits {
    pub fn begin(&mut self) {
        self.waiting += 1;
    }

    pub fn end(&mut self) {
        self.waiting -= 1;
        if self.waiting == 0 {
            *self = Self { clock: self.clock, ..Self::default() };
        }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting == 0
    }

    pub fn clock(&self) -> TurnClock {
        self.clock
    }

    pub fn has_spare_time(&self) -> bool {
        self.spare >= SPARE_FROM
    }

    pub fn record_idle(&mut self, duration: Duration) {
        if self.is_empty() {
            return;
        }
        self.clock += duration;
        self.spare = (self.spare + duration).min(SPARE_MAX);
    }

    /// Records a turn, or a pause of the process.
    pub fn record_busy(&mut self, duration: Duration) {
        self.clock += (duration * BUSY_WEIGHT).min(TICK_MAX);
        self.spare = self.spare.saturating_sub(duration / BUSY_PER_IDLE);
    }

    /// Records a completed wait that the worker has caused.
    pub fn record_lag(&mut self, waited: Duration) {
        if waited >= self.lag() {
            self.peak = waited;
            self.peak_at = self.clock;
        }
    }

    pub fn record_start(&mut self, now: Instant) {
        self.starts.get_or_insert((now, now)).1 = now;
    }

    /// The part of the turn that went to starting requests. They are woken together, so they run back to back.
    pub fn take_starting_time(&mut self) -> Duration {
        self.starts.take().map_or(Duration::ZERO, |(first, last)| last - first)
    }

    /// The longest recent wait that the worker has caused.
    pub fn lag(&self) -> Duration {
        if self.clock < self.peak_at + PEAK_KEPT_FOR { self.peak } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has_spare_time(busy_ms: u64, idle_ms: u64) -> bool {
        let mut waits = RequestWaits::default();
        waits.begin();
        for _ in 0..100 {
            waits.record_busy(Duration::from_millis(busy_ms));
            waits.record_idle(Duration::from_millis(idle_ms));
        }
        waits.has_spare_time()
    }

    #[test]
    fn long_turns_with_idle_time_between_them_are_no_shortage_of_cpu_time() {
        assert!(has_spare_time(15, 35));
        assert!(has_spare_time(70, 30));
        assert!(!has_spare_time(90, 10));
    }

    #[test]
    fn fifty_milliseconds_are_long_in_short_turns_but_not_in_one_turn() {
        let clock_after = |turns: u32| {
            let mut waits = RequestWaits::default();
            (0..turns).for_each(|_| waits.record_busy(Duration::from_millis(50) / turns));
            waits.clock().as_millis()
        };

        assert_eq!([1, 5, 25].map(clock_after), [10, 50, 200]);
    }

    #[test]
    fn a_wait_counts_as_lag_for_a_few_turns_however_long_they_are() {
        let second = Duration::from_secs(1);
        let mut waits = RequestWaits::default();
        waits.begin();
        waits.record_lag(second);
        waits.record_lag(second / 2);

        let lags = [(); 4].map(|()| {
            waits.record_busy(second);
            waits.lag()
        });

        assert_eq!(lags, [second, second, second, Duration::ZERO]);
    }
}
