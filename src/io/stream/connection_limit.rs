//! Limits the open connections of a listener without letting idle or slow clients lock others out.
//!
//! When the limit is reached, a new connection evicts one that has been waiting for its client for a long
//! time: for a PROXY header, a TLS handshake, a request head, or the next request.
//!
//! A single address may use every slot, as a load balancer does. But if there is no such connection to evict
//! and one address holds more than half of the slots, a connection from another address evicts one of that
//! address, even with a request in progress. Connections without an owner, such as those of trusted proxies,
//! are never evicted during a request.

mod table;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use world::capacity::Usage;

use self::table::ConnectionTable;
use super::client_address::ClientAddress;

/// No connection is evicted before it has waited this long, so that a burst of new clients does not evict
/// itself.
pub const EVICTABLE_AFTER: Duration = Duration::from_millis(250);
/// How long a new connection waits for a slot to be released. The evicted connection may run on another
/// thread.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(50);
/// Connections that one eviction compares. The next one continues behind them.
const SAMPLE_SIZE: usize = 64;

/// Cheap to clone; shared by all threads of a listener.
#[derive(Clone, Debug)]
pub struct ConnectionLimit {
    permits: Arc<Semaphore>,
    open: Arc<ConnectionTable>,
    connections_max: usize,
}

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub struct Slot {
    open: Arc<ConnectionTable>,
    id: u64,
    activity: Arc<Activity>,
    _permit: OwnedSemaphorePermit,
}

/// Whether a connection is processing a request or waiting for its client.
#[derive(Debug, Default)]
pub struct Activity(Mutex<ActivityState>);

#[derive(Debug, Default)]
struct ActivityState {
    /// `None`: a request is in progress.
    waiting_since: Option<Instant>,
    is_evicted: bool,
    /// A new request does not cancel the eviction.
    is_forced: bool,
    task: Option<Waker>,
}

