//! A key's remaining count, cached so that a request which spends from a lease or a rate share need not read
//! the replica.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicI64, AtomicU64};

use state::ids::{LeaseId, Tokens};
use state::replica::OwnLease;
use world::BootNs;

/// For an instant its fields may belong to different updates, which affects only response headers.
#[derive(Debug, Default)]
pub struct CachedCount {
    /// The unspent tokens outside this node's lease.
    tokens: AtomicI64,
    valid_until_ns: AtomicU64,
    /// The fields of [`OwnLease`]. They outlast the lease, because the replica may still have it.
    lid: AtomicU64,
    issued: AtomicU64,
}

impl CachedCount {
    pub fn tokens(&self) -> i64 {
        self.tokens.load(Relaxed)
    }

    pub fn is_valid(&self, now: BootNs) -> bool {
        now.0 < self.valid_until_ns.load(Acquire)
    }

    pub fn set(&self, tokens: i64, valid_until: BootNs) {
        self.tokens.store(tokens, Relaxed);
        self.valid_until_ns.store(valid_until.0, Release);
    }

    pub fn invalidate(&self) {
        self.valid_until_ns.store(0, Release);
    }

    pub fn lease(&self, has_late_costs: bool) -> OwnLease {
        OwnLease { lid: LeaseId(self.lid.load(Relaxed)), issued: self.issued.load(Relaxed), has_late_costs }
    }

    /// Manager: the lease has gained or returned tokens.
    pub fn set_lease(&self, lid: LeaseId, issued: Tokens) {
        self.lid.store(lid.0, Relaxed);
        self.issued.store(issued, Relaxed);
        self.invalidate();
    }
}
