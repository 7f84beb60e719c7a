//! A semaphore with per-tenant fairness, for concurrency limits that all tenants share.
//!
//! Every permit belongs to an owner, usually a [`Owner`]. There are two ways to get one:
//!
//! - [`FairSemaphore::acquire`] waits in a bounded queue. A lone owner can use every permit and the whole
//!   queue. Under contention, a released permit goes to the waiting owner that holds the fewest, and a full
//!   queue makes room by dropping the newest waiter of the owner with the most waiters. Permits are never
//!   preempted.
//! - [`FairSemaphore::try_acquire_share`] is for limits without a queue. It applies the share rule of
//!   [`world::capacity`], which keeps permits free for other owners.
//!
//! In the queue, the visitors of a route compete with other owners as one, and among themselves by address.
//!
//! While most permits are free, a permit only remembers its owner. Owners are looked up and counted once that
//! matters.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::{self, Display};
use std::sync::Arc;

use config::ids::RouteName;
use parking_lot::Mutex;
use slab::Slab;
use tokio::sync::oneshot;
use world::capacity::{Owner, ShareUsage, Usage, Visitor, VisitorTotals, is_within_share};
use world::client_address::ClientAddress;

/// The slot of the permits that have no owner.
const UNOWNED: usize = 0;
/// Idle owners are not forgotten while there are fewer owners than this.
const OWNERS_MIN: usize = 8;

/// The wait queue is full, and no other owner has a larger part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the wait queue is full")]
pub struct QueueFull;

/// A type by which permits are divided.
pub trait PermitOwner: Clone + Ord {
    fn as_visitor(&self) -> Option<&Visitor> {
        None
    }
}

impl PermitOwner for ClientAddress {}

impl PermitOwner for Owner {
    fn as_visitor(&self) -> Option<&Visitor> {
        self.visitor()
    }
}

/// A fixed number of permits, divided fairly among owners of type `O`. Clones share the permits.
pub struct FairSemaphore<O>(Arc<Mutex<State<O>>>);

/// Returns to its semaphore when dropped.
pub struct Permit<O> {
    state: Arc<Mutex<State<O>>>,
    /// Its index in [`State::holders`].
    index: usize,
}

/// The owner of one permit.
enum Holder<O> {
    Uncounted(O),
    /// The slot whose share includes the permit.
    Counted(usize),
}

struct State<O> {
    permits: usize,
    /// Has all permits while anything waits, so a new arrival cannot overtake the queue.
    holders: Slab<Holder<O>>,
    /// Whether a holder may be uncounted. Never while anything waits.
    has_uncounted: bool,
    queue_max: usize,
    queued: usize,
    next_ticket: u64,
    /// Each owner's index in `shares`. Idle owners stay until there are `prune_at` entries.
    slots: BTreeMap<O, usize>,
    prune_at: usize,
    shares: Vec<Share<O>>,
    vacant: Vec<usize>,
    visitors: VisitorTotals,
    /// The waiting visitors of each route, and under `None` all other waiting owners. No group is empty.
    waiting: BTreeMap<Option<RouteName>, WaitingGroup>,
}

#[derive(Default)]
struct WaitingGroup {
    queued: usize,
    /// Waiting owners as (permits held, oldest ticket, slot). The first is served next.
    by_turn: BTreeSet<(usize, u64, usize)>,
    /// Waiting owners as (waiters, slot).
    by_queue_length: BTreeSet<(usize, usize)>,
}

struct Share<O> {
    visitor: Option<Visitor>,
    held: usize,
    /// In ticket order.
    waiters: VecDeque<(u64, oneshot::Sender<Permit<O>>)>,
}

impl<O> Share<O> {
    /// Its key in [`State::waiting`].
    fn group(&self) -> Option<RouteName> {
        self.visitor.as_ref().map(|visitor| visitor.route.clone())
    }
}

