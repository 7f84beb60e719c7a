//! Grant sizes and retry times, as pure functions (docs/internals/lease-sizing.md).
//!
//! Nothing here can break the quota bound, because the ledger clamps every grant to what the bucket holds.
//! These decisions affect only fairness, utilization and the number of batches.

use config::quota::Limit;

use super::demand::TopUpTurn;
use super::lease_cap::lease_cap;
use crate::ids::Tokens;
use crate::ledger::bucket::time_to_refill_ns;
use crate::shadow::BucketView;
use crate::times::{HOLD_MAX, HOLD_MIN, REFILL_WAIT_MAX, ns};

/// Demand is counted in tokens per this many nanoseconds.
const KILOSECOND_NS: u128 = 1_000_000_000_000;
const MS: u64 = 1_000_000;

/// Minimum and maximum interval at which a rejected gateway polls a saturated key.
///
/// The refill of one interval is what a gateway holds, and loses if it crashes: at most 50 ms of the rate.
const POLL_NS: (u64, u64) = (4 * MS, 50 * MS);
/// The polling interval when the rate or the demand is so low that polling is cheap.
const POLL_FINE_NS: u64 = MS;
/// Minimum and maximum interval at which a gateway reports spends.
const REPORT_NS: (u64, u64) = (10 * MS, 500 * MS);
/// The retry delay while a recall is pending.
pub(super) const RECALL_RETRY_NS: u64 = 4 * MS;

/// A bucket as the leader predicts it at the stamp of the next entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Level {
    /// The ledger's part of the effective limit, without rate shares.
    pub limit: Limit,
    /// Tokens that are not leased. Negative for debt.
    pub central: i64,
    /// The part of `central` that nodes may have drawn, and that cannot be granted.
    pub set_aside: Tokens,
    /// Tokens in all leases.
    pub out: Tokens,
    /// The fractional token, in units of 1/`limit.per_ns` tokens.
    pub rem: u64,
}

impl Level {
    pub fn of(view: &BucketView) -> Self {
        let in_shares = view.bucket.in_shares();
        // After a lowering, the shares may exceed the limit.
        let limit = Limit {
            tokens: view.bucket.unshared_rate(view.limit()).max(1),
            per_ns: view.limit().per_ns,
            burst: view.limit().burst.saturating_sub(in_shares).max(1),
        };
        Self {
            limit,
            central: view.central(),
            set_aside: view.set_aside,
            out: view.out_total() - in_shares,
            rem: view.rem(),
        }
    }

    pub fn grantable(&self) -> Tokens {
        u64::try_from(self.central).unwrap_or(0).saturating_sub(self.set_aside)
    }

    /// Whether refill is about to stop because spends are not yet reported, so that reports are urgent.
    pub fn tight(&self) -> bool {
        let room = i128::from(self.limit.burst) - i128::from(self.central) - i128::from(self.out);

        // Both sides of the comparison are in units of 1/`per_ns` tokens.
        let two_reports_ns = 2 * report_interval_ns(&self.limit);
        let refill = i128::from(two_reports_ns) * i128::from(self.limit.tokens);
        let refill_stops_soon = room.saturating_mul(i128::from(self.limit.per_ns)) < refill;

        refill_stops_soon && self.is_low()
    }

    /// Whether the bucket has so many tokens that gateways may hold more and send fewer batches.
    pub fn plenty(&self) -> bool {
        !self.is_low() && self.limit.burst >= 8
    }

    /// Whether less than a quarter is left, or less than half and only a few tokens. Leases take half of the
    /// bucket even at a modest demand (see [`holdable`]), so half is no sign of a shortage.
    fn is_low(&self) -> bool {
        let is_below_quarter = i128::from(self.central) * 4 < i128::from(self.limit.burst);
        is_below_quarter || (self.central < 4 && self.below_half())
    }

