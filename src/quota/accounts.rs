//! Calendar quotas and concurrency limits on this node: the handle through which requests reserve from
//! accounts.
//!
//! The logic is in [`state::holder`], behind one lock. A request for recently used keys that this node's
//! leases or draws cover locks only their shards of the [`FastPath`], and so does a request over its quota.
//! It sends no message. The actor (`driver`) only runs timers and sends reports, and keeps no state of its
//! own, so its restart loses nothing.

mod driver;
mod hold;
mod journal;
mod latest;
mod reported_costs;
mod rule;
pub mod testing;
#[cfg(test)]
mod tests;
mod wait_timer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use config::ids::{QuotaName, TenantId};
use config::node::Limits;
use config::quota::Quota;
use parking_lot::Mutex;
use smallvec::SmallVec;
use state::accounts::{AccountCommand, Accounts, Label, Minute, UsageRow};
use state::holder::{
    Bounds, Charge, Decision, FastPath, Holder, LastReports, Request, Status, WaiterId, exhausted_usage,
};
pub use state::holder::{Included, QuotaCounters, RejectionReason};
use state::ids::{Key, RaftId};
use state::lease::LeaseError;
use state::outage::Outage;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::timeout;
use world::capacity::Usage;
use world::{BootNs, BoxFuture, Clock, UnixMs, World};

pub use self::hold::{AccountHold, AccountReservation};
use self::latest::LatestAccounts;
pub use self::rule::{AccountCharge, AccountError, AccountRule, AccountStatus};
use self::wait_timer::WaitTimer;
use crate::wait_times::WaitTimes;

/// A request times out this long after its wait, even if the actor does not run its timers.
const ACTOR_LATE_MAX: Duration = Duration::from_secs(1);
const NS_PER_MS: u64 = 1_000_000;

/// The cluster's accounts, as this node reaches them through its replica.
pub trait AccountLedger: Send + Sync + 'static {
    fn accounts(&self) -> watch::Receiver<Arc<Accounts>>;
    /// Resolves after the commit. Has no timeout of its own.
    fn send(&self, command: AccountCommand) -> BoxFuture<'static, Result<(), LeaseError>>;
    /// Until when the accounts are recent enough to admit by.
    fn view_lease(&self) -> Option<BootNs>;
    /// Set while this node has no quorum.
    fn outage(&self, _now: BootNs) -> Option<Outage> {
        None
    }
    /// `None` until this node has joined.
    fn node(&self) -> Option<RaftId>;
}

/// Account statistics of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccountStats {
    /// Accounts that this node tracks now.
    pub keys: u64,
    /// Requests that wait for a lease now.
    pub waiting: u64,
    /// Commands sent to the leader, including repeated ones.
    pub reports_sent: u64,
    /// The quotas of the active configuration.
    pub quotas: BTreeMap<QuotaName, QuotaCounters>,
    /// The quotas for which a request has waited.
    pub waits: BTreeMap<QuotaName, WaitTimes>,
}

/// Decides whether requests are within their calendar quotas and concurrency limits. Cheap to clone.
#[derive(Clone)]
pub struct AccountManager {
    shared: Arc<Shared>,
}

struct Shared {
    clock: Arc<dyn Clock>,
    ledger: Arc<dyn AccountLedger>,
    state: Mutex<State>,
    /// [`Holder::fast_path`].
    fast_path: Arc<FastPath>,
    latest: LatestAccounts,
    /// The wall clock minus the boot clock, in ms. It saves each request a second clock read.
    wall_offset_ms: AtomicU64,
    /// Wakes the actor.
    wake: Notify,
    /// [`Holder::slot_epoch`].
    slot_epoch: watch::Sender<u64>,
    is_drained: watch::Sender<bool>,
    /// Wakes the journal's writer.
    journal_changed: Notify,
    /// The number of its completed writes.
    journal_writes: watch::Sender<u64>,
    /// See [`AccountManager::set_journal_in_memory`].
    is_journal_in_memory: watch::Sender<bool>,
}

struct State {
    holder: Holder,
    accounts: watch::Receiver<Arc<Accounts>>,
    /// A replaced version of the accounts, to be dropped outside the lock.
    retired: Option<Arc<Accounts>>,
    waiting: BTreeMap<WaiterId, oneshot::Sender<Decision>>,
    /// Set while the holder is being changed. If it is found set, a panic has interrupted a change.
    is_changing: bool,
    published_slot_epoch: u64,
    reports_sent: u64,
    waits: BTreeMap<QuotaName, WaitTimes>,
}

