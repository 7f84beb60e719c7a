//! Finds and reads the data that a backup's cluster has written after the backup.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use config::node::NodeFile;
use state::State;
use world::{UnixMs, World};

use super::{DecodedBackup, RestoreError};
use crate::membership::identity::{self, IDENTITY};
use crate::raft::machine::switch_offline;
use crate::raft::offline::{self, DiskContents};
use crate::raft::types::LogId;
use crate::recover::{OFFLINE_OPERATOR, inherited_index};

/// The contents of a stopped node's data directory, or of another backup, that are later than a backup.
pub struct OldData {
    pub path: PathBuf,
    pub state: State,
    last: Option<LogId>,
    /// The node whose directory it is. `None`: it is a backup.
    node: Option<String>,
    voters: BTreeSet<String>,
    /// False if it descends from an earlier backup, so that a key that it lacks may never have been deleted.
    continues_backup: bool,
}

impl OldData {
    fn new(path: &Path, held: DiskContents, node: Option<String>, continues_backup: bool) -> Self {
        let voter_ids = BTreeSet::from_iter(held.membership.voter_ids());
        let voters = held.membership.nodes().filter(|(id, _)| voter_ids.contains(*id));
        let voters = voters.map(|(_, voter)| voter.name.clone()).collect();
        Self { path: path.to_owned(), state: held.state, last: held.last, node, voters, continues_backup }
    }
}

/// The newest [`OldData`] of the backup's cluster, and of each cluster that was restored or recovered from it.
#[derive(Default)]
pub struct LaterData {
    /// One for each cluster, the most recently changed last.
    clusters: Vec<OldData>,
    /// The cluster and the node of each directory that was read.
    read: BTreeSet<(Option<u128>, String)>,
    /// The error of a directory that the search has found.
    unreadable: Option<RestoreError>,
}

impl LaterData {
    pub fn add(&mut self, old: OldData) {
        let cluster_id = old.state.cluster_id();
        self.read.extend(old.node.clone().map(|node| (cluster_id, node)));

        // As in an election, the highest term and index win. No clock is involved, and a deposed leader's
        // long log loses.
        match self.clusters.iter_mut().find(|known| known.state.cluster_id() == cluster_id) {
            Some(known) if known.last < old.last => *known = old,
            Some(_) => {}
            None => self.clusters.push(old),
        }
        // A restored cluster repeats terms and indexes. Its audit trail records the restore.
        self.clusters.sort_by_key(|old| old.state.audit_trail().iter().map(|entry| entry.at).max());
    }

    /// Adds what `found` has of the clusters that are already here.
    pub fn update(&mut self, found: Self) {
        self.read.extend(found.read);
        for old in found.clusters {
            if self.clusters.iter().any(|known| known.state.cluster_id() == old.state.cluster_id()) {
                self.add(old);
            }
        }
    }

    /// The part of a search's result that is safe to use without the operator's choice.
    ///
    /// # Errors
    /// A directory is unreadable, or the most recent one does not continue the backup.
    pub fn checked(mut self) -> Result<Self, RestoreError> {
        if let Some(error) = self.unreadable.take() {
            return Err(error);
        }
        if let Some(newest) = self.clusters.last()
            && !newest.continues_backup
        {
            return Err(RestoreError::Diverged { data: newest.path.clone() });
        }

        self.clusters.retain(|old| old.continues_backup);
        Ok(self)
    }

    /// The most recently changed cluster is the last.
    pub fn clusters(&self) -> &[OldData] {
        &self.clusters
    }

    /// The voters of the last cluster whose directories may be newer. There are none if those of a majority
    /// were read, because every majority has each committed entry.
    pub fn unread_voters(&self) -> Vec<String> {
        let Some(newest) = self.clusters.last() else { return Vec::new() };
        let is_unread = |name: &String| !self.read.contains(&(newest.state.cluster_id(), name.clone()));
        let unread = Vec::from_iter(newest.voters.iter().filter(|name| is_unread(name)).cloned());
        if unread.len() * 2 < newest.voters.len() { Vec::new() } else { unread }
    }
}

/// The time of the last audited request to the admin API.
fn last_request(state: &State) -> Option<UnixMs> {
    let requests = state.audit_trail().iter().filter(|entry| !entry.by.starts_with(OFFLINE_OPERATOR));
    requests.map(|entry| entry.at).max()
}

impl DecodedBackup {
    /// For the restore of an earlier backup of the same cluster.
    pub fn into_old_data(self, path: &Path) -> OldData {
        OldData::new(path, DiskContents::from(self.content), None, true)
    }

    /// Reads the data directory `data`.
    ///
    /// # Errors
    /// If the directory is unreadable, or is not later than this backup.
    pub async fn read_old_data(&self, world: &World, data: &Path) -> Result<OldData, RestoreError> {
        let unreadable = |source| RestoreError::OldDataUnreadable { data: data.to_owned(), source };
        let not_later = || RestoreError::NotLater { data: data.to_owned() };

        // Locking would create a missing directory.
        let identity = identity::stored(world, &data.join(IDENTITY)).map_err(unreadable)?;
        let identity = identity.ok_or_else(not_later)?;
        let _lock = world.disk.lock(data).map_err(unreadable)?;
        let mut held = offline::read(world).await.map_err(unreadable)?;
        switch_offline(&mut held.state, held.last.map_or(0, |id| id.index));

        // A restored cluster repeats log IDs, so only those of the backup's own cluster are comparable.
        let is_same_cluster = held.state.cluster_id() == Some(self.info.cluster_id);
        let continues_backup = if is_same_cluster {
            held.last >= self.content.meta.last_log_id
        } else {
            inherited_index(&held.state, self.info.cluster_id).is_some_and(|index| index >= self.info.index)
        };
        let has_diverged = !is_same_cluster && last_request(&held.state) > last_request(self.state());

        // Unlike the cluster ID, the secret survives earlier restores.
        if held.state.secret() != self.state().secret() || !(continues_backup || has_diverged) {
            return Err(not_later());
        }
        Ok(OldData::new(data, held, Some(identity.name), continues_backup))
    }

    /// Reads those of `directories` that are later than this backup. It opens only the stopped directories of
    /// the backup's cluster, of `node` and of its peers. The paths must be absolute.
    pub async fn find_old_data(&self, world: &World, node: &NodeFile, directories: &[PathBuf]) -> LaterData {
        let mut found = LaterData::default();
        for data in directories {
            let Ok(Some(identity)) = identity::stored(world, &data.join(IDENTITY)) else { continue };
            let is_named = identity.name == node.name.as_str()
                || node.cluster.peers.keys().any(|name| identity.name == name.as_str());
            if identity.cluster_id != self.info.cluster_id && !is_named {
                continue;
            }

            match self.read_old_data(world, data).await {
                Ok(old) => found.add(old),
                Err(RestoreError::NotLater { .. }) => {}
                // The check of the peers reports a node that still runs.
                Err(RestoreError::OldDataUnreadable { source, .. })
                    if source.kind() == ErrorKind::WouldBlock => {}
                Err(error) => found.unreadable = Some(error),
            }
        }
        found
    }
}