    /// Tokens that still fit. Leased tokens count towards the burst.
    pub fn room(&self) -> Tokens {
        let held = i128::from(self.central) + i128::from(self.out);
        u64::try_from(i128::from(self.limit.burst) - held).unwrap_or(0)
    }

    /// Whether it is less than half full.
    pub fn below_half(&self) -> bool {
        i128::from(self.central) * 2 < i128::from(self.limit.burst)
    }

    /// Time until the bucket holds `tokens`. It includes the fractional token, or retries would always be
    /// half a token late on average.
    fn until_holds_ns(&self, tokens: Tokens) -> u64 {
        time_to_refill_ns(&self.limit, i128::from(tokens) - i128::from(self.central), self.rem)
    }
}

/// One gateway's request for one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ItemRequest {
    /// Valid tokens that it holds.
    pub held: Tokens,
    /// Cost of all its waiters, plus the held tokens that are reserved for late costs.
    pub need: Tokens,
    /// Tokens that its first waiter lacks.
    pub min: Tokens,
    /// What it would like to hold.
    pub want: Tokens,
    /// Its demand, per 1000 s.
    pub demand: u64,
    /// Demand of all gateways, its own included, per 1000 s.
    pub demand_all: u64,
    /// See [`crate::lease::ItemHints::waits_for_refill`].
    pub waits_for_refill: bool,
}

impl ItemRequest {
    /// Whether waiters are left after `grant`.
    pub fn is_short(&self, grant: Tokens) -> bool {
        self.need > 0 && self.held.saturating_add(grant) < self.need
    }

    /// The tokens that the next waiter lacks after `grant`. The leader knows only the first waiter's cost,
    /// and assumes one token for a later waiter.
    pub fn lacking(&self, grant: Tokens) -> Tokens {
        if grant >= self.min { 1 } else { self.min }
    }

    /// Whether the total demand is at least 95% of the rate.
    pub fn saturates(&self, limit: &Limit) -> bool {
        // demand_all / 1000 s ≥ 0.95 · tokens / per_ns, without divisions.
        let demand = u128::from(self.demand_all) * u128::from(limit.per_ns);
        demand.saturating_mul(100) >= u128::from(limit.tokens).saturating_mul(95 * KILOSECOND_NS)
    }

    /// This gateway's part of `tokens`, in proportion to its demand and rounded down.
    fn share_of(&self, tokens: Tokens) -> Tokens {
        let demand_all = self.demand_all.max(self.demand).max(1);
        let share = u128::from(tokens) * u128::from(self.demand) / u128::from(demand_all);
        u64::try_from(share).unwrap_or(u64::MAX)
    }
}

/// The grant for one item: tokens for the gateway's waiters, and a prefetch for its next requests.
///
/// The first waiter is served in full or not at all.
pub(crate) fn grant(level: &Level, request: &ItemRequest) -> Tokens {
    if level.grantable() < request.min.max(1) {
        return 0;
    }

    let slow_bucket_cap = lease_cap(&level.limit);
    let for_waiters = grant_for_waiters(level, request, slow_bucket_cap.is_some());
    let mut prefetch = prefetch(level, request, for_waiters);

    // All leases of a slow bucket stay within the cap together, and each within its gateway's share of the
    // cap.
    if let Some(cap) = slow_bucket_cap {
        let left_of_cap = cap.saturating_sub(level.out).saturating_sub(for_waiters);
        let left_of_share = request.share_of(cap).saturating_sub(request.held);
        prefetch = prefetch.min(left_of_cap).min(left_of_share);
    }
    for_waiters + prefetch
}

/// The grant for a key that is over its limit: tokens for the gateway's waiters, and its part of all that
/// other gateways' waiters leave. Nothing stays in the bucket, because no new request will wait for it.
pub(crate) fn grant_over_limit(
    level: &Level,
    request: &ItemRequest,
    awaited_by_others: Tokens,
    turn: TopUpTurn,
) -> Tokens {
    let for_waiters = request.need.saturating_sub(request.held).min(level.grantable());

    let mut spare = (level.grantable() - for_waiters).saturating_sub(awaited_by_others);
    if let Some(cap) = lease_cap(&level.limit) {
        spare = spare.min(cap.saturating_sub(level.out + for_waiters));
    }
    let wanted = request.want.saturating_sub(request.held).saturating_sub(for_waiters);
    for_waiters + turn.part_of(spare).min(wanted)
}

