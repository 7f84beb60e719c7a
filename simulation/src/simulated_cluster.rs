//! The simulated cluster: steps nodes, upstreams, clients and an operator one millisecond at a time, and
//! injects the faults of a plan.

mod api_keys;
mod billing;
mod bodies;
mod ca;
mod certificates;
mod clients;
mod crash_loop;
mod endpoint_sets;
mod extra_hosts;
mod fault_clients;
mod faults;
mod http;
mod listeners;
mod load_balancer;
mod majority;
mod members;
mod metered;
mod node_file;
mod non_member;
mod non_voters;
mod operator;
mod provider;
mod recovery;
mod reinit;
mod scripts;
mod tenants;
mod trials;
mod upstream;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use world::fatal::Fatal;
use world::hooks;

use crate::faults::ProviderFault;
use crate::history::endpoint_sets::RING_SIZE;
use crate::history::event::Event;
use crate::history::recorder::{self, Recorder};
use crate::machine::addresses::{
    CLIENTS, FIRST_CLIENT, HostNumber, NODES_MAX, NON_VOTERS, OPERATOR, PROVIDER, client_host, upstream_host,
    upstream_ports,
};
use crate::machine::clock::{self, MS_NS, TrueNs};
use crate::machine::disk::SimDisk;
use crate::machine::host::{Host, HostPanic};
use crate::machine::network::Network;
use crate::machine::random::Random;
use crate::machine::world::world;
use crate::plan::Plan;
use crate::revision::costs::CostSources;
use crate::revision::{self, Revision, access};
use crate::setup::client::{ClientPlan, Spread};
use crate::setup::{CLIENTS_MAX, DEFAULT_START};
use clients::{Behaviour, Kind, NewClient, REQUEST_TIMEOUT, Shared};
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
use upstream::{Upstream, UpstreamFaults};

