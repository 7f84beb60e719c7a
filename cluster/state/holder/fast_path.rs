//! Admits, rejects and settles requests without the holder's lock (docs/internals/accounts.md).
//!
//! The holder lends cells to a sharded table. A cell is moved and never copied, so no unit can be spent
//! twice. The fast path only admits what fits at once, by the holder's own rules, and rejects what the
//! replica shows as exhausted. In every other case it changes nothing, and the caller turns to the holder.
//!
//! A request may have read newer accounts than the holder has. If those already include the cell's pending
//! report, its usage counts twice and its new lease not at all, so less fits, and never more.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use smallvec::SmallVec;
use world::BootNs;
use world::shards::{ShardGuard, Shards};

use super::admission::is_revocable;
use super::assessment::Check;
use super::cell::Cell;
use super::cells::ReportQueue;
use super::exhaustion;
use super::overflow::paying_credit;
use super::remaining::{remaining, status};
use super::request::{Charge, Decision, Funding, QuotaCounters, Settlement, Status, Ticket, Tickets};
use super::review::Context;
use super::settlement::settle_budget;
use crate::accounts::{AccountId, Accounts, HolderId, Position, UNLIMITED};
use crate::ids::{Key, LimitId, RaftId};

const SHARDS: usize = 64;
const IS_LENT: &str = "the holder locks only cells that it has lent";

/// The holder that has lent a cell.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lender {
    pub node: RaftId,
    pub id: HolderId,
    pub generation: u64,
    pub slot_epoch: u64,
}

impl Lender {
    /// The context of a node that has a quorum and a view lease. The age of the accounts and overdue
    /// reports matter only to charges that do not fit at once.
    fn context(self, now: BootNs, accounts: &Accounts) -> Context<'_> {
        Context {
            now,
            accounts,
            age_ns: 0,
            id: Some(self.id),
            has_view_lease: true,
            is_cut_off: false,
            has_no_quorum: false,
            local_terms: None,
            is_ready: true,
            is_draining: false,
            is_ledger_silent: false,
            generation: self.generation,
            slot_epoch: self.slot_epoch,
        }
    }
}

#[derive(Debug)]
struct Loan {
    cell: Box<Cell>,
    lender: Lender,
}

impl Loan {
    /// The figures for response headers, in which no usage counts twice.
    fn status(&self, accounts: &Accounts, position: &Position<'_>) -> Status {
        let cell = &*self.cell;
        let is_pending_report_applied = cell.in_flight.is_some()
            && accounts.holder_on(self.lender.node).is_some_and(|record| record.seq >= cell.report_seq);
        if !is_pending_report_applied {
            return status(position, Some(cell));
        }

        let after_report = Cell {
            available: cell.available,
            reserved: cell.reserved,
            unreported: cell.unreported.clone(),
            leased: accounts.lease(position.id, self.lender.id),
            ..Cell::default()
        };
        status(position, Some(&after_report))
    }
}

#[derive(Debug, Default)]
struct Shard {
    loans: BTreeMap<AccountId, Loan>,
    /// The cells that have become due, until the holder collects them.
    queue: ReportQueue,
    /// `admitted`, `used` and `exhausted` of the fast path. `slots_in_use` includes the holder's slots,
    /// because either side can release a slot that the other has taken.
    counters: BTreeMap<LimitId, QuotaCounters>,
}

impl Shard {
    fn count_slot(&mut self, quota: LimitId, change: i64) {
        let counters = self.counters.entry(quota).or_default();
        counters.slots_in_use = counters.slots_in_use.saturating_add_signed(change);
    }

    /// How much a charge must draw. `None` if the holder must decide.
    fn check(
        &self,
        now: BootNs,
        accounts: &Accounts,
        position: &Position<'_>,
        charge: &Charge,
    ) -> Option<u64> {
        let loan = self.loans.get(&position.id)?;
        // Newer accounts than the holder's may count it as crashed.
        if accounts.holder_on(loan.lender.node)?.id != loan.lender.id {
            return None;
        }

        // Queues, credit and overdrafts apply to the last units.
        let cell = Some(&*loan.cell);
        if position.balance.is_constrained || remaining(position, cell) < i128::from(charge.amount) {
            return None;
        }

        match loan.lender.context(now, accounts).check_balance(position, cell, charge, None) {
            Check::Fits { draw } => Some(draw),
            _ => None,
        }
    }

