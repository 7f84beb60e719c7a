//! Caps the rate of log entries, each of which costs every node a sync.
//!
//! Rate limits and calendar quotas cause at most 100 entries per second, whatever clients send. Their
//! entries get larger instead. A slot or prepaid credit can need a commit for each request, so that cap would
//! limit their throughput. They have priority, like operators' changes: up to 500 entries per second.
//!
//! An entry that closes every 10 ms makes a request wait for up to 10 ms. But requests arrive at random, so
//! the log is often idle for a part of that time. A busy log therefore counts the delay from the first request
//! of an entry, and makes it only as long as the cap needs: about 6 ms at 250 requests per second.

use std::time::Duration;

use world::MonoNs;

use crate::times::ns;

const REGULAR_EVERY: Duration = Duration::from_millis(10);
const ANY_EVERY: Duration = Duration::from_millis(2);
/// After a quiet time, this many entries may run ahead of either pace.
const BURST_ENTRIES: u32 = 25;
/// So many of them are not delayed at all.
const UNDELAYED_ENTRIES: u32 = 10;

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

    /// When an entry without priority stops collecting requests, if its first one was due at `needed_at`. The
    /// delay grows with the part of the burst that is used, so it settles where the log keeps its pace.
    pub fn collects_until(&self, needed_at: MonoNs) -> MonoNs {
        let ahead_ns =
            self.regular_due.since(needed_at).saturating_sub(ns(REGULAR_EVERY * UNDELAYED_ENTRIES));
        let delay_ns = ahead_ns / u64::from(BURST_ENTRIES - UNDELAYED_ENTRIES);
        MonoNs(needed_at.0 + delay_ns.min(ns(REGULAR_EVERY)))
    }

    pub fn record(&mut self, has_priority: bool, now: MonoNs) {
        self.any_due = MonoNs(self.any_due.max(now).0 + ns(ANY_EVERY));
        if !has_priority {
            self.regular_due = MonoNs(self.regular_due.max(now).0 + ns(REGULAR_EVERY));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accounts::fixture::Ledger;
    use crate::accounts::{AccountCommand, AccountId, HolderId, PeriodId, Report, ReportItem};
    use crate::leader::{AccountRequest, Lender, NextClose, Ticket};

    const SECOND: MonoNs = MonoNs(1_000_000_000);

    /// Writes entries as early as possible, and returns how many fit into the first second.
    fn saturate(pace: &mut EntryPace, has_priority: bool) -> usize {
        let mut entries = 0;
        while pace.allows_at(has_priority) <= SECOND {
            pace.record(has_priority, pace.allows_at(has_priority));
            entries += 1;
        }
        entries
    }

    /// When a report of this quota gets its entry, while rate limits use up the regular pace.
    fn next_close(quota: &str) -> NextClose {
        let ledger = Ledger::new(1, &format!("q: {quota}"));
        let account = AccountId { key: ledger.key("q", "acme"), period: PeriodId::ENDLESS };
        let report = AccountCommand::Report(Report {
            node: ledger.nodes[0],
            holder: HolderId(1),
            seq: 1,
            synced_version: 0,
            settled_until: 0,
            items: vec![ReportItem::empty(account)],
            is_last: false,
        });

        let mut lender = Lender::new(1);
        saturate(&mut lender.pace, false);
        assert_eq!(lender.accounts(&ledger.state, Ticket(1), AccountRequest::Command(report)), None);
        lender.next_close(SECOND)
    }

    #[test]
    fn slots_and_credit_do_not_wait_behind_rate_limits() {
        assert_eq!(next_close("{key: tenant, concurrent: 1}"), NextClose::Now);
        assert_eq!(next_close("{key: tenant, limit: 100, period: never}"), NextClose::Now);
    }

    #[test]
    fn a_monthly_quota_waits_for_at_most_ten_ms() {
        let next = next_close("{key: tenant, limit: 100, period: month}");
        assert_eq!(next, NextClose::At(MonoNs(SECOND.0 + 10_000_000)));
    }

    #[test]
    fn the_delay_of_an_entry_grows_with_the_used_burst_up_to_ten_ms() {
        let delay_ms = |entries: u32| {
            let mut pace = EntryPace::default();
            (0..entries).for_each(|_| pace.record(false, SECOND));
            pace.collects_until(SECOND).since(SECOND) / 1_000_000
        };

        assert_eq!([0, 10, 13, 19, 25, 40].map(delay_ms), [0, 0, 2, 6, 10, 10]);
    }

    #[test]
    fn entries_with_priority_have_five_times_the_regular_pace() {
        // The first entry and the burst come on top.
        assert_eq!(saturate(&mut EntryPace::default(), false), 100 + 26);
        assert_eq!(saturate(&mut EntryPace::default(), true), 500 + 26);
    }
}
