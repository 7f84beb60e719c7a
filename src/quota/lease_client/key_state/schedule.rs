//! When a key is checked next, and when a request wakes the lease client before that.

use std::time::Duration;

use state::times::TICK;
use world::BootNs;

use super::{KeyState, LINGER};
use crate::lease_client::ticks::{SHORT_TICK, Ticks};
use crate::pace::Cycle;

impl KeyState {
    /// The time between two items for which no request waits. A bucket that fills within half a second, or
    /// whose leader is distant, could stop refilling if its spends waited for a whole tick.
    pub(super) fn tick_period(&self, cycle: Cycle) -> Duration {
        if self.report_interval() >= TICK / 2 && cycle.is_leader_near() { TICK } else { SHORT_TICK }
    }

    /// Publishes when a request must wake the manager.
    pub(super) fn set_wake_conditions(&self, cycle: Cycle) {
        let low_watermark = self.low_watermark(cycle);
        let is_checked_every_tick = self.is_over_limit() || self.report_interval() <= self.tick_period(cycle);
        if self.tight {
            self.entry.set_wake_threshold(low_watermark.max(1), BootNs(0));
        } else if is_checked_every_tick {
            self.entry.set_wake_threshold(0, BootNs(0));
        } else if self.plenty {
            // A check is scheduled for when the tokens run low, so only a surge has to wake the manager.
            self.entry.set_wake_threshold((low_watermark / 2).max(2), self.prefetch_from);
        } else {
            self.entry.set_wake_threshold(low_watermark, self.prefetch_from);
        }

        self.entry.set_wakes_on_settle(self.tight || self.is_slow());
    }

    /// When to check after a request has found few tokens in the lease, or none. `None`: at once.
    pub(crate) fn deferred_check(&self, now: BootNs, cycle: Cycle, ticks: Ticks) -> Option<BootNs> {
        if self.lacks_tokens() || self.tight || self.is_slow() {
            return None;
        }
        Some(ticks.after(now, self.tick_period(cycle)))
    }

    /// When to check again, after a check that sent nothing.
    pub(crate) fn next_check(&self, now: BootNs, cycle: Cycle, ticks: Ticks) -> BootNs {
        let mut check_at = self.next_idle_check(now, ticks);
        if let Some(delay_max) = self.lease_check_within(cycle) {
            // The last tick within that time, or else the first.
            let period = self.tick_period(cycle);
            check_at = check_at.min(ticks.after(now.plus(delay_max.saturating_sub(period)), period));
        }

        if self.lacks_tokens() {
            let retry_at = self.request_from.max(now.plus(Duration::from_millis(1)));
            check_at = check_at.min(retry_at);
        }
        check_at
    }

    /// How soon the lease must be checked: to top it up, to report its spends, or to return it once it is
    /// idle. `None` if there is nothing to check.
    fn lease_check_within(&self, cycle: Cycle) -> Option<Duration> {
        if self.has_deferred_item || self.is_over_limit() {
            return Some(Duration::ZERO);
        }
        let held = self.entry.cell.held();
        if held.total() == 0 && !self.has_unreported_spends() {
            return None;
        }
        if self.hides_empty_bucket() {
            return Some(Duration::ZERO);
        }

        let interval = self.report_interval().min(self.idle_timeout());
        if !self.plenty || !self.prefetches() {
            return Some(interval);
        }
        let spare_tokens = held.tokens.saturating_sub(self.low_watermark(cycle));
        Some(self.demand.time_to_spend(spare_tokens + 1, Duration::ZERO, interval))
    }

    /// When even a key without leased tokens is checked: to review its rate share, or to drop the key.
    fn next_idle_check(&self, now: BootNs, ticks: Ticks) -> BootNs {
        let delay_min = if self.entry.cell.is_settled() { Duration::from_millis(10) } else { LINGER };
        let forget_at = ticks.after(self.last_wanted.plus(LINGER).max(now.plus(delay_min)), TICK);
        let review_at = self.rate_share.next_review();

        let holds_rate_share = self.rate_share.limit().is_some();
        if holds_rate_share {
            review_at
        } else if self.plenty && now < review_at {
            // Draws do not wake the lease client, so only a review notices their demand.
            review_at.min(forget_at)
        } else {
            forget_at
        }
    }
}