    /// Reserves a charge for which [`Shard::check`] has returned `draw`.
    fn reserve(
        &mut self,
        now: BootNs,
        accounts: &Accounts,
        position: &Position<'_>,
        charge: &Charge,
        draw: u64,
    ) -> Ticket {
        let loan = self.loans.get_mut(&position.id).expect("the shard has stayed locked since the check");
        let mut ticket = Ticket {
            account: position.id,
            status: loan.status(accounts, position),
            terms: accounts.admission_terms(position),
            funding: Funding::Reserved,
            is_slot: position.is_slots,
            is_revocable: is_revocable(position, charge),
            generation: loan.lender.generation,
            slot_epoch: loan.lender.slot_epoch,
            ..Ticket::uncounted(charge)
        };
        ticket.deduct_from_status();

        let cell = &mut *loan.cell;
        cell.open += 1;
        cell.last_request_at = now;
        let urgency = loan.lender.context(now, accounts).reserve_in_cell(position, cell, charge.amount, draw);
        self.queue.push(position.id, cell, urgency);

        if position.is_slots {
            self.count_slot(position.id.key.limit, 1);
        }
        ticket
    }
}

/// A lent cell whose shard the holder has locked.
pub(super) struct LockedCell<'a> {
    shard: ShardGuard<'a, Shard>,
    id: AccountId,
}

impl LockedCell<'_> {
    pub fn cell(&mut self) -> &mut Cell {
        &mut self.shard.loans.get_mut(&self.id).expect(IS_LENT).cell
    }

    pub fn reclaim(mut self) -> Box<Cell> {
        self.shard.loans.remove(&self.id).expect(IS_LENT).cell
    }
}

/// The result of [`FastPath::try_reserve`].
#[derive(Debug)]
pub struct FastDecision {
    pub decision: Decision,
    /// [`Holder::poll`](super::Holder::poll) must be called now.
    pub needs_poll: bool,
}

/// The cells that the holder has lent. All threads share it.
#[derive(Debug)]
pub struct FastPath {
    shards: Shards<Shard>,
    /// See [`FastPath::require_version`].
    version_min: AtomicU64,
    /// When the concurrency slots of the lent cells expire, as a [`BootNs`].
    slots_until: AtomicU64,
    /// A poll will follow anyway, so further urgent cells need none of their own.
    is_poll_expected: AtomicBool,
}

impl FastPath {
    pub(super) fn new() -> Self {
        Self {
            shards: Shards::new(SHARDS, |_| Shard::default()),
            version_min: AtomicU64::new(0),
            slots_until: AtomicU64::new(0),
            is_poll_expected: AtomicBool::new(false),
        }
    }

    fn shard_of(&self, key: Key) -> usize {
        self.shards.index_of(key.value)
    }

    /// Reserves all charges, whose keys must be distinct, or rejects the request. `None` if the holder must
    /// decide; nothing is reserved then.
    ///
    /// The node must not be in an outage, and must have a view lease at `now`. The caller must read that
    /// lease *before* `accounts`.
    pub fn try_reserve(&self, now: BootNs, accounts: &Accounts, charges: &[Charge]) -> Option<FastDecision> {
        let [charge] = charges else { return self.try_decide(now, accounts, charges) };
        let mut position = accounts.position(charge.key)?;
        if position.balance.remaining < charge.amount.into() {
            match paying_credit(accounts, charge, &position) {
                Some(credit) if credit.balance.remaining >= charge.amount.into() => position = credit,
                _ => return self.try_decide(now, accounts, charges),
            }
        }

        let mut shard = self.shards.lock(self.shard_of(position.id.key));
        if self.is_outdated(accounts) || self.lacks_slots(now, &position) {
            return None;
        }
        let draw = shard.check(now, accounts, &position, charge)?;

        let mut tickets = Tickets::new();
        tickets.push(shard.reserve(now, accounts, &position, charge, draw));
        Some(FastDecision { decision: Ok(tickets), needs_poll: self.claim_poll(&shard) })
    }

