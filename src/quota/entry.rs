//! The per-key state that requests read: the lease cell, the rate share, and what the quota manager
//! publishes.
//!
//! Tokens are spent only from the first two. A cached [`LeaderRejection`], the replica and [`OverLimit`] can
//! reject a request. All other values are hints: they determine when to contact the leader, or are shown to
//! clients.
//!
//! A field that vouches for others, such as an expiry time, is written last with `Release` and read first
//! with `Acquire`. x86-64 keeps that order anyway, but arm64 does not.

mod count;
mod local_share;
pub mod over_limit;
mod rate_share;
mod replica_rejection;

use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::Duration;

use config::quota::Limit;
use state::ids::Key;
use world::BootNs;

use self::count::CachedCount;
use self::local_share::PublishedLocalShare;
use self::over_limit::OverLimit;
use self::rate_share::PublishedRateShare;
pub use super::counts::Counts;
use super::draws::{Remaining, SharedDraws};
use super::lease_cell::LeaseCell;
use super::rejection::LeaderRejection;
use super::rule::{Charge, QuotaStatus, Usage};

/// The longest `Retry-After` of a request that refunds could pay. They can come at any time.
const RESERVED_RETRY_AFTER: Duration = Duration::from_secs(1);
/// How long a remaining count is cached.
const COUNT_TTL: Duration = Duration::from_millis(5);
/// The same while the bucket is full and this node has a rate share, which the leader recalls when the bucket
/// drains.
const FULL_COUNT_TTL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct Entry {
    pub cell: LeaseCell,
    pub rate_share: PublishedRateShare,
    pub local_share: PublishedLocalShare,
    pub over_limit: OverLimit,
    /// The counters of its quota.
    pub counts: Arc<Counts>,
    /// Number of waiting requests. New ones queue behind them.
    waiting: AtomicU32,
    /// Cost of the requests that found too few tokens since the manager last polled.
    missed: AtomicU64,
    /// When the last such request arrived.
    missed_at_ns: AtomicU64,
    /// A request that leaves fewer tokens than this wakes the manager, but not before `wake_from_ns`.
    low: AtomicU32,
    wake_from_ns: AtomicU64,
    /// Settling a late cost wakes the manager.
    wakes_on_settle: AtomicBool,
    /// The manager was woken, and has not polled yet.
    woken: AtomicBool,
    /// When the cached rejection expires.
    rejected_until_ns: AtomicU64,
    /// The fields of the cached [`LeaderRejection`]. For an instant they may be of two consecutive
    /// rejections.
    rejection: [AtomicU64; 3],
    /// Demand, in tokens per 1000 s.
    wanted_per_ks: AtomicU64,
    pub count: CachedCount,
    /// The effective limit. For an instant its three fields may be of different limits, which only affects
    /// response headers.
    limit: [AtomicU64; 3],
}

impl Entry {
    /// A key without a lease.
    pub fn new(limit: Limit, counts: Arc<Counts>) -> Self {
        let count = CachedCount::default();
        count.set(limit.burst.cast_signed(), BootNs(0));
        Self {
            cell: LeaseCell::new(),
            rate_share: PublishedRateShare::default(),
            local_share: PublishedLocalShare::default(),
            over_limit: OverLimit::default(),
            counts,
            waiting: AtomicU32::new(0),
            missed: AtomicU64::new(0),
            missed_at_ns: AtomicU64::new(0),
            low: AtomicU32::new(0),
            wake_from_ns: AtomicU64::new(0),
            wakes_on_settle: AtomicBool::new(false),
            woken: AtomicBool::new(false),
            rejected_until_ns: AtomicU64::new(0),
            rejection: Default::default(),
            wanted_per_ks: AtomicU64::new(0),
            count,
            limit: [limit.tokens, limit.per_ns, limit.burst].map(AtomicU64::new),
        }
    }

    /// The effective limit, as far as this node knows.
    pub fn limit(&self) -> Limit {
        let [tokens, per_ns, burst] = [0, 1, 2].map(|i| self.limit[i].load(Relaxed));
        Limit { tokens, per_ns, burst }
    }

