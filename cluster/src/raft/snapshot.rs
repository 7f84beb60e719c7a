//! Snapshot storage: one file that is replaced atomically, is durable before anything depends on it, and is
//! never held in memory as a whole.
//!
//! ```text
//! state ─▶ parts ─▶ records ─▶ temporary file ─▶ replaces the old file        built locally
//! chunks from the leader ─┬─▶ temporary file ─▶ replaces the old file         received
//!                         └─▶ decoder ─▶ state
//! ```

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use parking_lot::Mutex;
use tokio::sync::Notify;
use world::bounds::SizeBound;
use world::{HISTORY, ReadFile, TempFile, World};

use super::machine::old_protocol;
use super::types::{LogId, SnapshotMeta, TypeConfig};
use crate::blocking::{blocking, blocking_cancellable, drop_in_background};

mod file;
mod reader;
#[cfg(test)]
mod tests;

pub(crate) use file::records;
pub use file::{Content, Decoder, encode};
pub(crate) use reader::SnapshotReader;

pub(super) const FILE: &str = "raft.snapshot";
/// The chunk size for reading, and the largest for sending.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;

/// openraft's snapshot type.
pub type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// A handle to a snapshot's data.
#[derive(Debug)]
pub enum SnapshotData {
    /// It is on this node's disk.
    Stored(File),
    /// It came from the leader.
    Received(Received),
}

/// An open snapshot file. Cheap to clone.
#[derive(Clone)]
pub struct File(Arc<dyn ReadFile>);

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.size())
    }
}

impl File {
    /// The file size in bytes.
    pub fn size(&self) -> u64 {
        self.0.size()
    }

    /// Reads at most one chunk at `offset`. Empty at the end of the file. Blocks.
    pub fn chunk(&self, offset: u64) -> io::Result<Vec<u8>> {
        let left = usize::try_from(self.size().saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut piece = vec![0; SizeBound::SnapshotChunkBytes.cap(left, CHUNK_BYTES)];
        self.0.read_at(offset, &mut piece)?;
        Ok(piece)
    }

    /// Reads the file chunk by chunk. Blocks.
    fn each(&self, mut take: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let mut offset = 0;
        while offset < self.size() {
            let piece = self.chunk(offset)?;
            offset += piece.len() as u64;
            take(&piece)?;
        }
        Ok(())
    }
}

/// Decodes an incoming snapshot and writes it to a temporary file. All methods block.
pub(crate) struct SnapshotWriter {
    decoder: Box<Decoder>,
    draft: Box<dyn TempFile>,
}

impl SnapshotWriter {
    pub fn begin(world: &World) -> io::Result<Self> {
        Ok(Self { decoder: Box::default(), draft: world.disk.temp_file(Path::new(FILE))? })
    }

    /// Decodes and writes the next chunk.
    pub fn take(&mut self, piece: &[u8]) -> io::Result<()> {
        self.decoder.push(piece)?;
        self.draft.append(piece)
    }

    /// Fails if the snapshot is incomplete.
    pub fn finish(self, world: &World) -> io::Result<Received> {
        let content = self.decoder.finish()?;
        Ok(Received { world: world.clone(), held: Some(Box::new((content, self.draft))) })
    }
}

/// A complete, valid snapshot that has not been installed yet. If unused, it is dropped on the blocking pool.
pub struct Received {
    world: World,
    held: Option<Box<(Content, Box<dyn TempFile>)>>,
}

impl Received {
    pub fn meta(&self) -> &SnapshotMeta {
        &self.held.as_ref().expect("it holds it until it is taken, which consumes it").0.meta
    }

    fn into_parts(mut self) -> (Content, Box<dyn TempFile>) {
        *self.held.take().expect("it is taken once: that consumes it")
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        if let Some(held) = self.held.take() {
            drop_in_background(&self.world, held);
        }
    }
}

impl fmt::Debug for Received {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "received {}", self.meta())
    }
}

/// The snapshot file. Cheap to clone. Readers never wait for writers.
#[derive(Clone, Debug)]
pub struct SnapshotStore {
    world: World,
    /// The current snapshot, if there is one.
    kept: Arc<Mutex<Option<Kept>>>,
    damage_found: Arc<Notify>,
    /// Held while the file is replaced.
    replacing: Arc<Mutex<()>>,
}

#[derive(Clone, Debug)]
struct Kept {
    meta: SnapshotMeta,
    file: File,
    is_damaged: bool,
}

impl SnapshotStore {
    /// The store is empty until [`SnapshotStore::load`] is called.
    pub fn new(world: World) -> Self {
        Self { world, kept: Arc::default(), damage_found: Arc::default(), replacing: Arc::default() }
    }