    /// The general case of [`FastPath::try_reserve`]: several charges, or an exhausted quota.
    fn try_decide(&self, now: BootNs, accounts: &Accounts, charges: &[Charge]) -> Option<FastDecision> {
        let mut positions = SmallVec::<Position<'_>, 4>::new();
        for charge in charges {
            positions.push(accounts.position(charge.key)?);
        }

        if let Some(rejection) = exhaustion::rejection(accounts, charges, &positions) {
            for (index, _) in &rejection.charges {
                let key = charges[*index].key;
                let mut shard = self.shards.lock(self.shard_of(key));
                shard.counters.entry(key.limit).or_default().count_rejection(rejection.reason);
            }
            return Some(FastDecision { decision: Err(rejection), needs_poll: false });
        }

        for (index, charge) in charges.iter().enumerate() {
            let Some(credit) = paying_credit(accounts, charge, &positions[index]) else { continue };
            // Two charges of one account would each be checked against its whole lease.
            if positions.iter().any(|position| position.id == credit.id) {
                return None;
            }
            positions[index] = credit;
        }

        self.try_reserve_several(now, accounts, charges, &positions)
    }

    /// Holds the shards of all charges from the first check to the last reservation.
    ///
    /// - `positions`: the account that pays for each charge.
    fn try_reserve_several(
        &self,
        now: BootNs,
        accounts: &Accounts,
        charges: &[Charge],
        positions: &[Position<'_>],
    ) -> Option<FastDecision> {
        // Locking in ascending order rules out deadlocks.
        let mut indexes: SmallVec<usize, 4> =
            positions.iter().map(|position| self.shard_of(position.id.key)).collect();
        indexes.sort_unstable();
        indexes.dedup();
        let mut locked: SmallVec<_, 4> = indexes.iter().map(|index| self.shards.lock(*index)).collect();
        let place_of = |key: Key| indexes.partition_point(|index| *index < self.shard_of(key));
        if self.is_outdated(accounts) || positions.iter().any(|position| self.lacks_slots(now, position)) {
            return None;
        }

        let mut draws = SmallVec::<u64, 4>::new();
        for (charge, position) in charges.iter().zip(positions) {
            let shard: &Shard = &locked[place_of(position.id.key)];
            draws.push(shard.check(now, accounts, position, charge)?);
        }

        let mut tickets = Tickets::new();
        let mut needs_poll = false;
        for ((charge, position), draw) in charges.iter().zip(positions).zip(draws) {
            let shard: &mut Shard = &mut locked[place_of(position.id.key)];
            tickets.push(shard.reserve(now, accounts, position, charge, draw));
            needs_poll |= self.claim_poll(shard);
        }
        Some(FastDecision { decision: Ok(tickets), needs_poll })
    }

    /// Bars older accounts. The holder calls this before it acts on `version`, because a request with older
    /// accounts could then spend a renewed draw twice, or draw after a report has confirmed a constraint.
    pub(super) fn require_version(&self, version: u64) {
        self.version_min.store(version, Ordering::SeqCst);
    }

    /// Must be called *after* locking the shards. Then either the request sees the holder's new version, or
    /// the holder sees the request's reservation.
    fn is_outdated(&self, accounts: &Accounts) -> bool {
        accounts.version() < self.version_min.load(Ordering::SeqCst)
    }

    /// `None` bars all slots. The holder sets that before it reclaims the cells of expired slots.
    pub(super) fn set_slots_until(&self, until: Option<BootNs>) {
        self.slots_until.store(until.map_or(0, |until| until.0), Ordering::SeqCst);
    }

    /// Whether only the holder can decide about a concurrency limit, because this node's slots have expired
    /// or the key has no limit. Must be called *after* locking the shard, so that a later renewal cannot
    /// apply to an expired loan.
    fn lacks_slots(&self, now: BootNs, position: &Position<'_>) -> bool {
        position.is_slots
            && (position.balance.limit == UNLIMITED || now.0 >= self.slots_until.load(Ordering::SeqCst))
    }

    /// Whether the caller must trigger a poll for the urgent cells of a shard.
    fn claim_poll(&self, shard: &Shard) -> bool {
        // Reading first keeps the workers from writing to a shared cache line until the poll.
        shard.queue.has_immediate()
            && !self.is_poll_expected.load(Ordering::SeqCst)
            && !self.is_poll_expected.swap(true, Ordering::SeqCst)
    }

    /// As [`Holder::settle`](super::Holder::settle). Returns the ticket if the holder must settle it.
    #[must_use]
    pub fn try_settle(&self, ticket: Ticket, settlement: Option<Settlement<'_>>) -> Option<Ticket> {
        // Only the holder counts a loss, and records which part of it is waived.
        let cost = ticket.cost(settlement);
        if ticket.funding != Funding::Reserved || cost.lost > 0 {
            return Some(ticket);
        }

        let id = ticket.account;
        let mut locked = self.shards.lock(self.shard_of(id.key));
        let shard = &mut *locked;
        let Some(loan) = shard.loans.get_mut(&id) else { return Some(ticket) };
        let has_expired = ticket.is_slot && loan.lender.slot_epoch != ticket.slot_epoch;
        if loan.lender.generation != ticket.generation || has_expired {
            return Some(ticket);
        }

        let cell = &mut *loan.cell;
        cell.close_ticket(&ticket, cost);
        settle_budget(cell, ticket.amount, cost);
        if !cell.unreported.is_empty() {
            let urgency = cell.usage_urgency();
            shard.queue.push(id, cell, urgency);
        }

        if ticket.is_slot {
            shard.count_slot(id.key.limit, -1);
        }
        if settlement.is_some() {
            shard.counters.entry(id.key.limit).or_default().count_admitted(1, cost.used);
        }
        None
    }

    pub(super) fn lend(&self, id: AccountId, cell: Box<Cell>, lender: Lender) {
        self.shards.lock(self.shard_of(id.key)).loans.insert(id, Loan { cell, lender });
    }

    /// Locks a lent cell. Also moves the due cells of its shard to `queue`, because the holder relies on its
    /// queue having an entry for the urgency that it finds in a cell.
    pub(super) fn lock_cell(&self, id: AccountId, queue: &mut ReportQueue) -> LockedCell<'_> {
        let mut shard = self.shards.lock(self.shard_of(id.key));
        queue.append(&mut shard.queue);
        LockedCell { shard, id }
    }

