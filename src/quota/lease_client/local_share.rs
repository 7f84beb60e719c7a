//! The bucket behind `on_quorum_loss: local-share`: rate r/N and burst ⌊B/N⌋, at least 1.
//!
//! It is never reset, so that a gateway cannot create tokens by leaving and joining. The divisor N is the
//! number of gateways in the last view, or 1 with `rate_limits: whole`.

use std::time::Duration;

use config::quota::Limit;
use state::draws::refill_ns;
use state::ids::Key;
use state::replica::LedgerReplica;
use state::times::ns;
use world::BootNs;

/// One key's local bucket. Counts in token-fractions of `1 / (per_ns · N)`, so nothing is rounded away.
#[derive(Clone, Copy, Debug)]
pub struct LocalShare {
    tokens: u64,
    /// Fraction of a token, in units of 1/(per_ns · N).
    rest: u128,
    /// The refill continues from here. In the future while an overrun is being repaid.
    at: BootNs,
}

impl LocalShare {
    /// Empty since the start of the process.
    pub fn new(process_start: BootNs) -> Self {
        Self::holding(0, process_start)
    }

    pub fn holding(tokens: u64, at: BootNs) -> Self {
        Self { tokens, rest: 0, at }
    }

    pub fn tokens_at(mut self, now: BootNs, limit: Limit, divisor: u64) -> u64 {
        self.refill(now, limit, divisor);
        self.tokens
    }

    /// Lowers a whole bucket to the level that `key` has in `replica` at `now`.
    ///
    /// Leased tokens count as unspent. The replica refills too, so a repeated call deducts nothing twice.
    pub fn cap_at_replica(&mut self, key: Key, replica: &LedgerReplica, now: BootNs, limit: Limit) {
        self.refill(now, limit, 1);
        let Some(bucket) = replica.bucket(key, self.at) else { return };

        let level = (bucket.total(), u128::from(bucket.fraction()));
        (self.tokens, self.rest) = level.min((self.tokens, self.rest));
    }

    /// Takes `cost`, or nothing.
    pub fn take(&mut self, cost: u32, now: BootNs, limit: Limit, divisor: u64) -> bool {
        self.refill(now, limit, divisor);
        let Some(left) = self.tokens.checked_sub(u64::from(cost)) else { return false };
        self.tokens = left;
        true
    }

    /// The time from the last [`LocalShare::take`] until it holds `cost` tokens. `None` if `cost` exceeds its
    /// burst.
    pub fn wait(&self, cost: u32, limit: Limit, divisor: u64) -> Option<Duration> {
        let cost = u64::from(cost);
        if cost > burst(limit, divisor) {
            return None;
        }

        Some(self.time_to_hold(cost, limit, divisor))
    }

    /// When it is full, unless it pays before. Never earlier than its last use.
    pub fn full_from(&self, limit: Limit, divisor: u64) -> BootNs {
        self.at.plus(self.time_to_hold(burst(limit, divisor), limit, divisor))
    }

    /// The time in which a share is refilled with `cost` tokens.
    pub fn refill_time(cost: u32, limit: Limit, divisor: u64) -> Duration {
        Self::new(BootNs(0)).time_to_hold(cost.into(), limit, divisor)
    }

    /// Adds what is refilled in `time`.
    pub fn add_refill(&mut self, time: Duration, now: BootNs, limit: Limit, divisor: u64) {
        self.at = BootNs(self.at.0.saturating_sub(ns(time)));
        self.refill(now, limit, divisor);
    }

    fn time_to_hold(&self, tokens: u64, limit: Limit, divisor: u64) -> Duration {
        let units_per_token = u128::from(limit.per_ns) * u128::from(divisor.max(1));
        let lacking = u128::from(tokens.saturating_sub(self.tokens)).saturating_mul(units_per_token);
        let ns = lacking.saturating_sub(self.rest).div_ceil(u128::from(limit.tokens.max(1)));
        Duration::from_nanos(u64::try_from(ns).unwrap_or(u64::MAX))
    }

