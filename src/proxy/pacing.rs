//! Paces new work while a worker lags, so that the requests in progress finish before their clients give up.
//!
//! A *turn* is one pass of the worker over all tasks that are ready. A request needs several turns. If every
//! turn also started all waiting work, turns would grow until every request timed out, and each client that
//! timed out would open another connection.
//!
//! The pacer's task times one turn every 100 ms. After a long turn, new work waits for a small allowance per
//! turn. The pacer takes the next turn at once while anything waits, so it changes the order of work and
//! never leaves the CPU idle. Excess connections stay in the kernel's accept queue, where they cost the
//! worker nothing. Without lag, new work only reads one flag.
//!
//! A container's CPU limit pauses the process. The timer expires meanwhile, so the timed turn is the first of
//! a time slice, and no pause falls into it. A late timer therefore begins pacing too. It is not reported as
//! lag, because an idle process can be paused. After a long pause, the pacer holds new connections back for
//! a moment, except in turns in which the worker has nothing else to do.
//!
//! Allowances and upstream pools cap the length of a turn, so the time that requests wait for them counts as
//! lag too.

mod policy;
mod probe_interval;
mod request_waits;

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use telemetry::Recorder;
use telemetry::worker_load::LoadChange;
use tokio::sync::{Notify, Semaphore};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{info, warn};
use world::BoxFuture;

use self::policy::{Allowance, PacingPolicy, Turn};
use self::probe_interval::ProbeInterval;
pub(crate) use self::request_waits::TurnClock;
use self::request_waits::{RequestWaits, TICK_MAX};

const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Work that has waited this long proceeds without an allowance.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The same for an HTTP/1.1 request. With thousands of busy connections, every request waits for seconds.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(30);

/// The kinds of work that wait in a queue of the worker. A connection has at most one place in them.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PacedWork {
    Connection,
    Handshake,
    /// An HTTP/1.1 request, before its first step. A few requests at a time fit into the upstream pool, and
    /// find their memory and their upstream connections in the CPU's cache.
    Request,
    /// An HTTP/1.1 client sends its next request only after the response, so pacing rejections slows a flood
    /// at its source.
    Rejection,
}

/// One per worker. It paces nothing unless [`Pacer::run`] is running.
#[derive(Debug, Default)]
pub struct Pacer {
    is_pacing: AtomicBool,
    /// By [`PacedWork`].
    queues: [WorkQueue; 4],
    streams: Mutex<StreamTurn>,
    request_waits: Mutex<RequestWaits>,
    /// Wakes the pacer's task when work begins to wait.
    demand: Notify,
    probe_interval: ProbeInterval,
}

#[derive(Debug)]
struct WorkQueue {
    allowance: Semaphore,
    waiting: AtomicUsize,
}

impl Default for WorkQueue {
    fn default() -> Self {
        Self { allowance: Semaphore::new(0), waiting: AtomicUsize::new(0) }
    }
}

impl WorkQueue {
    /// An allowance that was not used does not accumulate.
    fn refill(&self, allowance: usize) {
        self.allowance.forget_permits(usize::MAX);
        self.allowance.add_permits(allowance);
    }
}

/// Counts as waiting until it is dropped.
struct Waiting<'q>(&'q WorkQueue);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A request's wait for its allowance or for an upstream pool. It lasts until this is dropped.
pub(crate) struct RequestWait<'p>(&'p Mutex<RequestWaits>);

impl RequestWait<'_> {
    /// Records that the worker, and not the upstream, has made the request wait for so long.
    pub(crate) fn count_as_lag(&self, waited: Duration) {
        self.0.lock().record_lag(waited);
    }
}

impl Drop for RequestWait<'_> {
    fn drop(&mut self) {
        self.0.lock().end();
    }
}

/// The current turn, for HTTP/2 connections. Each has its own queue and allowance, so a quiet one does not
/// wait behind others.
#[derive(Debug, Default)]
struct StreamTurn {
    number: u64,
    allowance: usize,
    /// The connections that have used up their allowance.
    waiting: Vec<Waker>,
    longest_wait: Duration,
}

