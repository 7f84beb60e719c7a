//! When a key has an item in the next batch, and what that item reports and requests.

use std::time::Duration;

use state::draws::refill_within;
use state::ids::{Key, Tokens};
use state::lease::LeaseRequestItem;
use state::times::{DRAWS_REPORTED_EVERY, HOLD_MAX, ns};
use world::{BootNs, HISTORY};

use super::{IDLE_LEASE_MAX, KeyState, PREFETCH_GAP};
use crate::lease_cell::Held;
use crate::pace::Cycle;

/// The leader recalls tokens at most this often. Until the next recall, a gateway keeps as many as it expects to spend.
const RECALL_EVERY: Duration = Duration::from_millis(20);
const PLENTY_GAP: Duration = Duration::from_millis(100);
/// In a bucket with plenty of tokens, spends below this fraction of the burst wait for the key's next item.
const UNREPORTED_PARTS: u64 = 64;
/// A debt is requested in parts of at most this fraction of the burst, so that other nodes cannot starve it.
const DEBT_PARTS: u64 = 16;

impl KeyState {
    /// The tokens that are refilled between two reports.
    fn refill_per_report(&self) -> Tokens {
        refill_within(&self.entry.limit(), ns(self.report_interval()))
    }

    /// The tokens that the node would like to hold. A crash loses them, so they are limited to a few seconds of the refill.
    fn prefetch_size(&self) -> Tokens {
        if !self.prefetches() {
            return 0;
        }
        let by_demand = self.demand.within(self.horizon());
        if !self.may_draw || self.has_late_costs || self.is_slow() {
            return by_demand;
        }
        by_demand.min(refill_within(&self.entry.limit(), ns(HOLD_MAX)))
    }

    /// Voids an expired lease, pays the debt, and keeps reservations from blocking the refill.
    fn update_cell(&mut self, now: BootNs, drain: bool) {
        let held = self.entry.cell.held();
        if !self.is_alive(now) && held.total() > 0 {
            let voided = self.void_tokens();
            tracing::debug!(target: HISTORY, count = voided, "tokens that died at their deadline");
            self.must_report = true;
        } else if drain && held.late > 0 {
            self.drop_tokens();
        }
        if self.entry.cell.debt() > 0 {
            // A request that was not admitted returns its tokens without paying the debt.
            self.entry.cell.add(0);
        }
        if std::mem::take(&mut self.blocks_refill) && held.late > 0 {
            // The bucket replaces these tokens with refill that it would otherwise discard.
            self.must_report |= self.entry.cell.spend_ahead(self.refill_per_report()) > 0;
        }
    }

    /// Whether spends must be reported.
    fn is_report_due(&self, held: Held, now: BootNs) -> bool {
        let unreported = self.spent().saturating_sub(self.spent_reported);
        let interval =
            if self.reports_with_draws() { DRAWS_REPORTED_EVERY * 3 / 2 } else { self.report_interval() };
        if now < self.last_report.plus(interval) {
            return unreported > 0 && self.tight && held.without_late() == 0;
        }
        if self.plenty {
            let can_wait = held.tokens > 0 && unreported < self.entry.limit().burst / UNREPORTED_PARTS;
            return unreported > 0 && !can_wait;
        }
        // Only a reply shows whether reservations have begun to block the refill.
        unreported > 0 || held.late > 0 && self.refill_per_report() > 0
    }

    fn is_renewal_due(&self, held: Held, idle: bool, now: BootNs) -> bool {
        let left = Duration::from_nanos(self.entry.cell.deadline_ns().saturating_sub(now.0));
        // An expired lease refunds nothing, so reservations get more margin for a failover.
        let reserves = held.late > 0 && left < self.ttl_node / 3 * 2;
        now >= self.renew_from && (reserves || held.tokens > 0 && !idle && left < self.ttl_node / 2)
    }

    /// The key's item for the next batch, if there is anything to report. Call [`KeyState::observe`] first.
    pub(crate) fn close(
        &mut self,
        key: Key,
        first_cost: Tokens,
        now: BootNs,
        cycle: Cycle,
        drain: bool,
    ) -> Option<LeaseRequestItem> {
        if std::mem::take(&mut self.is_lease_replaced) {
            // The lease counts as idle at once.
            self.last_wanted = BootNs(now.0.saturating_sub(IDLE_LEASE_MAX.as_nanos() as u64));
        }
        self.update_cell(now, drain);
        let held = self.entry.cell.held();
        let burst = self.entry.limit().burst;
        let debt = self.entry.cell.debt();
        let first_cost = if debt > 0 { debt.min(burst.div_ceil(DEBT_PARTS)) } else { first_cost };
        let quiet = u128::from(now.since(self.last_wanted));
        let idle = held.tokens > 0 && quiet >= self.idle_return().as_nanos();
        let is_cheaper = first_cost.saturating_sub(held.tokens) < self.rejected;
        let need = if (now >= self.ask_at || is_cheaper) && !drain { self.queued_cost + debt } else { 0 };
        if need > 0 {
            self.rejected = 0;
            self.count_wait(now);
        } else if idle {
            self.outgrows_draws = false;
        }
        let prefetch = !drain
            && !idle
            && debt == 0
            && self.prefetches()
            && held.tokens < self.low(cycle)
            && now >= self.prefetch_from
            && quiet < Duration::from_millis(500).as_nanos();
        // A refund may exceed what the lease of a slow or lowered bucket may hold.
        let has_surplus = self.has_refund && held.tokens > 0 && (self.is_slow() || held.tokens > burst);
        let is_due = self.is_report_due(held, now) || self.is_renewal_due(held, idle, now);
        let draining = drain && self.lid.is_some();
        if !(need > 0
            || prefetch
            || idle
            || is_due
            || has_surplus
            || draining
            || self.recalled
            || self.must_report)
        {
            return None;
        }
        let rest = self.demand.time_of(4, Duration::from_millis(1), Duration::from_millis(30));
        let keep = match () {
            () if drain || idle => 0,
            () if has_surplus && need == 0 => 0,
            () if self.recalled && quiet > rest.as_nanos() => 0,
            () if self.recalled => {
                let until_next = self.demand.within(RECALL_EVERY + cycle.get() * 2);
                until_next.min(held.tokens / 2)
            }
            () => burst,
        };
        let (returned, held) = self.entry.cell.close(keep);
        self.issued -= returned;
        self.publish_lease();
        let spent = self.issued.checked_sub(held.total()).expect("a cell holds only what it was given");
        self.free_seen = held.without_late();
        let asks = need > 0 || prefetch;
        let desired = self.prefetch_size().max(held.without_late() + need);
        let want = if asks { desired.min(burst.max(first_cost)) + held.late } else { held.total() };
        let min = if need > 0 { first_cost.saturating_sub(held.tokens) } else { 0 };
        if prefetch {
            self.prefetch_from = now.plus(if self.plenty { PLENTY_GAP } else { PREFETCH_GAP });
        }
        self.ask_at = if need > 0 { now.plus(Duration::from_millis(1)) } else { self.ask_at };
        self.renew_from = now.plus(self.ttl_node / 8);
        (self.spent_reported, self.last_report) = (spent, now);
        (self.recalled, self.must_report, self.has_refund) = (false, false, false);
        self.has_requested = need > 0;
        let demand_per_ks = self.demand.per_ks();
        Some(LeaseRequestItem {
            key,
            lid: self.lid,
            held: held.total(),
            spent,
            need: need + held.late,
            min,
            want,
            demand_per_ks,
        })
    }
}
