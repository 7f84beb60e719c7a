//! The lease client's state for one key: its lease, its waiting requests, and its demand
//! (docs/internals/leases.md).

mod reply;
mod report;
mod schedule;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use state::draws::draw_size;
use state::ids::{Key, LeaseId, Tokens};
use state::leader::{is_prefetched, is_scarce, lease_cap};
use state::lease::ShareRequest;
use state::replica::TokenLevel;
use world::BootNs;

pub use self::reply::ReplyEffect;
use super::key_rate_share::KeyRateShare;
use super::local_share::LocalShare;
use super::missed_refill::MissedRefill;
use super::waiter::WaiterId;
use crate::entry::Entry;
use crate::pace::{Cycle, Demand};
use crate::rate_share_cell::RateShareCell;
use crate::rejection::LeaderRejection;
use crate::reservation::Reservation;
use crate::rule::{Charge, QuotaRule};

/// A key that holds nothing is dropped after this time without a request.
const LINGER: Duration = Duration::from_secs(5);
/// A key with scarce tokens prefetches once its requests have waited for this many batches within
/// [`BUSY_WINDOW`].
const BUSY_WAITS: u8 = 3;
/// A key without a rate share prefetches from this demand on, in tokens per second, because draws take a lock
/// that all keys share.
const HOT_PER_S: Tokens = 200;
const BUSY_WINDOW: Duration = Duration::from_secs(2);
/// In a bucket with plenty of tokens, an idle key keeps its lease for as long as it was in use, within these
/// bounds. A flood of new keys returns its leases soon, and a tenant's pause between two requests does not.
const IDLE_LEASE_MIN: Duration = Duration::from_secs(1);
const IDLE_LEASE_MAX: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub struct KeyState {
    pub(crate) entry: Arc<Entry>,
    pub(crate) rule: Arc<QuotaRule>,
    /// Waiting requests that lack tokens of this key, oldest first.
    pub(crate) queue: BTreeSet<WaiterId>,
    /// Waiting requests that are charged to this key, whether they lack its tokens or another's.
    pub(crate) waiter_count: u32,
    /// Cost of the requests in the queue.
    pub(crate) queued_cost: Tokens,
    /// The part of it that is certain to be spent: see
    /// [`Waiter::claimed_key`](super::waiter::Waiter::claimed_key).
    pub(crate) claimed_tokens: Tokens,
    /// If the key was over its limit at its last review, the level of the ledger's bucket then.
    pub(crate) over_limit_level: Option<TokenLevel>,
    pub(crate) local_share: Option<LocalShare>,
    /// What `local_share` has recently missed because it was full.
    pub(crate) missed_refill: MissedRefill,
    pub(crate) rate_share: KeyRateShare,
    /// At the last reply, some node had a rate share of the key.
    pub(crate) has_rate_shares_out: bool,
    /// A rate share has opened since the last [`KeyState::close`], which returns the lease if there is one.
    has_new_rate_share: bool,
    pub(crate) has_late_costs: bool,
    /// When its next check is scheduled.
    pub(crate) check_at: Option<BootNs>,
    /// Its scheduled check is due, so its item may have what no request waits for.
    pub(crate) is_on_tick: bool,
    /// The last check has left an item for the next tick.
    has_deferred_item: bool,
    /// The leader has recalled tokens since the last item.
    pub(crate) recalled: bool,
    /// The next batch needs an item for this key, even if nothing else is due.
    pub(crate) must_report: bool,
    /// The ID of this node's lease in the ledger.
    lid: Option<LeaseId>,
    /// Tokens granted under `lid`, less those that were returned or voided. Those of them that are not held
    /// were spent.
    issued: Tokens,
    spent_reported: Tokens,
    /// How long this node may spend a lease after requesting it.
    ttl_node: Duration,
    demand: Demand,
    /// Long-term demand, for status and alerts.
    steady: Demand,
    /// The tokens held at the last check, without late costs. The decrease since then is demand.
    free_seen: Tokens,
    first_wanted: BootNs,
    last_wanted: BootNs,
    last_report: BootNs,
    /// The earliest time at which tokens are requested for waiting requests or for a debt.
    pub(crate) request_from: BootNs,
    /// Tokens that the leader rejected last. A request that lacks fewer does not wait for `request_from`.
    rejected_tokens: Tokens,
    prefetch_from: BootNs,
    renew_from: BootNs,
    /// The ledger's bucket is nearly empty, so spends are reported as soon as the lease is used up.
    tight: bool,
    /// The ledger's bucket is not low, so the node holds more tokens and sends fewer batches.
    plenty: bool,
    /// The last item requested tokens for waiting requests or for a debt.
    has_requested: bool,
    /// Tokens were refunded since the last item.
    has_refund: bool,
    /// The last reply said that leased tokens block the refill, and this node has not reacted yet.
    blocks_refill: bool,
    /// Draws have not sufficed since the key was last idle.
    outgrows_draws: bool,
    /// Batches for which requests have waited since `waits_since`.
    waits: u8,
    waits_since: BootNs,
    /// The last reply, if it left requests undecided and expected no tokens soon.
    undecided: Option<LeaderRejection>,
}

