//! The leader's quota service: queues the gateways' batches, sizes grants, and forms log entries.
//!
//! ```text
//! batch / register / changes ->  queue                             bounded
//! next_close                 ->  Now, At(instant) or Idle          pipelined and paced
//! close                      ->  entry to propose, replies, pushes
//! applied / failed / end     ->  replies, pushes
//! approve                    ->  a reply, without an entry
//! ```
//!
//! A [`Lender`] serves one term. Its memory may be lost at any time without harm: the ledger ([`crate`])
//! makes quotas exact, and the next lender takes over the approvals with a handover. It performs no I/O and has
//! no clock of its own.

mod accounts;
pub(crate) mod approvals;
mod batches;
mod decide;
mod demand;
mod draw_reports;
mod entry;
mod lease_cap;
mod pace;
mod pending;
mod sizing;

use std::collections::{BTreeSet, VecDeque};

use world::MonoNs;

use self::accounts::AccountQueue;
pub use self::accounts::AccountRequest;
use self::approvals::Approvals;
use self::batches::{BatchQueue, QueuedBatch};
use self::demand::Demands;
use self::draw_reports::ReportQueue;
pub use self::lease_cap::lease_cap;
use self::pace::EntryPace;
use self::pending::PendingEntry;
pub use self::sizing::{fills_fast, is_prefetched, is_scarce};
use crate::accounts::{AccountOutcome, Minute};
use crate::approvals::{ApprovalId, ApprovalReply, ApprovalRequest};
use crate::clock::ClusterClock;
use crate::command::{ConfigChange, ConfigChangeError, Register, Stamped, StampedOutcome};
use crate::draws::{DrawReport, ReportPace};
use crate::ids::{ClusterTime, RaftId, Revision, SessionId};
use crate::lease::{LeaseError, LeaseRequest, LeaseResponse, Push};
use crate::tenants::{TenantsChange, TenantsError};
use crate::times::{TICK, ns};
use crate::{State, pipeline};

/// Identifies a pending request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// A reply and the request it belongs to. Each ticket gets exactly one.
pub type TicketReply = (Ticket, Reply);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// To [`Lender::submit_batch`].
    Batch(Result<LeaseResponse, LeaseError>),
    /// To [`Lender::register`].
    Session(Result<SessionId, LeaseError>),
    /// To [`Lender::document`].
    Document(Result<Revision, ChangeError>),
    /// To [`Lender::tenants`]: the log index of the change.
    Tenants(Result<u64, ChangeError>),
    /// To [`Lender::accounts`].
    Accounts(Result<AccountOutcome, LeaseError>),
}

/// Why a change did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error(transparent)]
    Rejected(#[from] ConfigChangeError),
    #[error(transparent)]
    Tenants(#[from] TenantsError),
    /// It was never proposed, so it had no effect.
    #[error("the change was not proposed")]
    NotProposed,
    /// It was proposed, but this leader does not know the result.
    #[error("the change may or may not have been applied")]
    Unknown,
}

/// When to call [`Lender::close`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextClose {
    Now,
    /// At this instant, unless an event comes first.
    At(MonoNs),
    /// Not before the next event.
    Idle,
}

/// Actions for the caller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LenderOutput {
    /// Propose this with the lender's term, then call [`Lender::applied`] or [`Lender::failed`], all in the
    /// order of the entries.
    pub entry: Option<Stamped>,
    pub replies: Vec<TicketReply>,
    /// Best effort: losing one is harmless.
    pub pushes: Vec<(RaftId, Push)>,
}

