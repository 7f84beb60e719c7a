//! The quota actor: drives the sans-IO lease client with timers, calls to the ledger, and pushes from the
//! leader.
//!
//! It is supervised. A restarted actor voids the old leases and starts a new session, so a crash can lose
//! tokens but never admits too many.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use config::ids::TenantId;
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use state::draws::{DrawReport, ReportPace};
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
use crate::tenant_bounds::{KeyBounds, WaiterPermit};

/// Maximum number of pushes from the leader in the mailbox.
const PUSHES_MAX: usize = 64;

#[allow(clippy::large_enum_variant, reason = "a box would cost each waiting request an allocation")]
pub(super) enum Msg {
    /// From a connection: the request found too few tokens. The node received it at that time.
    Admit(Option<TenantId>, Charges, Payment, BootNs, RpcReplyPort<Verdict>, WaiterPermit),
    /// From a connection: a cost without a reservation.
    ReportedCost(Option<TenantId>, Charge, WaiterPermit),
    /// From a connection: the request took one of the last tokens, or settled a late cost.
    Low(Key),
    /// From a connection: the charge's key is drawn from often.
    Busy(Charge, WaiterPermit),
    /// From a connection: the leader has rejected an approval of a key that has no entry to remember that.
    Rejected(Option<TenantId>, Charge, WaiterPermit),
    /// From a connection: a draw must be reported sooner than the next report was due.
    DrawsDue,
    /// From a task of this actor: the leader has not queued a report of draws.
    ReportFailed,
    /// From the replica: it has applied entries.
    ReplicaChanged(OwnedSemaphorePermit),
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
    SaveLocalShares(RpcReplyPort<SavedShares>),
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
        void_published_tokens(&shared);

        let mut nonce = [0; 16];
        shared.world.rng.fill(&mut nonce);
        let nonce = u128::from_le_bytes(nonce);
        let now = shared.world.clock.boot();
        let mut lease_client = LeaseClient::new(now, nonce, shared.bounds, shared.draws.clone());
        lease_client.restore_local_shares(std::mem::take(&mut *shared.saved_local_shares.lock()));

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

        // A message that can add keys processes the outputs itself, to count those keys against their owner.
        match msg {
            Msg::Admit(_, _, _, _, reply, _) if reply.is_closed() => {}
            Msg::Admit(tenant, charges, _, _, reply, _) if !state.has_room_for(tenant.as_ref(), &charges) => {
                drop(reply.send(Verdict::Overloaded));
            }
            Msg::Admit(tenant, charges, payment, received, reply, permit) => {
                for charge in &charges {
                    state.set_counters(charge);
                }
                let id = state.lease_client.admit(now, charges.clone(), payment, received);
                state.waiting.insert(id, (reply, permit));
                state.process_outputs(&myself, Some((tenant.as_ref(), &charges)));
                return Ok(());
            }
            Msg::ReportedCost(tenant, charge, _permit) => {
                state.on_reported_cost(&myself, tenant.as_ref(), charge, now);
                return Ok(());
            }
            Msg::Busy(charge, _permit) => {
                state.on_busy_key(&myself, charge, now);
                return Ok(());
            }
            Msg::Rejected(tenant, charge, _permit) => {
                state.on_rejected(&myself, tenant.as_ref(), charge, now);
                return Ok(());
            }
            Msg::DrawsDue => state.lease_client.pump(now),
            Msg::ReplicaChanged(_permit) => state.lease_client.pump(now),
            Msg::ReportFailed => state.lease_client.on_report_failed(now),
            Msg::Low(key) => state.lease_client.on_low(now, key),
            Msg::Registered(nonce, result) => state.lease_client.on_registered(now, nonce, result),
            Msg::Replied(session, seq, result) => state.lease_client.on_reply(now, session, seq, result),
            Msg::Timer(at) => state.on_timer(at, now),
            Msg::Pushed(push, _permit) => {
                state.shared.pushed.fetch_add(1, Relaxed);
                state.lease_client.on_pushed(now, push);
            }
            Msg::ViewChanged(view) => state.on_view(&view, now),
            Msg::SaveLocalShares(reply) => drop(reply.send(state.lease_client.save_local_shares(now))),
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

        self.lease_client.set_outage(now, self.shared.ledger.outage(now));
        if let Some(configuration) = &view.configuration {
            self.lease_client.set_outage_rate_limits(configuration.outage_rate_limits());
        }
        self.lease_client.set_replica(&replica);
        self.lease_client.set_limits(now, Arc::clone(&view.limits));
        if !Arc::ptr_eq(&self.shared.limits.load(), &view.limits) {
            self.shared.limits.store(Arc::clone(&view.limits));
        }
        if let Some(until) = lease {
            self.lease_client.set_view_lease(until);
        }
    }

    fn on_reported_cost(
        &mut self,
        myself: &ActorRef<Msg>,
        tenant: Option<&TenantId>,
        charge: Charge,
        now: BootNs,
    ) {
        let counts = Arc::clone(self.shared.counts_of(&charge.quota));
        self.lease_client.set_counters(&charge.quota.name, &counts);

        let charges = Charges::from_iter([charge]);
        let is_recorded = self.has_room_for(tenant, &charges) && self.lease_client.add_debt(now, &charges);
        if !is_recorded {
            counts.undecided();
        }
        self.process_outputs(myself, Some((tenant, &charges)));
    }

    fn on_busy_key(&mut self, myself: &ActorRef<Msg>, charge: Charge, now: BootNs) {
        self.set_counters(&charge);

        let charges = Charges::from_iter([charge]);
        if self.has_room_for(None, &charges) {
            self.lease_client.track_busy(now, &charges);
        }
        self.process_outputs(myself, Some((None, &charges)));
    }

