//! Reserves all charges of a request or none, and settles them.

use std::time::Duration;

use config::quota::OnQuorumLoss;
use smallvec::SmallVec;
use world::BootNs;

use super::Holder;
use super::cell::{Cell, Urgency};
use super::cells::Cells;
use super::last_reports::Checkpoint;
use super::local_share::LocalFit;
use super::queue::Arrival;
use super::remaining::{remaining, status};
use super::request::{
    Charge, Decision, Funding, HolderRejection, RejectionReason, Request, Settlement, Status, Ticket, Tickets,
};
use super::review::Context;
use crate::accounts::{AccountCommand, Position, UNLIMITED};
use crate::times::{FAILOVER_MAX, ns};

/// The default of [`Charge::wait`] for a calendar quota. It covers a failover, during which no lease can be returned.
const BUDGET_WAIT: Duration = FAILOVER_MAX;
/// The default for a concurrency limit.
const SLOT_WAIT: Duration = Duration::from_secs(1);
/// How long other nodes get to return what they do not need, however short the configured wait is.
const RECALL_TIME: Duration = Duration::from_millis(250);
/// How often a request is checked again once its wait has passed, while a lease may still arrive.
const OVERDUE_RECHECK: Duration = Duration::from_millis(50);

/// What can be done about one charge.
#[derive(Clone, Copy, Debug)]
pub(super) enum Check {
    /// `draw` is drawn, and the rest comes from what the cell has available.
    Fits {
        draw: u64,
    },
    Local(LocalFit),
    Overage,
    Uncounted,
    /// It needs a lease. Check again by the given time.
    Blocked(BootNs),
    /// It waits for its turn, or for open reservations. Check again by the given time.
    Queued(BootNs),
    /// This node cannot admit by its replica yet. Check again by the given time.
    Unready(BootNs),
    HolderRejection(RejectionReason),
}

pub(super) struct Assessment<'a> {
    pub position: Option<Position<'a>>,
    pub status: Status,
    pub check: Check,
}

pub(super) type Assessments<'a> = SmallVec<[Assessment<'a>; 2]>;

