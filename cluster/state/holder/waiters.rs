//! Requests that wait for a lease. They are served oldest first, and hold no reservation meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use config::ids::TenantId;
use smallvec::SmallVec;
use world::BootNs;
use world::capacity::{Holdings, Usage, is_within_share};

use super::Holder;
use super::admission::Waiting;
use super::assessment::{Assessments, Check};
use super::cell::{Cell, WAITERS_EXAMINED_MAX};
use super::cells::Cells;
use super::queue::Arrival;
use super::request::{Charge, Decision, HolderRejection, Owner, RejectionReason, Request, Status, Ticket};
use crate::accounts::{AccountId, Label};

/// Increases in the order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterId(u64);

/// A [`Request`] that owns its data.
#[derive(Debug)]
struct WaitingRequest {
    tenant: Option<TenantId>,
    charges: Vec<Charge>,
    labels: Vec<Label>,
    owner: Option<Owner>,
}

#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
struct Waiter {
    request: Arc<WaitingRequest>,
    arrival: Arrival,
    recheck_at: BootNs,
    /// The cells in which the request is parked, with the amounts that it adds to their `wanted`.
    cells: SmallVec<(AccountId, u64), 2>,
}

#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Waiters {
    by_id: BTreeMap<WaiterId, Waiter>,
    last_id: u64,
    /// The latest [`Arrival::second`].
    last_second: u64,
    /// The account in whose queue a request is.
    queued: BTreeMap<WaiterId, AccountId>,
    timers: BTreeSet<(BootNs, WaiterId)>,
    /// The requests that wait for this node to become ready.
    unready: BTreeSet<WaiterId>,
    /// The requests in `unready` must be checked again.
    is_unready_due: bool,
    /// The accounts that block a request.
    contended: BTreeSet<AccountId>,
    /// The accounts whose blocked requests must be checked again.
    due: BTreeSet<AccountId>,
    decisions: Vec<(WaiterId, Decision)>,
    owners: Holdings<Owner>,
    waiters_max: u64,
}

impl Waiters {
    pub fn new(waiters_max: u64) -> Self {
        Self {
            by_id: BTreeMap::new(),
            last_id: 0,
            last_second: 0,
            queued: BTreeMap::new(),
            timers: BTreeSet::new(),
            unready: BTreeSet::new(),
            is_unready_due: false,
            contended: BTreeSet::new(),
            due: BTreeSet::new(),
            decisions: Vec::new(),
            owners: Holdings::default(),
            waiters_max,
        }
    }

    pub fn usage(&self) -> Usage {
        Usage::new(self.owners.total(), self.waiters_max, self.owners.largest())
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    fn has_room(&self, owner: &Owner) -> bool {
        is_within_share(self.owners.held(owner), self.owners.total(), self.waiters_max)
    }

    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    pub fn contended(&self) -> Vec<AccountId> {
        self.contended.iter().copied().collect()
    }

    pub fn schedule_recheck(&mut self, id: AccountId) {
        self.due.insert(id);
    }

    pub fn schedule_recheck_of_unready(&mut self) {
        self.is_unready_due = !self.unready.is_empty();
    }

    pub fn schedule_recheck_of_all(&mut self) {
        self.due.extend(&self.contended);
        self.schedule_recheck_of_unready();
    }

    /// Records what a waiter waits for.
    pub fn park(
        &mut self,
        id: WaiterId,
        recheck_at: BootNs,
        cells: &mut Cells,
        request: &Request<'_>,
        assessments: &Assessments<'_>,
    ) {
        let Some(waiter) = self.by_id.get_mut(&id) else { return };
        waiter.recheck_at = recheck_at;
        self.timers.insert((recheck_at, id));

        // A queued request is parked in that one account, and no account leases anything for it.
        let queued_index =
            assessments.iter().position(|assessment| matches!(assessment.check, Check::Queued(_)));
        if let Some(index) = queued_index
            && let Some(position) = &assessments[index].position
        {
            let (cell, _) = cells.open(position, request.tenant, || (request.label)(index));
            cell.queued.insert(id, waiter.arrival.second);
            self.queued.insert(id, position.id);
            self.contended.insert(position.id);
            waiter.cells.push((position.id, 0));
            return;
        }

        for (index, (charge, assessment)) in request.charges.iter().zip(assessments).enumerate() {
            if matches!(assessment.check, Check::Unready(_)) {
                self.unready.insert(id);
                continue;
            }
            let Some(position) = &assessment.position else { continue };

            let cell = match assessment.check {
                Check::Blocked(_) => {
                    let (cell, _) = cells.open(position, request.tenant, || (request.label)(index));
                    cell.blocked.insert(id, charge.amount);
                    cell.last_request_at = cell.last_request_at.max(waiter.arrival.at);
                    self.contended.insert(position.id);
                    cell
                }
                // The cell should keep this amount while the request waits for its other charges.
                Check::Fits { .. } => {
                    let Some((cell, _)) = cells.get_mut(position.id) else { continue };
                    cell
                }
                _ => continue,
            };
            cell.wanted = cell.wanted.saturating_add(charge.amount);
            waiter.cells.push((position.id, charge.amount));
        }
    }

    /// Undoes [`Waiters::park`]. Returns the request, and the accounts that it waited on.
    fn unpark(
        &mut self,
        id: WaiterId,
        cells: &mut Cells,
    ) -> Option<(Arc<WaitingRequest>, SmallVec<AccountId, 2>)> {
        let waiter = self.by_id.get_mut(&id)?;
        self.timers.remove(&(waiter.recheck_at, id));
        self.unready.remove(&id);
        self.queued.remove(&id);

        let mut accounts = SmallVec::new();
        for (account, amount) in waiter.cells.drain(..) {
            accounts.push(account);
            let Some((cell, _)) = cells.get_mut(account) else {
                self.contended.remove(&account);
                continue;
            };

            cell.wanted = cell.wanted.saturating_sub(amount);
            cell.blocked.remove(&id);
            cell.queued.remove(&id);
            if !cell.is_contended() {
                self.contended.remove(&account);
            }
        }
        Some((Arc::clone(&waiter.request), accounts))
    }

    fn insert(&mut self, request: WaitingRequest, arrival: Arrival) {
        if let Some(owner) = &request.owner {
            self.owners.add(owner, 1);
        }
        let waiter =
            Waiter { request: Arc::new(request), arrival, recheck_at: arrival.at, cells: SmallVec::new() };
        self.by_id.insert(arrival.id, waiter);
    }

    fn remove(&mut self, id: WaiterId) {
        let Some(waiter) = self.by_id.remove(&id) else { return };
        if let Some(owner) = &waiter.request.owner {
            self.owners.release(owner, 1);
        }
    }
}

impl Holder {
    /// The place of a request that arrives now, behind all requests that wait on this node.
    pub(super) fn next_arrival(&self, now: BootNs) -> Arrival {
        let cluster_time = self.accounts.time_after(now.since(self.observed_at));
        let second = Duration::from_nanos(cluster_time.0).as_secs();
        Arrival {
            at: now,
            dequeued_at: now,
            id: WaiterId(self.waiters.last_id + 1),
            second: second.max(self.waiters.last_second),
        }
    }

