//! Forms the next log entry from the leader's queues.

use std::collections::{BTreeMap, BTreeSet};

use config::protocol::{Feature, ProtocolVersion};
use world::MonoNs;

use super::accounts::PendingAccounts;
use super::approvals::Approvals;
use super::batches::QueuedBatch;
use super::decide::Sizing;
use super::pending::{PendingBatch, PendingEntry};
use super::{Lender, LenderOutput, Reply, Ticket, TicketReply};
use crate::State;
use crate::accounts::AccountsChange;
use crate::approvals::ApprovalsChange;
use crate::clock::ClusterClock;
use crate::command::{Batch, ConfigChange, Register, Stamped};
use crate::draws::DrawsChange;
use crate::ids::{ClusterTime, Key, RaftId};
use crate::lease::{LeaseError, LeaseRequest};
use crate::tenants::TenantsChange;
use crate::times::{FAILOVER_MAX, ns};

/// The requests that are taken from the queues for one entry. They are not validated yet.
#[derive(Default)]
struct Requests {
    document: Option<(Ticket, ConfigChange)>,
    tenants: Option<(Ticket, TenantsChange)>,
    registers: Vec<(Ticket, Register)>,
    batches: Vec<QueuedBatch>,
    accounts: Option<AccountsChange>,
    account_tickets: PendingAccounts,
}

/// An entry that is being formed. Each request either joins it, or gets an immediate reply.
struct Draft {
    entry: Stamped,
    /// The tickets of the requests in `entry`.
    pending: PendingEntry,
    /// Replies that do not wait for the entry.
    replies: Vec<TicketReply>,
    has_rejected_registration: bool,
}

impl Lender {
    /// Takes queued requests, decides on them, and forms the next entry.
    ///
    /// The set of batches is fixed first, and only then does `mono` read the clock
    /// ([`world::Clock::mono`]), so that no reported spend is later than the stamp (rule C4). While
    /// `clock` may not stamp for this term (rule C3), this does nothing, and the requests stay queued.
    ///
    /// # Panics
    /// If no entry may follow those in flight; see [`Lender::next_close`].
    pub fn close(
        &mut self,
        state: &State,
        clock: &mut ClusterClock,
        mono: impl FnOnce() -> MonoNs,
    ) -> LenderOutput {
        assert!(self.pipeline_opens_at().is_some(), "an entry in flight must be applied first");
        if !clock.may_stamp(self.term) {
            return LenderOutput::default();
        }

        let has_priority = self.has_priority();
        let requests = self.take_requests();
        let now = mono();
        let Some(stamp) = clock.stamp(self.term, state.cluster_time(), now) else {
            return LenderOutput::default();
        };
        self.last_stamp = (stamp, now);

        let mut draft = Draft::new(self.term, stamp, now);
        draft.add_registrations(state, requests.registers);
        if let Some((ticket, change)) = requests.document {
            draft.add_config_change(ticket, change);
        }
        if let Some((ticket, change)) = requests.tenants {
            draft.add_tenant_change(ticket, change);
        }
        draft.entry.accounts = requests.accounts;
        draft.pending.accounts = requests.account_tickets;

        let batches = self.accept_batches(state, requests.batches, now, &mut draft.replies);
        self.approvals.forget_settled(state.ledger());
        let mut sizing = Sizing::new(state, &mut self.demands, &self.approvals, stamp, now);
        draft.add_batches(&mut sizing, batches);
        draft.add_constraints(sizing.take_constrained());

        // Draw reports that are not due yet join an entry that is written anyway, unless it changes limits.
        let are_reports_due = self.reports.due().is_some_and(|due| due <= now);
        let has_content = self.took_change || draft.has_quota_commands() || are_reports_due;
        if has_content && !self.took_change {
            draft.entry.draws.reports = self.reports.take();
            sizing.recall_drained_shares(&draft.entry.draws.reports);
        }

        let pushes = sizing.recalls;
        self.demands.prune(now);
        if has_content && !self.took_change && state.protocol().supports(Feature::Approvals) {
            draft.add_approvals(state, &mut self.approvals);
        }
        let mut output = LenderOutput { entry: None, replies: draft.replies, pushes };

        // A rejected registration needs an entry too, because only entries expire idle sessions.
        if has_content || draft.has_rejected_registration {
            self.pace.record(has_priority, now);
            self.pending.push_back(draft.pending);
            output.entry = Some(draft.entry);
        }
        output
    }