/// Serves the gateway's waiters up to its share of all tokens, and the first waiter even beyond that. A slow
/// bucket serves all waiters while it has tokens, and so does a key without a recent 429: the other gateways' demand
/// may be a burst that is over.
fn grant_for_waiters(level: &Level, request: &ItemRequest, is_slow_bucket: bool) -> Tokens {
    let available = level.grantable();
    let payable = request.need.saturating_sub(request.held).min(available);
    if is_slow_bucket || request.waits_for_refill {
        return payable;
    }

    // Leased tokens count, because other gateways already have their shares. Rounded up, so that every share
    // is at least one.
    let fair_share = request.share_of(available.saturating_add(level.out)).saturating_add(1);
    payable.min(fair_share.max(request.min))
}

/// Tokens beyond `for_waiters`, with which the gateway serves requests for a while without another batch: its
/// share of half the remainder, as far as it may hold them.
fn prefetch(level: &Level, request: &ItemRequest, for_waiters: Tokens) -> Tokens {
    // Tokens that are reserved for late costs serve no other request, so they come on top.
    let reserved = request.need.min(request.held);
    let target = holdable(&level.limit, request).saturating_add(reserved).min(request.want);
    let wanted = target.saturating_sub(request.held.saturating_add(for_waiters));

    let remainder = level.grantable() - for_waiters;
    let prefetch = wanted.min(request.share_of(remainder) / 2);
    if !is_scarce(&level.limit) {
        return prefetch;
    }

    // Other gateways would have to recall every scarce token that sits idle here, so half of the bucket stays
    // for them. The set-aside counts towards that half.
    let for_others = level.limit.burst.div_ceil(2).saturating_sub(level.set_aside);
    prefetch.min(remainder.saturating_sub(for_others))
}

/// The most that a gateway may hold without waiters: its demand over the horizon `H`, the time in which all
/// gateways together spend half of the burst.
///
/// With a burst of 100 and a total demand of 100/s, `H` is 0.5 s, so a gateway with 20/s may hold 10 tokens.
fn holdable(limit: &Limit, request: &ItemRequest) -> Tokens {
    let demand_all = u128::from(request.demand_all.max(1));
    let half_burst_ns = u128::from(limit.burst) * KILOSECOND_NS / (2 * demand_all);
    let horizon_ns = half_burst_ns.clamp(u128::from(ns(HOLD_MIN)), u128::from(ns(HOLD_MAX)));

    u64::try_from(u128::from(request.demand) * horizon_ns / KILOSECOND_NS).unwrap_or(u64::MAX)
}

/// The reply to a gateway whose waiters got too few tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RetryAdvice {
    /// Time until tokens may be available. Always positive.
    pub retry_after_ns: u64,
    /// Keep the waiters queued.
    pub hold: bool,
}

/// When a gateway with unserved waiters should retry, and whether they stay queued until then.
///
/// `level` is the level after `grant`. `recalled` is whether a recall from another gateway is pending.
pub(crate) fn retry_advice(
    level: &Level,
    request: &ItemRequest,
    grant: Tokens,
    recalled: bool,
) -> RetryAdvice {
    let refill_ns = level.until_holds_ns(request.lacking(grant));
    let saturated = request.saturates(&level.limit);
    let retry_after_ns = refill_ns.max(poll_ns(&level.limit, saturated));
    if recalled {
        return RetryAdvice { retry_after_ns: retry_after_ns.min(RECALL_RETRY_NS), hold: true };
    }

    // The bucket has the tokens, and only the gateway's fair share limited the grant. With so few tokens, no
    // other gateway is certain to use them.
    let is_available = refill_ns == 0 && is_scarce(&level.limit);
    let is_refilled_soon = (request.waits_for_refill || !saturated) && refill_ns < ns(REFILL_WAIT_MAX);
    RetryAdvice { retry_after_ns, hold: is_available || is_refilled_soon }
}

