//! The protocol with the ledger: one session, its batches in flight, timeouts and backoff.

use std::collections::BTreeSet;
use std::time::Duration;

use state::ids::{Key, SessionId, Tokens};
use state::lease::{LeaseError, LeaseRequest, LeaseRequestItem, LeaseResponse, ShareRequest};
use state::pipeline;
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
/// Requests that waited for a reply spend its tokens within this time. A batch that closes sooner reports them as held, and they
/// block the bucket's refill until the batch after it.
const SPENT_WITHIN: Duration = Duration::from_millis(2);

/// The state of the exchange.
#[derive(Debug)]
pub struct Session {
    pub(crate) cycle: Cycle,
    id: Option<SessionId>,
    nonce: u128,
    seq: u64,
    /// When the current registration times out.
    registering: Option<BootNs>,
    /// When it registers again, so that the ledger keeps an idle session.
    renew_at: BootNs,
    /// Oldest first. At most one is a regular batch, and no two share a key.
    outstanding: Vec<Outstanding>,
    /// Nothing is sent before this.
    quiet_until: BootNs,
    backoff: Duration,
    /// When the first request after the leader's last reply was sent, if any.
    unanswered: Option<BootNs>,
}

#[derive(Debug)]
struct Outstanding {
    ask: LeaseRequest,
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
            registering: None,
            renew_at: now,
            outstanding: Vec::new(),
            quiet_until: now,
            backoff: BACKOFF_MIN,
            unanswered: None,
        }
    }

    pub(super) fn id(&self) -> Option<SessionId> {
        self.id
    }

    /// Since when the leader has not responded. An idle gateway gets no replies, which says nothing about the
    /// leader.
    pub(crate) fn silent_since(&self) -> Option<BootNs> {
        self.unanswered
    }

    fn on_request(&mut self, now: BootNs) {
        self.unanswered.get_or_insert(now);
    }

    fn on_response(&mut self, now: BootNs) {
        self.unanswered = (!self.outstanding.is_empty()).then_some(now);
        self.backoff = BACKOFF_MIN;
        self.quiet_until = now;
    }

    fn failed(&mut self, now: BootNs) {
        self.quiet_until = now.plus(self.backoff);
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }

    /// Resets the backoff for a new leader.
    pub(super) fn on_leader_change(&mut self, now: BootNs) {
        (self.backoff, self.quiet_until) = (BACKOFF_MIN, now);
    }

    fn has_awaited_batch(&self) -> bool {
        self.outstanding.iter().any(|batch| batch.is_awaited)
    }

    pub(super) fn is_in_flight(&self, key: Key) -> bool {
        self.outstanding.iter().any(|batch| batch.keys.contains(&key))
    }

    /// When an express batch may follow the regular one. `None` if there is none, or if too much is in flight.
    pub(super) fn pipeline_opens_at(&self) -> Option<BootNs> {
        let opens_at = self.outstanding.last()?.sent.plus(pipeline::gap(self.outstanding.len())?);
        let items: usize = self.outstanding.iter().map(|batch| batch.ask.item_count()).sum();
        (self.has_awaited_batch() && items < LeaseRequest::ITEMS_MAX)
            .then_some(opens_at.max(self.quiet_until))
    }

    fn take_batch_if(&mut self, condition: impl Fn(&Outstanding) -> bool) -> Option<Outstanding> {
        let position = self.outstanding.iter().position(condition)?;
        Some(self.outstanding.remove(position))
    }

    fn next_wake(&self, has_work: bool) -> Option<BootNs> {
        let is_free = !self.has_awaited_batch() && (self.id.is_some() || self.registering.is_none());
        let sends = (is_free && (has_work || self.id.is_none())).then_some(self.quiet_until);
        self.outstanding.iter().map(|batch| batch.void_at).chain(self.registering).chain(sends).min()
    }
}

