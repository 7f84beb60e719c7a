//! Online backups, and restoring one as a new cluster.
//!
//! A backup is the replicated state at one log index, encoded like a snapshot. The state is a copy-on-write
//! clone that is encoded on a thread of its own, so a backup blocks neither the log nor requests, and needs
//! no space on the node's disk.
//!
//! A restore is a [recovery](crate::recover) that starts from the file instead of a data directory. The
//! state of an old protocol is converted as soon as it is read.

mod file;
mod old_data;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use config::node::NodeFile;
use state::tenants::TenantsError;
use state::{PROTOCOL_MAX, State};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::timeout;
use world::World;
use world::fatal::Fatal;

pub use self::file::{BackupInfo, InvalidBackup, Verifier, chunks};
pub use self::old_data::{LaterData, OldData};
use crate::raft::machine::{check_protocol, switch_offline};
use crate::raft::offline::DiskContents;
use crate::raft::snapshot::{CHUNK_BYTES, Content, Decoder};
pub use crate::recover::peers::PeerConflict;
use crate::recover::{self, Recovered};

/// A download that takes longer is aborted, because it keeps an old state in memory and blocks other backups.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_hours(1);
/// Encoded records that wait for the client.
const QUEUE_MAX: usize = 2;
/// The only file that a locked, empty data directory contains.
const LOCK_FILE: &str = "lock";

/// Why a backup was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    #[error("Another backup of this node is in progress. Try again when it has finished.")]
    InProgress,
    #[error(
        "This node cannot confirm that its state is current, because it has no quorum. Start the missing \
         nodes, or stop this one and copy its data directory."
    )]
    NoQuorum,
}

/// Why a backup was not restored. The data directory is unchanged, except after [`RestoreError::Write`].
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("Cannot read {}: {source}", .path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("Cannot use {}: {source}", .path.display())]
    Invalid { path: PathBuf, source: InvalidBackup },
    #[error(
        "The data directory {} is not empty: it contains {}. Move the directory aside, and run this command \
         again.",
        .data.display(),
        .found.display()
    )]
    NotEmpty { data: PathBuf, found: PathBuf },
    #[error(
        "{} is not a data directory of the backup's cluster, or is older than the backup.",
        .data.display()
    )]
    NotLater { data: PathBuf },
    #[error(
        "The most recent old data, in {}, was restored from an earlier backup and has changed since. With \
         --compare, name the data of this backup's cluster, and repeat those changes. Or name that directory: \
         its revocations then stay, and the API keys and operators that it lacks are deleted.",
        .data.display()
    )]
    Diverged { data: PathBuf },
    #[error(
        "Cannot read the old data in {}: {source}. Without it, the restore may undo the revocations after the \
         backup. Name the data directory of another old node with --compare, or pass --allow-data-loss.",
        .data.display()
    )]
    OldDataUnreadable { data: PathBuf, source: io::Error },
    #[error("Cannot move {} aside: {source}", .data.display())]
    MoveAside { data: PathBuf, source: io::Error },
    #[error("Cannot keep the suspensions after the backup. {0}")]
    Suspensions(TenantsError),
    #[error(transparent)]
    Peer(#[from] PeerConflict),
    /// The directory is locked or unusable, or the node is limited to an older protocol.
    #[error(transparent)]
    Node(Fatal),
    #[error("The restore failed: {0}. Empty the data directory before you run this command again.")]
    Write(Fatal),
}

/// Starts to encode a backup, and returns its chunks. `permit` is released when the last one is queued, or
/// the receiver is dropped. If the channel closes early, the file lacks its trailer.
pub(crate) fn stream(
    world: &World,
    node: String,
    content: Content,
    permit: OwnedSemaphorePermit,
) -> mpsc::Receiver<Bytes> {
    let created = world.clock.wall();
    let (sender, receiver) = mpsc::channel(QUEUE_MAX);

    let encode = async move {
        let content = converted(Content { meta: content.meta, state: content.state.for_backup() });
        let info = BackupInfo::new(node, created, &content);
        let send_all = async {
            for chunk in chunks(&info, &content) {
                sender.send(Bytes::from(chunk?)).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
            }
            io::Result::Ok(())
        };
        match timeout(DOWNLOAD_TIMEOUT, send_all).await {
            Ok(Ok(())) => tracing::info!(index = info.index, "sent a backup"),
            Ok(Err(error)) => tracing::warn!(%error, "a backup was aborted"),
            Err(_) => tracing::warn!(within = ?DOWNLOAD_TIMEOUT, "a backup was not downloaded in time"),
        }

        // A client that has seen the end of this backup can start the next one.
        drop(permit);
        drop(sender);
    };

    let thread = world.domains.spawn("backup", Box::pin(encode));
    tokio::spawn(async move {
        if let Err(error) = thread.await {
            tracing::error!(%error, "the backup thread failed");
        }
    });

    receiver
}