    /// The state of the key for `RateLimit` headers.
    #[inline]
    pub fn status(&self, charge: &Charge, draws: &SharedDraws, now: BootNs) -> QuotaStatus {
        // The replica does not show what a local share pays.
        if let Some(left) = self.local_share.left(now) {
            let limit = self.limit();
            return QuotaStatus::new(charge, limit, left.min(limit.burst));
        }
        // The few tokens that the key has may be at other nodes, so none is promised.
        if self.over_limit.is_active(now) {
            return QuotaStatus::new(charge, self.limit(), 0);
        }

        if !self.count.is_valid(now) {
            self.refresh_count(charge.key, charge.is_late, draws, now);
        }
        let limit = self.limit();
        QuotaStatus::new(charge, limit, self.left(limit))
    }

    /// If the replica does not have the key yet, the count of the leader's last reply stays.
    fn refresh_count(&self, key: Key, has_late_costs: bool, draws: &SharedDraws, now: BootNs) {
        if let Some(remaining) = draws.lock(key).remaining(key, self.count.lease(has_late_costs), now) {
            self.cache_count(remaining, now);
        }
    }

    fn cache_count(&self, Remaining { limit, tokens }: Remaining, now: BootNs) {
        let is_steady = self.rate_share.is_open() && tokens == limit.burst.cast_signed();
        self.count.set(tokens, now.plus(if is_steady { FULL_COUNT_TTL } else { COUNT_TTL }));
        self.set_limit(limit);
    }

    /// An estimate of the key's remaining tokens in the whole cluster.
    fn left(&self, limit: Limit) -> u64 {
        let unspent = self.cell.free().saturating_add_signed(self.count.tokens());
        let after_debt = unspent.saturating_sub(self.cell.debt()).min(limit.burst);
        after_debt.saturating_sub(self.rate_share.spent())
    }

    /// How much of its limit is in use here.
    pub fn usage(&self, key: Key, draws: &SharedDraws, now: BootNs) -> Usage {
        self.refresh_count(key, self.cell.late_held() > 0, draws, now);
        let limit = self.limit();
        Usage { key, limit, left: self.left(limit), demand_per_ks: self.wanted_per_ks.load(Relaxed) }
    }

