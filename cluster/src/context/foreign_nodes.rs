//! Peers recently seen to belong to another cluster (split brain). No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use config::ids::NodeName;
use parking_lot::Mutex;

use world::BootNs;

/// Covers two rounds of probes (`membership::split_brain`).
const EXPIRY: Duration = Duration::from_secs(20);
const NODES_MAX: usize = 64;

/// A node of another cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignNode {
    /// The name in its certificate.
    pub name: NodeName,
    pub cluster_id: u128,
}

/// By name: the cluster ID, and when the entry expires.
#[derive(Debug, Default)]
pub(crate) struct ForeignNodes(Mutex<BTreeMap<NodeName, (u128, BootNs)>>);

impl ForeignNodes {
    /// Returns whether the entry is new.
    pub fn insert(&self, name: &NodeName, cluster_id: u128, now: BootNs) -> bool {
        let mut nodes = self.0.lock();
        nodes.retain(|_, (_, expires)| *expires > now);
        let has_room = nodes.len() < NODES_MAX || nodes.contains_key(name);
        has_room && nodes.insert(name.clone(), (cluster_id, now.plus(EXPIRY))).is_none()
    }

    pub fn remove(&self, name: &NodeName) {
        self.0.lock().remove(name);
    }

    /// This node has joined `cluster_id`, so its members are no longer foreign.
    pub fn remove_cluster(&self, cluster_id: u128) {
        self.0.lock().retain(|_, (theirs, _)| *theirs != cluster_id);
    }

    /// Sorted by name.
    pub fn list(&self, now: BootNs) -> Vec<ForeignNode> {
        let nodes = self.0.lock();
        let current = nodes.iter().filter(|(_, (_, expires))| *expires > now);
        current.map(|(name, &(cluster_id, _))| ForeignNode { name: name.clone(), cluster_id }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> NodeName {
        NodeName::parse(text).expect("a valid name")
    }

    #[test]
    fn entries_expire_and_their_number_is_bounded() {
        let nodes = ForeignNodes::default();
        let start = BootNs(0);
        assert!(nodes.insert(&name("n1"), 7, start));
        assert!(!nodes.insert(&name("n1"), 7, start));
        assert_eq!(nodes.list(start), [ForeignNode { name: name("n1"), cluster_id: 7 }]);
        assert_eq!(nodes.list(start.plus(EXPIRY)), []);
        for number in 0..2 * NODES_MAX {
            nodes.insert(&name(&format!("m{number}")), 8, start);
        }
        assert_eq!(nodes.list(start).len(), NODES_MAX);
        nodes.remove_cluster(8);
        assert_eq!(nodes.list(start).len(), 1);
    }
}
