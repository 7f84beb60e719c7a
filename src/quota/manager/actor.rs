//! The quota actor: drives the sans-IO lease client with timers, calls to the ledger, and pushes from the leader.
//!
//! It is supervised. A restarted actor voids the old leases and starts a new session, so a crash can lose tokens but never
//! admits too many.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::time::Duration;

use config::ids::TenantId;
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use state::ids::{Key, RaftId, SessionId};
use state::key::limit_id;
use state::lease::{LeaseError, LeaseRequest, LeaseResponse, Push};
use state::replica::LedgerReplica;
use state::times::FAILOVER_MAX;
use state::view::View;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};
use world::BootNs;
use world::hooks::panic_point;

use super::Shared;
use crate::lease_client::{Charges, LeaseClient, Output, Payment, SavedShares, Verdict, WaiterId};
use crate::rule::Charge;
use crate::tenant_bounds::{KeyShares, WaiterPermit};

/// Maximum number of pushes from the leader in the mailbox.
const PUSHES_MAX: usize = 64;

#[allow(clippy::large_enum_variant, reason = "a box would cost each waiting request an allocation")]
pub(super) enum Msg {
    /// From a connection: the request found too few tokens.
    Admit(Option<TenantId>, Charges, Payment, RpcReplyPort<Verdict>, WaiterPermit),
    /// From a connection: a cost without a reservation.
    Report(Option<TenantId>, Charge, WaiterPermit),
    /// From a connection: the request took one of the last tokens, or settled a late cost.
    Low(Key),
    /// From a connection: the charge's key is drawn from often.
    Busy(Charge, WaiterPermit),
    /// From a connection: a draw must be reported sooner than the next report was due.
    DrawsDue,
    /// From a task of this actor: the leader has not queued a report of draws.
    ReportFailed,
    /// From the replica: it has applied entries.
    Applied(OwnedSemaphorePermit),
    /// From a task of this actor: the ledger's reply to a registration.
    Registered(u128, Result<SessionId, LeaseError>),
    /// From a task of this actor: the ledger's reply to a batch.
    Replied(SessionId, u64, Result<LeaseResponse, LeaseError>),
    /// From this actor's timer, with the instant for which it was set.
    Timer(BootNs),
    /// From the leader.
    Pushed(Push, OwnedSemaphorePermit),
    /// From the replica: the view changed.
    ViewChanged(Arc<View>),
    /// From the node, when it shuts down.
    Drain(RpcReplyPort<()>),
    /// From the node, after the drain.
    SaveShares(RpcReplyPort<SavedShares>),
}

pub(super) struct QuotaManagerActor;

pub(super) struct State {
    shared: Arc<Shared>,
    lease_client: LeaseClient,
    replicas: watch::Receiver<Arc<LedgerReplica>>,
    waiting: BTreeMap<WaiterId, (RpcReplyPort<Verdict>, WaiterPermit)>,
    draining: Vec<RpcReplyPort<()>>,
    timer: Option<(BootNs, AbortHandle)>,
    /// Requests to the ledger, timers and feeds. They are aborted with the actor.
    tasks: JoinSet<()>,
    /// The leader in the last view.
    leader: Option<RaftId>,
}

impl Actor for QuotaManagerActor {
    type Msg = Msg;
    type State = State;
    type Arguments = Arc<Shared>;

