//! A request on the fast path may run between any two steps of the holder, and may have read older or newer
//! accounts than the holder has.

use std::sync::Arc;

use config::protocol::Feature;
use world::BootNs;

use super::rig::{Call, Rig};
use crate::accounts::fixture::{Ledger, START};
use crate::accounts::{AccountCommand, Accounts, Label, Registration};
use crate::holder::{Bounds, Charge, Holder, Request, Settlement, Ticket};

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
        Self::with_protocol(Feature::Billing.since())
    }

    fn with_protocol(protocol: u16) -> Self {
        let ledger = Ledger::with_protocol(protocol, 1, &hourly(LIMIT));
        let key = ledger.key("q", "acme");
        let charge = Charge { key, overflow: None, amount: 1, is_shadow: false, wait: None };
        let mut holder = Holder::new(1, Bounds { keys_max: 100, waiters_max: 100 });
        holder.set_view_lease(BootNs(u64::MAX));

        let mut fixture = Self { ledger, holder, charge, now: BootNs(1) };
        fixture.observe();
        fixture.poll_and_commit();
        fixture.observe();

        fixture.spend_in_holder();
        fixture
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
        let mut admission = self.holder.fast_path().try_reserve(self.now, accounts, &[self.charge])?;
        admission.tickets.pop()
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
    for protocol in [4, Feature::Billing.since()] {
        let mut fixture = Fixture::with_protocol(protocol);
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
        let mut rig = Rig::with_large_draws(1, &format!("q: {{key: tenant, limit: {limit}, period: month}}"));
        send_steadily(&mut rig, tenants);
        rig.fast_path_misses = 0;

        send_steadily(&mut rig, tenants);
        rig.run(2_000);

        let billed: u64 = rig.ledger.accounts().usage(None).map(|row| row.used).sum();
        assert_eq!((rig.fast_path_misses, billed), (0, 6_000), "limit {limit}, {tenants} tenants");
    }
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
