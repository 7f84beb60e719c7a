//! An exhaustive model check of the leases that exceed a limit, by an overdraft, by credit or after a
//! failure, and of prefetched credit. It runs the real ledger and two real holders.
//!
//! It explores every order in which requests arrive, are cancelled and settle, reports are built and
//! committed, replicas catch up, and a holder fails. Time stands still, so no request times out. The
//! closed-loop tests cover timeouts, and lost and duplicated reports.

use std::sync::Arc;
use std::time::Duration;

use world::BootNs;

use crate::accounts::fixture::{Ledger, START};
use crate::accounts::{AccountCommand, Accounts, AdjustmentKind, Label};
use crate::digest::Digester;
use crate::holder::{Bounds, Charge, Holder, RejectionReason, Request, Settlement, Ticket, WaiterId};
use crate::ids::Key;
use crate::tests::fixture::S;
use crate::tests::model_check::{OverAdmission, explore};

const CREDIT: u64 = 10;
/// With [`Scenario::has_prefetch`]: the grant, what holder 0 has spent of it, and what it has prefetched.
const GRANT: u64 = 516;
const SPENT: u64 = 4;
const PREFETCH: u64 = GRANT / 256;

#[derive(Clone, Copy)]
struct Scenario {
    limit: u64,
    /// With `minute`, each holder can draw 1.
    period: &'static str,
    has_overdraft: bool,
    on_crash: &'static str,
    /// The `on_crash` of the quota's credit, if it has one.
    credit: Option<&'static str>,
    /// The credit is a grant, and holder 0 has prefetched a part of it.
    has_prefetch: bool,
    wait: Option<Duration>,
    /// The node and the reservation of each request, in order of arrival. The first one may be cancelled or
    /// refunded, and the others cost what they reserve.
    requests: &'static [(usize, u64)],
    /// It happens at most once.
    fault: Option<Event>,
}

impl Scenario {
    fn quotas(self) -> String {
        let Self { limit, period, on_crash, .. } = self;
        let credit_limit = if self.has_prefetch { 0 } else { CREDIT };
        let overdraft = if self.has_overdraft { "one-request" } else { "none" };
        let own = format!(
            "key: tenant, limit: {limit}, period: {period}, overdraft: {overdraft}, on_crash: {on_crash}"
        );
        match self.credit {
            Some(on_crash) => format!(
                "q: {{{own}, overflow: credit}},
                 credit: {{key: tenant, limit: {credit_limit}, period: never, on_crash: {on_crash}}}"
            ),
            None => format!("q: {{{own}}}"),
        }
    }

    /// What the requests can spend together.
    fn capacity(self) -> u64 {
        match self.credit {
            Some(_) if self.has_prefetch => self.limit + GRANT - SPENT,
            Some(_) => self.limit + CREDIT,
            None => self.limit,
        }
    }
}

#[derive(Clone)]
enum Call {
    Waiting(WaiterId),
    Running(Ticket),
    /// With its cost.
    Finished(u64),
}

impl Call {
    fn cost_max(&self) -> u64 {
        match self {
            Self::Waiting(_) => 0,
            Self::Running(ticket) => ticket.amount(),
            Self::Finished(cost) => *cost,
        }
    }
}

#[derive(Clone, Copy)]
enum Event {
    Arrive,
    Cancel(usize, WaiterId),
    Settle {
        call: usize,
        used: u64,
    },
    Poll(usize),
    Commit(usize),
    Replicate(usize),
    Crash,
    /// A whole minute passes without a report.
    Absence,
}

#[derive(Clone)]
struct Model {
    scenario: Scenario,
    /// It advances only in [`Model::check_progress`].
    now: BootNs,
    key: Key,
    credit: Option<Key>,
    ledger: Arc<Ledger>,
    holders: [Holder; 2],
    /// Each holder's commands on their way to the log.
    sent: [Vec<AccountCommand>; 2],
    calls: Vec<Call>,
    has_failed: bool,
    /// What the holders had leased when they became absent.
    released: u64,
}

