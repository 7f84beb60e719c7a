//! Decides when a worker paces new work, and how much of it may start in the next turn. Pure.

use std::time::Duration;

use tokio::time::Instant;

/// Pacing begins when a worker has not caught up for this long. It costs little, so it may begin early.
const PACE_AFTER: Duration = Duration::from_millis(10);
/// A timer that is this late shows that the process got no CPU time.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// Keeps one short turn from letting the whole accept queue in.
const PACE_FOR: Duration = Duration::from_secs(1);
/// From this lag on, more clients would only add timeouts. The worker then accepts at most one connection per
/// such interval.
const SEVERE_LAG: Duration = Duration::from_millis(250);
/// A CPU limit lets a worker run in slices, within which turns are short however much work waits. So after a
/// stall of [`SEVERE_LAG`], only an idle turn, or this much time without another stall, shows that there is CPU
/// time to spare.
const HOLD_AFTER_STALL: Duration = Duration::from_millis(50);
/// A shorter turn has had hardly any work besides its system call.
const EMPTY_TURN_MAX: Duration = Duration::from_micros(100);
/// The oldest stream of one HTTP/2 connection can wait for seconds, which must not lock out all new clients.
const ACCEPT_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Allowances grow with the requests of a turn, so that busy connections cannot starve new work.
const REQUESTS_PER_CONNECTION: usize = 64;
const REQUESTS_PER_REJECTION: usize = 16;
const REJECTIONS_MIN: usize = 4;
/// The HTTP/1.1 requests that start per turn. The allowance doubles while starting them takes less than a quarter
/// of a turn, so that long turns of other work, such as downloads, cannot starve them.
const REQUESTS_MIN: usize = 32;
const STARTING_SHARE_DIVISOR: u32 = 4;
/// Divided among the HTTP/2 connections with a backlog. Streams that start together also share their writes.
const STREAMS_PER_TURN: usize = 128;
const STREAMS_PER_CONNECTION_MIN: usize = 2;
const STREAMS_PER_CONNECTION_MAX: usize = 16;

/// The measurements of one turn.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Turn {
    pub duration: Duration,
    /// Of a request or stream for its allowance, or for a pool that the worker's lag keeps full.
    pub longest_wait: Duration,
    /// The duration of this turn, and of the consecutive earlier turns that left work waiting.
    pub busy_for: Duration,
    pub requests: usize,
    /// The part of `duration` in which HTTP/1.1 requests started that had waited for their allowance.
    pub starting_time: Duration,
    pub has_waiting_requests: bool,
    pub waiting_rejections: usize,
    pub waiting_http2_connections: usize,
}

impl Turn {
    pub fn lag(&self) -> Duration {
        self.duration.max(self.longest_wait)
    }

    pub fn is_empty(&self) -> bool {
        self.duration < EMPTY_TURN_MAX
    }

    /// Whether it is empty, and no request or stream waits for the worker.
    pub fn is_idle(&self) -> bool {
        self.lag() < EMPTY_TURN_MAX
    }
}

/// The work that may start in one turn.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowance {
    pub connections: usize,
    pub handshakes: usize,
    pub requests: usize,
    pub rejections: usize,
    pub streams_per_connection: usize,
}

pub(super) struct PacingPolicy {
    connections_max: usize,
    pace_until: Instant,
    hold_until: Instant,
    connection_allowed_at: Instant,
    requests_allowed: usize,
}

impl PacingPolicy {
    pub fn new(connections_max: usize, now: Instant) -> Self {
        Self {
            connections_max,
            pace_until: now,
            hold_until: now,
            connection_allowed_at: now,
            requests_allowed: REQUESTS_MIN,
        }
    }

    pub fn is_pacing(&self, now: Instant) -> bool {
        now < self.pace_until
    }

    /// Records that the pacer's task slept from `begun` to `now`, with a timer that was set for `due`.
    pub fn record_wake(&mut self, begun: Instant, due: Instant, now: Instant) {
        if now < due + PAUSE_MIN {
            return;
        }

        self.pace_until = now + PACE_FOR;
        if now >= begun + SEVERE_LAG {
            self.hold_until = now + HOLD_AFTER_STALL;
        }
    }

