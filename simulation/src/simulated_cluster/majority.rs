//! Which nodes can reach a majority of the members, and whether a majority can write. Invariants need this,
//! and nodes may be wrong about it.

use std::collections::BTreeSet;

use crate::history::event::Event;
use crate::machine::addresses::{HostNumber, NODES_MAX};
use crate::simulated_cluster::SimulatedCluster;

impl SimulatedCluster {
    /// Records when too few disks work for a commit, and when that ends.
    pub(super) fn record_disk_outage(&mut self) {
        let is_writable =
            |node: &HostNumber| self.hosts[node].processes() > 0 && self.disks[node].is_writable();
        let is_active = (1..=NODES_MAX).filter(is_writable).count() < self.majority;
        if is_active != self.is_in_disk_outage {
            self.is_in_disk_outage = is_active;
            self.recorder.record(Event::DiskOutage { is_active });
        }
    }

    /// Records every node that begins or ceases to reach a majority.
    ///
    /// A node reaches every running node to which messages pass both ways, and whatever that one reaches. The
    /// majority is that of the fewest members that the plan can leave, so that no node is wrongly counted as
    /// isolated.
    pub(super) fn record_majorities(&mut self) {
        let runs = |node: &HostNumber| self.hosts[node].runs();
        let running: Vec<HostNumber> = (1..=NODES_MAX).filter(runs).collect();

        let mut changed = Vec::new();
        for node in &running {
            let is_alone = self.reachable_from(*node, &running).len() < self.majority;
            if is_alone != self.alone.contains(node) {
                changed.push((*node, is_alone));
            }
        }

        // A non-voter needs a link to a member that reached a majority at the previous check.
        for host in self.operator.fleet.hosts.iter().filter(|host| runs(host)) {
            let is_alone =
                !running.iter().any(|voter| !self.alone.contains(voter) && self.are_linked(*host, *voter));
            if is_alone != self.alone.contains(host) {
                changed.push((*host, is_alone));
            }
        }

        for (host, is_alone) in changed {
            if is_alone {
                self.alone.insert(host);
            } else {
                self.alone.remove(&host);
            }
            self.recorder.record(Event::Majority { host, reached: !is_alone });
        }
    }

    /// The nodes of `running` that `node` reaches directly or through others, and `node` itself.
    fn reachable_from(&self, node: HostNumber, running: &[HostNumber]) -> BTreeSet<HostNumber> {
        let mut reached = BTreeSet::from([node]);
        let mut unvisited = vec![node];
        while let Some(from) = unvisited.pop() {
            for to in running {
                if !reached.contains(to) && self.are_linked(from, *to) {
                    reached.insert(*to);
                    unvisited.push(*to);
                }
            }
        }
        reached
    }

    fn are_linked(&self, one: HostNumber, other: HostNumber) -> bool {
        self.network.passes(one, other) && self.network.passes(other, one)
    }
}