impl State {
    /// Passes the view lease and any new accounts to the holder.
    fn follow_replica(&mut self, shared: &Shared, now: BootNs) {
        let ledger = &*shared.ledger;
        // Read first: the lease must not belong to later accounts than the holder's.
        let view_lease = ledger.view_lease();
        if self.accounts.has_changed().unwrap_or(false) {
            let accounts = Arc::clone(&self.accounts.borrow_and_update());
            self.retired = Some(self.holder.observe(now, ledger.node(), accounts));
        }
        if let Some(until) = view_lease {
            self.holder.set_view_lease(until);
        }
        self.holder.set_outage(now, shared.wall(now), ledger.outage(now));
    }

    fn deliver_verdicts(&mut self) {
        for (id, verdict) in self.holder.take_verdicts() {
            let undelivered = match self.waiting.remove(&id) {
                Some(sender) => sender.send(verdict).err(),
                None => Some(verdict),
            };
            if let Some(verdict) = undelivered {
                self.release(verdict);
            }
        }
    }

    /// Returns the tickets of a request that is no longer there.
    fn release(&mut self, verdict: Decision) {
        let Ok(tickets) = verdict else { return };
        for ticket in tickets {
            self.holder.settle(ticket, None);
        }
    }
}

impl Shared {
    fn wall(&self, now: BootNs) -> UnixMs {
        UnixMs((now.0 / NS_PER_MS).wrapping_add(self.wall_offset_ms.load(Ordering::Relaxed)))
    }

    /// Seconds since the Unix epoch, kept within the calendar's `minute` in case this node's clock is wrong.
    fn unix_s(&self, now: BootNs, minute: Minute) -> u64 {
        let start = u64::from(minute) * 60;
        (self.wall(now).0 / 1000).clamp(start, start + 59)
    }

    /// Reads the replica without the holder's lock. `None` if it may be too old to decide by.
    fn read_current<T>(&self, now: BootNs, read: impl FnOnce(&Accounts) -> Option<T>) -> Option<T> {
        // Read first: the lease must not belong to later accounts than those that decide.
        if now >= self.ledger.view_lease()? || self.ledger.outage(now).is_some() {
            return None;
        }
        self.latest.read(read)
    }

    /// [`Holder::try_reserve`] under the lock. Also returns [`Shared::unix_s`].
    fn try_reserve_in_holder(&self, now: BootNs, request: &Request<'_>) -> (Option<Decision>, u64) {
        self.update(|state| {
            state.follow_replica(self, now);
            (state.holder.try_reserve(now, request), self.unix_s(now, state.holder.minute()))
        })
    }

    /// Runs `change` under the lock, then serves the requests and wakes the tasks that it has affected.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        // The lock is not poisoned by a panic, so this flag detects a holder that was left half changed.
        let was_interrupted_by_panic = std::mem::replace(&mut state.is_changing, true);
        if was_interrupted_by_panic {
            state.holder.restart();
        }

        let result = change(&mut state);
        state.deliver_verdicts();
        // The verdict of a cancelled request returns its reservation, which may let other requests proceed.
        while state.holder.has_waiters_to_serve() {
            state.holder.serve(self.clock.boot());
            state.deliver_verdicts();
        }

        // A new epoch notifies open requests that their concurrency slots have expired. It is published before
        // the fast path can hand out its slots, whose exchanges would otherwise end at once.
        if state.published_slot_epoch != state.holder.slot_epoch() {
            state.published_slot_epoch = state.holder.slot_epoch();
            self.slot_epoch.send_replace(state.published_slot_epoch);
        }
        state.holder.lend_cells();
        state.is_changing = false;

        // Requests share the lock, so old accounts are freed and tasks are woken after its release.
        let needs_poll = state.holder.needs_poll();
        let has_journal_changes = state.holder.has_journal_changes();
        let retired = state.retired.take();
        drop(state);
        drop(retired);

        if needs_poll {
            self.wake.notify_one();
        }
        if has_journal_changes {
            self.journal_changed.notify_one();
        }
        result
    }
}

/// Withdraws a waiting request when its future is dropped.
struct Waiting<'a> {
    shared: &'a Shared,
    id: WaiterId,
    verdict: oneshot::Receiver<Decision>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.verdict.is_terminated() {
            return;
        }
        self.shared.update(|state| {
            state.waiting.remove(&self.id);
            state.holder.cancel(self.id);
            if let Ok(verdict) = self.verdict.try_recv() {
                state.release(verdict);
            }
        });
    }
}

impl std::fmt::Debug for AccountManager {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AccountManager")
    }
}

fn holder_charges(charges: &[AccountCharge]) -> SmallVec<Charge, 4> {
    charges.iter().map(AccountCharge::for_holder).collect()
}

