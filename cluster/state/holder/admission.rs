//! Admits or rejects a request as a whole: it reserves all of its charges or none.

use config::quota::OnQuorumLoss;
use world::BootNs;

use super::Holder;
use super::assessment::{Assessment, Assessments, Check};
use super::cell::{Cell, Urgency};
use super::cells::Cells;
use super::queue::Arrival;
use super::request::{Charge, Decision, Funding, HolderRejection, Request, Ticket, Tickets};
use super::review::Context;
use crate::accounts::{Position, UNLIMITED};

/// Whether a request can wait if its charges do not fit at once.
#[derive(Clone, Copy)]
pub(super) enum Waiting {
    /// The request is new, and the caller can still pass it to [`Holder::enqueue`].
    Possible(Arrival),
    /// The request is in the table of waiters.
    Enqueued(Arrival),
    /// The table of waiters has no room for the request.
    NoRoom,
}

impl Waiting {
    fn arrival(self) -> Option<Arrival> {
        match self {
            Self::Possible(arrival) | Self::Enqueued(arrival) => Some(arrival),
            Self::NoRoom => None,
        }
    }
}

impl Holder {
    /// Admits or rejects a request from what this node has. `None` if it must wait; see [`Holder::enqueue`].
    pub fn try_reserve(&mut self, now: BootNs, request: &Request<'_>) -> Option<Decision> {
        // Requests that are already waiting come first.
        self.serve(now);
        self.decide(now, request, Waiting::Possible(self.next_arrival(now)))
    }

    /// Admits or rejects a request. Returns `None` if the request must wait, and parks it if it is enqueued.
    pub(super) fn decide(
        &mut self,
        now: BootNs,
        request: &Request<'_>,
        waiting: Waiting,
    ) -> Option<Decision> {
        // No other thread may spend from these cells between the assessment and the reservation.
        for charge in request.charges {
            self.cells.reclaim_key(charge.key);
            if let Some(credit) = charge.overflow {
                self.cells.reclaim_key(credit);
            }
        }

        let (context, cells, waiters) = self.split(now);
        let assessments = context.assess(cells, request, waiting.arrival());

        let decision = if let Some(rejection) = most_important_rejection(&assessments) {
            Err(rejection)
        } else if let Some(recheck_at) = earliest_recheck(&assessments) {
            if let Waiting::Enqueued(arrival) = waiting {
                waiters.park(arrival.id, recheck_at, cells, request, &assessments);
            }
            return None;
        } else if matches!(waiting, Waiting::Possible(_)) && needs_journal_write(&assessments) {
            // Only the caller of `enqueue` can wait for the disk.
            return None;
        } else {
            Ok(context.reserve(cells, request, &assessments))
        };

        // For its webhooks, the ledger must learn of an exhausted quota even if credit pays instead.
        for (index, (charge, assessment)) in request.charges.iter().zip(&assessments).enumerate() {
            let has_overflowed = charge.overflow.is_some() && !assessment.is_for(charge.key);
            if assessment.is_exhausted() || has_overflowed {
                context.report_rejection(cells, request, index);
            }
        }
        drop(assessments);

        self.count_decision(request.charges, &decision);
        self.request_poll_if_due();
        Some(decision)
    }

    /// Counts rejections and slots in use. An admitted request is counted when it is settled.
    pub(super) fn count_decision(&mut self, charges: &[Charge], decision: &Decision) {
        match decision {
            Ok(tickets) => {
                for ticket in tickets.iter().filter(|ticket| ticket.is_slot) {
                    self.cells.fast_path.count_slot(ticket.account.key, 1);
                }
            }
            Err(rejection) => {
                for (index, _) in &rejection.charges {
                    let quota = charges[*index].key.limit;
                    self.counters.entry(quota).or_default().count_rejection(rejection.reason);
                }
            }
        }
    }
}