    /// Takes the requests for one entry: registrations, and either one change of the configuration or of
    /// tenants, or else batches and account commands.
    fn take_requests(&mut self) -> Requests {
        let mut requests = Requests::default();
        if self.are_registers_due() {
            requests.registers = self.registers.drain(..).collect();
        }

        // Tenant changes take turns with the gateways' requests, so that a bulk import does not delay those.
        let is_turn_of_gateways = self.took_change
            && (self.batches.due().is_some() || self.accounts.is_due() || self.has_reports());
        requests.document = self.documents.pop_front();
        if requests.document.is_none() && !is_turn_of_gateways {
            requests.tenants = self.tenants.pop_front();
        }

        self.took_change = requests.document.is_some() || requests.tenants.is_some();
        if self.took_change {
            // Batches and reports wait for the next entry, so that they are sized by the new limits.
            return requests;
        }

        let is_in_flight = |key| self.pending.iter().any(|entry| entry.keys.contains(&key));
        requests.batches = self.batches.take(is_in_flight);
        (requests.accounts, requests.account_tickets) = self.accounts.take();
        requests
    }

    /// Returns the valid batches, and records their demand. The others get an error in `replies`.
    fn accept_batches(
        &mut self,
        state: &State,
        batches: Vec<QueuedBatch>,
        now: MonoNs,
        replies: &mut Vec<TicketReply>,
    ) -> Vec<QueuedBatch> {
        let mut accepted = Vec::with_capacity(batches.len());
        for batch in batches {
            if let Err(error) = validate_batch(state, &batch, now) {
                replies.push((batch.ticket, Reply::Batch(Err(error))));
                continue;
            }

            self.record_demand(&batch.request, now);
            accepted.push(batch);
        }
        accepted
    }

    fn record_demand(&mut self, request: &LeaseRequest, now: MonoNs) {
        for share in request.shares.iter().flatten() {
            let wants_new_share = share.parts_max > 0;
            if !wants_new_share {
                self.demands.forget(share.key, request.session);
            }
        }

        for item in &request.items {
            self.demands.record(item.key, request.session, item.demand_per_ks, now);
            self.demands.record_over_limit(request.session, item);
        }
    }
}

fn validate_batch(state: &State, batch: &QueuedBatch, now: MonoNs) -> Result<(), LeaseError> {
    let request = &batch.request;
    let session = state.sessions().get(request.session).ok_or(LeaseError::UnknownSession)?;
    if session.node != batch.from {
        return Err(LeaseError::UnknownSession);
    }

    // The ledger would skip this batch. `NotLeader` tells the gateway that the batch is void.
    if request.seq <= session.last_seq {
        return Err(LeaseError::NotLeader);
    }

    // The gateway has timed out, so a grant would go unused.
    if now.since(batch.since) > ns(FAILOVER_MAX) {
        return Err(LeaseError::Overloaded);
    }
    Ok(())
}

impl Draft {
    fn new(term: u64, stamp: ClusterTime, now: MonoNs) -> Self {
        let entry = Stamped {
            term,
            stamp,
            document: None,
            tenants: None,
            accounts: None,
            registers: Vec::new(),
            batches: Vec::new(),
            draws: DrawsChange::default(),
            approvals: ApprovalsChange::default(),
        };
        let pending = PendingEntry {
            document: None,
            tenants: None,
            registers: Vec::new(),
            batches: Vec::new(),
            accounts: PendingAccounts::default(),
            keys: BTreeSet::new(),
            granted_keys: BTreeSet::new(),
            closed_at: now,
        };
        Self { entry, pending, replies: Vec::new(), has_rejected_registration: false }
    }