fn converted(mut content: Content) -> Content {
    switch_offline(&mut content.state, content.meta.last_log_id.map_or(0, |id| id.index));
    content
}

/// A verified backup that this version can restore.
pub struct DecodedBackup {
    pub info: BackupInfo,
    content: Content,
}

impl DecodedBackup {
    /// Reads `input`, which may be a pipe, to its end. `path` names it in errors. Blocks.
    ///
    /// # Errors
    /// [`RestoreError::Read`] or [`RestoreError::Invalid`].
    pub fn read(path: &Path, mut input: impl io::Read) -> Result<Self, RestoreError> {
        let invalid = |source| RestoreError::Invalid { path: path.to_owned(), source };
        let mut reader = Reader::default();
        let mut buffer = vec![0; CHUNK_BYTES];

        loop {
            match input.read(&mut buffer) {
                Ok(0) => {
                    let (info, content) = reader.finish().map_err(invalid)?;
                    return Ok(Self { info, content: converted(content) });
                }
                Ok(len) => reader.push(&buffer[..len]).map_err(invalid)?,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(source) => return Err(RestoreError::Read { path: path.to_owned(), source }),
            }
        }
    }

    pub fn state(&self) -> &State {
        &self.content.state
    }

    /// Stops the credentials and tenants that the old cluster has stopped after the backup.
    ///
    /// # Errors
    /// [`RestoreError::Suspensions`].
    pub fn carry_over(&mut self, later: &LaterData, node: Option<&NodeFile>) -> Result<(), RestoreError> {
        let protocol_max = node.and_then(|node| node.cluster.protocol_max).unwrap_or(PROTOCOL_MAX);
        let states = Vec::from_iter(later.clusters().iter().map(|old| &old.state));
        let carried = self.content.state.carry_over(&states, self.info.index + 1, protocol_max);
        carried.map_err(RestoreError::Suspensions)
    }

    /// The checks of [`Self::restore`] that need no empty data directory.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub async fn check(&self, world: &World, node: &NodeFile, force: bool) -> Result<(), RestoreError> {
        let _lock = self.lock(world, node)?;
        Ok(recover::peers::check_offline(world, node, force).await?)
    }

    /// Locks the data directory, if `node` can run this backup's protocol.
    fn lock(&self, world: &World, node: &NodeFile) -> Result<Box<dyn Send + Sync>, RestoreError> {
        let protocol_max = node.cluster.protocol_max.unwrap_or(PROTOCOL_MAX);
        check_protocol(self.info.protocol, protocol_max).map_err(RestoreError::Node)?;
        recover::lock(world, node, &node.data).map_err(RestoreError::Node)
    }

    /// Turns the empty data directory of the stopped `node` into a new single-node cluster with this state.
    /// `force` proceeds although a peer does not report whether it belongs to a cluster.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub async fn restore(
        self,
        world: &World,
        node: &NodeFile,
        force: bool,
    ) -> Result<Recovered, RestoreError> {
        let _lock = self.lock(world, node)?;
        check_empty(world, &node.data)?;
        recover::peers::check_offline(world, node, force).await?;

        let Self { info, content } = self;
        let held = DiskContents::from(content);
        let recovered =
            recover::write_cluster(world, node, &node.data, held, info.cluster_id, "cluster restore").await;
        recovered.map_err(RestoreError::Write)
    }
}

/// `data` must be locked. Subdirectories, such as `lost+found`, do not count unless they hold an interrupted
/// recovery.
fn check_empty(world: &World, data: &Path) -> Result<(), RestoreError> {
    let unreadable = |source| RestoreError::Read { path: data.to_owned(), source };
    let names = world.disk.list(Path::new("")).map_err(unreadable)?;
    let file = names.into_iter().find(|name| name != Path::new(LOCK_FILE));
    let staged = Path::new(recover::FOLDER).join(recover::IDENTITY);
    let staged = world.disk.read(&staged).map_err(unreadable)?.map(|_| staged);
    match file.or(staged) {
        Some(found) => Err(RestoreError::NotEmpty { data: data.to_owned(), found }),
        None => Ok(()),
    }
}