/// How long a request waits for its verdict if the actor does not time it out.
fn verdict_timeout(charges: &[AccountCharge]) -> Duration {
    let configured = charges.iter().filter_map(|charge| charge.rule.wait);
    let queue_wait = configured.filter(|wait| *wait > Quota::SHORT_WAIT_MAX).max().unwrap_or_default();
    queue_wait + Quota::SHORT_WAIT_MAX + ACTOR_LATE_MAX
}

fn undecided(charges: &[AccountCharge]) -> AccountError {
    let unknown =
        charges.iter().map(|charge| (Arc::clone(&charge.rule), AccountStatus::new(Status::UNKNOWN, 0)));
    AccountError::new(RejectionReason::Undecided, unknown.collect())
}

impl AccountManager {
    /// Until [`AccountManager::run`] is running, every request is undecided.
    pub fn new(world: &World, ledger: Arc<dyn AccountLedger>, limits: &Limits) -> Self {
        Self::bounded(
            world,
            ledger,
            Bounds { keys_max: limits.keys_max.into(), waiters_max: limits.waiters_max.into() },
        )
    }

    fn bounded(world: &World, ledger: Arc<dyn AccountLedger>, bounds: Bounds) -> Self {
        let mut nonce = [0; 16];
        world.rng.fill(&mut nonce);
        let mut accounts = ledger.accounts();
        accounts.mark_changed();

        let state = State {
            holder: Holder::new(u128::from_le_bytes(nonce), bounds),
            accounts,
            retired: None,
            waiting: BTreeMap::new(),
            is_changing: false,
            published_slot_epoch: 0,
            reports_sent: 0,
            waits: BTreeMap::new(),
        };

        let shared = Shared {
            clock: Arc::clone(&world.clock),
            fast_path: Arc::clone(state.holder.fast_path()),
            latest: LatestAccounts::new(ledger.accounts()),
            ledger,
            state: Mutex::new(state),
            wall_offset_ms: AtomicU64::new(0),
            wake: Notify::new(),
            slot_epoch: watch::Sender::new(0),
            is_drained: watch::Sender::new(false),
            journal_changed: Notify::new(),
            journal_writes: watch::Sender::new(0),
            is_journal_in_memory: watch::Sender::new(false),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Reserves all charges or none, if that needs no lease that this node lacks. `None` if the request must
    /// wait.
    ///
    /// - `tenant`: whose bound on this node's keys and waiting requests it counts against.
    /// - `charges`: their keys must be distinct.
    /// - `label`: names the key of the charge at an index. It is called under the lock, and only for a new
    ///   account.
    pub fn try_reserve(
        &self,
        tenant: Option<&TenantId>,
        charges: &[AccountCharge],
        label: &dyn Fn(usize) -> Label,
    ) -> Option<Result<AccountReservation, AccountError>> {
        let now = self.shared.clock.boot();
        if let Some(result) = self.try_fast_path(now, charges) {
            return Some(result);
        }

        let request = Request { tenant, charges: &holder_charges(charges), label };
        let (verdict, unix_s) = self.shared.try_reserve_in_holder(now, &request);
        Some(self.conclude(charges, verdict?, unix_s))
    }

    /// Decides without the holder's lock. `None` if the holder must decide.
    fn try_fast_path(
        &self,
        now: BootNs,
        charges: &[AccountCharge],
    ) -> Option<Result<AccountReservation, AccountError>> {
        let shared = &self.shared;
        shared.read_current(now, |accounts| {
            let unix_s = shared.unix_s(now, accounts.calendar()?);
            let fast = shared.fast_path.try_reserve(now, accounts, &holder_charges(charges))?;
            if fast.needs_poll {
                shared.wake.notify_one();
            }
            Some(self.conclude(charges, fast.decision, unix_s))
        })
    }

    /// As [`AccountManager::try_reserve`], but waits for a lease as long as the quotas allow. Cancel safe.
    ///
    /// # Errors
    /// [`AccountError`]; nothing was reserved.
    pub async fn reserve(
        &self,
        tenant: Option<&TenantId>,
        charges: &[AccountCharge],
        label: &(dyn Fn(usize) -> Label + Sync),
    ) -> Result<AccountReservation, AccountError> {
        if let Some(result) = self.try_reserve(tenant, charges, label) {
            return result;
        }
        // Boxed because it is rare, and every request's future would contain it.
        Box::pin(self.wait(tenant, charges, label)).await
    }

    /// Queues a request in the holder, and waits for its verdict.
    async fn wait(
        &self,
        tenant: Option<&TenantId>,
        charges: &[AccountCharge],
        label: &(dyn Fn(usize) -> Label + Sync),
    ) -> Result<AccountReservation, AccountError> {
        let shared = &*self.shared;
        let (sender, verdict) = oneshot::channel();
        let mut timer = WaitTimer::start(shared);
        let id = shared.update(|state| {
            let request = Request { tenant, charges: &holder_charges(charges), label };
            let id = state.holder.enqueue(shared.clock.boot(), &request);
            state.waiting.insert(id, sender);
            timer.attribute(&state.holder, id, charges);
            id
        });
        let mut waiting = Waiting { shared, id, verdict };

        let Ok(Ok(verdict)) = timeout(verdict_timeout(charges), &mut waiting.verdict).await else {
            return Err(undecided(charges));
        };
        // This records the wait in the metrics, without the time for the disk.
        drop(timer);

        // A request that spends a local share may have to wait until the disk has recorded that.
        let needs_write = verdict.iter().flatten().any(|ticket| ticket.needs_journal_write());
        let unix_s = shared.unix_s(shared.clock.boot(), shared.state.lock().holder.minute());
        let reservation = self.conclude(charges, verdict, unix_s)?;
        if needs_write && !self.wait_for_journal().await {
            return Err(undecided(charges));
        }
        Ok(reservation)
    }

    /// Turns the holder's decision into a reservation guard or an error.
    fn conclude(
        &self,
        charges: &[AccountCharge],
        verdict: Decision,
        unix_s: u64,
    ) -> Result<AccountReservation, AccountError> {
        match verdict {
            Ok(tickets) => Ok(AccountReservation::new(&self.shared, charges, tickets, unix_s)),
            Err(rejection) => {
                let violated = rejection.charges.into_iter();
                let violated = violated.map(|(index, status)| {
                    (Arc::clone(charges[index].rule_of(status)), AccountStatus::new(status, unix_s))
                });
                Err(AccountError::new(rejection.reason, violated.collect()))
            }
        }
    }

    /// The current usage of a key in this node's replica, with what this node has not reported yet. `None` if
    /// its quota or the calendar is unknown.
    pub fn usage(&self, key: Key) -> Option<UsageRow> {
        self.shared.update(|state| {
            state.follow_replica(&self.shared, self.shared.clock.boot());
            state.holder.usage(key)
        })
    }

    /// As [`AccountManager::usage`], for a key that could not pay `amount`. It rarely needs the holder's
    /// lock.
    pub fn usage_after_rejection(&self, key: Key, amount: u64) -> Option<UsageRow> {
        let now = self.shared.clock.boot();
        let usage = self.shared.read_current(now, |accounts| exhausted_usage(accounts, key, amount));
        usage.or_else(|| self.usage(key))
    }

    /// This node's replica of the accounts, without what this node has not reported yet.
    pub fn replica(&self) -> Arc<Accounts> {
        Arc::clone(&self.shared.ledger.accounts().borrow())
    }

    /// Counters for status and metrics.
    pub fn stats(&self) -> AccountStats {
        let state = self.shared.state.lock();
        let counters = state.holder.counters();
        let quotas = state.holder.accounts().active_quotas();
        let quotas =
            quotas.map(|(id, quota)| (quota.name.clone(), counters.get(&id).copied().unwrap_or_default()));

        AccountStats {
            keys: state.holder.key_usage().used,
            waiting: state.holder.waiter_usage().used,
            reports_sent: state.reports_sent,
            quotas: quotas.collect(),
            waits: state.waits.clone(),
        }
    }

    /// How full `limits.quota_keys_max` is with accounts.
    pub fn key_usage(&self) -> Usage {
        self.shared.state.lock().holder.key_usage()
    }

    /// How full `limits.quota_waiters_max` is with requests that wait for accounts.
    pub fn waiter_usage(&self) -> Usage {
        self.shared.state.lock().holder.waiter_usage()
    }

    /// See [`Holder::take_last_reports`].
    pub fn take_last_reports(&self) -> Option<LastReports> {
        self.shared.update(|state| state.holder.take_last_reports())
    }

    /// See [`Holder::inherit`]. Must precede [`AccountManager::run`].
    pub fn inherit(&self, reports: LastReports) {
        self.shared.update(|state| state.holder.inherit(reports));
    }

    /// Reports all usage, returns all leases and deregisters, so that this process does not count as crashed.
    /// No request is admitted from now on. It has no timeout.
    pub async fn drain(&self) {
        let is_drained = self.shared.update(|state| {
            state.holder.drain();
            state.holder.is_drained()
        });
        if !is_drained {
            // `self` holds the sender.
            let _ = self.shared.is_drained.subscribe().wait_for(|is_drained| *is_drained).await;
        }
    }
}
