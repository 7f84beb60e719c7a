//! Serves and rejects the requests that wait in the queues of their keys.

use std::sync::Arc;
use std::time::Duration;

use state::draws::refill_ns;
use state::ids::Key;
use state::leader::is_scarce;
use world::BootNs;

use super::key_state::ReplyEffect;
use super::{Charges, LeaseClient, Output, Payment, Verdict, WaiterId};
use crate::rejection::LeaderRejection;
use crate::reservation::Reservation;
use crate::rule::ChargeIndexes;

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
            return self.resolve(id, Verdict::Over(vec![(index, retry)]), now);
        }

        let is_undecided = |index: &usize| {
            let charge = &waiter.charges[*index];
            self.keys.get(&charge.key).is_some_and(|state| state.is_undecided(charge.cost, now))
        };
        let places: Vec<usize> = waiter.lacking.iter().copied().filter(is_undecided).collect();
        if !places.is_empty() && !self.serve_undecided(id, now) {
            self.resolve(id, Verdict::Undecided { places, retry_after: None }, now);
        }
    }

    /// Rejects a request that the local share cannot pay now. Waiting would gain nothing: the time of the next token is
    /// known.
    pub(super) fn reject_if_share_is_empty(&mut self, id: WaiterId, now: BootNs) {
        let Some(waiter) = self.waiters.by_id.get(&id) else { return };
        if !self.local.is_cut_off {
            return;
        }
        let gateways = self.gateways;
        let mut empty = None;
        for index in &waiter.lacking {
            let charge = &waiter.charges[*index];
            let Some(state) = self.keys.get(&charge.key).filter(|it| self.local.may_pay(&it.rule)) else {
                continue;
            };
            let wait = state.share.and_then(|share| share.wait(charge.cost, state.entry.limit(), gateways));
            empty = empty.max(Some(wait));
        }
        if let Some(retry_after) = empty {
            let places = waiter.lacking.to_vec();
            self.resolve(id, Verdict::Undecided { places, retry_after }, now);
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
        self.serve_with(id, now, self.local.is_cut_off)
    }

    /// The last attempt for a request that would get 503. Around an outage, local shares pay even if the ledger has responded.
    fn serve_undecided(&mut self, id: WaiterId, now: BootNs) -> bool {
        !self.draining && self.local.is_recovering(now) && self.serve_with(id, now, true)
    }

    fn serve_with(&mut self, id: WaiterId, now: BootNs, uses_local_shares: bool) -> bool {
        let Some(waiter) = self.waiters.by_id.get(&id) else { return false };
        let mut hold = Reservation::default();
        let mut lacking = smallvec::SmallVec::new();
        let mut shared = Vec::new();
        let mut to_draw = ChargeIndexes::new();
        let mut deferred = Vec::new();
        for (index, charge) in waiter.charges.iter().enumerate() {
            let state = self.keys.get_mut(&charge.key).expect("a waiter's keys are kept while it waits");
            let first = state.queue.first().is_none_or(|oldest| *oldest >= id);
            let mut served = if state.can_defer_to_share(id, charge, now) && now < self.view_until {
                hold.defer_to_rate_share(Arc::clone(&state.entry), charge.cost);
                hold.allow(index, self.view_until);
                deferred.push(charge.key);
                true
            } else if first && state.is_alive(now) && state.reserve(&mut hold, index, charge) {
                true
            } else {
                // Requests in this key's queue cannot count on a draw: all would count on the same tokens.
                let may_draw = waiter.payment == Payment::Any
                    && state.queue.is_empty()
                    && state.entry.may_pay_unleased(charge)
                    && now < self.view_until
                    && self.draws.lock().can_take(charge.key, charge.cost, now);
                if may_draw {
                    hold.allow(index, self.view_until);
                    to_draw.push(index);
                    deferred.push(charge.key);
                }
                may_draw
            };
            if !served && uses_local_shares && self.local.may_pay(&state.rule) {
                let limit = state.entry.limit();
                let share =
                    state.share.get_or_insert_with(|| self.local.unused(charge.key, limit, self.gateways));
                // The requests that have waited for a leader arrived one by one, and must not count as a burst.
                served = [waiter.arrived, now]
                    .into_iter()
                    .any(|at| share.take(charge.cost, at, limit, self.gateways));
                if served {
                    hold.share(index, &state.entry, charge);
                    shared.push((charge.key, charge.cost));
                }
            }
            if !served {
                lacking.push(index);
            }
        }
        if lacking.is_empty() {
            for charge in waiter.charges.iter().filter(|charge| !deferred.contains(&charge.key)) {
                let Some(state) = self.keys.get_mut(&charge.key) else { continue };
                state.served(charge.cost, waiter.counted);
            }
            for (key, _) in shared {
                let state = &self.keys[&key];
                self.counts.get(&state.rule.name).unwrap_or(&state.entry.counts).shared();
            }
            self.resolve(id, Verdict::Ready(hold, to_draw), now);
            return true;
        }
        for (key, cost) in shared {
            let share = self.keys.get_mut(&key).and_then(|state| state.share.as_mut());
            share.expect("tokens were just taken from it").put_back(cost);
        }
        drop(hold);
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
                    if !waiter.waited_for.contains(&index) {
                        waiter.waited_for.push(index);
                    }
                    self.draws.lock().report_now(charge.key);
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

    fn resolve(&mut self, id: WaiterId, verdict: Verdict, now: BootNs) {
        self.queue(id, smallvec::SmallVec::new());
        if let Some(waiter) = self.waiters.remove(id) {
            // A cached rejection resolves a request at the instant of its arrival.
            if now > waiter.arrived {
                let waited = Duration::from_nanos(now.since(waiter.arrived));
                let quotas = waiter.waited_for.iter().map(|index| &waiter.charges[*index].quota.name);
                quotas.filter_map(|name| self.counts.get(name)).for_each(|counts| counts.waited(waited));
            }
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
        if waiter.rejected.is_some() || !self.serve_undecided(id, now) {
            self.resolve(id, verdict, now);
        }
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
        if !self.local.is_cut_off {
            return;
        }
        let Some(state) = self.keys.get(&key).filter(|it| self.local.may_pay(&it.rule)) else { return };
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
        let rejection = match effect {
            ReplyEffect::NotRejected => return,
            ReplyEffect::Undecided(rejection) => return self.leave_undecided(key, rejection, now),
            ReplyEffect::Held(rejection) | ReplyEffect::Rejected(rejection) => rejection,
        };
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
                self.resolve(id, Verdict::Over(vec![(index, retry)]), now);
            } else {
                ahead += cost;
                self.waiters.hold_on(id);
            }
        }
    }

    /// Handles a reply by which the waiting requests may be within their limit. They wait on if the tokens are expected, and none
    /// of them times out as over its quota, except those beyond one burst.
    fn leave_undecided(&mut self, key: Key, rejection: LeaderRejection, now: BootNs) {
        let Some(state) = self.keys.get(&key) else { return };
        let limit = state.entry.limit();
        let queue: Vec<WaiterId> = state.queue.iter().copied().collect();
        let mut ahead = 0;
        for id in queue {
            let Some((index, cost)) = self.waiters.charge(id, key) else { continue };
            if ahead + u64::from(cost) > limit.burst {
                let retry_ns = rejection.retry_at.since(now).max(refill_ns(&limit, cost.into()));
                self.resolve(id, Verdict::Over(vec![(index, Duration::from_nanos(retry_ns))]), now);
                continue;
            }
            ahead += u64::from(cost);
            self.waiters.by_id.entry(id).and_modify(|waiter| waiter.rejected = None);
            self.apply_cached_rejection(id, now);
        }
    }

    /// Releases a key whose quota was removed from the configuration. It is dropped only after its tokens
    /// were reported: if a holder does not report a lease, the ledger assumes that none of it was spent.
    pub(super) fn release(&mut self, key: Key, now: BootNs) {
        let Some(state) = self.keys.get_mut(&key) else { return };
        state.drop_tokens();
        state.entry.cell.cancel_debt();
        let queue: Vec<WaiterId> = state.queue.iter().copied().collect();
        for id in queue {
            let places = self.waiters.by_id.get(&id).map(|w| w.lacking.to_vec()).unwrap_or_default();
            self.resolve(id, Verdict::Undecided { places, retry_after: None }, now);
        }
    }

    /// Rejects the requests for a key for which the ledger has no room.
    pub(super) fn reject_keys_full(&mut self, key: Key, now: BootNs) {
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
            self.resolve(id, Verdict::KeysFull(index), now);
        }
    }

    pub(super) fn update_waiter_counts(&mut self, charges: &Charges, change: impl Fn(u32) -> u32) {
        for charge in charges {
            let state = self.keys.get_mut(&charge.key).expect("a waiter's keys are kept while it waits");
            state.wanted_by = change(state.wanted_by);
        }
    }
}
