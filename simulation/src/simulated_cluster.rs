//! The simulated cluster: steps nodes, upstreams, clients and an operator one millisecond at a time, and
//! injects the faults of a plan.

mod api_keys;
mod billing;
mod bodies;
mod ca;
mod cache;
mod certificates;
mod clients;
mod crash_loop;
mod deadlines;
mod endpoint_sets;
mod extra_hosts;
mod fault_clients;
mod faults;
mod http;
mod job_queue;
mod listeners;
mod load_balancer;
mod majority;
mod members;
mod metered;
mod node_file;
mod non_member;
mod non_voters;
mod operator;
mod panics;
mod processes;
mod provider;
mod recovery;
mod reinit;
mod scripts;
mod sessions;
mod tcp_clients;
mod tenants;
mod traffic;
mod trials;
mod upstream;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::{mpsc, watch};

use crate::faults::{FaultKind, ProviderFault};
use crate::history::event::Event;
use crate::history::recorder::{self, Recorder};
use crate::machine::addresses::{
    CLIENTS, FIRST_CLIENT, HostNumber, NODES_MAX, NON_VOTERS, OPERATOR, PROVIDER, upstream_host,
};
use crate::machine::clock::{self, MS_NS, TrueNs};
use crate::machine::disk::SimDisk;
use crate::machine::host::{Host, HostPanic};
use crate::machine::network::Network;
use crate::machine::random::Random;
use crate::plan::Plan;
use crate::setup::DEFAULT_START;
use clients::{NewClient, REQUEST_TIMEOUT, Shared};
use faults::ActiveFaults;
use http::SECRET;
use load_balancer::LoadBalancer;
use members::Members;
pub use node_file::HEAD_TIMEOUT_S;
use node_file::secret_file;
use non_voters::{Deployment, Fleet};
use operator::Operator;
use provider::{Provider, ProviderKeys};
use scripts::Scripts;
use upstream::UpstreamFaults;

/// The deadline for bootstrapping the cluster.
const FORM_MS_MAX: u64 = 30_000;
/// The deadline is this much later for each API key.
const FORM_MS_PER_KEY: u64 = 50;
/// After the last fault, every node is ready within this time.
const CONVERGE_MS_MAX: u64 = 20_000;
/// An empty clone is admitted if the original is down at that moment. Once the clone is gone, the leader
/// waits this long for progress before it abandons the join.
const STALLED_JOIN_MS: u64 = 60_000;
/// The default of `limits.drain_timeout`.
pub const DRAIN_TIMEOUT_MS: u64 = 30_000;
/// How often to recompute which nodes can reach a majority.
const MAJORITIES_EVERY_MS: u64 = 10;
/// A node that has changed its version has restarted and contacted the leader by then.
const UPGRADE_EVERY_MS: u64 = 4_000;
/// Connections that a fault silenced have been replaced this long after the recovery.
const SETTLE_MS: u64 = 5_000;
/// A process that exited by itself is restarted after this delay, as a service manager would do.
const RESTART_MS: u64 = 500;

