//! The simulated operator: bootstraps the cluster, applies revisions, changes the membership, polls every
//! node's status, and detects when the cluster has recovered. It uses only the admin API.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ::config::ids::PlanName;
use api::cluster::{
    self, Health, InitQuery, LeaveRequest, OperationStarted, Readiness, ReplaceRequest, Status,
};
use api::config::{self, ChangeOptions, ConfigApplied, ConfigSource, ConfirmQuery};
use api::keys::CreateKeyRequest;
use api::operators::Role;
use api::revocations::{self, RevokeRequest};
use api::tenants::{self, DataLossQuery, TenantsYaml};
use api::{ApiError, Call, EmptyBody, NoQuery, Operation, Payload};
use tokio::sync::watch;

use super::api_keys;
use super::billing::BillingOrder;
use super::ca::Ca;
use super::http::{AdminError, call_admin_api};
use super::members::Members;
use super::non_voters::Fleet;
use crate::faults::FaultKind;
use crate::history::event::{Event, Holdings};
use crate::history::recorder::Recorder;
use crate::machine::addresses::{self, HostNumber, NODES_MAX, OPERATOR, PROVIDER, SECRET_FILE};
use crate::machine::host::Ended;
use crate::machine::network::Network;
use crate::plan::Plan;
use crate::revision::contracts;
use crate::revision::renames::{self, FirstNames};
use crate::revision::runnable::Trial;
use crate::setup::Setup;

/// The readiness probe, which the admin listener serves beside the versioned API.
const READINESS: Operation<NoQuery, EmptyBody, Readiness> =
    Operation::get("getReadiness", "/readyz", "Get the readiness.", Role::Viewer);

/// Longer than applying a configuration may take.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(32);
/// A node that loses power never responds.
pub(super) const POLL_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// For the records that stand in for the entries of a revision.
const ALLOW_DATA_LOSS: DataLossQuery = DataLossQuery { allow_data_loss: true, dry_run: false };
/// Rounds over all nodes before a membership change is abandoned. Another change may be in progress.
const MEMBERSHIP_ROUNDS: usize = 4;
/// Further members do not vote.
const VOTERS_MAX: usize = 5;
/// Messages that a blocked link held arrive within this time.
const IN_TRANSIT_MAX: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub struct Operator {
    pub network: Network,
    pub recorder: Recorder,
    pub setup: Arc<Setup>,
    pub api_keys: Arc<Vec<CreateKeyRequest>>,
    /// When the last fault ends, from the start of the traffic.
    pub faults_end_ms: u64,
    pub founders: Vec<HostNumber>,
    pub members: Members,
    /// In a plan with a liveness check, the only nodes that get its changes. Another might never respond.
    pub majority: Option<Vec<HostNumber>>,
    pub fleet: Fleet,
    /// Runs in the operator's process, if `has_certificates`.
    pub ca: Ca,
    pub has_certificates: bool,
    /// Executed in order, one at a time.
    pub orders: Arc<Mutex<VecDeque<Order>>>,
    /// Those that have not started. They run concurrently.
    pub billing_orders: Arc<Mutex<Vec<BillingOrder>>>,
    /// The tenants whose records belong to the plan's `tenant` faults.
    pub changed_tenants: BTreeSet<String>,
    pub renames: Arc<FirstNames>,
    /// See [`revoked_iss`].
    pub revoked_iss: Option<String>,
    pub plan_renames: Arc<FirstNames<PlanName>>,
    /// Whether the cluster starts on the previous protocol.
    has_upgrades: bool,
    /// The wiped node that started last.
    pub wiped: watch::Sender<Option<HostNumber>>,
    /// The number of trials started.
    pub trials: Arc<AtomicU64>,
    /// The cluster is bootstrapped and serves its first revision.
    pub formed: Arc<AtomicBool>,
    /// All faults have ended.
    pub calm: Arc<AtomicBool>,
    /// The time of the recovery has been recorded.
    pub recovered: Arc<AtomicBool>,
    /// Every node is ready, all serve the same revision, and nothing is on trial.
    pub converged: Arc<AtomicBool>,
    /// The traffic has ended, and nodes have had time to report it.
    pub audit_due: Arc<AtomicBool>,
    /// All usage has been read since.
    pub audited: Arc<AtomicBool>,
}

