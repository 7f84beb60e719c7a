//! Express batches, which spare an infrequent caller the wait for the regular batch in flight.
//!
//! A key is in at most one batch in flight, so each key still alternates between one report and its reply.
//! Rate shares, which are renewed together, stay in regular batches.

use std::time::Duration;

use state::lease::{LeaseRequest, LeaseRequestItem};
use world::BootNs;
use world::bounds::SizeBound;

use super::LeaseClient;

/// A key whose requests wait more often than this, or that has a lease, is busy, and does better in the
/// larger regular batches.
const QUIET_MIN: Duration = Duration::from_millis(500);

impl LeaseClient {
    /// When the next express batch is due.
    pub(super) fn express_at(&self) -> Option<BootNs> {
        if self.express.is_empty() { None } else { self.session.pipeline_opens_at() }
    }

    /// The items of an express batch. Keys that do not qualify stay dirty, for the next regular batch.
    pub(super) fn close_express(&mut self, now: BootNs) -> Vec<LeaseRequestItem> {
        let mut items = Vec::new();
        while SizeBound::LeaseBatchItems.fits(items.len() + 1, LeaseRequest::ITEMS_MAX)
            && let Some(key) = self.express.pop_first()
        {
            self.review_over_limit(key, now);
            let Some(state) = self.keys.get_mut(&key) else { continue };
            let is_busy = now < state.request_from.plus(QUIET_MIN) || state.has_lease_or_rate_share();
            if !is_busy && !state.queue.is_empty() && !self.session.is_in_flight(key) {
                state.update_demand(now, self.session.cycle);
                items.extend(self.take_batch_item(key, now));
            }
        }
        items
    }
}
