//! Rate limits and quotas on this node: spends tokens from draws, leases and rate shares, and contacts the
//! leader only when they run low.
//!
//! ```text
//! accounts         (actor)    calendar quotas and concurrency limits; the other modules are for token buckets
//! cost                        what a meter reserves and measures
//! named_key        (pure)     a key that an operator or the quota service gives by name
//! lease_cell       (atomics)  one lease: its tokens and its deadline          reserve -> commit | return
//! rate_share_cell  (atomics)  one rate share, which refills on this node      take | undo
//! draws            (lock)     drawn and approved tokens, without a lease      take -> report -> booked
//! open_costs       (pure)     a lease's reservations for late costs          settle -> refund | debt
//! entry            (atomics)  one key: its cells, and what the manager publishes
//! counts           (atomics)  one quota's decisions, for metrics
//! wait_times       (pure)     how long requests waited for one quota
//! rejection        (pure)     a rejection by the leader                       cost -> Retry-After | not rejected
//! late_cost                   one request's reservation on one key, until its cost is known
//! reservation                 one request's tokens, on all its keys or none   -> admitted at one instant
//! tenant_bounds               per-tenant bounds on this node's keys and waiting requests
//! lease_client     (sans-IO)  the session with the ledger                     events -> outputs
//! manager          (actor)    runs the lease client; requests need it only if this node lacks tokens
//! ```

pub mod accounts;
pub mod cost;
mod counts;
mod draws;
mod entry;
mod late_cost;
mod lease_cell;
mod lease_client;
pub mod manager;
pub mod named_key;
mod open_costs;
mod pace;
mod rate_share_cell;
mod rejection;
mod reservation;
pub mod rule;
mod sync;
mod tenant_bounds;
pub mod testing;
mod wait_times;

pub use lease_client::SavedShares;
pub use manager::{LateCosts, Ledger, PendingAdmission, QuotaManager, ShadowAdmission};
pub use rule::{
    Admission, CachedCounts, Charge, ChargeIndexes, QuotaError, QuotaRule, QuotaStats, QuotaStatus,
    QuotaStatuses, Stats, Usage, Violation,
};
pub use wait_times::WaitTimes;
