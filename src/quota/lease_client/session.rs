//! The protocol with the ledger: one session, its batches in flight, timeouts and backoff.

mod batch;
mod timers;

use std::collections::BTreeSet;
use std::time::Duration;

use state::ids::{Key, SessionId};
use state::lease::{Granted, LeaseError, LeaseRequest, LeaseRequestItem, LeaseResponse, ShareRequest};
use state::times::SESSION_RENEWED_EVERY;
use world::{BootNs, HISTORY};

use super::{LeaseClient, Output};
use crate::pace::Cycle;

/// Delay after a request that failed at once. It doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// Short, because a key without tokens loses the refill of half this time at the end of a failover.
const BACKOFF_MAX: Duration = Duration::from_millis(40);
/// About how long a regular batch waits for express batches.
const EXPRESS_WAIT_MAX: Duration = Duration::from_millis(100);
/// Requests that waited for a reply spend its tokens within this time. A batch that closes sooner reports
/// them as held, and they block the bucket's refill until the batch after it.
const SPENT_WITHIN: Duration = Duration::from_millis(2);

/// This node's registration with the ledger, and its batches in flight.
#[derive(Debug)]
pub struct Session {
    /// The latency of batches, from which the timeouts are derived.
    pub(crate) cycle: Cycle,
    id: Option<SessionId>,
    nonce: u128,
    seq: u64,
    /// When the current registration times out.
    registering_until: Option<BootNs>,
    /// When it registers again, so that the ledger keeps an idle session.
    renew_at: BootNs,
    /// Oldest first. At most one is a regular batch, and no two share a key.
    outstanding: Vec<BatchInFlight>,
    /// Nothing is sent before this.
    quiet_until: BootNs,
    backoff: Duration,
    /// When the first request after the leader's last reply was sent, if any.
    silent_since: Option<BootNs>,
}

#[derive(Debug)]
struct BatchInFlight {
    request: LeaseRequest,
    keys: BTreeSet<Key>,
    is_express: bool,
    /// The next regular batch waits for this one.
    is_awaited: bool,
    sent: BootNs,
    void_at: BootNs,
}

impl Session {
    pub(crate) fn new(now: BootNs, nonce: u128) -> Self {
        Self {
            cycle: Cycle::new(),
            id: None,
            nonce,
            seq: 0,
            registering_until: None,
            renew_at: now,
            outstanding: Vec::new(),
            quiet_until: now,
            backoff: BACKOFF_MIN,
            silent_since: None,
        }
    }

    pub(super) fn id(&self) -> Option<SessionId> {
        self.id
    }

    /// Since when the leader has not responded. An idle gateway gets no replies, which says nothing about the
    /// leader.
    pub(crate) fn silent_since(&self) -> Option<BootNs> {
        self.silent_since
    }

    fn on_request(&mut self, now: BootNs) {
        self.silent_since.get_or_insert(now);
    }

    fn on_response(&mut self, now: BootNs) {
        self.silent_since = if self.outstanding.is_empty() { None } else { Some(now) };
        self.backoff = BACKOFF_MIN;
        self.quiet_until = now;
    }

    fn back_off(&mut self, now: BootNs) {
        self.quiet_until = now.plus(self.backoff);
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }

    /// Resets the backoff for a new leader.
    pub(super) fn on_leader_change(&mut self, now: BootNs) {
        self.backoff = BACKOFF_MIN;
        self.quiet_until = now;
    }

    fn has_awaited_batch(&self) -> bool {
        self.outstanding.iter().any(|batch| batch.is_awaited)
    }

    pub(super) fn is_in_flight(&self, key: Key) -> bool {
        self.outstanding.iter().any(|batch| batch.keys.contains(&key))
    }

    pub(super) fn batches_in_flight(&self) -> usize {
        self.outstanding.len()
    }

    /// When an express batch may follow the regular one, `gap` after the last batch. `None` if there is no
    /// regular batch, or if too many items are in flight.
    pub(super) fn pipeline_opens_at(&self, gap: Duration) -> Option<BootNs> {
        let last_sent = self.outstanding.last()?.sent;
        let items: usize = self.outstanding.iter().map(|batch| batch.request.item_count()).sum();
        if !self.has_awaited_batch() || items >= LeaseRequest::ITEMS_MAX {
            return None;
        }

        Some(last_sent.plus(gap).max(self.quiet_until))
    }

