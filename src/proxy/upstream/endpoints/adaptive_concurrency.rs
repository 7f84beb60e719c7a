//! Adaptive concurrency limit: finds from an upstream's latency how many requests it can handle at once.
//! Pure.
//!
//! Requests beyond a service's capacity only queue there. So the limit shrinks while latency is well above
//! the no-load latency, and grows slowly otherwise. Because services change, the no-load latency is measured
//! again periodically, by briefly lowering the limit so far that nothing queues.

use std::sync::atomic::{AtomicU32, Ordering};

use config::route::Importance;
use parking_lot::Mutex;
use world::BootNs;

/// The minimum duration of a sampling window.
const WINDOW_NS: u64 = 100_000_000;
const SAMPLES_MIN: u32 = 10;
const LIMIT_MIN: u32 = 4;
/// Windows between two measurements of the no-load latency.
const WINDOWS_BETWEEN: u32 = 100;
const LIMIT_FIRST: u32 = 32;

/// The limit of one upstream.
#[derive(Debug)]
pub struct ConcurrencyLimiter {
    limit: AtomicU32,
    window: Mutex<Window>,
}

#[derive(Debug, Default)]
struct Window {
    begun: BootNs,
    sum_us: u64,
    count: u32,
    /// Whether concurrency reached at least half of the limit.
    reached_half_limit: bool,
    /// The no-load latency.
    no_load_us: f64,
    /// Windows since the no-load latency was measured.
    age: u32,
    /// The limit to restore after a measurement.
    saved_limit: u32,
}

impl Default for ConcurrencyLimiter {
    fn default() -> Self {
        Self { limit: AtomicU32::new(LIMIT_FIRST), window: Mutex::default() }
    }
}

impl ConcurrencyLimiter {
    /// Whether another request may be sent.
    pub fn admits(&self, in_flight: u32, importance: Importance) -> bool {
        let limit = self.limit.load(Ordering::Relaxed);
        // Load shedding: the last part of the limit is reserved for more important routes.
        let effective_limit = match importance {
            Importance::High => limit,
            Importance::Normal => limit - limit / 8,
            Importance::Low => limit - limit / 4,
        };
        in_flight < effective_limit
    }

    /// Records a response's latency and the concurrency at that time.
    pub fn record(&self, waited_us: u32, in_flight: u32, now: BootNs) {
        // Skip this sample rather than wait for another thread.
        let Some(mut window) = self.window.try_lock() else { return };

        window.sum_us += u64::from(waited_us.max(1));
        window.count += 1;
        let limit = self.limit.load(Ordering::Relaxed);
        window.reached_half_limit |= in_flight >= limit / 2;
        if now.since(window.begun) < WINDOW_NS || window.count < SAMPLES_MIN {
            return;
        }

        // The window is complete, and decides the limit for the next one.
        let mean_us = window.sum_us as f64 / f64::from(window.count);
        let Window { mut no_load_us, mut age, mut saved_limit, reached_half_limit, .. } = *window;
        age += 1;
        let new_limit = if age == WINDOWS_BETWEEN && reached_half_limit {
            // Begin to measure the no-load latency: lower the limit so that the upstream's queue drains.
            saved_limit = limit;
            (limit / 4).max(LIMIT_MIN)
        } else if age == WINDOWS_BETWEEN + 1 && saved_limit > 0 {
            // This window still has the requests that queued before the limit was lowered, so ignore it.
            limit
        } else if age >= WINDOWS_BETWEEN {
            // Take this window's latency as the no-load latency, and restore the limit.
            no_load_us = mean_us;
            age = 0;
            std::mem::take(&mut saved_limit).max(limit)
        } else {
            no_load_us = if no_load_us == 0.0 { mean_us } else { no_load_us.min(mean_us) };
            next_limit(limit, no_load_us / mean_us, reached_half_limit)
        };

        self.limit.store(new_limit, Ordering::Relaxed);
        *window = Window { begun: now, no_load_us, age, saved_limit, ..Window::default() };
    }
}

/// `gradient` is the no-load latency divided by the current latency. Up to twice the no-load latency is
/// tolerated, and four times halves the limit. A limit that was in use also grows by its square root.
fn next_limit(limit: u32, gradient: f64, reached_half_limit: bool) -> u32 {
    let limit = f64::from(limit);
    let growth = if reached_half_limit { limit.sqrt() } else { 0.0 };
    let factor = (gradient * 2.0).clamp(0.5, 1.0);
    ((limit * factor + growth) as u32).clamp(LIMIT_MIN, 10_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Saturates a service that handles `at_once` requests in parallel, 10 ms each, and queues the rest.
    /// Returns the limit after 35 s and the responses in the last second.
    fn served(at_once: u32) -> (u32, u32) {
        let limiter = ConcurrencyLimiter::default();
        let mut last_second = 0;
        for ms in 0..35_000_u64 {
            let in_flight = (0..).find(|count| !limiter.admits(*count, Importance::High)).unwrap_or(0);
            let waited_us = 10_000 * in_flight.max(at_once) / at_once;
            // A tenth of the active requests finish each millisecond.
            let done =
                in_flight.min(at_once) / 10 + u32::from(ms % 10 < u64::from(in_flight.min(at_once) % 10));
            (0..done).for_each(|_| limiter.record(waited_us, in_flight, BootNs(ms * 1_000_000)));
            last_second += if ms >= 34_000 { done } else { 0 };
        }
        (limiter.limit.load(Ordering::Relaxed), last_second)
    }

    #[test]
    fn the_limit_settles_near_the_capacity_of_the_service() {
        for at_once in [8, 50, 400] {
            let (limit, responses) = served(at_once);
            assert!((at_once..at_once * 4).contains(&limit), "{limit} for {at_once}");
            assert!(responses >= at_once * 95, "{responses} per second for {at_once}");
        }
    }

    #[test]
    fn low_importance_is_shed_first_and_an_unused_limit_does_not_grow() {
        let limiter = ConcurrencyLimiter::default();
        let admits = |importance| (0..).take_while(|count| limiter.admits(*count, importance)).count();
        assert_eq!([Importance::High, Importance::Normal, Importance::Low].map(admits), [32, 28, 24]);
        for ms in 0..10_000 {
            limiter.record(1_000, 1, BootNs(ms * 1_000_000));
        }
        assert_eq!(admits(Importance::High), 32);
    }
}
