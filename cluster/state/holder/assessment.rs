//! Decides for each charge of a request whether it fits, must wait or is rejected. Nothing is reserved here.

use std::time::Duration;

use smallvec::SmallVec;
use world::BootNs;

use super::cell::Cell;
use super::cells::Cells;
use super::local_share::LocalFit;
use super::queue::Arrival;
use super::remaining::{remaining, status};
use super::request::{Charge, RejectionReason, Request, Status};
use super::review::Context;
use crate::accounts::{Position, UNLIMITED};
use crate::ids::Key;
use crate::times::{FAILOVER_MAX, ns};

/// The default of [`Charge::wait`] for a calendar quota. It covers a failover, during which no lease can be
/// returned.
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
    /// The node's local share pays.
    Local(LocalFit),
    /// A shadow quota would have rejected the charge. It is admitted, and booked as overage.
    Overage,
    /// The charge is admitted, and no account records it.
    Uncounted,
    /// The charge needs a lease. Check again by the given time.
    Blocked(BootNs),
    /// The charge waits for its turn, or for open reservations. Check again by the given time.
    Queued(BootNs),
    /// This node cannot admit by its replica yet. Check again by the given time.
    Unready(BootNs),
    Rejected(RejectionReason),
}

pub(super) struct Assessment<'a> {
    /// The account that would pay. `None` if the replica does not have the quota or the calendar.
    pub position: Option<Position<'a>>,
    pub status: Status,
    pub check: Check,
}

impl Assessment<'_> {
    pub fn rejection_reason(&self) -> Option<RejectionReason> {
        match self.check {
            Check::Rejected(reason) => Some(reason),
            _ => None,
        }
    }

    pub fn is_exhausted(&self) -> bool {
        matches!(self.check, Check::Rejected(RejectionReason::Exhausted))
    }

    /// Whether the account that would pay belongs to `key`.
    pub fn is_for(&self, key: Key) -> bool {
        self.position.as_ref().is_some_and(|position| position.id.key == key)
    }
}

/// One per charge, in the order of the charges.
pub(super) type Assessments<'a> = SmallVec<Assessment<'a>, 2>;