    fn take_batch_if(&mut self, condition: impl Fn(&BatchInFlight) -> bool) -> Option<BatchInFlight> {
        let position = self.outstanding.iter().position(condition)?;
        Some(self.outstanding.remove(position))
    }

    /// Whether the session's first registration is in flight.
    fn is_starting(&self) -> bool {
        self.id.is_none() && self.registering_until.is_some()
    }

    /// The next timeout, or the time at which a pending batch or first registration may be sent.
    fn next_wake(&self, has_dirty_keys: bool) -> Option<BootNs> {
        let can_send = !self.has_awaited_batch() && !self.is_starting();
        let must_send = has_dirty_keys || self.id.is_none();
        let send_at = if can_send && must_send { Some(self.quiet_until) } else { None };

        let timeouts = self.outstanding.iter().map(|batch| batch.void_at).chain(self.registering_until);
        timeouts.chain(send_at).min()
    }
}

impl LeaseClient {
    /// Handles the ledger's reply to [`Output::Register`]. Ignored unless it is for the current nonce.
    pub fn on_registered(&mut self, now: BootNs, nonce: u128, result: Result<SessionId, LeaseError>) {
        if nonce == self.session.nonce {
            self.session.registering_until = None;
            match result {
                Ok(id) if self.session.id == Some(id) => {
                    self.session.renew_at = now.plus(SESSION_RENEWED_EVERY)
                }
                // The ledger had dropped the session, and this is a new one.
                Ok(_) if self.session.id.is_some() => self.lose_session(now),
                Ok(id) => self.start_session(id, now),
                Err(_) => self.session.back_off(now),
            }
        }
        self.pump(now);
    }

    fn start_session(&mut self, id: SessionId, now: BootNs) {
        self.reset_draws(Some(id));
        tracing::debug!(target: HISTORY, "sessions begun");

        self.session.id = Some(id);
        self.session.seq = 0;
        self.session.renew_at = now.plus(SESSION_RENEWED_EVERY);
        self.session.on_response(now);
    }

    /// Handles the ledger's reply to [`Output::Send`]. Ignored unless it is for a batch in flight: all others
    /// are void.
    pub fn on_reply(
        &mut self,
        now: BootNs,
        session: SessionId,
        seq: u64,
        result: Result<LeaseResponse, LeaseError>,
    ) {
        let is_same_batch =
            |batch: &BatchInFlight| batch.request.session == session && batch.request.seq == seq;
        let batch = self.session.take_batch_if(|batch| is_same_batch(batch) && now < batch.void_at);

        match (batch, result) {
            (Some(batch), Ok(reply)) => self.apply_reply(batch, reply, now),
            (Some(batch), Err(error)) => self.on_batch_failed(&batch, error, now),
            (None, _) => tracing::debug!(target: HISTORY, "answers to void batches"),
        }
        self.pump(now);
    }

    fn on_batch_failed(&mut self, batch: &BatchInFlight, error: LeaseError, now: BootNs) {
        self.abandon_batch(&batch.request);
        self.session.back_off(now);
        tracing::debug!(target: HISTORY, "batches refused");

        if error == LeaseError::UnknownSession {
            tracing::debug!(target: HISTORY, "sessions lost");
            self.lose_session(now);
        }
    }

    /// The ledger has dropped the session and its leases. Their tokens are voided, and a new session starts.
    fn lose_session(&mut self, now: BootNs) {
        for batch in std::mem::take(&mut self.session.outstanding) {
            self.abandon_batch(&batch.request);
        }
        self.drop_all();

        self.session.id = None;
        self.session.nonce = self.session.nonce.wrapping_add(1);
        // A registration in flight has the old nonce, so its reply will be ignored.
        self.session.registering_until = None;
        self.session.on_response(now);
    }