/// The deadline for bootstrapping the cluster.
const FORM_MS_MAX: u64 = 30_000;
/// The deadline is this much later for each API key.
const FORM_MS_PER_KEY: u64 = 50;
/// After the last fault, every node is ready within this time.
const CONVERGE_MS_MAX: u64 = 20_000;
/// The default of `limits.drain_timeout`.
pub const DRAIN_TIMEOUT_MS: u64 = 30_000;
/// Clients that may start within a millisecond.
const NEW_CLIENTS_MAX: usize = CLIENTS_MAX + 256;
/// How often to recompute which nodes can reach a majority.
const MAJORITIES_EVERY_MS: u64 = 10;
/// A node that has changed its version has restarted and contacted the leader by then.
const UPGRADE_EVERY_MS: u64 = 4_000;
/// Connections that a fault silenced have been replaced this long after the recovery.
const SETTLE_MS: u64 = 5_000;
/// The panic point in a node's account actor.
const ACCOUNT_ACTOR: &str = "accounts";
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
        let founders: Vec<HostNumber> = (1..=setup.nodes).collect();
        let members = Members::default();
        founders.iter().for_each(|founder| members.add(*founder));
        let fleet =
            Fleet { hosts: NON_VOTERS.filter(|_| plan.has_non_voters()).collect(), ..Fleet::default() };
        let nodes: Vec<HostNumber> = (1..=NODES_MAX).chain(fleet.hosts.iter().copied()).collect();
        let upstreams = setup.upstreams();
        let others = (0..upstreams.len()).map(upstream_host).chain([PROVIDER, OPERATOR, CLIENTS]);
        let hosts = nodes.iter().copied().chain(others).map(|number| {
            let host = Host::new(number, seed);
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
        let operator = Operator {
            ca: ca::Ca {
                start: setup.start,
                network: network.clone(),
                recorder: recorder.clone(),
                members: members.clone(),
                state: Arc::default(),
            },
            has_certificates: plan.has_certificates(),
            network: network.clone(),
            recorder: recorder.clone(),
            setup: Arc::new(setup.clone()),
            api_keys: Arc::new(api_keys::of_plan(plan)),
            faults_end_ms: plan.faults_end_ms().min(plan.for_ms - plan.calm_ms),
            founders,
            members,
            fleet,
            orders: Arc::default(),
            billing_orders: Arc::default(),
            changed_tenants: plan.changed_tenants(),
            renames: Arc::new(revision::renames::all(&setup.gateway)),
            wiped: watch::Sender::default(),
            trials: Arc::default(),
            formed: Arc::default(),
            calm: Arc::default(),
            recovered: Arc::default(),
            converged: Arc::default(),
            audit_due: Arc::default(),
            audited: Arc::default(),
        };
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
        let formed = self.operator.formed.clone();
        let form_ms_max = FORM_MS_MAX + FORM_MS_PER_KEY * self.operator.api_keys.len() as u64;
        while !formed.load(Ordering::Relaxed) {
            if self.now > form_ms_max * MS_NS {
                return Err(Aborted::NotFormed);
            }
            self.step(&mut each)?;
        }
        let begun = self.now;
        self.start_clients();
        let calm_from = begun + (self.plan.for_ms - self.plan.calm_ms) * MS_NS;
        let ends = begun + self.plan.for_ms * MS_NS;
        let settle_ms = if self.plan.faults.is_empty() { 0 } else { SETTLE_MS };
        let mut faults = std::mem::take(&mut self.plan.faults).into_iter().peekable();
        while self.now < calm_from {
            while let Some(fault) = faults.next_if(|next| begun + next.at_ms * MS_NS <= self.now) {
                self.begin(&fault);
            }
            self.step(&mut each)?;
        }
        self.end_all_faults();
        self.recorder.record(Event::Calm);
        self.operator.calm.store(true, Ordering::Relaxed);
        let converged = self.operator.converged.clone();
        let calm_since = self.now;
        let removal_ms = if self.operator.fleet.hosts.is_empty() { 0 } else { non_voters::REMOVAL_MS };
        // A node that stops waits for its responses.
        let logged_ms = self.plan.setup.longest_logged_response_ms();
        let drain_ms = self.plan.setup.drain_delay_ms + if logged_ms > 0 { DRAIN_TIMEOUT_MS } else { 0 };
        while !(converged.load(Ordering::Relaxed) && self.operator.recovered.load(Ordering::Relaxed)) {
            if self.now > calm_since + (CONVERGE_MS_MAX + removal_ms + drain_ms) * MS_NS {
                return Err(Aborted::NotConverged);
            }
            self.step(&mut each)?;
        }
        let settled = self.now + settle_ms * MS_NS;
        // The clients start a millisecond late.
        while self.now <= ends + MS_NS {
            self.step(&mut each)?;
        }
        self.shared.stop.store(true, Ordering::Relaxed);
        drop(self.new_clients.take());
        let timeout_ms = u64::try_from(REQUEST_TIMEOUT.as_millis()).expect("a few seconds");
        let last = self.now + (logged_ms + timeout_ms + 1_000) * MS_NS;
        while self.now < last && self.hosts[&CLIENTS].is_up() {
            self.step(&mut each)?;
        }
        if self.plan.setup.has_accounts() {
            self.audit(settled, &mut each)?;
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
            recorder::now_runs(number, self.now);
            let host = self.hosts.get_mut(&number).expect("a host that was listed");
            // All simulated nodes share the panic points, so one is armed only while its node runs.
            let is_armed = self.faults.panics.contains(&number);
            if is_armed {
                hooks::arm(ACCOUNT_ACTOR.to_owned(), 1);
            }
            let ended = host.run_until(self.now)?;
            if is_armed && hooks::disarm(ACCOUNT_ACTOR) == 0 {
                self.faults.panics.remove(&number);
                self.recorder.record(Event::AccountActorPanicked { host: number });
            }
            if self.disks.get(&number).is_some_and(SimDisk::take_failure) {
                self.recorder.record(Event::DiskFailed { host: number });
            }
            if self.disks.get(&number).is_some_and(SimDisk::is_cut) {
                // The machine lost power first, so the process's result does not count.
                self.power_was_cut(number);
            } else if let Some(ended) = ended {
                self.process_ended(number, ended);
            }
        }
        recorder::now_runs(0, self.now);
        if (self.now / MS_NS).is_multiple_of(MAJORITIES_EVERY_MS) {
            self.record_majorities();
            self.record_disk_outage();
            self.record_wall_clocks();
        }
        each(&self.recorder, self.now)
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

    fn process_ended(&mut self, number: HostNumber, ended: Result<(), Fatal>) {
        let Some(disk) = self.disks.get(&number) else { return };
        disk.process_ended();
        if NON_VOTERS.contains(&number) {
            return self.non_voter_ended(number, ended);
        }
        // A setup error, such as the data directory of a removed member, would recur after a restart.
        let is_permanent = matches!(ended, Err(Fatal::Setup(_)));
        let (why, bug) = match ended {
            Ok(()) => (Event::GRACEFUL_EXIT.to_owned(), false),
            Err(why) => (why.to_string(), !self.faults.explains_exit(number, &why)),
        };
        self.recorder.record(Event::ProcessEnded { host: number, why, bug });
        if is_permanent {
            self.operator.members.remove(number);
            self.recorder.count("members that left", 1);
            self.restart_stranded_nodes();
        } else {
            self.start_again_after(number, RESTART_MS);
        }
    }

    /// Restarts, with a node file that lists the current members, every node that has no cluster state and
    /// whose peers have all left. Such a node would try to join forever.
    fn restart_stranded_nodes(&mut self) {
        let members = self.operator.members.all();
        let knows_a_member = |node: &HostNumber| {
            let mut peers = self.peers.get(node).into_iter().flatten();
            peers.any(|peer| peer != node && members.contains(peer))
        };
        let is_stranded = |node: &HostNumber| !self.recorder.has_state(*node) && !knows_a_member(node);
        let stranded: Vec<HostNumber> = members.iter().copied().filter(is_stranded).collect();
        if members.len() > 1 {
            stranded.into_iter().for_each(|node| self.request_shutdown(node));
        }
    }

    fn start_again_after(&mut self, number: HostNumber, ms: u64) {
        let at = self.start_at.entry(number).or_insert(0);
        *at = (*at).max(self.now + ms * MS_NS);
    }

    fn start_due_nodes(&mut self) {
        let due: Vec<HostNumber> =
            self.start_at.iter().filter(|(_, at)| **at <= self.now).map(|(number, _)| *number).collect();
        for number in due {
            if self.faults.is_kept_down(number) {
                continue;
            }
            self.start_at.remove(&number);
            self.start_node(number);
        }
    }

    fn start_node(&mut self, number: HostNumber) {
        let members = self.operator.members.all();
        let non_voter = NON_VOTERS.contains(&number).then(|| self.deployment.name(number));
        if self.hosts[&number].is_up()
            || (non_voter.is_some() && !self.operator.fleet.wanted.contains(number))
        {
            return;
        }
        let file = self.node_file(number, non_voter);
        let host = self.hosts.get_mut(&number).expect("a node's host");
        self.network.power_on(number);
        let random = Random::new(self.plan.seed, &format!("node {number} life {}", host.processes()));
        let world =
            world(number, self.network.clone(), host.clock().clone(), self.disks[&number].attach(), random);
        let (stop, stop_signal) = watch::channel(0);
        self.stops.insert(number, stop);
        self.peers.insert(number, members);
        recorder::now_runs(number, self.now);
        // Simulated threads share a runtime, so a removed non-voter starts over in a new process.
        let node = node::run_once(world, Arc::new(file), stop_signal, watch::channel(()).1);
        host.start(self.now, async { node.await.map(drop) });
        self.recorder.record(Event::ProcessStarted { host: number, process: host.processes() });
        self.process_started(number);
    }

    fn start_upstreams(&mut self) {
        let clocks: BTreeMap<_, _> =
            self.disks.keys().map(|number| (*number, self.hosts[number].clock().clone())).collect();
        let revisions = &self.plan.setup.gateway;
        let quotas = revisions.iter().flat_map(|revision| revision.plain_quotas());
        let screens = quotas.filter(|quota| quota.is_pre_auth()).map(|quota| quota.name.to_string());
        let screens: Arc<BTreeSet<String>> = Arc::new(screens.collect());
        let mut by_host: BTreeMap<HostNumber, Vec<Upstream>> = BTreeMap::new();
        for (index, (name, faults)) in self.upstream_faults.iter().enumerate() {
            let all = revisions.iter().flat_map(|revision| &revision.document.upstreams);
            let definitions: Vec<_> = all.filter(|it| it.name.as_str() == name).collect();
            let counts = definitions
                .iter()
                .map(|it| if it.endpoint_set.is_some() { RING_SIZE.into() } else { it.endpoints.len() });
            let mut ports = upstream_ports(index);
            ports.end = ports.clone().nth(counts.max().unwrap_or(0)).unwrap_or(ports.end);
            let upstream = Upstream {
                host: upstream_host(index),
                name: name.as_str().into(),
                endpoint: 1,
                has_set: definitions.iter().all(|it| it.endpoint_set.is_some()),
                has_health_check: definitions.iter().any(|it| it.health_check.is_some()),
                ports,
                screens: screens.clone(),
                renames: self.operator.renames.clone(),
                network: self.network.clone(),
                recorder: self.recorder.clone(),
                scripts: self.shared.scripts.clone(),
                records_exchanges: !self.plan.setup.has_only_plain_quotas(),
                seed: self.plan.seed,
                turns: Arc::default(),
                faults: faults.clone(),
                clocks: clocks.clone(),
            };
            by_host.entry(upstream.host).or_default().push(upstream);
        }
        for (host, upstreams) in by_host {
            self.hosts
                .get_mut(&host)
                .expect("an upstream's host")
                .start(self.now, upstream::serve(upstreams));
        }
    }

    fn start_clients(&mut self) {
        let (new_clients, received) = mpsc::channel(NEW_CLIENTS_MAX);
        self.new_clients = Some(new_clients);
        let host = self.hosts.get_mut(&CLIENTS).expect("the clients' host");
        host.start(self.now, clients::run_all(self.shared.clone(), received));
        for (index, client) in self.plan.setup.clients.iter().enumerate() {
            if client.rejection().is_some() {
                continue;
            }
            self.next_client = self.next_client.max(client_host(index) + 1);
            let host = if client.spread == Spread::Balanced { CLIENTS } else { client_host(index) };
            self.start_client(host, self.behaviour(client, client.address(index)), self.shared.clone());
        }
    }

    /// The first revision that has a client's route determines its requests and its token.
    fn behaviour(&self, client: &ClientPlan, address: Ipv4Addr) -> Behaviour {
        let found = revision::first_with(&self.plan.setup.gateway, &client.route);
        let (revision, route) = found.expect("a plan's clients ask for routes of its revisions");
        // A meter that a later revision adds accepts only some paths.
        let has_meter = |revision: &&Revision| {
            revision.document.routes.iter().any(|held| held.name == route.name && held.meter.is_some())
        };
        let metered = self.plan.setup.gateway.iter().find(has_meter);
        let target_in = |revision: &Revision| {
            revision.target_with(&client.route, Some(&client.method), client.model())?.ok()
        };
        let target = metered.and_then(target_in).or_else(|| target_in(revision));
        let mut target = target.expect("the plan's requests match their routes");
        if !client.token.is_genuine() {
            target.claims.clear();
        }

        // Runs of one log must have the same requests, however long their recovery takes.
        let whole_run = client.replay.is_some().then_some((0, self.plan.for_ms));
        Behaviour {
            tenant: client.tenant.clone(),
            client: client.name().to_owned(),
            token: client.token,
            address,
            replay: client.replay.clone(),
            credential: access::credential_sent(&self.plan.setup.gateway, &client.route, client.token),
            target: Arc::new(target),
            every: Duration::from_nanos((client.rate.per_ns / client.rate.tokens).max(1)),
            at_once: client.at_once,
            spread: client.spread,
            protocol: client.protocol,
            is_idempotency_route: route.idempotency_keys.is_some(),
            kind: Kind::Normal,
            tenants: client.tenants,
            responses: client.responses.clone(),
            during_ms: client.during_ms.or(whole_run),
            costs: CostSources::of(&self.plan.setup.gateway, &client.route, client.model()),
        }
    }

    fn start_client(&self, host: HostNumber, behaviour: Behaviour, shared: Shared) {
        let new_clients = self.new_clients.as_ref().expect("clients start before the last fault ends");
        let sent = new_clients.try_send(NewClient { shared, host, behaviour });
        assert!(sent.is_ok(), "there is room for all clients that start within a millisecond");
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
        }
    }
}
