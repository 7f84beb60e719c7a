//! Holders and the real state machine on a simulated network. Raft is taken as given: there is one log, and
//! each replica follows it with a delay. The rig checks the bounds against what it has admitted itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::quota::{Mode, QuotaKind};
use world::BootNs;

use crate::accounts::fixture::{Ledger, START};
use crate::accounts::{AccountCommand, AccountId, Accounts, CalendarChange, Label, UsageRow};
use crate::holder::{
    Bounds, Charge, Decision, Holder, LastReports, RejectionReason, Request, Settlement, Tickets, WaiterId,
};
use crate::ids::Key;

const MS: u64 = 1_000_000;
const PROBE_INTERVAL_MS: u64 = 500;
const VIEW_LEASE_MS: u64 = 5_000;

/// SplitMix64.
pub struct Rng(pub u64);

impl Rng {
    /// Uniform in `0..bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound
    }

    pub fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}

/// A client's request.
#[derive(Clone, Debug)]
pub struct Call {
    pub tenant: String,
    /// Quota names and reservations.
    pub charges: Vec<(&'static str, u64)>,
    /// The share of each reservation that it uses.
    pub used_percent: u64,
    pub lasts_ms: u64,
}

impl Call {
    pub fn new(tenant: &str, quota: &'static str) -> Self {
        Self { tenant: tenant.to_owned(), charges: vec![(quota, 1)], used_percent: 100, lasts_ms: 1 }
    }
}

struct Process {
    holder: Holder,
    waiting: BTreeMap<WaiterId, Call>,
    running: BTreeMap<u64, (Tickets, Call)>,
    poll_at: Option<u64>,
}

impl Process {
    fn try_fast_path(&mut self, now: BootNs, request: &Request<'_>) -> Option<Decision> {
        let holder = &mut self.holder;
        if now >= holder.view_until {
            return None;
        }

        let fast = holder.fast_path().try_reserve(now, holder.accounts(), request.charges)?;
        holder.needs_poll |= fast.needs_poll;

        // The holder gives other reasons while it is not ready, or has no room for a cell.
        if let Err(rejection) = &fast.decision {
            let own = holder.try_reserve(now, request).map(|decision| decision.expect_err("it is exhausted"));
            if let Some(own) = own.filter(|own| own.reason == RejectionReason::Exhausted) {
                assert_eq!(rejection, &own, "the fast path and the holder disagree");
            }
        }
        Some(fast.decision)
    }
}

#[derive(Default)]
pub struct Node {
    process: Option<Process>,
    saved: Option<LastReports>,
    /// No message reaches it or leaves it before this time.
    pub cut_until: u64,
    /// Its commands commit, but its replica stands still.
    pub lags_until: u64,
    pub admitted: u64,
}

enum Event {
    Probe,
    Poll(usize),
    Commit(AccountCommand),
    /// With the view lease, if it responds to a probe.
    Replicate(usize, Arc<Accounts>, Option<u64>),
    Finish(usize, u64),
    Start(usize),
}

/// What the rig knows about an account.
#[derive(Clone, Copy, Debug, Default)]
pub struct Truth {
    /// Settled costs up to their reservations, and the reservations of all other admitted requests.
    pub exposure: u64,
    pub cost: u64,
    /// With an overdraft: one less than the largest reservation.
    overdraft_max: u64,
}

pub struct Rig {
    pub rng: Rng,
    pub ledger: Ledger,
    pub nodes: Vec<Node>,
    pub now_ms: u64,
    /// The length of a calendar minute.
    pub minute_ms: u64,
    /// The least delay of a message.
    pub delay_ms: u64,
    pub loss_percent: u64,
    /// The chance that a message is duplicated, and that a copy is seconds late.
    pub late_percent: u64,
    pub bounds: Bounds,
    /// If set, requests lose what they do not use, and this share of the loss is waived.
    pub waived_percent: Option<u64>,
    /// By how much forgiveness may let an account exceed its limit. The test checks the bound.
    pub extra_capacity: u64,
    pub truth: BTreeMap<AccountId, Truth>,
    pub denials: BTreeMap<RejectionReason, u64>,
    /// Requests that were not decided at once.
    pub waited: u64,
    /// Admissions and settlements that needed the holder.
    pub fast_path_misses: u64,
    /// The remaining count of each admitted charge.
    pub remaining_counts: Vec<u64>,
    pub entries: u64,
    /// The accounts in all committed reports.
    pub items: usize,
    /// What crashed processes had settled and the ledger had not booked, at most.
    pub unreported: BTreeMap<AccountId, u64>,
    final_rows: BTreeMap<AccountId, UsageRow>,
    events: BTreeMap<(u64, u64), Event>,
    serial: u64,
}

impl Rig {
    /// Returns when all holders have registered.
    pub fn new(seed: u64, nodes: usize, quotas: &str) -> Self {
        let mut rig = Self {
            rng: Rng(seed),
            ledger: Ledger::new(nodes, quotas),
            nodes: (0..nodes).map(|_| Node::default()).collect(),
            now_ms: 0,
            minute_ms: 60_000,
            delay_ms: 1,
            loss_percent: 0,
            late_percent: 0,
            bounds: Bounds { keys_max: 100_000, waiters_max: 10_000 },
            waived_percent: None,
            extra_capacity: 0,
            truth: BTreeMap::new(),
            denials: BTreeMap::new(),
            waited: 0,
            fast_path_misses: 0,
            remaining_counts: Vec::new(),
            entries: 0,
            items: 0,
            unreported: BTreeMap::new(),
            final_rows: BTreeMap::new(),
            events: BTreeMap::new(),
            serial: 0,
        };

        (0..nodes).for_each(|node| rig.schedule(0, Event::Start(node)));
        rig.schedule(0, Event::Probe);
        rig.run(1_000);
        rig
    }

