//! Serves and rejects the requests that wait in the queues of their keys.

use std::sync::Arc;
use std::time::Duration;

use state::ids::Key;
use state::leader::is_scarce;
use world::BootNs;

use super::key_state::ReplyEffect;
use super::share::Share;
use super::{Charges, LeaseClient, Output, Payment, Verdict, WaiterId};
use crate::reservation::Reservation;

/// How often a request may be held for tokens that are expected soon. More would build a long queue on a busy
/// key.
pub(super) const HOLDS_MAX: u8 = 6;

impl LeaseClient {
    /// Rejects a request if the leader rejected its key while the request was in the mailbox or in another
    /// key's queue. No batch is sent before that rejection expires, so waiting would be pointless.
    pub(super) fn apply_cached_rejection(&mut self, id: WaiterId, now: BootNs) {
        let Some(waiter) = self.waiters.by_id.get(&id) else { return };
        let rejected = waiter.lacking.iter().find_map(|index| {
            let charge = &waiter.charges[*index];
            let state = self.keys.get(&charge.key)?;
            Some((*index, state.entry.cached_retry_after(charge.cost, now)?))
        });
        if let Some((index, retry)) = rejected {
            self.resolve(id, Verdict::Over(vec![(index, retry)]));
        }
    }

    /// Rejects a request that the local share cannot pay now. Waiting would gain nothing: the time of the next token is
    /// known.
    pub(super) fn reject_if_share_is_empty(&mut self, id: WaiterId, now: BootNs) {
        let Some(waiter) = self.waiters.by_id.get(&id) else { return };
        let silent = self.session.silent_since();
        let gateways = self.gateways;
        let mut empty = None;
        for index in &waiter.lacking {
            let charge = &waiter.charges[*index];
            let Some(state) = self.keys.get(&charge.key).filter(|it| it.is_cut_off(now, silent)) else {
                continue;
            };
            let wait = state.share.and_then(|share| share.wait(charge.cost, state.entry.limit(), gateways));
            empty = empty.max(Some(wait));
        }
        if let Some(retry_after) = empty {
            let places = waiter.lacking.to_vec();
            self.resolve(id, Verdict::Undecided { places, retry_after });
        }
    }

    /// Counts a request as demand when it arrives, not when it is served.
    pub(super) fn count_missed(&mut self, id: WaiterId, now: BootNs) {
        let Some(waiter) = self.waiters.by_id.get_mut(&id) else { return };
        waiter.counted = true;
        for charge in &waiter.charges {
            let state = &self.keys[&charge.key];
            // Otherwise the wait for one key would make the request's other keys lease tokens beside their shares.
            if !state.can_defer_to_share(id, charge, now) {
                state.entry.missed(charge.cost, now);
            }
        }
    }

