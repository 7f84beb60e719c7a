//! Express batches, which spare a waiting request the wait for the regular batch in flight.
//!
//! Under the cap on log entries, a batch is queued at the leader for up to 10 ms. A request that arrives
//! meanwhile joins the same entry, because a node with a near leader sends its key at once. With a distant
//! leader, only infrequent callers get an express batch.
//!
//! A key is in at most one batch in flight, so each key still alternates between one report and its reply.
//! Rate shares, which are renewed together, stay in regular batches.

use std::time::Duration;

use state::ids::Key;
use state::leader::Lender;
use state::lease::{LeaseRequest, LeaseRequestItem};
use state::pipeline;
use world::bounds::SizeBound;
use world::{BootNs, HISTORY};

use super::LeaseClient;

/// With a distant leader, a key whose requests wait more often than this, or that has a lease, is busy, and
/// does better in the larger regular batches.
const QUIET_MIN: Duration = Duration::from_millis(500);
/// If batches take less time than this, they mostly wait for their entry to close, not for its commit.
const JOIN_CYCLE_MAX: Duration = Duration::from_millis(30);
/// The least time before an express batch for the next entry, by the number of batches in flight from 1. The
/// gaps add up to nearly the time between two entries, so a flood causes few more messages than a trickle.
const JOIN_GAPS: [Duration; 3] = [Duration::ZERO, Duration::from_millis(2), Duration::from_millis(4)];

impl LeaseClient {
    /// Offers a key to the next express batch, if a request waits for its item here or at another node.
    pub(super) fn expedite(&mut self, key: Key) {
        if self.keys.get(&key).is_some_and(|it| !it.queue.is_empty() || it.recalled) {
            self.express.insert(key);
        }
    }

    /// When the next express batch is due.
    pub(super) fn express_at(&self) -> Option<BootNs> {
        if self.express.is_empty() {
            return None;
        }

        let in_flight = self.session.batches_in_flight();
        let gap = pipeline::gap(in_flight)?;
        self.session.pipeline_opens_at(self.join_gap(in_flight).unwrap_or(gap))
    }

    /// The gap before a batch that is meant for the same entry as those in flight. `None` if no further batch
    /// may join them.
    fn join_gap(&self, in_flight: usize) -> Option<Duration> {
        // Once its queue is half full, the leader replaces a session's batch by the next one.
        let share_of_queue = (Lender::BATCHES_MAX as u64 / 2 - 1) / self.gateways;
        if !self.joins_entries() || in_flight as u64 + 2 > share_of_queue {
            return None;
        }
        JOIN_GAPS.get(in_flight.checked_sub(1)?).copied()
    }

    fn joins_entries(&self) -> bool {
        self.session.cycle.get() < JOIN_CYCLE_MAX
    }

    /// The items of an express batch. Keys that do not qualify stay dirty, for the next regular batch.
    pub(super) fn close_express(&mut self, now: BootNs) -> Vec<LeaseRequestItem> {
        let joins_entry = self.join_gap(self.session.batches_in_flight()).is_some();

        let mut items = Vec::new();
        for key in std::mem::take(&mut self.express) {
            if !SizeBound::LeaseBatchItems.fits(items.len() + 1, LeaseRequest::ITEMS_MAX) {
                break;
            }
            // A key in flight is offered again with its reply.
            if !self.session.is_in_flight(key) {
                items.extend(self.take_express_item(key, now));
            }
        }

        if joins_entry && !items.is_empty() {
            tracing::debug!(target: HISTORY, "express batches for the next entry");
        }
        items
    }

    fn take_express_item(&mut self, key: Key, now: BootNs) -> Option<LeaseRequestItem> {
        let joins_entries = self.joins_entries();
        self.review_over_limit(key, now);
        let state = self.keys.get_mut(&key)?;

        let has_waiters = !state.queue.is_empty();
        let qualifies = if joins_entries {
            (has_waiters || state.recalled) && !state.rate_share.is_outstanding()
        } else {
            has_waiters && now >= state.request_from.plus(QUIET_MIN) && !state.has_lease_or_rate_share()
        };
        if !qualifies {
            return None;
        }

        state.update_demand(now, self.session.cycle);
        let item = self.take_batch_item(key, now);
        if item.is_none() {
            // The leader has told the key when to retry, which may be before the next regular batch.
            self.forget_or_schedule_check(key, now);
        }
        item
    }
}
