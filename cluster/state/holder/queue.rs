//! The queue of a budget whose rest is held by open reservations (docs/internals/account-draws.md).
//!
//! A request with a long wait requests a lease only when it is its turn and the amount is free. Until then it
//! is in the queue of one account, and no account leases anything for it. So it delays no request of another
//! key, and a crash loses nothing for it.

use std::time::Duration;

use config::quota::Quota;
use world::BootNs;

use super::cell::{Cell, WAITERS_EXAMINED_MAX};
use super::request::Charge;
use super::review::Context;
use super::waiters::WaiterId;
use crate::accounts::Position;

/// How often a request with a long wait checks that the cluster can still serve it.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// When a request began to wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub at: BootNs,
    /// When the request left a queue, or else `at`. The short waits of its other charges begin then.
    pub dequeued_at: BootNs,
    /// Orders the requests of this node.
    pub id: WaiterId,
    /// Cluster time in whole seconds, which orders the requests of different nodes. Passing the turn to
    /// another node takes a commit, so a finer order could not keep up with a busy key.
    pub second: u64,
}

impl Charge {
    /// The configured wait, if it is long enough for the request to join a queue. Shadow charges never do.
    pub(super) fn long_wait(&self) -> Option<Duration> {
        self.wait.filter(|wait| *wait > Quota::SHORT_WAIT_MAX && !self.is_shadow)
    }

    /// The configured wait, if it is too short for a queue.
    pub(super) fn short_wait(&self) -> Option<Duration> {
        self.wait.filter(|wait| *wait <= Quota::SHORT_WAIT_MAX)
    }
}

impl Context<'_> {
    /// When to check a request with a long wait again. `None` if the charge has no long wait, if the wait is
    /// over, or if nodes that are down hold the amount.
    ///
    /// - `remaining`: what would be free if every live holder returned its lease.
    pub(super) fn long_wait_recheck_at(
        &self,
        position: &Position<'_>,
        remaining: i128,
        charge: &Charge,
        arrival: Arrival,
    ) -> Option<BootNs> {
        let deadline = arrival.at.plus(charge.long_wait()?);
        if self.now >= deadline {
            return None;
        }

        let stranded = self.accounts.held_by_silent_holders(position, self.age_ns);
        if remaining - i128::from(stranded) < position.required(charge.amount) {
            return None;
        }

        Some(deadline.min(self.now.plus(RECHECK_INTERVAL)))
    }

    /// Whether an earlier request is queued on any node, or `amount` is not free.
    pub(super) fn must_queue(
        &self,
        position: &Position<'_>,
        cell: Option<&Cell>,
        amount: u64,
        arrival: Arrival,
    ) -> bool {
        let has_earlier_here = cell.is_some_and(|cell| cell.queued.range(..arrival.id).next().is_some());
        if has_earlier_here {
            return true;
        }
        // A reported queue keeps its account constrained, so an unconstrained account has none.
        if !position.balance.is_constrained {
            return false;
        }

        let oldest_elsewhere =
            self.id.and_then(|id| self.accounts.queued_elsewhere(position.id, id, self.age_ns));
        if oldest_elsewhere.is_some_and(|second| second < arrival.second) {
            return true;
        }

        // Earlier requests that already wait for a lease have the first claim on what is free.
        let earlier = cell.into_iter().flat_map(|cell| cell.blocked.range(..arrival.id));
        let claimed: i128 = earlier.take(WAITERS_EXAMINED_MAX).map(|(_, amount)| i128::from(*amount)).sum();
        let available = cell.map_or(0, |cell| cell.available);
        let free = position.balance.free.max(0) + i128::from(available);
        // The request's own lease would pledge the credit that is still free.
        let is_overdrawn = position.is_overdrawn(available.saturating_add(position.unpledged_credit));
        is_overdrawn || free - claimed < position.required(amount)
    }
}
