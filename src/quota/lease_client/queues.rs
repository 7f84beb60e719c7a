//! Serves and rejects the requests that wait in the queues of their keys.

use std::time::Duration;

use smallvec::SmallVec;
use state::draws::refill_ns;
use state::ids::Key;
use state::leader::is_scarce;
use world::BootNs;

use super::attempt::{Attempt, LocalPayment};
use super::key_state::ReplyEffect;
use super::local_share::LocalShare;
use super::{Charges, LeaseClient, Output, Verdict, WaiterId};
use crate::rejection::LeaderRejection;

/// How often a request may be held for tokens that are expected soon. More would build a long queue on a busy
/// key.
pub(super) const HOLDS_MAX: u8 = 6;

impl LeaseClient {
    /// Rejects a request if the leader rejected its key while the request was in the mailbox or in another
    /// key's queue. No batch is sent before that rejection expires, so waiting would be pointless.
    pub(super) fn apply_cached_rejection(&mut self, id: WaiterId, now: BootNs) {
        let Some(waiter) = self.waiters.by_id.get(&id) else { return };

        for &index in &waiter.lacking {
            let charge = &waiter.charges[index];
            if let Some(state) = self.keys.get(&charge.key)
                && let Some(retry_after) = state.entry.cached_retry_after(charge.cost, now)
            {
                self.resolve(id, Verdict::Over(vec![(index, retry_after)]), now);
                return;
            }
        }

        // The last reply may also have left such a cost undecided, which means 503 rather than 429.
        let is_undecided = |index: &usize| {
            let charge = &waiter.charges[*index];
            self.keys.get(&charge.key).is_some_and(|state| state.is_undecided(charge.cost, now))
        };
        let indexes: Vec<usize> = waiter.lacking.iter().copied().filter(is_undecided).collect();
        if !indexes.is_empty() && !self.decide_if_recovering(id, now) {
            self.resolve(id, Verdict::Undecided { indexes, retry_after: None }, now);
        }
    }

    /// Rejects a request that the local share cannot pay now. Waiting would gain nothing: the time of the
    /// next token is known.
    pub(super) fn reject_if_local_share_is_empty(&mut self, id: WaiterId, now: BootNs) {
        if !self.local_shares.is_cut_off || self.reject_if_over_whole_limit(id, now) {
            return;
        }
        let Some(waiter) = self.waiters.by_id.get(&id) else { return };

        let divisor = self.local_shares.divisor(self.gateways);
        let mut has_empty_local_share = false;
        let mut retry_after = None;
        for index in &waiter.lacking {
            let charge = &waiter.charges[*index];
            let Some(state) = self.keys.get(&charge.key) else { continue };
            if !self.local_shares.may_pay(&state.rule) {
                continue;
            }

            has_empty_local_share = true;
            if let Some(local_share) = state.local_share {
                let refill_time = local_share.wait(charge.cost, state.entry.limit(), divisor);
                retry_after = retry_after.max(refill_time);
            }
        }

        if has_empty_local_share {
            let indexes = waiter.lacking.to_vec();
            self.resolve(id, Verdict::Undecided { indexes, retry_after }, now);
        }
    }

    /// Rejects a request with 429 if a local share of the whole limit has just failed to pay it. Returns
    /// whether it was rejected.
    pub(super) fn reject_if_over_whole_limit(&mut self, id: WaiterId, now: BootNs) -> bool {
        let Some(waiter) = self.waiters.by_id.get(&id) else { return false };
        if !self.local_shares.are_whole() {
            return false;
        }

        let mut rejected = Vec::new();
        for &index in &waiter.lacking {
            let charge = &waiter.charges[index];
            let state = &self.keys[&charge.key];
            if self.local_shares.may_pay(&state.rule)
                && let Some(local_share) = state.local_share
                && let Some(retry_after) = local_share.wait(charge.cost, state.entry.limit(), 1)
            {
                rejected.push((index, local_share.paused_for(now) + retry_after));
            }
        }

        let is_over = !rejected.is_empty();
        if is_over {
            self.resolve(id, Verdict::Over(rejected), now);
        }
        is_over
    }

    /// Counts a request as demand when it arrives, not when it is served.
    pub(super) fn count_missed(&mut self, id: WaiterId, now: BootNs) {
        let Some(waiter) = self.waiters.by_id.get_mut(&id) else { return };
        waiter.counted = true;
        for charge in &waiter.charges {
            let state = &self.keys[&charge.key];
            // Otherwise the wait for one key would make the request's other keys lease tokens beside their
            // rate shares.
            if !state.can_defer_to_rate_share(id, charge, now) {
                state.entry.missed(charge.cost, now);
            }
        }
    }

