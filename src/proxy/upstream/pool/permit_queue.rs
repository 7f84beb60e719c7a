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
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use world::capacity::Owner;

use crate::pacing::{Pacer, TurnClock};

/// The upstream is slow if its permits take longer than this to change hands once. That is at least eight
/// turns, of which a request to an idle upstream needs two or three.
const ROUND_MAX: TurnClock = Duration::from_millis(80);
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

impl From<QueueFull> for WaitError {
    fn from(_: QueueFull) -> Self {
        Self::QueueFull
    }
}

/// How one request may wait.
pub(super) struct WaitTerms<'a> {
    pub owner: &'a Owner,
    /// With `may_use_backlog`, it restarts whenever the worker is found to be the bottleneck.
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
    /// Rejects the whole backlog. Its requests have no timer for their common timeout, because waking each of
    /// them to restart it would cost as much as serving them.
    backlog_timeout: Notify,
    turnover: Mutex<Turnover>,
}

/// How fast the permits pass to waiting requests. In a *round*, as many requests get a permit as there are permits.
#[derive(Debug, Default)]
struct Turnover {
    waiting: usize,
    round_begun: TurnClock,
    handovers: usize,
    was_last_round_slow: bool,
    /// When the worker was last found to be the bottleneck.
    worker_bottleneck_at: Option<Instant>,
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
        Self { permits_max, places, backlog_timeout: Notify::new(), turnover: Mutex::default() }
    }

    /// Waits for one of `permits`. If the worker is the bottleneck, the wait counts as its lag.
    pub async fn wait(
        &self,
        permits: &FairSemaphore<Owner>,
        pacer: &Pacer,
        terms: WaitTerms<'_>,
    ) -> Result<Permit<Owner>, WaitError> {
        let begun = Instant::now();
        let request_wait = pacer.begin_request_wait();
        let _waiting = Waiting::new(&self.turnover, pacer.turn_clock());

        let permit = if terms.may_use_backlog {
            self.wait_for_worker(permits, pacer, &terms, begun).await?
        } else {
            let acquire = timeout_at(begun + terms.timeout, permits.acquire(terms.owner));
            acquire.await.map_err(|_| WaitError::TimedOut)??
        };

        if self.check_worker_bottleneck(pacer) {
            request_wait.count_as_lag(begun.elapsed());
        }
        self.turnover.lock().record_handover(self.permits_max, pacer.turn_clock());
        Ok(permit)
    }

    /// Waits in the backlog if the worker is the bottleneck, and then in the queue.
    async fn wait_for_worker(
        &self,
        permits: &FairSemaphore<Owner>,
        pacer: &Pacer,
        terms: &WaitTerms<'_>,
        begun: Instant,
    ) -> Result<Permit<Owner>, WaitError> {
        let overloaded_at = begun + BACKLOG_WAIT_MAX.max(terms.timeout);
        let mut place = None;
        if self.check_worker_bottleneck(pacer) {
            place = tokio::select! {
                biased;
                place = self.places.acquire(terms.owner) => Some(place?),
                () = self.backlog_timeout.notified() => return Err(WaitError::TimedOut),
                () = sleep_until(overloaded_at) => return Err(WaitError::WorkerOverloaded),
            };
        }

        let mut acquire = pin!(async {
            loop {
                match permits.acquire(terms.owner).await {
                    Err(QueueFull) if self.check_worker_bottleneck(pacer) => sleep(QUEUE_FULL_DELAY).await,
                    result => return result,
                }
            }
        });
        let deadline =
            || self.turnover.lock().worker_bottleneck_at.map_or(begun, |at| at.max(begun)) + terms.timeout;
        loop {
            if let Ok(result) = timeout_at(deadline().min(overloaded_at), acquire.as_mut()).await {
                return Ok(result?);
            }

            self.check_worker_bottleneck(pacer);
            let now = Instant::now();
            if now >= deadline() {
                if place.is_some() {
                    self.backlog_timeout.notify_waiters();
                }
                return Err(WaitError::TimedOut);
            }
            if now >= overloaded_at {
                return Err(WaitError::WorkerOverloaded);
            }
        }
    }

    /// Returns whether the worker is the bottleneck. If so, it restarts the timeout of HTTP/1.1 requests.
    fn check_worker_bottleneck(&self, pacer: &Pacer) -> bool {
        let mut turnover = self.turnover.lock();
        let is_bottleneck = pacer.is_saturated() && !turnover.is_slow(pacer.turn_clock());
        if is_bottleneck {
            turnover.worker_bottleneck_at = Some(Instant::now());
        }
        is_bottleneck
    }
}
