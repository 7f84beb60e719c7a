//! A node's copy of the ledger, by which it draws and computes remaining counts without a message.

mod headroom;

use std::time::Duration;

use config::quota::Limit;
use world::BootNs;

pub use self::headroom::{Headroom, TokenLevel};
use crate::ids::{ClusterTime, Key, LeaseId, Revision, SessionId, Tokens};
use crate::leader::is_prefetched;
use crate::ledger::Ledger;
use crate::ledger::bucket::{Bucket, signed};
use crate::ledger::draws::ReportPace;
use crate::ledger::rules::{Rule, holds};
use crate::times::ns;

/// An immutable version of the ledger. It shares almost all memory with the replicated state.
#[derive(Clone, Debug, Default)]
pub struct LedgerReplica {
    ledger: Ledger,
    index: u64,
    /// The node's cluster time at `read_at`.
    time: ClusterTime,
    read_at: BootNs,
}

/// One key in a replica, refilled to the present.
#[derive(Clone, Debug)]
pub struct ReplicaBucket {
    /// The key's effective limit.
    pub limit: Limit,
    bucket: Bucket,
}

/// The newest lease that a node has received for a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OwnLease {
    /// 0 if there was none.
    pub lid: LeaseId,
    /// Its tokens that the node has spent or still holds.
    pub issued: Tokens,
    /// The key has late costs, whose reservations may take all of the other nodes' leases.
    pub has_late_costs: bool,
}

impl LedgerReplica {
    /// `read_at` must be read after `time`, so that the replica's clock is never ahead of the node's cluster
    /// clock.
    pub fn new(ledger: Ledger, index: u64, time: ClusterTime, read_at: BootNs) -> Self {
        Self { time: time.max(ledger.cluster_time), ledger, index, read_at }
    }

    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The log index up to which it has all entries.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The cluster time at `now`. It lags behind the leader's clock by the delay of the last entry.
    pub fn time_at(&self, now: BootNs) -> ClusterTime {
        ClusterTime(self.time.0.saturating_add(now.since(self.read_at)))
    }

    /// When to send a report, from `earliest` on, so that the leader has it just before a multiple of
    /// `interval`.
    pub fn next_tick(&self, earliest: BootNs, interval: Duration) -> BootNs {
        let arrival = ClusterTime(self.time_at(earliest).0.saturating_add(ns(ReportPace::LEAD)));
        earliest.plus(arrival.until_multiple_of(interval))
    }

    /// `None` if the quota does not exist, or the ledger has no room for the key.
    pub fn bucket(&self, key: Key, now: BootNs) -> Option<ReplicaBucket> {
        let (bucket, limit) = self.ledger.refilled(key, self.time_at(now))?;
        Some(ReplicaBucket { limit, bucket })
    }

    /// The most tokens of `key` that a node with a permit may have drawn, and this version has not booked.
    pub fn draw_limit(&self, key: Key, ReplicaBucket { bucket, .. }: &ReplicaBucket) -> Tokens {
        let is_constrained = bucket.constraint.is_some() && holds(Rule::ConstraintStopsDraws);
        let for_approvals =
            if holds(Rule::DrawLeavesCap) { self.ledger.largest_approval_cap(key) } else { 0 };
        let is_covered = bucket.central >= signed(self.ledger.set_aside(key, bucket) + for_approvals);
        if is_constrained || !is_covered && holds(Rule::DrawNeedsSetAside) {
            return 0;
        }
        self.ledger.tables.newest().draw_size(key)
    }

    /// The most tokens of `key` that the leader approves before some are booked. 0 during a handover.
    pub fn approval_cap(&self, key: Key) -> Tokens {
        if self.ledger.awaits_handover() {
            return 0;
        }
        self.ledger.tables.newest().approval_cap(key)
    }