impl<O: PermitOwner> FairSemaphore<O> {
    /// At most `queue_max` callers wait in [`Self::acquire`].
    pub fn new(permits: usize, queue_max: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            permits,
            holders: Slab::new(),
            has_uncounted: false,
            queue_max,
            queued: 0,
            next_ticket: 0,
            slots: BTreeMap::new(),
            prune_at: OWNERS_MIN,
            shares: vec![Share { visitor: None, held: 0, waiters: VecDeque::new() }],
            vacant: Vec::new(),
            visitors: VisitorTotals::default(),
            waiting: BTreeMap::new(),
        })))
    }

    /// Waits for a permit. Cancel-safe; the caller bounds the wait with a timeout.
    ///
    /// # Errors
    /// [`QueueFull`] at once, or later if the caller's place in the queue goes to another owner.
    pub async fn acquire(&self, owner: &O) -> Result<Permit<O>, QueueFull> {
        let (sender, receiver) = oneshot::channel();
        let _waiter = {
            let mut state = self.0.lock();
            state.count_holders();
            let slot = state.slot_of(owner);
            if let Some(permit) = self.take(&mut state, slot) {
                return Ok(permit);
            }
            Waiter { state: &self.0, slot, ticket: state.enqueue(slot, sender)? }
        };
        receiver.await.map_err(|_| QueueFull)
    }

    /// Takes any free permit, like [`Self::acquire`] without the wait.
    pub fn try_acquire(&self, owner: &O) -> Option<Permit<O>> {
        let mut state = self.0.lock();
        if state.free() > state.permits / 2 {
            state.has_uncounted = true;
            let index = state.holders.insert(Holder::Uncounted(owner.clone()));
            return Some(Permit { state: Arc::clone(&self.0), index });
        }
        let slot = state.slot_of(owner);
        self.take(&mut state, slot)
    }

    /// Takes a permit only while `owner` holds fewer than are free, so one owner gets at most half (rounded
    /// up).
    pub fn try_acquire_share(&self, owner: &O) -> Option<Permit<O>> {
        let mut state = self.0.lock();
        state.count_holders();
        let slot = state.slot_of(owner);
        let used = state.holders.len();
        let held = state.visitors.weighted(owner.as_visitor(), state.shares[slot].held as u64);
        if !is_within_share(held, used as u64, state.permits as u64) {
            return None;
        }
        self.take(&mut state, slot)
    }

    /// Takes any free permit for the gateway's own work, such as a health check.
    pub fn try_acquire_unowned(&self) -> Option<Permit<O>> {
        self.take(&mut self.0.lock(), UNOWNED)
    }

    /// The permits of the visitors at `address`, on all routes.
    pub fn held_by(&self, address: ClientAddress) -> usize {
        let mut state = self.0.lock();
        state.count_holders();
        state.visitors.held_by(address) as usize
    }

    pub fn available_permits(&self) -> usize {
        self.0.lock().free()
    }

    fn take(&self, state: &mut State<O>, slot: usize) -> Option<Permit<O>> {
        if state.free() == 0 {
            return None;
        }
        // A permit was free, so nothing waits and the indexes need no update.
        state.count_permit(slot);
        Some(Permit { state: Arc::clone(&self.0), index: state.holders.insert(Holder::Counted(slot)) })
    }
}

impl<O: PermitOwner + Display> FairSemaphore<O> {
    /// Permits in use, and the owner that holds the most.
    pub fn usage(&self) -> Usage {
        let mut state = self.0.lock();
        state.count_holders();
        let limit = state.permits as u64;
        let used = state.holders.len() as u64;
        let holders = state.slots.iter().map(|(owner, slot)| (owner, state.shares[*slot].held as u64));
        let largest = holders.filter(|(_, held)| *held > 0).max_by_key(|(_, held)| *held);
        if state.queue_max == 0 {
            return state.visitors.include_in(Usage::new(used, limit, largest));
        }
        // With a queue, an owner may take every permit that the others leave.
        let top = largest.map(|(owner, held)| ShareUsage {
            owner: owner.to_string(),
            used: held,
            limit: limit - (used - held),
        });
        Usage { used, limit, top }
    }
}

impl<O: PermitOwner> State<O> {
    /// Adds the uncounted permits to the shares of their owners.
    fn count_holders(&mut self) {
        if !std::mem::take(&mut self.has_uncounted) {
            return;
        }
        let mut holders = std::mem::take(&mut self.holders);
        for (_, holder) in &mut holders {
            if let Holder::Uncounted(owner) = holder {
                let slot = self.slot_of(owner);
                self.count_permit(slot);
                *holder = Holder::Counted(slot);
            }
        }
        self.holders = holders;
    }

