//! The simulated ledger: voters with real lenders, real cluster clocks and real replicated state, and a log
//! that replaces Raft.

use config::quota::Quota;
use state::State;
use state::clock::ClusterClock;
use state::command::{Command, Outcome, Register, Stamped, StampedOutcome};
use state::draws::{DrawReport, ReportPace};
use state::ids::{ClusterTime, RaftId, SessionId};
use state::leader::{Lender, LenderOutput, NextClose, Reply, Ticket};
use state::lease::{LeaseError, LeaseRequest};
use world::MonoNs;

use super::rig::{Dice, Event, MS, OwnClock, Rig};
use crate::draws::test_ledger::{BOOTSTRAP_ENTRIES, bootstrapped};

pub struct Voter {
    clock: OwnClock,
    state: State,
    cluster_clock: ClusterClock,
    /// Entries of the log that it has applied.
    applied: usize,
    apply_at: u64,
    lender: Option<Lender>,
}

impl Voter {
    /// A voter of a bootstrapped cluster with one quota.
    pub fn new(clock: OwnClock, quota: &Quota) -> Self {
        let state = bootstrapped(vec![quota.clone()]);
        let cluster_clock = ClusterClock::restarted(ClusterTime(0), 0, MonoNs(clock.read(0)));
        Self { clock, state, cluster_clock, applied: 0, apply_at: 0, lender: None }
    }

    /// Applies the next entry of the log. `None` is a blank entry.
    fn apply(&mut self, term: u64, entry: Option<&Stamped>, now: u64) -> Option<StampedOutcome> {
        self.applied += 1;
        let index = self.applied as u64;
        let outcome = entry.map(|entry| {
            match self.state.apply(BOOTSTRAP_ENTRIES + index, entry.term, &Command::Stamped(entry.clone())) {
                Outcome::Stamped(outcome) => outcome,
                other => panic!("a stamped entry has a stamped outcome, found {other:?}"),
            }
        });
        let mono = MonoNs(self.clock.read(now));
        self.cluster_clock.applied(index, term, entry.map(|entry| entry.stamp), mono);
        outcome
    }

    fn leads(&self, term: u64) -> bool {
        self.lender.as_ref().is_some_and(|lender| lender.term() == term)
    }

    /// Restarts the process with what it has applied, and its machine, whose clock gets another zero.
    fn restart(&mut self, now: u64, dice: &mut Dice) {
        self.lender = None;
        self.clock.zero = dice.within(0, 1_000_000 * MS);
        let mono = MonoNs(self.clock.read(now));
        self.cluster_clock = ClusterClock::restarted(self.state.cluster_time(), self.applied as u64, mono);
    }
}

/// The recipient of a ticket's reply.
pub enum Requester {
    Batch { node: usize, session: SessionId, seq: u64 },
    Register { node: usize, nonce: u128 },
}

impl Rig {
    /// Makes a voter lead the next term.
    pub fn elect(&mut self, voter: usize) {
        self.term += 1;
        self.append(self.term, None);
        let chosen = &mut self.voters[voter];
        if let Some(lender) = chosen.lender.take() {
            let answers = lender.end();
            self.answer(answers);
        }
        let chosen = &mut self.voters[voter];
        chosen.cluster_clock.lead(self.term, self.log.len() as u64);
        chosen.lender = Some(Lender::new(self.term));
    }

    /// Kills the leader. Its queued requests and its entries in flight are lost. There is no leader until
    /// [`Rig::elect`].
    pub fn kill_leader(&mut self) {
        self.term += 1;
        self.in_flight.clear();
        self.voters.iter_mut().for_each(|voter| voter.lender = None);
        self.tickets.clear();
    }

    /// Elects another voter after a while. What was in flight is committed or lost. The old leader notices
    /// sooner or later, or has restarted.
    pub fn depose(&mut self) {
        let term = self.term;
        let Some(old) = self.leader() else { return };
        self.term += 1;
        while let Some(entry) = self.in_flight.pop_front()
            && self.dice.chance(500)
        {
            self.append(term, Some(entry));
        }
        self.in_flight.clear();
        if self.dice.chance(300) {
            self.voters[old].restart(self.now, &mut self.dice);
        } else {
            let after = self.dice.within(0, 900 * MS);
            self.at(self.now + after, Event::Noticed { voter: old, term });
        }
        let next = old + 1 + usize::try_from(self.dice.within(0, 1)).expect("small");
        let gap = self.dice.within(20 * MS, 900 * MS);
        self.at(self.now + gap, Event::Elect { voter: next % self.voters.len() });
    }

    /// The leader of the current term.
    pub fn leader(&self) -> Option<usize> {
        self.voters.iter().position(|voter| voter.leads(self.term))
    }

    /// Whether any voter considers itself the leader.
    pub fn is_led(&self) -> bool {
        self.voters.iter().any(|voter| voter.lender.is_some())
    }

    fn append(&mut self, term: u64, entry: Option<Stamped>) {
        self.log.push((term, entry));
        for voter in 0..self.voters.len() {
            let is_first = self.voters.len() == 1 || self.voters[voter].leads(term);
            let lag = if is_first { 0 } else { self.delay() };
            let at = self.voters[voter].apply_at.max(self.now + lag);
            self.voters[voter].apply_at = at;
            self.at(at, Event::Apply { voter });
        }
    }