impl<'a> Context<'a> {
    /// - `since`: when the request began to wait. `None` if it cannot wait.
    pub(super) fn assess(
        &self,
        cells: &Cells,
        request: &Request<'_>,
        since: Option<Arrival>,
    ) -> Assessments<'a> {
        let mut assessments = Assessments::new();
        for charge in request.charges {
            assessments.push(self.assess_charge(cells, request, charge, since));
            if charge.overflow.is_some() {
                self.overflow(cells, request, since, &mut assessments);
            }
        }
        assessments
    }

    #[inline]
    pub(super) fn assess_charge(
        &self,
        cells: &Cells,
        request: &Request<'_>,
        charge: &Charge,
        since: Option<Arrival>,
    ) -> Assessment<'a> {
        let position = self.accounts.position(charge.key);
        let cell = position.as_ref().and_then(|position| cells.get(position.id));
        let has_cell = position.is_some() && (cell.is_some() || cells.has_room(request.tenant, charge.key));
        let check = match &position {
            Some(position) if position.is_slots && position.balance.limit == UNLIMITED => Check::Uncounted,
            Some(_) if !has_cell => Check::HolderRejection(RejectionReason::Overloaded),
            Some(position) if !position.exists && cell.is_none() && !self.accounts.has_room(charge.key) => {
                Check::HolderRejection(RejectionReason::KeysFull)
            }
            Some(position) if self.is_ready => self.check(position, cell, charge, since),
            _ => self.wait_until_ready(charge, since),
        };
        if self.local_terms.is_some()
            && let Some(assessment) = self.assess_locally(cells, request, charge, check)
        {
            return assessment;
        }
        let check = match check {
            Check::HolderRejection(RejectionReason::KeysFull) if charge.is_shadow => Check::Uncounted,
            Check::HolderRejection(_) if charge.is_shadow && has_cell && !self.is_draining => Check::Overage,
            Check::HolderRejection(_) if charge.is_shadow => Check::Uncounted,
            check => check,
        };
        let status = position.as_ref().map_or(Status::UNKNOWN, |position| status(position, cell));
        Assessment { position, status, check }
    }

    fn check(
        &self,
        position: &Position<'_>,
        cell: Option<&Cell>,
        charge: &Charge,
        since: Option<Arrival>,
    ) -> Check {
        let balance = &position.balance;
        let lacking = charge.amount.saturating_sub(cell.map_or(0, |cell| usable(position, cell)));
        if balance.limit == UNLIMITED {
            return Check::Fits { draw: lacking };
        }
        let remaining = remaining(position, cell);
        if remaining < i128::from(charge.amount) {
            return Check::HolderRejection(if position.is_slots {
                RejectionReason::ConcurrencyExceeded
            } else {
                RejectionReason::Exhausted
            });
        }
        let long_wait = since.and_then(|arrival| self.long_wait_until(position, remaining, charge, arrival));
        if let Some((at, arrival)) = long_wait.zip(since)
            && self.must_queue(position, cell, charge.amount, arrival)
        {
            return Check::Queued(at);
        }
        if lacking == 0 || lacking <= self.drawable(position, cell) {
            return Check::Fits { draw: lacking };
        }
        if !position.exists && !self.accounts.has_room(charge.key) {
            return Check::HolderRejection(RejectionReason::KeysFull);
        }
        long_wait.map_or_else(|| self.wait_for_lease(position, cell, charge, since), Check::Blocked)
    }

    /// Whether `amount` could only be paid from what unreachable nodes hold.
    pub(super) fn is_stranded(&self, position: &Position<'_>, cell: Option<&Cell>, amount: u64) -> bool {
        let stranded = self.accounts.held_by_silent_holders(position, self.age_ns);
        remaining(position, cell) - i128::from(stranded) < amount.into()
    }

    fn drawable(&self, position: &Position<'_>, cell: Option<&Cell>) -> u64 {
        let size = self.id.map_or(0, |id| self.accounts.draw_size(position, id));
        size.saturating_sub(cell.map_or(0, Cell::drawn))
    }

    fn wait_for_lease(
        &self,
        position: &Position<'_>,
        cell: Option<&Cell>,
        charge: &Charge,
        since: Option<Arrival>,
    ) -> Check {
        let Some(Arrival { dequeued_at: since, .. }) = since else {
            return Check::HolderRejection(RejectionReason::Overloaded);
        };
        // A node that is down releases nothing, so every request would wait in vain until the period ends.
        if lacks_only_large_draws(position, charge.amount) && self.is_stranded(position, cell, charge.amount)
        {
            return Check::HolderRejection(RejectionReason::Undecided);
        }

        let wait = charge.short_wait().unwrap_or(match (charge.is_shadow, position.is_slots) {
            // A limit that is only being tried must not queue requests behind each other.
            (true, _) => Duration::ZERO,
            (false, true) => SLOT_WAIT,
            (false, false) => BUDGET_WAIT,
        });
        if self.now < since.plus(wait) {
            return Check::Blocked(since.plus(wait));
        }
        let is_obtainable =
            self.is_obtainable(position, cell.map_or(0, |cell| cell.available), charge.amount);
        let constrained_since = cell.and_then(|cell| cell.constrained_since);
        let is_recalled = constrained_since.is_some_and(|since| self.now.since(since) >= ns(RECALL_TIME));
        if (is_obtainable || !is_recalled) && self.now < since.plus(wait.max(FAILOVER_MAX)) {
            Check::Blocked(self.now.plus(OVERDUE_RECHECK))
        } else if !position.balance.is_constrained
            || (is_obtainable && self.is_ledger_silent)
            || (!is_obtainable && lacks_only_large_draws(position, charge.amount))
        {
            // Nothing shows that the client is near its limit, so the delay is the cluster's fault.
            Check::HolderRejection(RejectionReason::Undecided)
        } else {
            Check::HolderRejection(if position.is_slots {
                RejectionReason::ConcurrencyExceeded
            } else {
                RejectionReason::Reserved
            })
        }
    }

    fn wait_until_ready(&self, charge: &Charge, since: Option<Arrival>) -> Check {
        let Some(Arrival { dequeued_at: since, .. }) = since else {
            return Check::HolderRejection(RejectionReason::Overloaded);
        };
        let deadline = since.plus(charge.short_wait().unwrap_or_default().max(FAILOVER_MAX));
        // A shadow quota must not delay all traffic while the cluster has no quorum.
        let is_futile = self.is_draining || self.has_no_quorum || (charge.is_shadow && !self.has_view_lease);
        if is_futile || self.now >= deadline {
            Check::HolderRejection(RejectionReason::Undecided)
        } else {
            Check::Unready(deadline)
        }
    }

    /// Takes the amounts of a request whose charges all fit.
    pub(super) fn reserve(
        &self,
        cells: &mut Cells,
        request: &Request<'_>,
        assessments: &Assessments<'_>,
    ) -> Tickets {
        let mut tickets = Tickets::new();
        for (index, (charge, assessment)) in request.charges.iter().zip(assessments).enumerate() {
            tickets.push(Ticket {
                status: assessment.status,
                is_slot: assessment.position.is_some_and(|position| position.is_slots),
                generation: self.generation,
                slot_epoch: self.slot_epoch,
                ..Ticket::uncounted(charge)
            });
            let ticket = &mut tickets[index];
            let Some(position) =
                assessment.position.as_ref().filter(|_| !matches!(assessment.check, Check::Uncounted))
            else {
                continue;
            };
            if let Check::Local(fit) = assessment.check {
                self.reserve_locally(cells, request, index, position, fit, ticket);
                continue;
            }
            let (cell, queue) = cells.open(position, request.tenant, || (request.label)(index));
            cell.open += 1;
            cell.last_request_at = self.now;
            ticket.account = position.id;
            ticket.funding = Funding::Overage;
            if let Check::Fits { draw } = assessment.check {
                ticket.funding = Funding::Reserved;
                ticket.status.reserve(charge.amount);
                ticket.is_revocable = position.is_slots
                    && !charge.is_shadow
                    && position.quota.on_quorum_loss == OnQuorumLoss::Deny;
                let urgency = self.take(position, cell, charge.amount, draw);
                queue.push(position.id, cell, urgency);
            }
        }
        tickets
    }

    fn take(&self, position: &Position<'_>, cell: &mut Cell, amount: u64, draw: u64) -> Urgency {
        cell.available -= amount - draw;
        cell.reserved = cell.reserved.saturating_add(amount);
        cell.unreported.drawn = cell.unreported.drawn.saturating_add(draw);
        if position.is_slots {
            return Urgency::None;
        }
        cell.demand.record(self.now, amount);
        let low_water = self.prefetch(position, cell) / 2;
        let is_low = cell.available < low_water
            && cell.in_flight.is_none()
            && self.now >= cell.prefetch_at
            && self.drawable(position, Some(cell)) < low_water - cell.available;
        match (is_low, draw) {
            (true, _) => Urgency::Immediate,
            (false, 0) => Urgency::None,
            (false, _) => Urgency::Routine,
        }
    }
}