/// Why a run stopped early.
#[derive(Debug, thiserror::Error)]
pub enum Aborted {
    #[error(transparent)]
    Panic(#[from] HostPanic),
    #[error("the cluster did not form within {FORM_MS_MAX} ms")]
    NotFormed,
    #[error("not every node is ready {CONVERGE_MS_MAX} ms after the last fault")]
    NotConverged,
    #[error("not every node is ready {CONVERGE_MS_MAX} ms after all were restarted from their disks")]
    NotRestarted,
    #[error("no node could list the usage {CONVERGE_MS_MAX} ms after the traffic ended")]
    NotAudited,
    #[error("an invariant was violated")]
    Violation,
}

/// All hosts, and their active faults.
pub struct SimulatedCluster {
    now: TrueNs,
    plan: Plan,
    network: Network,
    recorder: Recorder,
    order: Random,
    hosts: BTreeMap<HostNumber, Host>,
    disks: BTreeMap<HostNumber, SimDisk>,
    /// Triggers a node's graceful shutdown.
    stops: BTreeMap<HostNumber, watch::Sender<u32>>,
    /// When a node's process is started again, unless a fault keeps it down.
    start_at: BTreeMap<HostNumber, TrueNs>,
    /// The peers in each node's file.
    peers: BTreeMap<HostNumber, Vec<HostNumber>>,
    /// Nodes that run the previous version.
    older: BTreeSet<HostNumber>,
    /// Until then, no node changes its version.
    upgrades_from: TrueNs,
    faults: ActiveFaults,
    deployment: Deployment,
    majority: usize,
    /// Nodes that cannot reach a majority.
    alone: BTreeSet<HostNumber>,
    /// The last [`Event::DiskOutage`].
    is_in_disk_outage: bool,
    /// The last [`Event::WallClocks`], or `None` if the plan has no accounts.
    wall_minutes: Option<Vec<i64>>,
    /// The faults of each upstream, in the order of the upstreams' hosts.
    upstream_faults: Vec<(String, Arc<Mutex<UpstreamFaults>>)>,
    provider_faults: Arc<Mutex<Vec<ProviderFault>>>,
    shared: Shared,
    operator: Operator,
    next_client: HostNumber,
    /// To the process that runs all clients. `None` once no more clients may start.
    new_clients: Option<mpsc::Sender<NewClient>>,
}

impl SimulatedCluster {
    /// The cluster of a plan, before its first millisecond.
    pub fn new(plan: &Plan, recorder: Recorder) -> Self {
        let seed = plan.seed;
        let setup = &plan.setup;
        let network = Network::new(Random::new(seed, "network"), setup.delay_ms);
        let members = Members::default();
        for founder in 1..=setup.nodes {
            members.add(founder);
        }
        let mut fleet = Fleet::default();
        if plan.has_non_voters() {
            fleet.hosts = NON_VOTERS.collect();
        }

        let nodes: Vec<HostNumber> = (1..=NODES_MAX).chain(fleet.hosts.iter().copied()).collect();
        let upstreams = setup.upstreams();
        let others = (0..upstreams.len()).map(upstream_host).chain([PROVIDER, OPERATOR, CLIENTS]);
        let has_panics = plan.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Panic { .. }));
        let hosts = nodes.iter().copied().chain(others).map(|number| {
            let mut host = Host::new(number, seed);
            if has_panics && number <= NODES_MAX {
                host.survive_injected_panics();
            }
            host.clock().jump_wall(setup.start.as_millisecond() - DEFAULT_START.as_millisecond());
            (number, host)
        });
        let disk = |number: &HostNumber| {
            let disk = SimDisk::new(Random::new(seed, &format!("disk {number}")), setup.sync_ms);
            disk.put(&secret_file(), SECRET);
            (*number, disk)
        };

        let shared = Shared {
            network: network.clone(),
            recorder: recorder.clone(),
            next_number: Arc::new(AtomicU64::new(0)),
            members: members.clone(),
            non_voters: fleet.serving.clone(),
            load_balancer: setup.load_balancer.as_ref().map(|balancer| {
                Arc::new(LoadBalancer::new(balancer, network.clone(), members.clone(), fleet.serving.clone()))
            }),
            provider_keys: ProviderKeys::default(),
            scripts: Scripts::default(),
            seed,
            start: setup.start,
            stop: Arc::new(AtomicBool::new(false)),
        };
        let operator = Operator::new(plan, &network, &recorder, members, fleet);