    fn slot_of(&mut self, owner: &O) -> usize {
        if let Some(slot) = self.slots.get(owner) {
            return *slot;
        }
        if self.slots.len() >= self.prune_at {
            self.forget_idle_owners();
        }
        let slot = self.vacant.pop().unwrap_or_else(|| {
            self.shares.push(Share { visitor: None, held: 0, waiters: VecDeque::new() });
            self.shares.len() - 1
        });
        self.shares[slot].visitor = owner.as_visitor().cloned();
        self.slots.insert(owner.clone(), slot);
        slot
    }

    fn forget_idle_owners(&mut self) {
        self.slots.retain(|_, slot| {
            let share = &self.shares[*slot];
            let is_active = share.held > 0 || !share.waiters.is_empty();
            if !is_active {
                self.vacant.push(*slot);
            }
            is_active
        });
        self.prune_at = (2 * self.slots.len()).max(OWNERS_MIN);
    }
}

impl<O> State<O> {
    fn free(&self) -> usize {
        self.permits - self.holders.len()
    }

    /// Adds a permit to a share that has no waiters.
    fn count_permit(&mut self, slot: usize) {
        let share = &mut self.shares[slot];
        share.held += 1;
        self.visitors.add(share.visitor.as_ref(), 1);
    }

    /// The slot whose oldest waiter gets the next permit.
    fn next_in_turn(&self) -> Option<usize> {
        let candidates = self.waiting.iter().filter_map(|(route, group)| {
            let &(held, ticket, slot) = group.by_turn.first()?;
            let held = route.as_ref().map_or(held as u64, |route| self.visitors.held_on(route));
            Some((held, ticket, slot))
        });
        candidates.min().map(|(_, _, slot)| slot)
    }

    /// The slot that must give up a place in the full queue to `slot`.
    fn displaced_by(&self, slot: usize) -> Option<usize> {
        let share = &self.shares[slot];
        let own_route = if share.visitor.is_some() { self.waiting.get(&share.group()) } else { None };

        let candidates = self.waiting.iter().filter_map(|(route, group)| {
            let &(waiters, victim) = group.by_queue_length.last()?;
            Some((if route.is_some() { group.queued } else { waiters }, victim))
        });
        let (longest, victim) = candidates.max()?;
        if longest > own_route.map_or(share.waiters.len(), |group| group.queued) + 1 {
            return Some(victim);
        }

        let &(longest, victim) = own_route?.by_queue_length.last()?;
        (longest > share.waiters.len() + 1).then_some(victim)
    }

    /// Queues a waiter and returns its ticket.
    fn enqueue(&mut self, slot: usize, sender: oneshot::Sender<Permit<O>>) -> Result<u64, QueueFull> {
        if self.queued >= self.queue_max {
            let victim = self.displaced_by(slot).ok_or(QueueFull)?;
            self.update(victim, |share| share.waiters.pop_back());
        }
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.update(slot, |share| share.waiters.push_back((ticket, sender)));
        Ok(ticket)
    }

    /// Releases a permit. Returns the waiter that now holds it, with its new index.
    fn release(&mut self, index: usize) -> Option<(usize, oneshot::Sender<Permit<O>>)> {
        let Holder::Counted(slot) = self.holders.remove(index) else { return None };
        self.update(slot, |share| share.held -= 1);
        self.visitors.release(self.shares[slot].visitor.as_ref(), 1);

        let next = self.next_in_turn()?;
        self.visitors.add(self.shares[next].visitor.as_ref(), 1);
        let (_, sender) = self.update(next, |share| {
            share.held += 1;
            share.waiters.pop_front()
        })?;
        Some((self.holders.insert(Holder::Counted(next)), sender))
    }

