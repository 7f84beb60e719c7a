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
    /// Those of which it grants tokens.
    pub granted_keys: BTreeSet<Key>,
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
    /// The grant that the leader has decided on.
    promised: Tokens,
}

impl PendingBatch {
    pub fn new(ticket: Ticket, session: SessionId, seq: u64, decided: Vec<Decided>) -> Self {
        let item = |decided: Decided| PendingItem {
            granted: decided.granted,
            need: decided.need,
            held: decided.held,
            logged: decided.item.is_some(),
            promised: decided.item.as_ref().map_or(0, |item| item.max),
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
            // The ledger has already applied this batch or a later one. `NotLeader` makes the gateway send a
            // new one.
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

        // If the leader expected to serve all waiters, the reply has no retry time yet. `hold` tells the
        // gateway to keep the remaining waiters queued until the retry, instead of rejecting them.
        let tokens_kept = if outcome.keep { self.held } else { 0 };
        let has_waiters_left = tokens_kept.saturating_add(outcome.grant) < self.need;
        // The leader also counts on the shares and leases that later batches of the entry return. The ledger
        // could not grant those tokens yet, but has them now.
        let is_promise_open = outcome.grant < self.promised;
        if has_waiters_left && (granted.retry_after_ns == 0 || is_promise_open) {
            granted.retry_after_ns = RETRY_SOON.retry_after_ns;
            granted.hold = RETRY_SOON.hold;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ClusterTime;
    use crate::leader::approvals::Approvals;
    use crate::leader::decide::Sizing;
    use crate::leader::demand::Demands;
    use crate::lease::{ItemHints, LeaseRequestItem, ShareRequest};
    use crate::rate_shares::{ShareBatch, ShareItem};
    use crate::tests::fixture::{Cluster, S, item, key_of};

    #[test]
    fn waiters_retry_for_the_tokens_of_a_share_that_a_later_batch_returns() {
        // given an empty bucket beside another session's share
        let key = key_of("a");
        let mut cluster = Cluster::with(128, 320);
        let [waiting, sharing] = [1, 2].map(|node| cluster.session(node));
        let share = ShareBatch { ttl_ns: 5 * S, items: vec![ShareItem { key, spent: 0, parts: 8 }] };
        cluster.batch_with_shares(0, sharing, Vec::new(), Some(share));
        let lease = cluster.one(0, waiting, item(key, None, 0, 0, 999, 5 * S));

        // when one entry has a request for more than that share, and then its return
        let request = LeaseRequestItem {
            key,
            lid: lease.lid,
            held: 0,
            spent: lease.grant,
            need: 200,
            min: 1,
            want: 200,
            demand_per_ks: 1_000_000,
            hints: ItemHints::default(),
        };
        let mut demands = Demands::default();
        let approvals = Approvals::default();
        let mut sizing = Sizing::new(&cluster.state, &mut demands, &approvals, ClusterTime(0), MonoNs(0));
        sizing.return_shares(sharing, &[ShareRequest { key, spent: 0, parts_min: 0, parts_max: 0 }]);
        let reported = sizing.report(waiting, &request);
        let decided = sizing.decide(waiting, &request, reported);
        assert!(!decided.granted.hold, "the leader expects to reject the other waiters");

        let outcome = cluster.one(0, waiting, decided.item.clone().expect("it has a grant"));
        let mut pending = PendingBatch::new(Ticket(0), waiting, 2, vec![decided]).items.remove(0);
        pending.applied(&outcome);

        // then the waiters get nothing yet, and are not rejected
        assert_eq!((pending.granted.grant, pending.granted.hold), (0, true));
    }
}