impl Model {
    fn new(scenario: Scenario) -> Self {
        let ledger = Ledger::new(2, &scenario.quotas());
        let holders = [10, 20].map(|nonce| {
            let mut holder = Holder::new(nonce, Bounds { keys_max: 100, waiters_max: 100 });
            holder.set_view_lease(BootNs(u64::MAX));
            holder
        });

        let key = ledger.key("q", "acme");
        let mut model = Self {
            scenario,
            now: BootNs(1),
            key,
            credit: scenario.credit.is_some().then(|| ledger.key("credit", "acme")),
            ledger: Arc::new(ledger),
            holders,
            sent: Default::default(),
            calls: Vec::new(),
            has_failed: false,
            released: 0,
        };
        for step in [Event::Replicate, Event::Poll, Event::Commit, Event::Replicate] {
            model.apply(step(0));
            model.apply(step(1));
        }
        assert!(model.holders.iter().all(|holder| holder.id.is_some()), "both have registered");

        if scenario.has_prefetch {
            model.prefetch_credit();
        }
        model
    }

    /// Grants the credit, and lets holder 0 spend from it until it prefetches.
    fn prefetch_credit(&mut self) {
        let grant = AdjustmentKind::Grant(GRANT);
        Arc::make_mut(&mut self.ledger).adjust("order", "credit", "acme", grant).expect("a new ID");
        self.apply(Event::Replicate(0));

        let key = self.credit.expect("the scenario has credit");
        let charges = [Charge { key, overflow: None, amount: 1, is_shadow: false, wait: None }];
        let request = Request { tenant: None, charges: &charges, label: &|_| Label::of_tenant("acme") };
        for _ in 0..SPENT {
            let holder = &mut self.holders[0];
            holder.enqueue(self.now, &request);
            Arc::make_mut(&mut self.ledger).commit(None, holder.poll(self.now).commands);
            holder.observe(self.now, None, Arc::clone(self.ledger.accounts()));
            holder.serve(self.now);

            let (_, decision) = holder.take_verdicts().pop().expect("it has its lease");
            let settlement = Settlement { used: 1, ..Settlement::default() };
            holder.settle(decision.expect("it fits").remove(0), Some(settlement));
        }

        for event in [Event::Poll(0), Event::Commit(0), Event::Replicate(0), Event::Replicate(1)] {
            self.apply(event);
        }
        let row = self.ledger.row("credit", "acme");
        assert_eq!((row.used, row.reserved), (SPENT, PREFETCH));
    }

    fn events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        if self.calls.len() < self.scenario.requests.len() {
            events.push(Event::Arrive);
        } else if !self.calls.iter().any(|call| matches!(call, Call::Waiting(_))) {
            // No decision is left to check.
            return events;
        }

        match self.calls.first() {
            Some(Call::Waiting(id)) => events.push(Event::Cancel(0, *id)),
            Some(Call::Running(_)) => events.push(Event::Settle { call: 0, used: 0 }),
            _ => {}
        }
        for (call, state) in self.calls.iter().enumerate() {
            if let Call::Running(ticket) = state {
                events.push(Event::Settle { call, used: ticket.amount() });
            }
        }

