//! A full pool on a worker that lags. Paused time stands for the worker's CPU time.

use telemetry::Telemetry;
use tokio::task::{JoinSet, yield_now};
use tokio::time::advance;

use super::*;
use crate::upstream::pool::permit_queue::BACKLOG_WAIT_MAX;

const CONNECTIONS_MAX: usize = 2;
/// The requests that the connections and their queue hold.
const ROOM: usize = CONNECTIONS_MAX * (1 + limits::WAITERS_PER_CONNECTION);
const TURN: Duration = Duration::from_millis(20);

/// Whether a request was served, and how long it has waited.
type Outcome = (bool, Duration);

#[derive(Clone)]
struct Worker {
    pool: Arc<Pool>,
    telemetry: Telemetry,
    upstream: Arc<Upstream>,
}

impl Worker {
    fn new() -> Self {
        let net = Arc::new(Hosts::default());
        let pool = Pool::new(World { net, ..TestWorld::new().world() }, "/".into(), AllEndpoints::default());
        let telemetry = Telemetry::new();
        let pacer = Arc::<Pacer>::default();
        pool.pace_with(pacer.clone());
        tokio::spawn(pacer.run(0, 100, telemetry.recorder()));

        let upstream = Arc::new(Upstream { connections_max: CONNECTIONS_MAX as u32, ..upstream(&["a"]) });
        Self { pool, telemetry, upstream }
    }

    /// From now on, each turn takes [`TURN`], until the returned task is aborted.
    async fn saturate(&self) -> tokio::task::JoinHandle<()> {
        let work = tokio::spawn(async {
            loop {
                advance(TURN).await;
            }
        });
        while !self.pool.pacer().is_pacing() {
            yield_now().await;
        }
        work
    }

    /// The upstream responds after `latency`, and the worker reads the response in a later turn.
    async fn request(self, owner: &'static str, is_from_http1: bool, latency: Duration) -> Outcome {
        let begun = Instant::now();
        let constraints = EndpointConstraints { is_from_http1, ..EndpointConstraints::default() };
        let checkout =
            self.pool.checkout(&self.upstream, Traffic::Requests, &tenant(owner), false, &constraints).await;
        let waited = begun.elapsed();

        let Ok(connection) = checkout else { return (false, waited) };
        if !latency.is_zero() {
            sleep(latency).await;
        }
        yield_now().await;
        connection.release();
        (true, waited)
    }

    fn crowd(&self, count: usize, latency: Duration) -> JoinSet<Outcome> {
        (0..count).map(|_| self.clone().request("crowd", true, latency)).collect()
    }

    fn lag(&self) -> Duration {
        self.telemetry.worker_loads()[0].lag
    }
}

fn served(outcomes: &[Outcome]) -> usize {
    outcomes.iter().filter(|(is_served, _)| *is_served).count()
}

fn longest_wait(outcomes: &[Outcome]) -> Duration {
    outcomes.iter().map(|(_, waited)| *waited).max().expect("a request")
}

#[tokio::test(start_paused = true)]
async fn requests_wait_for_a_lagging_worker_beyond_the_queue_and_its_timeout() {
    let worker = Worker::new();
    worker.saturate().await;

    let outcomes = worker.crowd(30 * ROOM, Duration::ZERO).join_all().await;

    assert_eq!(served(&outcomes), 30 * ROOM);
    assert!(longest_wait(&outcomes) > 2 * SECOND);
    assert!(worker.lag() > SECOND, "{:?}", worker.lag());
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_lagging_worker_is_bounded() {
    let worker = Worker::new();
    worker.saturate().await;

    let outcomes = worker.crowd(4_000, Duration::ZERO).join_all().await;

    assert!(served(&outcomes) < 4_000);
    assert!((BACKLOG_WAIT_MAX..BACKLOG_WAIT_MAX + 2 * SECOND).contains(&longest_wait(&outcomes)));
}

#[tokio::test(start_paused = true)]
async fn another_tenant_and_http2_streams_do_not_wait_behind_the_backlog() {
    let worker = Worker::new();
    worker.saturate().await;
    let _crowd = worker.crowd(1_000, Duration::ZERO);
    sleep(SECOND).await;

    for (owner, is_from_http1) in [("quiet", true), ("crowd", false)] {
        let (is_served, waited) = worker.clone().request(owner, is_from_http1, Duration::ZERO).await;
        assert!(is_served && waited <= 10 * TURN, "{owner} waited {waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_upstream_gets_its_quick_503_from_a_lagging_worker_and_holds_back_no_other() {
    // given a lagging worker, and many requests for an upstream that needs 300 ms
    let latency = Duration::from_millis(300);
    let worker = Worker::new();
    worker.saturate().await;
    let early = worker.crowd(10 * ROOM, latency);
    sleep(2 * latency).await;

    // when more arrive, then those that exceed the queue are rejected at once
    let late = worker.crowd(10 * ROOM, latency);
    let other = Upstream { name: UpstreamName::parse("other").expect("a valid name"), ..upstream(&["b"]) };
    let other = Worker { upstream: Arc::new(other), ..worker.clone() };
    assert_eq!(other.request("crowd", true, Duration::ZERO).await, (true, Duration::ZERO));
    let late = late.join_all().await;
    assert!(late.iter().filter(|outcome| **outcome == (false, Duration::ZERO)).count() >= 9 * ROOM);

    // and the others time out as usual, and their wait is no lag that would hold back new connections
    let early = early.join_all().await;
    assert!(served(&early) <= ROOM);
    assert!(longest_wait(&early) <= SECOND + 10 * TURN, "{:?}", longest_wait(&early));
    assert!(worker.lag() <= 2 * TURN, "{:?}", worker.lag());
}

#[tokio::test(start_paused = true)]
async fn requests_leave_the_backlog_when_the_upstream_hangs() {
    let worker = Worker::new();
    worker.saturate().await;
    let crowd = worker.crowd(1_000, Duration::ZERO);
    sleep(2 * SECOND).await;

    let hanging = ["one", "two"].map(|owner| worker.clone().request(owner, true, 3_600 * SECOND));
    let _hanging: JoinSet<_> = hanging.into_iter().collect();
    let outcomes = crowd.join_all().await;

    assert!(longest_wait(&outcomes) < 4 * SECOND, "{:?}", longest_wait(&outcomes));
}

/// Paused time advances only while all tasks sleep, so the pacer cannot be taking empty turns.
#[tokio::test(start_paused = true)]
async fn a_full_pool_is_no_lag_of_a_worker_that_has_time_to_spare() {
    // given a worker that has just caught up, and a small pool to a fast upstream
    let worker = Worker::new();
    worker.saturate().await.abort();

    let outcomes = worker.crowd(1_000, Duration::from_millis(20)).join_all().await;

    assert!(worker.lag() < 5 * TURN, "{:?}", worker.lag());
    assert!(longest_wait(&outcomes) <= SECOND + 5 * TURN, "{:?}", longest_wait(&outcomes));
}

#[tokio::test(start_paused = true)]
async fn a_worker_without_lag_rejects_what_exceeds_the_queue_at_once() {
    let worker = Worker::new();

    let outcomes = worker.crowd(3 * ROOM, Duration::from_millis(1)).join_all().await;

    assert_eq!(served(&outcomes), ROOM);
    assert!(outcomes.iter().all(|(is_served, waited)| *is_served || waited.is_zero()));
}