    /// The lent cells of concurrency limits.
    pub(super) fn lent_slots(&self) -> Vec<AccountId> {
        let mut ids = Vec::new();
        for shard in self.shards.lock_each() {
            ids.extend(shard.loans.iter().filter(|(_, loan)| loan.cell.is_slots).map(|(id, _)| *id));
        }
        ids
    }

    /// Reads a lent cell.
    pub(super) fn inspect<T>(&self, id: AccountId, read: impl FnOnce(Option<&Cell>) -> T) -> T {
        let shard = self.shards.lock(self.shard_of(id.key));
        read(shard.loans.get(&id).map(|loan| &*loan.cell))
    }

    /// Moves all due cells to `queue`.
    pub(super) fn collect_due(&self, queue: &mut ReportQueue) {
        for mut shard in self.shards.lock_each() {
            queue.append(&mut shard.queue);
        }
    }

    /// The flag must be cleared *before* [`FastPath::collect_due`], or an urgent cell could miss its poll.
    pub(super) fn set_poll_expected(&self, is_expected: bool) {
        self.is_poll_expected.store(is_expected, Ordering::SeqCst);
    }

    /// Counts a slot that the holder has reserved (1) or released (-1).
    pub(super) fn count_slot(&self, key: Key, change: i64) {
        self.shards.lock(self.shard_of(key)).count_slot(key.limit, change);
    }

    pub(super) fn add_counters_to(&self, totals: &mut BTreeMap<LimitId, QuotaCounters>) {
        for shard in self.shards.lock_each() {
            for (quota, counters) in &shard.counters {
                let total = totals.entry(*quota).or_default();
                total.count_admitted(counters.admitted, counters.used);
                total.exhausted += counters.exhausted;
                total.slots_in_use += counters.slots_in_use;
            }
        }
    }

    /// Drops the counters of the quotas that the ledger has forgotten.
    pub(super) fn prune_counters(&self, accounts: &Accounts) {
        for mut shard in self.shards.lock_each() {
            shard.counters.retain(|quota, _| accounts.has_quota(*quota));
        }
    }
}