    /// Tries to reserve tokens for a waiting request, on all keys or none. If some lack tokens, it joins
    /// their queues.
    pub(super) fn serve(&mut self, id: WaiterId, now: BootNs) -> bool {
        self.serve_with(id, now, self.local_shares.is_cut_off)
    }

    /// The last attempt for a request that would get 503. Around an outage, local shares pay even if the
    /// ledger has responded. Returns whether the request has its verdict.
    fn decide_if_recovering(&mut self, id: WaiterId, now: BootNs) -> bool {
        !self.draining
            && self.local_shares.is_recovering(now)
            && (self.serve_with(id, now, true) || self.reject_if_over_whole_limit(id, now))
    }

    /// [`LeaseClient::serve`], with a choice of whether local shares may pay. Returns whether it was served.
    fn serve_with(&mut self, id: WaiterId, now: BootNs, uses_local_shares: bool) -> bool {
        let Some(waiter) = self.waiters.by_id.get(&id) else { return false };

        let divisor = self.local_shares.divisor(self.gateways);
        let mut attempt = Attempt::new(id, waiter, now);
        let mut lacking = SmallVec::new();
        for (index, charge) in waiter.charges.iter().enumerate() {
            let state = self.keys.get_mut(&charge.key).expect("a waiter's keys are kept while it waits");
            if attempt.try_ledger_tokens(index, state, &self.draws, self.view_until) {
                continue;
            }
            if uses_local_shares
                && attempt.try_local_share(index, state, &self.local_shares, &self.replica, divisor)
            {
                continue;
            }
            lacking.push(index);
        }
        let Attempt { reservation, to_draw, deferred, from_local_shares, .. } = attempt;

        // A waiting request holds no tokens, so that it blocks no other request.
        if !lacking.is_empty() {
            for LocalPayment { key, cost, .. } in from_local_shares.into_iter().filter(|it| it.is_from_bucket)
            {
                let local_share = self.keys.get_mut(&key).and_then(|state| state.local_share.as_mut());
                local_share.expect("tokens were just taken from it").put_back(cost.into());
            }
            drop(reservation);
            self.move_to_queues(id, lacking);
            return false;
        }

        for charge in &waiter.charges {
            // Rate shares and draws take nothing from the lease, whose decrease is measured as demand.
            if !deferred.contains(&charge.key)
                && let Some(state) = self.keys.get_mut(&charge.key)
            {
                state.on_served(charge.cost, waiter.counted);
            }
        }
        for LocalPayment { key, cost, is_from_bucket } in from_local_shares {
            let state = self.keys.get_mut(&key).expect("a waiter's keys are kept while it waits");
            // After a rename, the entry still has the counters of the previous name.
            let counts = self.counts.get(&state.rule.name).unwrap_or(&state.entry.counts);
            counts.paid_by_local_share();

            // Requests that this node has delayed were received one by one, and must not count as a burst.
            let limit = state.entry.limit();
            let local_share = state.local_share.as_mut().expect("it has just paid");
            let cost_as_time = LocalShare::refill_time(cost, limit, divisor);
            let missed = state.missed_refill.take(cost_as_time, waiter.received, now);
            if is_from_bucket {
                local_share.add_refill(missed, now, limit, divisor);
            }
            state.entry.local_share.set_left(local_share.tokens_at(now, limit, divisor), now);
        }

        self.resolve(id, Verdict::Ready(reservation, to_draw), now);
        true
    }

    /// Puts a request into the queues of the charges at the indexes `lacking`, and removes it from all
    /// others.
    fn move_to_queues(&mut self, id: WaiterId, lacking: SmallVec<usize, 4>) {
        let Some(waiter) = self.waiters.by_id.get_mut(&id) else { return };

        for (index, charge) in waiter.charges.iter().enumerate() {
            let Some(state) = self.keys.get_mut(&charge.key) else { continue };
            let cost = u64::from(charge.cost);
            let lacks_tokens = lacking.contains(&index);

            // The key becomes dirty only if its queue changes. Otherwise each check of a blocked queue would
            // trigger another check.
            if lacks_tokens && state.queue.insert(id) {
                state.queued_cost += cost;
                if !waiter.waited_for.contains(&index) {
                    waiter.waited_for.push(index);
                }

                // The ledger sets tokens aside for draws, so it needs their report to know what is left.
                self.draws.lock(charge.key).report_now(charge.key);
                self.dirty.insert(charge.key);
                if state.queue.len() == 1 {
                    self.express.insert(charge.key);
                }
            } else if !lacks_tokens && state.queue.remove(&id) {
                state.queued_cost -= cost;
                self.dirty.insert(charge.key);
            }
            state.entry.set_waiting(state.queue.len());
        }

        if let Some(key) = waiter.claimed_key() {
            self.keys.entry(key).and_modify(|state| state.claimed_tokens -= 1);
        }
        waiter.lacking = lacking;
        if let Some(key) = waiter.claimed_key() {
            self.keys.entry(key).and_modify(|state| state.claimed_tokens += 1);
        }
    }