/// An operator action that a fault triggers.
#[derive(Clone, Copy, Debug)]
pub enum Order {
    /// Apply the next revision.
    Revision,
    /// Apply a change on trial, and never confirm it.
    Trial { within_ms: u64, is_canary: bool },
    /// Revoke the tokens of [`revoked_tenant`].
    Revoke(u64),
    /// Remove a member.
    Leave(HostNumber),
    /// Replace the member `old` with `new`, which has joined or is about to.
    Replace { old: HostNumber, new: HostNumber },
    /// Add, replace or remove a certificate.
    Certificate { number: u8, is_added: bool },
    /// Write the next generation of the endpoint sets.
    Rollout,
}

/// The tenant of an [`Order::Revoke`].
pub fn revoked_tenant(number: u64) -> String {
    format!("revoked-{number}")
}

/// The issuer that every [`Order::Revoke`] names: one that the plan renames. `None`: they name no issuer.
///
/// During an upgrade, such a rename loses the revocations, which the operator's `allow_data_loss` would permit.
pub fn revoked_iss(plan: &Plan) -> Option<&str> {
    let iss = renames::renamed_iss(&plan.setup.gateway)?;
    let first = &plan.setup.gateway[0];
    let is_used = first.document.routes.iter().any(|route| first.sends_tokens_of(route, iss));
    let has_upgrade = plan.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Upgrade { .. }));
    (is_used && !has_upgrade).then_some(iss)
}

/// Executes orders until all faults have ended, and then only monitors.
pub async fn operate(operator: Operator) -> Ended {
    if operator.has_certificates {
        tokio::spawn(operator.ca.clone().serve());
        tokio::spawn(operator.clone().watch_certificates());
    }
    operator.bootstrap().await;
    operator.formed.store(true, Ordering::Relaxed);

    for node in 1..=NODES_MAX {
        tokio::spawn(operator.clone().poll_status(node));
    }
    for host in operator.fleet.hosts.iter() {
        tokio::spawn(operator.clone().probe_non_voter(*host));
    }
    tokio::spawn(operator.clone().measure_recovery());
    tokio::spawn(operator.clone().watch_convergence());
    tokio::spawn(operator.clone().watch_listeners());
    tokio::spawn(operator.clone().use_tcp_route());
    tokio::spawn(operator.clone().init_wiped_nodes());
    if operator.setup.has_reports() {
        tokio::spawn(operator.clone().report_jobs());
    }
    if operator.setup.gateway.iter().any(|revision| !revision.document.cached_upstreams().is_empty()) {
        tokio::spawn(operator.clone().purge_caches());
    }

    if operator.setup.has_accounts() || !operator.changed_tenants.is_empty() {
        tokio::spawn(operator.clone().execute_billing_orders());
    }
    if operator.setup.has_accounts() {
        tokio::spawn(operator.clone().watch_usage());
        tokio::spawn(operator.clone().watch_current_usage());
    }

    // Orders that have not started by now are dropped. The cluster completes changes in progress by itself.
    tokio::select! {
        biased;
        () = operator.faults_ended() => {}
        () = operator.execute_orders() => {}
    }
    for order in operator.orders().drain(..) {
        operator
            .recorder
            .skip(format!("the operator action {order:?}, which was still queued when the faults ended"));
    }
    std::future::pending().await
}

impl Operator {
    /// `members` are the nodes that bootstrap the cluster.
    pub(super) fn new(
        plan: &Plan,
        network: &Network,
        recorder: &Recorder,
        members: Members,
        fleet: Fleet,
    ) -> Self {
        let setup = &plan.setup;
        let ca = Ca {
            start: setup.start,
            network: network.clone(),
            recorder: recorder.clone(),
            members: members.clone(),
            state: Arc::default(),
        };

        Self {
            ca,
            has_certificates: plan.has_certificates(),
            network: network.clone(),
            recorder: recorder.clone(),
            setup: Arc::new(setup.clone()),
            api_keys: Arc::new(api_keys::of_plan(plan)),
            faults_end_ms: plan.faults_end_ms().min(plan.for_ms - plan.calm_ms),
            founders: members.all(),
            members,
            majority: plan.liveness.as_ref().map(|liveness| liveness.majority.clone()),
            fleet,
            orders: Arc::default(),
            billing_orders: Arc::default(),
            changed_tenants: plan.changed_tenants(),
            renames: Arc::new(renames::all(&setup.gateway)),
            plan_renames: Arc::new(renames::all_plans(&setup.gateway)),
            has_upgrades: plan.has_upgrades(),
            revoked_iss: revoked_iss(plan).map(str::to_owned),
            wiped: watch::Sender::default(),
            trials: Arc::default(),
            formed: Arc::default(),
            calm: Arc::default(),
            recovered: Arc::default(),
            converged: Arc::default(),
            audit_due: Arc::default(),
            audited: Arc::default(),
        }
    }

