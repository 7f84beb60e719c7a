//! Rejects a request by this node's replica, without a message to the leader
//! (docs/internals/over-limit.md).

use std::time::Duration;

use state::ids::{Key, Tokens};
use state::replica::Headroom;
use state::times::{OVER_LIMIT_FOR, REFILL_WAIT_MAX};
use world::BootNs;

use super::Entry;
use crate::draws::DrawShard;
use crate::rule::Charge;

impl Entry {
    /// The key's tokens, including this node's lease.
    pub fn headroom(&self, key: Key, draws: &DrawShard, now: BootNs) -> Option<Headroom> {
        let headroom = draws.headroom(key, self.count.lease(false), now)?;
        Some(Headroom { at_most: headroom.at_most.plus(self.cell.held().total()), ..headroom })
    }

    /// The `Retry-After` of a request that is not worth a wait: no node can have its tokens, or the key is
    /// over its limit and this node has none. The caller must hold a view lease.
    ///
    /// - `queued_ahead`: tokens that earlier requests will take first.
    pub fn replica_retry_after(
        &self,
        charge: &Charge,
        queued_ahead: Tokens,
        draws: &DrawShard,
        now: BootNs,
    ) -> Option<Duration> {
        // Refunds can pay a late cost at any time, and a rate share refills on this node.
        let lacking = self.lacking(charge.cost, now);
        if charge.is_late || lacking == 0 || self.rate_share.is_open() {
            return None;
        }
        let Headroom { at_most, unleased } = self.headroom(charge.key, draws, now)?;
        self.over_limit.recover_if_refilled(at_most, 0, now);

        let waits_for_refill = self.over_limit.waits_for_refill(&self.limit(), now);
        let wait_max = if waits_for_refill { REFILL_WAIT_MAX } else { Duration::ZERO };
        let is_unpayable = !at_most.after(wait_max).covers(queued_ahead + u64::from(charge.cost));
        let is_over_limit = charge.is_one_token() && self.over_limit.is_active(now);
        if !is_unpayable && (!is_over_limit || draws.can_take(charge.key, charge.cost, now)) {
            return None;
        }

        // Other nodes will probably spend their leases, so only the bucket counts. An earlier retry could
        // still find the key over its limit.
        Some(unleased.time_to_cover(queued_ahead + lacking).max(OVER_LIMIT_FOR))
    }
}