    pub fn has_waiters(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    /// Whether a draw or a rate share may pay `charge`. They cannot hold a reservation, and an overrun is
    /// paid first.
    pub fn may_pay_unleased(&self, charge: &Charge) -> bool {
        !charge.is_late && self.cell.debt() == 0
    }

    /// Counts a request that found too few tokens at `now` as demand.
    pub fn missed(&self, cost: u32, now: BootNs) {
        self.missed_at_ns.store(now.0, Relaxed);
        self.missed.fetch_add(u64::from(cost), Release);
    }

    /// Records a 429 that was decided without the manager. Returns whether it must wake the manager, which
    /// tops up the lease from now on.
    pub fn record_rejection(&self, charge: &Charge, now: BootNs) -> bool {
        self.missed(charge.cost, now);
        self.over_limit.record_rejection(charge, now) && self.claim_wake()
    }

    /// Tokens that a request of this cost needs beyond those that the lease can pay at `now`.
    pub fn lacking(&self, cost: u32, now: BootNs) -> u64 {
        let held = if now.0 < self.cell.deadline_ns() { self.cell.free() } else { 0 };
        u64::from(cost).saturating_add(self.cell.debt()).saturating_sub(held)
    }

    /// The `Retry-After` of a request of this cost, if the cached rejection applies to it.
    pub fn cached_retry_after(&self, cost: u32, now: BootNs) -> Option<Duration> {
        if now.0 >= self.rejected_until_ns.load(Acquire) {
            return None;
        }
        let [tokens, available, retry_at_ns] = [0, 1, 2].map(|i| self.rejection[i].load(Relaxed));
        let rejection = LeaderRejection { tokens, available, retry_at: BootNs(retry_at_ns) };
        self.retry_after(rejection, cost, now)
    }

    /// The `Retry-After` of a request of this cost, if `rejection` applies to it.
    pub fn retry_after(&self, rejection: LeaderRejection, cost: u32, now: BootNs) -> Option<Duration> {
        let lacking = self.lacking(cost, now);
        let refill = rejection.retry_after(lacking, self.limit(), now)?;

        let reserved = self.cell.late_held();
        let refunds_suffice = reserved > 0 && lacking <= reserved.saturating_add(rejection.available);
        Some(if refunds_suffice { refill.min(RESERVED_RETRY_AFTER) } else { refill })
    }

    /// Whether a request that left `left` tokens must wake the manager. True only once until the manager has
    /// polled.
    pub fn must_wake_for_low_tokens(&self, left: u32, now: BootNs) -> bool {
        left < self.low.load(Relaxed) && now.0 >= self.wake_from_ns.load(Relaxed) && self.claim_wake()
    }

    /// Records a draw. Returns whether it must wake the manager, so that a key with a lease gets a larger
    /// one.
    pub fn record_draw(&self, cost: u32, remaining: Remaining, now: BootNs) -> bool {
        self.cache_count(remaining, now);
        self.missed(cost, now);
        self.cell.deadline_ns() > 0 && self.claim_wake()
    }

    /// Whether a request that has settled a late cost must wake the manager.
    pub fn must_wake_after_settling(&self) -> bool {
        (self.wakes_on_settle.load(Relaxed) || self.has_waiters() || self.cell.debt() > 0)
            && self.claim_wake()
    }

    /// True for only one request between two polls of the manager.
    #[inline]
    fn claim_wake(&self) -> bool {
        !self.woken.swap(true, AcqRel)
    }

    /// Manager: sets whether every settlement wakes it.
    pub fn set_wakes_on_settle(&self, wakes: bool) {
        self.wakes_on_settle.store(wakes, Relaxed);
    }

    /// Manager: the number of waiters.
    pub fn set_waiting(&self, count: usize) {
        self.waiting.store(u32::try_from(count).unwrap_or(u32::MAX), Relaxed);
    }

    /// Manager: takes the cost missed since the last call, and the time of the last miss. Requests may then
    /// wake the manager again.
    pub fn poll_missed(&self) -> (u64, BootNs) {
        // A swap, so that the manager sees the changes of every request that found the flag set.
        self.woken.swap(false, AcqRel);
        (self.missed.swap(0, Acquire), BootNs(self.missed_at_ns.load(Relaxed)))
    }

    /// Manager: sets the demand.
    pub fn set_demand(&self, per_ks: u64) {
        self.wanted_per_ks.store(per_ks, Relaxed);
    }

    /// Manager: sets when requests wake it.
    pub fn set_wake_threshold(&self, low: u64, from: BootNs) {
        self.low.store(u32::try_from(low).unwrap_or(u32::MAX), Relaxed);
        self.wake_from_ns.store(from.0, Relaxed);
    }

    /// Caches a rejection. A request that got one instead of an approval calls this too.
    pub fn cache_rejection(&self, rejection: LeaderRejection, until: BootNs) {
        let fields = [rejection.tokens, rejection.available, rejection.retry_at.0];
        for (slot, value) in self.rejection.iter().zip(fields) {
            slot.store(value, Relaxed);
        }
        self.rejected_until_ns.store(until.0, Release);
    }

    /// Manager: drops the cached rejection.
    pub fn clear_rejection(&self) {
        self.rejected_until_ns.store(0, Relaxed);
    }

    /// Manager: sets what the leader has reported.
    pub fn set_reported(&self, left: i64, limit: Limit) {
        self.count.set(left, BootNs(0));
        self.set_limit(limit);
    }

    fn set_limit(&self, limit: Limit) {
        for (slot, value) in self.limit.iter().zip([limit.tokens, limit.per_ns, limit.burst]) {
            slot.store(value, Relaxed);
        }
    }
}

/// The time until one token is refilled.
pub fn token_refill_time(limit: Limit) -> Duration {
    Duration::from_nanos(limit.per_ns.div_ceil(limit.tokens.max(1)))
}