        for (node, holder) in self.holders.iter().enumerate() {
            events.push(if self.sent[node].is_empty() { Event::Poll(node) } else { Event::Commit(node) });
            if holder.accounts().version() < self.ledger.accounts().version() {
                events.push(Event::Replicate(node));
            }
        }
        if !self.has_failed {
            events.extend(self.scenario.fault);
        }
        events
    }

    fn apply(&mut self, event: Event) {
        let requests = self.scenario.requests;
        match event {
            Event::Arrive => {
                let (node, amount) = requests[self.calls.len()];
                let charges = [Charge {
                    key: self.key,
                    overflow: self.credit,
                    amount,
                    is_shadow: false,
                    wait: self.scenario.wait,
                }];
                let request =
                    Request { tenant: None, charges: &charges, label: &|_| Label::of_tenant("acme") };
                self.calls.push(Call::Waiting(self.holders[node].enqueue(self.now, &request)));
            }
            Event::Cancel(call, id) => {
                self.holders[requests[call].0].cancel(id);
                self.calls[call] = Call::Finished(0);
            }
            Event::Settle { call, used } => {
                if let Call::Running(ticket) = std::mem::replace(&mut self.calls[call], Call::Finished(used))
                {
                    self.holders[requests[call].0]
                        .settle(ticket, Some(Settlement { used, ..Settlement::default() }));
                }
            }
            Event::Poll(node) => {
                let holder = &mut self.holders[node];
                // The scan returns a prefetch, but is never due while time stands still.
                if self.scenario.has_prefetch {
                    holder.review_all(self.now, holder.cells.ids_after(None, usize::MAX));
                }
                self.sent[node] = holder.poll(self.now).commands;
            }
            Event::Commit(node) => {
                Arc::make_mut(&mut self.ledger).commit(None, std::mem::take(&mut self.sent[node]));
            }
            Event::Replicate(node) => {
                self.holders[node].observe(
                    self.now,
                    Some(self.ledger.nodes[node]),
                    Arc::clone(self.ledger.accounts()),
                );
            }
            Event::Crash => {
                self.has_failed = true;
                self.holders[0].restart();
            }
            Event::Absence => {
                self.has_failed = true;
                self.released = self.ledger.row("q", "acme").reserved;
                if self.scenario.has_prefetch {
                    self.released += self.ledger.row("credit", "acme").reserved;
                }
                let ledger = Arc::make_mut(&mut self.ledger);
                ledger.advance(START + 1);
                ledger.now_ns += 60 * S;
                ledger.advance(START + 2);
            }
        }

        (0..self.holders.len()).for_each(|node| self.take_decisions(node));
    }

    fn take_decisions(&mut self, node: usize) {
        self.holders[node].serve(self.now);
        for (id, decision) in self.holders[node].take_verdicts() {
            let finished = self.calls.iter().filter(|call| matches!(call, Call::Finished(_)));
            let spent: u64 = finished.map(Call::cost_max).sum();

            let mut calls = self.calls.iter_mut().zip(self.scenario.requests);
            let (call, (_, amount)) = calls
                .find(|(call, (at, _))| *at == node && matches!(call, Call::Waiting(waiter) if *waiter == id))
                .expect("the request waits");

            if decision.as_ref().is_err_and(|rejection| rejection.reason == RejectionReason::Exhausted) {
                let required = if self.scenario.has_overdraft { 1 } else { *amount };
                assert!(
                    spent + required > self.scenario.capacity() || self.has_failed,
                    "exhausted after {spent}"
                );
            }
            *call = decision.map_or(Call::Finished(0), |mut tickets| Call::Running(tickets.remove(0)));
        }
    }

    /// Checks the bound of the quota and its credit together. With an overdraft, less than that is spent
    /// without the costliest request.
    fn after(&self, event: Event) -> Result<Self, OverAdmission> {
        let mut next = self.clone();
        next.apply(event);

        next.check_division();

        let waived: u64 = next
            .keys()
            .filter_map(|key| next.ledger.accounts().current_usage(key))
            .map(|row| row.waived)
            .sum();
        let bound = next.scenario.capacity() + waived + next.released;
        let costs = || next.calls.iter().map(Call::cost_max);
        let total: u64 = costs().sum();
        let holds = if next.scenario.has_overdraft {
            total - costs().max().unwrap_or(0) < bound
        } else {
            total <= bound
        };
        if holds { Ok(next) } else { Err(OverAdmission) }
    }

    fn keys(&self) -> impl Iterator<Item = Key> {
        std::iter::once(self.key).chain(self.credit)
    }

    fn check_division(&self) {
        let Some(key) = self.credit else { return };
        let [own, credit] =
            [self.key, key].map(|key| self.ledger.accounts().current_usage(key).expect("the quota exists"));

        assert!(own.paid_by_credit == 0 || own.remaining == Some(0), "the credit pays last: {own:?}");
        let Scenario { limit, has_overdraft, has_prefetch, requests, .. } = self.scenario;
        assert!(own.used <= limit || has_overdraft, "the credit pays the rest: {own:?}");
        let total = if has_prefetch { GRANT } else { CREDIT };
        assert!(
            credit.used + credit.reserved <= total + self.released,
            "the credit is pledged once: {credit:?}"
        );

        let reserved: u64 = requests.iter().filter(|(node, _)| *node == 0).map(|(_, amount)| amount).sum();
        assert!(credit.lost <= total / 256 + reserved, "a crash loses only the node's lease: {credit:?}");
        assert!(credit.lost == credit.waived || self.scenario.credit == Some("deduct"), "{credit:?}");
    }

    /// Checks that no request waits for a prefetch until it times out: once the running requests have settled
    /// and all messages have arrived, each request is admitted or the credit is exhausted.
    fn check_progress(&self) {
        let mut model = self.clone();
        for _ in 0..20 {
            if !model.calls.iter().any(|call| matches!(call, Call::Waiting(_))) {
                return;
            }

            model.now = model.now.plus(Duration::from_millis(20));
            for call in 0..model.calls.len() {
                if let Call::Running(ticket) = &model.calls[call] {
                    model.apply(Event::Settle { call, used: ticket.amount() });
                }
            }
            for step in [Event::Commit, Event::Replicate, Event::Poll] {
                model.apply(step(0));
                model.apply(step(1));
            }
        }
        panic!("a request still waits: {:?}", model.ledger.row("credit", "acme"));
    }

    /// Versions and sequence numbers count only by their order, so that equivalent histories meet.
    fn fingerprint(&self) -> u64 {
        let mut digester = Digester::new();
        let ledger = self.ledger.accounts();
        digester.number(self.has_failed.into()).number(self.released);
        self.digest_accounts(ledger, &mut digester);
        for call in &self.calls {
            digester.number(call.cost_max()).number(matches!(call, Call::Finished(_)).into());
        }

        for (holder, sent) in self.holders.iter().zip(&self.sent) {
            self.digest_accounts(holder.accounts(), &mut digester);
            let outbox = &holder.reporter.outbox;
            digester
                .number(sent.len() as u64)
                .number(outbox.is_empty().into())
                .number(holder.id.is_some().into());
            for report in outbox.reports() {
                digester.unless_default(&report.items);
                digester.number((report.synced_version >= ledger.constrained_version()).into());
            }
            for (_, cell) in holder.cells.iter() {
                digester.bytes(cell.model_state().as_bytes());
            }
        }
        digester.finish()
    }

    fn digest_accounts(&self, accounts: &Accounts, into: &mut Digester) {
        let holders = || self.ledger.nodes.iter().filter_map(|node| accounts.holder_on(*node));
        for key in self.keys() {
            let position = accounts.position(key).expect("the quota exists");
            into.bytes(format!("{:?}", position.balance).as_bytes());
            for holder in holders() {
                into.number(accounts.lease(position.id, holder.id));
            }
        }

        for holder in holders() {
            into.bytes(&holder.nonce.to_le_bytes());
            into.number((holder.synced_version >= accounts.constrained_version()).into());
            into.number((Some(holder.last_minute) == accounts.calendar()).into());
        }
    }
}