    /// Records a turn that ended at `now`, and returns the allowance of the next.
    pub fn allowance(&mut self, turn: &Turn, now: Instant) -> Allowance {
        if turn.busy_for >= PACE_AFTER {
            self.pace_until = now + PACE_FOR;
        }
        if turn.lag() >= SEVERE_LAG {
            self.hold_until = now + HOLD_AFTER_STALL;
        }

        // A flood that reached the connection limit would evict the idle connections of other clients.
        let is_flooded = turn.waiting_rejections > self.connections_max / 2;
        // An idle turn does not end the hold for later turns, which the new connection may fill.
        let is_held = now < self.hold_until && !turn.is_idle();
        let handshakes = 1 + turn.requests / REQUESTS_PER_CONNECTION;
        let connections = if is_held || is_flooded {
            // The effect of one more connection shows only after the lag, and it may bring 100 streams.
            usize::from(now >= self.connection_allowed_at + turn.lag().clamp(SEVERE_LAG, ACCEPT_INTERVAL_MAX))
        } else {
            handshakes
        };
        if connections > 0 {
            self.connection_allowed_at = now;
        }

        let is_starved =
            turn.has_waiting_requests && turn.starting_time < turn.duration / STARTING_SHARE_DIVISOR;
        let requests = if is_starved { self.requests_allowed * 2 } else { self.requests_allowed / 2 };
        self.requests_allowed = requests.min(self.connections_max).max(REQUESTS_MIN);

        let streams = STREAMS_PER_TURN / turn.waiting_http2_connections.max(1);
        Allowance {
            connections,
            handshakes,
            requests: self.requests_allowed,
            rejections: REJECTIONS_MIN + turn.requests / REQUESTS_PER_REJECTION,
            streams_per_connection: streams.clamp(STREAMS_PER_CONNECTION_MIN, STREAMS_PER_CONNECTION_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The connections that 100 such turns allow within one second.
    fn connections(turn: Turn) -> usize {
        let begun = Instant::now();
        let mut policy = PacingPolicy::new(1_000, begun);
        (1..=100)
            .map(|number| policy.allowance(&turn, begun + Duration::from_millis(10 * number)).connections)
            .sum()
    }

    #[test]
    fn new_connections_keep_a_share_beside_busy_ones() {
        assert_eq!(connections(Turn::default()), 100);
        assert_eq!(connections(Turn { requests: 640, ..Turn::default() }), 1_100);
    }

    /// The allowances of eight turns with a backlog of requests, each of which takes 20 µs to start and as long to
    /// finish.
    fn request_allowances(other_work: Duration) -> [usize; 8] {
        let now = Instant::now();
        let mut policy = PacingPolicy::new(10_000, now);
        let mut requests = REQUESTS_MIN;
        [(); 8].map(|()| {
            let starting_time = Duration::from_micros(20) * requests as u32;
            let duration = 2 * starting_time + other_work;
            let turn = Turn { duration, starting_time, has_waiting_requests: true, ..Turn::default() };
            requests = policy.allowance(&turn, now).requests;
            requests
        })
    }

    #[test]
    fn few_requests_start_per_turn_unless_other_work_would_starve_them() {
        assert_eq!(request_allowances(Duration::ZERO), [32; 8]);
        assert_eq!(request_allowances(Duration::from_millis(40)), [64, 128, 256, 512, 1024, 512, 1024, 512]);
    }

    /// The connections that each slice of a CPU limit allows. A slice is a number of turns of this duration,
    /// one per millisecond, after a pause of 300 ms.
    fn connections_by_slice<const N: usize>(duration: Duration, slices: [usize; N]) -> [usize; N] {
        let mut now = Instant::now();
        let mut policy = PacingPolicy::new(1_000, now);
        slices.map(|turns| {
            let begun = now;
            now += Duration::from_millis(300);
            policy.record_wake(begun, begun + HOLD_AFTER_STALL, now);

            let turn = |_| {
                now += Duration::from_millis(1);
                policy.allowance(&Turn { duration, ..Turn::default() }, now).connections
            };
            (0..turns).map(turn).sum()
        })
    }

    #[test]
    fn short_turns_between_stalls_allow_one_connection_per_slice() {
        // A worker that runs for longer has CPU time to spare.
        assert_eq!(connections_by_slice(Duration::from_millis(1), [10, 10, 59]), [1, 1, 1 + 10]);
    }

    #[test]
    fn each_idle_turn_between_stalls_allows_a_connection() {
        assert_eq!(connections_by_slice(Duration::from_micros(10), [10, 10]), [10, 10]);
    }

    #[test]
    fn severe_lag_or_a_flood_slows_new_connections_without_stopping_them() {
        assert_eq!(connections(Turn { duration: SEVERE_LAG, requests: 640, ..Turn::default() }), 4);
        assert_eq!(connections(Turn { longest_wait: 2 * SEVERE_LAG, ..Turn::default() }), 2);
        assert_eq!(connections(Turn { longest_wait: 20 * SEVERE_LAG, ..Turn::default() }), 1);
        assert_eq!(connections(Turn { waiting_rejections: 501, ..Turn::default() }), 4);
    }
}
