//! Disaster recovery after permanent quorum loss: creates a new cluster from one surviving data directory.
//!
//! ```text
//! old data    snapshot, then the whole log ─▶ state ─┬─ configuration, sessions, buckets, leases: unchanged
//!                                                    └─ a new cluster ID, one new Raft ID, no other member
//! new data    a snapshot of that state, an empty log, a vote; the identity file last, which makes the
//!             directory usable
//! ```
//!
//! Leases of the old cluster stay booked until they expire in cluster time, which was paused in the meantime.
//! So no token that this disk knows to be leased is leased twice. Entries that only the lost disks had are
//! lost. Nodes of the old cluster are rejected because of their cluster ID.
//!
//! The usage that this node has saved without a quorum is booked into the new snapshot, so the new directory
//! needs no journal. The remaining account holders can no longer report, so they are treated as crashed:
//! their leases count as lost.

pub(crate) mod peers;

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use config::columns;
use config::node::NodeFile;
use state::State;
use state::audit::AuditEntry;
use state::command::{Command, Member};
use state::holder::SavedUsage;
use state::ids::{RaftId, Revision};
use state::view::ViewMember;
use world::World;
use world::fatal::{Fatal, FatalSignal};

use crate::blocking::blocking;
use crate::journal_file::{self, JournalFile};
use crate::membership::identity;
pub use crate::membership::identity::IDENTITY;
use crate::peer::message::control::IdentityV1;
use crate::raft::machine::switch_offline;
use crate::raft::offline::{self, DiskContents};
use crate::raft::types::{LogId, term};
use crate::record_file::RecordFile;

/// The subdirectory in which the new cluster's files are staged. While it contains an identity file, the
/// recovery must be completed before the node can start.
pub const FOLDER: &str = "recovering";
/// Begins the operator in the audit entry of a restore or a recovery. No operator's name has a space.
pub(crate) const OFFLINE_OPERATOR: &str = "offline on ";

/// A summary of a stopped node's data, for choosing the most recent disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    pub name: String,
    pub cluster_id: u128,
    pub raft_id: RaftId,
    /// The term and candidate of its last vote.
    pub vote: Option<(u64, u64)>,
    /// Term and index of its last entry. The disk with the highest pair is the most recent.
    pub last: Option<(u64, u64)>,
    /// Term and index of the last entry that it knew to be committed.
    pub committed: Option<(u64, u64)>,
    /// The configuration revision after the committed entries, and after all entries.
    pub revisions: (Revision, Revision),
    /// Members in its last membership.
    pub members: Vec<ViewMember>,
}

/// The result of a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recovered {
    pub old_cluster_id: u128,
    pub cluster_id: u128,
    /// The Raft ID of the only member.
    pub raft_id: RaftId,
    /// The active configuration revision.
    pub revision: Revision,
}

/// Summarizes the data directory of `node`, which must be stopped.
pub async fn inspect(world: &World, node: &NodeFile) -> Result<Inspection, Fatal> {
    let _lock = lock(world, node, &node.data)?;
    let (identity, held) = read(world, node).await?;
    Ok(inspection(identity, &held))
}

/// Stages a new single-node cluster from the data of the stopped `node`. `into` is an empty directory on the
/// disk of `fresh`. The old data is not modified, even on an error.
pub async fn recover(world: &World, fresh: &World, node: &NodeFile, into: &Path) -> Result<Recovered, Fatal> {
    let _lock = lock(world, node, &node.data)?;
    let (identity, mut held) = read(world, node).await?;

    let voters: BTreeSet<u64> = held.membership.voter_ids().collect();
    if voters == BTreeSet::from([identity.raft_id]) {
        return Err(Fatal::Setup(format!(
            "{} is the only voter of its cluster, so no majority is lost: start it with `quorumgate run`",
            node.name
        )));
    }
    if !voters.contains(&identity.raft_id) {
        return Err(Fatal::Setup(format!(
            "{} is not a voter, so its state may be out of date: recover from a voter's data directory",
            node.name
        )));
    }

    let index = held.last.map_or(0, |id| id.index);
    switch_offline(&mut held.state, index);
    let usage = read_saved_usage(world, node).await?;
    usage.book(&mut held.state, RaftId(identity.raft_id), index, world.clock.wall());

    let _fresh_lock = lock(fresh, node, into)?;
    write_cluster(fresh, node, into, held, identity.cluster_id, "cluster recover").await
}

/// Writes a new cluster with the state of `held` and `node` as its only member. `into` is empty, and locked
/// in `world`. The state must need no switch. `action` starts the entry in the audit trail.
pub(crate) async fn write_cluster(
    world: &World,
    node: &NodeFile,
    into: &Path,
    mut held: DiskContents,
    old_cluster_id: u128,
    action: &str,
) -> Result<Recovered, Fatal> {
    let index = held.last.map_or(0, |id| id.index);
    let what = format!("{action}: {}{index}", origin_prefix(old_cluster_id));
    let by = format!("{OFFLINE_OPERATOR}{}", node.name);
    let entry = AuditEntry { at: world.clock.wall(), by, what, refused: None };
    held.state.apply(index, 0, &Command::Audit(entry));

    let mut random = [0; 16];
    world.rng.fill(&mut random);
    let cluster_id = u128::from_le_bytes(random);
    let me = Member { name: node.name.clone(), address: node.cluster.advertise.clone() };
    let revision = held.state.revision();
    let signal = FatalSignal::new(into.to_owned()).0;
    let raft_id = offline::write_recovered(world, held, cluster_id, me)
        .await
        .map_err(|error| signal.storage("writing the recovered state", &error))?;

    let disk = world.disk.clone();
    let marked = blocking(world, move || disk.write(Path::new(peers::MARKER), &[])).await;
    marked.map_err(|error| signal.storage("writing the recovery marker", &error))?;

    // Written last, because it makes the directory usable.
    let new_identity =
        IdentityV1 { cluster_id, raft_id: raft_id.0, name: node.name.to_string(), removed: false };
    identity::write(world, &new_identity)
        .await
        .map_err(|error| signal.storage("writing the identity file", &error))?;

    Ok(Recovered { old_cluster_id, cluster_id, raft_id, revision })
}