fn check(scenario: Scenario) {
    let successors = |model: &Model| {
        if scenario.has_prefetch {
            model.check_progress();
        }
        model.events().into_iter().map(|event| model.after(event)).collect()
    };
    let states =
        explore(Model::new(scenario), successors, Model::fingerprint, false).expect("the bound holds");
    println!("{states} states");
    assert!(states > 200, "the search ended after {states} states");
}

const TWO_NODES: Scenario = Scenario {
    limit: 20,
    period: "year",
    has_overdraft: true,
    on_crash: "deduct",
    credit: None,
    has_prefetch: false,
    wait: None,
    requests: &[(0, 19), (1, 30), (0, 20)],
    fault: None,
};
/// The second request can displace the lease of the first, and the third competes for the credit.
const WITH_CREDIT: Scenario = Scenario {
    has_overdraft: false,
    credit: Some("deduct"),
    requests: &[(0, 20), (1, 10), (1, 10)],
    ..TWO_NODES
};
/// The credit has 512 left and pays for everything. Holder 1 needs a unit of the other holder's prefetch.
const PREFETCHED: Scenario =
    Scenario { limit: 0, has_prefetch: true, requests: &[(1, 511), (0, 1), (0, 1)], ..WITH_CREDIT };

#[test]
fn only_one_request_overdraws_an_account() {
    check(TWO_NODES);
}

