//! A request on the fast path may have read older or newer accounts than the holder has.

use std::sync::Arc;

use world::BootNs;

use crate::accounts::fixture::{Ledger, START};
use crate::accounts::{Accounts, Label};
use crate::holder::{Bounds, Charge, Holder, Request, Settlement, Ticket};

const LIMIT: u64 = 1_000_000;
const ONE_USED: Option<Settlement<'_>> = Some(Settlement { used: 1, lost: 0, waived: 0, model: None });

struct Fixture {
    ledger: Ledger,
    holder: Holder,
    charge: Charge,
    now: BootNs,
}

impl Fixture {
    /// One unit is used and not reported, and its cell is lent.
    fn new() -> Self {
        let ledger = Ledger::new(1, &format!("q: {{key: tenant, limit: {LIMIT}, period: month}}"));
        let key = ledger.key("q", "acme");
        let charge = Charge { key, overflow: None, amount: 1, is_shadow: false, wait: None };
        let mut holder = Holder::new(1, Bounds { keys_max: 100, waiters_max: 100 });
        holder.set_view_lease(BootNs(u64::MAX));

        let mut fixture = Self { ledger, holder, charge, now: BootNs(1) };
        fixture.observe();
        fixture.poll_and_commit();
        fixture.observe();

        let request = Request { tenant: None, charges: &[charge], label: &|_| Label::of_tenant("acme") };
        let decision = fixture.holder.try_reserve(fixture.now, &request).expect("the node can draw");
        fixture.holder.settle(decision.expect("it fits").remove(0), ONE_USED);
        fixture.holder.lend_cells();
        fixture
    }

    fn observe(&mut self) {
        self.holder.observe(self.now, Some(self.ledger.nodes[0]), Arc::clone(self.ledger.accounts()));
        self.holder.lend_cells();
    }

    fn poll_and_commit(&mut self) {
        self.now = BootNs(self.now.0 + 1_000_000_000);
        self.ledger.commit(None, self.holder.poll(self.now).commands);
        self.holder.lend_cells();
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
    let synced = Arc::clone(fixture.ledger.accounts());
    fixture.poll_and_commit();

    assert!(fixture.reserve_by(&old).is_none());
    assert!(fixture.reserve_by(&synced).is_some());
}

#[test]
fn an_applied_report_is_not_counted_twice() {
    let mut fixture = Fixture::new();
    fixture.poll_and_commit();
    assert!(fixture.reserve().is_none());

    fixture.observe();
    assert_eq!(fixture.reserve().expect("the cell is lent").status().remaining, LIMIT - 2);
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