    fn on_rejected(
        &mut self,
        myself: &ActorRef<Msg>,
        tenant: Option<&TenantId>,
        charge: Charge,
        now: BootNs,
    ) {
        self.set_counters(&charge);

        let charges = Charges::from_iter([charge]);
        if self.has_room_for(tenant, &charges) {
            self.lease_client.track_rejected(now, &charges);
        }
        self.process_outputs(myself, Some((tenant, &charges)));
    }

    fn on_timer(&mut self, set_for: BootNs, now: BootNs) {
        // A replaced timer may have sent its message before it was aborted.
        let is_current = self.timer.as_ref().is_some_and(|(at, _)| *at == set_for);
        if is_current {
            self.timer = None;
            self.lease_client.on_timer(now);
        }
    }

    fn on_view(&mut self, view: &View, now: BootNs) {
        let quotas = view.configuration.iter().flat_map(|configuration| &configuration.quotas);
        let limit_ids: BTreeSet<_> = quotas.map(limit_id).collect();
        self.lease_client.on_view(now, &limit_ids, view.members.len());

        if view.leader != self.leader {
            self.leader = view.leader;
            self.lease_client.on_leader_change(now);
        }
    }

    fn set_counters(&mut self, charge: &Charge) {
        self.lease_client.set_counters(&charge.quota.name, self.shared.counts_of(&charge.quota));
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
        self.reap_tasks();

        while let Some(output) = self.lease_client.poll_output() {
            match output {
                Output::Register { nonce, within } => self.spawn_registration(myself.clone(), nonce, within),
                Output::Send { request, within } => self.spawn_batch(myself.clone(), request, within),
                Output::Report(report, pace) => self.spawn_draw_report(myself.clone(), report, pace),
                Output::WakeAt(at) => self.replace_timer(myself.clone(), at),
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

    /// Removes finished tasks, and propagates their panics.
    fn reap_tasks(&mut self) {
        while let Some(ended) = self.tasks.try_join_next() {
            // Without its feeds the actor would get no more messages, so it fails and is restarted.
            if let Err(error) = ended
                && let Ok(panic) = error.try_into_panic()
            {
                std::panic::resume_unwind(panic);
            }
        }
    }

    fn spawn_registration(&mut self, myself: ActorRef<Msg>, nonce: u128, within: Duration) {
        let result = self.shared.ledger.register(nonce);

        let clock = Arc::clone(&self.shared.world.clock);
        self.tasks.spawn(async move {
            let deadline = clock.sleep(within);
            tokio::select! { biased;
                result = result => drop(myself.cast(Msg::Registered(nonce, result))),
                () = deadline => {}
            }
        });
    }

    /// A timeout sends no message, because the lease client's own timer voids the batch.
    fn spawn_batch(&mut self, myself: ActorRef<Msg>, request: LeaseRequest, within: Duration) {
        let LeaseRequest { session, seq, .. } = request;
        self.shared.batches_sent.fetch_add(1, Relaxed);
        let result = self.shared.ledger.request_leases(request);

        let clock = Arc::clone(&self.shared.world.clock);
        self.tasks.spawn(async move {
            let deadline = clock.sleep(within);
            tokio::select! { biased;
                result = result => drop(myself.cast(Msg::Replied(session, seq, result))),
                () = deadline => {}
            }
        });
    }

    fn spawn_draw_report(&mut self, myself: ActorRef<Msg>, report: DrawReport, pace: ReportPace) {
        let queued = self.shared.ledger.report_draws(report, pace);

        let clock = Arc::clone(&self.shared.world.clock);
        let draws = Arc::clone(&self.shared.draws);
        self.tasks.spawn(async move {
            let sent = clock.boot();
            tokio::select! { biased;
                queued = queued => match queued {
                    Ok(()) => draws.approval_gate.record_round_trip(sent, clock.boot()),
                    Err(_) => drop(myself.cast(Msg::ReportFailed)),
                },
                () = clock.sleep(FAILOVER_MAX) => {}
            }
        });
    }

    fn replace_timer(&mut self, myself: ActorRef<Msg>, at: BootNs) {
        let clock = Arc::clone(&self.shared.world.clock);
        let timer = self.tasks.spawn(async move {
            clock.sleep(Duration::from_nanos(at.since(clock.boot()))).await;
            drop(myself.cast(Msg::Timer(at)));
        });
        if let Some((_, old)) = self.timer.replace((at, timer)) {
            old.abort();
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

/// Withdraws the keys of a previous actor. Its tokens must not be spent, because they would never be
/// reported.
fn void_published_tokens(shared: &Shared) {
    let entries = shared.entries.pin_owned();
    for entry in entries.values() {
        entry.cell.new_lease(0, 0);
        entry.rate_share.close(BootNs(0));
    }
    entries.clear();
    drop(entries);

    *shared.keys.lock() = KeyBounds::new(shared.bounds.keys_max);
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
        if myself.cast(Msg::ReplicaChanged(permit)).is_err() {
            return;
        }
    }
}

/// The actor gets only the views that change quotas, tenants, members or the leader.
async fn feed_views(myself: ActorRef<Msg>, mut views: watch::Receiver<Arc<View>>) {
    let mut last_sent = None;
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        let summary = Some((view.revision, view.tenants.changed_at(), view.members.len(), view.leader));
        if last_sent != summary {
            last_sent = summary;
            if myself.cast(Msg::ViewChanged(view)).is_err() {
                return;
            }
        } else {
            // A view that is held keeps its version of all tenants and keys in memory.
            drop(view);
        }

        if views.changed().await.is_err() {
            return;
        }
    }
}
