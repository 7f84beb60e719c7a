//! Finds and reads the data that a backup's cluster has written after the backup.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use config::node::NodeFile;
use state::State;
use world::{UnixMs, World};

use super::{DecodedBackup, RestoreError};
use crate::membership::identity::{self, IDENTITY};
use crate::raft::machine::switch_offline;
use crate::raft::offline;
use crate::recover::{OFFLINE_OPERATOR, inherited_index};

/// The contents of a stopped node's data directory that is later than a backup.
pub struct OldData {
    pub path: PathBuf,
    pub state: State,
    index: u64,
    /// False if it descends from an earlier backup, so that a key that it lacks may never have been deleted.
    continues_backup: bool,
}

impl OldData {
    /// A restored cluster repeats log indexes, so they order only directories with the same audit trail. That
    /// trail also records each restore.
    fn recency(&self) -> (Option<UnixMs>, u64) {
        (self.state.audit_trail().iter().map(|entry| entry.at).max(), self.index)
    }
}

/// The time of the last audited request to the admin API.
fn last_request(state: &State) -> Option<UnixMs> {
    let requests = state.audit_trail().iter().filter(|entry| !entry.by.starts_with(OFFLINE_OPERATOR));
    requests.map(|entry| entry.at).max()
}

impl DecodedBackup {
    /// Reads the data directory `data`.
    ///
    /// # Errors
    /// If the directory is unreadable, or is not later than this backup.
    pub async fn read_old_data(&self, world: &World, data: &Path) -> Result<OldData, RestoreError> {
        let unreadable = |source| RestoreError::OldDataUnreadable { data: data.to_owned(), source };
        let not_later = || RestoreError::NotLater { data: data.to_owned() };

        // Locking would create a missing directory.
        world.disk.read(&data.join(IDENTITY)).map_err(unreadable)?.ok_or_else(not_later)?;
        let _lock = world.disk.lock(data).map_err(unreadable)?;
        let mut held = offline::read(world).await.map_err(unreadable)?;
        let index = held.last.map_or(0, |id| id.index);
        switch_offline(&mut held.state, index);

        // A restored cluster repeats log indexes, so only those of the backup's own cluster are comparable.
        let cluster_id = self.info.cluster_id;
        let is_same_cluster = held.state.cluster_id() == Some(cluster_id);
        let reached = if is_same_cluster { Some(index) } else { inherited_index(&held.state, cluster_id) };
        let continues_backup = reached.is_some_and(|reached| reached >= self.info.index);
        let is_later = continues_backup || last_request(&held.state) > last_request(self.state());

        // Unlike the cluster ID, the secret survives earlier restores.
        if held.state.secret() != self.state().secret() || !is_later {
            return Err(not_later());
        }
        Ok(OldData { path: data.to_owned(), state: held.state, index, continues_backup })
    }

    /// Reads the most recent of `directories` that is later than this backup. It opens only the stopped
    /// directories of the backup's cluster and of `node`. The paths must be absolute.
    ///
    /// # Errors
    /// If that directory does not continue the backup, or if one is unreadable and no other is later.
    pub async fn find_old_data(
        &self,
        world: &World,
        node: &NodeFile,
        directories: &[PathBuf],
    ) -> Result<Option<OldData>, RestoreError> {
        let mut newest: Option<OldData> = None;
        let mut failure = None;
        for data in directories {
            let Ok(Some(identity)) = identity::stored(world, &data.join(IDENTITY)) else { continue };
            if identity.cluster_id != self.info.cluster_id && identity.name != node.name.as_str() {
                continue;
            }

            match self.read_old_data(world, data).await {
                Ok(old) => newest = newest.into_iter().chain([old]).max_by_key(OldData::recency),
                Err(RestoreError::NotLater { .. }) => {}
                // The check of the peers reports a node that still runs.
                Err(RestoreError::OldDataUnreadable { source, .. })
                    if source.kind() == ErrorKind::WouldBlock => {}
                Err(error) => failure = Some(error),
            }
        }

        match (newest, failure) {
            (Some(old), _) if !old.continues_backup => Err(RestoreError::Diverged { data: old.path }),
            (None, Some(error)) => Err(error),
            (newest, _) => Ok(newest),
        }
    }
}
