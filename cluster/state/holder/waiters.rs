//! Requests that wait for a lease. They are served oldest first, and hold no reservation meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use config::ids::TenantId;
use smallvec::SmallVec;
use world::BootNs;
use world::capacity::{Holdings, Usage, is_within_share};

use super::Holder;
use super::admission::{Assessments, Check};
use super::cell::WAITERS_EXAMINED_MAX;
use super::cells::Cells;
use super::queue::Arrival;
use super::request::{Charge, Decision, HolderRejection, Owner, RejectionReason, Request, Status};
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
struct Waiter {
    request: Arc<WaitingRequest>,
    arrival: Arrival,
    recheck_at: BootNs,
    /// The cells that count it in `wanted`, with the amounts.
    cells: SmallVec<[(AccountId, u64); 2]>,
}

#[derive(Debug)]
pub(super) struct Waiters {
    by_id: BTreeMap<WaiterId, Waiter>,
    last_id: u64,
    /// The latest [`Arrival::second`].
    last_second: u64,
    /// The account in whose queue a request is.
    queued: BTreeMap<WaiterId, AccountId>,
    timers: BTreeSet<(BootNs, WaiterId)>,
    /// Those that wait for this node to become ready.
    unready: BTreeSet<WaiterId>,
    is_unready_due: bool,
    /// The accounts that block a request.
    contended: BTreeSet<AccountId>,
    /// The accounts whose blocked requests must be checked again.
    due: BTreeSet<AccountId>,
    verdicts: Vec<(WaiterId, Decision)>,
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
            verdicts: Vec::new(),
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

    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    pub fn contended(&self) -> Vec<AccountId> {
        self.contended.iter().copied().collect()
    }

    pub fn recheck(&mut self, id: AccountId) {
        self.due.insert(id);
    }

    pub fn recheck_unready(&mut self) {
        self.is_unready_due = !self.unready.is_empty();
    }

    pub fn recheck_all(&mut self) {
        self.due.extend(&self.contended);
        self.recheck_unready();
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
        if let Some(index) = assessments.iter().position(|it| matches!(it.check, Check::Queued(_)))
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
            let (cell, account) = match (assessment.check, &assessment.position) {
                (Check::Blocked(_), Some(position)) => {
                    let (cell, _) = cells.open(position, request.tenant, || (request.label)(index));
                    cell.blocked.insert(id, charge.amount);
                    cell.last_request_at = cell.last_request_at.max(waiter.arrival.at);
                    self.contended.insert(position.id);
                    (cell, position.id)
                }
                (Check::Fits { .. }, Some(position)) => match cells.get_mut(position.id) {
                    Some((cell, _)) => (cell, position.id),
                    None => continue,
                },
                (Check::Unready(_), _) => {
                    self.unready.insert(id);
                    continue;
                }
                _ => continue,
            };
            cell.wanted = cell.wanted.saturating_add(charge.amount);
            waiter.cells.push((account, charge.amount));
        }
    }

    /// Undoes [`Waiters::park`]. Returns the request, and the accounts that it waited on.
    fn unpark(
        &mut self,
        id: WaiterId,
        cells: &mut Cells,
    ) -> Option<(Arc<WaitingRequest>, SmallVec<[AccountId; 2]>)> {
        let waiter = self.by_id.get_mut(&id)?;
        self.timers.remove(&(waiter.recheck_at, id));
        self.unready.remove(&id);
        self.queued.remove(&id);
        let mut accounts = SmallVec::new();
        for (account, amount) in waiter.cells.drain(..) {
            accounts.push(account);
            let cell = cells.get_mut(account).map(|(cell, _)| cell);
            let is_contended = cell.is_some_and(|cell| {
                cell.wanted = cell.wanted.saturating_sub(amount);
                cell.blocked.remove(&id);
                cell.queued.remove(&id);
                cell.is_contended()
            });
            if !is_contended {
                self.contended.remove(&account);
            }
        }
        Some((Arc::clone(&waiter.request), accounts))
    }

    fn remove(&mut self, id: WaiterId) {
        if let Some(owner) = self.by_id.remove(&id).as_ref().and_then(|waiter| waiter.request.owner.as_ref())
        {
            self.owners.release(owner, 1);
        }
    }
}

impl Holder {
    pub(super) fn next_arrival(&self, now: BootNs) -> Arrival {
        let time = Duration::from_nanos(self.accounts.time_after(now.since(self.observed_at)).0);
        Arrival {
            at: now,
            dequeued_at: now,
            id: WaiterId(self.waiters.last_id + 1),
            second: time.as_secs().max(self.waiters.last_second),
        }
    }

    /// Lets a request wait. Its verdict comes from [`Holder::take_verdicts`], possibly at once.
    pub fn enqueue(&mut self, now: BootNs, request: &Request<'_>) -> WaiterId {
        self.serve(now);
        let arrival = self.next_arrival(now);
        let id = arrival.id;
        let waiters = &mut self.waiters;
        waiters.last_id = id.0;
        waiters.last_second = arrival.second;
        let owner = request.charges.first().map(|charge| Owner::of(request.tenant, charge.key));
        if let Some(owner) = &owner {
            if !is_within_share(waiters.owners.held(owner), waiters.owners.total(), waiters.waiters_max) {
                let verdict = self.decide(now, request, None, None);
                self.waiters.verdicts.extend(verdict.map(|verdict| (id, verdict)));
                return id;
            }
            waiters.owners.add(owner, 1);
        }
        let request = WaitingRequest {
            tenant: request.tenant.cloned(),
            charges: request.charges.to_vec(),
            labels: (0..request.charges.len()).map(request.label).collect(),
            owner,
        };
        // The first waiter starts the short polling interval.
        self.needs_poll |= waiters.is_empty();
        waiters.by_id.insert(
            id,
            Waiter { request: Arc::new(request), arrival, recheck_at: now, cells: SmallVec::new() },
        );
        let mut touched = BTreeSet::new();
        self.recheck_waiter(now, id, &mut touched);
        touched.into_iter().for_each(|account| self.review(now, account));
        id
    }

