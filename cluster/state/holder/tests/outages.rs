//! The last of three nodes: what it admits without a quorum, and what a recovery from its disk bills.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use config::quorum_loss::{OutagePolicy, RateLimits};
use world::{BootNs, UnixMs};

use crate::accounts::fixture::{Ledger, START};
use crate::accounts::{AccountCommand, Label, LocalReport};
use crate::holder::{
    Bounds, Charge, Holder, JournalRecord, RejectionReason, Request, SavedUsage, Settlement, Ticket,
};
use crate::outage::Outage;

const MONTHLY: &str = "limit: 10000, period: month";

struct Survivor {
    ledger: Ledger,
    holder: Holder,
    now: BootNs,
    disk: BTreeMap<u64, JournalRecord>,
}

impl Survivor {
    /// Registered, and with a quorum.
    fn new(limit: &str) -> Self {
        let quotas = format!("q: {{key: tenant, {limit}, on_quorum_loss: local-share}}");
        let ledger = Ledger::new(3, &quotas);
        let holder = Holder::new(7, Bounds { keys_max: 10_000, waiters_max: 100 });

        let mut node = Self { ledger, holder, now: BootNs(0), disk: BTreeMap::new() };
        node.follow_leader();
        let registration = node.holder.poll(node.now).commands;
        node.ledger.commit(None, registration);
        node.follow_leader();
        node
    }

    fn wall(&self) -> UnixMs {
        UnixMs(u64::from(START) * 60_000 + self.now.0 / 1_000_000)
    }

    fn follow_leader(&mut self) {
        self.holder.observe(self.now, Some(self.ledger.nodes[0]), Arc::clone(self.ledger.accounts()));
        self.holder.set_view_lease(self.now.plus(Duration::from_secs(5)));
        self.holder.set_outage(self.now, self.wall(), None);
    }

    fn cut_off_for(&mut self, seconds: u64, rate_limits: RateLimits) {
        self.now = self.now.plus(Duration::from_secs(seconds));
        let grace = Duration::from_hours(24);
        let outage = Outage {
            age: Some(Duration::from_nanos(self.now.0)),
            is_leaderless: true,
            has_view_lease: false,
            nodes: 3,
            policy: OutagePolicy { grace, has_setting: true, fails_open: true, rate_limits },
        };
        self.holder.set_outage(self.now, self.wall(), Some(outage));
        self.holder.poll(self.now);
    }

    fn reserve(&mut self, tenant: &str, amount: u64) -> Result<Ticket, RejectionReason> {
        let key = self.ledger.key("q", tenant);
        let charges = [Charge { key, overflow: None, amount, is_shadow: false, wait: None }];
        let request = Request { tenant: None, charges: &charges, label: &|_| Label::of_tenant(tenant) };
        self.holder.enqueue(self.now, &request);
        self.holder.serve(self.now);

        let (_, verdict) = self.holder.take_verdicts().remove(0);
        verdict.map(|mut tickets| tickets.remove(0)).map_err(|rejection| rejection.reason)
    }

    /// Returns the remaining count.
    fn spend(&mut self, tenant: &str, used: u64) -> Result<u64, RejectionReason> {
        let ticket = self.reserve(tenant, used)?;
        let remaining = ticket.status().remaining;
        self.holder.settle(ticket, Some(Settlement { used, ..Settlement::default() }));
        Ok(remaining)
    }

    fn write_journal(&mut self) -> Vec<(u64, JournalRecord)> {
        while let Some(write) = self.holder.next_journal_write() {
            for (key, record) in write.iter() {
                match record {
                    Some(record) => self.disk.insert(*key, record.clone()),
                    None => self.disk.remove(key),
                };
            }
            self.holder.on_journal_written();
        }
        Vec::from_iter(self.disk.clone())
    }

    /// Ends the outage, and returns the journal's first report.
    fn reconnect(&mut self) -> LocalReport {
        self.follow_leader();
        self.holder.poll(self.now);
        self.write_journal();
        self.holder.poll(self.now).local_report.expect("the journal has usage")
    }

    /// Books the saved usage twice, and returns the bills.
    fn recover(mut self, is_graceful: bool) -> Vec<u64> {
        let journal = self.write_journal();
        let last_reports = if is_graceful { self.holder.take_last_reports() } else { None };
        let saved = SavedUsage { journal, last_reports };
        let now = self.wall();
        for _ in 0..2 {
            saved.clone().book(&mut self.ledger.state, self.ledger.nodes[0], 100, now);
        }

        self.ledger.state.check_all();
        self.ledger.through_snapshot();
        self.ledger.accounts().usage(None).map(|row| row.used).collect()
    }
}