/// The quota service for one term.
#[derive(Debug)]
pub struct Lender {
    term: u64,
    batches: BatchQueue,
    registers: VecDeque<(Ticket, Register)>,
    documents: VecDeque<(Ticket, ConfigChange)>,
    tenants: VecDeque<(Ticket, TenantsChange)>,
    accounts: AccountQueue,
    reports: ReportQueue,
    approvals: Approvals,
    /// The latest [`Lender::close`] took a change of the configuration or of tenants, so queued batches go
    /// before the next tenant change.
    took_change: bool,
    /// The entries in flight, oldest first.
    pending: VecDeque<PendingEntry>,
    demands: Demands,
    pace: EntryPace,
    /// The newest stamp and the time at which it was made, which give the phase of the ticks.
    last_stamp: (ClusterTime, MonoNs),
}

impl Lender {
    /// Maximum number of queued batches.
    pub const BATCHES_MAX: usize = 64;
    /// Maximum number of items in all queued batches.
    pub(crate) const QUEUED_ITEMS_MAX: usize = 8 * LeaseRequest::ITEMS_MAX;
    pub(crate) const ENTRY_ITEMS_MAX: usize = LeaseRequest::ITEMS_MAX;
    /// Maximum number of queued registrations, and so of registrations per entry.
    pub(crate) const REGISTERS_MAX: usize = 64;
    /// Maximum number of sessions per member. Each process has one, and an idle one expires after a minute,
    /// so this also limits restarts per minute.
    pub(crate) const SESSIONS_MAX: usize = 64;
    /// Maximum number of queued configuration changes, and of queued tenant changes.
    pub(crate) const CHANGES_MAX: usize = 16;

    pub fn new(term: u64) -> Self {
        Self {
            term,
            batches: BatchQueue::default(),
            registers: VecDeque::new(),
            documents: VecDeque::new(),
            tenants: VecDeque::new(),
            accounts: AccountQueue::default(),
            reports: ReportQueue::default(),
            approvals: Approvals::default(),
            took_change: false,
            pending: VecDeque::new(),
            demands: Demands::default(),
            pace: EntryPace::default(),
            last_stamp: Default::default(),
        }
    }

    /// The term whose entries it forms.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Queues a gateway's batch. Returns an immediate reply to this ticket if it cannot be queued, or to the
    /// session's older batch, which it voids.
    #[must_use = "every ticket needs a reply"]
    pub fn submit_batch(
        &mut self,
        from: RaftId,
        ticket: Ticket,
        request: LeaseRequest,
        now: MonoNs,
    ) -> Option<TicketReply> {
        let due = if request.can_wait() { self.imminent_tick(now).unwrap_or(now) } else { now };
        let void = self.batches.push(QueuedBatch { ticket, from, since: now, due, request })?;
        Some((void, Reply::Batch(Err(LeaseError::Overloaded))))
    }

    /// The tick for which a batch that arrives now was sent. A batch that has missed its tick must not wait
    /// for the next, because it blocks its gateway's next batch.
    fn imminent_tick(&self, now: MonoNs) -> Option<MonoNs> {
        let (stamp, stamped_at) = self.last_stamp;
        let wait = ClusterTime(stamp.0 + now.since(stamped_at)).until_multiple_of(TICK);
        // The margin covers the error of the gateway's clock.
        if wait <= ReportPace::LEAD * 5 / 4 { Some(MonoNs(now.0 + ns(wait))) } else { None }
    }

    /// Queues a report of draws. It gets no reply, because its node reads the result from its own replica.
    ///
    /// # Errors
    /// The session is not that of the member `from`, or the report is too large.
    pub fn submit_draws(
        &mut self,
        state: &State,
        clock: &ClusterClock,
        from: RaftId,
        (mut report, pace): (DrawReport, ReportPace),
        now: MonoNs,
    ) -> Result<(), LeaseError> {
        check_session(state, report.session, from)?;
        if report.draws.len() > DrawReport::ITEMS_MAX {
            return Err(LeaseError::Overloaded);
        }

        // A node resends a report until its own replica has applied it, which may be later than here.
        let is_new = report.seq > state.ledger().permits().last_report(report.session);
        if is_new {
            self.approvals.on_report(state.ledger(), &mut report);
            // The reports of all nodes become due at the same instant, and so share one entry.
            let wait = clock.read(now).until_multiple_of(pace.interval());
            self.reports.push(from, report, MonoNs(now.0 + ns(wait)));
        }
        Ok(())
    }