    /// The most tokens of `key` that a node may have drawn or spent with approvals, and this version has not
    /// booked. An expired permit costs no more.
    pub fn approval_limit(&self, key: Key) -> Tokens {
        if !holds(Rule::NodeSpendsAreCapped) {
            return Tokens::MAX;
        }
        let table = self.ledger.tables.newest();
        table.approval_cap(key).max(table.draw_size(key))
    }

    /// The oldest table by which a decision of the leader still counts. A handover, an expired permit and a
    /// change of limits each add a table, and so void the approvals in transit.
    pub fn oldest_valid_table(&self) -> Revision {
        if holds(Rule::NewerTableVoidsApproval) { self.ledger.tables.newest().revision } else { Revision(0) }
    }

    /// Bounds the tokens that `key` has outside the node's own lease. `None` if the key has no bucket.
    ///
    /// - `unbooked_draws`: the node's draws that this version has not booked.
    /// - `latest`: a cluster time that the leader's clock has not passed at `now`.
    pub fn headroom(
        &self,
        key: Key,
        own: OwnLease,
        unbooked_draws: Tokens,
        now: BootNs,
        latest: ClusterTime,
    ) -> Option<Headroom> {
        let ledger = &self.ledger;
        let limit = ledger.limit(key)?;
        let bucket = ledger.peek(key, ledger.cluster_time)?;

        // Tokens that are on their way to or from the node. Negative if the leader's reply is ahead of the
        // replica, whose bucket then still has the grant.
        let own_lease = bucket.leases.iter().find(|lease| lease.lid == own.lid);
        let in_transit = match own_lease {
            Some(lease) => signed(lease.out) + lease.booked.wrapping_sub(own.issued).cast_signed(),
            None if own.lid.0 > ledger.next_lid => -signed(own.issued),
            None => 0,
        };
        let at_other_nodes = bucket.out_total() - own_lease.map_or(0, |lease| lease.out);
        let unleased = bucket.central - signed(unbooked_draws);
        let at_most = unleased + in_transit + signed(at_other_nodes);

        // The refill is not capped at the burst, because later entries may have made room for all of it.
        let refilled_to = |tokens: i64, time: ClusterTime| {
            let elapsed_ns = time.0.saturating_sub(ledger.cluster_time.0);
            TokenLevel::new(limit, tokens, bucket.rem).after(Duration::from_nanos(elapsed_ns))
        };
        let earliest = self.time_at(now);
        Some(Headroom {
            at_most: refilled_to(at_most, latest.max(earliest)),
            unleased: refilled_to(unleased + in_transit.min(0), earliest),
        })
    }

    /// Estimates the unspent tokens of a bucket, without those in the node's own lease. Negative for debt.
    pub fn unspent(
        &self,
        ReplicaBucket { limit, bucket }: &ReplicaBucket,
        session: SessionId,
        own: OwnLease,
    ) -> i64 {
        let mut tokens = bucket.central + signed(bucket.in_shares());
        for lease in &bucket.leases {
            if lease.lid == own.lid {
                tokens += signed(lease.out) + lease.booked.wrapping_sub(own.issued).cast_signed();
                continue;
            }
            // Without prefetching, a lease pays for waiting requests, which spend it on arrival.
            let is_unspent = if lease.session == session {
                lease.lid > own.lid
            } else {
                is_prefetched(limit) && !own.has_late_costs
            };
            if is_unspent {
                tokens += signed(lease.out);
            }
        }

        // The leader's reply can be ahead of the replica.
        if own.lid.0 > self.ledger.next_lid {
            tokens = tokens.saturating_sub_unsigned(own.issued);
        }
        tokens
    }
}

impl ReplicaBucket {
    /// The tokens in the bucket, its leases and its rate shares.
    pub fn total(&self) -> Tokens {
        u64::try_from(self.bucket.total()).unwrap_or(0)
    }

    /// How much of the next token is refilled, in units of 1/`limit.per_ns` tokens.
    pub fn fraction(&self) -> u64 {
        self.bucket.rem
    }
}