#[test]
fn only_short_periods_without_money_are_admitted_whole_and_the_remaining_count_always_falls() {
    use RejectionReason::{Exhausted, ShareSpent};
    for (period, cost, setting, admitted, reason) in [
        ("minute", 1, RateLimits::Whole, 60, Exhausted),
        ("hour", 1, RateLimits::Whole, 60, Exhausted),
        ("hour", 1, RateLimits::Share, 20, ShareSpent),
        ("day", 1, RateLimits::Whole, 20, ShareSpent),
        ("hour, unit: USD", 1_000_000_000, RateLimits::Whole, 20, ShareSpent),
    ] {
        let mut node = Survivor::new(&format!("limit: 60, period: {period}"));
        node.cut_off_for(10, setting);

        for count in 1..=admitted {
            assert_eq!(node.spend("acme", cost), Ok((60 - count) * cost), "{period}, {setting:?}");
        }
        assert_eq!(node.spend("acme", cost), Err(reason), "{period}, {setting:?}");
    }
}

#[test]
fn a_whole_concurrency_limit_has_all_slots() {
    for (setting, slots, reason) in [
        (RateLimits::Whole, 10, RejectionReason::ConcurrencyExceeded),
        (RateLimits::Share, 4, RejectionReason::Undecided),
    ] {
        let mut node = Survivor::new("concurrent: 10");
        node.cut_off_for(10, setting);

        let mut open = Vec::from_iter((0..slots).map(|_| node.reserve("acme", 1).expect("a free slot")));
        assert_eq!(node.spend("acme", 1), Err(reason));

        node.holder.settle(open.remove(0), None);
        assert_eq!(node.spend("acme", 1), Ok(10 - slots));
    }
}

#[test]
fn a_second_outage_continues_a_whole_window() {
    // given 50 that are booked, and an open request that keeps the journal's entry
    let mut node = Survivor::new("limit: 100, period: hour");
    node.cut_off_for(10, RateLimits::Whole);
    node.spend("acme", 50).expect("it fits");
    let _open = node.reserve("acme", 10).expect("it fits");
    let report = node.reconnect();
    node.ledger.commit(None, vec![AccountCommand::LocalReport(report)]);
    node.follow_leader();

    node.cut_off_for(10, RateLimits::Whole);

    node.spend("acme", 40).expect("it fits");
    assert_eq!(node.spend("acme", 1), Err(RejectionReason::Reserved));
}

#[test]
fn a_recovery_bills_the_outage_and_the_unreported_usage_before_it() {
    for is_graceful in [true, false] {
        let mut node = Survivor::new(MONTHLY);
        node.spend("acme", 2).expect("the draw pays");
        node.cut_off_for(10, RateLimits::Share);
        node.spend("acme", 40).expect("the share pays");

        assert_eq!(node.recover(is_graceful), [42]);
    }
}

#[test]
fn a_recovery_bills_a_pending_report_once_whether_or_not_it_was_committed() {
    for is_committed in [true, false] {
        let mut node = Survivor::new(MONTHLY);
        node.cut_off_for(10, RateLimits::Share);
        node.spend("acme", 40).expect("it fits");
        let report = node.reconnect();
        if is_committed {
            node.ledger.commit(None, vec![AccountCommand::LocalReport(report)]);
        }
        node.cut_off_for(10, RateLimits::Share);
        node.spend("acme", 5).expect("it fits");

        assert_eq!(node.recover(false), [45]);
    }
}

#[test]
fn a_recovery_bills_each_tenant_in_the_period_that_admitted_it() {
    let tenants = AccountCommand::ITEMS_MAX + 1;
    let mut node = Survivor::new("limit: 100, period: hour");
    for seconds in [10, 3_600] {
        node.cut_off_for(seconds, RateLimits::Whole);
        for tenant in 0..tenants {
            node.spend(&format!("t{tenant}"), 80).expect("it fits");
        }
    }

    assert_eq!(node.recover(true), vec![80; 2 * tenants]);
}

#[test]
fn expired_entries_do_not_pile_up_while_the_disk_does_not_work() {
    let mut node = Survivor::new("limit: 60, period: minute");
    for _ in 0..100 {
        node.cut_off_for(60, RateLimits::Whole);
        node.spend("acme", 1).expect("it fits");
    }

    let write = node.holder.next_journal_write().expect("the journal has changes");

    assert!(write.len() < 10, "{} records", write.len());
}

#[test]
fn a_checkpoint_includes_lent_cells_and_closes_the_fast_path() {
    let mut node = Survivor::new(MONTHLY);
    let open = node.reserve("acme", 1).expect("the node can draw");
    node.spend("acme", 2).expect("the node can draw");
    node.holder.lend_cells();
    assert!(node.holder.cells.is_lent(open.account()));

    node.cut_off_for(10, RateLimits::Share);
    node.holder.lend_cells();

    assert!(!node.holder.cells.is_lent(open.account()));
    assert_eq!(node.recover(false), [2]);
}