impl ConnectionLimit {
    /// A limit of `connections_max` open connections.
    pub fn new(connections_max: usize) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(connections_max)),
            open: Arc::new(ConnectionTable::new()),
            connections_max,
        }
    }

    /// A slot for a new connection. `None`: the limit is reached, and no connection could be evicted.
    ///
    /// - `owner`: `None` if the peer stands for many clients.
    pub async fn try_admit(&self, owner: Option<ClientAddress>) -> Option<Slot> {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return Some(self.slot(permit, owner));
        }
        if self.evict(Instant::now()) || self.evict_from_majority(owner) {
            self.released_slot(owner).await
        } else {
            None
        }
    }

    /// Lowers the limit by `count` until the permit is dropped. `None` if less than half of the slots would
    /// remain free.
    pub fn try_reserve(&self, count: u32) -> Option<OwnedSemaphorePermit> {
        self.try_acquire(count, self.connections_max / 2)
    }

    /// Counts a socket that is accepted but not served yet, until the permit is dropped. `None` if less than a
    /// sixteenth of the slots would remain free, so that such sockets cause no eviction.
    pub fn try_queue(&self) -> Option<OwnedSemaphorePermit> {
        self.try_acquire(1, self.connections_max.div_ceil(16))
    }

    fn try_acquire(&self, count: u32, free_min: usize) -> Option<OwnedSemaphorePermit> {
        if self.permits.available_permits() < free_min + count as usize {
            return None;
        }
        self.permits.clone().try_acquire_many_owned(count).ok()
    }

    /// Open connections. There is no share to report, because one address may use them all.
    pub fn usage(&self) -> Usage {
        let used = self.connections_max - self.permits.available_permits();
        Usage::undivided(used as u64, self.connections_max as u64)
    }

    /// The IDs of the connections that have a request in progress. An ID is never reused.
    pub fn busy_ids(&self) -> BTreeSet<u64> {
        self.open.busy_ids()
    }

    /// Waits until a slot is released, or a connection can be evicted. The connection has no owner.
    pub async fn admit(&self) -> Slot {
        loop {
            if let Some(slot) = self.try_admit(None).await {
                return slot;
            }
            if let Some(slot) = self.released_slot(None).await {
                return slot;
            }
        }
    }

    async fn released_slot(&self, owner: Option<ClientAddress>) -> Option<Slot> {
        let permit = timeout(RELEASE_TIMEOUT, self.permits.clone().acquire_owned()).await;
        Some(self.slot(permit.ok()?.ok()?, owner))
    }

    fn slot(&self, permit: OwnedSemaphorePermit, owner: Option<ClientAddress>) -> Slot {
        let activity = Arc::<Activity>::default();
        activity.set_waiting();
        let id = self.open.insert(activity.clone(), owner);
        Slot { open: self.open.clone(), id, activity, _permit: permit }
    }

    /// Evicts the connection of the next sample that has waited longest. Returns whether there was one.
    fn evict(&self, now: Instant) -> bool {
        let mut candidates = Vec::new();
        self.open.visit_sample(|id, activity| {
            if let Some(since) = activity.waiting_since()
                && since + EVICTABLE_AFTER <= now
            {
                candidates.push((since, id, Arc::clone(activity)));
            }
        });

        // The first candidates may be evicted already, or by another thread meanwhile.
        candidates.sort_unstable_by_key(|(since, id, _)| (*since, *id));
        candidates.iter().any(|(since, _, activity)| activity.evict(*since))
    }

    /// Evicts a connection of the address that holds more than half of the slots, if `newcomer` holds at
    /// least two fewer. Prefers a connection without a request in progress, then the newest. Returns whether
    /// there was one.
    fn evict_from_majority(&self, newcomer: Option<ClientAddress>) -> bool {
        let Some((majority, held)) = self.open.majority(self.connections_max) else { return false };
        if newcomer == Some(majority) {
            return false;
        }
        let held_by_newcomer = newcomer.map_or(0, |newcomer| self.open.held_by(newcomer));
        if held < held_by_newcomer + 2 {
            return false;
        }

        // The keys are cached, because a connection can become busy during the sort.
        let mut candidates = self.open.newest_of(majority);
        candidates.sort_by_cached_key(|(id, activity)| (activity.waiting_since().is_none(), Reverse(*id)));
        candidates.iter().any(|(_, activity)| activity.force_eviction())
    }
}

impl Slot {
    /// The connection's task keeps this up to date, and closes the connection when [`Activity::evicted`]
    /// returns.
    pub fn activity(&self) -> &Arc<Activity> {
        &self.activity
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.open.remove(self.id);
    }
}

impl Activity {
    /// A request is in progress. Cancels an eviction for idleness that the connection's task has not acted on
    /// yet.
    pub fn set_busy(&self) {
        let mut state = self.0.lock();
        state.waiting_since = None;
        state.is_evicted = state.is_forced;
    }

    /// The connection is waiting for its client. Does not restart a wait that has already begun.
    pub fn set_waiting(&self) {
        self.0.lock().waiting_since.get_or_insert_with(Instant::now);
    }

    /// `None`: a request is in progress.
    pub fn waiting_since(&self) -> Option<Instant> {
        self.0.lock().waiting_since
    }

