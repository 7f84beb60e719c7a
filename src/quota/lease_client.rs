//! One gateway's session with the ledger, as a sans-IO state machine: queues requests, forms batches, and
//! applies replies (docs/internals/quota-algorithm.md).
//!
//! It reads no clock, sends nothing and admits nothing. Time comes with each event, actions are returned as
//! [`Output`]s, and a request that waited gets a [`Reservation`], which it commits itself.

mod allowances;
mod key_share;
mod key_state;
mod pace;
mod session;
mod share;
mod share_group;
mod waiter;

#[cfg(test)]
mod closed_loop;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use config::ids::QuotaName;
use state::ids::Key;
use state::leader::is_scarce;
use state::lease::{LeaseRequest, Push};
use state::limits::EffectiveLimits;
use state::rate_shares::RATE_SHARES_SINCE;
use state::times::ELECTED_WITHIN;
use world::BootNs;

pub use allowances::{Allowances, SharedAllowances};
use key_state::{KeyState, ReplyEffect};
use session::Session;
use share::Share;
use share_group::HeldShares;
pub use waiter::{Charges, Payment, Verdict, WaiterId};
use waiter::{Waiter, Waiters};

use super::entry::{Counts, Entry};
use super::reservation::Reservation;

/// How often a request may be held for tokens that are expected soon. More would build a long queue on a busy
/// key.
const HOLDS_MAX: u8 = 6;

/// What the caller has to do next. Poll with [`LeaseClient::poll_output`] after every event.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would add an allocation to each waiting request")]
pub enum Output {
    /// Register a session in the ledger, and pass the reply to [`LeaseClient::on_registered`]. Time out after
    /// `within`.
    Register {
        /// Identifies this lease client.
        nonce: u128,
        /// The lease client then registers again.
        within: Duration,
    },
    /// Send a batch, and pass the reply to [`LeaseClient::on_reply`]. Time out after `within`.
    Send {
        ask: LeaseRequest,
        /// The batch is then void.
        within: Duration,
    },
    /// Call [`LeaseClient::on_timer`] at this instant. Replaces the previous one.
    WakeAt(BootNs),
    /// A request has finished waiting.
    Resolve(WaiterId, Verdict),
    /// Requests may spend from this entry from now on.
    Publish(Key, Arc<Entry>),
    /// Requests no longer find this key.
    Withdraw(Key),
    /// All leases are returned.
    Drained,
}

/// Capacity of a lease client.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Waiting requests.
    pub waiters_max: usize,
    /// Keys.
    pub keys_max: usize,
}

#[derive(Debug)]
pub struct LeaseClient {
    bounds: Bounds,
    started_at: BootNs,
    gateways: u64,
    /// Tokens that this node may spend without a lease.
    allowances: SharedAllowances,
    /// Keys without a lease whose allowance the leader has recalled.
    recalled: BTreeSet<Key>,
    session: Session,
    shares: HeldShares,
    /// Whether the cluster's protocol has rate shares.
    may_share: bool,
    keys: BTreeMap<Key, KeyState>,
    counts: BTreeMap<QuotaName, Arc<Counts>>,
    waiters: Waiters,
    /// Keys to check when the next batch closes.
    dirty: BTreeSet<Key>,
    timers: BTreeSet<(BootNs, Key)>,
    armed: Option<BootNs>,
    draining: bool,
    drained: bool,
    outputs: VecDeque<Output>,
}

impl LeaseClient {
    /// A lease client without a session. `nonce` must be random and new.
    ///
    /// - `allowances`: those of this process. Tokens that an earlier lease client left in them can no longer
    ///   be spent.
    pub fn new(now: BootNs, nonce: u128, bounds: Bounds, allowances: SharedAllowances) -> Self {
        allowances.lock().end();
        let mut new = Self {
            bounds,
            started_at: now,
            gateways: 1,
            allowances,
            recalled: BTreeSet::new(),
            session: Session::new(now, nonce),
            shares: HeldShares::default(),
            may_share: false,
            keys: BTreeMap::new(),
            counts: BTreeMap::new(),
            waiters: Waiters::default(),
            dirty: BTreeSet::new(),
            timers: BTreeSet::new(),
            armed: None,
            draining: false,
            drained: false,
            outputs: VecDeque::new(),
        };
        new.pump(now);
        new
    }