/// Whether `amount` would be free if every node had released its large draw. A running node does that as soon as it sees the constraint.
fn lacks_only_large_draws(position: &Position<'_>, amount: u64) -> bool {
    let balance = &position.balance;
    balance.draws.has_large() && balance.remaining - i128::from(balance.leased) >= i128::from(amount)
}

/// Idle slots are not used while the nodes hold more than the limit, which happens after it was lowered.
fn usable(position: &Position<'_>, cell: &Cell) -> u64 {
    if position.is_slots && position.balance.free < 0 { 0 } else { cell.available }
}

/// The most important denial, if there is one.
pub(super) fn denial(assessments: &Assessments<'_>) -> Option<HolderRejection> {
    let reason_of = |assessment: &Assessment<'_>| match assessment.check {
        Check::HolderRejection(reason) => Some(reason),
        _ => None,
    };
    let reason = assessments.iter().filter_map(reason_of).min()?;
    let denied =
        assessments.iter().enumerate().filter(|(_, assessment)| reason_of(assessment) == Some(reason));
    Some(HolderRejection {
        reason,
        charges: denied.map(|(index, assessment)| (index, assessment.status)).collect(),
    })
}

fn needs_write(assessments: &Assessments<'_>) -> bool {
    assessments.iter().any(|assessment| matches!(assessment.check, Check::Local(fit) if fit.needs_write))
}

/// When to check a request again. `None` if it need not wait.
pub(super) fn recheck_at(assessments: &Assessments<'_>) -> Option<BootNs> {
    let times = assessments.iter().filter_map(|assessment| match assessment.check {
        Check::Blocked(at) | Check::Queued(at) | Check::Unready(at) => Some(at),
        _ => None,
    });
    times.min()
}

impl Holder {
    /// Admits or denies a request from what this node has. `None` if it must wait; see [`Holder::enqueue`].
    pub fn try_reserve(&mut self, now: BootNs, request: &Request<'_>) -> Option<Decision> {
        self.serve(now);
        self.decide(now, request, Some(self.next_arrival(now)), None)
    }