    /// Decides on a request for an approval at once. `state` must be the newest that this node has applied.
    ///
    /// # Errors
    /// The session is not that of the member `from`.
    pub fn approve(
        &mut self,
        state: &State,
        clock: &ClusterClock,
        from: RaftId,
        request: ApprovalRequest,
        now: MonoNs,
    ) -> Result<ApprovalReply, LeaseError> {
        check_session(state, request.session, from)?;
        let is_being_granted = |key| self.pending.iter().any(|entry| entry.granted_keys.contains(&key));
        Ok(self.approvals.decide(state.ledger(), clock.read(now), request, is_being_granted))
    }

    /// Frees the tokens of an approval that the member `from` will never spend. Its next report does that too.
    pub fn cancel_approval(&mut self, state: &State, from: RaftId, session: SessionId, id: ApprovalId) {
        if check_session(state, session, from).is_ok() {
            self.approvals.cancel(session, id);
        }
    }

    /// Queues a session registration, which gets its reply after commit. Replies immediately if the queue is
    /// full.
    #[must_use = "every ticket needs a reply"]
    pub fn register(&mut self, ticket: Ticket, register: Register) -> Option<TicketReply> {
        if self.registers.len() >= Self::REGISTERS_MAX {
            return Some((ticket, Reply::Session(Err(LeaseError::Overloaded))));
        }
        self.registers.push_back((ticket, register));
        None
    }

    /// Queues a configuration change, which gets its reply once it is applied here. Replies immediately if
    /// the queue is full.
    #[must_use = "every ticket needs a reply"]
    pub fn document(&mut self, ticket: Ticket, change: ConfigChange) -> Option<TicketReply> {
        if self.documents.len() >= Self::CHANGES_MAX {
            return Some((ticket, Reply::Document(Err(ChangeError::NotProposed))));
        }
        self.documents.push_back((ticket, change));
        None
    }

    /// Queues a tenant change, which gets its reply once it is applied here. Replies immediately if the queue
    /// is full.
    #[must_use = "every ticket needs a reply"]
    pub fn tenants(&mut self, ticket: Ticket, change: TenantsChange) -> Option<TicketReply> {
        if self.tenants.len() >= Self::CHANGES_MAX {
            return Some((ticket, Reply::Tenants(Err(ChangeError::NotProposed))));
        }
        self.tenants.push_back((ticket, change));
        None
    }

    /// Queues a change of the accounts, which gets its reply once it is applied here. Returns an immediate
    /// reply to this ticket if it cannot be queued, or to an earlier attempt that it replaces.
    #[must_use = "every ticket needs a reply"]
    pub fn accounts(
        &mut self,
        state: &State,
        ticket: Ticket,
        request: AccountRequest,
    ) -> Option<TicketReply> {
        self.accounts.note_priority(state, &request);
        self.accounts.push(ticket, request)
    }

    /// Sets the minute that a majority of the voters has reached, if that is known. Call it before
    /// [`Lender::next_close`].
    pub fn observe_clocks(&mut self, state: &State, reached: Option<Minute>) {
        // `state` does not have a calendar change that is in flight, so the same minute would be logged
        // again. This also leaves time for other work between two parts of the due tenant changes.
        if self.pending.iter().any(|entry| entry.accounts.changes_calendar) {
            self.accounts.cancel_advance();
        } else {
            self.accounts.observe_clocks(state, reached);
        }
    }

    /// Whether draw reports are queued.
    pub fn has_reports(&self) -> bool {
        self.reports.due().is_some()
    }

    /// Whether an entry is in flight.
    pub fn in_flight(&self) -> bool {
        !self.pending.is_empty()
    }