    /// Removes a request from all queues, and emits its verdict.
    pub(super) fn resolve(&mut self, id: WaiterId, verdict: Verdict, now: BootNs) {
        self.move_to_queues(id, SmallVec::new());
        let Some(waiter) = self.waiters.remove(id) else { return };

        // A cached rejection resolves a request at the instant of its arrival, which is not counted as a
        // wait.
        if now > waiter.arrived {
            let waited = Duration::from_nanos(now.since(waiter.arrived));
            for &index in &waiter.waited_for {
                if let Some(counts) = self.counts.get(&waiter.charges[index].quota.name) {
                    counts.waited(waited);
                }
            }
        }

        if let Verdict::Over(rejected) = &verdict {
            for (index, _) in rejected {
                let charge = &waiter.charges[*index];
                self.keys[&charge.key].entry.over_limit.record_rejection(charge, now);
            }
        }

        self.update_waiter_counts(&waiter.charges, |waiter_count| waiter_count - 1);
        self.outputs.push_back(Output::Resolve(id, verdict));
    }

    /// Times a request out. It is over its quota if a leader has rejected it meanwhile, and undecided
    /// otherwise.
    pub(super) fn expire(&mut self, id: WaiterId, now: BootNs) {
        let Some(waiter) = self.waiters.by_id.get(&id) else { return };

        if let Some((index, retry_at)) = waiter.rejected {
            let retry_after = Duration::from_nanos(retry_at.since(now)).max(Duration::from_millis(1));
            self.resolve(id, Verdict::Over(vec![(index, retry_after)]), now);
            return;
        }

        let verdict = Verdict::Undecided { indexes: waiter.lacking.to_vec(), retry_after: None };
        if !self.decide_if_recovering(id, now) {
            self.resolve(id, verdict, now);
        }
    }

    /// Serves a key's queue in order, while tokens last.
    pub(super) fn serve_queue(&mut self, key: Key, now: BootNs) {
        while let Some(first) = self.keys.get(&key).and_then(|state| state.queue.first().copied()) {
            if self.serve(first, now) {
                continue;
            }
            self.apply_cached_rejection(first, now);

            // The request has left this queue if it was rejected, or if it now lacks only other keys.
            let is_still_first = self.keys.get(&key).is_some_and(|state| state.queue.first() == Some(&first));
            if is_still_first {
                self.serve_cheaper_from_local_share(key, now);
                break;
            }
        }
    }

    /// A local share may never hold enough for the first waiter, which must not block those that it can pay.
    fn serve_cheaper_from_local_share(&mut self, key: Key, now: BootNs) {
        if !self.local_shares.is_cut_off {
            return;
        }
        let Some(state) = self.keys.get(&key) else { return };
        if !self.local_shares.may_pay(&state.rule) {
            return;
        }

        let first_cost = self.first_cost(key);
        let is_cheaper = |id: &WaiterId| {
            self.waiters.charge(*id, key).is_some_and(|(_, cost)| u64::from(cost) < first_cost)
        };
        let cheaper: Vec<WaiterId> = state.queue.iter().copied().filter(is_cheaper).collect();
        for id in cheaper {
            self.serve(id, now);
        }
    }