    /// Commits the oldest entry in flight.
    pub fn committed(&mut self, term: u64) {
        if self.term == term
            && let Some(entry) = self.in_flight.pop_front()
        {
            self.append(term, Some(entry));
        }
    }

    pub fn apply(&mut self, at: usize) {
        let voter = &mut self.voters[at];
        let (term, entry) = &self.log[voter.applied];
        let outcome = voter.apply(*term, entry.as_ref(), self.now);
        let term = *term;
        let leads = voter.lender.as_ref().map(Lender::term);
        if let Some(old) = leads.filter(|old| *old < term) {
            self.step_down(at, old);
        } else if let (Some(lender), Some(outcome)) = (&mut voter.lender, outcome)
            && lender.term() == term
        {
            let closed = lender.applied(&outcome, &voter.state);
            let age =
                voter.cluster_clock.read(MonoNs(voter.clock.read(self.now))).0 - voter.state.cluster_time().0;
            let state = voter.state.clone();
            let index = voter.applied as u64;
            self.replicate(state, index, self.now - age);
            self.publish(closed);
        }
        self.pump(at);
    }

    /// Notifies a voter that it no longer leads this term.
    pub fn step_down(&mut self, at: usize, term: u64) {
        let voter = &mut self.voters[at];
        if let Some(lender) = voter.lender.take_if(|lender| lender.term() == term) {
            voter.cluster_clock.follow();
            self.answer(lender.end());
        }
    }

    /// Lets a lender close an entry if it wants to.
    pub fn pump(&mut self, at: usize) {
        let voter = &mut self.voters[at];
        let Some(lender) = &mut voter.lender else { return };
        let own = voter.clock.read(self.now);
        match lender.next_close(MonoNs(own)) {
            NextClose::Now => {
                let closed = lender.close(&voter.state, &mut voter.cluster_clock, || MonoNs(own));
                let has_entry = closed.entry.is_some();
                let is_waiting = matches!(lender.next_close(MonoNs(own)), NextClose::At(_));
                self.publish(closed);
                if has_entry || is_waiting {
                    self.pump(at);
                }
            }
            NextClose::At(instant) => {
                let at_ns = voter.clock.when(instant.0);
                self.at(at_ns, Event::Pump { voter: at });
            }
            NextClose::Idle => {}
        }
    }

    fn publish(&mut self, closed: LenderOutput) {
        if let Some(entry) = closed.entry {
            self.entries += 1;
            let term = entry.term;
            if term == self.term {
                self.in_flight.push_back(entry);
            }
            let at = self.now + self.commit();
            self.at(at, Event::Committed { term });
        }
        self.answer(closed.replies);
        for (node, push) in closed.pushes {
            self.send(Event::Pushed { node: usize::try_from(node.0).expect("small"), push });
        }
    }

    pub fn asked(&mut self, at: usize, node: usize, ask: LeaseRequest) {
        let session = ask.session;
        let seq = ask.seq;
        let ticket = self.ticket(Requester::Batch { node, session, seq });
        let voter = &mut self.voters[at];
        let now = MonoNs(voter.clock.read(self.now));
        let answer = match &mut voter.lender {
            Some(lender) => lender.submit_batch(RaftId(node as u64), ticket, ask, now),
            None => Some((ticket, Reply::Batch(Err(LeaseError::NotLeader)))),
        };
        self.answer(answer);
        self.pump(at);
    }

    pub fn reported(&mut self, at: usize, node: usize, report: DrawReport, pace: ReportPace) {
        let Voter { lender: Some(lender), state, cluster_clock, clock, .. } = &mut self.voters[at] else {
            return;
        };
        // A report that is not queued is resent after its timeout.
        let _ = lender.submit_draws(
            state,
            cluster_clock,
            RaftId(node as u64),
            (report, pace),
            MonoNs(clock.read(self.now)),
        );
        self.pump(at);
    }

    pub fn registers(&mut self, at: usize, node: usize, nonce: u128) {
        let ticket = self.ticket(Requester::Register { node, nonce });
        let answer = match &mut self.voters[at].lender {
            Some(lender) => lender.register(ticket, Register { node: RaftId(node as u64), nonce }),
            None => Some((ticket, Reply::Session(Err(LeaseError::NotLeader)))),
        };
        self.answer(answer);
        self.pump(at);
    }

    fn ticket(&mut self, requester: Requester) -> Ticket {
        self.count += 1;
        self.tickets.insert(Ticket(self.count), requester);
        Ticket(self.count)
    }

    fn answer(&mut self, answers: impl IntoIterator<Item = (Ticket, Reply)>) {
        for (ticket, reply) in answers {
            match (self.tickets.remove(&ticket), reply) {
                (Some(Requester::Batch { node, session, seq }), Reply::Batch(answer)) => {
                    self.send(Event::Answered { node, session, seq, answer });
                }
                (Some(Requester::Register { node, nonce }), Reply::Session(answer)) => {
                    self.send(Event::Registered { node, nonce, answer });
                }
                _ => panic!("each ticket gets one reply of the matching kind"),
            }
        }
    }
}
