//! An exhaustive model check of a closed period, on the real ledger and real holders.
//!
//! It explores every order in which requests arrive and settle, reports are built and committed, replicas
//! catch up, and the operator closes the period and repeats that. After the closure, the calendar may advance
//! to the period's end. The closed-loop tests cover crashes, timeouts and lost reports.

use std::cell::Cell;
use std::sync::Arc;

use world::BootNs;

use crate::accounts::fixture::{Ledger, START};
use crate::accounts::{AccountCommand, AccountId, Accounts, Label};
use crate::digest::Digester;
use crate::holder::{Bounds, Charge, Holder, Request, Settlement, Ticket, WaiterId};
use crate::tests::model_check::explore;

/// Each of two holders can draw 1.
const LIMIT: u64 = 200;

/// The node and the cost of each request, in order of arrival.
type Requests = &'static [(usize, u64)];

#[derive(Clone)]
enum Call {
    Waiting(WaiterId),
    Running(Ticket),
    Settled(AccountId),
    Rejected,
}

impl Call {
    fn account(&self) -> Option<AccountId> {
        match self {
            Self::Running(ticket) => Some(ticket.account()),
            Self::Settled(account) => Some(*account),
            Self::Waiting(_) | Self::Rejected => None,
        }
    }
}

#[derive(Clone, Copy)]
enum Event {
    Arrive,
    Settle(usize),
    Poll(usize),
    Commit(usize),
    Replicate(usize),
    Close,
    NextMinute,
}

#[derive(Clone)]
struct Model {
    requests: Requests,
    /// The account of the period that gets closed.
    first: AccountId,
    ledger: Arc<Ledger>,
    holders: Vec<Holder>,
    /// Each holder's commands on their way to the log.
    sent: Vec<Vec<AccountCommand>>,
    calls: Vec<Call>,
}

/// A holder's clock moves only with the calendar, and just enough for its next scan.
fn now(holder: &Holder) -> BootNs {
    BootNs(if holder.accounts().calendar() > Some(START) { 1_000_000 } else { 1 })
}

impl Model {
    fn new(nodes: usize, requests: Requests) -> Self {
        let ledger = Ledger::new(nodes, &format!("q: {{key: tenant, limit: {LIMIT}, period: month}}"));
        let holders = (1..=nodes).map(|nonce| {
            let mut holder = Holder::new(nonce as u128, Bounds { keys_max: 100, waiters_max: 100 });
            holder.set_view_lease(BootNs(u64::MAX));
            holder
        });

        let mut model = Self {
            requests,
            first: ledger.row("q", "acme").id,
            ledger: Arc::new(ledger),
            holders: holders.collect(),
            sent: vec![Vec::new(); nodes],
            calls: Vec::new(),
        };
        for step in [Event::Replicate, Event::Poll, Event::Commit, Event::Replicate] {
            (0..nodes).for_each(|node| model.apply(step(node)));
        }
        model
    }

    fn events(&self) -> Vec<Event> {
        let accounts = self.ledger.accounts();
        let mut events = vec![Event::Close];
        if accounts.is_closed(self.first) && accounts.calendar() == Some(START) {
            events.push(Event::NextMinute);
        }
        if self.calls.len() < self.requests.len() {
            events.push(Event::Arrive);
        }

        for (index, call) in self.calls.iter().enumerate() {
            if matches!(call, Call::Running(ticket) if ticket.account() == self.first) {
                events.push(Event::Settle(index));
            }
        }
        for (node, holder) in self.holders.iter().enumerate() {
            events.push(if self.sent[node].is_empty() { Event::Poll(node) } else { Event::Commit(node) });
            if holder.accounts().version() < accounts.version() {
                events.push(Event::Replicate(node));
            }
        }
        events
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Arrive => {
                let (node, amount) = self.requests[self.calls.len()];
                let charges =
                    [Charge { key: self.first.key, overflow: None, amount, is_shadow: false, wait: None }];
                let request =
                    Request { tenant: None, charges: &charges, label: &|_| Label::of_tenant("acme") };
                let holder = &mut self.holders[node];
                self.calls.push(Call::Waiting(holder.enqueue(now(holder), &request)));
            }
            Event::Settle(index) => {
                let (node, used) = self.requests[index];
                if let Call::Running(ticket) =
                    std::mem::replace(&mut self.calls[index], Call::Settled(self.first))
                {
                    self.holders[node].settle(ticket, Some(Settlement { used, ..Settlement::default() }));
                }
            }
            Event::Poll(node) => {
                let holder = &mut self.holders[node];
                self.sent[node] = holder.poll(now(holder)).commands;
            }
            Event::Commit(node) => {
                Arc::make_mut(&mut self.ledger).commit(None, std::mem::take(&mut self.sent[node]));
            }
            Event::Replicate(node) => {
                let holder = &mut self.holders[node];
                holder.observe(
                    now(holder),
                    Some(self.ledger.nodes[node]),
                    Arc::clone(self.ledger.accounts()),
                );
            }
            Event::Close => Arc::make_mut(&mut self.ledger)
                .close(Some("event"), "q", "acme", None)
                .expect("it is accepted"),
            Event::NextMinute => Arc::make_mut(&mut self.ledger).advance(START + 1),
        }

