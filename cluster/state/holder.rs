//! The holder: one gateway process's half of the account protocol (docs/internals/accounts.md). It is
//! synchronous, and takes time as an argument.
//!
//! ```text
//! request ──▶ try_reserve / enqueue ──▶ tickets ──▶ settle        replica ──▶ observe
//!                                                                 leader  ◀── poll
//! ```
//!
//! A report has no response. The holder learns from its own replica that the report was applied, and which
//! leases it has, so it never acts on a result that is newer than the accounts by which it admits.
//!
//! | module | content |
//! | --- | --- |
//! | `request` | inputs and results |
//! | `cell`, `cells` | this node's figures for one account; their table, and the queue of the next report |
//! | `assessment` | decides whether each charge fits, must wait or is rejected |
//! | `admission` | reserves all charges of a request or none |
//! | `settlement` | replaces a reservation by the actual cost |
//! | `fast_path` | admits, rejects and settles without the holder's lock |
//! | `exhaustion` | rejections that the replica alone decides |
//! | `overflow` | charges that do not fit: lets prepaid credit pay, and reports the rejection |
//! | `waiters` | requests that wait for a lease |
//! | `queue` | the order of requests that wait for open reservations |
//! | `remaining` | computes what an account has left |
//! | `prefetch` | measures the demand of a key, and decides how much to lease ahead of it |
//! | `review` | decides when a cell must be reported or dropped |
//! | `reporting` | registers, builds reports, and applies their results |
//! | `flush` | reports usage at once, for a caller that waits until it is booked |
//! | `outbox` | the pending reports, and when they are resent |
//! | `local_share`, `journal` | admission without a quorum; its record on disk, and its booking |
//! | `last_reports` | what a process that stops without a quorum leaves to the next one |
//! | `saved_usage` | books the journal and the last reports for `cluster recover` |

mod admission;
mod assessment;
mod cell;
mod cells;
mod exhaustion;
mod fast_path;
mod flush;
mod journal;
mod last_reports;
mod local_share;
mod outbox;
mod overflow;
mod prefetch;
mod queue;
mod remaining;
mod reporting;
mod request;
mod review;
mod saved_usage;
mod settlement;
#[cfg(test)]
mod tests;
mod waiters;

use std::collections::BTreeMap;
use std::sync::Arc;

use world::BootNs;
use world::capacity::Usage;

use self::cell::Cell;
use self::cells::Cells;
pub use self::exhaustion::exhausted_usage;
use self::fast_path::Lender;
pub use self::fast_path::{FastDecision, FastPath};
pub use self::flush::{Flush, FlushState, UsageLocation};
use self::journal::Journal;
pub use self::journal::{JournalRecord, JournalWrite};
use self::last_reports::Checkpoint;
pub use self::last_reports::LastReports;
use self::local_share::LocalTerms;
pub use self::reporting::Poll;
use self::reporting::Reporter;
pub use self::request::{
    Bounds, Charge, Decision, HolderRejection, Included, QuotaCounters, RejectionReason, Request, Settlement,
    Status, Ticket, Tickets,
};
use self::review::Scan;
pub use self::saved_usage::SavedUsage;
pub use self::waiters::WaiterId;
use self::waiters::Waiters;
use crate::accounts::{AccountId, Accounts, HolderId, UsageRow};
use crate::ids::{Key, LimitId, RaftId};
use crate::outage::Outage;

/// The accounts of one process.
// Clones share their fast path, so a test that clones a holder must not lend cells.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub struct Holder {
    /// Random. The process finds its registration in the replica by it.
    nonce: u128,
    node: Option<RaftId>,
    /// `None` until the replica shows the registration.
    id: Option<HolderId>,
    /// Increases with each [`Holder::restart`], which voids older tickets.
    generation: u64,
    accounts: Arc<Accounts>,
    /// When `accounts` arrived.
    observed_at: BootNs,
    /// When the view lease expires.
    view_until: BootNs,
    outage: Option<Outage>,
    /// Set while local shares may pay.
    local_terms: Option<LocalTerms>,
    checkpoint: Checkpoint,
    /// When this node's concurrency slots expire.
    slots_until: Option<BootNs>,
    /// Increases whenever the slots expire.
    slot_epoch: u64,
    is_draining: bool,
    needs_poll: bool,
    cells: Cells,
    waiters: Waiters,
    reporter: Reporter,
    /// What the node's previous processes could not deliver.
    inherited: Vec<LastReports>,
    scan: Scan,
    counters: BTreeMap<LimitId, QuotaCounters>,
}

impl Holder {
    /// - `nonce`: random.
    pub fn new(nonce: u128, bounds: Bounds) -> Self {
        Self {
            nonce,
            node: None,
            id: None,
            generation: 0,
            accounts: Arc::default(),
            observed_at: BootNs(0),
            view_until: BootNs(0),
            outage: None,
            local_terms: None,
            checkpoint: Checkpoint::Absent,
            slots_until: None,
            slot_epoch: 0,
            is_draining: false,
            needs_poll: false,
            cells: Cells::new(bounds.keys_max, Journal::new(nonce, bounds.keys_max)),
            waiters: Waiters::new(bounds.waiters_max),
            reporter: Reporter::default(),
            inherited: Vec::new(),
            scan: Scan::default(),
            counters: BTreeMap::new(),
        }
    }