    /// Returns when the connection must close. Poll the connection first, so that a request that has just
    /// arrived is served.
    pub fn evicted(&self) -> impl Future<Output = ()> + Send + '_ {
        poll_fn(|cx| {
            let mut state = self.0.lock();
            if state.is_evicted {
                return Poll::Ready(());
            }
            if !state.task.as_ref().is_some_and(|task| task.will_wake(cx.waker())) {
                state.task = Some(cx.waker().clone());
            }
            Poll::Pending
        })
    }

    fn is_evicted(&self) -> bool {
        self.0.lock().is_evicted
    }

    /// Returns false if the connection is already evicted.
    fn force_eviction(&self) -> bool {
        let mut state = self.0.lock();
        if state.is_evicted {
            return false;
        }
        state.is_forced = true;
        state.is_evicted = true;
        if let Some(task) = state.task.take() {
            task.wake();
        }
        true
    }

    /// Returns false if the connection is already evicted, or the wait that began at `since` is over.
    fn evict(&self, since: Instant) -> bool {
        let mut state = self.0.lock();
        if state.is_evicted || state.waiting_since != Some(since) {
            return false;
        }
        state.is_evicted = true;
        if let Some(task) = state.task.take() {
            task.wake();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinHandle;
    use tokio::time::sleep;

    use super::*;

    /// A connection that closes only when it is evicted.
    async fn connect(limit: &ConnectionLimit) -> (Arc<Activity>, JoinHandle<()>) {
        let slot = limit.try_admit(None).await.expect("a slot");
        let activity = slot.activity().clone();
        (activity, tokio::spawn(async move { slot.activity().evicted().await }))
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_connection_evicts_the_one_that_has_waited_longest() {
        // given a full listener with a busy connection and two waiting ones
        let limit = ConnectionLimit::new(3);
        let (activity, busy) = connect(&limit).await;
        activity.set_busy();
        let (_, older) = connect(&limit).await;
        sleep(Duration::from_millis(1)).await;
        let (_, newer) = connect(&limit).await;
        // then none is evicted at once
        assert!(limit.try_admit(None).await.is_none());
        // and later the older waiting one is
        sleep(EVICTABLE_AFTER).await;
        let _slot = limit.try_admit(None).await.expect("the slot of the evicted connection");
        assert!(older.is_finished() && !newer.is_finished() && !busy.is_finished());
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_connection_is_found_among_many_busy_ones() {
        let limit = ConnectionLimit::new(4 * SAMPLE_SIZE);
        for _ in 1..4 * SAMPLE_SIZE {
            connect(&limit).await.0.set_busy();
        }
        let (_, waiting) = connect(&limit).await;
        let _slot = timeout(Duration::from_secs(5), limit.admit()).await.expect("a slot");
        assert!(waiting.is_finished());
    }

    #[tokio::test(start_paused = true)]
    async fn busy_connections_of_one_address_do_not_lock_out_another() {
        let limit = ConnectionLimit::new(8);
        let admit_busy = async |host: u8| {
            let slot = limit.try_admit(Some(std::net::IpAddr::from([192, 0, 2, host]).into())).await?;
            slot.activity().set_busy();
            Some(tokio::spawn(async move { slot.activity().evicted().await }))
        };
        // given one address that uses every slot
        for _ in 0..8 {
            admit_busy(1).await.expect("a slot");
        }
        assert!(admit_busy(1).await.is_none());
        assert_eq!(limit.usage(), Usage::undivided(8, 8));
        // then another address gets slots until the first holds half
        for _ in 0..4 {
            admit_busy(2).await.expect("the slot of an evicted connection");
        }
        assert!(admit_busy(2).await.is_none() && admit_busy(1).await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn busy_connections_of_a_trusted_proxy_are_not_evicted() {
        let limit = ConnectionLimit::new(4);
        for _ in 0..4 {
            connect(&limit).await.0.set_busy();
        }
        assert!(limit.try_admit(Some(std::net::IpAddr::from([192, 0, 2, 2]).into())).await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn threads_that_evict_at_once_each_free_another_slot() {
        let limit = ConnectionLimit::new(SAMPLE_SIZE);
        let mut slots = Vec::new();
        for _ in 0..SAMPLE_SIZE {
            slots.push(limit.admit().await);
        }

        let later = Instant::now() + EVICTABLE_AFTER;
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| assert!((0..10).all(|_| limit.evict(later))));
            }
        });

        assert_eq!(slots.iter().filter(|slot| slot.activity().is_evicted()).count(), 40);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_arrives_first_cancels_the_eviction() {
        let limit = ConnectionLimit::new(1);
        let slot = limit.admit().await;
        assert!(limit.evict(Instant::now() + EVICTABLE_AFTER));
        slot.activity().set_busy();
        assert!(timeout(Duration::from_secs(1), slot.activity().evicted()).await.is_err());
    }
}
