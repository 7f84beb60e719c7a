//! Admits and settles requests without the holder's lock (docs/internals/accounts.md).
//!
//! The holder lends cells to a sharded table, and reclaims a cell before it changes it. A cell is moved and
//! never copied, so no unit can be spent twice. The fast path only admits what fits at once, by the holder's
//! own rules. In every other case it changes nothing, and the caller turns to the holder.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering};

use smallvec::SmallVec;
use world::BootNs;
use world::shards::Shards;

use super::assessment::Check;
use super::cell::{Cell, Urgency};
use super::cells::ReportQueue;
use super::remaining::{remaining, status};
use super::request::{Charge, Funding, QuotaCounters, Settlement, Ticket, Tickets};
use super::review::Context;
use super::settlement::settle_budget;
use crate::accounts::{AccountId, Accounts, HolderId, Position};
use crate::ids::{Key, LimitId, RaftId};

const SHARDS: usize = 64;

/// The holder at the time when it lends a cell.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lender {
    pub node: RaftId,
    pub id: HolderId,
    pub generation: u64,
    /// The version of its accounts.
    pub version: u64,
    /// Its last report that those accounts have applied.
    pub seq: u64,
}

impl Lender {
    /// The context of a node that has a quorum and a view lease. The age of the accounts, queues and overdue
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
            shares_queues: false,
            is_ready: true,
            is_draining: false,
            is_ledger_silent: false,
            generation: self.generation,
            slot_epoch: 0,
        }
    }
}

#[derive(Debug)]
struct Loan {
    id: AccountId,
    cell: Box<Cell>,
    lender: Lender,
}

impl Loan {
    /// Whether the cell's figures are valid together with `accounts`, which may be newer than the holder's.
    fn is_valid_with(&self, accounts: &Accounts) -> bool {
        let Some(record) = accounts.holder_on(self.lender.node) else { return false };

        // Once its pending report is applied, the same usage is in both the cell and the accounts.
        let may_count_twice = self.cell.in_flight.is_some() && record.seq != self.lender.seq;
        record.id == self.lender.id && !may_count_twice
    }
}

#[derive(Debug, Default)]
struct Shard {
    loans: BTreeMap<Key, Loan>,
    /// Older accounts admit nothing. A report may already have promised that, by its synced version.
    version_min: u64,
    /// The cells that have become due, until the holder collects them.
    queue: ReportQueue,
    /// Only `admitted` and `used` are counted here.
    counters: BTreeMap<LimitId, QuotaCounters>,
}

impl Shard {
    /// How much a charge must draw. `None` if the holder must decide.
    fn check(
        &self,
        now: BootNs,
        accounts: &Accounts,
        position: &Position<'_>,
        charge: &Charge,
    ) -> Option<u64> {
        let loan = self.loans.get(&charge.key)?;
        if loan.id != position.id || accounts.version() < self.version_min || !loan.is_valid_with(accounts) {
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
        let loan = self.loans.get_mut(&charge.key).expect("the shard has stayed locked since the check");
        let cell = &mut *loan.cell;
        let mut ticket = Ticket {
            account: loan.id,
            status: status(position, Some(&*cell)),
            funding: Funding::Reserved,
            generation: loan.lender.generation,
            ..Ticket::uncounted(charge)
        };
        ticket.deduct_from_status();

        cell.open += 1;
        cell.last_request_at = now;
        let urgency = loan.lender.context(now, accounts).reserve_in_cell(position, cell, charge.amount, draw);
        self.queue.push(loan.id, cell, urgency);
        ticket
    }
}

/// The result of [`FastPath::try_reserve`].
#[derive(Debug)]
pub struct FastAdmission {
    pub tickets: Tickets,
    /// [`Holder::poll`](super::Holder::poll) must be called now.
    pub needs_poll: bool,
}

/// The cells that the holder has lent. All threads share it.
#[derive(Debug)]
pub struct FastPath {
    shards: Shards<Shard>,
    /// A poll will follow anyway, so further urgent cells need none of their own.
    is_poll_expected: AtomicBool,
}

impl FastPath {
    pub(super) fn new() -> Self {
        Self { shards: Shards::new(SHARDS, |_| Shard::default()), is_poll_expected: AtomicBool::new(false) }
    }

    fn shard_of(&self, key: Key) -> usize {
        self.shards.index_of(key.value)
    }

    /// Reserves all charges, whose keys must be distinct. `None` if the holder must decide; nothing is
    /// reserved then.
    ///
    /// The node must not be in an outage, and must have a view lease at `now`. The caller must read that
    /// lease *before* `accounts`.
    pub fn try_reserve(&self, now: BootNs, accounts: &Accounts, charges: &[Charge]) -> Option<FastAdmission> {
        let [charge] = charges else { return self.try_reserve_several(now, accounts, charges) };
        let position = accounts.position(charge.key)?;

        let mut shard = self.shards.lock(self.shard_of(charge.key));
        let draw = shard.check(now, accounts, &position, charge)?;

        let mut tickets = Tickets::new();
        tickets.push(shard.reserve(now, accounts, &position, charge, draw));
        Some(FastAdmission { tickets, needs_poll: self.claim_poll(&shard) })
    }