/// Verifies a backup and decodes its state.
#[derive(Default)]
struct Reader {
    verifier: Verifier,
    decoder: Decoder,
}

impl Reader {
    fn push(&mut self, bytes: &[u8]) -> Result<(), InvalidBackup> {
        self.verifier.push_with(bytes, |info, record| {
            if info.protocol > PROTOCOL_MAX {
                return Err(InvalidBackup::Newer { version: info.version.clone(), protocol: info.protocol });
            }
            self.decoder.push(record).map_err(InvalidBackup::State)
        })
    }

    fn finish(self) -> Result<(BackupInfo, Content), InvalidBackup> {
        let info = self.verifier.finish()?;
        Ok((info, self.decoder.finish().map_err(InvalidBackup::State)?))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use state::codec;
    use world::UnixMs;

    use super::*;

    /// The state of the previous release's data directory.
    fn content() -> Content {
        let mut decoder = Decoder::default();
        let snapshot = include_bytes!("../../tests/data/kept/023b0637/data/raft.snapshot");
        decoder.push(snapshot).expect("a valid snapshot");
        decoder.finish().expect("a complete snapshot")
    }

    fn info(content: &Content) -> BackupInfo {
        BackupInfo::new("n1".to_owned(), UnixMs(1_000), content)
    }

    fn chunks(info: &BackupInfo, content: &Content) -> Vec<Vec<u8>> {
        file::chunks(info, content).collect::<io::Result<_>>().expect("the state can be encoded")
    }

    fn decode(file: &[u8], read_bytes: usize) -> Result<(BackupInfo, Content), InvalidBackup> {
        let mut reader = Reader::default();
        file.chunks(read_bytes).try_for_each(|read| reader.push(read))?;
        reader.finish()
    }

    fn verify(file: &[u8]) -> Result<BackupInfo, InvalidBackup> {
        let mut verifier = Verifier::default();
        verifier.push(file)?;
        verifier.finish()
    }

    #[test]
    fn a_backup_holds_the_whole_state_however_it_is_split() {
        let content = content();
        let info = info(&content);
        let file = chunks(&info, &content).concat();
        for read_bytes in [1, 7, usize::MAX] {
            let (found, restored) = decode(&file, read_bytes).expect("a valid backup");
            assert_eq!(found, info);
            assert_eq!(restored.meta, content.meta);
            assert_eq!(restored.state, content.state);
        }
    }

    #[test]
    fn every_truncation_and_every_changed_byte_is_detected() {
        let content = Content::default();
        let file = chunks(&info(&content), &content).concat();
        assert_matches!(verify(&[]), Err(InvalidBackup::NotBackup));
        for len in 1..file.len() {
            assert_matches!(verify(&file[..len]), Err(InvalidBackup::Truncated { .. }), "{len} bytes");
        }
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 0x10;
            assert!(verify(&damaged).is_err(), "byte {at}");
        }
        assert_matches!(verify(&[&file[..], b"\n"].concat()), Err(InvalidBackup::Damaged { .. }));
        assert_matches!(verify(b"routes: []\n"), Err(InvalidBackup::NotBackup));
    }

    #[test]
    fn a_missing_record_is_detected_without_decoding_the_state() {
        let content = content();
        let mut chunks = chunks(&info(&content), &content);
        chunks.remove(2);
        assert_matches!(verify(&chunks.concat()), Err(InvalidBackup::Damaged { .. }));
    }

    #[test]
    fn a_backup_of_a_newer_version_can_be_downloaded_but_not_restored() {
        let content = content();
        let newer = BackupInfo { version: "9.0.0".to_owned(), protocol: PROTOCOL_MAX + 1, ..info(&content) };
        let file = chunks(&newer, &content).concat();
        assert_eq!(verify(&file).expect("an intact file"), newer);
        let error = decode(&file, usize::MAX).expect_err("a newer protocol");
        assert!(
            matches!(error, InvalidBackup::Newer { .. }) && error.to_string().contains("9.0.0"),
            "{error}"
        );
    }

    #[test]
    fn the_header_keeps_its_bytes() {
        let info = BackupInfo {
            protocol: 4,
            version: "1".to_owned(),
            created: UnixMs(5),
            node: "n".to_owned(),
            cluster_id: 6,
            index: 7,
            revision: 8,
        };
        assert_eq!(codec::encode(&info), [4, 1, b'1', 5, 1, b'n', 6, 7, 8]);
        assert!(chunks(&info, &Content::default())[0].starts_with(b"quorumgate backup\n\x51\x01\x07\x00"));
    }
}
