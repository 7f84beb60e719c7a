//! How many tokens of a perfect bucket a cluster may be unable to use, by the manual.
//!
//! Under `100/s` on three near nodes without faults, that is about 65: 26 that wait at other nodes while the
//! key is over its limit, 12 that rate shares have discarded, and the refill that unreported spends have
//! blocked.

use std::time::Duration;

use config::quota::Limit;
use state::approvals::approval_cap;
use state::draws::{draw_size, refill_pending, refill_within};
use state::rate_shares::share_limit;
use state::times::{DRAWS_REPORTED_EVERY, HOLD_MAX, TICK, ns};

use crate::machine::clock::{MS_NS, TrueNs};
use crate::setup::Setup;

/// Nodes measure the demand for a key over this time.
pub const DEMAND_WINDOW_NS: TrueNs = 200 * MS_NS;
/// A key that is over its limit is topped up for this time.
const TOP_UP_NS: TrueNs = 200 * MS_NS;
/// A rate share holds the demand of this time.
const SHARE_HOLDS_NS: TrueNs = 2_000 * MS_NS;
/// After this time without a request, a bucket's spends are reported and its leases are returned.
const IDLE_NS: TrueNs = 4_000 * MS_NS;
/// A recall returns within the default `wait`, unless the network or the disks are slower than this.
const WAIT_MIN: Duration = Duration::from_millis(250);
const DELAY_MS_MAX: u64 = 15;
const SYNC_MS_MAX: u64 = 40;

/// One bucket in one cluster.
#[derive(Clone, Copy)]
pub struct Margin<'s> {
    pub setup: &'s Setup,
    pub nodes: u64,
    pub limit: Limit,
}

impl Margin<'_> {
    /// The most tokens that a perfect bucket can have beside a justified 429, apart from faults.
    ///
    /// - `cost_max`: of any request of the bucket. Each other node may hold a part of one.
    /// - `wait`: the shortest `wait` of the request's quotas.
    pub fn without_faults(&self, cost_max: u64, wait: Option<Duration>) -> u64 {
        let partial_costs = self.nodes * cost_max.saturating_sub(1);
        // A request may arrive just before the fraction of a token is complete.
        1 + partial_costs + self.at_other_nodes(wait) + self.blocked_refill() + self.discarded_refill()
    }

    /// The tokens that a bucket certainly has after this time without a request or a fault. 0 if the key may
    /// still be over its limit, because its requests then wait for no token.
    pub fn after_pause(&self, pause_ns: TrueNs) -> u64 {
        let limit = &self.limit;
        if refill_within(limit, pause_ns.saturating_sub(IDLE_NS)) >= limit.burst {
            return limit.burst;
        }

        let room = limit.burst.saturating_sub(self.blocked_refill() + self.discarded_refill());
        let tokens = room.min(refill_within(limit, pause_ns.saturating_sub(self.lag_ns())));
        if tokens > self.while_over_limit() { tokens } else { 0 }
    }

    /// Whether the leases of other nodes return before a request stops waiting.
    pub fn is_recalled_in_time(&self, wait: Option<Duration>) -> bool {
        self.setup.delay_ms.1 <= DELAY_MS_MAX
            && self.setup.sync_ms.1 <= SYNC_MS_MAX
            && wait.is_none_or(|wait| wait >= WAIT_MIN)
    }

    /// What the failure of one node costs: its draw or approvals, its lease and its rate share. Source:
    /// `draws.md`, `approvals.md`, `lease-sizing.md` and `rate-shares.md`.
    ///
    /// - `peak`: the most tokens that were requested within [`DEMAND_WINDOW_NS`].
    pub fn lost_with_node(&self, peak: u64) -> u64 {
        let Self { limit, .. } = self;
        let demand_of = |time_ns: TrueNs| peak * time_ns / DEMAND_WINDOW_NS;

        let lease = demand_of(ns(HOLD_MAX)).min(refill_pending(limit, ns(HOLD_MAX)));
        let share = if self.has_rate_shares() {
            (demand_of(SHARE_HOLDS_NS) + limit.burst.div_ceil(32)).min(limit.burst / 2)
        } else {
            0
        };
        draw_size(limit, 1).max(approval_cap(limit)) + lease + share
    }

    /// A request waits for the recall of other nodes' leases, unless its key is over its limit. Source:
    /// `over-limit.md`, keys over their limit.
    fn at_other_nodes(&self, wait: Option<Duration>) -> u64 {
        if self.is_recalled_in_time(wait) {
            return self.while_over_limit();
        }
        let leased = self.limit.burst.div_ceil(2).min(refill_pending(&self.limit, ns(HOLD_MAX)));
        self.while_over_limit().max(leased)
    }

    /// The most tokens that a key has while it counts as over its limit.
    fn while_over_limit(&self) -> u64 {
        self.limit.burst.div_ceil(2).min(2 * self.nodes + refill_pending(&self.limit, TOP_UP_NS))
    }

    /// A full bucket is not refilled until spends are reported. A node may keep a third of its draw and 1/64
    /// of the burst unreported for a second, and reports more on the next tick. A cached rejection can be a
    /// tick and a commit old. Source: `draws.md`, reports, and `leases.md`.
    fn blocked_refill(&self) -> u64 {
        let Self { nodes, limit, .. } = self;
        let unreported = nodes * (draw_size(limit, 1).div_ceil(3) + limit.burst / 64);
        unreported.min(refill_pending(limit, ns(DRAWS_REPORTED_EVERY))) + refill_pending(limit, self.lag_ns())
    }

    /// A tick and a commit for a report, and the same for a rejection.
    fn lag_ns(&self) -> TrueNs {
        let commit_ns = 2 * (self.setup.delay_ms.1 + self.setup.sync_ms.1) * MS_NS;
        2 * (ns(TICK) + commit_ns)
    }

    /// A full rate share discards its refill until the bucket lacks an eighth of its burst. Source:
    /// `rate-shares.md`, return.
    fn discarded_refill(&self) -> u64 {
        if self.has_rate_shares() { self.limit.burst / 8 } else { 0 }
    }

    fn has_rate_shares(&self) -> bool {
        share_limit(&self.limit, 1).is_some()
    }
}