    /// Takes a newer version of the replica's accounts. Returns the version that is no longer needed, which
    /// can be expensive to drop.
    pub fn observe(&mut self, now: BootNs, node: Option<RaftId>, accounts: Arc<Accounts>) -> Arc<Accounts> {
        self.node = self.node.or(node);
        if accounts.version() <= self.accounts.version() {
            return accounts;
        }

        let old = std::mem::replace(&mut self.accounts, accounts);
        self.observed_at = now;
        self.needs_poll = true;
        self.cells.fast_path.require_version(self.accounts.version());

        // If a period has ended or an account has become constrained, cells must return their leases.
        let is_new_minute = old.calendar() != self.accounts.calendar();
        let has_new_constraint = old.constrained_version() != self.accounts.constrained_version();
        if is_new_minute || has_new_constraint {
            self.scan.request();
        }
        self.scan.clamp_to_calendar(self.accounts.calendar().unwrap_or(0));

        self.drop_slots_if_expired(now);
        self.follow_ledger(now);
        self.waiters.schedule_recheck_of_all();
        old
    }

    /// Sets until when the observed accounts are recent enough to admit by. The caller must read the view
    /// lease *before* the accounts.
    pub fn set_view_lease(&mut self, until: BootNs) {
        if until > self.view_until {
            self.view_until = until;
            self.waiters.schedule_recheck_of_unready();
        }
    }

    /// Gives up everything, and registers as a new holder. For the ledger, this is a crash.
    pub fn restart(&mut self) {
        self.nonce = self.nonce.wrapping_add(1);
        self.id = None;
        self.generation += 1;
        self.set_slots_until(None);
        self.slot_epoch += 1;
        self.cells.clear();
        self.reporter = Reporter::default();
        self.reject_waiters();
    }

    /// Stops admitting, reports everything, returns all leases and deregisters.
    pub fn drain(&mut self) {
        self.is_draining = true;
        self.cells.reclaim_all();
        self.needs_poll = true;
        self.scan.request();
        self.reject_waiters();
    }

    /// The table to which [`Holder::lend_cells`] lends. It outlasts a [`Holder::restart`].
    pub fn fast_path(&self) -> &Arc<FastPath> {
        &self.cells.fast_path
    }

    /// Lends the cells that were used since the last call to the fast path, as far as they qualify. Call it
    /// after each change, once the waiting requests are served.
    pub fn lend_cells(&mut self) {
        let lender = self.lender();
        self.cells.lend(lender);
    }

    /// `None` while this holder must not spend its leases.
    fn lender(&self) -> Option<Lender> {
        if self.is_draining || self.checkpoint != Checkpoint::Absent {
            return None;
        }

        Some(Lender {
            node: self.node?,
            id: self.id?,
            generation: self.generation,
            slot_epoch: self.slot_epoch,
        })
    }

    /// Whether [`Holder::drain`] is complete.
    pub fn is_drained(&self) -> bool {
        self.is_draining && self.reporter.has_nothing_registered(self.id)
    }

    /// Whether [`Holder::poll`] must be called before the time that it last returned.
    pub fn needs_poll(&self) -> bool {
        self.needs_poll
    }

    /// Exchanges whose [`Ticket::slot_epoch`] differs from this must end.
    pub fn slot_epoch(&self) -> u64 {
        self.slot_epoch
    }

    /// The accounts by which this node admits.
    pub fn accounts(&self) -> &Arc<Accounts> {
        &self.accounts
    }

    /// The current usage of a key, including what this node has not reported yet.
    pub fn usage(&self, key: Key) -> Option<UsageRow> {
        let id = self.accounts.position_at(key, self.minute())?.id;
        self.cells.inspect(id, |cell| self.usage_with(id, cell))
    }

    fn usage_with(&self, id: AccountId, cell: Option<&Cell>) -> Option<UsageRow> {
        let unbooked = cell.into_iter().flat_map(Cell::unbooked);
        let local = self.cells.journal.get(id).map(|usage| usage.unreported.clone());
        let mut row = self.accounts.usage_after(id, unbooked.map(|usage| usage.to_item(id)).chain(local))?;

        // This node's lease still includes what the row already shows as used.
        if let Some(cell) = cell {
            row.reserved = row.reserved.saturating_sub(cell.leased).saturating_add(cell.reserved);
        }
        Some(row)
    }

    /// Counters since the process started.
    pub fn counters(&self) -> BTreeMap<LimitId, QuotaCounters> {
        let mut counters = self.counters.clone();
        self.cells.fast_path.add_counters_to(&mut counters);
        counters
    }

    /// How full [`Bounds::keys_max`] is.
    pub fn key_usage(&self) -> Usage {
        self.cells.usage()
    }

    /// How full [`Bounds::waiters_max`] is.
    pub fn waiter_usage(&self) -> Usage {
        self.waiters.usage()
    }

    /// The ID under which this node may admit at `now`.
    fn ready_id(&self, now: BootNs) -> Option<HolderId> {
        let is_ready = now < self.view_until && !self.is_draining && self.checkpoint == Checkpoint::Absent;
        if is_ready { self.id } else { None }
    }

    /// Drops this node's slots if they have expired. Must precede every use of a slot, because the ledger
    /// gives the slots to other nodes soon after they expire here.
    fn drop_slots_if_expired(&mut self, now: BootNs) {
        if self.slots_until.is_some_and(|until| until <= now) {
            self.set_slots_until(None);
            self.slot_epoch += 1;
            self.cells.drop_available_slots();
            self.scan.request();
        }
    }

    fn set_slots_until(&mut self, until: Option<BootNs>) {
        self.slots_until = until;
        self.cells.fast_path.set_slots_until(until);
    }
}
