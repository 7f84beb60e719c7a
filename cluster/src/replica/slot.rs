//! The leader slot: proposes all timestamped entries, in the order of their stamps.
//!
//! ```text
//! requests ─▶ lender ─▶ close (batches first, then the clock) ─▶ propose in this term ─▶ applied
//!          ─▶ responses
//! ```
//!
//! A lender exists only while this node is the leader. It responds only after a majority has confirmed the
//! term, and the clock stamps nothing until all entries that the log held at that time are applied
//! (docs/internals/cluster-time.md).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use state::accounts::AccountOutcome;
use state::command::{Command, Outcome, Stamped};
use state::ids::{RaftId, Revision, SessionId};
use state::leader::{ChangeError, Lender, NextClose, Reply, Ticket, TicketReply};
use state::lease::{LeaseError, LeaseResponse, Push};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use world::HISTORY;
use world::hooks::panic_point;

use super::{calendar, clock_handover, protocol_switch};
use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::context::slot_requests::SlotRequest;
use crate::raft::machine::Replicated;
use crate::raft::types::{Local, ProgressResponder, ReadPolicy, WatchReceiver, WriteResult};

const RECV_BATCH_MAX: usize = 64;
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

enum Responder {
    Ask(oneshot::Sender<Result<LeaseResponse, LeaseError>>),
    Register(oneshot::Sender<Result<SessionId, LeaseError>>),
    Document(oneshot::Sender<Result<Revision, ChangeError>>),
    Tenants(oneshot::Sender<Result<u64, ChangeError>>),
    Accounts(oneshot::Sender<Result<AccountOutcome, LeaseError>>),
}

/// Runs until the Raft core stops.
pub(crate) async fn run(
    context: Arc<Context>,
    raft_node: Arc<RaftNode>,
    mut requests: mpsc::Receiver<SlotRequest>,
) {
    let mut role = raft_node.role.clone();
    loop {
        let leading = role.borrow_and_update().leading;
        if let Some(term) = leading {
            Slot::new(&context, &raft_node, term).serve(&mut requests).await;
            sleep(RETRY_INTERVAL).await;
            continue;
        }

        tokio::select! {
            biased;
            changed = role.changed() => if changed.is_err() { return },
            request = requests.recv() => match request {
                Some(request) => request.refuse(),
                None => return,
            },
        }
    }
}

/// The result of an entry in flight.
type Committed = oneshot::Receiver<WriteResult>;

/// `in_flight` must not be empty when this is polled.
async fn oldest_result(
    in_flight: &mut VecDeque<Committed>,
) -> Result<WriteResult, oneshot::error::RecvError> {
    in_flight.front_mut().expect("guarded by the branch's condition").await
}

struct Slot<'a> {
    context: &'a Arc<Context>,
    raft_node: &'a RaftNode,
    term: u64,
    lender: Lender,
    responders: BTreeMap<Ticket, Responder>,
    next: u64,
}

impl<'a> Slot<'a> {
    fn new(context: &'a Arc<Context>, raft_node: &'a RaftNode, term: u64) -> Self {
        Self { context, raft_node, term, lender: Lender::new(term), responders: BTreeMap::new(), next: 0 }
    }

    fn leads(&self) -> bool {
        self.raft_node.role.borrow().leading == Some(self.term)
    }

    fn is_leader_lease_expired(&self) -> bool {
        let election_timeout = self.context.file.cluster.election_timeout;
        crate::raft::is_leader_lease_expired(
            &self.raft_node.raft.metrics().borrow_watched(),
            election_timeout,
        )
    }