        Self {
            now: 0,
            plan: plan.clone(),
            network,
            recorder,
            order: Random::new(seed, "order"),
            hosts: hosts.collect(),
            disks: nodes.iter().map(disk).collect(),
            stops: BTreeMap::new(),
            start_at: BTreeMap::new(),
            peers: BTreeMap::new(),
            older: if plan.has_upgrades() { (1..=setup.nodes).collect() } else { BTreeSet::new() },
            upgrades_from: 0,
            faults: ActiveFaults::default(),
            deployment: Deployment::default(),
            // Of the fewest members that the plan leaves.
            majority: usize::try_from(plan.members_min() / 2 + 1).expect("a cluster is small"),
            alone: BTreeSet::new(),
            is_in_disk_outage: false,
            wall_minutes: setup.has_accounts().then(Vec::new),
            upstream_faults: upstreams.into_iter().map(|name| (name, Arc::default())).collect(),
            provider_faults: Arc::default(),
            shared,
            operator,
            next_client: FIRST_CLIENT,
            new_clients: None,
        }
    }

    /// True time since the start.
    pub fn now(&self) -> TrueNs {
        self.now
    }

    /// Bootstraps the cluster, sends traffic while faults are injected, and waits until every node is ready
    /// again and the last client has finished. Calls `each` after every millisecond.
    ///
    /// # Errors
    /// If a process panics, the cluster does not form or recover, or `each` fails.
    pub fn run(
        &mut self,
        mut each: impl FnMut(&Recorder, TrueNs) -> Result<(), Aborted>,
    ) -> Result<(), Aborted> {
        self.bootstrap(&mut each)?;

        let traffic_ends = self.now + self.plan.for_ms * MS_NS;
        let settle_ms = if self.plan.faults.is_empty() { 0 } else { SETTLE_MS };
        let has_empty_clone =
            self.plan.faults.iter().any(|fault| matches!(fault.kind, FaultKind::EmptyClone { .. }));
        self.start_clients();
        self.run_faults(&mut each)?;

        self.wait_for_recovery(if has_empty_clone { STALLED_JOIN_MS } else { 0 }, &mut each)?;
        let settled = self.now + settle_ms * MS_NS;

        self.finish_traffic(traffic_ends, &mut each)?;
        if self.plan.setup.has_accounts() {
            self.audit(settled, &mut each)?;
        }
        Ok(())
    }

    /// Starts every process except the clients, and waits until the operator has formed the cluster.
    fn bootstrap(
        &mut self,
        each: &mut impl FnMut(&Recorder, TrueNs) -> Result<(), Aborted>,
    ) -> Result<(), Aborted> {
        for number in self.operator.founders.clone() {
            self.start_node(number);
        }
        self.start_upstreams();

        let provider = Provider {
            network: self.network.clone(),
            recorder: self.recorder.clone(),
            keys: self.shared.provider_keys.clone(),
            faults: self.provider_faults.clone(),
        };
        self.hosts.get_mut(&PROVIDER).expect("the provider's host").start(0, provider::serve(provider));
        let operator = self.operator.clone();
        self.hosts.get_mut(&OPERATOR).expect("the operator's host").start(0, operator::operate(operator));

        let form_ms_max = FORM_MS_MAX + FORM_MS_PER_KEY * self.operator.api_keys.len() as u64;
        while !self.operator.formed.load(Ordering::Relaxed) {
            if self.now > form_ms_max * MS_NS {
                return Err(Aborted::NotFormed);
            }
            self.step(each)?;
        }
        Ok(())
    }

    /// Takes the faults out of the plan, and injects each at its time until the fault-free period starts.
    fn run_faults(
        &mut self,
        each: &mut impl FnMut(&Recorder, TrueNs) -> Result<(), Aborted>,
    ) -> Result<(), Aborted> {
        let begun = self.now;
        let calm_from = begun + (self.plan.for_ms - self.plan.calm_ms) * MS_NS;
        let mut faults = std::mem::take(&mut self.plan.faults).into_iter().peekable();
        let healthy_from = self.plan.liveness.as_ref().map(|it| begun + it.during_ms.start * MS_NS);
        while self.now < calm_from {
            while let Some(fault) = faults.next_if(|next| begun + next.at_ms * MS_NS <= self.now) {
                self.begin(&fault);
            }
            if healthy_from == Some(self.now) {
                self.begin_liveness_check();
            }
            self.step(each)?;
        }

        self.end_all_faults();
        self.recorder.record(Event::Calm);
        self.operator.calm.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Waits until the operator has seen every node ready and in agreement.
    fn wait_for_recovery(
        &mut self,
        stalled_join_ms: u64,
        each: &mut impl FnMut(&Recorder, TrueNs) -> Result<(), Aborted>,
    ) -> Result<(), Aborted> {
        let removal_ms = if self.operator.fleet.hosts.is_empty() { 0 } else { non_voters::REMOVAL_MS };
        // A node that stops waits for its responses.
        let logged_ms = self.plan.setup.longest_logged_response_ms();
        let drain_ms = self.plan.setup.drain_delay_ms + if logged_ms > 0 { DRAIN_TIMEOUT_MS } else { 0 };
        let deadline = self.now + (CONVERGE_MS_MAX + removal_ms + drain_ms + stalled_join_ms) * MS_NS;

        let converged = self.operator.converged.clone();
        while !(converged.load(Ordering::Relaxed) && self.operator.recovered.load(Ordering::Relaxed)) {
            if self.now > deadline {
                return Err(Aborted::NotConverged);
            }
            self.step(each)?;
        }
        Ok(())
    }

    /// Lets the clients send until `ends`, and then waits for their open requests.
    fn finish_traffic(
        &mut self,
        ends: TrueNs,
        each: &mut impl FnMut(&Recorder, TrueNs) -> Result<(), Aborted>,
    ) -> Result<(), Aborted> {
        // The clients start a millisecond late.
        while self.now <= ends + MS_NS {
            self.step(each)?;
        }
        self.shared.stop.store(true, Ordering::Relaxed);
        drop(self.new_clients.take());

        let logged_ms = self.plan.setup.longest_logged_response_ms();
        let timeout_ms = u64::try_from(REQUEST_TIMEOUT.as_millis()).expect("a few seconds");
        let deadline = self.now + (logged_ms + timeout_ms + 1_000) * MS_NS;
        while self.now < deadline && self.hosts[&CLIENTS].is_up() {
            self.step(each)?;
        }
        Ok(())
    }

    /// Waits until nodes have reported all usage, and until the operator has read it.
    fn audit(
        &mut self,
        not_before: TrueNs,
        each: &mut impl FnMut(&Recorder, TrueNs) -> Result<(), Aborted>,
    ) -> Result<(), Aborted> {
        let due = not_before.max(self.now + self.plan.setup.report_ms() * MS_NS);
        while !self.operator.audited.load(Ordering::Relaxed) {
            if self.now > due + CONVERGE_MS_MAX * MS_NS {
                return Err(Aborted::NotAudited);
            }
            self.operator.audit_due.store(self.now > due, Ordering::Relaxed);
            self.step(each)?;
        }
        Ok(())
    }

    /// Advances by one millisecond.
    fn step(
        &mut self,
        each: &mut impl FnMut(&Recorder, TrueNs) -> Result<(), Aborted>,
    ) -> Result<(), Aborted> {
        self.now += MS_NS;
        clock::SIMULATED_MS.store(self.now / MS_NS, Ordering::Relaxed);
        recorder::now_runs(0, self.now);
        self.network.run_until(self.now);

        self.end_due_faults();
        self.continue_crash_loops();
        self.start_due_nodes();

        let mut numbers: Vec<HostNumber> = self.hosts.keys().copied().collect();
        self.order.shuffle(&mut numbers);
        for number in numbers {
            self.run_host(number)?;
        }

        recorder::now_runs(0, self.now);
        if (self.now / MS_NS).is_multiple_of(MAJORITIES_EVERY_MS) {
            self.record_majorities();
            self.record_disk_outage();
            self.record_wall_clocks();
        }
        each(&self.recorder, self.now)
    }

    /// Runs a host's process up to the current time, and handles its exit or the failure of its disk.
    fn run_host(&mut self, number: HostNumber) -> Result<(), HostPanic> {
        recorder::now_runs(number, self.now);
        let host = self.hosts.get_mut(&number).expect("a host that was listed");

        self.faults.panics.arm(number);
        let ended = host.run_until(self.now);
        for event in self.faults.panics.disarm(number, self.now) {
            let is_fatal = matches!(event, Event::Panicked { is_fatal: true, .. });
            self.recorder.count(if is_fatal { "fatal panics" } else { "panics that a node survives" }, 1);
            self.recorder.record(event);
        }
        let ended = ended?;

        if self.disks.get(&number).is_some_and(SimDisk::take_failure) {
            self.recorder.record(Event::DiskFailed { host: number });
        }
        if self.disks.get(&number).is_some_and(SimDisk::is_cut) {
            // The machine lost power first, so the process's result does not count.
            self.power_was_cut(number);
        } else if let Some(ended) = ended {
            self.process_ended(number, ended);
        }
        Ok(())
    }

    fn record_wall_clocks(&mut self) {
        let Some(recorded) = &mut self.wall_minutes else { return };
        let nodes = self.hosts.range(..=NODES_MAX).map(|(_, host)| host).filter(|host| host.processes() > 0);
        let minutes: Vec<i64> =
            nodes.map(|host| (host.clock().wall_ns() / (60_000 * MS_NS)).cast_signed()).collect();
        if minutes != *recorded {
            recorded.clone_from(&minutes);
            self.recorder.record(Event::WallClocks { minutes });
        }
    }

    /// Adds the network and disk counters to the report.
    pub fn count_network_and_disks(&self) {
        let network = self.network.counts();
        self.recorder.count("connections made", network.connections);
        self.recorder.count("connections refused", network.refused);
        self.recorder.count("connections reset", network.resets);
        self.recorder.count("segments held", network.held);
        self.recorder.count("segments lost", network.lost);
        for disk in self.disks.values() {
            let disk = disk.counts();
            self.recorder.count("power cuts with unsynced bytes", disk.cuts_unsynced);
            self.recorder.count("writes lost", disk.lost_writes);
            self.recorder.count("writes torn", disk.torn_writes);
            self.recorder.count("writes to a full disk", disk.full);
            self.recorder.count("disk errors", disk.errors);
            self.recorder.count("failed syncs that lost pages", disk.lossy_syncs);
        }
    }
}
