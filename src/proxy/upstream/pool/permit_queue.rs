//! The requests that wait for a permit of one upstream.
//!
//! The semaphore's queue is short and times out quickly, so that a slow upstream causes a quick 503. But a
//! lagging worker fills that queue beside an idle upstream too, and would then spend its CPU time on
//! rejections. While the worker is the bottleneck, HTTP/1.1 requests therefore wait in a *backlog* in front of
//! the queue. They cannot exhaust the backlog, because a connection has one request at a time. They fill only a
//! part of the queue, so HTTP/2 streams and subrequests do not wait behind all of them.

use std::pin::pin;
use std::time::Duration;

use gateway_io::fair_semaphore::{FairSemaphore, Permit, QueueFull};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use world::capacity::Owner;

use crate::pacing::{Pacer, TurnClock};

/// The upstream is slow if its permits take longer than this to change hands once. That is eight long turns,
/// of which a request to an idle upstream needs two or three.
const ROUND_MAX: TurnClock = Duration::from_millis(80);
/// How often a request that is past its timeout checks whether the worker is still the bottleneck.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest wait for a lagging worker.
pub(super) const BACKLOG_WAIT_MAX: Duration = Duration::from_secs(30);
/// How long the front of the backlog waits if the queue is full.
const QUEUE_FULL_DELAY: Duration = Duration::from_millis(1);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum WaitError {
    QueueFull,
    TimedOut,
    WorkerOverloaded,
}

/// How one request may wait.
pub(super) struct WaitTerms<'a> {
    pub owner: &'a Owner,
    /// Applies unless the request waits for a lagging worker.
    pub timeout: Duration,
    pub may_use_backlog: bool,
}

/// Belongs to one semaphore of permits.
#[derive(Debug)]
pub(super) struct PermitQueue {
    permits_max: usize,
    /// The places that requests from the backlog may have in the semaphore's queue. Waiting for one of them is
    /// the backlog.
    places: FairSemaphore<Owner>,
    turnover: Mutex<Turnover>,
}

/// How fast the permits pass to waiting requests. In a *round*, as many requests get a permit as there are permits.
#[derive(Debug, Default)]
struct Turnover {
    waiting: usize,
    round_begun: TurnClock,
    handovers: usize,
    was_last_round_slow: bool,
}

impl Turnover {
    fn record_handover(&mut self, permits_max: usize, now: TurnClock) {
        self.handovers += 1;
        if self.handovers == permits_max {
            self.was_last_round_slow = now > self.round_begun + ROUND_MAX;
            self.round_begun = now;
            self.handovers = 0;
        }
    }

    fn is_slow(&self, now: TurnClock) -> bool {
        self.was_last_round_slow || now > self.round_begun + ROUND_MAX
    }
}

/// Counts as waiting until it is dropped.
struct Waiting<'q>(&'q Mutex<Turnover>);

impl<'q> Waiting<'q> {
    fn new(turnover: &'q Mutex<Turnover>, now: TurnClock) -> Self {
        let mut current = turnover.lock();
        if current.waiting == 0 {
            *current = Turnover { round_begun: now, ..Turnover::default() };
        }
        current.waiting += 1;
        Self(turnover)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.lock().waiting -= 1;
    }
}

impl PermitQueue {
    pub fn new(permits_max: usize) -> Self {
        // The limit on client connections bounds the backlog.
        let places = FairSemaphore::new(permits_max, usize::MAX);
        Self { permits_max, places, turnover: Mutex::default() }
    }

    /// Waits for one of `permits`. If the worker is the bottleneck, the wait counts as its lag.
    pub async fn wait(
        &self,
        permits: &FairSemaphore<Owner>,
        pacer: &Pacer,
        terms: WaitTerms<'_>,
    ) -> Result<Permit<Owner>, WaitError> {
        let begun = Instant::now();
        let pool_wait = pacer.begin_pool_wait();
        let _waiting = Waiting::new(&self.turnover, pacer.turn_clock());
        let waits_for_worker = || terms.may_use_backlog && self.is_worker_bottleneck(pacer);

        let mut acquire = pin!(async {
            let _place =
                if waits_for_worker() { Some(self.places.acquire(terms.owner).await?) } else { None };
            loop {
                match permits.acquire(terms.owner).await {
                    Err(QueueFull) if waits_for_worker() => sleep(QUEUE_FULL_DELAY).await,
                    result => return result,
                }
            }
        });
        let mut interval = terms.timeout;
        let permit = loop {
            match timeout(interval, acquire.as_mut()).await {
                Ok(Ok(permit)) => break permit,
                Ok(Err(QueueFull)) => return Err(WaitError::QueueFull),
                Err(_) if !waits_for_worker() => return Err(WaitError::TimedOut),
                Err(_) if begun.elapsed() >= BACKLOG_WAIT_MAX => return Err(WaitError::WorkerOverloaded),
                Err(_) => interval = RECHECK_INTERVAL,
            }
        };

        if self.is_worker_bottleneck(pacer) {
            pool_wait.count_as_lag(begun.elapsed());
        }
        self.turnover.lock().record_handover(self.permits_max, pacer.turn_clock());
        Ok(permit)
    }

    fn is_worker_bottleneck(&self, pacer: &Pacer) -> bool {
        pacer.is_saturated() && !self.turnover.lock().is_slow(pacer.turn_clock())
    }
}