impl KeyState {
    /// A key without a lease.
    pub(crate) fn new(entry: Arc<Entry>, rule: Arc<QuotaRule>, now: BootNs) -> Self {
        Self {
            entry,
            rule,
            queue: BTreeSet::new(),
            waiter_count: 0,
            queued_cost: 0,
            claimed_tokens: 0,
            over_limit_level: None,
            local_share: None,
            missed_refill: MissedRefill::default(),
            rate_share: KeyRateShare::new(now),
            has_rate_shares_out: false,
            has_new_rate_share: false,
            has_late_costs: false,
            check_at: None,
            is_on_tick: false,
            has_deferred_item: false,
            recalled: false,
            must_report: false,
            lid: None,
            issued: 0,
            spent_reported: 0,
            ttl_node: Duration::ZERO,
            demand: Demand::new(now.0),
            steady: Demand::steady(now.0),
            free_seen: 0,
            first_wanted: now,
            last_wanted: now,
            last_report: now,
            request_from: BootNs(0),
            rejected_tokens: 0,
            prefetch_from: BootNs(0),
            renew_from: BootNs(0),
            tight: false,
            plenty: false,
            has_requested: false,
            has_refund: false,
            blocks_refill: false,
            outgrows_draws: false,
            waits: 0,
            waits_since: now,
            undecided: None,
        }
    }

    /// Whether the lease's tokens may still be spent.
    pub(crate) fn is_alive(&self, now: BootNs) -> bool {
        now.0 < self.entry.cell.deadline_ns()
    }

    /// Whether the ledger may still have a lease or a rate share of this node.
    pub(crate) fn has_lease_or_rate_share(&self) -> bool {
        self.lid.is_some() || self.rate_share.is_outstanding()
    }

    /// Whether a waiting request can count on the rate share. Those in this key's queue cannot: all would
    /// count on the same tokens.
    pub(crate) fn can_defer_to_rate_share(&self, id: WaiterId, charge: &Charge, now: BootNs) -> bool {
        self.entry.rate_share.is_open()
            && self.entry.may_pay_unleased(charge)
            && !self.queue.contains(&id)
            && self.entry.rate_share.has_plenty(charge.cost, now)
    }

    pub(crate) fn open_rate_share(&mut self, cell: RateShareCell) {
        self.entry.rate_share.open(cell);
        self.has_new_rate_share = true;
        self.outgrows_draws = false;
    }

    /// The key's rate share item for the next batch, if any. Call [`KeyState::update_demand`] first.
    pub(crate) fn rate_share_request(
        &mut self,
        key: Key,
        gateways: u64,
        is_draining: bool,
        now: BootNs,
    ) -> Option<ShareRequest> {
        if (is_draining || self.recalled) && self.rate_share.is_outstanding() {
            self.rate_share.close(&self.entry, now);
            // The recall stays pending only if there is also a lease to return.
            self.recalled &= self.lid.is_some();
        }

        // A rate share suits only a key in use whose bucket is not low. It cannot hold late costs.
        let is_in_use = now < self.last_wanted.plus(IDLE_LEASE_MIN);
        let is_eligible = is_in_use && self.plenty && !(is_draining || self.recalled || self.has_late_costs);
        self.rate_share.review(&self.entry, is_eligible, gateways, now);
        self.rate_share.request(key)
    }