/// The reply if the ledger granted less than predicted, because earlier batches of the entry took the tokens.
pub(crate) const RETRY_SOON: RetryAdvice = RetryAdvice { retry_after_ns: POLL_FINE_NS, hold: true };

/// The minimum time before a rejected gateway retries.
fn poll_ns(limit: &Limit, saturated: bool) -> u64 {
    if is_scarce(limit) || !saturated { POLL_FINE_NS } else { coarse_poll_ns(limit) }
}

fn coarse_poll_ns(limit: &Limit) -> u64 {
    fill_time_fraction_ns(limit, 4).clamp(POLL_NS.0, POLL_NS.1)
}

/// Whether tokens are so scarce that each one matters: fewer than two are refilled between polls.
///
/// An idle token at another gateway is then worth recalling, and worth waiting for.
pub fn is_scarce(limit: &Limit) -> bool {
    u128::from(limit.tokens) * u128::from(coarse_poll_ns(limit)) < 2 * u128::from(limit.per_ns)
}

/// Whether an empty bucket fills in less than 10 s, as under a limit per second.
pub fn fills_fast(limit: &Limit) -> bool {
    u128::from(limit.burst) * u128::from(limit.per_ns) < u128::from(limit.tokens) * u128::from(10_000 * MS)
}

/// Whether nodes lease tokens ahead of demand when draws do not suffice. Under a limit such as `100/min` they
/// do not, because each token matters to the remaining count, and a crash would lose it for long.
pub fn is_prefetched(limit: &Limit) -> bool {
    fills_fast(limit) || !is_scarce(limit)
}

fn report_interval_ns(limit: &Limit) -> u64 {
    fill_time_fraction_ns(limit, 20).clamp(REPORT_NS.0, REPORT_NS.1)
}

