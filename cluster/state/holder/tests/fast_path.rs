//! A request on the fast path may run between any two steps of the holder, and may have read older or newer
//! accounts than the holder has.

use std::sync::Arc;

use world::BootNs;

use super::rig::{Call, Rig};
use crate::accounts::fixture::{Ledger, START};
use crate::accounts::{AccountCommand, Accounts, Label, Registration, Report, ReportItem};
use crate::holder::{Bounds, Charge, Holder, QuotaCounters, RejectionReason, Request, Settlement, Ticket};

use crate::times::TTL_NODE;

const LIMIT: u64 = 1_000_000;
const ONE_USED: Option<Settlement<'_>> = Some(Settlement { used: 1, lost: 0, waived: 0, model: None });

fn hourly(limit: u64) -> String {
    format!("q: {{key: tenant, limit: {limit}, period: hour}}")
}

struct Fixture {
    ledger: Ledger,
    holder: Holder,
    charge: Charge,
    now: BootNs,
}

impl Fixture {
    /// One unit is used and not reported, and its cell is lent.
    fn new() -> Self {
        let mut fixture = Self::registered(&hourly(LIMIT));
        fixture.spend_in_holder();
        fixture
    }

    /// The node has one idle slot, and its cell is lent.
    fn with_slot() -> Self {
        let mut fixture = Self::registered("q: {key: tenant, concurrent: 5}");
        let request =
            Request { tenant: None, charges: &[fixture.charge], label: &|_| Label::of_tenant("acme") };
        fixture.holder.enqueue(fixture.now, &request);
        let commands = fixture.holder.poll(fixture.now).commands;
        fixture.ledger.commit(None, commands);
        fixture.observe();

        let (_, decision) = fixture.holder.take_verdicts().pop().expect("the slot is leased");
        fixture.holder.settle(decision.expect("it fits").remove(0), ONE_USED);
        fixture.holder.lend_cells();
        fixture
    }

    fn registered(quotas: &str) -> Self {
        let ledger = Ledger::new(1, quotas);
        let key = ledger.key("q", "acme");
        let charge = Charge { key, overflow: None, amount: 1, is_shadow: false, wait: None };
        let mut holder = Holder::new(1, Bounds { keys_max: 100, waiters_max: 100 });
        holder.set_view_lease(BootNs(u64::MAX));

        let mut fixture = Self { ledger, holder, charge, now: BootNs(1) };
        fixture.observe();
        fixture.poll_and_commit();
        fixture.observe();
        fixture
    }

    fn counters(&self) -> QuotaCounters {
        self.holder.counters()[&self.charge.key.limit]
    }

    /// No other method lends, so the tests notice if a scan or a report reclaims the cell.
    fn spend_in_holder(&mut self) {
        let request = Request { tenant: None, charges: &[self.charge], label: &|_| Label::of_tenant("acme") };
        let decision = self.holder.try_reserve(self.now, &request).expect("the node can draw");
        self.holder.settle(decision.expect("it fits").remove(0), ONE_USED);
        self.holder.lend_cells();
    }

    fn observe(&mut self) {
        self.holder.observe(self.now, Some(self.ledger.nodes[0]), Arc::clone(self.ledger.accounts()));
        self.holder.serve(self.now);
    }

    /// Polls one second later, when a scan and a report are due.
    fn poll(&mut self) -> Vec<AccountCommand> {
        self.now = BootNs(self.now.0 + 1_000_000_000);
        self.holder.poll(self.now).commands
    }

    fn poll_and_commit(&mut self) {
        let commands = self.poll();
        self.ledger.commit(None, commands);
    }

    /// Spends one unit on the fast path, and returns the remaining count.
    fn spend(&self) -> u64 {
        let ticket = self.reserve().expect("the cell is lent");
        let remaining = ticket.status().remaining;
        assert!(self.holder.fast_path().try_settle(ticket, ONE_USED).is_none());
        remaining
    }

    fn reserve_by(&self, accounts: &Accounts) -> Option<Ticket> {
        let fast = self.holder.fast_path().try_reserve(self.now, accounts, &[self.charge])?;
        fast.decision.ok()?.pop()
    }

    fn reserve(&self) -> Option<Ticket> {
        self.reserve_by(self.ledger.accounts())
    }
}

#[test]
fn newer_accounts_admit_and_older_ones_do_not() {
    let mut fixture = Fixture::new();
    let old = Arc::clone(fixture.ledger.accounts());
    fixture.ledger.advance(START + 1);
    assert!(fixture.reserve().is_some());

    fixture.observe();
    assert!(fixture.reserve_by(&old).is_none());
    assert!(fixture.reserve().is_some());
}

