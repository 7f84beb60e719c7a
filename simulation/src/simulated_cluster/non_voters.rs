//! Non-voters, run as Kubernetes runs the pods of a Deployment: each new one has a new name and an empty
//! disk, addresses are reused, and clients reach only those that pass a readiness probe.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use api::cluster::{Health, RaftRole, Status};
use world::fatal::Fatal;

use super::http::SECRET;
use super::members::Members;
use super::operator::Operator;
use super::{RESTART_MS, SimulatedCluster, secret_file};
use crate::faults::{NonVoterFault, Unsynced};
use crate::history::event::Event;
use crate::machine::addresses::{HostNumber, NODES_MAX, NON_VOTERS};
use crate::machine::clock::TrueNs;
use crate::machine::random::Random;

/// How much longer a cluster with non-voters may take to recover: the silence after which a lost one is
/// removed.
pub const REMOVAL_MS: u64 = 22_000;
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// What the operator and the clients know of the non-voters. Clones share it.
#[derive(Clone, Default)]
pub struct Fleet {
    /// The hosts that non-voters may use. Empty in a plan without them.
    pub hosts: Arc<[HostNumber]>,
    /// Those that should run.
    pub wanted: Members,
    /// Those that passed their last readiness probe.
    pub serving: Members,
}

#[derive(Default)]
pub struct Deployment {
    /// The hosts of [`Fleet::wanted`], oldest first.
    by_age: VecDeque<HostNumber>,
    /// The number of the latest pod on each host.
    pods: BTreeMap<HostNumber, u64>,
    created: u64,
    /// Whether any fault other than `scale` has begun.
    pub has_had_failures: bool,
}

impl Deployment {
    /// The node name of the non-voter on a host.
    pub fn name(&self, host: HostNumber) -> String {
        format!("pod-{}", self.pods[&host])
    }
}

impl SimulatedCluster {
    /// Creates non-voters as far as hosts are free, or stops the oldest ones.
    pub(super) fn scale(&mut self, count: usize) {
        while self.deployment.by_age.len() > count {
            let host = self.deployment.by_age.pop_front().expect("it is not empty");
            self.operator.fleet.wanted.remove(host);
            self.operator.fleet.serving.remove(host);
            self.request_shutdown(host);
        }
        let is_free = |host: &HostNumber| {
            !self.hosts[host].is_up()
                && !self.operator.fleet.wanted.contains(*host)
                && !self.faults.is_kept_down(*host)
        };
        let free: Vec<HostNumber> =
            NON_VOTERS.filter(is_free).take(count - self.deployment.by_age.len()).collect();
        for host in free {
            self.deployment.by_age.push_back(host);
            self.operator.fleet.wanted.add(host);
            self.create_pod(host);
            self.start_node(host);
        }
    }

    fn create_pod(&mut self, host: HostNumber) {
        self.deployment.created += 1;
        self.deployment.pods.insert(host, self.deployment.created);
        self.disks[&host].wipe();
        self.disks[&host].put(&secret_file(), SECRET);
    }

    /// Picks up to `count` running non-voters for a fault that lasts until `until`. `None` if none runs.
    pub(super) fn pick_non_voters(&self, count: u8, until: TrueNs) -> Option<Vec<HostNumber>> {
        let mut hosts = self.operator.fleet.wanted.all();
        hosts.retain(|host| self.hosts[host].runs());
        Random::new(self.plan.seed, &format!("non-voters until {until}")).shuffle(&mut hosts);
        hosts.truncate(count.into());
        (!hosts.is_empty()).then_some(hosts)
    }

    pub(super) fn fail_non_voter(&mut self, host: HostNumber, fault: NonVoterFault) {
        match fault {
            NonVoterFault::Killed => self.kill(host),
            NonVoterFault::Lost => {
                self.cut_power(host, Unsynced::Lost);
                self.create_pod(host);
            }
            NonVoterFault::Paused => self.pause(host, true),
            NonVoterFault::Isolated => {}
        }
    }

    pub(super) fn non_voter_ended(&mut self, host: HostNumber, ended: Result<(), Fatal>) {
        let is_wanted = self.operator.fleet.wanted.contains(host);
        // The accounts' invariants excuse unreported usage only after a kill. Without a leader, an exit loses
        // it too.
        if is_wanted || self.deployment.has_had_failures {
            self.recorder.record(Event::ProcessKilled { host });
        }
        let why = ended.as_ref().map_or_else(Fatal::to_string, |()| Event::GRACEFUL_EXIT.to_owned());
        self.recorder.record(Event::ProcessEnded { host, why, bug: ended.is_err() });
        self.recorder
            .record(Event::NonVoterExited { name: self.deployment.name(host), was_removed: is_wanted });
        if is_wanted {
            self.recorder.count("non-voters that started over", 1);
            self.start_again_after(host, RESTART_MS);
        }
    }
}

/// Both directions between these non-voters and every voter.
pub(super) fn links_to_voters(hosts: &[HostNumber]) -> Vec<(HostNumber, HostNumber)> {
    let pairs = hosts.iter().flat_map(|host| (1..=NODES_MAX).map(move |voter| (*host, voter)));
    pairs.flat_map(|(host, voter)| [(host, voter), (voter, host)]).collect()
}

impl Operator {
    /// Sends clients to a non-voter while it serves requests, even if it is degraded.
    pub(super) async fn probe_non_voter(self, host: HostNumber) {
        loop {
            let is_wanted = || self.fleet.wanted.contains(host);
            if is_wanted() && self.health(host).await.is_some_and(|it| it != Health::Unready) && is_wanted() {
                self.fleet.serving.add(host);
            } else {
                self.fleet.serving.remove(host);
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    pub(super) fn record_non_voters(&self, status: &Status) {
        if self.fleet.hosts.is_empty() || status.role != RaftRole::Leader {
            return;
        }
        let listed = || status.members.iter().filter(|member| member.non_voter);
        self.recorder.record(Event::NonVotersListed {
            names: listed().map(|member| member.name.clone()).collect(),
            votes: listed().filter(|member| member.voter).count(),
            others: status.members.len() - listed().count(),
        });
    }

    /// Whether the non-voters in a voter's `status` are exactly those that should run, and all are ready.
    pub(super) async fn are_non_voters_settled(&self, status: &Status) -> bool {
        let listed: Vec<u64> = status.members.iter().filter(|it| it.non_voter).map(|it| it.raft_id).collect();
        let wanted = self.fleet.wanted.all();
        if listed.len() != wanted.len() {
            return false;
        }
        for host in wanted {
            let is_settled = |own: Status| {
                own.health.status == Health::Ready
                    && own.serving_revision == status.serving_revision
                    && own.node.raft_id.is_some_and(|id| listed.contains(&id))
            };
            if !self.status(host).await.is_some_and(is_settled) {
                return false;
            }
        }
        true
    }
}