#[test]
fn only_one_queued_request_overdraws_an_account() {
    check(Scenario { wait: Some(Duration::from_mins(10)), ..TWO_NODES });
}

#[test]
fn an_unused_overdraft_does_not_pay_for_several_requests() {
    check(Scenario { requests: &[(0, 50), (0, 20), (0, 20)], ..TWO_NODES });
}

#[test]
fn an_overdraft_leaves_room_for_unreported_draws() {
    check(Scenario { period: "minute", requests: &[(0, 19), (0, 30), (1, 1)], ..TWO_NODES });
}

#[test]
fn a_crash_does_not_renew_the_overdraft() {
    check(Scenario { requests: &[(0, 30), (1, 30)], fault: Some(Event::Crash), ..TWO_NODES });
}

#[test]
fn credit_stays_pledged_for_a_lease_that_another_cost_has_displaced() {
    check(WITH_CREDIT);
}

#[test]
fn pledged_credit_does_not_also_pay_for_an_exhausted_quota() {
    check(Scenario { requests: &[(0, 10), (1, 20), (1, 10)], ..WITH_CREDIT });
}

#[test]
fn a_quota_and_its_credit_are_overdrawn_by_one_queued_request() {
    let requests = &[(0, 50), (0, 30), (0, 30)];
    check(Scenario { has_overdraft: true, wait: Some(Duration::from_mins(10)), requests, ..WITH_CREDIT });
}

#[test]
fn a_crash_returns_a_pledge_only_if_the_credit_forgives() {
    for credit in [Some("deduct"), Some("forgive")] {
        check(Scenario { credit, requests: &[(0, 30), (1, 10)], fault: Some(Event::Crash), ..WITH_CREDIT });
    }
}

#[test]
fn an_absence_releases_only_what_was_leased() {
    let forgiving = Scenario { has_overdraft: false, on_crash: "forgive", ..TWO_NODES };
    check(Scenario { requests: &[(0, 15), (1, 20)], fault: Some(Event::Absence), ..forgiving });
}

#[test]
fn prefetched_credit_is_spent_once_and_at_any_node() {
    check(PREFETCHED);
}

#[test]
fn prefetched_credit_is_recalled_for_a_pledge() {
    for wait in [None, Some(Duration::from_mins(10))] {
        check(Scenario { limit: 20, wait, requests: &[(1, 531), (0, 2)], ..PREFETCHED });
    }
}

#[test]
fn a_failed_node_costs_at_most_its_prefetch_and_its_reservations() {
    let requests = &[(0, 1), (1, 511)];
    for (credit, fault) in [("deduct", Event::Crash), ("forgive", Event::Crash), ("forgive", Event::Absence)]
    {
        check(Scenario { credit: Some(credit), requests, fault: Some(fault), ..PREFETCHED });
    }
}