    async fn pre_start(
        &self,
        myself: ActorRef<Msg>,
        shared: Arc<Shared>,
    ) -> Result<State, ActorProcessingErr> {
        // Tokens of a previous actor must not be spent, because they would never be reported.
        let entries = shared.entries.pin_owned();
        for entry in entries.values() {
            entry.cell.new_lease(0, 0);
            entry.share.close(BootNs(0));
        }
        entries.clear();
        drop(entries);
        *shared.keys.lock() = KeyShares::new(shared.bounds.keys_max);
        let mut nonce = [0; 16];
        shared.world.rng.fill(&mut nonce);
        let nonce = u128::from_le_bytes(nonce);
        let now = shared.world.clock.boot();
        let mut lease_client = LeaseClient::new(now, nonce, shared.bounds, shared.draws.clone());
        lease_client.restore_local_shares(std::mem::take(&mut *shared.saved_shares.lock()));
        let mut tasks = JoinSet::new();
        tasks.spawn(feed_pushes(myself.clone(), Arc::clone(&shared)));
        tasks.spawn(feed_views(myself.clone(), shared.views.clone()));
        let replicas = shared.ledger.replicas();
        tasks.spawn(feed_replicas(myself.clone(), replicas.clone()));
        let mut state = State {
            replicas,
            shared,
            lease_client,
            waiting: BTreeMap::new(),
            draining: Vec::new(),
            timer: None,
            tasks,
            leader: None,
        };
        state.process_outputs(&myself, None);
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<Msg>,
        msg: Msg,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        panic_point("quotas");
        let now = state.shared.world.clock.boot();
        state.follow_replica(now);
        match msg {
            Msg::Admit(_, _, _, reply, _) if reply.is_closed() => {}
            Msg::Admit(tenant, charges, _, reply, _) if !state.has_room_for(tenant.as_ref(), &charges) => {
                drop(reply.send(Verdict::Overloaded));
            }
            Msg::Admit(tenant, charges, payment, reply, permit) => {
                for charge in &charges {
                    state
                        .lease_client
                        .set_counters(&charge.quota.name, state.shared.counts_of(&charge.quota));
                }
                let id = state.lease_client.admit(now, charges.clone(), payment);
                state.waiting.insert(id, (reply, permit));
                state.process_outputs(&myself, Some((tenant.as_ref(), &charges)));
                return Ok(());
            }
            Msg::Report(tenant, charge, _permit) => {
                let counts = Arc::clone(state.shared.counts_of(&charge.quota));
                state.lease_client.set_counters(&charge.quota.name, &counts);
                let charges = Charges::from_iter([charge]);
                let is_recorded = state.has_room_for(tenant.as_ref(), &charges)
                    && state.lease_client.add_debt(now, &charges);
                if !is_recorded {
                    counts.undecided();
                }
                state.process_outputs(&myself, Some((tenant.as_ref(), &charges)));
                return Ok(());
            }
            Msg::Busy(charge, _permit) => {
                state.lease_client.set_counters(&charge.quota.name, state.shared.counts_of(&charge.quota));
                let charges = Charges::from_iter([charge]);
                if state.has_room_for(None, &charges) {
                    state.lease_client.track_busy(now, &charges);
                }
                state.process_outputs(&myself, Some((None, &charges)));
                return Ok(());
            }
            Msg::DrawsDue => state.lease_client.pump(now),
            Msg::Applied(_permit) => state.lease_client.pump(now),
            Msg::ReportFailed => state.lease_client.on_report_failed(now),
            Msg::Low(key) => state.lease_client.on_low(now, key),
            Msg::Registered(nonce, result) => state.lease_client.on_registered(now, nonce, result),
            Msg::Replied(session, seq, result) => state.lease_client.on_reply(now, session, seq, result),
            Msg::Timer(at) if state.timer.as_ref().is_some_and(|(set, _)| *set == at) => {
                state.timer = None;
                state.lease_client.on_timer(now);
            }
            Msg::Timer(_) => {}
            Msg::Pushed(push, _permit) => {
                state.shared.pushed.fetch_add(1, Relaxed);
                state.lease_client.on_pushed(now, push);
            }
            Msg::ViewChanged(view) => {
                state.shared.follow_protocol();
                let document = view.configuration.as_ref();
                let quotas: BTreeSet<_> = document.iter().flat_map(|d| &d.quotas).map(limit_id).collect();
                state.lease_client.on_view(now, &quotas, view.members.len());
                if view.leader != state.leader {
                    state.leader = view.leader;
                    state.lease_client.on_leader_change(now);
                }
            }
            Msg::SaveShares(reply) => drop(reply.send(state.lease_client.save_local_shares(now))),
            Msg::Drain(reply) => {
                state.draining.push(reply);
                state.lease_client.drain(now);
            }
        }
        state.process_outputs(&myself, None);
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<Msg>, state: &mut State) -> Result<(), ActorProcessingErr> {
        state.lease_client.drop_all();
        Ok(())
    }
}

impl State {
    /// Passes the newest view and token buckets to the lease client.
    fn follow_replica(&mut self, now: BootNs) {
        // In this order, the view lease is no newer than the limits, and these are no newer than the buckets.
        let lease = self.shared.ledger.view_lease();
        let view = Arc::clone(&self.shared.views.borrow());
        let replica = Arc::clone(&self.replicas.borrow());

        self.lease_client.set_protocol(view.protocol);
        self.lease_client.set_rekeyed_at(BootNs(self.shared.rekeyed_at_ns.load(Acquire)));
        self.lease_client.set_outage(now, self.shared.ledger.outage(now));
        self.lease_client.set_replica(&replica);
        self.lease_client.set_limits(now, Arc::clone(&view.amounts));
        if !Arc::ptr_eq(&self.shared.limits.load(), &view.amounts) {
            self.shared.limits.store(Arc::clone(&view.amounts));
        }
        if let Some(until) = lease {
            self.lease_client.set_view_lease(until);
        }
    }

