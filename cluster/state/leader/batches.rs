//! The leader's queue of lease batches.
//!
//! Grants are sized by the applied state, so a batch waits while an entry in flight changes one of its buckets. Other batches pass
//! it, unless they share a key or the session with it.

use std::collections::{BTreeSet, VecDeque};

use world::MonoNs;

use super::{Lender, Ticket};
use crate::ids::{Key, RaftId};
use crate::lease::LeaseRequest;

#[derive(Debug)]
pub(super) struct QueuedBatch {
    pub ticket: Ticket,
    pub from: RaftId,
    pub since: MonoNs,
    pub ask: LeaseRequest,
}

#[derive(Debug, Default)]
pub(super) struct BatchQueue {
    /// The batches of one session are in the order of their numbers.
    batches: VecDeque<QueuedBatch>,
    /// Every batch waits for an entry in flight.
    is_blocked: bool,
}

impl BatchQueue {
    /// Returns the ticket that is void: this one if it cannot be queued, or that of an older batch which it replaces.
    pub fn push(&mut self, new: QueuedBatch) -> Option<Ticket> {
        if new.ask.item_count() > LeaseRequest::ITEMS_MAX {
            return Some(new.ticket);
        }
        self.is_blocked = false;
        let items: usize = self.batches.iter().chain([&new]).map(|batch| batch.ask.item_count()).sum();
        // The node must match too: a batch for another node's session voids nothing, and is rejected later.
        let is_same_session = |old: &QueuedBatch| (old.ask.session, old.from) == (new.ask.session, new.from);
        if let Some(position) = self.batches.iter().rposition(is_same_session) {
            // Half of the queue is reserved for the first batch of each session.
            let is_crowded =
                self.batches.len() >= Lender::BATCHES_MAX / 2 || items > Lender::QUEUED_ITEMS_MAX / 2;
            let older = &mut self.batches[position];
            // The network has delayed this batch, and the ledger would skip it.
            if new.ask.seq <= older.ask.seq {
                return Some(new.ticket);
            }
            // A gateway repeats a key only after it has given up on the older batch.
            let keys: BTreeSet<Key> = new.ask.keys().collect();
            if is_crowded || older.ask.keys().any(|key| keys.contains(&key)) {
                return Some(std::mem::replace(older, new).ticket);
            }
        }
        if self.batches.len() >= Lender::BATCHES_MAX || items > Lender::QUEUED_ITEMS_MAX {
            return Some(new.ticket);
        }
        self.batches.push_back(new);
        None
    }

    /// Whether [`BatchQueue::take`] may find a batch.
    pub fn is_due(&self) -> bool {
        !self.batches.is_empty() && !self.is_blocked
    }

    /// Whether any batch asks for tokens.
    pub fn wants_tokens(&self) -> bool {
        self.batches
            .iter()
            .flat_map(|batch| &batch.ask.items)
            .any(|item| item.need > 0 || item.want > item.held)
    }

    /// Call when an entry is no longer in flight.
    pub fn unblock(&mut self) {
        self.is_blocked = false;
    }

    /// The oldest batches that fit into one entry. Sessions without waiters are sorted first, so that the tokens they return are
    /// available to the others.
    pub fn take(&mut self, is_in_flight: impl Fn(Key) -> bool) -> Vec<QueuedBatch> {
        let mut taken = Vec::new();
        let mut items = 0;
        let mut blocked_keys = BTreeSet::new();
        let mut blocked_sessions = BTreeSet::new();
        let mut taken_keys = BTreeSet::new();
        let mut position = 0;
        while let Some(QueuedBatch { ask, from, .. }) = self.batches.get(position) {
            if blocked_sessions.contains(&ask.session)
                || ask.keys().any(|key| is_in_flight(key) || blocked_keys.contains(&key))
                // A retry must follow the entry of the void batch, so that its report returns what that batch is granted.
                || ask.keys().any(|key| taken_keys.contains(&(*from, ask.session, key)))
            {
                blocked_sessions.insert(ask.session);
                blocked_keys.extend(ask.keys());
                position += 1;
                continue;
            }
            items += ask.item_count();
            if items > Lender::ENTRY_ITEMS_MAX {
                break;
            }
            taken_keys.extend(ask.keys().map(|key| (*from, ask.session, key)));
            taken.extend(self.batches.remove(position));
        }
        self.is_blocked = taken.is_empty();
        let with_waiters = taken.iter().filter(|batch| batch.ask.items.iter().any(|item| item.need > 0));
        let with_waiters: BTreeSet<_> = with_waiters.map(|batch| batch.ask.session).collect();
        taken.sort_by_key(|batch| with_waiters.contains(&batch.ask.session));
        taken
    }

    pub fn into_tickets(self) -> impl Iterator<Item = Ticket> {
        self.batches.into_iter().map(|batch| batch.ticket)
    }
}