    /// Whether a request is waiting because of this charge, and not only because of its other charges.
    pub fn waits_for(&self, id: WaiterId, charge: &Charge) -> bool {
        let Some(waiter) = self.waiters.by_id.get(&id) else { return false };
        if self.waiters.unready.contains(&id) {
            return true;
        }

        let accounts = waiter.cells.iter().map(|(account, _)| *account);
        accounts
            .filter(|account| account.key == charge.key || Some(account.key) == charge.overflow)
            .filter_map(|account| self.cells.get(account))
            .any(|cell| cell.blocked.contains_key(&id) || cell.queued.contains_key(&id))
    }

    /// Withdraws a request. Does nothing if it already has a verdict.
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

    /// The verdicts of requests that have waited.
    pub fn take_verdicts(&mut self) -> Vec<(WaiterId, Decision)> {
        std::mem::take(&mut self.waiters.verdicts)
    }

    /// Checks the waiting requests whose situation has changed.
    pub fn serve(&mut self, now: BootNs) {
        self.expire_slots(now);
        if !self.has_waiters_to_serve() {
            return;
        }
        let mut touched = std::mem::take(&mut self.waiters.due);
        for account in touched.clone() {
            self.serve_account(now, account, &mut touched);
        }
        if std::mem::take(&mut self.waiters.is_unready_due) && self.ready_id(now).is_some() {
            for id in self.waiters.unready.clone() {
                self.recheck_waiter(now, id, &mut touched);
            }
        }
        touched.into_iter().for_each(|account| self.review(now, account));
    }

    /// Stops after a few requests that stay blocked, so that a long queue costs no more than a short one.
    fn serve_account(&mut self, now: BootNs, account: AccountId, touched: &mut BTreeSet<AccountId>) {
        let mut from = WaiterId(0);
        let mut still_blocked = 0;
        while let Some(cell) = self.cells.get(account)
            && still_blocked < if cell.is_slots { 1 } else { WAITERS_EXAMINED_MAX }
            && let Some((&id, _)) = cell.blocked.range(from..).next()
        {
            from = WaiterId(id.0 + 1);
            self.recheck_waiter(now, id, touched);
            still_blocked +=
                usize::from(self.cells.get(account).is_some_and(|cell| cell.blocked.contains_key(&id)));
        }
        while let Some(&first) = self.cells.get(account).and_then(|cell| cell.queued.keys().next()) {
            self.recheck_waiter(now, first, touched);
            if self.waiters.queued.get(&first) == Some(&account) {
                break;
            }
        }
    }

    /// Checks the requests whose timers have expired.
    pub(super) fn serve_timers(&mut self, now: BootNs) {
        let expired = self.waiters.timers.iter().take_while(|(at, _)| *at <= now);
        let mut touched = BTreeSet::new();
        for id in expired.map(|(_, id)| *id).collect::<Vec<_>>() {
            self.recheck_waiter(now, id, &mut touched);
        }
        touched.into_iter().for_each(|account| self.review(now, account));
    }

    /// Adds the accounts that need a review to `touched`.
    fn recheck_waiter(&mut self, now: BootNs, id: WaiterId, touched: &mut BTreeSet<AccountId>) {
        let queue = self.waiters.queued.get(&id).copied();
        let Some(waiter) = self.waiters.by_id.get_mut(&id) else { return };
        if queue.is_some() {
            waiter.arrival.dequeued_at = now;
        }
        let arrival = waiter.arrival;
        let Some((waiting, accounts)) = self.waiters.unpark(id, &mut self.cells) else { return };
        touched.extend(accounts);
        let label = |index: usize| waiting.labels[index].clone();
        let request = Request { tenant: waiting.tenant.as_ref(), charges: &waiting.charges, label: &label };
        match self.decide(now, &request, Some(arrival), Some(id)) {
            Some(verdict) => {
                self.waiters.remove(id);
                self.waiters.verdicts.push((id, verdict));
            }
            None => touched.extend(self.waiters.by_id[&id].cells.iter().map(|(account, _)| *account)),
        }
        let left = queue.filter(|account| self.waiters.queued.get(&id) != Some(account));
        self.waiters.due.extend(left);
    }

    /// Ends all waits, because this holder cannot get leases any more. Requests with only shadow charges pass.
    pub(super) fn deny_waiters(&mut self) {
        for id in self.waiters.by_id.keys().copied().collect::<Vec<_>>() {
            let Some((waiting, _)) = self.waiters.unpark(id, &mut self.cells) else { continue };
            self.waiters.remove(id);
            let enforced = waiting.charges.iter().enumerate().filter(|(_, charge)| !charge.is_shadow);
            let charges: Vec<_> = enforced.map(|(index, _)| (index, Status::UNKNOWN)).collect();
            let verdict = match charges.is_empty() {
                true => Ok(waiting.charges.iter().map(super::Ticket::uncounted).collect()),
                false => Err(HolderRejection { reason: RejectionReason::Undecided, charges }),
            };
            self.count(&waiting.charges, &verdict);
            self.waiters.verdicts.push((id, verdict));
        }
    }
}