    pub(super) fn orders(&self) -> MutexGuard<'_, VecDeque<Order>> {
        self.orders.lock().expect("the lock is not poisoned")
    }

    async fn faults_ended(&self) {
        while !self.calm.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn execute_orders(&self) {
        let mut revision = 0;
        let mut generation = 0;
        loop {
            let order = self.orders().front().copied();
            match order {
                Some(Order::Revision) if revision + 1 < self.setup.gateway.len() => {
                    revision += 1;
                    self.apply(revision).await;
                }
                Some(Order::Trial { within_ms, is_canary }) => {
                    self.start_trial(revision, within_ms, is_canary).await;
                }
                Some(Order::Certificate { number, is_added }) => {
                    self.change_certificate(number, is_added).await
                }
                Some(Order::Rollout) => {
                    generation += 1;
                    self.write_endpoint_sets(generation).await;
                }
                Some(Order::Revoke(number)) => self.revoke(number, revision).await,
                Some(order @ Order::Leave(node)) => {
                    let request = LeaveRequest { node: Some(node_name(node)) };
                    self.change_members(order, &cluster::LEAVE.with_body(&request)).await;
                }
                Some(order @ Order::Replace { old, new }) => {
                    let request = ReplaceRequest { old: node_name(old), new: node_name(new) };
                    self.change_members(order, &cluster::REPLACE.with_body(&request)).await;
                }
                Some(Order::Revision) => self.recorder.skip("a revision after the last one".to_owned()),
                None => {}
            }

            self.orders().pop_front();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Sends a request that changes something.
    pub(super) async fn send<R: Payload>(&self, node: HostNumber, call: &Call<R>) -> Result<R, AdminError> {
        call_admin_api(&self.network, OPERATOR, node, call, CHANGE_TIMEOUT).await
    }

    /// The member for attempt number `turn`, round-robin.
    pub(super) fn member(&self, turn: usize) -> HostNumber {
        let nodes = self.majority.clone().unwrap_or_else(|| self.members.all());
        nodes[turn % nodes.len()]
    }

    pub(super) async fn status(&self, node: HostNumber) -> Option<Status> {
        match call_admin_api(&self.network, OPERATOR, node, &cluster::STATUS.call(), POLL_TIMEOUT).await {
            Err(AdminError::Api(error @ ApiError::InvalidResponse { .. })) => panic!("node {node}: {error}"),
            status => status.ok(),
        }
    }

    pub(super) async fn is_ready(&self, node: HostNumber) -> bool {
        self.health(node).await == Some(Health::Ready)
    }

    pub(super) async fn health(&self, node: HostNumber) -> Option<Health> {
        let readiness = call_admin_api(&self.network, OPERATOR, node, &READINESS.call(), POLL_TIMEOUT).await;
        readiness.ok().map(|readiness| readiness.status)
    }

    async fn bootstrap(&self) {
        let init = cluster::INIT.with_query(&InitQuery::default());
        while self.send(self.founders[0], &init).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }

        for node in &self.founders {
            while !self.status(*node).await.is_some_and(|status| self.has_all_members(&status)) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }

        self.write_endpoint_sets(0).await;
        self.apply(0).await;
        self.import_api_keys().await;
        for node in &self.founders {
            while !self.is_ready(*node).await {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    fn has_all_members(&self, status: &Status) -> bool {
        let members: Vec<_> = status.members.iter().filter(|member| !member.non_voter).collect();
        let voters = members.iter().filter(|member| member.voter).count();
        let nodes = self.members.all();
        let named = nodes.iter().all(|node| members.iter().any(|member| member.name == node_name(*node)));
        named && members.len() == nodes.len() && voters == members.len().min(VOTERS_MAX)
    }

    /// Sends a membership change to each node in turn, until one accepts it.
    async fn change_members(&self, order: Order, call: &Call<OperationStarted>) {
        for _ in 0..MEMBERSHIP_ROUNDS {
            for node in self.members.all() {
                if self.send(node, call).await.is_ok() {
                    return self.recorder.count("membership changes started", 1);
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
        self.recorder.count("membership changes rejected", 1);
        self.recorder.skip(format!("the operator action {order:?}, which no node accepted"));
    }

    async fn apply(&self, revision: usize) {
        self.recorder.record(Event::RevisionSent { revision });
        let recorded = self.set_tenants(revision).await;

        // Every other revision is applied on trial, and confirmed long before any wall clock jump could roll
        // it back.
        let is_trial = revision % 2 == 1;
        let options =
            ChangeOptions { confirm_within: is_trial.then(|| "24h".to_owned()), ..ChangeOptions::default() };
        let applied = self.propose(options, revision, Trial::default()).await;

        self.recorder
            .count("configurations that a node could not use", u64::from(!applied.incomplete.is_empty()));
        for host in self.unconfirmed(&applied.unconfirmed) {
            self.recorder.record(Event::RevisionUnconfirmed { host });
        }
        self.recorder.record(Event::RevisionActivated { revision, cluster_revision: applied.revision });
        self.remove_tenants(recorded).await;
        if is_trial {
            self.confirm(applied.revision).await;
        }
    }

    /// Sends a configuration to each node in turn, until the cluster reports that it is active.
    pub(super) async fn propose(
        &self,
        options: ChangeOptions,
        revision: usize,
        trial: Trial,
    ) -> ConfigApplied {
        let mut document = self.setup.gateway[revision].runnable(&self.setup.upstreams(), revision, trial);
        // The cluster rejects the rename of a plan until its protocol switch, which may never come.
        if self.has_upgrades {
            renames::restore_plan_names(&mut document, &self.plan_renames);
        }
        let contracts = contracts::replace(&mut document, &format!("{revision}.{}", trial.number));
        let source = ConfigSource { document, text: None, contracts: contracts.into_iter().collect() };
        // A revision may remove the contract of an earlier one.
        let allow_breaking =
            self.setup.gateway.iter().any(|revision| !revision.document.contracts.is_empty());
        // A revision may remove a calendar quota, or lower a limit so that grants are consumed.
        let allow_data_loss = revision > 0;
        let call = config::apply(&source, ChangeOptions { allow_breaking, allow_data_loss, ..options });

        for turn in revision.. {
            let error = match self.send(self.member(turn), &call).await {
                Ok(applied) => return applied,
                Err(error) => error,
            };
            match error.status() {
                Some(422) if lacks_keys(&error) => {
                    self.recorder.count("configurations rejected for missing keys", 1);
                }
                // The configuration was validated before the run.
                Some(status @ (400 | 415 | 422)) => {
                    panic!("revision {revision} was rejected: {status} {error}")
                }
                _ => {}
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        unreachable!("the loop only exits by returning")
    }

    /// Gives tenants the limits of a revision before it is applied, with tenant records that override both
    /// revisions.
    async fn set_tenants(&self, revision: usize) -> Vec<String> {
        let Some(before) = revision.checked_sub(1).map(|before| &self.setup.gateway[before]) else {
            return Vec::new();
        };
        // These records have no plan, so they would lift a plan's restriction of models.
        if self.setup.gateway.iter().flat_map(|it| &it.document.plans).any(|plan| plan.models.is_some()) {
            return Vec::new();
        }
        let mut limits = self.setup.gateway[revision].limits_by_tenant(before);
        limits.retain(|tenant, _| !self.changed_tenants.contains(tenant));
        if !limits.is_empty() {
            let body = TenantsYaml(serde_json::json!({ "tenants": limits }).to_string());
            self.send_until_done(&tenants::SET_TENANTS.with(&ALLOW_DATA_LOSS, &body)).await;
            self.recorder.count("tenants set", limits.len() as u64);
        }
        limits.into_keys().collect()
    }

    /// Deletes the records, once the active revision has the same limits.
    async fn remove_tenants(&self, ids: Vec<String>) {
        for id in ids {
            self.send_until_done(&tenants::DELETE_TENANT.with_query(&ALLOW_DATA_LOSS).path(&id)).await;
        }
    }

    /// Sends a request to each node in turn, until it succeeds or 404 shows that an earlier attempt did.
    pub(super) async fn send_until_done<R: Payload>(&self, call: &Call<R>) {
        for turn in 0.. {
            match self.send(self.member(turn), call).await {
                Err(error) if error.status() != Some(404) => tokio::time::sleep(RETRY_INTERVAL).await,
                _ => return,
            }
        }
    }

    /// Confirms a trial through each node in turn, until it succeeds or 409 shows that an earlier attempt
    /// did.
    async fn confirm(&self, cluster_revision: u64) {
        let call = config::CONFIRM_CONFIG.with_query(&ConfirmQuery { revision: Some(cluster_revision) });
        for turn in 0.. {
            let Err(error) = self.send(self.member(turn), &call).await else { break };
            match error.status() {
                Some(409) => break,
                Some(status @ 400..=499) => {
                    panic!("revision {cluster_revision} was not confirmed: {status} {error}")
                }
                _ => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
        self.recorder.count("configurations confirmed", 1);
    }

    /// Revokes a tenant's tokens through each node in turn, until it succeeds. `revision` is the active one.
    async fn revoke(&self, number: u64, revision: usize) {
        let tenant = revoked_tenant(number);
        self.recorder.record(Event::RevocationSent { tenant: tenant.clone() });
        if let Some(unconfirmed) = self.stop_api_key(&tenant, number).await {
            return self
                .recorder
                .record(Event::Revoked { tenant, unconfirmed: self.unconfirmed(&unconfirmed) });
        }

        let issuer = self.revoked_iss.as_ref().and_then(|iss| self.setup.gateway[revision].issuer_name(iss));
        let request = RevokeRequest {
            tenant: Some(tenant.clone()),
            issuer: issuer.map(ToString::to_string),
            ..RevokeRequest::default()
        };
        let call = revocations::REVOKE.with_body(&request);
        for turn in 0.. {
            match self.send(self.member(turn), &call).await {
                Ok(revoked) => {
                    return self.recorder.record(Event::Revoked {
                        tenant,
                        unconfirmed: self.unconfirmed(&revoked.unconfirmed),
                    });
                }
                // A node that lags behind may not know the issuer's name yet.
                Err(error) if issuer.is_some() && error.status() == Some(422) => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                // A node that has not joined yet responds with 409.
                Err(error) if matches!(error.status(), Some(400..=408 | 410..=499)) => {
                    panic!("{tenant} was not revoked: {error}")
                }
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// The hosts that may serve stale routes after a change. A non-voter that was removed meanwhile is not
    /// among the `names`.
    pub(super) fn unconfirmed(&self, names: &[String]) -> Vec<HostNumber> {
        names
            .iter()
            .filter_map(|name| addresses::node(name))
            .chain(self.fleet.hosts.iter().copied())
            .collect()
    }

    async fn poll_status(self, node: HostNumber) {
        loop {
            if self.members.contains(node)
                && let Some(status) = self.status(node).await
            {
                self.record_non_voters(&status);
                self.recorder.record(Event::Status {
                    host: node,
                    revision: status.revision,
                    applied: status.applied_index,
                });
                self.recorder.record(Event::Holdings(Holdings {
                    host: node,
                    tokens: status.leases.tokens,
                    cells: status.leases.cells,
                    waiting: status.leases.waiting,
                    buckets: status.stored.buckets,
                    sessions: status.stored.sessions,
                    log_entries: status.stored.log_entries,
                }));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn watch_convergence(self) {
        self.faults_ended().await;
        // A request that was in transit may still arrive.
        tokio::time::sleep(IN_TRANSIT_MAX).await;

        loop {
            let mut settled = Vec::new();
            let nodes = self.members.all();
            for node in &nodes {
                let is_ready = self.is_ready(*node).await;
                let Some(status) = self.status(*node).await else { continue };
                let is_idle = status.membership.operation.is_none();
                if is_ready && self.has_all_members(&status) && is_idle && self.serves_no_trial(*node).await {
                    settled.push(status);
                }
            }

            let agree = settled.windows(2).all(|pair| pair[0].serving_revision == pair[1].serving_revision);
            if settled.len() == nodes.len() && agree && self.are_non_voters_settled(&settled[0]).await {
                let first = &settled[0];
                self.recorder.record(Event::Converged {
                    revision: first.serving_revision.unwrap_or(0),
                    applied: first.applied_index,
                });
                self.converged.store(true, Ordering::Relaxed);
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Whether a node rejected a configuration because it lacks the secret file, or cannot fetch an issuer's
/// JWKS. Another node may accept it. The problem detail is matched by the file name and the URL, which do not
/// depend on its wording.
fn lacks_keys(error: &AdminError) -> bool {
    let AdminError::Api(ApiError::Problem(problem)) = error else { return false };
    let names_the_file = problem.detail.contains(SECRET_FILE);
    names_the_file || problem.detail.contains(&format!("http://127.0.0.{PROVIDER}:"))
}

fn node_name(node: HostNumber) -> String {
    format!("node-{node}")
}