impl<'a> Context<'a> {
    /// - `arrival`: `None` if the node has no room for another waiting request.
    pub(super) fn assess(
        &self,
        cells: &Cells,
        request: &Request<'_>,
        arrival: Option<Arrival>,
    ) -> Assessments<'a> {
        let mut assessments = Assessments::new();
        for charge in request.charges {
            assessments.push(self.assess_charge(cells, request, charge, arrival));
            if charge.overflow.is_some() {
                self.overflow_to_credit(cells, request, arrival, &mut assessments);
            }
        }
        assessments
    }

    /// Assesses one charge against the current account of its key.
    ///
    /// `arrival` is the request's place among the waiting requests. It is `None` if the node has no room for
    /// another waiting request, so a charge that would have to wait is rejected as `Overloaded`.
    #[inline]
    pub(super) fn assess_charge(
        &self,
        cells: &Cells,
        request: &Request<'_>,
        charge: &Charge,
        arrival: Option<Arrival>,
    ) -> Assessment<'a> {
        let position = self.accounts.position(charge.key);
        let cell = position.as_ref().and_then(|position| cells.get(position.id));
        let can_track_account =
            position.is_some() && (cell.is_some() || cells.has_room(request.tenant, charge.key));
        let has_room = || self.accounts.has_room(charge.key, || request.label_of(charge));

        let mut check = match &position {
            Some(position) if position.is_slots && position.balance.limit == UNLIMITED => Check::Uncounted,
            Some(_) if !can_track_account => Check::Rejected(RejectionReason::Overloaded),
            Some(position) if !position.exists && cell.is_none() && !has_room() => {
                Check::Rejected(RejectionReason::KeysFull)
            }
            Some(position) if self.is_ready => {
                let backed = self.with_credit(position, cell, request, charge);
                self.check_balance(backed.as_ref().unwrap_or(position), cell, charge, arrival)
            }
            // The node may not admit yet, or its replica lacks the quota or the calendar.
            _ => self.wait_until_ready(charge, arrival),
        };

        // During and shortly after an outage, the node's local share may decide instead.
        if self.local_terms.is_some()
            && let Some(assessment) = self.assess_locally(cells, request, charge, check)
        {
            return assessment;
        }

        // A shadow quota never rejects.
        if let Check::Rejected(reason) = check
            && charge.is_shadow
        {
            let can_book = reason != RejectionReason::KeysFull && can_track_account && !self.is_draining;
            check = if can_book { Check::Overage } else { Check::Uncounted };
        }

        let mut status = position.as_ref().map_or(Status::UNKNOWN, |position| status(position, cell));
        if let Some(position) = &position
            && matches!(check, Check::Rejected(RejectionReason::Exhausted))
        {
            status.remaining = status.remaining.saturating_sub(self.written_off(position));
        }
        Assessment { position, status, check }
    }

    /// Checks a charge against what its account has left, and against this node's lease and draw.
    pub(super) fn check_balance(
        &self,
        position: &Position<'_>,
        cell: Option<&Cell>,
        charge: &Charge,
        arrival: Option<Arrival>,
    ) -> Check {
        let available = cell.map_or(0, |cell| usable(position, cell));
        let shortfall = charge.amount.saturating_sub(available);
        if position.balance.limit == UNLIMITED {
            return Check::Fits { draw: shortfall };
        }

        let remaining = remaining(position, cell);
        if remaining < position.required(charge.amount) {
            let reason = if position.is_slots {
                RejectionReason::ConcurrencyExceeded
            } else {
                RejectionReason::Exhausted
            };
            return Check::Rejected(reason);
        }

        // A request with a long wait must not overtake the queue, even if this node could pay for it.
        let long_wait_recheck_at =
            arrival.and_then(|arrival| self.long_wait_recheck_at(position, remaining, charge, arrival));
        if let Some(recheck_at) = long_wait_recheck_at
            && let Some(arrival) = arrival
            && self.must_queue(position, cell, charge.amount, arrival)
        {
            return Check::Queued(recheck_at);
        }

        if shortfall == 0 || shortfall <= self.drawable(position, cell) {
            return Check::Fits { draw: shortfall };
        }

        // The charge needs a lease, and a lease needs an account in the ledger. Without a cell, the caller
        // has checked that.
        if !position.exists
            && let Some(cell) = cell
            && !self.accounts.has_room(charge.key, || cell.label.clone().unwrap_or_default())
        {
            return Check::Rejected(RejectionReason::KeysFull);
        }
        match long_wait_recheck_at {
            Some(recheck_at) => Check::Blocked(recheck_at),
            None => self.block_or_reject(position, cell, charge, arrival),
        }
    }

    /// Whether `amount` could only be paid from what unreachable nodes hold.
    pub(super) fn is_stranded(&self, position: &Position<'_>, cell: Option<&Cell>, amount: u64) -> bool {
        let stranded = self.accounts.held_by_silent_holders(position, self.age_ns);
        remaining(position, cell) - i128::from(stranded) < position.required(amount)
    }

    /// What silent nodes hold of an account with large draws. It counts as spent, like the tokens of an
    /// expired permit, because the loss ends with the minute or the hour.
    fn written_off(&self, position: &Position<'_>) -> u64 {
        // Around an outage no node can report, so silence does not show that a node is down.
        let can_nodes_report = !self.is_ledger_silent && self.local_terms.is_none();
        if !can_nodes_report || !position.balance.draws.has_large() {
            return 0;
        }
        self.accounts.held_by_silent_holders(position, self.age_ns)
    }

    /// Whether `amount` would be free if the nodes that may still be running had released their large draws.
    /// A running node does that as soon as it sees the constraint.
    fn lacks_only_large_draws(&self, position: &Position<'_>, amount: u64) -> bool {
        let balance = &position.balance;
        let unavailable = i128::from(balance.leased) + i128::from(self.written_off(position));
        balance.draws.has_large() && balance.remaining - unavailable >= position.required(amount)
    }

    /// How much this node may still take from the account without a lease.
    pub(super) fn drawable(&self, position: &Position<'_>, cell: Option<&Cell>) -> u64 {
        let size = self.id.map_or(0, |id| self.accounts.draw_size(position, id));
        size.saturating_sub(cell.map_or(0, Cell::drawn))
    }

    /// Blocks a charge that needs a lease, or rejects it once further waiting cannot help.
    /// `arrival` is `None` if the node has no room for another waiting request.
    fn block_or_reject(
        &self,
        position: &Position<'_>,
        cell: Option<&Cell>,
        charge: &Charge,
        arrival: Option<Arrival>,
    ) -> Check {
        // A node that is down releases nothing, so every request would wait in vain until the period ends.
        if remaining(position, cell) - i128::from(self.written_off(position))
            < position.required(charge.amount)
        {
            return Check::Rejected(RejectionReason::Exhausted);
        }
        let Some(arrival) = arrival else { return Check::Rejected(RejectionReason::Overloaded) };

        let wait = charge.short_wait().unwrap_or(default_wait(position, charge));
        let deadline = arrival.dequeued_at.plus(wait);
        if self.now < deadline {
            return Check::Blocked(deadline);
        }

        // However short the wait is, it is extended up to the time of a failover while a lease may still
        // arrive.
        let available = cell.map_or(0, |cell| cell.available);
        let is_obtainable = self.is_obtainable(position, available, charge.amount);
        // Other nodes return their spare leases when they see the constraint, which takes a moment.
        let constrained_since = cell.and_then(|cell| cell.constrained_since);
        let is_recall_over = constrained_since.is_some_and(|since| self.now.since(since) >= ns(RECALL_TIME));
        let may_get_lease = is_obtainable || !is_recall_over;
        if may_get_lease && self.now < arrival.dequeued_at.plus(wait.max(FAILOVER_MAX)) {
            return Check::Blocked(self.now.plus(OVERDUE_RECHECK));
        }

        Check::Rejected(self.timeout_reason(position, charge.amount, is_obtainable))
    }

    /// Why a charge got no lease in time: because of the client's limit, or because of the cluster.
    fn timeout_reason(&self, position: &Position<'_>, amount: u64, is_obtainable: bool) -> RejectionReason {
        // Nothing shows that the client is near its limit.
        if !position.balance.is_constrained {
            return RejectionReason::Undecided;
        }
        // The amount is free, but the ledger does not apply this node's reports.
        if is_obtainable && self.is_ledger_silent {
            return RejectionReason::Undecided;
        }
        // The amount would be free if the other nodes had released their draws.
        if !is_obtainable && self.lacks_only_large_draws(position, amount) {
            return RejectionReason::Undecided;
        }

        if position.is_slots { RejectionReason::ConcurrencyExceeded } else { RejectionReason::Reserved }
    }

    /// Lets a charge wait while this node cannot admit, for example before it has registered.
    /// `arrival` is `None` if the node has no room for another waiting request.
    fn wait_until_ready(&self, charge: &Charge, arrival: Option<Arrival>) -> Check {
        let Some(arrival) = arrival else { return Check::Rejected(RejectionReason::Overloaded) };
        if self.is_draining || self.has_no_quorum {
            return Check::Rejected(RejectionReason::Undecided);
        }
        // A shadow quota must not delay all traffic while the cluster has no quorum.
        if charge.is_shadow && !self.has_view_lease {
            return Check::Rejected(RejectionReason::Undecided);
        }

        let wait = charge.short_wait().unwrap_or_default().max(FAILOVER_MAX);
        let deadline = arrival.dequeued_at.plus(wait);
        if self.now < deadline {
            Check::Unready(deadline)
        } else {
            Check::Rejected(RejectionReason::Undecided)
        }
    }
}

fn default_wait(position: &Position<'_>, charge: &Charge) -> Duration {
    if charge.is_shadow {
        // A limit that is only being tried must not queue requests behind each other.
        Duration::ZERO
    } else if position.is_slots {
        SLOT_WAIT
    } else {
        BUDGET_WAIT
    }
}

/// What a cell may spend. Idle slots are not used while the nodes hold more than the limit, which happens
/// after the limit was lowered.
fn usable(position: &Position<'_>, cell: &Cell) -> u64 {
    if position.is_overdrawn(cell.available) {
        return 0;
    }
    if position.is_slots && position.balance.free < 0 { 0 } else { cell.available }
}