    fn now(&self) -> BootNs {
        BootNs(self.now_ms * MS)
    }

    fn schedule(&mut self, after_ms: u64, event: Event) {
        self.serial += 1;
        self.events.insert((self.now_ms + after_ms, self.serial), event);
    }

    fn send(&mut self, node: usize, event: impl Fn() -> Event) {
        if self.now_ms < self.nodes[node].cut_until || self.rng.percent(self.loss_percent) {
            return;
        }
        for _ in 0..1 + u64::from(self.rng.percent(self.late_percent)) {
            let delay_max = if self.rng.percent(self.late_percent) { 9_000 } else { 3 };
            let delay = self.delay_ms + self.rng.below(delay_max);
            self.schedule(delay, event());
        }
    }

    pub fn run(&mut self, duration_ms: u64) {
        let end = self.now_ms + duration_ms;
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, _), event) = next.remove_entry();
            self.now_ms = at;
            self.handle(event);
        }
        self.now_ms = end;
    }

    fn handle(&mut self, event: Event) {
        let now = self.now();
        match event {
            Event::Probe => {
                self.commit(Vec::new());
                self.publish(Some(self.now_ms + VIEW_LEASE_MS));
                self.schedule(PROBE_INTERVAL_MS, Event::Probe);
            }
            Event::Poll(node) => {
                let poll_at = self.nodes[node].process.as_ref().and_then(|process| process.poll_at);
                if poll_at == Some(self.now_ms) {
                    self.poll(node);
                    self.step(node);
                }
            }
            Event::Commit(command) => {
                self.commit(vec![command]);
                self.publish(None);
            }
            Event::Replicate(node, accounts, view_until) => {
                let id = self.ledger.nodes[node];
                let lags = self.now_ms < self.nodes[node].lags_until;
                if !lags && let Some(process) = &mut self.nodes[node].process {
                    process.holder.observe(now, Some(id), accounts);
                    process.holder.set_view_lease(BootNs(view_until.unwrap_or(0) * MS));
                    self.step(node);
                }
            }
            Event::Finish(node, request) => {
                self.finish(node, request);
                self.step(node);
            }
            Event::Start(node) => {
                let mut holder = Holder::new(u128::from(self.rng.below(u64::MAX)) << 64, self.bounds);
                self.nodes[node].saved.iter().for_each(|saved| holder.inherit(saved.clone()));
                let process =
                    Process { holder, waiting: BTreeMap::new(), running: BTreeMap::new(), poll_at: None };
                self.nodes[node].process = Some(process);
            }
        }
    }

    fn commit(&mut self, commands: Vec<AccountCommand>) {
        let minute = START + u32::try_from(self.now_ms / self.minute_ms).expect("a short run");
        let is_new_minute = Some(minute) > self.ledger.accounts().calendar();
        if commands.is_empty() && !is_new_minute {
            return;
        }
        self.entries += 1;
        self.items += commands.iter().map(AccountCommand::items).sum::<usize>();
        self.ledger.now_ns = self.now_ms * MS;
        self.ledger.commit(Some(CalendarChange::Advance(minute)), commands);
    }

    pub fn publish(&mut self, view_until: Option<u64>) {
        let accounts = Arc::clone(self.ledger.accounts());
        (0..self.nodes.len())
            .for_each(|node| self.send(node, || Event::Replicate(node, accounts.clone(), view_until)));
    }

    fn poll(&mut self, node: usize) {
        let now = self.now();
        let Some(process) = &mut self.nodes[node].process else { return };
        let poll = process.holder.poll(now);

        let poll_at = poll.next_at.map(|at| at.0.div_ceil(MS).max(self.now_ms));
        let is_new =
            std::mem::replace(&mut process.poll_at, poll_at) != poll_at || poll_at == Some(self.now_ms);
        if is_new && let Some(at) = poll_at {
            self.schedule(at - self.now_ms, Event::Poll(node));
        }

        for command in poll.commands {
            assert!(command.is_within_limits());
            self.send(node, || Event::Commit(command.clone()));
        }
    }

    /// Does what the actor and the handle do after each change.
    fn step(&mut self, node: usize) {
        let now = self.now();
        while let Some(process) = &mut self.nodes[node].process {
            process.holder.serve(now);

            let epoch = process.holder.slot_epoch();
            let is_expired =
                |tickets: &Tickets| tickets.iter().any(|it| it.slot_epoch().is_some_and(|it| it != epoch));
            let expired =
                process.running.iter().find(|(_, (tickets, _))| is_expired(tickets)).map(|(id, _)| *id);

            let verdicts = process.holder.take_verdicts();
            if !verdicts.is_empty() {
                let calls: Vec<_> =
                    verdicts.iter().map(|(id, _)| process.waiting.remove(id).expect("it waits")).collect();
                for (call, (_, verdict)) in calls.into_iter().zip(verdicts) {
                    self.conclude(node, call, verdict);
                }
            } else if let Some(request) = expired {
                self.finish(node, request);
            } else if process.holder.needs_poll() {
                self.poll(node);
            } else {
                process.holder.lend_cells();
                if process.holder.is_drained() {
                    self.nodes[node].process = None;
                    self.schedule(1_000, Event::Start(node));
                }
                return;
            }
        }
    }

    pub fn call(&mut self, node: usize, call: Call) {
        let charge = |(name, amount): &(&str, u64)| {
            let quota = self.ledger.quota(name);
            let key = self.ledger.key(name, &call.tenant);
            let overflow =
                quota.overflow.as_ref().map(|credit| self.ledger.key(credit.as_str(), &call.tenant));
            Charge { key, overflow, amount: *amount, is_shadow: quota.mode == Mode::Shadow, wait: quota.wait }
        };
        let charges: Vec<Charge> = call.charges.iter().map(charge).collect();
        let label = Label::of_tenant(&call.tenant);
        let request = Request { tenant: None, charges: &charges, label: &|_| label.clone() };
        let now = self.now();
        let Some(process) = &mut self.nodes[node].process else { return };
        let decision = match process.try_fast_path(now, &request) {
            Some(decision) => Some(decision),
            None => {
                self.fast_path_misses += 1;
                process.holder.try_reserve(now, &request)
            }
        };
        match decision {
            Some(verdict) => self.conclude(node, call, verdict),
            None => {
                self.waited += 1;
                process.waiting.insert(process.holder.enqueue(now, &request), call);
            }
        }
        self.step(node);
    }

    fn conclude(&mut self, node: usize, call: Call, verdict: Decision) {
        let tickets = match verdict {
            Ok(tickets) => tickets,
            Err(denied) => {
                *self.denials.entry(denied.reason).or_default() += 1;
                return;
            }
        };

        for ((name, _), ticket) in
            call.charges.iter().zip(&tickets).filter(|(_, ticket)| !ticket.is_overage())
        {
            let id = ticket.account();
            let Some(limit) = self.ledger.highest_limit(id.key) else { continue };
            if self.ledger.quota(name).kind() == QuotaKind::Concurrency {
                assert!(self.slots_in_use(id.key) < limit, "more exchanges than slots at {} ms", self.now_ms);
                continue;
            }

            // What credit has paid does not count against the limit.
            let row = self.ledger.accounts().usage_of(id);
            let granted = row.map_or(0, |row| row.granted + row.paid_by_credit);
            let backing = self.credit_behind(name, &call.tenant, id.key);
            let truth = self.truth.entry(id).or_default();
            truth.exposure += ticket.amount();
            if self.ledger.quota(name).has_overdraft() {
                truth.overdraft_max = truth.overdraft_max.max(ticket.amount().saturating_sub(1));
            }

            assert!(
                truth.exposure <= limit + granted + backing + self.extra_capacity + truth.overdraft_max,
                "{name} admitted too much at {} ms: {truth:?}",
                self.now_ms
            );
        }

        self.nodes[node].admitted += 1;
        self.remaining_counts.extend(tickets.iter().map(|ticket| ticket.status().remaining));

        let request = self.serial;
        self.schedule(call.lasts_ms, Event::Finish(node, request));
        let process = self.nodes[node].process.as_mut().expect("it has just admitted");
        process.running.insert(request, (tickets, call));
    }

    /// The most that credit can pledge to `key`, to which a charge of the quota `name` was admitted.
    fn credit_behind(&self, name: &str, tenant: &str, key: Key) -> u64 {
        let Some(credit) = &self.ledger.quota(name).overflow else { return 0 };
        if key != self.ledger.key(name, tenant) {
            return 0;
        }

        let row = self.ledger.row(credit.as_str(), tenant);
        row.limit.expect("the credit has a limit") + row.granted
    }

    pub fn slots_in_use(&self, key: Key) -> u64 {
        let running =
            self.nodes.iter().flat_map(|node| &node.process).flat_map(|process| process.running.values());
        let tickets = running.flat_map(|(tickets, _)| tickets);
        tickets.filter(|ticket| ticket.account().key == key && !ticket.is_overage()).count() as u64
    }

    fn finish(&mut self, node: usize, request: u64) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let Some((tickets, call)) = process.running.remove(&request) else { return };
        for ticket in tickets {
            let used = ticket.amount() * call.used_percent / 100;
            if !ticket.is_overage()
                && let Some(truth) = self.truth.get_mut(&ticket.account())
            {
                truth.exposure -= ticket.amount().saturating_sub(used);
                truth.cost += used;
            }
            let lost = if self.waived_percent.is_some() { ticket.amount().saturating_sub(used) } else { 0 };
            let waived = lost * self.waived_percent.unwrap_or(0) / 100;
            let settlement = Some(Settlement { used, lost, waived, model: Some("m") });
            if let Some(ticket) = process.holder.fast_path().try_settle(ticket, settlement) {
                self.fast_path_misses += 1;
                process.holder.settle(ticket, settlement);
            }
        }
    }

    /// Sets both the percentage of messages that are lost, and of those that are late or duplicated.
    pub fn set_network_faults(&mut self, percent: u64) {
        self.loss_percent = percent;
        self.late_percent = percent;
    }

    /// Usually runs for 100 ms. With a chance of 1% each, `node` instead crashes, stops or begins to lag.
    pub fn run_or_inject_fault(&mut self, node: usize) {
        match self.rng.below(100) {
            0 => self.crash(node, 500),
            1 => self.stop(node, 500),
            2 => self.nodes[node].lags_until = self.now_ms + 3_000,
            _ => self.run(100),
        }
    }

    /// Kills a node's process, and starts another after `down_ms`.
    pub fn crash(&mut self, node: usize, down_ms: u64) {
        let Some(mut process) = self.nodes[node].process.take() else { return };
        process.holder.cells.reclaim_all();
        for id in self.truth.keys() {
            let unbooked = process.holder.cells.get(*id).into_iter().flat_map(|cell| cell.unbooked());
            *self.unreported.entry(*id).or_default() += unbooked.map(|usage| usage.used).sum::<u64>();
        }
        self.schedule(down_ms, Event::Start(node));
    }

    /// Stops a node's process without waiting for the ledger, and starts another after `down_ms`.
    pub fn stop(&mut self, node: usize, down_ms: u64) {
        let Some(mut process) = self.nodes[node].process.take() else { return };
        if let Some(reports) = process.holder.take_last_reports() {
            self.nodes[node].saved = Some(reports);
        }
        self.schedule(down_ms, Event::Start(node));
    }

    /// Shuts a node's process down cleanly, and starts another.
    pub fn restart(&mut self, node: usize) {
        if let Some(process) = &mut self.nodes[node].process {
            process.holder.drain();
            self.step(node);
        }
    }

    pub fn admitted(&self) -> u64 {
        self.nodes.iter().map(|node| node.admitted).sum()
    }

    pub fn denied(&self, reason: RejectionReason) -> u64 {
        self.denials.get(&reason).copied().unwrap_or(0)
    }

    /// The number of accounts that the nodes track.
    pub fn cells(&self) -> u64 {
        self.nodes.iter().flat_map(|node| &node.process).map(|process| process.holder.key_usage().used).sum()
    }

    /// Asserts that nothing is billed that was not used, and that no final row has changed.
    pub fn check_rows(&mut self) {
        self.ledger.state.check_all();
        let paid_by_credit: u64 = self.ledger.accounts().usage(None).map(|row| row.paid_by_credit).sum();
        for row in self.ledger.accounts().usage(None) {
            // Credit also pays for requests that other accounts have admitted.
            let taken_over = if row.bounds.end().is_none() { paid_by_credit } else { 0 };
            assert!(
                row.quota.mode == Mode::Shadow
                    || row.used + row.overage
                        <= self.truth.get(&row.id).map_or(0, |truth| truth.cost) + taken_over,
                "billed too much: {row:?}"
            );
            if let Some(before) = self.final_rows.get(&row.id) {
                let row = UsageRow { quota: Arc::clone(&before.quota), ..row };
                assert_eq!(&row, before, "a final row has changed");
            } else if row.is_final {
                self.final_rows.insert(row.id, row);
            }
        }
    }
}
