//! Waiting requests. IDs increase with arrival, and every queue is ordered by them. So an older request is
//! never overtaken, and the oldest of all is first in each of its queues: requests with several keys cannot
//! deadlock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use state::ids::Key;
use world::BootNs;

use crate::entry::Entry;
use crate::reservation::Reservation;
use crate::rule::{Charge, ChargeIndexes};

/// The id of a waiting request. Later requests have greater ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterId(pub u64);

/// The charges of one request.
pub type Charges = SmallVec<Charge, 4>;

/// What may pay for a waiting request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Payment {
    Any,
    /// Only leases, rate shares and local shares.
    WithoutDraws,
}

/// The result of a wait.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub enum Verdict {
    /// Tokens are reserved on every key, except on those of the charges at these indexes, which are to be
    /// drawn from. The receiver draws, reads the clock and commits, which admits the request.
    Ready(Reservation<Arc<Entry>>, ChargeIndexes),
    /// It is over its limit: indexes of charges, each with the time until tokens may be available.
    Over(Vec<(usize, Duration)>),
    /// No leader responded, or the leader cannot tell whether the request is within its limit.
    Undecided {
        /// Indexes of charges.
        indexes: Vec<usize>,
        /// When the local share may have tokens. `None` if that depends on a leader.
        retry_after: Option<Duration>,
    },
    /// The ledger has no room for another key: the index of its charge.
    KeysFull(usize),
    /// Too many requests wait, or too many keys are held.
    Overloaded,
}

#[derive(Debug)]
pub struct Waiter {
    pub(crate) charges: Charges,
    pub(crate) payment: Payment,
    /// When the request times out: as undecided if no leader has responded, and as over its quota if a leader
    /// has held it.
    pub(crate) deadline: BootNs,
    /// How long it may wait for tokens that a leader expects soon.
    pub(crate) hold_until: BootNs,
    /// How many replies have held the request: rejected it, but expected tokens soon.
    pub(crate) times_held: u8,
    /// Whether the demand of the request's keys already includes its cost.
    pub(crate) counted: bool,
    /// An index in `charges`, and the expiry of the leader's last rejection of that charge.
    pub(crate) rejected: Option<(usize, BootNs)>,
    /// Indexes in `charges` of the keys whose queues it is in.
    pub(crate) lacking: SmallVec<usize, 4>,
    /// The same for all queues that it has been in.
    pub(crate) waited_for: SmallVec<usize, 4>,
    /// When the node received the request.
    pub(crate) received: BootNs,
    /// When it began to wait for tokens.
    pub(crate) arrived: BootNs,
}

impl Waiter {
    /// The key of which the request is certain to take a token when its turn comes. A request that costs
    /// more, or that also lacks another key's tokens, may be rejected and leave the token to a later request.
    pub(crate) fn claimed_key(&self) -> Option<Key> {
        match self.lacking[..] {
            [index] if self.charges[index].is_one_token() => Some(self.charges[index].key),
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
pub struct Waiters {
    pub(crate) by_id: BTreeMap<WaiterId, Waiter>,
    pub(crate) by_deadline: BTreeSet<(BootNs, WaiterId)>,
    last: u64,
}

impl Waiters {
    pub(crate) fn next_id(&mut self) -> WaiterId {
        self.last += 1;
        WaiterId(self.last)
    }

    pub(crate) fn insert(&mut self, id: WaiterId, waiter: Waiter) {
        self.by_deadline.insert((waiter.deadline, id));
        self.by_id.insert(id, waiter);
    }

    /// A leader has held the request, so it now waits until `hold_until` at most.
    pub(crate) fn shorten_deadline_to_hold(&mut self, id: WaiterId) {
        let Some(waiter) = self.by_id.get_mut(&id) else { return };
        self.by_deadline.remove(&(waiter.deadline, id));
        waiter.deadline = waiter.deadline.min(waiter.hold_until);
        self.by_deadline.insert((waiter.deadline, id));
    }

    pub(crate) fn remove(&mut self, id: WaiterId) -> Option<Waiter> {
        let waiter = self.by_id.remove(&id)?;
        self.by_deadline.remove(&(waiter.deadline, id));
        Some(waiter)
    }

    /// The index and the cost of a waiter's charge on `key`.
    pub(crate) fn charge(&self, id: WaiterId, key: Key) -> Option<(usize, u32)> {
        let charges = &self.by_id.get(&id)?.charges;
        let index = charges.iter().position(|charge| charge.key == key)?;
        Some((index, charges[index].cost))
    }

    pub(crate) fn first_deadline(&self) -> Option<(BootNs, WaiterId)> {
        self.by_deadline.first().copied()
    }
}