impl LeaseClient {
    /// Handles the ledger's reply to [`Output::Register`]. Ignored unless it is for the current nonce.
    pub fn on_registered(&mut self, now: BootNs, nonce: u128, answer: Result<SessionId, LeaseError>) {
        if nonce == self.session.nonce {
            self.session.registering = None;
            match answer {
                Ok(id) if self.session.id == Some(id) => {
                    self.session.renew_at = now.plus(SESSION_RENEWED_EVERY)
                }
                // The ledger had dropped the session, and this is a new one.
                Ok(_) if self.session.id.is_some() => self.lose_session(now),
                Ok(id) => {
                    self.reset_draws(Some(id));
                    self.session.renew_at = now.plus(SESSION_RENEWED_EVERY);
                    tracing::debug!(target: HISTORY, "sessions begun");
                    (self.session.id, self.session.seq) = (Some(id), 0);
                    self.session.on_response(now);
                }
                Err(_) => self.session.failed(now),
            }
        }
        self.pump(now);
    }

    /// Handles the ledger's reply to [`Output::Send`]. Ignored unless it is for a batch in flight: all others
    /// are void.
    pub fn on_reply(
        &mut self,
        now: BootNs,
        session: SessionId,
        seq: u64,
        answer: Result<LeaseResponse, LeaseError>,
    ) {
        let awaited = |batch: &Outstanding| batch.ask.session == session && batch.ask.seq == seq;
        if let Some(batch) = self.session.take_batch_if(|batch| awaited(batch) && now < batch.void_at) {
            match answer {
                Ok(reply) => self.take(batch, reply, now),
                Err(error) => {
                    self.void(&batch.ask);
                    self.session.failed(now);
                    tracing::debug!(target: HISTORY, "batches refused");
                    if error == LeaseError::UnknownSession {
                        tracing::debug!(target: HISTORY, "sessions lost");
                        self.lose_session(now);
                    }
                }
            }
        } else {
            tracing::debug!(target: HISTORY, "answers to void batches");
        }
        self.pump(now);
    }

    /// The ledger has dropped the session and its leases. Their tokens are voided, and a new session starts.
    fn lose_session(&mut self, now: BootNs) {
        for batch in std::mem::take(&mut self.session.outstanding) {
            self.void(&batch.ask);
        }
        self.drop_all();
        self.session.id = None;
        self.session.nonce = self.session.nonce.wrapping_add(1);
        // A registration in flight has the old nonce, so its reply will be ignored.
        self.session.registering = None;
        self.session.on_response(now);
    }

    fn take(&mut self, batch: Outstanding, reply: LeaseResponse, now: BootNs) {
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
        self.follow_silence(now);
        if took >= Cycle::LONG && self.waiting() > 0 {
            self.session.quiet_until = now.plus(SPENT_WITHIN);
        }
        for (item, granted) in batch.ask.items.iter().zip(&reply.items) {
            assert_eq!(item.key, granted.key, "a reply has the batch's items in order");
            self.dirty.insert(item.key);
            // The ledger has no bucket that could take a lease back, so a drain would return it forever.
            if self.draining
                && (granted.unknown || granted.full)
                && let Some(state) = self.keys.get_mut(&item.key)
            {
                state.forget_lease();
            }
            if granted.unknown {
                self.release(item.key, now);
                continue;
            }
            let Some(state) = self.keys.get_mut(&item.key) else { continue };
            let effect = state.take(item, granted, batch.sent, now);
            if granted.grant > 0 && self.may_draw && state.reports_with_draws() {
                self.spent_leases.insert(item.key);
            }
            if granted.full {
                self.reject_keys_full(item.key, now);
                continue;
            }
            self.serve_queue(item.key, now);
            self.reject_queue(item.key, effect, now);
        }
        if let Some((requests, outcome)) = batch.ask.shares.as_ref().zip(reply.shares.as_ref()) {
            self.take_shares(requests, outcome, batch.sent, now);
        }
    }

    /// Abandons a batch. Its keys report again, with current numbers.
    fn void(&mut self, ask: &LeaseRequest) {
        self.dirty.extend(ask.shares.iter().flatten().map(|request| request.key));
        for item in &ask.items {
            if let Some(state) = self.keys.get_mut(&item.key) {
                state.must_report = true;
                self.dirty.insert(item.key);
            }
        }
    }