    /// Updates the session's timing, and then applies the reply to each lease and rate share of the batch.
    fn apply_reply(&mut self, batch: BatchInFlight, reply: LeaseResponse, now: BootNs) {
        if reply.shares.is_some() || reply.items.iter().any(|granted| granted.ttl_ns > 0) {
            // The ledger has applied the batch, which renews the session.
            self.session.renew_at = batch.sent.plus(SESSION_RENEWED_EVERY);
        }

        let took = Duration::from_nanos(now.since(batch.sent));
        if !batch.is_express {
            self.await_busy_keys(batch.sent);
            self.session.cycle.answered(took);
        }
        self.session.on_response(now);
        self.update_cut_off(now);
        // With a distant leader, pause until the waiting requests have spent this grant. Otherwise the next
        // batch would report it as held, which blocks the refill for another round trip.
        if took >= Cycle::LONG && self.waiting() > 0 {
            self.session.quiet_until = now.plus(SPENT_WITHIN);
        }

        for (item, granted) in batch.request.items.iter().zip(&reply.items) {
            assert_eq!(item.key, granted.key, "a reply has the batch's items in order");
            self.apply_item_reply(item, granted, batch.sent, now);
        }
        if let Some(requests) = &batch.request.shares
            && let Some(outcome) = &reply.shares
        {
            self.apply_rate_share_reply(requests, outcome, batch.sent, now);
        }
    }

    /// Updates one key's lease, and then serves or rejects its waiting requests.
    fn apply_item_reply(&mut self, item: &LeaseRequestItem, granted: &Granted, sent: BootNs, now: BootNs) {
        let key = item.key;
        self.dirty.insert(key);

        // The ledger has no bucket if the quota was removed, or if it has no room for the key. It then cannot
        // take a lease back, so a drain would try to return the lease forever.
        let is_quota_removed = granted.unknown;
        let is_ledger_full = granted.full;
        let has_no_bucket = is_quota_removed || is_ledger_full;
        if self.draining
            && has_no_bucket
            && let Some(state) = self.keys.get_mut(&key)
        {
            state.forget_lease();
        }
        if is_quota_removed {
            // This voids the tokens and resolves the waiting requests as undecided. The key stays until its
            // lease is reported.
            self.on_quota_removed(key, now);
            return;
        }

        let Some(state) = self.keys.get_mut(&key) else { return };
        // Such an item has waited for the tick at the leader. What requests took meanwhile is demand too.
        if item.hints.can_wait {
            state.update_demand(now, self.session.cycle);
        }
        let draws = self.draws.lock(key);
        let effect = state.on_reply(item, granted, sent, now);
        drop(draws);
        // The waiting requests are about to spend this grant. A slow key reports that with the next draws,
        // which saves a log entry.
        if granted.grant > 0 && state.reports_with_draws() {
            self.leases_to_report_with_draws.insert(key);
        }

        if is_ledger_full {
            self.reject_keys_full(key, now);
        } else {
            // A reply can grant some tokens and reject the rest, so the grant is spent first.
            self.serve_queue(key, now);
            self.review_over_limit(key, now);
            self.reject_queue(key, effect, now);
            self.expedite(key);
        }
    }

    /// Abandons a batch. Its keys report again, with current numbers.
    fn abandon_batch(&mut self, request: &LeaseRequest) {
        self.dirty.extend(request.shares.iter().flatten().map(|request| request.key));
        for item in &request.items {
            if let Some(state) = self.keys.get_mut(&item.key) {
                state.must_report = true;
                self.dirty.insert(item.key);
            }
        }
    }

    /// Called after every event: does what is due, and sets the next wake-up.
    pub(crate) fn pump(&mut self, now: BootNs) {
        self.mark_due_keys_dirty(now);
        self.void_timed_out_batches(now);
        self.update_cut_off(now);
        while let Some((deadline, id)) = self.waiters.first_deadline()
            && deadline <= now
        {
            self.expire(id, now);
        }

        self.report_draws(now);
        self.send_due(now);
        self.schedule_wake(now);
    }

    fn void_timed_out_batches(&mut self, now: BootNs) {
        while let Some(batch) = self.session.take_batch_if(|batch| batch.void_at <= now) {
            tracing::debug!(target: HISTORY, "batches timed out");
            // Only regular batches lengthen the timeout: one stall voids many express batches, and replies to
            // express batches never shorten it again.
            if !batch.is_express {
                self.session.cycle.timed_out();
            }
            self.abandon_batch(&batch.request);
        }
    }

