//! When a key has an item in the next batch, and what that item reports and requests.

use std::time::Duration;

use state::draws::{ReportPace, refill_within};
use state::ids::{Key, Tokens};
use state::lease::{ItemHints, LeaseRequestItem};
use state::times::{DRAWS_REPORTED_EVERY, HOLD_MAX, ns};
use world::{BootNs, HISTORY};

use super::{IDLE_LEASE_MAX, KeyState};
use crate::entry::over_limit::TOP_UP_HORIZON;
use crate::lease_cell::Held;
use crate::pace::Cycle;

/// The leader recalls tokens at most this often. Until the next recall, a gateway keeps as many as it expects
/// to spend.
const RECALL_EVERY: Duration = Duration::from_millis(20);
/// In a bucket with plenty of tokens, spends below this fraction of the burst wait for the key's next item.
const UNREPORTED_PARTS: u64 = 64;
/// A debt is requested in parts of at most this fraction of the burst, so that other nodes cannot starve it.
const DEBT_PARTS: u64 = 16;

/// A key prefetches only if its last request is more recent than this.
const PREFETCH_QUIET_MAX: Duration = Duration::from_millis(500);

/// What a key has to request or return when a batch closes.
struct ItemPlan {
    /// The cost of the waiting requests plus the debt, or 0 if the key may not request them now.
    need: Tokens,
    /// What must be paid in one piece: a part of the debt, or else the first waiting request.
    first_cost: Tokens,
    /// The time since the key's last request.
    quiet_for: Duration,
    /// The lease has free tokens that no request has needed recently.
    is_idle: bool,
    should_prefetch: bool,
    /// A refund may have exceeded what the lease of a slow or lowered bucket may hold.
    has_surplus: bool,
}

impl KeyState {
    /// The tokens that are refilled between two reports.
    fn refill_per_report(&self) -> Tokens {
        refill_within(&self.entry.limit(), ns(self.report_interval()))
    }

    /// The tokens that the node would like to hold. A crash loses them, so they are limited to a few seconds
    /// of the refill.
    fn prefetch_size(&self) -> Tokens {
        if self.is_over_limit() {
            let refill = refill_within(&self.entry.limit(), ns(TOP_UP_HORIZON));
            return self.demand.within(TOP_UP_HORIZON).saturating_add(1).min(refill);
        }
        if !self.prefetches() {
            return 0;
        }

        let by_demand = self.demand.within(self.horizon());
        if self.has_late_costs || self.is_slow() {
            return by_demand;
        }
        by_demand.min(refill_within(&self.entry.limit(), ns(HOLD_MAX)))
    }

    /// Voids an expired lease, pays the debt, and keeps reservations from blocking the refill.
    fn update_cell(&mut self, now: BootNs, is_draining: bool) {
        let held = self.entry.cell.held();
        if !self.is_alive(now) && held.total() > 0 {
            let voided = self.void_tokens();
            tracing::debug!(target: HISTORY, count = voided, "tokens that died at their deadline");
            self.must_report = true;
        } else if is_draining && held.late > 0 {
            self.drop_tokens();
        }

        if self.entry.cell.debt() > 0 {
            // A request that was not admitted returns its tokens without paying the debt. Adding 0 tokens
            // pays the debt from those that are free.
            self.entry.cell.add(0);
        }

        if std::mem::take(&mut self.blocks_refill) && held.late > 0 {
            // The bucket replaces these tokens with refill that it would otherwise discard.
            self.must_report |= self.entry.cell.spend_ahead(self.refill_per_report()) > 0;
        }
    }

    /// Whether spends must be reported.
    fn is_report_due(&self, held: Held, now: BootNs, cycle: Cycle) -> bool {
        let unreported = self.spent().saturating_sub(self.spent_reported);
        if unreported > 0 && self.hides_empty_bucket() {
            return true;
        }

        // A key that reports with the draws needs its own report only if it has missed theirs.
        let interval =
            if self.reports_with_draws() { DRAWS_REPORTED_EVERY * 3 / 2 } else { self.report_interval() };
        // The report goes on the last tick within the interval.
        if now.plus(self.tick_period(cycle)) < self.last_report.plus(interval) {
            return false;
        }

        if self.plenty {
            let can_wait = held.tokens > 0 && unreported < self.entry.limit().burst / UNREPORTED_PARTS;
            return unreported > 0 && !can_wait;
        }

        // Only a reply shows whether reservations have begun to block the refill.
        unreported > 0 || (held.late > 0 && self.refill_per_report() > 0)
    }

