//! Moving averages of a key's demand and of batch latency, in integer arithmetic.

use std::time::Duration;

/// Nanoseconds in 1000 s, the time unit of the demand.
const NS_PER_KS: u128 = 1_000_000_000_000;

/// The demand for one key, as a moving average.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    per_ks: u64,
    at_ns: u64,
    over_ns: u64,
}

impl Demand {
    /// The averaging window for sizing leases.
    pub const OVER_NS: u64 = 200_000_000;
    /// The averaging window for status and alerts.
    const STEADY_OVER_NS: u64 = 30_000_000_000;

    /// The demand of a key that has been idle for half a second, regardless of the machine's uptime.
    pub fn new(now_ns: u64) -> Self {
        Self { per_ks: 0, at_ns: now_ns.saturating_sub(500_000_000), over_ns: Self::OVER_NS }
    }

    /// The same, averaged over 30 s.
    pub fn steady(now_ns: u64) -> Self {
        Self { over_ns: Self::STEADY_OVER_NS, ..Self::new(now_ns) }
    }

    /// Records that `cost` tokens were requested between the last call and `now_ns`.
    pub fn record(&mut self, cost: u64, now_ns: u64) {
        let dt = u128::from(now_ns.saturating_sub(self.at_ns));
        let over = u128::from(self.over_ns);
        let sum = u128::from(self.per_ks) * over + u128::from(cost) * NS_PER_KS;
        self.per_ks = u64::try_from(sum / (over + dt)).unwrap_or(u64::MAX);
        self.at_ns = self.at_ns.max(now_ns);
    }

    /// Removes tokens that were recorded as a reservation and then refunded.
    pub fn refund(&mut self, tokens: u64) {
        let per_ks = u128::from(tokens) * NS_PER_KS / u128::from(self.over_ns);
        self.per_ks = self.per_ks.saturating_sub(u64::try_from(per_ks).unwrap_or(u64::MAX));
    }

    /// Tokens per 1000 s.
    pub fn per_ks(self) -> u64 {
        self.per_ks
    }

    /// Tokens requested in `span` at this rate.
    pub fn within(self, span: Duration) -> u64 {
        u64::try_from(u128::from(self.per_ks) * span.as_nanos() / NS_PER_KS).unwrap_or(u64::MAX)
    }

    /// The time in which `tokens` are requested, between `least` and `most`.
    pub fn time_to_spend(self, tokens: u64, least: Duration, most: Duration) -> Duration {
        let ns = u128::from(tokens) * NS_PER_KS / u128::from(self.per_ks.max(1));
        Duration::from_nanos(u64::try_from(ns).unwrap_or(u64::MAX)).clamp(least, most)
    }
}

/// The time from sending a batch to its reply, and the timeouts that follow from it
/// (docs/internals/decisions.md).
#[derive(Clone, Copy, Debug)]
pub struct Cycle {
    /// The expected latency of the next batch. It grows with each timeout.
    expected: Duration,
    /// The average latency of completed batches.
    took: Duration,
}

impl Cycle {
    /// The longest failover (`state::times`).
    pub const FAILOVER_MAX: Duration = Duration::from_millis(2500);

    /// At this latency the leader counts as distant: whatever just misses a batch waits long for the next
    /// one.
    pub const LONG: Duration = Duration::from_millis(100);

    /// An initial guess, before any measurement.
    pub fn new() -> Self {
        let guess = Duration::from_millis(250);
        Self { expected: guess, took: guess }
    }

    pub fn answered(&mut self, took: Duration) {
        let took = took.min(Self::FAILOVER_MAX);
        for average in [&mut self.expected, &mut self.took] {
            *average = (*average * 3 + took) / 4;
        }
    }

    pub fn timed_out(&mut self) {
        self.expected = (self.expected * 2).min(Self::FAILOVER_MAX);
    }

    /// The expected latency.
    pub fn get(self) -> Duration {
        self.expected
    }

    pub fn is_leader_near(self) -> bool {
        self.expected < Self::LONG
    }

    /// When a batch times out.
    pub fn batch_timeout(self) -> Duration {
        (self.expected * 4).clamp(Duration::from_millis(100), Self::FAILOVER_MAX)
    }

    /// How long a request waits for any reply and, unless its quota sets `wait`, for a token that another
    /// gateway holds.
    ///
    /// A request that arrives while a batch is in flight waits for that batch and then for its own, so with
    /// only about two cycles a busy leader would seem unresponsive. Another gateway's token is recalled,
    /// returned and granted: two commits and five messages, each of which may wait for a batch or an entry in
    /// flight.
    ///
    /// The wait grows with the distance between nodes, but not when the leader does not respond at all.
    pub fn wait(self) -> Duration {
        (self.took * 6).clamp(Duration::from_millis(250), Self::FAILOVER_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demand_follows_a_steady_stream() {
        // given ten tokens per second, sampled every 100 ms, for two seconds
        let mut demand = Demand::new(0);
        (1..=20).for_each(|i| demand.record(1, i * 100_000_000));
        // then it is close to 10 000 per 1000 s, and fades when nothing comes
        assert!((9_000..=11_000).contains(&demand.per_ks()), "{}", demand.per_ks());
        demand.record(0, 12_000_000_000);
        assert!(demand.per_ks() < 300);
    }

    #[test]
    fn the_batch_timeout_backs_off_up_to_a_failover() {
        // given a fresh pace, when many batches time out
        let mut cycle = Cycle::new();
        (0..9).for_each(|_| cycle.timed_out());
        // then the timeout is at its maximum
        assert_eq!(cycle.batch_timeout(), Cycle::FAILOVER_MAX);
    }

    #[test]
    fn the_wait_grows_with_latency_but_not_with_timeouts() {
        // given a fresh cycle, and a leader that stops responding
        let mut cycle = Cycle::new();
        let at_first = cycle.wait();
        (0..9).for_each(|_| cycle.timed_out());
        assert_eq!(cycle.wait(), at_first);
        // when it responds with high latency
        (0..20).for_each(|_| cycle.answered(Duration::from_millis(400)));
        // then there is time for two batches and the entries before them, but not for more than a failover
        assert!(cycle.wait() > Duration::from_millis(2_300), "{:?}", cycle.wait());
        (0..20).for_each(|_| cycle.answered(Duration::from_secs(9)));
        assert_eq!(cycle.wait(), Cycle::FAILOVER_MAX);
    }
}