    fn has_room_for(&self, tenant: Option<&TenantId>, charges: &[Charge]) -> bool {
        self.shared.keys.lock().admits(tenant, charges)
    }

    /// Turns the lease client's outputs into tasks, replies and published entries.
    ///
    /// - `cause`: the tenant and the charges of the request that has just arrived, if one has.
    fn process_outputs(&mut self, myself: &ActorRef<Msg>, cause: Option<(Option<&TenantId>, &[Charge])>) {
        let silent_since = self.lease_client.silent_since().map_or(0, |since| since.0);
        self.shared.silent_since_ns.store(silent_since, Relaxed);
        while let Some(ended) = self.tasks.try_join_next() {
            // Without its feeds the actor would get no more messages, so it fails and is restarted.
            if let Err(error) = ended
                && let Ok(panic) = error.try_into_panic()
            {
                std::panic::resume_unwind(panic);
            }
        }
        while let Some(output) = self.lease_client.poll_output() {
            let myself = myself.clone();
            let clock = Arc::clone(&self.shared.world.clock);
            match output {
                Output::Register { nonce, within } => {
                    let result = self.shared.ledger.register(nonce);
                    self.tasks.spawn(async move {
                        let deadline = clock.sleep(within);
                        tokio::select! { biased;
                            result = result => drop(myself.cast(Msg::Registered(nonce, result))),
                            () = deadline => {}
                        }
                    });
                }
                Output::Send { ask, within } => {
                    let LeaseRequest { session, seq, .. } = ask;
                    self.shared.asked.fetch_add(1, Relaxed);
                    let result = self.shared.ledger.request_leases(ask);
                    self.tasks.spawn(async move {
                        let deadline = clock.sleep(within);
                        tokio::select! { biased;
                            result = result => drop(myself.cast(Msg::Replied(session, seq, result))),
                            () = deadline => {}
                        }
                    });
                }
                Output::Report(report, pace) => {
                    let queued = self.shared.ledger.report_draws(report, pace);
                    self.tasks.spawn(async move {
                        tokio::select! { biased;
                            queued = queued => if queued.is_err() { drop(myself.cast(Msg::ReportFailed)) },
                            () = clock.sleep(FAILOVER_MAX) => {}
                        }
                    });
                }
                Output::WakeAt(at) => {
                    let timer = self.tasks.spawn(async move {
                        clock.sleep(Duration::from_nanos(at.since(clock.boot()))).await;
                        drop(myself.cast(Msg::Timer(at)));
                    });
                    if let Some((_, old)) = self.timer.replace((at, timer)) {
                        old.abort();
                    }
                }
                Output::Resolve(id, verdict) => self.resolve(id, verdict),
                Output::Publish(key, entry) => {
                    self.shared.keys.lock().insert(key, cause);
                    self.shared.entries.pin().insert(key, entry);
                }
                Output::Withdraw(key) => {
                    self.shared.keys.lock().remove(key);
                    self.shared.entries.pin().remove(&key);
                }
                Output::Drained => self.draining.drain(..).for_each(|reply| drop(reply.send(()))),
            }
        }
    }

    fn resolve(&mut self, id: WaiterId, verdict: Verdict) {
        if let Some((reply, permit)) = self.waiting.remove(&id) {
            drop(permit);
            // If the request was cancelled, dropping its reservation returns the tokens.
            drop(reply.send(verdict));
        }
    }
}

async fn feed_pushes(myself: ActorRef<Msg>, shared: Arc<Shared>) {
    let mut pushes = shared.pushes.lock().await;
    let permits = Arc::new(Semaphore::new(PUSHES_MAX));
    // More messages wait in the channel, which is bounded.
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await
        && let Some(push) = pushes.recv().await
    {
        if myself.cast(Msg::Pushed(push, permit)).is_err() {
            return;
        }
    }
}

/// Keeps at most one notice in the mailbox, because the actor always reads the newest version.
async fn feed_replicas(myself: ActorRef<Msg>, mut replicas: watch::Receiver<Arc<LedgerReplica>>) {
    let permits = Arc::new(Semaphore::new(1));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await
        && replicas.changed().await.is_ok()
    {
        if myself.cast(Msg::Applied(permit)).is_err() {
            return;
        }
    }
}

/// Views change with every applied entry. The actor gets only those that change quotas, tenants, members, the
/// leader or the protocol.
async fn feed_views(myself: ActorRef<Msg>, mut views: watch::Receiver<Arc<View>>) {
    let mut last_sent = None;
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        let summary =
            Some((view.revision, view.tenants.changed_at(), view.members.len(), view.leader, view.protocol));
        if last_sent != summary {
            last_sent = summary;
            if myself.cast(Msg::ViewChanged(view)).is_err() {
                return;
            }
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}