impl Context<'_> {
    /// Takes the amounts of a request whose charges all fit.
    fn reserve(&self, cells: &mut Cells, request: &Request<'_>, assessments: &Assessments<'_>) -> Tickets {
        let mut tickets = Tickets::new();
        for (index, (charge, assessment)) in request.charges.iter().zip(assessments).enumerate() {
            // Every charge gets a ticket, which stays uncounted unless an account records the charge.
            tickets.push(Ticket {
                status: assessment.status,
                is_slot: assessment.position.is_some_and(|position| position.is_slots),
                generation: self.generation,
                slot_epoch: self.slot_epoch,
                ..Ticket::uncounted(charge)
            });
            let ticket = &mut tickets[index];

            let Some(position) = &assessment.position else { continue };
            if matches!(assessment.check, Check::Uncounted) {
                continue;
            }
            if let Check::Local(fit) = assessment.check {
                self.reserve_locally(cells, request, index, position, fit, ticket);
                continue;
            }

            let (cell, queue) = cells.open(position, request.tenant, || (request.label)(index));
            cell.open += 1;
            cell.last_request_at = self.now;
            ticket.account = position.id;
            ticket.terms = self.accounts.admission_terms(position);
            // This keeps the cell from the fast path, which does not yield slots to other nodes.
            if position.is_slots && position.balance.is_constrained {
                cell.constrained_since.get_or_insert(self.now);
            }

            let Check::Fits { draw } = assessment.check else {
                // The overage of a shadow quota reserves nothing.
                ticket.funding = Funding::Overage;
                continue;
            };
            ticket.funding = Funding::Reserved;
            ticket.deduct_from_status();
            ticket.is_revocable = is_revocable(position, charge);

            let urgency = self.reserve_in_cell(position, cell, charge.amount, draw);
            queue.push(position.id, cell, urgency);
        }
        tickets
    }

    /// Reserves `amount`, of which `draw` is taken without a lease. Returns how soon to report the cell.
    pub(super) fn reserve_in_cell(
        &self,
        position: &Position<'_>,
        cell: &mut Cell,
        amount: u64,
        draw: u64,
    ) -> Urgency {
        cell.available -= amount - draw;
        cell.reserved = cell.reserved.saturating_add(amount);
        cell.unreported.drawn = cell.unreported.drawn.saturating_add(draw);
        // Slots are neither drawn nor prefetched.
        if position.is_slots {
            return Urgency::None;
        }

        cell.demand.record(self.now, amount);
        let for_draw = if draw == 0 {
            Urgency::None
        } else if position.balance.limit == UNLIMITED {
            cell.usage_urgency()
        } else {
            // Only a report makes these units drawable again.
            Urgency::Routine
        };
        for_draw.max(self.refill_urgency(position, cell))
    }

    /// Below half of its prefetch, a cell joins the next report. It causes one only if its available amount
    /// and its draw could run out before then.
    fn refill_urgency(&self, position: &Position<'_>, cell: &Cell) -> Urgency {
        let half = self.prefetch(position, cell) / 2;
        let may_request_lease = cell.in_flight.is_none() && self.now >= cell.prefetch_at;
        if cell.available >= half || !may_request_lease {
            return Urgency::None;
        }

        let low_water = cell.demand.reserve_min().unwrap_or(half).min(half);
        let spendable = cell.available.saturating_add(self.drawable(position, Some(cell)));
        if spendable < low_water { Urgency::Immediate } else { Urgency::Routine }
    }
}

/// With `deny`, the exchange must end if its slot expires, because another node may then get the slot.
pub(super) fn is_revocable(position: &Position<'_>, charge: &Charge) -> bool {
    position.is_slots && !charge.is_shadow && position.quota.on_quorum_loss == OnQuorumLoss::Deny
}

/// The most important reason for which a charge is rejected, with all charges to which that reason applies.
fn most_important_rejection(assessments: &Assessments<'_>) -> Option<HolderRejection> {
    let reason = assessments.iter().filter_map(Assessment::rejection_reason).min()?;
    let charges = assessments
        .iter()
        .enumerate()
        .filter(|(_, assessment)| assessment.rejection_reason() == Some(reason))
        .map(|(index, assessment)| (index, assessment.status))
        .collect();
    Some(HolderRejection { reason, charges })
}

/// When to check a request again. `None` if it need not wait.
fn earliest_recheck(assessments: &Assessments<'_>) -> Option<BootNs> {
    let times = assessments.iter().filter_map(|assessment| match assessment.check {
        Check::Blocked(at) | Check::Queued(at) | Check::Unready(at) => Some(at),
        _ => None,
    });
    times.min()
}

fn needs_journal_write(assessments: &Assessments<'_>) -> bool {
    assessments.iter().any(|assessment| matches!(assessment.check, Check::Local(fit) if fit.needs_write))
}