/// What one HTTP/2 connection has used of a turn.
#[derive(Default)]
pub(crate) struct StreamCredit {
    turn: u64,
    started: usize,
    is_waiting: bool,
}

impl Pacer {
    #[inline]
    pub(crate) fn is_pacing(&self) -> bool {
        self.is_pacing.load(Ordering::Relaxed)
    }

    /// What to await before doing `work`. `None`: the worker does not lag.
    #[inline]
    pub(crate) fn delay(&self, work: PacedWork) -> Option<BoxFuture<'_, ()>> {
        if self.probe_interval.record_work() {
            self.demand.notify_waiters();
        }
        if self.is_pacing() { Some(self.wait(work)) } else { None }
    }

    fn wait(&self, work: PacedWork) -> BoxFuture<'_, ()> {
        let queue = self.queue(work);
        if let Ok(permit) = queue.allowance.try_acquire() {
            permit.forget();
            return Box::pin(ready(()));
        }

        match work {
            PacedWork::Request => Box::pin(self.wait_as_request(queue)),
            _ => Box::pin(self.wait_in(queue, WAIT_MAX)),
        }
    }

    async fn wait_as_request(&self, queue: &WorkQueue) {
        let begun = Instant::now();
        let wait = self.begin_request_wait();
        self.wait_in(queue, REQUEST_WAIT_MAX).await;

        let now = Instant::now();
        wait.count_as_lag(now - begun);
        self.request_waits.lock().record_start(now);
    }

    async fn wait_in(&self, queue: &WorkQueue, wait_max: Duration) {
        queue.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(queue);
        self.demand.notify_waiters();
        if let Ok(Ok(permit)) = timeout(wait_max, queue.allowance.acquire()).await {
            permit.forget();
        }
    }

    /// Ready if an HTTP/2 connection may start one more stream. `waited` is the age of its oldest waiting
    /// stream.
    pub(crate) fn poll_stream(
        &self,
        credit: &mut StreamCredit,
        waited: Duration,
        cx: &Context<'_>,
    ) -> Poll<()> {
        let mut turn = self.streams.lock();
        if credit.turn != turn.number {
            *credit = StreamCredit { turn: turn.number, ..StreamCredit::default() };
        }
        if credit.started < turn.allowance {
            credit.started += 1;
            return Poll::Ready(());
        }

        if !credit.is_waiting {
            credit.is_waiting = true;
            turn.waiting.push(cx.waker().clone());
            turn.longest_wait = turn.longest_wait.max(waited);
            self.demand.notify_waiters();
        }
        Poll::Pending
    }

    /// Makes the pacer time the following turns, which may each be too short to begin pacing.
    pub(crate) fn begin_request_wait(&self) -> RequestWait<'_> {
        self.request_waits.lock().begin();
        self.demand.notify_waiters();
        RequestWait(&self.request_waits)
    }

    /// Whether the worker lags, and has hardly been idle since requests began to wait.
    pub(crate) fn is_saturated(&self) -> bool {
        self.is_pacing() && !self.request_waits.lock().has_spare_time()
    }

    /// Accurate while requests wait.
    pub(crate) fn turn_clock(&self) -> TurnClock {
        self.request_waits.lock().clock()
    }

    /// Measures turns, and hands out their allowances. Never returns. Spawn it, so that it queues behind the
    /// worker's other tasks.
    ///
    /// `connections_max` is this worker's part of the node's limit.
    pub fn run(
        self: Arc<Self>,
        worker: usize,
        connections_max: usize,
        recorder: Arc<Recorder>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut policy = PacingPolicy::new(connections_max, Instant::now());
            let mut busy_since = Instant::now();
            loop {
                let turn = self.take_turn(busy_since, &recorder).await;
                let now = Instant::now();
                let has_backlog = self.has_backlog() || self.has_request_backlog(&turn);
                let allowance = policy.allowance(&turn, now);
                let may_start_work = self.has_accepted_backlog()
                    || (self.is_waiting(PacedWork::Connection) && allowance.connections > 0);
                self.grant(allowance);
                self.is_pacing.store(policy.is_pacing(now), Ordering::Relaxed);
                report(worker, &recorder, &turn, now);

                // Further empty turns would use up the CPU limit, and cause the next stall.
                if may_start_work || (has_backlog && !turn.is_empty()) {
                    continue;
                }
                let woken_at = self.sleep(&mut policy, &recorder, now).await;
                if !has_backlog {
                    busy_since = woken_at;
                }
            }
        })
    }

    /// Lets all other ready tasks run once.
    async fn take_turn(&self, busy_since: Instant, recorder: &Recorder) -> Turn {
        let received = recorder.received_total();
        let begun = Instant::now();
        yield_now().await;
        let now = Instant::now();

        let mut request_waits = self.request_waits.lock();
        request_waits.record_busy(now - begun);
        let streams = self.streams.lock();
        Turn {
            duration: now - begun,
            longest_wait: streams.longest_wait.max(request_waits.lag()),
            busy_for: now - busy_since,
            requests: (recorder.received_total() - received) as usize,
            starting_time: request_waits.take_starting_time(),
            has_waiting_requests: self.is_waiting(PacedWork::Request),
            waiting_rejections: self.queue(PacedWork::Rejection).waiting.load(Ordering::Relaxed),
            waiting_http2_connections: streams.waiting.len(),
        }
    }

    /// Sleeps until work begins to wait, or the next turn is due. Returns the time of waking.
    async fn sleep(&self, policy: &mut PacingPolicy, recorder: &Recorder, begun: Instant) -> Instant {
        let has_request_waits = !self.request_waits.lock().is_empty();
        // A pause before the timer is due cannot be told from idle time.
        let is_watching = self.is_pacing() && (has_request_waits || self.has_backlog());
        let due =
            begun + if is_watching { TICK_MAX } else { self.probe_interval.next(recorder.received_total()) };

        // Both outcomes start the next turn.
        let _ = timeout_at(due, self.demand.notified()).await;
        let now = Instant::now();

        policy.record_wake(begun, due, now);
        if has_request_waits {
            let mut request_waits = self.request_waits.lock();
            request_waits.record_idle(now.min(due) - begun);
            request_waits.record_busy(now.saturating_duration_since(due));
        }
        now
    }

    /// Whether work waits for an allowance.
    fn has_backlog(&self) -> bool {
        self.is_waiting(PacedWork::Connection) || self.has_accepted_backlog()
    }

    /// Whether requests wait, and the worker may be the reason.
    fn has_request_backlog(&self, turn: &Turn) -> bool {
        !self.request_waits.lock().is_empty() && !turn.is_idle()
    }

    /// Whether work of open connections waits.
    fn has_accepted_backlog(&self) -> bool {
        self.is_waiting(PacedWork::Handshake)
            || self.is_waiting(PacedWork::Request)
            || self.is_waiting(PacedWork::Rejection)
            || !self.streams.lock().waiting.is_empty()
    }

    fn is_waiting(&self, work: PacedWork) -> bool {
        self.queue(work).waiting.load(Ordering::Relaxed) > 0
    }

    fn grant(&self, allowance: Allowance) {
        self.queue(PacedWork::Connection).refill(allowance.connections);
        self.queue(PacedWork::Handshake).refill(allowance.handshakes);
        self.queue(PacedWork::Request).refill(allowance.requests);
        self.queue(PacedWork::Rejection).refill(allowance.rejections);

        let mut streams = self.streams.lock();
        streams.number += 1;
        streams.allowance = allowance.streams_per_connection;
        streams.longest_wait = Duration::ZERO;
        streams.waiting.drain(..).for_each(Waker::wake);
    }

    fn queue(&self, work: PacedWork) -> &WorkQueue {
        &self.queues[work as usize]
    }

    /// Begins a turn of a lagging worker, with this allowance for each kind of work but HTTP/1.1 requests,
    /// which all start.
    #[cfg(test)]
    pub(crate) fn grant_each(&self, count: usize) {
        self.is_pacing.store(true, Ordering::Relaxed);
        self.grant(Allowance {
            connections: count,
            handshakes: count,
            requests: Semaphore::MAX_PERMITS / 2,
            rejections: count,
            streams_per_connection: count,
        });
    }

    /// Replaces the turn's allowance for HTTP/1.1 requests.
    #[cfg(test)]
    pub(crate) fn grant_requests(&self, count: usize) {
        self.queue(PacedWork::Request).refill(count);
    }
}