    /// Reserves the tokens of `charge` in the lease. Returns false if it has too few.
    pub(crate) fn reserve(
        &mut self,
        reservation: &mut Reservation<Arc<Entry>>,
        index: usize,
        charge: &Charge,
    ) -> bool {
        if charge.is_late {
            self.has_late_costs = true;
            reservation.reserve_late(index, &self.entry, charge)
        } else {
            reservation.reserve(index, Arc::clone(&self.entry), charge.cost)
        }
    }

    /// Whether the bucket takes more than a minute to fill, as under `100/1d`. Its leases are capped.
    fn is_slow(&self) -> bool {
        lease_cap(&self.entry.limit()).is_some()
    }

    pub(crate) fn is_over_limit(&self) -> bool {
        self.over_limit_level.is_some()
    }

    fn spent(&self) -> Tokens {
        let held = self.entry.cell.held().total();
        self.issued.checked_sub(held).expect("a cell holds only what it was given")
    }

    /// The horizon `H`: how long the lease should last without a leader.
    fn horizon(&self) -> Duration {
        let burst = self.entry.limit().burst;
        self.demand.time_to_spend(burst.div_ceil(2), Duration::from_millis(250), Duration::from_secs(3))
    }

    /// How often spends are reported: the refill time of a twentieth of the burst, from 10 to 500 ms.
    fn report_interval(&self) -> Duration {
        let limit = self.entry.limit();
        let ns = u128::from(limit.burst) * u128::from(limit.per_ns) / (20 * u128::from(limit.tokens.max(1)));
        Duration::from_nanos(u64::try_from(ns).unwrap_or(u64::MAX))
            .clamp(Duration::from_millis(10), Duration::from_millis(500))
    }

    /// How long after the key's last request its tokens are returned.
    fn idle_timeout(&self) -> Duration {
        if self.plenty {
            Duration::from_nanos(self.last_wanted.since(self.first_wanted))
                .clamp(IDLE_LEASE_MIN, IDLE_LEASE_MAX)
        } else if self.is_over_limit() {
            IDLE_LEASE_MIN
        } else {
            Duration::from_millis(if self.tight { 50 } else { 500 })
        }
    }

    /// Updates the demand from what requests took since the last check, and sets when they wake the manager.
    pub(crate) fn update_demand(&mut self, now: BootNs, cycle: Cycle) {
        let (missed, missed_at) = self.entry.poll_missed();
        let refunded = self.take_refunded();
        let free = self.entry.cell.held().without_late();
        // Requests spend without notifying the manager. If 10 tokens were free, 3 were refunded and 5 are
        // free now, they took 8.
        let taken = self.free_seen.saturating_add(refunded).saturating_sub(free);

        // A key with tokens is checked often, so taken tokens are recent. Missed requests may be noticed much
        // later, so they keep the key alive only from their own time.
        if taken > 0 {
            self.last_wanted = now;
        } else if missed > 0 {
            self.last_wanted = self.last_wanted.max(missed_at);
        }

        self.demand.record(taken + missed, now.0);
        let from_rate_share = self.entry.rate_share.poll_taken();
        self.rate_share.record(from_rate_share, taken + missed, now);
        self.steady.record(taken + missed + from_rate_share, now.0);
        self.entry.set_demand(self.steady.per_ks());
        self.free_seen = free;

        self.set_wake_conditions(cycle);
    }

    fn take_refunded(&mut self) -> Tokens {
        let refunded = self.entry.cell.take_refunded();
        if refunded > 0 {
            self.has_refund = true;
            self.steady.refund(refunded);
        }
        refunded
    }

    /// The number of free tokens below which the key prefetches.
    fn low_watermark(&self, cycle: Cycle) -> Tokens {
        if self.plenty {
            // When a node fails, the others get its requests. So the smallest lease must last longer than a
            // failover at the old rate.
            (self.demand.within(self.horizon()) / 4 * 3).max(2)
        } else {
            self.demand.within(self.tick_period(cycle) + cycle.get() * 2)
        }
    }

    /// The limit has changed, so rejections under the old one no longer apply.
    pub(crate) fn on_limit_changed(&mut self) {
        self.entry.clear_rejection();
        self.entry.count.invalidate();
        self.undecided = None;

        self.prefetch_from = BootNs(0);
        self.request_from = BootNs(0);
        self.must_report = true;
    }