    fn is_renewal_due(&self, held: Held, is_idle: bool, now: BootNs) -> bool {
        let time_left = Duration::from_nanos(self.entry.cell.deadline_ns().saturating_sub(now.0));
        let tokens_expire_soon = held.tokens > 0 && !is_idle && time_left < self.ttl_node / 2;
        // An expired lease refunds nothing, so reservations get more margin for a failover.
        let reservations_expire_soon = held.late > 0 && time_left < self.ttl_node / 3 * 2;

        now >= self.renew_from && (reservations_expire_soon || tokens_expire_soon)
    }

    /// The key's item for the next batch, if there is anything to report. Call [`KeyState::update_demand`]
    /// first.
    ///
    /// - `first_cost`: the cost of the first waiting request, or 0.
    pub(crate) fn close(
        &mut self,
        key: Key,
        first_cost: Tokens,
        now: BootNs,
        cycle: Cycle,
        is_draining: bool,
    ) -> Option<LeaseRequestItem> {
        let has_new_rate_share = std::mem::take(&mut self.has_new_rate_share);
        if has_new_rate_share {
            // The rate share replaces the lease. Backdating the last request makes the lease idle, so its
            // tokens are returned at once.
            self.last_wanted = BootNs(now.0.saturating_sub(IDLE_LEASE_MAX.as_nanos() as u64));
            self.is_on_tick = true;
        }
        self.update_cell(now, is_draining);

        let held = self.entry.cell.held();
        let burst = self.entry.limit().burst;
        let plan = self.plan_item(held, burst, first_cost, now, cycle, is_draining);

        // An urgent item is sent at once. An item that is only due waits for the tick.
        let is_due = plan.should_prefetch
            || plan.is_idle
            || self.is_report_due(held, now, cycle)
            || self.is_renewal_due(held, plan.is_idle, now);
        let is_urgent = self.is_urgent(&plan, held, is_draining);
        let is_on_tick = std::mem::take(&mut self.is_on_tick);
        let is_sent = is_urgent || (is_due && is_on_tick);
        self.has_deferred_item = is_due && !is_sent;
        if !is_sent {
            return None;
        }

        let keep = if is_draining { 0 } else { self.tokens_to_keep(&plan, held, burst, cycle) };
        let (held, spent) = self.trim_lease(keep);

        let want = self.tokens_wanted(&plan, held, burst);
        // What the first waiting request or part of the debt lacks. The leader grants all of it or nothing.
        let min = if plan.need > 0 { plan.first_cost.saturating_sub(held.tokens) } else { 0 };
        // Requests that a reply has just served hold their tokens until they commit. The leader must not
        // count on those for the requests that still wait.
        let need = if plan.need > 0 { plan.need + held.reserved } else { 0 };

        self.on_item_closed(&plan, now);
        Some(LeaseRequestItem {
            key,
            lid: self.lid,
            held: held.total(),
            spent,
            // Tokens that are reserved for late costs are still needed.
            need: need + held.late,
            min,
            want,
            demand_per_ks: self.demand.per_ks(),
            hints: ItemHints {
                can_wait: !is_urgent,
                waits_for_refill: self.entry.over_limit.waits_for_refill(&self.entry.limit(), now),
                // A costlier request still waits for tokens from any node.
                is_over_limit: self.is_over_limit() && plan.first_cost <= 1,
                rejected_at: None,
            },
        })
    }

    /// Gives up all free tokens but `keep`. Returns what the lease still holds and what was spent from it.
    /// Requests spend concurrently, so both counts are from the instant of the removal.
    fn trim_lease(&mut self, keep: Tokens) -> (Held, Tokens) {
        let (returned, held) = self.entry.cell.close(keep);
        self.issued -= returned;
        self.publish_lease();

        let spent = self.issued.checked_sub(held.total()).expect("a cell holds only what it was given");
        self.spent_reported = spent;
        self.free_seen = held.without_late();
        (held, spent)
    }