    async fn serve(mut self, requests: &mut mpsc::Receiver<SlotRequest>) {
        let has_had_quorum = self.context.serving.lease.end().is_some();

        // A new leader rejects writes until a majority has responded to it.
        while self.leads() {
            match timeout(CONFIRM_TIMEOUT, self.raft_node.raft.get_read_log_id(ReadPolicy::ReadIndex)).await {
                Ok(Ok(_)) => break,
                Ok(Err(_)) | Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }

        if !protocol_switch::reach_minimum(self.context, self.raft_node, self.term).await {
            return;
        }
        if !has_had_quorum {
            clock_handover::adopt(self.context, self.raft_node).await;
        }

        let gate = self.raft_node.log.last_index().unwrap_or(0);
        self.raft_node.shared.replicated.lock().clock.lead(self.term, gate);
        tracing::info!(term = self.term, gate, "this node is now the leader");
        tracing::debug!(target: HISTORY, term = self.term, "leads");

        self.lend(requests).await;

        self.raft_node.shared.replicated.lock().clock.follow();
        let lender = std::mem::replace(&mut self.lender, Lender::new(self.term));
        self.deliver(lender.end());
        tracing::info!(term = self.term, "this node is no longer the leader");
    }

    /// Queues requests in the lender, proposes its entries when they are due, and delivers their results,
    /// until this node no longer leads the term.
    async fn lend(&mut self, requests: &mut mpsc::Receiver<SlotRequest>) {
        let mut role = self.raft_node.role.clone();
        let mut applied = self.raft_node.shared.applied.clone();
        let mut in_flight: VecDeque<Committed> = VecDeque::new();
        let mut received = Vec::with_capacity(RECV_BATCH_MAX);

        while self.leads() {
            let clock_reported = self.raft_node.served_changed.notified();
            applied.borrow_and_update();
            self.observe_clocks();

            // How soon to check again whether an entry is due, if no event comes first.
            let mut pause = None;
            match self.lender.next_close(self.context.world.clock.mono()) {
                // Raft would reject the entry, and the ledger would then ignore the reports that follow it.
                NextClose::Now if !in_flight.is_empty() && self.is_leader_lease_expired() => {
                    pause = Some(RETRY_INTERVAL)
                }
                NextClose::Now => {
                    if let Some(entry) = self.close() {
                        in_flight.push_back(self.propose(entry).await);
                        continue;
                    }
                    // Queued draw reports still need their entry.
                    if self.lender.has_reports() {
                        pause = Some(Duration::from_millis(1));
                    }
                }
                NextClose::At(then) => {
                    let now = self.context.world.clock.mono();
                    pause = Some(Duration::from_nanos(then.since(now)).max(Duration::from_micros(100)));
                }
                NextClose::Idle => {}
            }

            let is_idle = in_flight.is_empty();
            tokio::select! {
                biased;
                result = oldest_result(&mut in_flight), if !is_idle => {
                    in_flight.pop_front();
                    let written = result.ok().and_then(Result::ok).map(|response| response.data.0);
                    self.committed(written).await;
                }
                changed = role.changed() => if changed.is_err() { return },
                // The clock may stamp once the gate is applied.
                changed = applied.changed(), if is_idle => if changed.is_err() { return },
                count = requests.recv_many(&mut received, RECV_BATCH_MAX) => {
                    if count == 0 {
                        return;
                    }
                    for request in received.drain(..) {
                        self.take(request);
                    }
                }
                () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
                () = clock_reported, if is_idle => {}
            }
        }
    }

    fn observe_clocks(&mut self) {
        let time = calendar::majority_time(self.raft_node, self.context.world.clock.boot());
        let replicated = self.raft_node.shared.replicated.lock();
        self.lender.observe_clocks(&replicated.state, time.map(|time| time.reached));
    }

    fn take(&mut self, request: SlotRequest) {
        panic_point("slot");
        // A rejection needs no log entry, so Raft cannot stop a deposed leader from giving one by a limit
        // that has since been raised.
        if matches!(request, SlotRequest::Ask(..) | SlotRequest::Approve(..))
            && self.is_leader_lease_expired()
        {
            return request.refuse();
        }

        let ticket = Ticket(self.next);
        self.next += 1;
        let response = match request {
            SlotRequest::Ask(from, batch, reply) => {
                self.responders.insert(ticket, Responder::Ask(reply));
                self.lender.submit_batch(from, ticket, batch, self.context.world.clock.mono())
            }
            SlotRequest::Draws(from, report, pace, reply) => {
                let replicated = self.raft_node.shared.replicated.lock();
                let now = self.context.world.clock.mono();
                let queued =
                    self.lender.submit_draws(&replicated.state, &replicated.clock, from, (report, pace), now);
                drop(reply.send(queued));
                None
            }
            SlotRequest::Approve(from, request, reply) => {
                let replicated = self.raft_node.shared.replicated.lock();
                let now = self.context.world.clock.mono();
                drop(reply.send(self.lender.approve(
                    &replicated.state,
                    &replicated.clock,
                    from,
                    request,
                    now,
                )));
                None
            }
            SlotRequest::CancelApproval(from, session, id) => {
                let replicated = self.raft_node.shared.replicated.lock();
                self.lender.cancel_approval(&replicated.state, from, session, id);
                None
            }
            SlotRequest::Register(register, reply) => {
                self.responders.insert(ticket, Responder::Register(reply));
                self.lender.register(ticket, register)
            }
            SlotRequest::Document(change, reply) => {
                self.responders.insert(ticket, Responder::Document(reply));
                self.lender.document(ticket, change)
            }
            SlotRequest::Tenants(change, reply) => {
                self.responders.insert(ticket, Responder::Tenants(reply));
                self.lender.tenants(ticket, change)
            }
            SlotRequest::Accounts(request, reply) => {
                self.responders.insert(ticket, Responder::Accounts(reply));
                self.lender.accounts(&self.raft_node.shared.replicated.lock().state, ticket, request)
            }
        };
        self.deliver(response);
    }

    fn close(&mut self) -> Option<Stamped> {
        let closed = {
            let mut replicated = self.raft_node.shared.replicated.lock();
            let Replicated { state, clock, .. } = &mut *replicated;
            self.lender.close(&*state, clock, || self.context.world.clock.mono())
        };
        self.deliver(closed.replies);
        self.push(closed.pushes);
        closed.entry
    }

    async fn propose(&mut self, entry: Stamped) -> Committed {
        let (responder, done) = ProgressResponder::complete_only();
        let request = self.raft_node.raft.write(Local(Command::Stamped(entry))).with_leader(self.term);
        // A failure drops the responder, so the entry counts as lost.
        if let Err(fatal) = request.responder(responder).await {
            tracing::error!(%fatal, "the Raft core does not accept proposals");
        }
        done
    }

    async fn committed(&mut self, outcome: Option<Outcome>) {
        let Some(Outcome::Stamped(outcome)) = outcome else {
            // Rejected, fenced, or lost in a leader change.
            let replies = self.lender.failed();
            self.deliver(replies);
            if !self.lender.in_flight() {
                sleep(RETRY_INTERVAL).await;
            }
            return;
        };
        let closed = {
            let replicated = self.raft_node.shared.replicated.lock();
            self.lender.applied(&outcome, &replicated.state)
        };
        self.deliver(closed.replies);
        self.push(closed.pushes);
    }

    fn deliver(&mut self, replies: impl IntoIterator<Item = TicketReply>) {
        for (ticket, reply) in replies {
            // The caller may have stopped waiting, which is harmless.
            match (self.responders.remove(&ticket), reply) {
                (Some(Responder::Ask(to)), Reply::Batch(response)) => drop(to.send(response)),
                (Some(Responder::Register(to)), Reply::Session(response)) => drop(to.send(response)),
                (Some(Responder::Document(to)), Reply::Document(response)) => drop(to.send(response)),
                (Some(Responder::Tenants(to)), Reply::Tenants(response)) => drop(to.send(response)),
                (Some(Responder::Accounts(to)), Reply::Accounts(response)) => drop(to.send(response)),
                _ => debug_assert!(false, "each ticket is answered once, with its own kind"),
            }
        }
    }

    fn push(&self, pushes: Vec<(RaftId, Push)>) {
        for (to, push) in pushes {
            match push {
                Push::Recall(_) => tracing::debug!(target: HISTORY, "leases recalled"),
                Push::Changed(_) => tracing::debug!(target: HISTORY, "changed limits announced"),
            }
            self.context.push(self.raft_node, to, &push);
        }
    }
}