fn origin_prefix(cluster_id: u128) -> String {
    format!("cluster {cluster_id:032x} at log index ")
}

/// The last log index of the cluster `cluster_id` that `state` has inherited through restores or recoveries.
pub(crate) fn inherited_index(state: &State, cluster_id: u128) -> Option<u64> {
    let prefix = origin_prefix(cluster_id);
    let mut entries = state.audit_trail().iter().filter(|entry| entry.by.starts_with(OFFLINE_OPERATOR));
    entries.find_map(|entry| entry.what.split_once(prefix.as_str())?.1.parse::<u64>().ok())
}

pub(crate) fn lock(world: &World, node: &NodeFile, dir: &Path) -> Result<Box<dyn Send + Sync>, Fatal> {
    world.disk.lock(dir).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => {
            Fatal::Setup(format!("{} must be stopped, like all other nodes: {error}", node.name))
        }
        _ => FatalSignal::new(dir.to_owned()).0.storage("locking the directory", &error),
    })
}

async fn read(world: &World, node: &NodeFile) -> Result<(IdentityV1, DiskContents), Fatal> {
    let storage =
        |what: &str, error: std::io::Error| FatalSignal::new(node.data.clone()).0.storage(what, &error);
    let identity = identity::read(world, node.name.as_str());
    let identity = identity.map_err(|error| storage("reading the identity file", error))??;
    let identity = identity.ok_or_else(|| {
        let data = node.data.display();
        Fatal::Setup(format!("the data directory {data} belongs to no cluster: there is nothing to recover"))
    })?;

    let held = offline::read(world).await.map_err(|error| storage("reading log and snapshot", error))?;
    if held.state.cluster_id() != Some(identity.cluster_id) {
        return Err(Fatal::Setup(format!(
            "{} has not received the cluster state yet: recover from another node's data directory",
            node.name
        )));
    }
    Ok((identity, held))
}

async fn read_saved_usage(world: &World, node: &NodeFile) -> Result<SavedUsage, Fatal> {
    let unreadable = |name: &str, error: std::io::Error| {
        Fatal::Storage(format!(
            "cannot read {}: {error}. It holds usage that is not billed yet. To recover without billing \
             that usage, move the file out of the data directory",
            node.data.join(name).display()
        ))
    };

    let journal = JournalFile::new(world.clone()).load().await;
    let last_reports = RecordFile::LAST_REPORTS.load(world).await;
    Ok(SavedUsage {
        journal: journal.map_err(|error| unreadable(journal_file::FILE, error))?,
        last_reports: last_reports.map_err(|error| unreadable(RecordFile::LAST_REPORTS.name, error))?,
    })
}

fn inspection(identity: IdentityV1, held: &DiskContents) -> Inspection {
    let place = |id: LogId| (term(&id), id.index);
    let voters: BTreeSet<u64> = held.membership.voter_ids().collect();
    let members = held.membership.nodes().filter_map(|(id, node)| {
        Some(ViewMember {
            raft_id: RaftId(*id),
            name: config::ids::NodeName::parse(&node.name).ok()?,
            address: node.address.clone(),
            voter: voters.contains(id),
        })
    });

    Inspection {
        name: identity.name,
        cluster_id: identity.cluster_id,
        raft_id: RaftId(identity.raft_id),
        vote: held.vote.map(|vote| (vote.leader_id.term, vote.leader_id.voted_for)),
        last: held.last.map(place),
        committed: held.committed.map(place),
        revisions: (held.revision_committed, held.state.revision()),
        members: members.collect(),
    }
}

impl fmt::Display for Inspection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = |place: Option<(u64, u64)>| {
            place.map_or("none".to_owned(), |(term, index)| format!("term {term}, index {index}"))
        };
        let vote =
            self.vote.map_or("none".to_owned(), |(term, node)| format!("term {term}, for Raft ID {node}"));

        writeln!(f, "node       {} (Raft ID {})", self.name, self.raft_id.0)?;
        writeln!(f, "cluster    {:032x}", self.cluster_id)?;
        writeln!(f, "last entry {}", place(self.last))?;
        writeln!(f, "committed  {}", place(self.committed))?;
        writeln!(f, "vote       {vote}")?;
        writeln!(f, "revision   {} committed, {} with all entries", self.revisions.0.0, self.revisions.1.0)?;

        let mut rows = Vec::new();
        for member in &self.members {
            let kind = if member.voter { "voter" } else { "learner" };
            let id = format!("id {}", member.raft_id.0);
            rows.push([member.name.to_string(), id, kind.to_owned(), member.address.to_string()]);
        }
        columns::align(&rows, 0..0).iter().try_for_each(|line| write!(f, "member     {line}"))
    }
}
