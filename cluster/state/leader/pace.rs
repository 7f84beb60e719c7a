//! Caps the rate of log entries, each of which costs every node a sync.
//!
//! Rate limits and calendar quotas cause at most 100 entries per second, whatever clients send. Their
//! entries get larger instead. A slot or prepaid credit can need a commit for each request, so that cap would
//! limit their throughput. They have priority, like operators' changes: up to 500 entries per second.

use std::time::Duration;

use world::MonoNs;

use crate::times::ns;

const REGULAR_EVERY: Duration = Duration::from_millis(10);
const ANY_EVERY: Duration = Duration::from_millis(2);
/// After a quiet time, this many entries may run ahead of either pace.
const BURST_ENTRIES: u32 = 25;

/// When the next entries would be due at the sustained paces.
#[derive(Debug, Default)]
pub(super) struct EntryPace {
    regular_due: MonoNs,
    any_due: MonoNs,
}

impl EntryPace {
    /// The earliest time for the next entry.
    pub fn allows_at(&self, has_priority: bool) -> MonoNs {
        let earliest = |due: MonoNs, every: Duration| MonoNs(due.0.saturating_sub(ns(every * BURST_ENTRIES)));
        let any_at = earliest(self.any_due, ANY_EVERY);
        if has_priority { any_at } else { any_at.max(earliest(self.regular_due, REGULAR_EVERY)) }
    }

    pub fn record(&mut self, has_priority: bool, now: MonoNs) {
        self.any_due = MonoNs(self.any_due.max(now).0 + ns(ANY_EVERY));
        if !has_priority {
            self.regular_due = MonoNs(self.regular_due.max(now).0 + ns(REGULAR_EVERY));
        }
    }
}
