//! An entry in flight, and the replies that are due when it is applied.

use std::collections::BTreeSet;

use world::MonoNs;

use super::accounts::PendingAccounts;
use super::decide::Decided;
use super::sizing::RETRY_SOON;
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
    /// Pairs each ticket with its part of the entry's outcome.
    pub fn applied(self, outcome: &StampedOutcome) -> Vec<TicketReply> {
        assert_eq!(self.registers.len(), outcome.sessions.len(), "one session per registration, in order");
        assert_eq!(self.batches.len(), outcome.batches.len(), "one outcome per batch, in order");
        assert_eq!(
            self.document.is_some(),
            outcome.document.is_some(),
            "one outcome per configuration change"
        );
        assert_eq!(self.tenants.is_some(), outcome.tenants.is_some(), "one outcome per tenant change");

        let mut replies = Vec::with_capacity(self.registers.len() + self.batches.len());
        if let Some((ticket, result)) = self.document.zip(outcome.document.clone()) {
            replies.push((ticket, Reply::Document(result.map_err(ChangeError::Rejected))));
        }
        if let Some((ticket, result)) = self.tenants.zip(outcome.tenants.clone()) {
            replies.push((ticket, Reply::Tenants(result.map_err(ChangeError::Tenants))));
        }
        for (ticket, session) in self.registers.into_iter().zip(&outcome.sessions) {
            replies.push((ticket, Reply::Session(Ok(*session))));
        }
        for (batch, outcome) in self.batches.into_iter().zip(&outcome.batches) {
            replies.push(batch.applied(outcome));
        }
        replies.extend(self.accounts.applied(&outcome.accounts));
        replies
    }

    /// The replies if it is unknown whether the entry will be applied.
    pub fn lost(self) -> Vec<TicketReply> {
        let mut replies = Vec::new();
        if let Some(ticket) = self.document {
            replies.push((ticket, Reply::Document(Err(ChangeError::Unknown))));
        }
        if let Some(ticket) = self.tenants {
            replies.push((ticket, Reply::Tenants(Err(ChangeError::Unknown))));
        }
        for ticket in self.registers {
            replies.push((ticket, Reply::Session(Err(LeaseError::NotLeader))));
        }
        for batch in self.batches {
            replies.push((batch.ticket, Reply::Batch(Err(LeaseError::NotLeader))));
        }
        replies.extend(self.accounts.lost());
        replies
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
            // The ledger has already applied this batch or a later one. `NotLeader` makes the gateway send a new one.
            BatchOutcome::Stale => return (self.ticket, Reply::Batch(Err(LeaseError::NotLeader))),
        };

        // Items that were not logged keep the reply that the leader decided on.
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
        granted.unknown = outcome.unknown;
        granted.full = outcome.full;
        if outcome.unknown || outcome.full {
            return;
        }

        // If the leader expected to serve all waiters, the reply has no retry time yet. `hold` tells the gateway
        // to keep the remaining waiters queued until the retry, instead of rejecting them.
        let tokens_kept = if outcome.keep { self.held } else { 0 };
        let has_waiters_left = tokens_kept.saturating_add(outcome.grant) < self.need;
        if has_waiters_left && granted.retry_after_ns == 0 {
            granted.retry_after_ns = RETRY_SOON.retry_after_ns;
            granted.hold = RETRY_SOON.hold;
        }
    }
}