    /// Tries to reserve tokens for a waiting request, on all keys or none. If some lack tokens, it joins their queues.
    pub(super) fn serve(&mut self, id: WaiterId, now: BootNs) -> bool {
        let Some(waiter) = self.waiters.by_id.get(&id) else { return false };
        let silent = self.session.silent_since();
        let mut hold = Reservation::default();
        let mut lacking = smallvec::SmallVec::new();
        let mut shared = Vec::new();
        let mut allowed = Vec::new();
        let mut deferred = Vec::new();
        // Hold the lock until everything is taken or put back. Otherwise a request could see too few tokens,
        // or refill the room that returned tokens need.
        let allowances = Arc::clone(&self.allowances);
        let mut allowances = allowances.lock();
        for (index, charge) in waiter.charges.iter().enumerate() {
            let state = self.keys.get_mut(&charge.key).expect("a waiter's keys are kept while it waits");
            let first = state.queue.first().is_none_or(|oldest| *oldest >= id);
            let served = if state.is_cut_off(now, silent) {
                // Requests in this queue wait for a leader.
                let limit = state.entry.limit();
                let empty_at = self.started_at.max(allowances.rekeyed_at());
                let share = state.share.get_or_insert_with(|| Share::new(empty_at));
                let taken = share.take(charge.cost, now, limit, self.gateways);
                if taken {
                    hold.share(index, &state.entry, charge);
                    shared.push((charge.key, charge.cost));
                }
                taken
            } else if state.can_defer_to_share(id, charge, now) && now < allowances.spend_until(now) {
                hold.defer_to_rate_share(Arc::clone(&state.entry), charge.cost);
                hold.allow(index, allowances.spend_until(now));
                deferred.push(charge.key);
                true
            } else if first && state.is_alive(now) && state.reserve(&mut hold, index, charge) {
                true
            } else {
                let may_take = waiter.payment == Payment::Any && state.entry.permits_allowance(charge);
                let taken = first && may_take && allowances.take(charge.key, charge.cost, now);
                if taken {
                    hold.allow(index, allowances.spend_until(now));
                    allowed.push((charge.key, charge.cost));
                }
                taken
            };
            if !served {
                lacking.push(index);
            }
        }
        if lacking.is_empty() {
            drop(allowances);
            for charge in waiter.charges.iter().filter(|charge| !deferred.contains(&charge.key)) {
                let Some(state) = self.keys.get_mut(&charge.key) else { continue };
                if allowed.iter().all(|(key, _)| *key != charge.key) {
                    state.served(charge.cost, waiter.counted);
                    continue;
                }
                if !waiter.counted {
                    // Demand is normally measured in the cell, which this request bypasses.
                    state.entry.missed(charge.cost, now);
                }
                state.entry.show_allowed(charge.cost);
                // A busy key gets a lease, which requests spend without the actor.
                state.served_from_allowance(now);
            }
            for (key, _) in shared {
                let state = &self.keys[&key];
                self.counts.get(&state.rule.name).unwrap_or(&state.entry.counts).shared();
            }
            self.resolve(id, Verdict::Ready(hold));
            for (key, _) in allowed {
                self.check_soon(key, now);
            }
            return true;
        }
        for (key, cost) in shared {
            let share = self.keys.get_mut(&key).and_then(|state| state.share.as_mut());
            share.expect("tokens were just taken from it").put_back(cost);
        }
        allowed.iter().for_each(|(key, cost)| allowances.put_back(*key, *cost));
        drop((hold, allowances));
        self.queue(id, lacking);
        false
    }

    /// Moves a request to the queues of the keys that lack tokens now.
    fn queue(&mut self, id: WaiterId, lacking: smallvec::SmallVec<[usize; 4]>) {
        let Some(waiter) = self.waiters.by_id.get_mut(&id) else { return };
        for (index, charge) in waiter.charges.iter().enumerate() {
            let Some(state) = self.keys.get_mut(&charge.key) else { continue };
            let cost = u64::from(charge.cost);
            if lacking.contains(&index) {
                // Only when the request is new to the queue: checking a blocked queue must not trigger
                // another check.
                if state.queue.insert(id) {
                    state.queued_cost += cost;
                    self.dirty.insert(charge.key);
                    if self.may_pipeline && state.queue.len() == 1 {
                        self.express.insert(charge.key);
                    }
                }
            } else if state.queue.remove(&id) {
                state.queued_cost -= cost;
                self.dirty.insert(charge.key);
            }
            state.entry.set_waiting(state.queue.len());
        }
        waiter.lacking = lacking;
    }

    fn resolve(&mut self, id: WaiterId, verdict: Verdict) {
        self.queue(id, smallvec::SmallVec::new());
        if let Some(waiter) = self.waiters.remove(id) {
            self.update_waiter_counts(&waiter.charges, |wanted_by| wanted_by - 1);
            self.outputs.push_back(Output::Resolve(id, verdict));
        }
    }

    /// Times a request out. It is over its quota if a leader has rejected it meanwhile, and undecided
    /// otherwise.
    pub(super) fn expire(&mut self, id: WaiterId, now: BootNs) {
        let Some(waiter) = self.waiters.by_id.get(&id) else { return };
        let verdict = match waiter.rejected {
            Some((index, at)) => Verdict::Over(vec![(
                index,
                Duration::from_nanos(at.since(now)).max(Duration::from_millis(1)),
            )]),
            None => Verdict::Undecided { places: waiter.lacking.to_vec(), retry_after: None },
        };
        self.resolve(id, verdict);
    }