    /// The next action.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Since when the ledger has not responded. `None` if no request is outstanding.
    pub fn silent_since(&self) -> Option<BootNs> {
        self.session.silent_since()
    }

    fn waiting(&self) -> usize {
        self.waiters.by_id.len()
    }

    /// Sets the counters of a quota.
    pub fn set_counters(&mut self, quota: &QuotaName, counts: &Arc<Counts>) {
        if !self.counts.contains_key(quota) {
            self.counts.insert(quota.clone(), Arc::clone(counts));
        }
    }

    /// Handles a request that found too few tokens. Its verdict comes as [`Output::Resolve`], perhaps at once.
    pub fn admit(&mut self, now: BootNs, charges: Charges, payment: Payment) -> WaiterId {
        let id = self.waiters.next_id();
        if self.draining || self.waiting() >= self.bounds.waiters_max || !self.track_keys(&charges, now) {
            self.outputs.push_back(Output::Resolve(id, Verdict::Overloaded));
        } else {
            let configured = charges.iter().filter_map(|charge| charge.quota.wait).min();
            let usual = self.session.cycle.wait();
            let wait = configured.unwrap_or(usual);
            // An unresponsive leader may be replaced soon. Distant nodes need longer for the election.
            let elected = self.session.silent_since().unwrap_or(now).plus(usual.max(ELECTED_WITHIN));
            let hold_until = now.plus(wait);
            let deadline = now.plus(wait.max(usual)).max(elected);
            let lacking = smallvec::SmallVec::new();
            self.update_waiter_counts(&charges, |wanted_by| wanted_by + 1);
            self.waiters.insert(
                id,
                Waiter {
                    charges,
                    payment,
                    deadline,
                    hold_until,
                    held_on: 0,
                    counted: false,
                    rejected: None,
                    lacking,
                },
            );
            if !self.serve(id, now) {
                self.count_missed(id, now);
                self.apply_cached_rejection(id, now);
                self.reject_if_share_is_empty(id, now);
            }
        }
        self.pump(now);
        id
    }

    /// Handles the timer of [`Output::WakeAt`].
    pub fn on_timer(&mut self, now: BootNs) {
        self.armed = None;
        self.pump(now);
    }

    /// Handles a request's notice that a key is low on tokens, or that a late cost was settled.
    pub fn on_low(&mut self, now: BootNs, key: Key) {
        self.check_soon(key, now);
        self.pump(now);
    }

    /// Handles a push from the leader.
    pub fn on_pushed(&mut self, now: BootNs, push: Push) {
        match push {
            Push::Recall(key) => {
                if let Some(state) = self.keys.get_mut(&key) {
                    state.recalled = true;
                    self.dirty.insert(key);
                } else if self.recalled.len() < LeaseRequest::ITEMS_MAX {
                    self.recalled.insert(key);
                }
            }
            Push::Changed(limit) => {
                let first = Key { limit, tenant: 0, value: 0 };
                let last = Key { limit, tenant: u64::MAX, value: u64::MAX };
                self.report_changed(first..=last);
            }
        }
        self.pump(now);
    }

    /// Sets the limits from the cluster's view. Until a leader has reported a key's limit, this node on its
    /// own admits no more than these.
    pub fn set_limits(&mut self, now: BootNs, amounts: Arc<EffectiveLimits>) {
        let changes = self.allowances.lock().change(now, Arc::clone(&amounts));
        for keys in changes.keys() {
            for (key, state) in self.keys.range_mut(keys.clone()) {
                if state.rate_share.limit().as_ref() != amounts.limit(*key) {
                    state.rate_share.close(&state.entry, now);
                }
            }
            self.report_changed(keys);
        }
    }

    /// Drops the cached rejections of keys whose limit has changed, and schedules their reports.
    fn report_changed(&mut self, keys: RangeInclusive<Key>) {
        for (key, state) in self.keys.range_mut(keys) {
            state.changed();
            self.dirty.insert(*key);
        }
    }