    /// Changes a share and keeps the indexes in step.
    fn update<T>(&mut self, slot: usize, change: impl FnOnce(&mut Share<O>) -> T) -> T {
        let share = &mut self.shares[slot];
        let was_waiting = !share.waiters.is_empty();
        if let Some((oldest, _)) = share.waiters.front() {
            let group = self.waiting.entry(share.group()).or_default();
            group.by_turn.remove(&(share.held, *oldest, slot));
            group.by_queue_length.remove(&(share.waiters.len(), slot));
            group.queued -= share.waiters.len();
            self.queued -= share.waiters.len();
        }

        let result = change(share);

        if let Some((oldest, _)) = share.waiters.front() {
            let group = self.waiting.entry(share.group()).or_default();
            group.by_turn.insert((share.held, *oldest, slot));
            group.by_queue_length.insert((share.waiters.len(), slot));
            group.queued += share.waiters.len();
            self.queued += share.waiters.len();
        } else if was_waiting {
            self.waiting.retain(|_, group| group.queued > 0);
        }
        result
    }
}

impl<O> Drop for Permit<O> {
    fn drop(&mut self) {
        let next = self.state.lock().release(self.index);
        // Sent without the lock: if the waiter was cancelled in the meantime, the permit is dropped here
        // again.
        if let Some((index, sender)) = next {
            drop(sender.send(Self { state: Arc::clone(&self.state), index }));
        }
    }
}

/// Removes a cancelled caller from the queue.
struct Waiter<'s, O> {
    state: &'s Mutex<State<O>>,
    slot: usize,
    ticket: u64,
}

impl<O> Drop for Waiter<'_, O> {
    fn drop(&mut self) {
        self.state.lock().update(self.slot, |share| {
            if let Ok(index) = share.waiters.binary_search_by_key(&self.ticket, |(ticket, _)| *ticket) {
                share.waiters.remove(index);
            }
        });
    }
}

impl<O> Clone for FairSemaphore<O> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<O> fmt::Debug for FairSemaphore<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FairSemaphore")
    }
}