#[test]
fn each_unit_counts_once_at_every_stage_of_a_report() {
    let mut fixture = Fixture::new();
    let commands = fixture.poll();
    assert_eq!(fixture.spend(), LIMIT - 2);

    fixture.ledger.commit(None, commands);
    assert_eq!(fixture.ledger.row("q", "acme").used, 1);
    assert_eq!(fixture.spend(), LIMIT - 3);

    fixture.observe();
    assert_eq!(fixture.spend(), LIMIT - 4);

    fixture.poll_and_commit();
    assert_eq!(fixture.ledger.row("q", "acme").used, 4);
}

#[test]
fn a_lowered_limit_applies_before_the_holder_has_seen_it() {
    let mut fixture = Fixture::new();
    fixture.ledger.configure(&hourly(1), "");

    assert!(fixture.reserve().is_none());
}

#[test]
fn a_replaced_holder_admits_nothing() {
    let mut fixture = Fixture::new();
    let successor = Registration { node: fixture.ledger.nodes[0], nonce: 99, replaces: fixture.holder.id };
    fixture.ledger.commit(None, vec![AccountCommand::Register(successor)]);

    assert!(fixture.reserve().is_none());
}

#[test]
fn a_cell_that_is_used_directly_after_its_review_is_not_dropped() {
    let mut fixture = Fixture::new();
    fixture.poll_and_commit();
    fixture.observe();
    let id = fixture.ledger.row("q", "acme").id;
    assert_eq!(fixture.holder.cells.update(id, |cell, _| cell.is_unused()), Some(true));

    fixture.spend();
    fixture.holder.cells.remove_if_unused(id);

    fixture.poll_and_commit();
    assert_eq!(fixture.ledger.row("q", "acme").used, 2);
}

#[test]
fn an_open_request_does_not_keep_the_next_period_off_the_fast_path() {
    let mut fixture = Fixture::new();
    let _open = fixture.reserve().expect("the cell is lent");
    fixture.ledger.advance(START + 60);
    assert!(fixture.reserve().is_none());

    // The holder may draw once it has reported in the new period.
    fixture.observe();
    fixture.poll_and_commit();
    fixture.observe();
    fixture.spend_in_holder();

    assert_eq!(fixture.spend(), LIMIT - 2);
}

#[test]
fn the_holder_settles_the_requests_of_an_ended_period() {
    let mut fixture = Fixture::new();
    let ticket = fixture.reserve().expect("the cell is lent");
    fixture.ledger.advance(START + 60);
    fixture.observe();
    fixture.poll_and_commit();

    assert!(fixture.holder.fast_path().try_settle(ticket, ONE_USED).is_some());
}

/// Sends 1,000 requests per second for 3 s, from all tenants in turn.
fn send_steadily(rig: &mut Rig, tenants: u64) {
    for call in 0..3_000 {
        rig.call(0, Call::new(&format!("t{}", call % tenants), "q"));
        rig.run(1);
    }
}

#[test]
fn steady_traffic_stays_on_the_fast_path() {
    for (limit, tenants) in [(10_000, 1_000), (10_000, 30), (10_000_000, 1_000), (10_000_000, 30)] {
        let mut rig = Rig::new(0, 1, &format!("q: {{key: tenant, limit: {limit}, period: month}}"));
        send_steadily(&mut rig, tenants);
        rig.fast_path_misses = 0;

        send_steadily(&mut rig, tenants);
        rig.run(2_000);

        let billed: u64 = rig.ledger.accounts().usage(None).map(|row| row.used).sum();
        assert_eq!((rig.fast_path_misses, billed), (0, 6_000), "limit {limit}, {tenants} tenants");
    }
}

#[test]
fn a_busy_tenant_stays_on_the_fast_path_with_slots_and_over_its_quota() {
    let without_credit = "q: {key: tenant, limit: 10, period: month, overflow: credit},
                          credit: {key: tenant, limit: 0, period: never}";
    let cases = [
        ("q: {key: tenant, concurrent: 100}", 0),
        (without_credit, 3_000),
        ("q: {key: tenant, limit: 10, period: month}", 3_000),
        ("q: {key: tenant, limit: 0, period: month}", 3_000),
    ];
    for (quotas, rejections) in cases {
        let mut rig = Rig::new(0, 3, quotas);
        send_steadily(&mut rig, 1);
        send_steadily(&mut rig, 1);
        rig.fast_path_misses = 0;
        rig.denials.clear();

        send_steadily(&mut rig, 1);

        assert_eq!(
            (rig.fast_path_misses, rig.denied(RejectionReason::Exhausted)),
            (0, rejections),
            "{quotas}"
        );
    }
}