    fn finish_drain(&mut self) {
        self.drained = true;
        self.outputs.push_back(Output::Drained);
    }

    /// Sends the registration and the batch that are due, if any.
    fn send_due(&mut self, now: BootNs) {
        if self.drained {
            return;
        }

        if self.session.registering_until.is_some_and(|until| until <= now) {
            self.session.registering_until = None;
            self.session.cycle.timed_out();
        }
        if now < self.session.quiet_until || self.session.is_starting() {
            return;
        }

        let within = self.session.cycle.batch_timeout();
        let Some(id) = self.session.id else {
            if self.draining {
                // Without a session, there is nothing to return.
                self.finish_drain();
            } else {
                self.session.on_request(now);
                self.register(now, within);
            }
            return;
        };
        if self.may_renew_session() && now >= self.session.renew_at {
            self.register(now, within);
        }

        // Only one regular batch is in flight at a time. Until its reply, only express batches can leave.
        if self.session.has_awaited_batch() {
            self.send_express_batch(id, now);
        } else {
            self.send_regular_batch(id, now);
        }
    }

    fn may_renew_session(&self) -> bool {
        self.session.id.is_some() && self.session.registering_until.is_none() && !self.draining
    }

    fn send_express_batch(&mut self, session: SessionId, now: BootNs) {
        let is_due = self.express_at().is_some_and(|at| now >= at);
        if !is_due {
            return;
        }

        let items = self.close_express(now);
        if !items.is_empty() {
            self.send(session, items, None, now);
        }
    }

    /// Sends what the dirty keys have to report. A drain completes here, once nothing is left.
    fn send_regular_batch(&mut self, session: SessionId, now: BootNs) {
        let (items, rate_shares) = self.close_batch(now);
        self.express.clear();

        // Even an empty list of rate share requests renews the session's rate shares.
        let is_renewal_due = self.rate_shares.renew_from().is_some_and(|from| now >= from);
        if is_renewal_due || !rate_shares.is_empty() {
            self.send(session, items, Some(rate_shares), now);
        } else if !items.is_empty() {
            self.send(session, items, None, now);
        } else if self.draining && self.has_returned_everything() {
            self.finish_drain();
        }
    }

    fn has_returned_everything(&self) -> bool {
        !self.reports.is_outstanding()
            && self.session.outstanding.is_empty()
            && self.keys.values().all(|state| !state.has_lease_or_rate_share())
    }

    /// Emits a batch, and records it as in flight. It is an express batch if an earlier one is still awaited.
    fn send(
        &mut self,
        session: SessionId,
        items: Vec<LeaseRequestItem>,
        rate_shares: Option<Vec<ShareRequest>>,
        now: BootNs,
    ) {
        self.session.seq += 1;
        self.session.on_request(now);

        let request = LeaseRequest { session, seq: self.session.seq, items, shares: rate_shares };
        let within = self.session.cycle.batch_timeout();
        let is_express = self.session.has_awaited_batch();

        self.session.outstanding.push(BatchInFlight {
            request: request.clone(),
            keys: request.keys().collect(),
            is_express,
            is_awaited: !is_express,
            sent: now,
            void_at: now.plus(within),
        });
        self.outputs.push_back(Output::Send { request, within });
    }

    /// Makes the next regular batch wait for express batches that closely followed the last one, if more
    /// requests wait for their keys by now. Such a key is busy, and would otherwise miss a whole cycle.
    fn await_busy_keys(&mut self, regular_sent: BootNs) {
        let has_grown = |item: &LeaseRequestItem| {
            self.keys.get(&item.key).is_some_and(|state| state.queued_cost > item.need)
        };
        for batch in &mut self.session.outstanding {
            let followed_closely = batch.sent < regular_sent.plus(EXPRESS_WAIT_MAX);
            batch.is_awaited = followed_closely && batch.request.items.iter().any(has_grown);
        }
    }

    /// Starts or renews the session.
    fn register(&mut self, now: BootNs, within: Duration) {
        self.session.registering_until = Some(now.plus(within));
        self.outputs.push_back(Output::Register { nonce: self.session.nonce, within });
    }
}
