//! An entry in flight, and the replies that are due when it is applied.

use std::collections::BTreeSet;

use world::MonoNs;

use super::accounts::PendingAccounts;
use super::decide::Decided;
use super::sizing::OUTRUN;
use super::{ChangeError, Reply, Ticket, TicketReply};
use crate::command::{BatchOutcome, ItemOutcome, StampedOutcome};
use crate::ids::{Key, SessionId, Tokens};
use crate::lease::{Granted, LeaseError, LeaseResponse};
use crate::rate_shares::ShareOutcome;

/// The tickets that wait for the entry.
#[derive(Debug)]
pub(crate) struct PendingEntry {
    pub document: Option<Ticket>,
    pub tenants: Option<Ticket>,
    /// In the entry's order.
    pub registers: Vec<Ticket>,
    /// In the entry's order.
    pub batches: Vec<PendingBatch>,
    pub accounts: PendingAccounts,
    /// The buckets that the entry changes.
    pub keys: BTreeSet<Key>,
    pub closed_at: MonoNs,
}

impl PendingEntry {
    pub fn applied(self, outcome: &StampedOutcome) -> Vec<TicketReply> {
        assert_eq!(self.registers.len(), outcome.sessions.len(), "one session per registration, in order");
        assert_eq!(self.batches.len(), outcome.batches.len(), "one outcome per batch, in order");
        assert_eq!(
            self.document.is_some(),
            outcome.document.is_some(),
            "one outcome per configuration change"
        );
        assert_eq!(self.tenants.is_some(), outcome.tenants.is_some(), "one outcome per tenant change");
        let document = self.document.into_iter().zip(outcome.document.clone());
        let tenants = self.tenants.into_iter().zip(outcome.tenants.clone());
        let registers = self.registers.into_iter().zip(&outcome.sessions);
        let batches = self.batches.into_iter().zip(&outcome.batches);
        document
            .map(|(ticket, revision)| (ticket, Reply::Document(revision.map_err(ChangeError::Rejected))))
            .chain(
                tenants.map(|(ticket, index)| (ticket, Reply::Tenants(index.map_err(ChangeError::Tenants)))),
            )
            .chain(registers.map(|(ticket, session)| (ticket, Reply::Session(Ok(*session)))))
            .chain(batches.map(|(batch, outcome)| batch.applied(outcome)))
            .chain(self.accounts.applied(&outcome.accounts))
            .collect()
    }

    /// The replies if it is unknown whether the entry will be applied.
    pub fn lost(self) -> Vec<TicketReply> {
        let document = self.document.map(|ticket| (ticket, Reply::Document(Err(ChangeError::Unknown))));
        let tenants = self.tenants.map(|ticket| (ticket, Reply::Tenants(Err(ChangeError::Unknown))));
        let session = |ticket| (ticket, Reply::Session(Err(LeaseError::NotLeader)));
        let batch = |batch: PendingBatch| (batch.ticket, Reply::Batch(Err(LeaseError::NotLeader)));
        let registers = self.registers.into_iter().map(session);
        document
            .into_iter()
            .chain(tenants)
            .chain(registers)
            .chain(self.batches.into_iter().map(batch))
            .chain(self.accounts.lost())
            .collect()
    }
}

#[derive(Debug)]
pub(crate) struct PendingBatch {
    ticket: Ticket,
    session: SessionId,
    seq: u64,
    items: Vec<PendingItem>,
}

#[derive(Debug)]
struct PendingItem {
    granted: Granted,
    need: Tokens,
    held: Tokens,
    logged: bool,
}

impl PendingBatch {
    pub fn new(ticket: Ticket, session: SessionId, seq: u64, decided: Vec<Decided>) -> Self {
        let item = |decided: Decided| PendingItem {
            granted: decided.granted,
            need: decided.need,
            held: decided.held,
            logged: decided.item.is_some(),
        };
        Self { ticket, session, seq, items: decided.into_iter().map(item).collect() }
    }

    /// The reply to a batch that has no logged item.
    pub fn immediate_reply(self) -> TicketReply {
        debug_assert!(self.items.iter().all(|item| !item.logged), "logged items wait for the commit");
        self.reply(None)
    }

    fn applied(mut self, outcome: &BatchOutcome) -> TicketReply {
        let (outcomes, shares) = match outcome {
            BatchOutcome::Applied(outcomes, shares) => (outcomes, shares),
            BatchOutcome::UnknownSession => {
                return (self.ticket, Reply::Batch(Err(LeaseError::UnknownSession)));
            }
            BatchOutcome::Stale => return (self.ticket, Reply::Batch(Err(LeaseError::NotLeader))),
        };
        let logged: Vec<&mut PendingItem> = self.items.iter_mut().filter(|item| item.logged).collect();
        assert_eq!(logged.len(), outcomes.len(), "one outcome per item, in order");
        for (item, outcome) in logged.into_iter().zip(outcomes) {
            item.applied(outcome);
        }
        self.reply(shares.clone())
    }

    fn reply(self, shares: Option<ShareOutcome>) -> TicketReply {
        let items = self.items.into_iter().map(|item| item.granted).collect();
        (self.ticket, Reply::Batch(Ok(LeaseResponse { session: self.session, seq: self.seq, items, shares })))
    }
}

impl PendingItem {
    /// Replaces the prediction with the ledger's outcome.
    fn applied(&mut self, outcome: &ItemOutcome) {
        let granted = &mut self.granted;
        granted.keep = outcome.keep;
        granted.lid = outcome.lid;
        granted.grant = outcome.grant;
        granted.ttl_ns = outcome.ttl_ns;
        granted.left = outcome.left;
        (granted.unknown, granted.full) = (outcome.unknown, outcome.full);
        let held = if outcome.keep { self.held } else { 0 };
        let short = self.need > 0 && held.saturating_add(outcome.grant) < self.need;
        if short && granted.retry_after_ns == 0 && !outcome.unknown && !outcome.full {
            (granted.retry_after_ns, granted.hold) = (OUTRUN.retry_after_ns, OUTRUN.hold);
        }
    }
}
