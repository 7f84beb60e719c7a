//! The leader's queue of lease batches.
//!
//! Grants are sized by the applied state, so a batch waits while an entry in flight changes one of its
//! buckets. Other batches pass it, unless they share a key or the session with it.

use std::collections::{BTreeSet, VecDeque};

use world::MonoNs;
use world::bounds::SizeBound;

use super::{Lender, Ticket};
use crate::ids::{Key, RaftId};
use crate::lease::LeaseRequest;

#[derive(Debug)]
pub(super) struct QueuedBatch {
    pub ticket: Ticket,
    pub from: RaftId,
    pub since: MonoNs,
    /// When it needs an entry. It joins any earlier entry.
    pub due: MonoNs,
    pub request: LeaseRequest,
}

impl QueuedBatch {
    /// The node must match too: a batch for another node's session voids nothing, and is rejected later.
    fn has_same_sender(&self, other: &Self) -> bool {
        self.request.session == other.request.session && self.from == other.from
    }

    fn shares_key_with(&self, other: &Self) -> bool {
        let keys: BTreeSet<Key> = self.request.keys().collect();
        other.request.keys().any(|key| keys.contains(&key))
    }

    /// Whether requests at the gateway need tokens.
    fn has_waiters(&self) -> bool {
        self.request.items.iter().any(|item| item.need > 0)
    }
}

#[derive(Debug, Default)]
pub(super) struct BatchQueue {
    /// The batches of one session are in the order of their numbers.
    batches: VecDeque<QueuedBatch>,
    /// Every batch waits for an entry in flight.
    is_blocked: bool,
}

impl BatchQueue {
    /// Queues a batch. Returns the ticket of a batch that is now void, if any: the new batch if it cannot be
    /// queued, or an older batch that it replaces.
    pub fn push(&mut self, new: QueuedBatch) -> Option<Ticket> {
        if new.request.item_count() > LeaseRequest::ITEMS_MAX {
            return Some(new.ticket);
        }
        self.is_blocked = false;

        let items: usize = self.batches.iter().chain([&new]).map(|batch| batch.request.item_count()).sum();
        let batches_max = SizeBound::QueuedBatches.size(Lender::BATCHES_MAX);
        let is_full = self.batches.len() >= batches_max || items > Lender::QUEUED_ITEMS_MAX;
        let is_half_full = self.batches.len() >= batches_max / 2 || items > Lender::QUEUED_ITEMS_MAX / 2;
        if is_half_full {
            SizeBound::QueuedBatches.count_reached();
        }

        if let Some(previous) = self.batches.iter_mut().rfind(|queued| queued.has_same_sender(&new)) {
            // The network has delayed the new batch, and the ledger would skip it.
            if new.request.seq <= previous.request.seq {
                return Some(new.ticket);
            }

            // Half of the queue is reserved for the first batch of each session. And a gateway repeats a key
            // only after it has given up on the previous batch.
            if is_half_full || new.shares_key_with(previous) {
                let replaced = std::mem::replace(previous, new);
                return Some(replaced.ticket);
            }
        }

        if is_full {
            return Some(new.ticket);
        }
        self.batches.push_back(new);
        None
    }

    /// When the batches need an entry. `None` if [`BatchQueue::take`] would find none.
    pub fn due(&self) -> Option<MonoNs> {
        if self.is_blocked { None } else { self.batches.iter().map(|batch| batch.due).min() }
    }

    /// Call when an entry is no longer in flight.
    pub fn unblock(&mut self) {
        self.is_blocked = false;
    }

    /// Takes the batches for one entry. `is_in_flight` is whether an entry in flight changes a key's bucket.
    pub fn take(&mut self, is_in_flight: impl Fn(Key) -> bool) -> Vec<QueuedBatch> {
        let mut taken = self.take_unblocked(is_in_flight);
        // If every batch must wait, the queue is not due until an entry completes or a batch arrives.
        self.is_blocked = taken.is_empty();

        // Sessions without waiters go first, so that the tokens they return are available to the others. The
        // sort is stable, so the batches of one session stay in order.
        let sessions_with_waiters: BTreeSet<_> =
            taken.iter().filter(|batch| batch.has_waiters()).map(|batch| batch.request.session).collect();
        taken.sort_by_key(|batch| sessions_with_waiters.contains(&batch.request.session));
        taken
    }

    /// Takes the oldest batches that need not wait for another entry, as many as fit into one entry.
    fn take_unblocked(&mut self, is_in_flight: impl Fn(Key) -> bool) -> Vec<QueuedBatch> {
        let mut taken = Vec::new();
        let mut items = 0;
        let mut blocked_keys = BTreeSet::new();
        let mut blocked_sessions = BTreeSet::new();
        let mut taken_keys = BTreeSet::new();

        let mut position = 0;
        while let Some(QueuedBatch { request, from, .. }) = self.batches.get(position) {
            let is_key_blocked = |key| {
                // A retry must follow the entry of the void batch, so that its report returns what that batch
                // is granted.
                let is_retry = taken_keys.contains(&(*from, request.session, key));
                is_retry || is_in_flight(key) || blocked_keys.contains(&key)
            };
            if blocked_sessions.contains(&request.session) || request.keys().any(is_key_blocked) {
                // No later batch with the same session or one of the same keys may pass this batch.
                blocked_sessions.insert(request.session);
                blocked_keys.extend(request.keys());
                position += 1;
                continue;
            }

            items += request.item_count();
            if !taken.is_empty() && !SizeBound::EntryLeaseItems.fits(items, Lender::ENTRY_ITEMS_MAX) {
                break;
            }
            taken_keys.extend(request.keys().map(|key| (*from, request.session, key)));
            taken.extend(self.batches.remove(position));
        }
        taken
    }

    pub fn into_tickets(self) -> impl Iterator<Item = Ticket> {
        self.batches.into_iter().map(|batch| batch.ticket)
    }
}