    /// Serves a key's queue in order, while tokens last.
    pub(super) fn serve_queue(&mut self, key: Key, now: BootNs) {
        while let Some(first) = self.keys.get(&key).and_then(|state| state.queue.first().copied()) {
            let served = self.serve(first, now);
            if !served {
                self.apply_cached_rejection(first, now);
            }
            let stuck = self.keys.get(&key).is_some_and(|state| state.queue.first() == Some(&first));
            if !served && stuck {
                self.serve_cheaper_from_share(key, now);
                break;
            }
        }
    }

    /// A local share may never hold enough for the first waiter, which must not block those that it can pay.
    fn serve_cheaper_from_share(&mut self, key: Key, now: BootNs) {
        let silent = self.session.silent_since();
        let Some(state) = self.keys.get(&key).filter(|it| it.is_cut_off(now, silent)) else { return };
        let first_cost = self.first_cost(key);
        let is_cheaper = |id: &WaiterId| {
            self.waiters.charge(*id, key).is_some_and(|(_, cost)| u64::from(cost) < first_cost)
        };
        let cheaper: Vec<WaiterId> = state.queue.iter().copied().filter(is_cheaper).collect();
        for id in cheaper {
            self.serve(id, now);
        }
    }

    /// Applies a rejection to the requests that still wait. Those that it does not apply to stay queued for the next batch.
    pub(super) fn reject_queue(&mut self, key: Key, effect: ReplyEffect, now: BootNs) {
        let (ReplyEffect::Held(rejection) | ReplyEffect::Rejected(rejection)) = effect else { return };
        let Some(state) = self.keys.get(&key) else { return };
        let limit = state.entry.limit();
        let rejected = state.queue.iter().filter_map(|id| {
            let (index, cost) = self.waiters.charge(*id, key)?;
            let retry = state.entry.retry_after(rejection, cost, now)?;
            Some((*id, index, u64::from(cost), retry))
        });
        let rejected: Vec<_> = rejected.collect();
        let blocks_cheaper = rejected.len() < state.queue.len();
        // Recalled rate shares have unspent tokens, so they are worth any number of replies.
        let holds = u8::from(!state.has_shares_out);
        let mut ahead = 0;
        for (id, index, cost, retry) in rejected {
            let Some(waiter) = self.waiters.by_id.get_mut(&id) else { continue };
            waiter.held_on = waiter.held_on.saturating_add(holds);
            waiter.rejected = Some((index, now.plus(retry)));
            // A recall returns at most one burst.
            let is_futile = ahead + cost > limit.burst
                || waiter.held_on >= HOLDS_MAX && (blocks_cheaper || !is_scarce(&limit));
            if matches!(effect, ReplyEffect::Rejected(_))
                || is_futile
                || rejection.retry_at >= waiter.hold_until
            {
                self.resolve(id, Verdict::Over(vec![(index, retry)]));
            } else {
                ahead += cost;
                self.waiters.hold_on(id);
            }
        }
    }

    /// Releases a key whose quota was removed from the configuration. It is dropped only after its tokens
    /// were reported: if a holder does not report a lease, the ledger assumes that none of it was spent.
    pub(super) fn release(&mut self, key: Key) {
        let Some(state) = self.keys.get_mut(&key) else { return };
        state.drop_tokens();
        state.entry.cell.cancel_debt();
        let queue: Vec<WaiterId> = state.queue.iter().copied().collect();
        for id in queue {
            let places = self.waiters.by_id.get(&id).map(|w| w.lacking.to_vec()).unwrap_or_default();
            self.resolve(id, Verdict::Undecided { places, retry_after: None });
        }
    }

    /// Rejects the requests for a key for which the ledger has no room.
    pub(super) fn reject_keys_full(&mut self, key: Key) {
        let Some(state) = self.keys.get(&key) else { return };
        state.entry.cell.cancel_debt();
        let queue: Vec<WaiterId> = state.queue.iter().copied().collect();
        for id in queue {
            let Some(waiter) = self.waiters.by_id.get(&id) else { continue };
            let index = waiter
                .charges
                .iter()
                .position(|c| c.key == key)
                .expect("a waiter is queued only for its own keys");
            self.resolve(id, Verdict::KeysFull(index));
        }
    }

    pub(super) fn update_waiter_counts(&mut self, charges: &Charges, change: impl Fn(u32) -> u32) {
        for charge in charges {
            let state = self.keys.get_mut(&charge.key).expect("a waiter's keys are kept while it waits");
            state.wanted_by = change(state.wanted_by);
        }
    }
}