fn report(worker: usize, recorder: &Recorder, turn: &Turn, now: Instant) {
    match recorder.record_turn(turn.lag(), turn.busy_for, now) {
        Some(LoadChange::Overloaded) => warn!(
            worker,
            lag_ms = turn.lag().as_millis() as u64,
            "worker is overloaded, so new connections wait or time out; add CPU or nodes"
        ),
        Some(LoadChange::Recovered) => info!(worker, "worker is no longer overloaded"),
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use telemetry::Telemetry;
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lagging_worker_takes_one_connection_per_turn_without_idling() {
        // given a worker without lag
        let pacer = Arc::<Pacer>::default();
        tokio::spawn(pacer.clone().run(0, 100, Telemetry::new().recorder()));
        sleep(PROBE_INTERVAL * 3 / 2).await;
        assert!(pacer.delay(PacedWork::Connection).is_none());

        // when its turns take long, and 50 connections arrive
        for _ in 0..10 {
            advance(Duration::from_millis(50)).await;
        }
        let begun = Instant::now();
        let connect = async |_| {
            pacer.delay(PacedWork::Connection).expect("the worker lags").await;
            pacer.streams.lock().number
        };
        let turns = join_all((0..50).map(connect)).await;

        // then they start in order and in separate turns, and pacing ends after the lag
        assert!(turns.is_sorted() && turns[49] - turns[0] >= 48, "{turns:?}");
        assert_eq!(begun.elapsed(), Duration::ZERO);
        sleep(Duration::from_secs(2)).await;
        assert!(!pacer.is_pacing());
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_of_requests_for_their_allowance_counts_as_lag() {
        // given a lagging worker, whose turns take 20 ms
        let telemetry = Telemetry::new();
        let pacer = Arc::<Pacer>::default();
        tokio::spawn(pacer.clone().run(0, 100, telemetry.recorder()));
        tokio::spawn(async {
            loop {
                advance(Duration::from_millis(20)).await;
            }
        });
        sleep(PROBE_INTERVAL * 3).await;

        // when 3,000 requests arrive at once
        let crowd = join_all((0..3_000).map(|_| pacer.delay(PacedWork::Request).expect("the worker lags")));
        let begun = Instant::now();
        tokio::task::unconstrained(crowd).await;

        // then they start in several turns, and the lag is longer than any turn
        assert!(begun.elapsed() >= Duration::from_millis(100), "{:?}", begun.elapsed());
        assert!(telemetry.worker_loads()[0].lag >= Duration::from_millis(60));
    }

    /// Pauses an idle worker. Returns how long 50 connections then take.
    async fn accept_time_after(pause: Duration) -> Duration {
        let pacer = Arc::<Pacer>::default();
        tokio::spawn(pacer.clone().run(0, 100, Telemetry::new().recorder()));
        sleep(PROBE_INTERVAL / 2).await;

        advance(pause).await;
        sleep(Duration::from_millis(1)).await;

        let begun = Instant::now();
        for _ in 0..50 {
            pacer.delay(PacedWork::Connection).expect("the worker was paused").await;
        }
        begun.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_pause_between_short_turns_begins_pacing_and_delays_no_connection() {
        assert_eq!(accept_time_after(Duration::from_millis(150)).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_delays_no_connection_of_a_worker_that_has_nothing_else_to_do() {
        assert_eq!(accept_time_after(Duration::from_millis(400)).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_is_bounded_and_a_cancelled_one_leaves_no_backlog() {
        let pacer = Pacer::default();
        pacer.grant_each(0);
        let delay = || pacer.delay(PacedWork::Handshake).expect("the worker lags");

        assert!(timeout(WAIT_MAX / 2, delay()).await.is_err());
        assert!(!pacer.has_backlog());
        assert!(timeout(WAIT_MAX * 2, delay()).await.is_ok());
    }
}
