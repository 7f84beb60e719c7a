//! Timeouts of leases and failover. The compiler checks that they are consistent
//! (docs/internals/decisions.md).
//!
//! A gateway's leases must last through a failover, and it renews each at half its TTL. So half a TTL is at
//! least the longest failover. A failover takes the old leader's Raft lease (one `ELECTION_MAX`), one more
//! random election timeout, and a short period of rejections.

use std::time::Duration;

/// The Raft heartbeat interval. A slower response is ignored, so this is also the longest supported round
/// trip between idle nodes.
pub const HEARTBEAT: Duration = Duration::from_millis(300);
/// The minimum time that a follower waits after the leader's lease has expired, before it starts an election.
pub const ELECTION_MIN: Duration = Duration::from_millis(500);
/// The maximum of that time, and the length of the leader's lease.
pub const ELECTION_MAX: Duration = Duration::from_millis(1_000);

/// The longest time without a leader while a majority of the voters is up.
pub const FAILOVER_MAX: Duration = Duration::from_millis(2_500);
/// How long a view is valid after the probe that confirmed it was sent.
pub const VIEW_LEASE: Duration = FAILOVER_MAX.saturating_mul(2);
/// A lost leader has a successor within this time, unless nodes are far apart or busy.
pub const ELECTED_WITHIN: Duration = Duration::from_millis(1_000);
/// How long a gateway may spend a lease, by its own clock, from when it sent the batch that granted it.
pub const TTL_NODE: Duration = Duration::from_millis(5_000);
/// How long the ledger counts a lease as outstanding, in cluster time from the stamp. The margin exceeds the
/// rate difference of any working clocks.
pub(crate) const TTL: Duration = Duration::from_millis(6_250);

/// How often a gateway renews its rate shares, which have the TTL of a lease.
pub const SHARES_RENEWED_EVERY: Duration = Duration::from_secs(2);
/// How long the ledger keeps an idle session, in cluster time.
pub(crate) const SESSION_TTL: Duration = Duration::from_mins(1);
/// How often a gateway renews an idle session.
pub const SESSION_RENEWED_EVERY: Duration = Duration::from_secs(24);
/// How often a gateway reports all its draws. That renews its permit to draw, which has the TTL of a lease.
pub const DRAWS_REPORTED_EVERY: Duration = Duration::from_secs(1);
/// The refill replaces any draw that a crash has cost a bucket within this time.
pub const LOSS_REFILLED_WITHIN: Duration = Duration::from_secs(90);

/// Reports and prefetches for which no request waits are logged at multiples of this in cluster time, so that
/// those of all keys and nodes share one entry.
pub const TICK: Duration = Duration::from_millis(50);
/// How long a request waits for an approval, before it waits for a lease instead.
pub const APPROVAL_TIMEOUT: Duration = Duration::from_millis(50);
/// How long a request may wait for the refill of its token, unless its key has had a recent 429.
pub const REFILL_WAIT_MAX: Duration = Duration::from_millis(25);
/// How long a key is over its limit after a 429. It is less than the shortest `Retry-After`, so a client that
/// obeys that header finds its key in this state at no node.
pub const OVER_LIMIT_FOR: Duration = Duration::from_millis(900);

/// Minimum of the horizon `H`: the span of demand that a gateway may hold in tokens
/// (docs/internals/lease-sizing.md).
pub(crate) const HOLD_MIN: Duration = Duration::from_millis(250);
/// Maximum of `H`.
pub const HOLD_MAX: Duration = Duration::from_millis(3_000);

/// A duration in nanoseconds.
pub const fn ns(duration: Duration) -> u64 {
    let ns = duration.as_nanos();
    assert!(ns <= u64::MAX as u128, "a duration here is far below 584 years");
    ns as u64
}

const _: () =
    assert!(SESSION_RENEWED_EVERY.as_millis() * 2 < SESSION_TTL.as_millis(), "a renewal may be lost");
const _: () = assert!(
    DRAWS_REPORTED_EVERY.as_millis() + FAILOVER_MAX.as_millis() < TTL_NODE.as_millis(),
    "a permit to draw outlives a failover"
);
const _: () =
    assert!(HEARTBEAT.as_millis() < ELECTION_MIN.as_millis(), "a heartbeat comes before an election");
const _: () = assert!(HEARTBEAT.as_millis() * 3 < ELECTION_MAX.as_millis(), "two heartbeats may be lost");
const _: () = assert!(
    FAILOVER_MAX.as_millis() >= 2 * ELECTION_MAX.as_millis() + 500,
    "a failover covers lease and election"
);
const _: () =
    assert!(TTL_NODE.as_millis() / 2 >= FAILOVER_MAX.as_millis(), "half a lease outlives a failover");
const _: () =
    assert!(TTL.as_millis() * 8 == TTL_NODE.as_millis() * 10, "a gateway's deadline is 0.8 of the ttl");
const _: () = assert!(
    HOLD_MAX.as_millis() <= FAILOVER_MAX.as_millis() + 500,
    "a gateway holds about one failover of demand"
);
const _: () = assert!(
    SHARES_RENEWED_EVERY.as_millis() + FAILOVER_MAX.as_millis() < TTL_NODE.as_millis(),
    "rate shares outlive a failover"
);
