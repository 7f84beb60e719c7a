//! Keeps a restored or recovered node from becoming a second cluster beside its peers.
//!
//! The peers are probed before a restore. That misses peers that are stopped, as when a backup is restored on
//! every node, so they are probed again at each start until another node has joined. It listens by then, so
//! of two such nodes at least one sees the other.

use std::path::Path;

use config::ids::NodeName;
use config::node::NodeFile;
use futures_util::future::join_all;
use state::PROTOCOL_MAX;
use state::ids::RaftId;
use tokio::sync::watch;
use world::World;
use world::fatal::Fatal;

use crate::blocking::blocking;
use crate::context::Context;
use crate::credentials;
use crate::peer::probe::{PeerState, check_listening, probe};
use crate::peer::{Identity, Target};

/// An empty file in a data directory that was written by a restore or a recovery.
pub(super) const MARKER: &str = "recovered";

/// Why a new cluster might not be the only one.
#[derive(Debug, thiserror::Error)]
pub enum PeerConflict {
    #[error(
        "Peer {peer} is running as a member of a cluster, and a second cluster would enforce every quota \
         separately. To repair only this node, start it with an empty data directory. To replace the \
         cluster, first stop every node and move its data directory aside."
    )]
    Member { peer: NodeName },
    #[error(
        "Cannot determine whether peer {peer} belongs to a cluster: {reason}. Stop it, or use --force if \
         you are sure that it does not."
    )]
    Unknown { peer: NodeName, reason: String },
}

fn targets(node: &NodeFile) -> Vec<Target> {
    let others = node.cluster.peers.iter().filter(|(name, _)| **name != node.name);
    others
        .map(|(name, address)| Target { name: name.clone(), address: address.clone(), raft_id: None })
        .collect()
}

/// Probes the peers of the stopped `node`. `force` ignores those that do not report their state.
pub(crate) async fn check_offline(world: &World, node: &NodeFile, force: bool) -> Result<(), PeerConflict> {
    // Stopped peers need no certificate, which an installation may issue only later.
    let tls = credentials::secure(world, node, watch::Sender::default()).map(|(tls, _)| tls.borrow().clone());
    let me = Identity { name: node.name.clone(), cluster: None, raft_id: None, protocol_max: PROTOCOL_MAX };

    let targets = targets(node);
    let probes = targets.iter().map(async |target| match &tls {
        Ok(tls) => probe(world, tls, me.clone(), target).await,
        Err(error) => {
            let failed = check_listening(world, &target.address).await.err();
            failed.unwrap_or_else(|| PeerState::Unknown { reason: error.to_string() })
        }
    });

    for (target, state) in targets.iter().zip(join_all(probes).await) {
        let peer = target.name.clone();
        match state {
            PeerState::Member { .. } => return Err(PeerConflict::Member { peer }),
            PeerState::Unknown { reason } if !force => return Err(PeerConflict::Unknown { peer, reason }),
            _ => {}
        }
    }
    Ok(())
}

/// Fails if this node is still the only member of a restored cluster, and a peer belongs to another one.
pub(crate) async fn check_at_start(context: &Context) -> Result<(), Fatal> {
    let Some(raft_node) = context.raft_node().filter(|raft_node| raft_node.raft_id != RaftId::BOOTSTRAP)
    else {
        return Ok(());
    };
    // The first membership operation of such a cluster is a join.
    if !raft_node.shared.replicated.lock().state.members().finished().is_empty() {
        return Ok(());
    }

    let disk = context.world.disk.clone();
    let marker = blocking(&context.world, move || disk.read(Path::new(MARKER))).await;
    if marker.map_err(|error| context.signal.storage("reading the recovery marker", &error))?.is_none() {
        return Ok(());
    }

    let targets = targets(&context.file);
    let states = join_all(targets.iter().map(|target| context.peers.probe(target))).await;
    let is_foreign = |state: &PeerState| match state {
        PeerState::Member { cluster_id } => *cluster_id != raft_node.cluster_id,
        _ => false,
    };
    let Some(index) = states.iter().position(is_foreign) else { return Ok(()) };
    Err(Fatal::Setup(format!(
        "this node was restored or recovered as a new cluster, but peer {} belongs to another cluster, and \
         each would enforce every quota separately. Keep the data directory of one node, and start all \
         others with empty directories",
        targets[index].name
    )))
}
