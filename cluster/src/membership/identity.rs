//! The identity file, which records the node and cluster that a data directory belongs to.

use std::io;
use std::path::{Path, PathBuf};

use config::node::NodeFile;
use state::codec::{self, Kind};
use state::ids::RaftId;
use world::World;
use world::fatal::Fatal;

use crate::blocking::blocking;
use crate::peer::message::control::IdentityV1;
use crate::raft::offline;

/// The file's name in the data directory.
pub const IDENTITY: &str = "identity";

/// Why a node cannot start on an existing data directory.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(
        "the data directory belongs to node {stored:?}, but the node configuration names {configured:?}: \
         use this node's own data directory, or set `name` to {stored:?} if the node was renamed"
    )]
    OtherNode { stored: String, configured: String },
    #[error(
        "this node (Raft ID {raft_id}) was removed from cluster {cluster_id:032x}, so its data directory \
         can no longer be used. Move it aside and start this node with an empty one; it rejoins if \
         `cluster.peers` lists a member"
    )]
    Removed { raft_id: u64, cluster_id: u128 },
    #[error(
        "the data directory belongs to voter {stored:?}, and a non-voter would delete it: use an empty one. \
         To turn a voter into a non-voter, remove it with `quorumgate cluster leave` first"
    )]
    OfVoter { stored: String },
    #[error("the data directory belongs to a non-voter: set `cluster.role: non-voter`, or use an empty one")]
    OfNonVoter,
}

impl From<IdentityError> for Fatal {
    fn from(error: IdentityError) -> Self {
        Self::Setup(error.to_string())
    }
}

pub(crate) fn stored(world: &World, path: &Path) -> io::Result<Option<IdentityV1>> {
    let Some(record) = world.disk.read(path)? else { return Ok(None) };
    Ok(Some(codec::decode_stored(codec::open(Kind::Identity, &record)?)?))
}

/// A data directory that the operator may have meant instead of `data`. The Debian package stores its data in
/// `/var/lib/quorumgate/node`, and many node files name the parent. Blocks.
pub(crate) fn find_nearby(world: &World, data: &Path) -> Option<PathBuf> {
    let has_identity = |dir: &Path| {
        let names = world.disk.list(dir).unwrap_or_default();
        if !names.contains(&PathBuf::from(IDENTITY)) {
            return false;
        }
        let Ok(Some(record)) = world.disk.read(&dir.join(IDENTITY)) else { return false };
        codec::open(Kind::Identity, &record).is_ok()
    };
    [data.join("node"), data.parent()?.to_owned()].into_iter().find(|dir| has_identity(dir))
}

/// Deletes what an earlier run of a non-voter left in the data directory. The outer error is a disk failure.
/// Blocks.
pub(crate) fn discard_non_voter(world: &World) -> io::Result<Result<(), IdentityError>> {
    let Some(identity) = stored(world, Path::new(IDENTITY))? else { return Ok(Ok(())) };
    if let Err(error) = check_non_voter(&identity) {
        return Ok(Err(error));
    }
    offline::remove(world)?;
    // Last, so that the next start repeats an interrupted attempt.
    world.disk.remove(Path::new(IDENTITY)).map(Ok)
}

/// Reads a voter's identity file, if there is one. The outer error is a disk failure. Blocks.
pub(crate) fn read(world: &World, name: &str) -> io::Result<Result<Option<IdentityV1>, IdentityError>> {
    let Some(identity) = stored(world, Path::new(IDENTITY))? else { return Ok(Ok(None)) };
    Ok(check_voter(&identity, name).map(|()| Some(identity)))
}

/// Why this node would reject its data directory. `None` also if the identity file is unreadable. Takes no
/// lock and writes nothing, so the node may be running. Blocks.
pub fn identity_conflict(world: &World, node: &NodeFile) -> Option<IdentityError> {
    let identity = stored(world, &node.data.join(IDENTITY)).ok()??;
    if node.is_non_voter() {
        check_non_voter(&identity).err()
    } else {
        check_voter(&identity, node.name.as_str()).err()
    }
}

fn check_non_voter(identity: &IdentityV1) -> Result<(), IdentityError> {
    if !RaftId(identity.raft_id).is_non_voter() {
        return Err(IdentityError::OfVoter { stored: identity.name.clone() });
    }
    Ok(())
}

fn check_voter(identity: &IdentityV1, name: &str) -> Result<(), IdentityError> {
    if RaftId(identity.raft_id).is_non_voter() {
        return Err(IdentityError::OfNonVoter);
    }
    if identity.name != name {
        return Err(IdentityError::OtherNode { stored: identity.name.clone(), configured: name.to_owned() });
    }
    if identity.removed {
        return Err(IdentityError::Removed { raft_id: identity.raft_id, cluster_id: identity.cluster_id });
    }
    Ok(())
}

/// Durable on return.
pub(crate) async fn write(world: &World, identity: &IdentityV1) -> io::Result<()> {
    let disk = world.disk.clone();
    let record = codec::seal(Kind::Identity, &codec::encode(identity))?;
    blocking(world, move || disk.write(Path::new(IDENTITY), &record)).await
}