    /// Whether the entry changes any account, session or bucket.
    fn has_quota_commands(&self) -> bool {
        self.entry.accounts.is_some()
            || !self.entry.registers.is_empty()
            || !self.entry.batches.is_empty()
            || !self.entry.draws.is_empty()
    }

    /// Adds registrations, but rejects those that would give a member more than [`Lender::SESSIONS_MAX`]
    /// sessions.
    fn add_registrations(&mut self, state: &State, registers: Vec<(Ticket, Register)>) {
        let mut added_by_node: BTreeMap<RaftId, usize> = BTreeMap::new();
        for (ticket, register) in registers {
            let is_new_session = !state.sessions().is_registered(&register);
            if is_new_session {
                let added = added_by_node.entry(register.node).or_default();
                if state.sessions().count_of(register.node) + *added >= Lender::SESSIONS_MAX {
                    self.replies.push((ticket, Reply::Session(Err(LeaseError::Overloaded))));
                    self.has_rejected_registration = true;
                    continue;
                }
                *added += 1;
            }

            self.entry.registers.push(register);
            self.pending.registers.push(ticket);
        }
    }

    fn add_config_change(&mut self, ticket: Ticket, change: ConfigChange) {
        self.entry.document = Some(change);
        self.pending.document = Some(ticket);
    }

    fn add_tenant_change(&mut self, ticket: Ticket, change: TenantsChange) {
        self.entry.tenants = Some(change);
        self.pending.tenants = Some(ticket);
    }

    /// Decides on the grants of all batches, and adds the batches that change the ledger.
    fn add_batches(&mut self, sizing: &mut Sizing<'_>, batches: Vec<QueuedBatch>) {
        // All returns are booked before the first grant, so that one gateway can get what another returns.
        for QueuedBatch { request, .. } in &batches {
            sizing.return_shares(request.session, request.shares.as_deref().unwrap_or_default());
        }
        let mut reports_by_batch: Vec<Vec<_>> = Vec::with_capacity(batches.len());
        for QueuedBatch { request, .. } in &batches {
            let reports = request.items.iter().map(|item| sizing.report(request.session, item));
            reports_by_batch.push(reports.collect());
        }

        for (queued, reports) in batches.into_iter().zip(reports_by_batch) {
            let LeaseRequest { session, seq, items, shares } = queued.request;
            let shares = shares.map(|requests| sizing.decide_shares(session, &requests));
            let mut decisions = Vec::with_capacity(items.len());
            for (item, report) in items.iter().zip(reports) {
                decisions.push(sizing.decide(session, item, report));
            }

            let items_to_log = decisions.iter().filter_map(|decided| decided.item.clone()).collect();
            let batch = Batch { session, seq, items: items_to_log, shares };
            self.add_decided_batch(batch, PendingBatch::new(queued.ticket, session, seq, decisions));
        }
    }

    fn add_decided_batch(&mut self, batch: Batch, pending: PendingBatch) {
        // A batch that changes nothing, such as one that is only rejected, need not wait for a commit.
        if batch.items.is_empty() && batch.shares.is_none() {
            self.replies.push(pending.immediate_reply());
            return;
        }

        let leases = batch.items.iter().map(|item| (item.key, item.max > 0));
        let shares =
            batch.shares.iter().flat_map(|shares| &shares.items).map(|item| (item.key, item.parts > 0));
        for (key, is_grant) in leases.chain(shares) {
            self.pending.keys.insert(key);
            if is_grant {
                self.pending.granted_keys.insert(key);
            }
        }
        self.pending.batches.push(pending);
        self.entry.batches.push(batch);
    }

    fn add_constraints(&mut self, keys: Vec<Key>) {
        self.pending.keys.extend(&keys);
        self.entry.draws.constrained = keys;
    }

    /// Call after the last grant is decided.
    fn add_approvals(&mut self, state: &State, approvals: &mut Approvals) {
        let approved = self.pending.granted_keys.iter().map(|key| (*key, approvals.tokens(*key)));
        self.entry.approvals = ApprovalsChange {
            handover: approvals.due_handover(state.ledger()),
            approved: approved.filter(|(_, tokens)| *tokens > 0).collect(),
            constrained: approvals.take_constrained(),
        };
    }
}