/// The time in which an empty bucket fills, divided by `parts`.
fn fill_time_fraction_ns(limit: &Limit, parts: u64) -> u64 {
    let full = u128::from(limit.burst) * u128::from(limit.per_ns);
    u64::try_from(full / (u128::from(parts) * u128::from(limit.tokens.max(1)))).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn per_second(tokens: u64, burst: u64) -> Limit {
        Limit { tokens, per_ns: SECOND, burst }
    }
    fn level(limit: Limit, central: i64) -> Level {
        Level { limit, central, set_aside: 0, out: 0, rem: 0 }
    }
    /// A gateway with waiters of cost 1 and the whole demand of the key.
    fn waiting(need: Tokens, per_s: u64) -> ItemRequest {
        let demand = per_s * 1_000;
        ItemRequest {
            held: 0,
            need,
            min: need.min(1),
            want: u64::MAX,
            demand,
            demand_all: demand,
            waits_for_refill: false,
        }
    }

    #[test]
    fn a_lone_gateway_gets_what_its_waiters_need_and_half_of_the_rest() {
        // given a full bucket of 100 and one gateway with 100 per second of demand
        let request = waiting(4, 100);
        // then it gets 4, and of the other 96 half, which is below H of its demand
        assert_eq!(grant(&level(per_second(100, 100), 100), &request), 4 + 46);
        // (held in all: B / (2·Σ demand) = 0.5 s of 100 per second)
    }

    #[test]
    fn waiters_are_served_up_to_the_share_of_the_demand() {
        // given 10 tokens and a gateway with a tenth of all demand
        let request = ItemRequest { demand_all: 10 * 50_000, ..waiting(30, 50) };
        // then it gets a tenth, rounded up
        assert_eq!(grant(&level(per_second(100, 100), 10), &request), 2);
        // including leased tokens
        assert_eq!(grant(&Level { out: 50, ..level(per_second(100, 100), 10) }, &request), 7);
    }

    #[test]
    fn the_first_waiter_gets_all_or_nothing() {
        // given a waiter of cost 5
        let request = ItemRequest { need: 5, min: 5, ..waiting(5, 1) };
        // then it gets nothing from 4 tokens, and all of 5
        assert_eq!(grant(&level(per_second(10, 10), 4), &request), 0);
        assert_eq!(grant(&level(per_second(10, 10), 5), &request), 5);
        assert_eq!(grant(&level(per_second(10, 10), -3), &request), 0);
    }

    #[test]
    fn a_prefetch_never_takes_the_last_token_of_a_busy_key() {
        // given one token, wanted by a gateway whose waiters are all served
        let request = ItemRequest { need: 0, min: 0, held: 3, ..waiting(0, 1_000) };
        // then it stays in the bucket
        assert_eq!(grant(&level(per_second(1_000, 1_000), 1), &request), 0);
    }

    #[test]
    fn scarce_tokens_leave_half_of_the_bucket_for_other_gateways() {
        // given gateways that want all of a bucket of 5 per minute, or of 10 per second
        let five = Limit { tokens: 5, per_ns: 60 * SECOND, burst: 5 };
        let request = waiting(1, 5);
        // then each gets its token, and one more only while that leaves half
        assert_eq!([5, 4, 3, 1].map(|central| grant(&level(five, central), &request)), [1 + 1, 1, 1, 1]);
        assert_eq!(
            [10, 7, 6].map(|central| grant(&level(per_second(10, 10), central), &request)),
            [1 + 4, 1 + 1, 1]
        );
        // and at a high rate it gets half of the rest
        assert_eq!(grant(&level(per_second(100, 100), 10), &waiting(1, 5)), 1 + 4);
    }

    #[test]
    fn the_leases_of_a_slow_bucket_hold_two_percent_of_its_burst_together() {
        // given 1000 per day, and a gateway with one waiter and 500 per second of demand
        let daily = Limit { tokens: 1_000, per_ns: 86_400 * SECOND, burst: 1_000 };
        let request = waiting(1, 500);
        // then it gets what other leases leave of 20 tokens, and at least the one for its waiter
        let granted = [0, 15, 20].map(|out| grant(&Level { out, ..level(daily, 900) }, &request));
        assert_eq!(granted, [20, 5, 1]);
        // and with a quarter of the demand, a quarter of the cap beyond its waiter
        let quarter = ItemRequest { demand_all: 4 * request.demand, ..request };
        assert_eq!(grant(&level(daily, 900), &quarter), 1 + 5);
    }

    #[test]
    fn a_slow_bucket_serves_every_waiter_while_it_has_tokens() {
        // given 100 per day, and 30 waiters at a gateway with little of the demand
        let daily = Limit { tokens: 100, per_ns: 86_400 * SECOND, burst: 100 };
        let request = ItemRequest { demand_all: 1_000_000, ..waiting(30, 1) };
        assert_eq!([50, 12].map(|central| grant(&level(daily, central), &request)), [30, 12]);
    }

    #[test]
    fn waiters_beyond_their_share_of_a_trickling_bucket_are_held_while_it_has_tokens() {
        let request = ItemRequest { demand_all: 1_000_000, ..waiting(3, 1) };
        let held =
            [4, 0].map(|central| retry_advice(&level(per_second(5, 10), central), &request, 1, false).hold);
        assert_eq!(held, [true, false]);
    }

    #[test]
    fn a_gateway_gets_no_more_than_it_wants_to_hold() {
        let request = ItemRequest { want: 7, ..waiting(2, 1_000) };
        assert_eq!(grant(&level(per_second(1_000, 1_000), 1_000), &request), 7);
    }

    #[test]
    fn tokens_reserved_for_late_costs_do_not_prevent_a_prefetch() {
        // given a gateway with 10 per second of demand, all of whose 500 tokens are reserved
        let request = ItemRequest { held: 500, need: 500, min: 0, ..waiting(0, 10) };
        // then it gets 3 s of its demand, and is not rejected
        assert_eq!(grant(&Level { out: 500, ..level(per_second(100, 6_000), 5_000) }, &request), 30);
        assert!(!request.is_short(0));
    }

    #[test]
    fn retry_after_includes_the_fractional_token() {
        // given 5 per minute, an empty bucket and three quarters of the next token
        let limit = Limit { tokens: 5, per_ns: 60 * SECOND, burst: 5 };
        let almost = Level { limit, central: 0, set_aside: 0, out: 0, rem: 45 * SECOND };
        // then the next token is a quarter of 12 s away
        let reply = retry_advice(&almost, &waiting(1, 1), 0, false);
        assert_eq!(reply, RetryAdvice { retry_after_ns: 3 * SECOND, hold: false });
    }

    #[test]
    fn waiters_of_a_saturated_key_are_rejected_and_not_held() {
        // given an empty bucket of 100 per second
        let empty = level(per_second(100, 100), 0);
        // when the demand is 500 per second, they are rejected for one poll of B / 4r, at most 50 ms
        assert_eq!(
            retry_advice(&empty, &waiting(9, 500), 0, false),
            RetryAdvice { retry_after_ns: 50 * MS, hold: false }
        );
        // when it is 50 per second, they are held until the next token
        assert_eq!(
            retry_advice(&empty, &waiting(1, 50), 0, false),
            RetryAdvice { retry_after_ns: 10 * MS, hold: true }
        );
    }

    #[test]
    fn waiters_are_held_during_a_recall() {
        let empty = level(per_second(100, 100), 0);
        assert_eq!(
            retry_advice(&empty, &waiting(9, 500), 0, true),
            RetryAdvice { retry_after_ns: 4 * MS, hold: true }
        );
    }

    #[test]
    fn a_fully_leased_bucket_is_tight_and_a_quarter_of_it_is_plenty() {
        // given all of 100 tokens in leases
        let out = Level { out: 100, ..level(per_second(100, 100), 0) };
        assert!(out.tight() && !out.plenty());
        // and buckets of which a quarter is left, or a little less
        let left = |central: u64| Level { out: 100 - central, ..level(per_second(100, 100), central as i64) };
        assert!(!left(25).tight() && left(25).plenty());
        assert!(left(24).tight() && !left(24).plenty());
        // and a small bucket, of which a quarter is only two tokens
        assert_eq!([3, 4].map(|central| level(per_second(8, 8), central).plenty()), [false, true]);
        // and a single token that is spent, so there is nothing to report
        assert!(!level(per_second(1, 1), 0).tight());
        // and a single token that is leased
        assert!(Level { out: 1, ..level(per_second(1, 1), 0) }.tight());
    }

    #[test]
    fn the_largest_limits_do_not_overflow() {
        let limit = Limit { tokens: u64::from(u32::MAX), per_ns: 1, burst: Limit::BURST_MAX };
        let slow = Limit { tokens: 1, per_ns: u64::MAX, burst: Limit::BURST_MAX };
        for limit in [limit, slow] {
            for central in [i64::from(i32::MIN), 0, i64::from(u32::MAX)] {
                let at = Level { limit, central, set_aside: 0, out: Limit::BURST_MAX, rem: 0 };
                let request = ItemRequest {
                    held: 7,
                    need: u64::MAX,
                    min: 9,
                    want: u64::MAX,
                    demand: u64::MAX,
                    demand_all: u64::MAX,
                    waits_for_refill: false,
                };
                assert!(grant(&at, &request) <= Limit::BURST_MAX);
                assert!(retry_advice(&at, &request, 0, false).retry_after_ns > 0);
                let _ = (at.tight(), at.plenty(), request.saturates(&limit));
            }
        }
    }
}