    /// Lets a request wait. Its decision comes from [`Holder::take_verdicts`], possibly at once.
    pub fn enqueue(&mut self, now: BootNs, request: &Request<'_>) -> WaiterId {
        self.serve(now);

        let arrival = self.next_arrival(now);
        let id = arrival.id;
        self.waiters.last_id = id.0;
        self.waiters.last_second = arrival.second;

        // Without room to wait, the request is admitted or rejected at once.
        let owner = request.charges.first().map(|charge| Owner::of(request.tenant, charge.key));
        if let Some(owner) = &owner
            && !self.waiters.has_room(owner)
        {
            if let Some(decision) = self.decide(now, request, Waiting::NoRoom) {
                self.waiters.decisions.push((id, decision));
            }
            return id;
        }

        let request = WaitingRequest {
            tenant: request.tenant.cloned(),
            charges: request.charges.to_vec(),
            labels: (0..request.charges.len()).map(request.label).collect(),
            owner,
        };
        // The first waiter starts the short polling interval.
        self.needs_poll |= self.waiters.is_empty();
        self.waiters.insert(request, arrival);

        let mut to_review = BTreeSet::new();
        self.recheck_waiter(now, id, &mut to_review);
        self.review_all(now, to_review);
        id
    }

    /// Whether a request is waiting because of this charge, and not only because of its other charges.
    pub fn waits_for(&self, id: WaiterId, charge: &Charge) -> bool {
        let Some(waiter) = self.waiters.by_id.get(&id) else { return false };
        if self.waiters.unready.contains(&id) {
            return true;
        }

        let is_waiting_in = |cell: &Cell| cell.blocked.contains_key(&id) || cell.queued.contains_key(&id);
        let accounts = waiter.cells.iter().map(|(account, _)| *account);
        accounts
            .filter(|account| account.key == charge.key || Some(account.key) == charge.overflow)
            .any(|account| self.cells.inspect(account, |cell| cell.is_some_and(is_waiting_in)))
    }

    /// Withdraws a request. Does nothing if it already has a decision.
    pub fn cancel(&mut self, id: WaiterId) {
        if let Some((_, accounts)) = self.waiters.unpark(id, &mut self.cells) {
            self.waiters.due.extend(accounts);
            self.waiters.remove(id);
        }
    }

    /// Whether [`Holder::serve`] has anything to do.
    pub fn has_waiters_to_serve(&self) -> bool {
        self.waiters.is_unready_due || !self.waiters.due.is_empty()
    }

    /// The decisions of requests that have waited.
    pub fn take_verdicts(&mut self) -> Vec<(WaiterId, Decision)> {
        std::mem::take(&mut self.waiters.decisions)
    }