impl<O> fmt::Debug for Permit<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Permit")
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;
    use world::testing::visitor;

    use super::*;

    impl PermitOwner for &str {}
    impl PermitOwner for i32 {}

    type Semaphore = FairSemaphore<&'static str>;
    type Acquire<'s> = BoxFuture<'s, Result<Permit<&'static str>, QueueFull>>;

    fn hold(semaphore: &Semaphore, owner: &'static str, count: usize) -> Vec<Permit<&'static str>> {
        (0..count).map(|_| semaphore.try_acquire(&owner).expect("a permit is free")).collect()
    }

    fn enqueue<'s>(semaphore: &'s Semaphore, owner: &'static str) -> Acquire<'s> {
        let mut waiter = async move { semaphore.acquire(&owner).await }.boxed();
        assert!((&mut waiter).now_or_never().is_none(), "{owner} must wait");
        waiter
    }

    #[test]
    fn a_released_permit_goes_to_the_owner_that_holds_the_fewest() {
        // given an owner that holds every permit and queued first
        let semaphore = Semaphore::new(2, 8);
        let mut held = hold(&semaphore, "greedy", 2);
        let mut greedy = enqueue(&semaphore, "greedy");
        let quiet = enqueue(&semaphore, "quiet");
        // when one permit is released
        held.pop();
        // then the other owner gets it, and the first owner gets the next
        assert!((&mut greedy).now_or_never().is_none());
        assert_matches!(quiet.now_or_never(), Some(Ok(_)));
        assert_matches!(greedy.now_or_never(), Some(Ok(_)));
    }

    #[test]
    fn permits_that_were_taken_without_contention_count_too() {
        let semaphore = Semaphore::new(5, 8);
        let _early = hold(&semaphore, "early", 3);
        let mut held = hold(&semaphore, "late", 2);
        let mut early = enqueue(&semaphore, "early");
        let late = enqueue(&semaphore, "late");
        held.pop();
        assert!((&mut early).now_or_never().is_none());
        assert_matches!(late.now_or_never(), Some(Ok(_)));
    }

    #[test]
    fn a_full_queue_drops_the_newest_waiter_of_the_owner_with_the_most() {
        let semaphore = Semaphore::new(1, 2);
        let held = hold(&semaphore, "greedy", 1);
        let oldest = enqueue(&semaphore, "greedy");
        let newest = enqueue(&semaphore, "greedy");
        assert_matches!(semaphore.acquire(&"greedy").now_or_never(), Some(Err(QueueFull)));
        let quiet = enqueue(&semaphore, "quiet");
        assert_matches!(newest.now_or_never(), Some(Err(QueueFull)));
        // Neither owner has more waiters than the other now, so neither can displace the other.
        assert_matches!(semaphore.acquire(&"greedy").now_or_never(), Some(Err(QueueFull)));
        drop(held);
        assert_matches!(oldest.now_or_never(), Some(Ok(_)));
        assert_matches!(quiet.now_or_never(), Some(Ok(_)));
    }

    #[test]
    fn a_cancelled_waiter_leaks_neither_its_place_nor_a_permit() {
        let semaphore = Semaphore::new(1, 1);
        let held = hold(&semaphore, "a", 1);
        drop(enqueue(&semaphore, "b"));
        let granted = enqueue(&semaphore, "b");
        drop(held);
        assert_eq!(semaphore.available_permits(), 0);
        drop(granted);
        assert_eq!(semaphore.usage(), Usage::undivided(0, 1));
    }

    #[test]
    fn without_a_queue_one_owner_gets_half() {
        let semaphore = Semaphore::new(8, 0);
        let held: Vec<_> = (0..8).filter_map(|_| semaphore.try_acquire_share(&"greedy")).collect();
        assert_eq!(held.len(), 4);
        assert_eq!(semaphore.usage(), Usage::new(4, 8, Some(("greedy", 4))));
        assert!(semaphore.try_acquire_share(&"quiet").is_some());
    }

    #[test]
    fn idle_owners_are_forgotten_and_active_ones_are_not() {
        let semaphore = FairSemaphore::new(2, 1);
        let _held = semaphore.try_acquire(&0).expect("a permit is free");
        for owner in 1..1_000 {
            assert!(semaphore.try_acquire(&owner).is_some());
        }
        assert!(semaphore.0.lock().shares.len() <= OWNERS_MIN + 1);
        assert_eq!(semaphore.usage().top, Some(ShareUsage { owner: "0".to_owned(), used: 1, limit: 2 }));
    }

    fn enqueue_owner(
        semaphore: &FairSemaphore<Owner>,
        owner: Owner,
    ) -> BoxFuture<'_, Result<Permit<Owner>, QueueFull>> {
        let mut waiter = async move { semaphore.acquire(&owner).await }.boxed();
        assert!((&mut waiter).now_or_never().is_none(), "it must wait");
        waiter
    }

    #[test]
    fn neither_one_visitor_nor_a_crowd_keeps_others_waiting() {
        let cases = [
            ([1, 1, 1, 1], visitor("shop", 2)),
            ([1, 2, 3, 4], visitor("blog", 5)),
            ([1, 2, 3, 4], Owner::Client("paying".into())),
        ];
        for (hosts, bystander) in cases {
            // given visitors that hold every permit and fill the queue
            let semaphore = FairSemaphore::<Owner>::new(2, 2);
            let [first, second, third, fourth] = hosts.map(|host| visitor("shop", host));
            let [released, kept] = [first, second].map(|owner| semaphore.try_acquire(&owner));
            let waiters = [third, fourth].map(|owner| enqueue_owner(&semaphore, owner));

            // when a bystander arrives, then it gets a place in the queue, and the next permit
            let bystander = enqueue_owner(&semaphore, bystander);
            drop(released);
            assert_matches!(bystander.now_or_never(), Some(Ok(_)));

            drop((kept, waiters));
            let state = semaphore.0.lock();
            assert!(state.waiting.is_empty());
            assert_eq!(state.visitors, VisitorTotals::default());
        }
    }

    #[test]
    fn without_a_queue_the_visitors_of_a_route_get_three_quarters() {
        let semaphore = FairSemaphore::<Owner>::new(8, 0);
        let held: Vec<_> =
            (0..8).filter_map(|host| semaphore.try_acquire_share(&visitor("shop", host))).collect();
        assert_eq!(held.len(), 6);
        assert!(semaphore.try_acquire_share(&visitor("blog", 9)).is_some());
    }
}
