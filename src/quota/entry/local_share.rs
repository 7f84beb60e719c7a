//! What requests and the lease client exchange about a key's local share, which the lease client owns.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::Duration;

use state::ids::Tokens;
use world::BootNs;

/// For this long after a local share has paid, its level is the key's remaining count.
const LEFT_TTL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct PublishedLocalShare {
    left: AtomicU64,
    valid_until_ns: AtomicU64,
    /// Refunds minus overruns.
    settled: AtomicI64,
}

impl PublishedLocalShare {
    /// The tokens in the share. `None` unless it has paid recently.
    #[inline]
    pub fn left(&self, now: BootNs) -> Option<Tokens> {
        (now.0 < self.valid_until_ns.load(Acquire)).then(|| self.left.load(Relaxed))
    }

    /// Manager: the share has paid a request.
    pub fn set_left(&self, left: Tokens, now: BootNs) {
        self.left.store(left, Relaxed);
        self.valid_until_ns.store(now.plus(LEFT_TTL).0, Release);
    }

    /// Request: a reservation that the share has paid is settled at `cost`.
    pub fn settle(&self, reserved: u32, cost: Tokens) {
        self.settled.fetch_add(i64::from(reserved).saturating_sub_unsigned(cost), Relaxed);
    }

    /// Manager: takes the refunds minus the overruns since the last call.
    pub fn take_settled(&self) -> i64 {
        self.settled.swap(0, Relaxed)
    }
}