    /// A waiting request got its tokens. If the demand includes it already, it is not counted again.
    pub(crate) fn on_served(&mut self, cost: u32, counted: bool) {
        if counted {
            self.free_seen = self.free_seen.saturating_sub(u64::from(cost));
        }
    }

    /// The key is drawn from often, which shows that its bucket is not low.
    pub(crate) fn on_busy_draws(&mut self) {
        self.plenty = true;
    }

    /// Whether the last reply has left a request of this cost undecided.
    pub(crate) fn is_undecided(&self, cost: u32, now: BootNs) -> bool {
        self.undecided
            .is_some_and(|reply| now < reply.retry_at && self.entry.lacking(cost, now) >= reply.tokens)
    }

    /// Records a batch for which requests wait.
    fn count_wait(&mut self, now: BootNs) {
        if now >= self.waits_since.plus(BUSY_WINDOW) {
            self.waits = 0;
            self.waits_since = now;
        }

        self.waits = self.waits.saturating_add(1);
        self.outgrows_draws |= self.waits >= BUSY_WAITS || !is_scarce(&self.entry.limit());
    }

    /// Whether the node leases tokens for requests that have not arrived yet.
    fn prefetches(&self) -> bool {
        // Draws cannot pay late costs, so each request would wait without a lease.
        if self.has_late_costs {
            return true;
        }

        let limit = self.entry.limit();
        if !is_prefetched(&limit) {
            // A limit such as `500/1d` has no draws, so each request of a burst would wait.
            return self.outgrows_draws && self.is_slow() && draw_size(&limit, 1) == 0;
        }

        let is_hot =
            self.demand.within(Duration::from_secs(1)) >= HOT_PER_S && !self.rate_share.is_outstanding();
        self.outgrows_draws || is_hot
    }

    /// Whether the key refills so slowly that its spends can wait for the next report of draws, and share
    /// that log entry.
    pub(crate) fn reports_with_draws(&self) -> bool {
        !is_prefetched(&self.entry.limit()) && !self.prefetches() && !self.hides_empty_bucket()
    }

    /// Whether unreported spends would make other nodes expect tokens that are gone, so that their requests
    /// wait for a recall instead of getting 429 at once.
    fn hides_empty_bucket(&self) -> bool {
        if self.is_over_limit() {
            return true;
        }
        let is_used_up = !self.plenty && !self.has_late_costs && self.entry.cell.free() == 0;
        is_used_up && draw_size(&self.entry.limit(), 1) > 0
    }

    /// Makes the key's spends due, because a log entry is about to be written anyway.
    pub(crate) fn report_on_this_tick(&mut self) {
        self.last_report = BootNs(0);
        self.is_on_tick = true;
    }

    pub(crate) fn has_unreported_spends(&self) -> bool {
        self.spent() != self.spent_reported
    }

    /// Must follow every change of `issued`.
    fn publish_lease(&self) {
        if let Some(lid) = self.lid {
            self.entry.count.set_lease(lid, self.issued);
        }
    }

    /// Makes all tokens void, and returns their number. Those of late costs are reported as spent, and the
    /// others as unspent.
    fn void_tokens(&mut self) -> Tokens {
        let voided = self.entry.cell.drop_all();
        self.issued -= voided.without_late();
        self.publish_lease();
        voided.total()
    }

    /// Makes all tokens void, and schedules their report.
    pub(crate) fn drop_tokens(&mut self) {
        self.must_report |= self.void_tokens() > 0;
        self.free_seen = 0;
    }

    /// Drops the lease and its tokens: its session or its quota is gone.
    pub(crate) fn forget_lease(&mut self) {
        self.replace_lease(None, 0, BootNs(0));
        self.free_seen = 0;
    }

    /// Nothing to report, no waiting requests, and no recent ones.
    pub(crate) fn is_forgettable(&self, now: BootNs) -> bool {
        self.queue.is_empty()
            && self.entry.cell.held().total() == 0
            && self.entry.cell.is_settled()
            && !self.has_unreported_spends()
            && !self.must_report
            && !self.rate_share.is_outstanding()
            && u128::from(now.since(self.last_wanted)) >= LINGER.as_nanos()
    }

    /// Whether waiting requests or a debt need tokens.
    fn lacks_tokens(&self) -> bool {
        !self.queue.is_empty() || self.entry.cell.debt() > 0
    }
}
