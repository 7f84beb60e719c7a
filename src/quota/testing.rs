//! A fake leader with predictable grants: perfect buckets with leases, without the log, clock error or sizing
//! of the real one.

use std::collections::BTreeMap;

use config::quota::Limit;
use state::ids::{Key, LeaseId};
use state::lease::{Granted, LeaseRequest, LeaseRequestItem, LeaseResponse};
use state::perfect_bucket::PerfectBucket;
use world::BootNs;

/// A lease's TTL in the ledger.
pub const TTL_NS: u64 = 1_000_000_000;

struct Lease {
    lid: LeaseId,
    out: u64,
    expires: u64,
    spent: u64,
}

struct Bucket {
    /// Tokens in the bucket and in its lease.
    unspent: PerfectBucket,
    lease: Option<Lease>,
}

impl Bucket {
    /// Tokens that can be leased at an instant.
    fn central(&mut self, now: u64) -> u64 {
        let unspent = u64::try_from(self.unspent.left(now) / 1_000_000).expect("no token was spent twice");
        unspent - self.lease.as_ref().map_or(0, |lease| lease.out)
    }
}

pub struct Leader {
    pub limit: Limit,
    buckets: BTreeMap<Key, Bucket>,
    lids: u64,
    last_seq: u64,
}

impl Leader {
    pub fn new(limit: Limit) -> Self {
        Self { limit, buckets: BTreeMap::new(), lids: 0, last_seq: 0 }
    }

    pub fn unspent(&mut self, key: Key, now: BootNs) -> Option<u64> {
        u64::try_from(self.buckets.get_mut(&key)?.unspent.left(now.0) / 1_000_000).ok()
    }

    /// Applies a batch. `None` if a later one was already applied.
    pub fn apply(&mut self, request: &LeaseRequest, now: BootNs) -> Option<LeaseResponse> {
        if request.seq <= self.last_seq {
            return None;
        }
        self.last_seq = request.seq;

        let items = request.items.iter().map(|item| self.apply_item(item, now.0)).collect();
        Some(LeaseResponse { session: request.session, seq: request.seq, items, shares: None })
    }

    /// Books what the gateway reports of one key, and then grants what it requests.
    fn apply_item(&mut self, item: &LeaseRequestItem, now: u64) -> Granted {
        let limit = self.limit;
        let full = || Bucket { unspent: PerfectBucket::full(limit, 0), lease: None };
        let bucket = self.buckets.entry(item.key).or_insert_with(full);

        // What a lease held when it expired counts as spent.
        if let Some(expired) = bucket.lease.take_if(|lease| lease.expires <= now) {
            bucket.unspent.spend(expired.expires, expired.out);
        }

        let mut keep = item.held == 0;
        // A lease that the gateway does not report is returned.
        if let Some(mut lease) = bucket.lease.take().filter(|lease| Some(lease.lid) == item.lid) {
            assert!(item.held <= lease.out, "a gateway holds no more than it was given");
            let spent = item.spent - lease.spent;
            assert!(spent <= lease.out - item.held, "what is not held was spent or comes back");
            bucket.unspent.spend(now, spent);
            lease.out = item.held;
            lease.spent = item.spent;
            keep = true;
            bucket.lease = Some(lease);
        }

        let most = item.want.max(item.need + item.held).saturating_sub(item.held);
        let central = bucket.central(now);
        let grant = if central >= item.min.max(1) { most.min(central) } else { 0 };
        if grant > 0 && bucket.lease.is_none() {
            self.lids += 1;
            bucket.lease = Some(Lease { lid: LeaseId(self.lids), out: 0, expires: 0, spent: 0 });
        }
        if let Some(lease) = &mut bucket.lease {
            lease.out += grant;
            lease.expires = lease.expires.max(now + TTL_NS);
        }
        bucket.lease.take_if(|lease| lease.out == 0);

        let short = item.need > 0 && grant < item.min.max(1);
        let lacking = item.min.saturating_sub(central).max(1);
        Granted {
            key: item.key,
            keep,
            lid: bucket.lease.as_ref().map(|lease| lease.lid),
            grant,
            ttl_ns: bucket.lease.as_ref().map_or(0, |lease| lease.expires - now),
            retry_after_ns: if short { lacking * limit.per_ns / limit.tokens } else { 0 },
            hold: false,
            is_undecided: false,
            rejected_ago_ns: None,
            tight: false,
            plenty: false,
            left: (central - grant) as i64,
            in_shares: 0,
            limit,
            unknown: false,
            full: false,
        }
    }
}
