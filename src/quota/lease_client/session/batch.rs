//! Forms a regular batch from the dirty keys.

use std::collections::BTreeSet;

use state::ids::{ClusterTime, Key, Tokens};
use state::lease::{LeaseRequest, LeaseRequestItem, ShareRequest};
use world::BootNs;
use world::bounds::SizeBound;

use crate::lease_client::LeaseClient;
use crate::lease_client::missed_refill::MissedRefill;

impl LeaseClient {
    /// Collects the reports of the dirty keys, and schedules the next check of those that have none.
    pub(super) fn close_batch(&mut self, now: BootNs) -> (Vec<LeaseRequestItem>, Vec<ShareRequest>) {
        let mut items = Vec::new();
        let mut rate_shares = Vec::new();
        let mut in_batch = BTreeSet::new();
        let mut dirty_again = BTreeSet::new();

        // A key can add both a lease item and a rate share request.
        while SizeBound::LeaseBatchItems.fits(items.len() + rate_shares.len() + 2, LeaseRequest::ITEMS_MAX)
            && let Some(key) = self.dirty.pop_first()
        {
            // A key in flight becomes dirty again with its reply, or when its batch is void.
            if self.session.is_in_flight(key) {
                continue;
            }
            // Serving another key's queue can make a key of this batch dirty. It is checked after the reply.
            if in_batch.contains(&key) {
                dirty_again.insert(key);
                continue;
            }

            self.serve_queue(key, now);
            self.review_over_limit(key, now);
            let Some(state) = self.keys.get_mut(&key) else { continue };
            state.update_demand(now, self.session.cycle);

            if let Some(request) = state.rate_share_request(key, self.gateways, self.draining, now) {
                rate_shares.push(request);
                in_batch.insert(key);
            }
            if let Some(item) = self.take_batch_item(key, now) {
                items.push(item);
                in_batch.insert(key);
            } else {
                self.forget_or_schedule_check(key, now);
            }
        }

        self.dirty.append(&mut dirty_again);
        (items, rate_shares)
    }

    pub(crate) fn forget_or_schedule_check(&mut self, key: Key, now: BootNs) {
        let Some(state) = self.keys.get(&key) else { return };

        // Dropping a local share that is not full would forget what was spent from it. One that has
        // only just filled would seem to have missed refill before that.
        let limit = state.entry.limit();
        let divisor = self.local_shares.divisor(self.gateways);
        let is_local_share_full = state
            .local_share
            .is_none_or(|share| share.full_from(limit, divisor) <= MissedRefill::kept_from(now));
        if state.is_forgettable(now) && is_local_share_full && state.waiter_count == 0 {
            self.forget(key);
        } else {
            let at = state.next_check(now, self.session.cycle, self.ticks);
            self.schedule_check(key, at);
        }
    }

    /// The item of a key that is in no batch in flight, if it has anything to report.
    pub(crate) fn take_batch_item(&mut self, key: Key, now: BootNs) -> Option<LeaseRequestItem> {
        let first_cost = self.first_cost(key);
        let state = self.keys.get_mut(&key)?;

        let draws = self.draws.lock(key);
        let mut item = state.close(key, first_cost, now, self.session.cycle, self.draining)?;
        drop(draws);

        if let Some(rejected_at) = state.entry.over_limit.own_rejection(now) {
            let time_ns = self.replica.time_at(now).0.saturating_sub(now.since(rejected_at));
            item.hints.rejected_at = Some(ClusterTime(time_ns));
        }
        Some(item)
    }

    /// The cost of the first request in a key's queue, or 0 if none waits.
    pub(crate) fn first_cost(&self, key: Key) -> Tokens {
        if let Some(state) = self.keys.get(&key)
            && let Some(&first) = state.queue.first()
            && let Some((_, cost)) = self.waiters.charge(first, key)
        {
            return u64::from(cost);
        }
        0
    }
}