    /// Sets the cluster's protocol.
    pub fn set_protocol(&mut self, now: BootNs, protocol: u16) {
        // Protocol 1 has no allowances.
        self.allowances.lock().set_reserved(protocol != 1, now);
        self.may_share = protocol >= RATE_SHARES_SINCE;
    }

    /// Sets until when the view's limits are known to be effective.
    pub fn set_view_lease(&mut self, until: BootNs) {
        self.allowances.lock().keep_view(until);
    }

    /// Handles a change of the quotas or of the number of gateways.
    pub fn on_view(&mut self, now: BootNs, quotas: &BTreeSet<QuotaName>, gateways: usize) {
        self.gateways = gateways.max(1) as u64;
        let gone: Vec<Key> =
            self.keys.iter().filter(|(_, m)| !quotas.contains(&m.rule.name)).map(|(key, _)| *key).collect();
        for key in gone {
            self.release(key);
            self.dirty.insert(key);
        }
        self.pump(now);
    }

    /// Handles a leader change: retries immediately, without backoff.
    pub fn on_leader_change(&mut self, now: BootNs) {
        self.session.on_leader_change(now);
        self.pump(now);
    }

    /// Returns every lease, and then emits [`Output::Drained`]. No request is accepted from now on.
    pub fn drain(&mut self, now: BootNs) {
        self.draining = true;
        let all: Vec<WaiterId> = self.waiters.by_id.keys().copied().collect();
        all.into_iter().for_each(|id| self.expire(id, now));
        self.dirty.extend(self.keys.keys());
        self.pump(now);
    }

    /// Voids all tokens, because the process exits or another lease client replaces this one.
    pub fn drop_all(&mut self) {
        self.keys.values_mut().for_each(KeyState::forget_lease);
        self.forget_shares();
    }

    /// Starts tracking the keys of `charges`. Returns false if there is no room.
    fn track_keys(&mut self, charges: &Charges, now: BootNs) -> bool {
        for charge in charges {
            if let Some(state) = self.keys.get_mut(&charge.key) {
                state.rule = Arc::clone(&charge.quota);
                continue;
            }
            if self.keys.len() >= self.bounds.keys_max {
                return false;
            }
            let counts = self.counts.get(&charge.quota.name).cloned().unwrap_or_default();
            let limit =
                self.allowances.lock().amounts().limit(charge.key).copied().unwrap_or(charge.quota.limit);
            let entry = Arc::new(Entry::new(limit, counts));
            self.outputs.push_back(Output::Publish(charge.key, Arc::clone(&entry)));
            self.keys.insert(charge.key, KeyState::new(entry, Arc::clone(&charge.quota), now));
            self.dirty.insert(charge.key);
        }
        true
    }

    /// Rejects a request if the leader rejected its key while the request was in the mailbox or in another
    /// key's queue. No batch is sent before that rejection expires, so waiting would be pointless.
    fn apply_cached_rejection(&mut self, id: WaiterId, now: BootNs) {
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
    fn reject_if_share_is_empty(&mut self, id: WaiterId, now: BootNs) {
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
    fn count_missed(&mut self, id: WaiterId, now: BootNs) {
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
    fn serve(&mut self, id: WaiterId, now: BootNs) -> bool {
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
                self.keys[&key].entry.counts.shared();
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
    fn expire(&mut self, id: WaiterId, now: BootNs) {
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
    fn serve_queue(&mut self, key: Key, now: BootNs) {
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
    fn reject_queue(&mut self, key: Key, effect: ReplyEffect, now: BootNs) {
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
    fn release(&mut self, key: Key) {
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
    fn reject_keys_full(&mut self, key: Key) {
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

    fn update_waiter_counts(&mut self, charges: &Charges, change: impl Fn(u32) -> u32) {
        for charge in charges {
            let state = self.keys.get_mut(&charge.key).expect("a waiter's keys are kept while it waits");
            state.wanted_by = change(state.wanted_by);
        }
    }

    /// Drops a key that holds nothing and has nothing to report.
    fn forget(&mut self, key: Key) {
        let Some(mut state) = self.keys.remove(&key) else { return };
        state.forget_lease();
        if let Some(at) = state.check_at {
            self.timers.remove(&(at, key));
        }
        self.dirty.remove(&key);
        self.outputs.push_back(Output::Withdraw(key));
    }
}
