//! Offline access to a data directory: creates a log, reads a stopped node's state, and writes a recovered
//! cluster's.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use openraft::EntryPayload;
use state::State;
use state::codec::{self, Kind};
use state::command::Member;
use state::ids::{RaftId, Revision};
use world::World;

use super::backend::{Backend, Loaded, MetaKey, Redb, Write};
use super::check;
use super::log::Image;
use super::snapshot::{Content, SnapshotStore};
use super::types::{
    LeaderId, Local, LogId, Membership, PeerNode, SnapshotMeta, StoredMembership, Vote, term,
};
use crate::blocking::blocking;
use crate::peer::message::log::{LogIdV1, VoteV1};

/// File name of the log store.
pub const STORE: &str = "raft.redb";

/// The Raft state in a data directory.
#[derive(Debug)]
pub struct DiskContents {
    /// The last vote.
    pub vote: Option<Vote>,
    /// The last entry, in the log or in the snapshot.
    pub last: Option<LogId>,
    /// The last entry that this node knew to be committed.
    pub committed: Option<LogId>,
    /// The configuration revision after the committed entries.
    pub(crate) revision_committed: Revision,
    /// The state after all entries.
    pub state: State,
    /// The last membership, committed or not.
    pub membership: Membership,
}

/// A snapshot without a log.
impl From<Content> for DiskContents {
    fn from(Content { meta, state }: Content) -> Self {
        Self {
            vote: None,
            last: meta.last_log_id,
            committed: meta.last_log_id,
            revision_committed: state.revision(),
            state,
            membership: meta.last_membership.membership().clone(),
        }
    }
}

/// Creates an empty log store for a node without an identity, removing the remains of an interrupted attempt.
/// Blocks.
///
/// # Errors
/// The disk failed, or `InvalidData` if a non-empty log exists.
pub fn create(world: &World) -> io::Result<()> {
    let path = Path::new(STORE);
    if !Redb::is_initialized(world, path)? {
        world.disk.remove(path)?;
    }
    if Redb::open(world, path)?.load()? == Loaded::default() {
        return Ok(());
    }
    let text = format!("{STORE} holds a log, but the identity file is missing");
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

/// Deletes the log and the snapshot. Blocks.
pub(crate) fn remove(world: &World) -> io::Result<()> {
    [STORE, super::snapshot::FILE].into_iter().try_for_each(|file| world.disk.remove(Path::new(file)))
}

/// Reads a stopped node's data and applies its whole log, which is what it would commit if it won an
/// election.
///
/// # Errors
/// The disk failed, a record is corrupt, or the log does not continue the snapshot.
pub async fn read(world: &World) -> io::Result<DiskContents> {
    let disk = world.clone();
    let image =
        blocking(world, move || Image::read(Redb::open_existing(&disk, Path::new(STORE))?.load()?)).await?;
    let Content { meta, mut state } = SnapshotStore::new(world.clone()).load().await?.unwrap_or_default();

    let mut membership = meta.last_membership.membership().clone();
    let mut last = meta.last_log_id;
    let committed = image.committed.max(last);
    let mut revision_committed = state.revision();

    for stored in image.entries.values() {
        let entry = stored.entry()?;
        let id = entry.log_id;
        if last.is_some_and(|last| id.index <= last.index) {
            continue;
        }
        let expected = last.map_or(0, |last| last.index + 1);
        if id.index != expected {
            let text = format!("found entry {} after the snapshot, expected entry {expected}", id.index);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }

        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(Local(command)) => drop(state.apply(id.index, term(&id), command)),
            EntryPayload::Membership(next) => membership = next.clone(),
        }
        last = Some(id);
        if last <= committed {
            revision_committed = state.revision();
        }
    }

    Ok(DiskContents { vote: image.vote, last, committed, revision_committed, state, membership })
}

/// Writes the data of a new cluster `cluster_id` whose only member is `me`, and returns that member's Raft
/// ID. The state is taken from `held`, including the configuration and all spent and leased tokens.
///
/// The recovery occupies the next log index, in a new term, so the Raft ID is one that the old cluster never
/// assigned.
pub(crate) async fn write_recovered(
    world: &World,
    held: DiskContents,
    cluster_id: u128,
    me: Member,
) -> io::Result<RaftId> {
    let DiskContents { vote, last, mut state, .. } = held;

    // A term above the maximum may be why the cluster has no leader, so the new cluster must not inherit it.
    let terms = last.map(|id| term(&id)).into_iter().chain(vote.map(|vote| vote.leader_id.term));
    let term_last = terms.filter(|term| *term < check::TERM_MAX).max().unwrap_or(0);
    let log_id = LogId { leader_id: (term_last + 1).into(), index: last.map_or(1, |id| id.index + 1) };
    let id = log_id.index;

    let node = PeerNode { name: me.name.as_str().to_owned(), address: me.address.clone() };
    let membership = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, node)]));
    let membership = membership.map_err(io::Error::other)?;
    state.reset_membership(cluster_id, RaftId(id), me);
    let last_membership = StoredMembership::new(Some(log_id), membership);
    let meta = SnapshotMeta { last_log_id: Some(log_id), last_membership };

    let vote = Vote { leader_id: LeaderId { term: term_last + 1, voted_for: id }, committed: false };
    let log_id_record = codec::seal(Kind::LogId, &codec::encode(&LogIdV1::from(log_id)))?;
    let writes = vec![
        Write::Set(MetaKey::Vote, codec::seal(Kind::Vote, &codec::encode(&VoteV1::from(vote)))?),
        Write::Set(MetaKey::Purged, log_id_record.clone()),
        Write::Set(MetaKey::Committed, log_id_record),
    ];

    let disk = world.clone();
    // The log comes first: after an interruption, it keeps a node from joining another cluster on top of the
    // snapshot.
    blocking(world, move || Redb::open(&disk, Path::new(STORE))?.write(&writes)).await?;
    SnapshotStore::new(world.clone()).store(Content { meta, state }).await?;
    Ok(RaftId(id))
}