#[test]
fn a_rejection_is_counted_and_ends_when_the_limit_is_raised() {
    let mut fixture = Fixture::new();
    fixture.poll_and_commit();
    fixture.ledger.configure(&hourly(1), "");
    fixture.observe();
    fixture.poll_and_commit();
    fixture.observe();
    let decide = |fixture: &Fixture| {
        let fast =
            fixture.holder.fast_path().try_reserve(fixture.now, fixture.ledger.accounts(), &[fixture.charge]);
        fast.and_then(|fast| fast.decision.err()).map(|rejection| rejection.reason)
    };

    assert_eq!(decide(&fixture), Some(RejectionReason::Exhausted));
    assert_eq!(fixture.counters().exhausted, 1);

    fixture.ledger.configure(&hourly(2), "");
    assert_eq!(decide(&fixture), None);
}

#[test]
fn a_slot_serves_one_request_at_a_time_and_either_side_can_release_it() {
    let mut fixture = Fixture::with_slot();

    let ticket = fixture.reserve().expect("the cell is lent");
    assert!(fixture.reserve().is_none());
    assert_eq!(
        (ticket.slot_epoch(), fixture.counters().slots_in_use),
        (Some(fixture.holder.slot_epoch()), 1)
    );
    fixture.holder.settle(ticket, ONE_USED);
    fixture.holder.lend_cells();
    fixture.spend();

    let counters = fixture.counters();
    assert_eq!((counters.slots_in_use, counters.admitted, counters.used), (0, 3, 0));
}

#[test]
fn the_holder_settles_a_slot_of_a_constrained_account_even_before_its_scan() {
    let mut fixture = Fixture::with_slot();
    let request = Request { tenant: None, charges: &[fixture.charge], label: &|_| Label::of_tenant("acme") };
    let holder = fixture.ledger.accounts().holder_on(fixture.ledger.nodes[0]).expect("it is registered");
    let id = fixture.ledger.accounts().position(fixture.charge.key).expect("the quota exists").id;
    let item = ReportItem { retained: 1, needed: 9, needed_min: 9, ..ReportItem::empty(id) };
    let report = Report {
        node: holder.node,
        holder: holder.id,
        seq: holder.seq + 1,
        synced_version: holder.synced_version,
        settled_until: holder.settled_until,
        items: vec![item],
        is_last: false,
    };
    fixture.ledger.commit(None, vec![AccountCommand::Report(report)]);
    fixture.observe();
    assert!(fixture.reserve().is_none());

    let decision = fixture.holder.try_reserve(fixture.now, &request).expect("the node has a slot");
    fixture.holder.lend_cells();

    assert!(fixture.holder.fast_path().try_settle(decision.expect("it fits").remove(0), ONE_USED).is_some());
}

#[test]
fn an_expired_slot_admits_nothing_even_before_the_holder_has_noticed() {
    let mut fixture = Fixture::with_slot();

    fixture.now = fixture.now.plus(TTL_NODE);

    assert!(fixture.reserve().is_none());
}

#[test]
fn a_slot_that_has_expired_in_use_does_not_return_to_its_cell() {
    let mut fixture = Fixture::with_slot();
    let ticket = fixture.reserve().expect("the cell is lent");

    fixture.now = fixture.now.plus(TTL_NODE);
    fixture.holder.serve(fixture.now);
    fixture.holder.lend_cells();

    assert!(fixture.holder.cells.is_lent(ticket.account()));
    assert!(fixture.holder.fast_path().try_settle(ticket, ONE_USED).is_some());
}

#[test]
fn nothing_is_reserved_unless_all_charges_fit() {
    let fixture = Fixture::new();
    let charges = [fixture.charge, Charge { key: fixture.ledger.key("q", "other"), ..fixture.charge }];

    assert!(
        fixture.holder.fast_path().try_reserve(fixture.now, fixture.ledger.accounts(), &charges).is_none()
    );
    assert_eq!(fixture.reserve().expect("the cell is lent").status().remaining, LIMIT - 2);
}

#[test]
fn a_drain_or_a_restart_closes_the_fast_path() {
    for stop in [Holder::drain, Holder::restart] {
        let mut fixture = Fixture::new();
        let ticket = fixture.reserve().expect("the cell is lent");

        stop(&mut fixture.holder);
        fixture.holder.lend_cells();

        assert!(fixture.reserve().is_none());
        assert!(fixture.holder.fast_path().try_settle(ticket, ONE_USED).is_some());
    }
}