    /// Checks the waiting requests whose situation has changed.
    pub fn serve(&mut self, now: BootNs) {
        self.drop_slots_if_expired(now);
        if !self.has_waiters_to_serve() {
            return;
        }

        let mut to_review = std::mem::take(&mut self.waiters.due);
        // Serving a request adds its other accounts to `to_review`, so the loop runs over a copy.
        for account in to_review.clone() {
            // No request waits for a lent cell.
            if self.cells.is_lent(account) {
                continue;
            }
            self.serve_blocked(now, account, &mut to_review);
            self.serve_queued(now, account, &mut to_review);
        }

        let is_unready_due = std::mem::take(&mut self.waiters.is_unready_due);
        if is_unready_due && self.ready_id(now).is_some() {
            for id in self.waiters.unready.clone() {
                self.recheck_waiter(now, id, &mut to_review);
            }
        }

        self.review_all(now, to_review);
    }

    /// Checks the requests that wait for a lease of `account`, oldest first. Stops after a few requests that
    /// stay blocked, so that a long backlog costs no more than a short one.
    fn serve_blocked(&mut self, now: BootNs, account: AccountId, to_review: &mut BTreeSet<AccountId>) {
        let mut from = WaiterId(0);
        let mut still_blocked = 0;
        while let Some(cell) = self.cells.get(account) {
            // In a budget, a later and smaller request may still fit. Slots all have the same size.
            let still_blocked_max = if cell.is_slots { 1 } else { WAITERS_EXAMINED_MAX };
            if still_blocked >= still_blocked_max {
                break;
            }
            let Some((&id, _)) = cell.blocked.range(from..).next() else { break };
            from = WaiterId(id.0 + 1);

            self.recheck_waiter(now, id, to_review);
            if self.cells.get(account).is_some_and(|cell| cell.blocked.contains_key(&id)) {
                still_blocked += 1;
            }
        }
    }

    /// Checks the requests in the queue of `account`, oldest first, until one of them stays in the queue.
    fn serve_queued(&mut self, now: BootNs, account: AccountId, to_review: &mut BTreeSet<AccountId>) {
        while let Some(cell) = self.cells.get(account)
            && let Some(&first) = cell.queued.keys().next()
        {
            self.recheck_waiter(now, first, to_review);
            if self.waiters.queued.get(&first) == Some(&account) {
                break;
            }
        }
    }

    /// Checks the requests whose timers have expired.
    pub(super) fn serve_timers(&mut self, now: BootNs) {
        let timers = self.waiters.timers.iter();
        let expired: Vec<_> = timers.take_while(|(at, _)| *at <= now).map(|(_, id)| *id).collect();

        let mut to_review = BTreeSet::new();
        for id in expired {
            self.recheck_waiter(now, id, &mut to_review);
        }
        self.review_all(now, to_review);
    }

    /// Admits or rejects a waiting request, or parks it again. Adds the accounts that need a review to
    /// `to_review`.
    fn recheck_waiter(&mut self, now: BootNs, id: WaiterId, to_review: &mut BTreeSet<AccountId>) {
        let queued_in = self.waiters.queued.get(&id).copied();
        let Some(waiter) = self.waiters.by_id.get_mut(&id) else { return };
        // Time in a queue does not count against the short waits of the other charges.
        if queued_in.is_some() {
            waiter.arrival.dequeued_at = now;
        }
        let arrival = waiter.arrival;

        let Some((waiting, accounts)) = self.waiters.unpark(id, &mut self.cells) else { return };
        to_review.extend(accounts);

        let label = |index: usize| waiting.labels[index].clone();
        let request = Request { tenant: waiting.tenant.as_ref(), charges: &waiting.charges, label: &label };
        match self.decide(now, &request, Waiting::Enqueued(arrival)) {
            Some(decision) => {
                self.waiters.remove(id);
                self.waiters.decisions.push((id, decision));
            }
            None => {
                let parked_in = &self.waiters.by_id[&id].cells;
                to_review.extend(parked_in.iter().map(|(account, _)| *account));
            }
        }

        // If the request has left its queue, it is the next request's turn.
        if let Some(account) = queued_in
            && self.waiters.queued.get(&id) != Some(&account)
        {
            self.waiters.schedule_recheck(account);
        }
    }

    /// Ends all waits, because this holder cannot get leases any more. Requests with only shadow charges
    /// pass.
    pub(super) fn reject_waiters(&mut self) {
        for id in self.waiters.by_id.keys().copied().collect::<Vec<_>>() {
            let Some((waiting, _)) = self.waiters.unpark(id, &mut self.cells) else { continue };
            self.waiters.remove(id);

            let enforced = waiting.charges.iter().enumerate().filter(|(_, charge)| !charge.is_shadow);
            let charges: Vec<_> = enforced.map(|(index, _)| (index, Status::UNKNOWN)).collect();
            let decision = if charges.is_empty() {
                Ok(waiting.charges.iter().map(Ticket::uncounted).collect())
            } else {
                Err(HolderRejection { reason: RejectionReason::Undecided, charges })
            };

            self.count_decision(&waiting.charges, &decision);
            self.waiters.decisions.push((id, decision));
        }
    }
}