    /// Reads the file.
    ///
    /// # Errors
    /// The disk failed, or the file is corrupt.
    pub async fn load(&self) -> io::Result<Option<Content>> {
        let snapshots = self.clone();
        blocking(&self.world, move || {
            let Some(file) = snapshots.world.disk.open(Path::new(FILE))?.map(File) else { return Ok(None) };
            let mut decoder = Decoder::default();
            file.each(|piece| decoder.push(piece))?;
            let content = decoder.finish()?;
            *snapshots.kept.lock() = Some(Kept { meta: content.meta.clone(), file, is_damaged: false });
            Ok(Some(content))
        })
        .await
    }

    /// Writes `content` unless the file holds a newer snapshot, and returns the current snapshot. Dropping
    /// the future aborts the write and removes the temporary file.
    ///
    /// # Errors
    /// The disk failed, or `InvalidData` for the state of an old protocol, which this version can only read.
    pub async fn store(&self, content: Content) -> io::Result<Snapshot> {
        if let Some(protocol) = old_protocol(&content.state) {
            let text = format!("this version cannot write a snapshot of protocol {protocol}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }

        let meta = content.meta.clone();
        let disk = self.world.disk.clone();
        let write = blocking_cancellable(&self.world, move |expected| {
            let mut draft = disk.temp_file(Path::new(FILE))?;
            encode(&content, |record| {
                expected()?;
                draft.append(record)
            })?;
            Ok(draft)
        });
        let draft = write.await?;
        // The simulator runs a blocking step atomically. With two steps, it can install a snapshot between
        // them.
        let snapshots = self.clone();
        blocking(&self.world, move || snapshots.replace(meta, draft, |held, new| held <= new)).await
    }

    /// Returns the contents of a snapshot from the leader, and the result of making it durable.
    pub(crate) async fn install(
        &self,
        meta: &SnapshotMeta,
        data: SnapshotData,
    ) -> io::Result<(Content, io::Result<()>)> {
        let snapshots = self.clone();
        let expected = meta.clone();

        blocking(&self.world, move || {
            let received = match data {
                SnapshotData::Received(received) => received,
                SnapshotData::Stored(file) => {
                    let mut writer = SnapshotWriter::begin(&snapshots.world)?;
                    file.each(|piece| writer.take(piece))?;
                    writer.finish(&snapshots.world)?
                }
            };

            let (content, draft) = received.into_parts();
            if content.meta != expected {
                let text =
                    format!("the snapshot file holds {}, but its sender announced {expected}", content.meta);
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }

            Ok((content, snapshots.replace(expected, draft, |_, _| true).map(drop)))
        })
        .await
    }

    /// Replaces the file with `draft` if `better(current, new)` holds for their last log IDs. Blocks.
    fn replace(
        &self,
        meta: SnapshotMeta,
        draft: Box<dyn TempFile>,
        better: impl FnOnce(Option<LogId>, Option<LogId>) -> bool,
    ) -> io::Result<Snapshot> {
        let _guard = self.replacing.lock();
        let held = self.current();
        if let Some(held) = held.filter(|held| !better(held.meta.last_log_id, meta.last_log_id)) {
            tracing::debug!(target: HISTORY, "snapshots built while a newer one was installed");
            return Ok(held);
        }

        draft.persist()?;
        let file = self.world.disk.open(Path::new(FILE))?.map(File);
        let file =
            file.ok_or_else(|| io::Error::other("the snapshot file disappeared right after it was written"))?;
        let kept = Kept { meta: meta.clone(), file: file.clone(), is_damaged: false };
        let replaced = self.kept.lock().replace(kept);
        tracing::debug!(target: HISTORY, "stored a snapshot");

        // Closing the old file frees its blocks on the disk, for which the Raft thread must not wait.
        drop(replaced);
        Ok(Snapshot { meta, snapshot: SnapshotData::Stored(file) })
    }

    /// The last log index in the current snapshot, and its size in bytes. Both are 0 if there is none.
    pub(crate) fn index_and_size(&self) -> (u64, u64) {
        let current = self.kept.lock();
        current
            .as_ref()
            .map_or((0, 0), |kept| (kept.meta.last_log_id.map_or(0, |id| id.index), kept.file.size()))
    }

    /// Requests a new snapshot, unless `file` has been replaced already.
    pub(crate) fn mark_damaged(&self, file: &File) {
        if let Some(kept) = self.kept.lock().as_mut()
            && Arc::ptr_eq(&kept.file.0, &file.0)
        {
            tracing::debug!(target: HISTORY, "has a damaged snapshot");
            kept.is_damaged = true;
            self.damage_found.notify_one();
        }
    }

    /// Whether the current snapshot is known to be damaged.
    pub(crate) fn is_damaged(&self) -> bool {
        self.kept.lock().as_ref().is_some_and(|kept| kept.is_damaged)
    }

    /// Completes after [`Self::mark_damaged`]. Only one task may wait for it.
    pub(crate) async fn damage_found(&self) {
        self.damage_found.notified().await;
    }

    /// `None` if there is no snapshot.
    pub fn current(&self) -> Option<Snapshot> {
        let Kept { meta, file, .. } = self.kept.lock().clone()?;
        Some(Snapshot { meta, snapshot: SnapshotData::Stored(file) })
    }
}
