//! Detects a second cluster among this node's peers. Each of the two enforces every quota separately, and
//! neither notices the other through Raft.
//!
//! A node learns a peer's cluster ID from each incoming handshake. Two clusters that were created separately
//! never call each other, so each member also probes its configured peers that are not members, and the
//! leader probes members that do not respond. A healthy cluster sends no probes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use config::ids::NodeName;
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::peer::Target;
use crate::peer::probe::PeerState;

const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Probes until the replica stops. A non-voter leaves that to the voters.
pub(crate) async fn run(context: Arc<Context>, raft_node: Arc<RaftNode>) {
    if raft_node.raft_id.is_non_voter() {
        return;
    }
    context.lifecycle.foreign_nodes.remove_cluster(raft_node.cluster_id);
    loop {
        sleep(PROBE_INTERVAL).await;
        let targets = suspects(&context, &raft_node);
        let states = join_all(targets.iter().map(|target| context.peers.probe(target))).await;
        for (target, state) in targets.iter().zip(states) {
            match state {
                PeerState::Member { cluster_id } => observe(&context, &target.name, cluster_id),
                PeerState::Empty { .. } | PeerState::NotRunning => {
                    context.lifecycle.foreign_nodes.remove(&target.name)
                }
                PeerState::Bootstrapping | PeerState::Unknown { .. } => {}
            }
        }
    }
}

/// Records that `peer` belongs to `cluster_id`.
pub(crate) fn observe(context: &Context, peer: &NodeName, cluster_id: u128) {
    let foreign_nodes = &context.lifecycle.foreign_nodes;
    let own = context.raft_node().map(|raft_node| raft_node.cluster_id);
    if own == Some(cluster_id) {
        return foreign_nodes.remove(peer);
    }
    if !foreign_nodes.insert(peer, cluster_id, context.world.clock.boot()) {
        return;
    }
    let cluster = format!("{cluster_id:032x}");
    match own {
        Some(_) => tracing::error!(%peer, cluster, "split brain: a peer belongs to another cluster"),
        None => tracing::info!(%peer, cluster, "a member of a cluster has connected"),
    }
}

/// The nodes that may belong to another cluster.
fn suspects(context: &Context, raft_node: &RaftNode) -> Vec<Target> {
    let mut addresses: BTreeMap<NodeName, String> = context.file.cluster.peers.clone();
    addresses.remove(&context.file.name);
    let members = raft_node.trusted_members().into_iter().filter_map(|it| Some((it.raft_id?.0, it)));
    let responsive = raft_node.is_leader().then(|| raft_node.responsive_members(PROBE_INTERVAL));
    for (id, member) in members {
        if responsive.as_ref().is_some_and(|responsive| !responsive.contains(&id)) {
            addresses.insert(member.name, member.address);
        } else {
            addresses.remove(&member.name);
        }
    }
    addresses.into_iter().map(|(name, address)| Target { name, address, raft_id: None }).collect()
}
