//! Retires a data directory that was reverted to an earlier copy, such as a VM or volume snapshot.
//!
//! Such a node has forgotten entries that it acknowledged, and possibly a vote, so it must not use its Raft
//! ID again. It marks the directory and exits. At its next start it joins like a node that has lost its disk.
//! The data is deleted only once the cluster has assigned a new Raft ID, which proves that a majority exists
//! without it. Until then, `cluster recover` can still use the data.

use std::io;
use std::path::Path;
use std::sync::Arc;

use config::node::NodeFile;
use world::fatal::Fatal;
use world::{HISTORY, World};

use super::identity::IDENTITY;
use crate::blocking::blocking;
use crate::context::Context;
use crate::raft::network::target;
use crate::raft::offline;

/// A copy of the retired identity file. It has no effect beside another identity, such as that of a recovery.
const MARKER: &str = "reverted";

/// Marks the data directory, and stops the node.
pub(crate) async fn retire(context: &Context) {
    let Ok(_guard) = context.membership.try_lock() else { return };
    if context.signal.raised().is_some() {
        return;
    }
    let disk = context.world.disk.clone();
    let marked = blocking(&context.world, move || {
        disk.write(Path::new(MARKER), &disk.read(Path::new(IDENTITY))?.unwrap_or_default())
    });
    let fatal = match marked.await {
        Ok(()) => Fatal::Restart(format!(
            "the data directory {} lacks log entries that this node had acknowledged, so it was probably \
             reverted to a snapshot. Start this node again: it rejoins as if it had lost its disk, which \
             needs a majority of the other nodes",
            context.file.data.display()
        )),
        Err(error) => context.signal.storage("marking the data as reverted", &error),
    };
    tracing::debug!(target: HISTORY, "reverted disks detected");
    context.signal.raise(fatal);
}

/// Blocks.
pub(crate) fn is_retired(world: &World) -> io::Result<bool> {
    let marker = world.disk.read(Path::new(MARKER))?;
    Ok(marker.is_some() && marker == world.disk.read(Path::new(IDENTITY))?)
}

/// Adds the members in the retired data to `cluster.peers`. The first node of a cluster often lists none.
pub(crate) async fn with_former_peers(world: &World, mut file: Arc<NodeFile>) -> Arc<NodeFile> {
    tracing::warn!(
        "the data directory was reverted to an earlier copy; rejoining the cluster with a new Raft ID"
    );
    // An interrupted `discard` leaves no data.
    let Ok(contents) = offline::read(world).await else { return file };
    for member in contents.membership.nodes().filter_map(|(id, node)| target(*id, node)) {
        if !member.is_non_voter() && member.name != file.name {
            Arc::make_mut(&mut file).cluster.peers.entry(member.name).or_insert(member.address);
        }
    }
    file
}

/// Deletes the data if it is retired. Blocks.
pub(super) fn discard(world: &World) -> io::Result<()> {
    if !is_retired(world)? {
        return Ok(());
    }
    // In this order, the next start repeats an interrupted attempt.
    offline::remove(world)?;
    [IDENTITY, MARKER].into_iter().try_for_each(|file| world.disk.remove(Path::new(file)))
}
