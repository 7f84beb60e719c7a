//! Starts the processes of nodes, and restarts those that exit, as a service manager would.

use std::sync::Arc;

use tokio::sync::watch;
use world::fatal::Fatal;

use super::{RESTART_MS, SimulatedCluster};
use crate::history::event::Event;
use crate::history::recorder;
use crate::machine::addresses::{HostNumber, NON_VOTERS};
use crate::machine::clock::MS_NS;
use crate::machine::random::Random;
use crate::machine::world::world;

impl SimulatedCluster {
    pub(super) fn process_ended(&mut self, number: HostNumber, ended: Result<(), Fatal>) {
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

    pub(super) fn start_again_after(&mut self, number: HostNumber, ms: u64) {
        let at = self.start_at.entry(number).or_insert(0);
        *at = (*at).max(self.now + ms * MS_NS);
    }

    pub(super) fn start_due_nodes(&mut self) {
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

    pub(super) fn start_node(&mut self, number: HostNumber) {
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
        self.faults.panics.process_started(number);
        self.process_started(number);
    }
}
