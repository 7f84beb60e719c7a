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

/// The contents of a stopped node's data directory that continues a backup.
pub struct OldData {
    pub path: PathBuf,
    pub state: State,
    index: u64,
}

impl OldData {
    /// A restored cluster repeats log indexes, so they order only directories with the same audit trail. That
    /// trail also records each restore.
    fn recency(&self) -> (Option<UnixMs>, u64) {
        (self.state.audit_trail().iter().map(|entry| entry.at).max(), self.index)
    }
}

impl DecodedBackup {
    /// Reads the data directory `data`.
    ///
    /// # Errors
    /// If the directory is unreadable, or does not continue this backup.
    pub async fn read_old_data(&self, world: &World, data: &Path) -> Result<OldData, RestoreError> {
        let unreadable = |source| RestoreError::OldDataUnreadable { data: data.to_owned(), source };
        let not_later = || RestoreError::NotLater { data: data.to_owned() };

        // Locking would create a missing directory.
        world.disk.read(&data.join(IDENTITY)).map_err(unreadable)?.ok_or_else(not_later)?;
        let _lock = world.disk.lock(data).map_err(unreadable)?;
        let mut held = offline::read(world).await.map_err(unreadable)?;
        let index = held.last.map_or(0, |id| id.index);
        switch_offline(&mut held.state, index);

        // Unlike the cluster ID, the secret survives earlier restores.
        if held.state.secret() != self.state().secret() || index < self.info.index {
            return Err(not_later());
        }
        Ok(OldData { path: data.to_owned(), state: held.state, index })
    }

    /// Reads the most recent of `directories` that continues this backup. It opens only the stopped
    /// directories of the backup's cluster and of `node`. The paths must be absolute.
    ///
    /// # Errors
    /// If such a directory is unreadable, and no other continues the backup.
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

        match failure {
            Some(error) if newest.is_none() => Err(error),
            _ => Ok(newest),
        }
    }
}
