//! One gateway's session with the ledger, as a sans-IO state machine: queues requests, forms batches, and
//! applies replies (docs/internals/leases.md).
//!
//! It reads no clock, sends nothing and admits nothing. Time comes with each event, actions are returned as
//! [`Output`]s, and a request that waited gets a [`Reservation`](crate::reservation::Reservation), which it
//! commits itself.

mod attempt;
mod draw_reports;
mod express;
mod key_rate_share;
mod key_state;
mod local_share;
mod local_share_lifecycle;
mod missed_refill;
mod over_limit;
mod queues;
mod rate_share_group;
mod session;
mod ticks;
mod waiter;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use config::ids::QuotaName;
use draw_reports::DrawReports;
use key_state::KeyState;
use local_share_lifecycle::LocalShares;
pub use local_share_lifecycle::SavedShares;
use rate_share_group::HeldRateShares;
use session::Session;
use state::draws::{DrawReport, ReportPace};
use state::ids::{Key, LimitId};
use state::lease::{LeaseRequest, Push};
use state::limits::EffectiveLimits;
use state::replica::LedgerReplica;
use ticks::Ticks;
pub use waiter::{Charges, Payment, Verdict, WaiterId};
use waiter::{Waiter, Waiters};
use world::BootNs;

use super::draws::SharedDraws;
use super::entry::{Counts, Entry};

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
        request: LeaseRequest,
        /// The batch is then void.
        within: Duration,
    },
    /// Send a report of draws, and call [`LeaseClient::on_report_failed`] unless the leader queues it.
    Report(DrawReport, ReportPace),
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
    local_shares: LocalShares,
    gateways: u64,
    limits: Arc<EffectiveLimits>,
    /// Until when `limits` are known to be effective.
    view_until: BootNs,
    replica: Arc<LedgerReplica>,
    draws: SharedDraws,
    reports: DrawReports,
    /// Keys whose leases are reported with the next draws.
    leases_to_report_with_draws: BTreeSet<Key>,
    session: Session,
    rate_shares: HeldRateShares,
    ticks: Ticks,
    keys: BTreeMap<Key, KeyState>,
    counts: BTreeMap<QuotaName, Arc<Counts>>,
    waiters: Waiters,
    /// Keys to check when the next batch closes.
    dirty: BTreeSet<Key>,
    /// Keys for whose next item a request has begun to wait since the last batch.
    express: BTreeSet<Key>,
    /// When each key is checked next.
    timers: BTreeSet<(BootNs, Key)>,
    /// The instant of the last [`Output::WakeAt`], until that timer fires.
    armed: Option<BootNs>,
    draining: bool,
    drained: bool,
    outputs: VecDeque<Output>,
}