    /// When another entry may follow those in flight. `None` if one of them must be applied first.
    fn pipeline_opens_at(&self) -> Option<MonoNs> {
        let Some(newest) = self.pending.back() else { return Some(MonoNs(0)) };

        // Batches are sized by the result of a change.
        let is_change = newest.document.is_some() || newest.tenants.is_some();
        if is_change {
            return None;
        }

        let gap = pipeline::gap(self.pending.len())?;
        Some(MonoNs(newest.closed_at.0 + ns(gap)))
    }

    /// Registrations wait for those in flight, because the cap on a member's sessions is checked against the
    /// applied state.
    fn are_registers_due(&self) -> bool {
        !self.registers.is_empty() && self.pending.iter().all(|entry| entry.registers.is_empty())
    }

    /// When to call [`Lender::close`].
    pub fn next_close(&self, now: MonoNs) -> NextClose {
        let Some(needed_at) = self.entry_needed_at(now) else { return NextClose::Idle };
        let Some(opens_at) = self.pipeline_opens_at() else { return NextClose::Idle };
        let pace_allows_at = self.pace.allows_at(self.has_priority());

        let earliest = needed_at.max(opens_at).max(pace_allows_at);
        if now >= earliest { NextClose::Now } else { NextClose::At(earliest) }
    }

    /// When the queued requests need an entry. `None` if nothing is queued that an entry could take.
    fn entry_needed_at(&self, now: MonoNs) -> Option<MonoNs> {
        if self.has_priority() || self.accounts.is_due() {
            return Some(now);
        }
        let due = self.batches.due().into_iter().chain(self.reports.due()).min()?;
        Some(self.pace.collects_until(due))
    }

    /// Whether a queued request is exempt from the regular pace of entries.
    fn has_priority(&self) -> bool {
        !self.documents.is_empty()
            || !self.tenants.is_empty()
            || self.are_registers_due()
            || self.accounts.has_priority()
    }

    /// Call when the oldest entry in flight has been applied here. `state` includes that entry.
    ///
    /// # Panics
    /// If no entry is in flight, or the outcome is another entry's.
    pub fn applied(&mut self, outcome: &StampedOutcome, state: &State) -> LenderOutput {
        let pending = self.pending.pop_front().expect("only an entry in flight can be applied");
        self.batches.unblock();
        if let Some(table) = outcome.handover {
            self.approvals.on_handover_begun(table);
        }
        self.approvals.time_handover(state.ledger());

        let is_reconfigured = matches!(outcome.document, Some(Ok(_)));
        let pushes = if is_reconfigured { limit_change_pushes(state) } else { Vec::new() };
        LenderOutput { entry: None, replies: pending.applied(outcome), pushes }
    }

    /// Call when the oldest entry in flight was rejected, lost or fenced. Everything in it is void, and
    /// the term is about to finish.
    pub fn failed(&mut self) -> Vec<TicketReply> {
        self.batches.unblock();
        self.approvals.on_entry_lost();
        self.pending.pop_front().map_or_default(PendingEntry::lost)
    }

    /// Call when leadership is lost. Replies to every pending ticket.
    pub fn end(self) -> Vec<TicketReply> {
        // The entries in flight may still be committed by the next leader.
        let mut replies: Vec<_> = self.pending.into_iter().flat_map(PendingEntry::lost).collect();

        // The queued requests were never proposed.
        for ticket in self.batches.into_tickets() {
            replies.push((ticket, Reply::Batch(Err(LeaseError::NotLeader))));
        }
        for (ticket, _) in self.registers {
            replies.push((ticket, Reply::Session(Err(LeaseError::NotLeader))));
        }
        for (ticket, _) in self.documents {
            replies.push((ticket, Reply::Document(Err(ChangeError::NotProposed))));
        }
        for (ticket, _) in self.tenants {
            replies.push((ticket, Reply::Tenants(Err(ChangeError::NotProposed))));
        }
        replies.extend(self.accounts.end());
        replies
    }
}