    /// Holds the shards of all charges from the first check to the last reservation.
    fn try_reserve_several(
        &self,
        now: BootNs,
        accounts: &Accounts,
        charges: &[Charge],
    ) -> Option<FastAdmission> {
        let mut positions = SmallVec::<[Position<'_>; 4]>::new();
        for charge in charges {
            positions.push(accounts.position(charge.key)?);
        }

        // Locking in ascending order rules out deadlocks.
        let mut indexes: SmallVec<[usize; 4]> =
            charges.iter().map(|charge| self.shard_of(charge.key)).collect();
        indexes.sort_unstable();
        indexes.dedup();
        let mut locked: SmallVec<[_; 4]> = indexes.iter().map(|index| self.shards.lock(*index)).collect();
        let place_of = |key: Key| indexes.partition_point(|index| *index < self.shard_of(key));

        let mut draws = SmallVec::<[u64; 4]>::new();
        for (charge, position) in charges.iter().zip(&positions) {
            let shard: &Shard = &locked[place_of(charge.key)];
            draws.push(shard.check(now, accounts, position, charge)?);
        }

        let mut admission = FastAdmission { tickets: Tickets::new(), needs_poll: false };
        for ((charge, position), draw) in charges.iter().zip(&positions).zip(draws) {
            let shard: &mut Shard = &mut locked[place_of(charge.key)];
            admission.tickets.push(shard.reserve(now, accounts, position, charge, draw));
            admission.needs_poll |= self.claim_poll(shard);
        }
        Some(admission)
    }

    /// Whether the caller must trigger a poll for the urgent cells of a shard.
    fn claim_poll(&self, shard: &Shard) -> bool {
        shard.queue.has_immediate() && !self.is_poll_expected.swap(true, Ordering::SeqCst)
    }

    /// As [`Holder::settle`](super::Holder::settle). Returns the ticket if the holder must settle it.
    #[must_use]
    pub fn try_settle(&self, ticket: Ticket, settlement: Option<Settlement<'_>>) -> Option<Ticket> {
        // How a loss is booked depends on the cluster's protocol.
        let cost = settlement.unwrap_or_default();
        if ticket.funding != Funding::Reserved || ticket.is_slot || cost.lost > 0 {
            return Some(ticket);
        }

        let id = ticket.account;
        let mut locked = self.shards.lock(self.shard_of(id.key));
        let shard = &mut *locked;
        let Some(loan) = shard.loans.get_mut(&id.key) else { return Some(ticket) };
        if loan.id != id || loan.lender.generation != ticket.generation {
            return Some(ticket);
        }

        let cell = &mut *loan.cell;
        cell.close_ticket(cost);
        settle_budget(cell, ticket.amount, cost);
        if !cell.unreported.is_empty() {
            shard.queue.push(id, cell, Urgency::Routine);
        }

        if settlement.is_some() {
            shard.counters.entry(id.key.limit).or_default().count_admitted(1, cost.used);
        }
        None
    }

    /// Takes a cell. Returns it if the key's cell of another period is lent already.
    pub(super) fn lend(&self, id: AccountId, cell: Box<Cell>, lender: Lender) -> Option<Box<Cell>> {
        let mut shard = self.shards.lock(self.shard_of(id.key));
        shard.version_min = lender.version;

        let Entry::Vacant(entry) = shard.loans.entry(id.key) else { return Some(cell) };
        entry.insert(Loan { id, cell, lender });
        None
    }

    /// Gives back the cell of a key, and moves the due cells of its shard to `queue`.
    pub(super) fn reclaim(&self, key: Key, queue: &mut ReportQueue) -> Option<(AccountId, Box<Cell>)> {
        let mut shard = self.shards.lock(self.shard_of(key));
        let loan = shard.loans.remove(&key)?;
        queue.append(&mut shard.queue);
        Some((loan.id, loan.cell))
    }

    /// Reads the lent cell of a key.
    pub(super) fn inspect<T>(&self, key: Key, read: impl FnOnce(Option<&Cell>) -> T) -> T {
        let shard = self.shards.lock(self.shard_of(key));
        read(shard.loans.get(&key).map(|loan| &*loan.cell))
    }

    /// Moves all due cells to `queue`. Every later draw is admitted by at least this `version`.
    pub(super) fn collect_due(&self, version: u64, queue: &mut ReportQueue) {
        for mut shard in self.shards.lock_each() {
            shard.version_min = version;
            queue.append(&mut shard.queue);
        }
    }

    /// It must be cleared *before* [`FastPath::collect_due`], or an urgent cell could miss its poll.
    pub(super) fn set_poll_expected(&self, is_expected: bool) {
        self.is_poll_expected.store(is_expected, Ordering::SeqCst);
    }

    pub(super) fn add_counters_to(&self, totals: &mut BTreeMap<LimitId, QuotaCounters>) {
        for shard in self.shards.lock_each() {
            for (quota, counters) in &shard.counters {
                totals.entry(*quota).or_default().count_admitted(counters.admitted, counters.used);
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