impl LeaseClient {
    /// A lease client without a session. `nonce` must be random and new.
    ///
    /// - `draws`: those of this process. An earlier lease client's are dropped.
    pub fn new(now: BootNs, nonce: u128, bounds: Bounds, draws: SharedDraws) -> Self {
        let mut new = Self {
            bounds,
            local_shares: LocalShares::new(now),
            gateways: 1,
            limits: Arc::default(),
            view_until: BootNs(0),
            replica: Arc::default(),
            draws,
            reports: DrawReports::default(),
            leases_to_report_with_draws: BTreeSet::new(),
            session: Session::new(now, nonce),
            rate_shares: HeldRateShares::default(),
            ticks: Ticks::default(),
            keys: BTreeMap::new(),
            counts: BTreeMap::new(),
            waiters: Waiters::default(),
            dirty: BTreeSet::new(),
            express: BTreeSet::new(),
            timers: BTreeSet::new(),
            armed: None,
            draining: false,
            drained: false,
            outputs: VecDeque::new(),
        };

        new.reset_draws(None);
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

    /// Handles a request that found too few tokens. Its verdict comes as [`Output::Resolve`], perhaps at
    /// once.
    ///
    /// - `received`: when the node received the request, which may have waited for something else since.
    pub fn admit(&mut self, now: BootNs, charges: Charges, payment: Payment, received: BootNs) -> WaiterId {
        self.update_cut_off(now);
        let id = self.waiters.next_id();

        let has_room =
            !self.draining && self.waiting() < self.bounds.waiters_max && self.track_keys(&charges, now);
        if has_room {
            self.add_waiter(id, charges, payment, received, now);
            if !self.serve(id, now) {
                // The request is now queued. It is rejected at once if waiting cannot help.
                self.count_missed(id, now);
                self.apply_cached_rejection(id, now);
                self.reject_from_replica(id, now);
                self.reject_if_local_share_is_empty(id, now);
            }
        } else {
            self.outputs.push_back(Output::Resolve(id, Verdict::Overloaded));
        }

        self.pump(now);
        id
    }

    /// Records a request with its timeouts. It is in no key's queue until [`LeaseClient::serve`] fails.
    fn add_waiter(
        &mut self,
        id: WaiterId,
        charges: Charges,
        payment: Payment,
        received: BootNs,
        now: BootNs,
    ) {
        let configured_wait = charges.iter().filter_map(|charge| charge.quota.wait).min();
        let default_wait = self.session.cycle.wait();
        let wait = configured_wait.unwrap_or(default_wait);

        let silent_since = self.session.silent_since().unwrap_or(now);
        // Without a quorum no reply will come, so the request waits only until this node counts as cut off.
        let deadline = if self.local_shares.has_no_quorum() {
            silent_since.plus(self.local_shares.silence_max())
        } else {
            // An unresponsive leader may be replaced. Nodes that are busy or distant take long to notice that
            // it is gone.
            now.plus(wait.max(default_wait)).max(self.local_shares.failover_deadline(silent_since, now))
        };

        self.update_waiter_counts(&charges, |waiter_count| waiter_count + 1);
        let waiter = Waiter {
            charges,
            payment,
            deadline,
            hold_until: now.plus(wait),
            times_held: 0,
            counted: false,
            rejected: None,
            lacking: smallvec::SmallVec::new(),
            received,
            arrived: now,
            waited_for: smallvec::SmallVec::new(),
        };
        self.waiters.insert(id, waiter);
    }

    /// Spends costs that had no reservation. Returns false if there is no room for their keys.
    ///
    /// The debt stays within two bursts, one for the bucket and one for its refill, so that a wrong cost
    /// cannot block the key indefinitely.
    pub fn add_debt(&mut self, now: BootNs, charges: &Charges) -> bool {
        let has_room = !self.draining && self.track_keys(charges, now);
        if has_room {
            for charge in charges {
                let entry = &self.keys[&charge.key].entry;
                let debt_max = entry.limit().burst.saturating_mul(2);
                let cost = debt_max.saturating_sub(entry.cell.debt()).min(charge.cost.into());

                // The cost is booked as the overrun of an empty reservation.
                entry.cell.settle(entry.cell.open_prepaid(0), cost);
                self.check_soon(charge.key, now);
            }
        }

        self.pump(now);
        has_room
    }

    /// Starts to measure the demand for keys that are drawn from often, so that they can get a rate share or
    /// a lease.
    pub fn track_busy(&mut self, now: BootNs, charges: &Charges) {
        if !self.draining && self.track_keys(charges, now) {
            for charge in charges {
                self.keys.entry(charge.key).and_modify(KeyState::on_busy_draws);
            }
        }
        self.pump(now);
    }

    /// Records a 429 of keys that this node has not tracked so far.
    pub fn track_rejected(&mut self, now: BootNs, charges: &Charges) {
        if !self.draining && self.track_keys(charges, now) {
            for charge in charges {
                self.keys[&charge.key].entry.record_rejection(charge, now);
            }
        }
        self.pump(now);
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
                }
                self.expedite(key);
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
    pub fn set_limits(&mut self, now: BootNs, limits: Arc<EffectiveLimits>) {
        if Arc::ptr_eq(&self.limits, &limits) {
            return;
        }

        let changes = limits.changes(&self.limits);
        self.limits = Arc::clone(&limits);

        for keys in changes.keys() {
            for (key, state) in self.keys.range_mut(keys.clone()) {
                // A rate share is a fraction of the limit under which it was granted.
                if state.rate_share.limit() != limits.limit(*key) {
                    state.rate_share.close(&state.entry, now);
                }
            }
            self.report_changed(keys);
        }
    }

    /// Drops the cached rejections of keys whose limit has changed, and schedules their reports.
    fn report_changed(&mut self, keys: RangeInclusive<Key>) {
        for (key, state) in self.keys.range_mut(keys) {
            state.on_limit_changed();
            self.dirty.insert(*key);
        }
    }

    /// Sets until when the view's limits are known to be effective.
    pub fn set_view_lease(&mut self, until: BootNs) {
        self.view_until = self.view_until.max(until);
    }

    /// Handles a change of the quotas or of the number of gateways.
    pub fn on_view(&mut self, now: BootNs, quotas: &BTreeSet<LimitId>, gateways: usize) {
        self.gateways = gateways.max(1) as u64;

        let gone: Vec<Key> = self.keys.keys().filter(|key| !quotas.contains(&key.limit)).copied().collect();
        for key in gone {
            self.on_quota_removed(key, now);
            self.dirty.insert(key);
        }
        self.pump(now);
    }

    /// Handles a leader change: retries immediately, without backoff.
    pub fn on_leader_change(&mut self, now: BootNs) {
        self.session.on_leader_change(now);
        self.reports.resend_by(now);
        // The new leader begins its handover with its first entry.
        self.draws.hasten(ReportPace::Immediate);
        self.pump(now);
    }

    /// Returns every lease, reports all draws, and then emits [`Output::Drained`]. No request is accepted
    /// from now on.
    pub fn drain(&mut self, now: BootNs) {
        self.draining = true;

        let waiting: Vec<WaiterId> = self.waiters.by_id.keys().copied().collect();
        for id in waiting {
            self.expire(id, now);
        }

        self.dirty.extend(self.keys.keys());
        self.pump(now);
    }

    /// Voids all tokens, because the process exits or another lease client replaces this one.
    pub fn drop_all(&mut self) {
        self.keys.values_mut().for_each(KeyState::forget_lease);
        self.forget_rate_shares();
        self.reset_draws(None);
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
            let limit = self.limits.limit(charge.key).unwrap_or(charge.quota.limit);
            let entry = Arc::new(Entry::new(limit, counts));
            self.outputs.push_back(Output::Publish(charge.key, Arc::clone(&entry)));
            self.keys.insert(charge.key, KeyState::new(entry, Arc::clone(&charge.quota), now));
            self.dirty.insert(charge.key);
        }
        true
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