    /// Returns tokens that [`LocalShare::take`] took and the request did not use. The next refill caps the
    /// level at the burst.
    pub fn put_back(&mut self, tokens: u64) {
        self.tokens = self.tokens.saturating_add(tokens);
    }

    /// Adds a refund to a whole bucket, or deducts an overrun if `tokens` is negative. The refill pauses
    /// until it has repaid what the bucket lacks.
    pub fn settle(&mut self, tokens: i64, limit: Limit) {
        let debt = tokens.min(0).unsigned_abs().saturating_sub(self.tokens);
        self.tokens = self.tokens.saturating_add_signed(tokens);
        self.at = BootNs(self.at.0.saturating_add(refill_ns(&limit, debt)));
    }

    /// For how long an overrun still pauses the refill. [`LocalShare::wait`] does not include that time.
    pub fn paused_for(&self, now: BootNs) -> Duration {
        Duration::from_nanos(self.at.since(now))
    }

    /// Whether it is full, like one that was never used.
    pub fn is_full(self, now: BootNs, limit: Limit, divisor: u64) -> bool {
        self.tokens_at(now, limit, divisor) == burst(limit, divisor)
    }

    fn refill(&mut self, now: BootNs, limit: Limit, divisor: u64) {
        let units_per_token = u128::from(limit.per_ns) * u128::from(divisor.max(1));
        let new_units = u128::from(now.since(self.at)) * u128::from(limit.tokens) + self.rest;
        self.at = self.at.max(now);

        let burst = burst(limit, divisor);
        // Most shares are full again at each use, which needs no division.
        let units_until_full = u128::from(burst.saturating_sub(self.tokens)).saturating_mul(units_per_token);
        if new_units >= units_until_full {
            self.tokens = burst;
            self.rest = 0;
        } else {
            self.tokens += u64::try_from(new_units / units_per_token).expect("less than the burst");
            self.rest = new_units % units_per_token;
        }
    }
}

fn burst(limit: Limit, divisor: u64) -> u64 {
    (limit.burst / divisor.max(1)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_share_starts_empty_and_fills_at_its_part_of_the_rate() {
        // given 10 per second with a burst of 10, on 5 gateways, from instant 0
        let limit = Limit { tokens: 10, per_ns: 1_000_000_000, burst: 10 };
        let mut share = LocalShare::new(BootNs(0));
        // when tokens are taken at once, after half a second, and much later
        let at_once = share.take(1, BootNs(0), limit, 5);
        let later = share.take(1, BootNs(500_000_000), limit, 5);
        let full: Vec<bool> = (0..3).map(|_| share.take(1, BootNs(90_000_000_000), limit, 5)).collect();
        // then it gives nothing, one, and never more than B/N
        assert_eq!((at_once, later, full), (false, true, vec![true, true, false]));
    }

    #[test]
    fn an_empty_share_predicts_its_next_token() {
        // given 10 per second with a burst of 10 on 5 gateways: two per second with burst 2
        let limit = Limit { tokens: 10, per_ns: 1_000_000_000, burst: 10 };
        let mut share = LocalShare::new(BootNs(0));
        // when a token is requested 100 ms after the start
        assert!(!share.take(1, BootNs(100_000_000), limit, 5));
        // then one token comes in 400 ms, two in 900, and three never
        let wait = [1, 2, 3].map(|cost| share.wait(cost, limit, 5));
        let ms = |ms| Some(Duration::from_millis(ms));
        assert_eq!(wait, [ms(400), ms(900), None]);
        // and after that time it is there
        assert!(share.take(1, BootNs(500_000_000), limit, 5));
    }

    #[test]
    fn a_burst_smaller_than_the_cluster_leaves_each_gateway_one() {
        let limit = Limit { tokens: 1, per_ns: 1_000_000_000, burst: 2 };
        let mut share = LocalShare::new(BootNs(0));
        let taken: Vec<bool> = (0..2).map(|_| share.take(1, BootNs(90_000_000_000), limit, 3)).collect();
        assert_eq!(taken, [true, false]);
    }
}