    /// The total that the node would like to hold, including what it already holds.
    fn tokens_wanted(&self, plan: &ItemPlan, held: Held, burst: Tokens) -> Tokens {
        let desired = self.prefetch_size().max(held.without_late() + plan.need);
        let desired_max = burst.max(plan.first_cost);
        let requests_tokens = plan.need > 0 || plan.should_prefetch;

        // Reservations for late costs do not count against the maximum.
        if requests_tokens { desired.min(desired_max) + held.late } else { held.total() }
    }

    /// Whether the key needs an item that cannot wait for the next tick.
    fn is_urgent(&self, plan: &ItemPlan, held: Held, is_draining: bool) -> bool {
        // Spent tokens block the refill of a nearly empty bucket until they are reported.
        let blocks_refill = self.tight && held.without_late() == 0 && self.has_unreported_spends();
        let must_return = plan.has_surplus || self.recalled || (is_draining && self.lid.is_some());
        plan.need > 0 || blocks_refill || must_return || self.must_report
    }

    /// Whether the lease is so low that the key should request tokens for its next requests.
    fn runs_low(&self, held: Held, now: BootNs, cycle: Cycle) -> bool {
        match self.over_limit_level {
            Some(level) => {
                !self.recalled
                    && held.tokens < self.prefetch_size()
                    && level.after(ReportPace::LEAD).covers(1)
            }
            None => now >= self.prefetch_from && self.prefetches() && held.tokens < self.low_watermark(cycle),
        }
    }

    /// Decides what to request or return, and records whether draws suffice for the key.
    fn plan_item(
        &mut self,
        held: Held,
        burst: Tokens,
        first_cost: Tokens,
        now: BootNs,
        cycle: Cycle,
        is_draining: bool,
    ) -> ItemPlan {
        // The debt is paid before any waiting request.
        let debt = self.entry.cell.debt();
        let first_cost = if debt > 0 { debt.min(burst.div_ceil(DEBT_PARTS)) } else { first_cost };

        // A leader that has rejected 10 tokens may still grant 3, so a smaller request need not wait.
        let is_below_rejected = first_cost.saturating_sub(held.tokens) < self.rejected_tokens;
        let may_request = !is_draining && (now >= self.request_from || is_below_rejected);
        let need = if may_request { self.queued_cost + debt } else { 0 };

        let quiet_for = Duration::from_nanos(now.since(self.last_wanted));
        let is_idle = held.tokens > 0 && quiet_for >= self.idle_timeout();
        // Repeated waits show that draws do not suffice, which starts prefetching. An idle lease stops it.
        if need > 0 {
            self.rejected_tokens = 0;
            self.count_wait(now);
        } else if is_idle {
            self.outgrows_draws = false;
        }

        let is_in_use = !is_idle && quiet_for < PREFETCH_QUIET_MAX;
        let should_prefetch = is_in_use && !is_draining && debt == 0 && self.runs_low(held, now, cycle);
        let has_surplus = self.has_refund && held.tokens > 0 && (self.is_slow() || held.tokens > burst);

        ItemPlan { need, first_cost, quiet_for, is_idle, should_prefetch, has_surplus }
    }

    /// How many free tokens may stay in the lease. The others return to the ledger.
    fn tokens_to_keep(&self, plan: &ItemPlan, held: Held, burst: Tokens, cycle: Cycle) -> Tokens {
        if plan.is_idle || (plan.has_surplus && plan.need == 0) {
            return 0;
        }
        if !self.recalled {
            return burst;
        }

        // A recall takes everything if traffic has paused for longer than four tokens usually last.
        let pause_max = self.demand.time_to_spend(4, Duration::from_millis(1), Duration::from_millis(30));
        if plan.quiet_for > pause_max {
            return 0;
        }

        let needed_until_next_recall = self.demand.within(RECALL_EVERY + cycle.get() * 2);
        needed_until_next_recall.min(held.tokens / 2)
    }

    /// Clears the reasons for the item, and sets the earliest times for the next one.
    fn on_item_closed(&mut self, plan: &ItemPlan, now: BootNs) {
        self.recalled = false;
        self.must_report = false;
        self.has_refund = false;
        self.has_requested = plan.need > 0;
        self.last_report = now;

        if plan.need > 0 {
            self.request_from = now.plus(Duration::from_millis(1));
        }
        self.renew_from = now.plus(self.ttl_node / 8);
    }
}