    /// Called after every event: does what is due, and sets the next wake-up.
    pub(crate) fn pump(&mut self, now: BootNs) {
        while let Some((at, key)) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            self.timers.remove(&(at, key));
            self.dirty.insert(key);
            if let Some(state) = self.keys.get_mut(&key) {
                state.check_at = None;
            }
        }
        while let Some(batch) = self.session.take_batch_if(|batch| batch.void_at <= now) {
            tracing::debug!(target: HISTORY, "batches timed out");
            // One stall voids many express batches, and their replies never shorten the timeout again.
            if !batch.is_express {
                self.session.cycle.timed_out();
            }
            self.void(&batch.ask);
        }
        self.follow_silence(now);
        while let Some((_, id)) = self.waiters.first_deadline().filter(|(at, _)| *at <= now) {
            self.expire(id, now);
        }
        self.report_draws(now);
        self.send_due(now);
        self.arm(now);
    }

    fn finish(&mut self) {
        self.drained = true;
        self.outputs.push_back(Output::Drained);
    }

    fn send_due(&mut self, now: BootNs) {
        if self.drained {
            return;
        }
        if self.session.registering.is_some_and(|until| until <= now) {
            self.session.registering = None;
            self.session.cycle.timed_out();
        }
        let is_beginning = self.session.id.is_none() && self.session.registering.is_some();
        if now < self.session.quiet_until || is_beginning {
            return;
        }
        let within = self.session.cycle.batch_timeout();
        let Some(id) = self.session.id else {
            if self.draining {
                return self.finish();
            }
            self.session.on_request(now);
            return self.register(now, within);
        };
        if !self.draining && self.session.registering.is_none() && now >= self.session.renew_at {
            self.register(now, within);
        }
        if self.session.has_awaited_batch() {
            if self.express_at().is_some_and(|at| now >= at) {
                let items = self.close_express(now);
                if !items.is_empty() {
                    self.send(id, items, None, now);
                }
            }
            return;
        }
        let (items, shares) = self.close(now);
        self.express.clear();
        let renews = self.shares.renew_from().is_some_and(|from| now >= from);
        let shares = (renews || !shares.is_empty()).then_some(shares);
        if items.is_empty() && shares.is_none() {
            if self.draining
                && !self.reports.is_outstanding()
                && self.session.outstanding.is_empty()
                && self.keys.values().all(|state| !state.has_lease())
            {
                self.finish();
            }
            return;
        }
        self.send(id, items, shares, now);
    }

    fn send(
        &mut self,
        session: SessionId,
        items: Vec<LeaseRequestItem>,
        shares: Option<Vec<ShareRequest>>,
        now: BootNs,
    ) {
        self.session.seq += 1;
        self.session.on_request(now);
        let ask = LeaseRequest { session, seq: self.session.seq, items, shares };
        let within = self.session.cycle.batch_timeout();
        self.session.outstanding.push(Outstanding {
            ask: ask.clone(),
            keys: ask.keys().collect(),
            is_express: self.session.has_awaited_batch(),
            is_awaited: !self.session.has_awaited_batch(),
            sent: now,
            void_at: now.plus(within),
        });
        self.outputs.push_back(Output::Send { ask, within });
    }

    /// Makes the next regular batch wait for express batches that closely followed the last one, if more requests wait for their keys
    /// by now. Such a key is busy, and would otherwise miss a whole cycle.
    fn await_busy_keys(&mut self, regular_sent: BootNs) {
        let has_grown = |item: &LeaseRequestItem| {
            self.keys.get(&item.key).is_some_and(|state| state.queued_cost > item.need)
        };
        for batch in &mut self.session.outstanding {
            batch.is_awaited =
                batch.sent < regular_sent.plus(EXPRESS_WAIT_MAX) && batch.ask.items.iter().any(has_grown);
        }
    }

    /// Starts or renews the session.
    fn register(&mut self, now: BootNs, within: Duration) {
        self.session.registering = Some(now.plus(within));
        self.outputs.push_back(Output::Register { nonce: self.session.nonce, within });
    }

    /// Collects the reports of the dirty keys, and schedules the next check of those that have none.
    fn close(&mut self, now: BootNs) -> (Vec<LeaseRequestItem>, Vec<ShareRequest>) {
        let mut items = Vec::new();
        let mut shares = Vec::new();
        let mut closed = BTreeSet::new();
        let mut again = BTreeSet::new();
        // With rate shares, a key can have two items.
        while items.len() + shares.len() + usize::from(self.may_share) < LeaseRequest::ITEMS_MAX
            && let Some(key) = self.dirty.pop_first()
        {
            // It becomes dirty again with its reply, or when its batch is void.
            if self.session.is_in_flight(key) {
                continue;
            }
            if closed.contains(&key) {
                again.insert(key);
                continue;
            }
            self.serve_queue(key, now);
            let cycle = self.session.cycle;
            let drain = self.draining;
            let gateways = self.gateways;
            let Some(state) = self.keys.get_mut(&key) else { continue };
            state.observe(now, cycle);
            if self.may_share
                && let Some(request) = state.share_request(key, gateways, drain, now)
            {
                shares.push(request);
                closed.insert(key);
            }
            if let Some(item) = self.close_key(key, now) {
                items.push(item);
                closed.insert(key);
                continue;
            }
            let Some(state) = self.keys.get_mut(&key) else { continue };
            let limit = state.entry.limit();
            let share_unused = state.share.is_none_or(|share| share.is_full(now, limit, gateways));
            if state.is_forgettable(now) && share_unused && state.wanted_by == 0 {
                self.forget(key);
            } else {
                let at = state.next_check(now, cycle);
                self.schedule_check(key, at);
            }
        }
        // Serving another key's queue may have marked a reported key dirty again. It is checked after the
        // reply.
        self.dirty.append(&mut again);
        (items, shares)
    }

    /// The item of a key that is in no batch in flight, if it has anything to report.
    pub(super) fn close_key(&mut self, key: Key, now: BootNs) -> Option<LeaseRequestItem> {
        let first_cost = self.first_cost(key);
        let state = self.keys.get_mut(&key)?;
        state.may_draw = self.may_draw;
        state.close(key, first_cost, now, self.session.cycle, self.draining)
    }

    pub(super) fn first_cost(&self, key: Key) -> Tokens {
        let first = self.keys.get(&key).and_then(|state| state.queue.first());
        first.and_then(|id| self.waiters.charge(*id, key)).map_or(0, |(_, cost)| u64::from(cost))
    }

    /// Checks a key at once or, if that can wait, together with other keys.
    pub(super) fn check_soon(&mut self, key: Key, now: BootNs) {
        match self.keys.get(&key).and_then(|state| state.deferred_check(now)) {
            Some(at) => self.schedule_check(key, at),
            None => drop(self.dirty.insert(key)),
        }
    }

    pub(super) fn schedule_check(&mut self, key: Key, at: BootNs) {
        let Some(state) = self.keys.get_mut(&key) else { return };
        if let Some(old) = state.check_at.replace(at) {
            self.timers.remove(&(old, key));
        }
        self.timers.insert((at, key));
    }

    fn arm(&mut self, now: BootNs) {
        if self.drained {
            return;
        }
        let checks = self.timers.first().map(|(at, _)| *at);
        let waits = self.waiters.first_deadline().map(|(at, _)| at);
        let sends = self.session.next_wake(!self.dirty.is_empty());
        let is_idle = self.session.id.is_some() && self.session.registering.is_none() && !self.draining;
        let renews = is_idle.then(|| self.session.renew_at.max(self.session.quiet_until));
        let renews_shares = self.shares.renew_from().filter(|_| !self.session.has_awaited_batch());
        let renews_shares = renews_shares.map(|from| from.max(self.session.quiet_until));
        let cut_off = self.cut_off_at().filter(|at| waits.is_some() && *at > now);
        let times =
            [checks, waits, cut_off, sends, renews, renews_shares, self.express_at(), self.next_report_at()];
        let Some(next) = times.into_iter().flatten().min() else {
            return;
        };
        let next = next.max(now.plus(Duration::from_micros(100)));
        if self.armed.is_none_or(|armed| next < armed) {
            self.armed = Some(next);
            self.outputs.push_back(Output::WakeAt(next));
        }
    }
}
