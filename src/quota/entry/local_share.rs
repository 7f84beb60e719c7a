//! What requests and the lease client exchange about a key's local share, which the lease client owns.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use state::ids::Tokens;
use world::BootNs;

/// For this long after a local share has paid, its level is the key's remaining count.
const LEFT_TTL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct PublishedLocalShare {
    left: AtomicU64,
    valid_until_ns: AtomicU64,
    refunds: AtomicU64,
}

impl PublishedLocalShare {
    /// The tokens in the share. `None` unless it has paid recently.
    #[inline]
    pub fn left(&self, now: BootNs) -> Option<Tokens> {
        (now.0 < self.valid_until_ns.load(Relaxed)).then(|| self.left.load(Relaxed))
    }

    /// Manager: the share has paid a request.
    pub fn set_left(&self, left: Tokens, now: BootNs) {
        self.left.store(left, Relaxed);
        self.valid_until_ns.store(now.plus(LEFT_TTL).0, Relaxed);
    }

    /// Request: a late cost has left this much of its reservation unused.
    pub fn refund(&self, tokens: Tokens) {
        self.refunds.fetch_add(tokens, Relaxed);
    }

    /// Manager: takes the refunds since the last call.
    pub fn take_refunds(&self) -> Tokens {
        self.refunds.swap(0, Relaxed)
    }
}