fn check_session(state: &State, session: SessionId, from: RaftId) -> Result<(), LeaseError> {
    if state.sessions().get(session).is_none_or(|session| session.node != from) {
        return Err(LeaseError::UnknownSession);
    }
    Ok(())
}

/// A `Push::Changed` for each changed quota, to every node with a session.
fn limit_change_pushes(state: &State) -> Vec<(RaftId, Push)> {
    let limits = state.changed_limits();
    let nodes: BTreeSet<RaftId> = state.sessions().iter().map(|(_, session)| session.node).collect();

    let mut pushes = Vec::new();
    for node in nodes {
        pushes.extend(limits.iter().map(|limit| (node, Push::Changed(*limit))));
    }
    pushes
}

#[cfg(test)]
mod tests {
    use config::ids::NodeName;

    use super::*;
    use crate::command::{Command, Member, Outcome};
    use crate::ids::ClusterTime;

    const TERM: u64 = 1;
    const SECOND: u64 = 1_000_000_000;

    /// The leader of a newly bootstrapped cluster.
    struct Leader {
        state: State,
        index: u64,
        clock: ClusterClock,
        lender: Lender,
        now: MonoNs,
    }

    impl Leader {
        fn new() -> Self {
            let mut state = State::default();
            let founder =
                Member { name: NodeName::parse("n1").expect("a valid name"), address: "n1:1".into() };
            state.apply(
                1,
                TERM,
                &Command::Bootstrap {
                    cluster_id: 1,
                    secret: crate::secret::SecretKey::new([7; 16]),
                    founder,
                },
            );
            state.apply(1, TERM, &Command::SetProtocol(crate::PROTOCOL_MAX));
            let mut clock = ClusterClock::restarted(ClusterTime(0), 1, MonoNs(0));
            clock.lead(TERM, 1);
            Self { state, index: 1, clock, lender: Lender::new(TERM), now: MonoNs(0) }
        }

        fn register(&mut self, after_ns: u64, node: u64, nonce: u128) -> Result<SessionId, LeaseError> {
            self.now.0 += after_ns;
            assert_eq!(self.lender.register(Ticket(0), Register { node: RaftId(node), nonce }), None);
            let mut closed = self.lender.close(&self.state, &mut self.clock, || self.now);
            if let Some(entry) = closed.entry.take() {
                self.index += 1;
                let outcome = self.state.apply(self.index, TERM, &Command::Stamped(entry));
                let Outcome::Stamped(outcome) = outcome else { panic!("unexpected {outcome:?}") };
                closed.replies.extend(self.lender.applied(&outcome, &self.state).replies);
            }
            match closed.replies.as_slice() {
                [(_, Reply::Session(answer))] => answer.clone(),
                other => panic!("unexpected {other:?}"),
            }
        }
    }

    #[test]
    fn sessions_per_member_are_capped_until_idle_ones_expire() {
        // given a member that registers sessions faster than they expire
        let mut leader = Leader::new();
        let most = Lender::SESSIONS_MAX as u64;
        for nonce in 0..u128::from(most) {
            assert!(leader.register(SECOND / 10, 2, nonce).is_ok());
        }
        // when it registers another one, then it is rejected
        assert_eq!(leader.register(0, 2, 1_000), Err(LeaseError::Overloaded));
        assert_eq!(leader.state.sessions().count(), most);
        // but its existing sessions and other members are unaffected
        assert_eq!(leader.register(0, 2, 3), Ok(SessionId(4)));
        assert_eq!(leader.register(0, 3, 1_000), Ok(SessionId(most + 1)));
        // and once idle sessions have expired, it gets a new one, even without other traffic
        let waited = (0..200).find(|_| leader.register(SECOND, 2, 1_000).is_ok());
        assert!(waited.is_some_and(|seconds| seconds > 30), "{waited:?}");
    }
}