    /// Applies a rejection to the requests that still wait. Those that it does not apply to stay queued for
    /// the next batch.
    pub(super) fn reject_queue(&mut self, key: Key, effect: ReplyEffect, now: BootNs) {
        let rejection = match effect {
            ReplyEffect::NotRejected => return,
            ReplyEffect::Undecided(rejection) => return self.leave_undecided(key, rejection, now),
            ReplyEffect::Held(rejection) | ReplyEffect::Rejected(rejection) => rejection,
        };
        let Some(state) = self.keys.get(&key) else { return };
        let limit = state.entry.limit();

        let mut rejected = Vec::new();
        for &id in &state.queue {
            if let Some((index, cost)) = self.waiters.charge(id, key)
                && let Some(retry_after) = state.entry.retry_after(rejection, cost, now)
            {
                rejected.push((id, index, u64::from(cost), retry_after));
            }
        }

        // If the leader expects tokens soon, a rejected request is held: it stays in the queue.
        let is_final = matches!(effect, ReplyEffect::Rejected(_));
        let blocks_cheaper = rejected.len() < state.queue.len();
        // Recalled rate shares have unspent tokens, so a request may wait for them through any number of
        // replies.
        let counts_as_hold = !state.has_rate_shares_out;
        // The tokens at other nodes will serve the key's requests there.
        let is_over_limit = state.is_over_limit() && rejection.available == 0;

        let mut cost_ahead = 0;
        for (id, index, cost, retry_after) in rejected {
            let Some(waiter) = self.waiters.by_id.get_mut(&id) else { continue };
            if counts_as_hold {
                waiter.times_held = waiter.times_held.saturating_add(1);
            }
            waiter.rejected = Some((index, now.plus(retry_after)));

            // A recall returns at most one burst.
            let exceeds_burst = cost_ahead + cost > limit.burst;
            // A scarce token is worth a longer wait, unless cheaper requests are stuck behind this one.
            let is_held_too_often = waiter.times_held >= HOLDS_MAX && (blocks_cheaper || !is_scarce(&limit));
            let would_time_out = rejection.retry_at >= waiter.hold_until;
            if is_final
                || (is_over_limit && cost == 1)
                || exceeds_burst
                || is_held_too_often
                || would_time_out
            {
                self.resolve(id, Verdict::Over(vec![(index, retry_after)]), now);
            } else {
                cost_ahead += cost;
                self.waiters.shorten_deadline_to_hold(id);
            }
        }
    }

    /// Handles a reply in which the leader cannot tell whether the waiting requests are within their limit.
    ///
    /// With a burst of 100, requests beyond the first 100 tokens are over the limit in any case, and get 429.
    /// The others keep waiting if tokens are expected soon, and get 503 rather than 429 if none arrive.
    fn leave_undecided(&mut self, key: Key, rejection: LeaderRejection, now: BootNs) {
        let Some(state) = self.keys.get(&key) else { return };
        let limit = state.entry.limit();
        let queue: Vec<WaiterId> = state.queue.iter().copied().collect();

        let mut cost_ahead = 0;
        for id in queue {
            let Some((index, cost)) = self.waiters.charge(id, key) else { continue };
            if cost_ahead + u64::from(cost) > limit.burst {
                let retry_ns = rejection.retry_at.since(now).max(refill_ns(&limit, cost.into()));
                self.resolve(id, Verdict::Over(vec![(index, Duration::from_nanos(retry_ns))]), now);
                continue;
            }

            cost_ahead += u64::from(cost);
            // Forget an earlier rejection, so that a timeout results in 503. The call below resolves the
            // request now if no tokens are expected soon.
            self.waiters.by_id.entry(id).and_modify(|waiter| waiter.rejected = None);
            self.apply_cached_rejection(id, now);
        }
    }

    /// Voids the tokens and the debt of a key whose quota was removed, and resolves its waiting requests as
    /// undecided. The key stays until its tokens are reported: if a node does not report a lease, the ledger
    /// assumes that none of it was spent.
    pub(super) fn on_quota_removed(&mut self, key: Key, now: BootNs) {
        let Some(state) = self.keys.get_mut(&key) else { return };
        state.drop_tokens();
        state.entry.cell.cancel_debt();

        let queue: Vec<WaiterId> = state.queue.iter().copied().collect();
        for id in queue {
            let indexes = self.waiters.by_id.get(&id).map_or_default(|waiter| waiter.lacking.to_vec());
            self.resolve(id, Verdict::Undecided { indexes, retry_after: None }, now);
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
                .position(|charge| charge.key == key)
                .expect("a waiter is queued only for its own keys");
            self.resolve(id, Verdict::KeysFull(index), now);
        }
    }

    pub(super) fn update_waiter_counts(&mut self, charges: &Charges, change: impl Fn(u32) -> u32) {
        for charge in charges {
            let state = self.keys.get_mut(&charge.key).expect("a waiter's keys are kept while it waits");
            state.waiter_count = change(state.waiter_count);
        }
    }
}
