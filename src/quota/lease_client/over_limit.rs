//! The lease client's part in immediate rejections (docs/internals/over-limit.md).

use state::ids::Key;
use world::BootNs;

use super::{LeaseClient, Verdict, WaiterId};
use crate::entry::over_limit::recovery_level;

impl LeaseClient {
    /// Rejects a request that has just been queued, if the replica shows that it would wait in vain.
    pub(super) fn reject_from_replica(&mut self, id: WaiterId, now: BootNs) {
        let Some(waiter) = self.waiters.by_id.get(&id) else { return };
        if now >= self.view_until {
            return;
        }

        let mut rejected = Vec::new();
        for &index in &waiter.lacking {
            let charge = &waiter.charges[index];
            let state = &self.keys[&charge.key];
            // While a batch travels to a distant leader, the refill can pay a long queue.
            let queued_ahead = if self.session.cycle.is_leader_near() {
                state.claimed_tokens - u64::from(waiter.claimed_key().is_some())
            } else {
                0
            };

            let retry_after =
                state.entry.replica_retry_after(charge, queued_ahead, &self.draws.lock(charge.key), now);
            rejected.extend(retry_after.map(|retry_after| (index, retry_after)));
        }

        if !rejected.is_empty() {
            self.resolve(id, Verdict::Over(rejected), now);
        }
    }

    /// Decides whether a key can be over its limit, and ends that state if its tokens have collected.
    pub(super) fn review_over_limit(&mut self, key: Key, now: BootNs) {
        let Some(state) = self.keys.get_mut(&key) else { return };
        let entry = &state.entry;

        // With approvals, each of the key's few tokens goes to the next request at any node.
        let has_approvals = self.draws.approval_gate.is_open(now) && self.replica.approval_cap(key) > 0;
        let is_enabled = self.session.cycle.is_leader_near() && !state.has_late_costs && !has_approvals;
        let level = if is_enabled { recovery_level(&entry.limit(), self.gateways) } else { None };
        entry.over_limit.set_recovery_level(level);

        state.over_limit_level = None;
        if !entry.over_limit.is_active(now) {
            return;
        }
        let Some(headroom) = entry.headroom(key, &self.draws.lock(key), now) else { return };

        // A tick is the instant with the most unreported spends, which count as unspent. Hence the margin.
        entry.over_limit.recover_if_refilled(headroom.at_most, 1, now);
        if entry.over_limit.is_active(now) {
            state.over_limit_level = Some(headroom.unleased);
        }
    }
}