        (0..self.holders.len()).for_each(|node| self.take_decisions(node));
    }

    fn take_decisions(&mut self, node: usize) {
        let holder = &mut self.holders[node];
        holder.serve(now(holder));
        for (id, decision) in holder.take_verdicts() {
            let mut calls = self.calls.iter_mut().zip(self.requests);
            let (call, _) = calls
                .find(|(call, (at, _))| *at == node && matches!(call, Call::Waiting(waiter) if *waiter == id))
                .expect("the request waits");
            *call = decision.map_or(Call::Rejected, |mut tickets| Call::Running(tickets.remove(0)));

            let knows_of_closure = holder.accounts().is_closed(self.first);
            assert!(
                !knows_of_closure || call.account() != Some(self.first),
                "a closed period admits nothing"
            );
        }
    }

    fn admitted_to(&self, id: AccountId) -> u64 {
        let calls = self.calls.iter().zip(self.requests);
        calls.filter(|(call, _)| call.account() == Some(id)).map(|(_, (_, cost))| cost).sum()
    }

    fn after(&self, event: Event) -> Self {
        let mut next = self.clone();
        next.apply(event);

        let accounts = next.ledger.accounts();
        assert!(accounts.closed_ends(self.first.key).count() <= 1, "a repetition closes nothing");
        for id in next.calls.iter().filter_map(Call::account) {
            let row = accounts.usage_of(id).expect("the quota exists");
            let admitted = next.admitted_to(id);
            assert!(row.used <= admitted && admitted <= LIMIT, "{admitted} admitted to {row:?}");
            assert!(!row.is_final || row.used == admitted, "a final row lacks a part of {admitted}: {row:?}");
        }
        next
    }

    /// Versions and sequence numbers count only by their order, so that equivalent histories meet.
    fn fingerprint(&self) -> u64 {
        let mut digester = Digester::new();
        let ledger = self.ledger.accounts();
        self.digest_accounts(ledger, &mut digester);
        for call in &self.calls {
            digester
                .number(matches!(call, Call::Settled(_) | Call::Rejected).into())
                .unless_default(&call.account());
        }

        for (holder, sent) in self.holders.iter().zip(&self.sent) {
            self.digest_accounts(holder.accounts(), &mut digester);
            digester.number(sent.len() as u64).number(holder.scan.reviewed_until.into());
            for report in holder.reporter.outbox.reports() {
                digester.number(report.settled_until.into()).unless_default(&report.items);
                digester.number((report.synced_version >= ledger.constrained_version()).into());
            }
            for (id, cell) in holder.cells.iter() {
                digester.bytes(format!("{id:?} {}", cell.model_state()).as_bytes());
            }
        }
        digester.finish()
    }

    fn digest_accounts(&self, accounts: &Accounts, into: &mut Digester) {
        let current = accounts.position(self.first.key).expect("the quota exists");
        let first_used = accounts.usage_of(self.first).map(|row| row.used);
        into.bytes(
            format!("{:?}", (accounts.calendar(), current.id, current.balance, first_used)).as_bytes(),
        );
        for holder in self.ledger.nodes.iter().filter_map(|node| accounts.holder_on(*node)) {
            into.number(accounts.lease(self.first, holder.id)).number(accounts.lease(current.id, holder.id));
            into.number(holder.settled_until.into()).number(holder.last_minute.into());
            into.number((holder.synced_version >= accounts.constrained_version()).into());
        }
    }
}

fn check(nodes: usize, requests: Requests) {
    let has_final_bill = Cell::new(false);
    let successors = |model: &Model| {
        if model.ledger.accounts().is_final(model.first) && model.admitted_to(model.first) > 0 {
            has_final_bill.set(true);
        }
        Ok(model.events().into_iter().map(|event| model.after(event)).collect())
    };

    let states = explore(Model::new(nodes, requests), successors, Model::fingerprint, false);
    println!("{states:?} states");
    assert!(has_final_bill.get(), "the search reaches a final bill");
}

#[test]
fn a_closed_period_waits_for_the_draw_of_a_lagging_node() {
    check(2, &[(1, 1)]);
}

#[test]
fn a_closed_period_waits_for_a_leased_request() {
    check(2, &[(1, 50)]);
}

#[test]
fn neither_a_closed_period_nor_its_successor_exceeds_the_limit() {
    check(1, &[(0, 1), (0, LIMIT)]);
}