    /// Admits, denies, or else returns `None`, and lets `waiter` wait.
    pub(super) fn decide(
        &mut self,
        now: BootNs,
        request: &Request<'_>,
        since: Option<Arrival>,
        waiter: Option<super::WaiterId>,
    ) -> Option<Decision> {
        let (context, cells, waiters) = self.split(now);
        let assessments = context.assess(cells, request, since);
        let verdict = match (denial(&assessments), recheck_at(&assessments)) {
            (Some(denied), _) => Err(denied),
            // Only the caller of `enqueue` can wait for the disk.
            (None, None) if since.is_some() && waiter.is_none() && needs_write(&assessments) => return None,
            (None, None) => Ok(context.reserve(cells, request, &assessments)),
            (None, Some(at)) => {
                waiters.park(waiter?, at, cells, request, &assessments);
                return None;
            }
        };
        for (index, (charge, assessment)) in request.charges.iter().zip(&assessments).enumerate() {
            if assessment.is_exhausted() || (charge.overflow.is_some() && !assessment.is_of(charge.key)) {
                context.report_rejection(cells, request, index);
            }
        }
        drop(assessments);
        self.count(request.charges, &verdict);
        self.note_queue();
        Some(verdict)
    }

    pub(super) fn count(&mut self, charges: &[Charge], verdict: &Decision) {
        match verdict {
            Ok(tickets) => {
                for ticket in tickets.iter().filter(|ticket| ticket.is_slot) {
                    self.counters.entry(ticket.account.key.limit).or_default().slots_in_use += 1;
                }
            }
            Err(denied) => {
                for (index, _) in &denied.charges {
                    self.counters.entry(charges[*index].key.limit).or_default().count_denial(denied.reason);
                }
            }
        }
    }

    /// Requests a poll if a report is due now.
    pub(super) fn note_queue(&mut self) {
        let queue = self.cells.queue();
        let is_due = queue.has_immediate() || queue.len() >= AccountCommand::ITEMS_MAX;
        self.needs_poll |= match self.reporter.outbox.is_empty() {
            true => is_due,
            false => queue.has_immediate() && !self.reporter.is_report_deferred,
        };
    }

    /// Ends a reservation, and books its cost to the period that admitted it. Call [`Holder::serve`] afterwards if
    /// [`Holder::has_waiters_to_serve`].
    ///
    /// - `settlement`: `None` if the request was not admitted after all.
    pub fn settle(&mut self, ticket: Ticket, settlement: Option<Settlement<'_>>) {
        let cost = settlement.filter(|_| !ticket.is_slot).unwrap_or_default();
        let counters = self.counters.entry(ticket.account.key.limit).or_default();
        counters.slots_in_use = counters.slots_in_use.saturating_sub(ticket.is_slot.into());
        if settlement.is_some() {
            counters.admitted += 1;
            counters.shared += u64::from(ticket.is_local());
            counters.shadowed +=
                u64::from(ticket.is_overage() && self.accounts.is_shadow(ticket.account.key.limit));
            counters.used = counters.used.saturating_add(cost.used);
            counters.lost = counters.lost.saturating_add(cost.lost);
        }
        if ticket.is_local() {
            return self.settle_locally(&ticket, cost);
        }
        if let Checkpoint::Saved { is_outdated, .. } = &mut self.checkpoint {
            *is_outdated = true;
        }
        if ticket.funding == Funding::Uncounted || ticket.generation != self.generation {
            return;
        }
        let id = ticket.account();
        let Some((cell, queue)) = self.cells.get_mut(id) else { return };
        cell.open -= 1;
        let usage = &mut cell.unreported;
        if let Some(model) = cost.model {
            usage.models.add(model, cost.used);
        }
        let mut is_wanted_elsewhere = cell.constrained_since.is_some();
        if ticket.is_overage() {
            let amount = if ticket.is_slot { settlement.is_some().into() } else { cost.used };
            usage.overage = usage.overage.saturating_add(amount);
            is_wanted_elsewhere = false;
        } else if ticket.is_slot {
            cell.reserved = cell.reserved.saturating_sub(ticket.amount);
            let must_yield =
                self.id.is_some_and(|holder| self.accounts.must_yield_slot(id, holder, cell.reserved));
            if ticket.slot_epoch == self.slot_epoch && !must_yield {
                cell.available += ticket.amount;
                is_wanted_elsewhere &= cell.blocked.is_empty();
            } else {
                is_wanted_elsewhere = true;
            }
        } else {
            usage.used = usage.used.saturating_add(cost.used);
            usage.lost = usage.lost.saturating_add(cost.lost);
            cell.reserved = cell.reserved.saturating_sub(ticket.amount);
            // An overrun is paid from what is available, as far as that goes.
            let refunded = cell.available.saturating_add(ticket.amount);
            cell.available = refunded.saturating_sub(cost.used.saturating_add(cost.lost));
        }
        if is_wanted_elsewhere || self.is_draining || cell.has_ended {
            queue.push(id, cell, Urgency::Immediate);
        } else if !cell.unreported.is_empty() {
            queue.push(id, cell, Urgency::Routine);
        }
        if cell.is_contended() {
            self.waiters.recheck(id);
        }
        self.note_queue();
    }
}
