//! Replaces the reservation of a finished request by its actual cost.

use super::Holder;
use super::cell::{Cell, Urgency};
use super::last_reports::Checkpoint;
use super::request::{Funding, Settlement, Ticket};
use crate::accounts::ReportItem;

impl Holder {
    /// Ends a reservation, and books its cost to the period that admitted it. Call [`Holder::serve`]
    /// afterwards if [`Holder::has_waiters_to_serve`].
    ///
    /// - `settlement`: `None` if the request was not admitted after all.
    pub fn settle(&mut self, ticket: Ticket, settlement: Option<Settlement<'_>>) {
        let was_admitted = settlement.is_some();
        let cost = ticket.cost(settlement);
        self.count_settlement(&ticket, cost, was_admitted);

        if ticket.is_local() {
            self.settle_locally(&ticket, cost);
            return;
        }

        // The checkpoint on disk counts this reservation as lost, so it must be saved again.
        if let Checkpoint::Saved { is_outdated, .. } = &mut self.checkpoint {
            *is_outdated = true;
        }

        // A restart has dropped the cells of earlier generations.
        if ticket.funding != Funding::Uncounted && ticket.generation == self.generation {
            self.settle_in_cell(&ticket, cost, was_admitted);
        }
    }

    /// Counts a cost that the ledger has booked without this holder.
    pub fn count_booked(&mut self, item: &ReportItem) {
        self.counters.entry(item.account.key.limit).or_default().count_admitted(1, item.used);
    }

    fn count_settlement(&mut self, ticket: &Ticket, cost: Settlement<'_>, was_admitted: bool) {
        let quota = ticket.account.key.limit;
        if ticket.is_slot {
            self.cells.fast_path.count_slot(ticket.account.key, -1);
        }
        if !was_admitted {
            return;
        }

        let counters = self.counters.entry(quota).or_default();
        counters.count_admitted(1, cost.used);
        if ticket.is_local() {
            counters.paid_by_local_share += 1;
        }
        if ticket.is_overage() && self.accounts.is_shadow(quota) {
            counters.shadow_rejected += 1;
        }
        counters.lost = counters.lost.saturating_add(cost.lost);
        counters.waived = counters.waived.saturating_add(cost.waived);
    }

    /// Adds the cost to the cell's unreported usage, releases the reservation, and schedules a report.
    fn settle_in_cell(&mut self, ticket: &Ticket, cost: Settlement<'_>, was_admitted: bool) {
        let id = ticket.account();
        let Some((cell, queue)) = self.cells.get_mut(id) else { return };
        cell.close_ticket(ticket, cost);

        // Each branch releases what the ticket holds, and finds out whether other nodes may be waiting for
        // it.
        let is_wanted_elsewhere = if ticket.is_overage() {
            // The overage of a concurrency limit counts requests.
            let amount = if ticket.is_slot { u64::from(was_admitted) } else { cost.used };
            cell.unreported.overage = cell.unreported.overage.saturating_add(amount);
            false
        } else if ticket.is_slot {
            cell.reserved = cell.reserved.saturating_sub(ticket.amount);
            let has_expired = ticket.slot_epoch != self.slot_epoch;
            let must_yield =
                self.id.is_some_and(|holder| self.accounts.must_yield_slot(id, holder, cell.reserved));
            if has_expired || must_yield {
                // The slot does not become available here, so the next report returns it.
                true
            } else {
                cell.available += ticket.amount;
                cell.constrained_since.is_some() && cell.blocked.is_empty()
            }
        } else {
            settle_budget(cell, ticket.amount, cost);
            if cost.lost > 0 {
                cell.unreported.settled_losses.add(cost.lost, cost.waived);
            }
            cell.constrained_since.is_some()
        };

        if is_wanted_elsewhere || self.is_draining || cell.has_ended {
            queue.push(id, cell, Urgency::Immediate);
        } else if !cell.unreported.is_empty() {
            let urgency = cell.usage_urgency();
            queue.push(id, cell, urgency);
        }

        if cell.is_contended() {
            self.waiters.schedule_recheck(id);
        }
        self.request_poll_if_due();
    }
}

/// If 100 were reserved and the cost is 70, then 30 become available again. If the cost is 120, the overrun
/// of 20 is paid from what is available, as far as that goes.
pub(super) fn settle_budget(cell: &mut Cell, reserved: u64, cost: Settlement<'_>) {
    cell.unreported.used = cell.unreported.used.saturating_add(cost.used);
    cell.unreported.lost = cell.unreported.lost.saturating_add(cost.lost);

    let spent = cost.spent();
    cell.reserved = cell.reserved.saturating_sub(reserved);
    cell.available = cell.available.saturating_add(reserved).saturating_sub(spent);
}
