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
    /// A node reaches every running node to which messages pass both ways, and whatever that one reaches. The majority is
    /// that of the fewest members that the plan can leave, so that no node is wrongly counted as isolated.
    pub(super) fn record_majorities(&mut self) {
        let runs = |node: &HostNumber| self.hosts[node].runs();
        let running: Vec<HostNumber> = (1..=NODES_MAX).filter(runs).collect();
        let mut changed = Vec::new();
        for node in &running {
            let mut reached = BTreeSet::from([*node]);
            let mut next = vec![*node];
            while let Some(from) = next.pop() {
                let passes =
                    |to: &&HostNumber| self.network.passes(from, **to) && self.network.passes(**to, from);
                let more: Vec<HostNumber> =
                    running.iter().filter(|to| !reached.contains(*to)).filter(passes).copied().collect();
                reached.extend(&more);
                next.extend(more);
            }
            let is_alone = reached.len() < self.majority;
            if is_alone != self.alone.contains(node) {
                changed.push((*node, is_alone));
            }
        }
        for host in self.operator.fleet.hosts.iter().filter(|host| runs(host)) {
            let is_linked =
                |voter: &HostNumber| self.network.passes(*host, *voter) && self.network.passes(*voter, *host);
            let is_alone = !running.iter().any(|voter| !self.alone.contains(voter) && is_linked(voter));
            if is_alone != self.alone.contains(host) {
                changed.push((*host, is_alone));
            }
        }
        for (host, is_alone) in changed {
            if is_alone {
                self.alone.insert(host)
            } else {
                self.alone.remove(&host)
            };
            self.recorder.record(Event::Majority { host, reached: !is_alone });
        }
    }
}
