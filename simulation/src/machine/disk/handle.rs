//! A process's handle to its disk.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use redb::{BackendError, StorageBackend};
use world::{Disk, ReadFile, TempFile};

use crate::machine::disk::store::{Store, range};
use crate::machine::disk::{SNAPSHOT_FILE, SimDisk};

#[derive(Clone)]
pub struct DiskHandle {
    disk: SimDisk,
    process: u64,
}

impl DiskHandle {
    pub(super) fn new(disk: SimDisk, process: u64) -> Self {
        Self { disk, process }
    }

    pub fn sync_count(&self) -> u64 {
        self.disk.counts().syncs
    }

    pub fn is_hung(&self) -> bool {
        self.disk.inner().hangs > 0
    }

    /// Waits as long as the operations since the last call take.
    ///
    /// They have already run, but a real disk would begin them one by one. So a slow disk delays only those
    /// that would begin before it recovers.
    pub async fn wait_for_operations(&self, overhead: Duration) {
        let latency = Duration::from_nanos(std::mem::take(&mut self.disk.inner().owed_ns));
        let operations = std::mem::take(&mut self.disk.inner().owed_operations);

        for _ in 0..operations {
            let slower_ms = self.disk.inner().slower_ms;
            if slower_ms == 0 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(slower_ms)).await;
        }
        tokio::time::sleep(overhead + latency).await;
    }
}

impl Disk for DiskHandle {
    fn lock(&self, dir: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut inner = self.disk.inner();
        inner.reads(self.process)?;
        if !inner.locked.insert(dir.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        inner.root = dir.to_owned();
        Ok(Box::new(Lock { handle: self.clone(), dir: dir.to_owned() }))
    }

    fn store(&self, path: &Path) -> io::Result<Box<dyn StorageBackend>> {
        let mut inner = self.disk.inner();
        inner.reads(self.process)?;
        let path = inner.at(path);
        let bytes = inner.files.remove(&path).unwrap_or_default();
        inner.stores.entry(path.clone()).or_insert_with(|| Store::with_synced(bytes));
        Ok(Box::new(OpenStore { handle: self.clone(), path }))
    }

    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let mut inner = self.disk.inner();
        inner.reads(self.process)?;
        inner.add_read_latency();
        let path = inner.at(path);
        let file = inner.files.get(&path).cloned();
        Ok(file.or_else(|| inner.stores.get(&path).map(|store| store.bytes().to_owned())))
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut inner = self.disk.inner();
        inner.changes(self.process, true)?;
        if path == Path::new(SNAPSHOT_FILE) {
            inner.snapshot_version += 1;
        }
        let path = inner.at(path);
        inner.stores.remove(&path);
        inner.files.insert(path, bytes.to_owned());
        inner.synced();
        Ok(())
    }

    fn open(&self, path: &Path) -> io::Result<Option<Arc<dyn ReadFile>>> {
        let Some(bytes) = self.read(path)? else { return Ok(None) };
        let is_snapshot = path == Path::new(SNAPSHOT_FILE);
        let snapshot_version = if is_snapshot { Some(self.disk.inner().snapshot_version) } else { None };
        Ok(Some(Arc::new(FileSnapshot { handle: self.clone(), bytes, snapshot_version })))
    }

    fn temp_file(&self, path: &Path) -> io::Result<Box<dyn TempFile>> {
        let mut inner = self.disk.inner();
        inner.changes(self.process, true)?;
        inner.add_temp_file_latency();
        Ok(Box::new(DraftFile { handle: self.clone(), path: path.to_owned(), bytes: Vec::new() }))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.disk.inner();
        inner.changes(self.process, false)?;
        let path = inner.at(path);
        inner.files.remove(&path);
        inner.stores.remove(&path);
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let inner = self.disk.inner();
        inner.reads(self.process)?;
        let dir = inner.at(dir);
        let names = inner.files.keys().chain(inner.stores.keys()).filter(|path| path.parent() == Some(&dir));
        let names: BTreeSet<PathBuf> = names.filter_map(|path| path.file_name()).map(PathBuf::from).collect();
        Ok(names.into_iter().collect())
    }
}

/// A file as it was when it was opened.
struct FileSnapshot {
    handle: DiskHandle,
    bytes: Vec<u8>,
    /// Set if this is the node's snapshot file.
    snapshot_version: Option<u64>,
}

impl ReadFile for FileSnapshot {
    fn size(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let inner = self.handle.disk.inner();
        inner.reads(self.handle.process)?;
        let range = range(offset, into.len(), self.bytes.len())?;
        into.copy_from_slice(&self.bytes[range.clone()]);

        let middle = self.bytes.len() / 2;
        let is_damaged =
            self.snapshot_version.is_some_and(|version| inner.damaged_snapshots.contains(&version));
        if is_damaged && range.contains(&middle) {
            into[middle - range.start] ^= 1;
        }
        Ok(())
    }
}

/// An uncommitted file, which a power cut discards.
struct DraftFile {
    handle: DiskHandle,
    path: PathBuf,
    bytes: Vec<u8>,
}

impl TempFile for DraftFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.handle.disk.inner().changes(self.handle.process, true)?;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn persist(self: Box<Self>) -> io::Result<()> {
        self.handle.write(&self.path, &self.bytes)
    }
}

struct Lock {
    handle: DiskHandle,
    dir: PathBuf,
}

impl Drop for Lock {
    fn drop(&mut self) {
        let mut inner = self.handle.disk.inner();
        if inner.process == self.handle.process {
            inner.locked.remove(&self.dir);
        }
    }
}

struct OpenStore {
    handle: DiskHandle,
    path: PathBuf,
}

impl std::fmt::Debug for OpenStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.path.display())
    }
}

impl OpenStore {
    fn gone(&self) -> io::Error {
        io::Error::new(io::ErrorKind::NotFound, format!("{} was removed", self.path.display()))
    }
}

impl StorageBackend for OpenStore {
    fn len(&self) -> Result<u64, BackendError> {
        let inner = self.handle.disk.inner();
        inner.reads(self.handle.process)?;
        Ok(inner.stores.get(&self.path).ok_or_else(|| self.gone())?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let inner = self.handle.disk.inner();
        inner.reads(self.handle.process)?;
        Ok(inner.stores.get(&self.path).ok_or_else(|| self.gone())?.read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let len = usize::try_from(len).map_err(io::Error::other)?;
        let mut inner = self.handle.disk.inner();
        inner.changes(self.handle.process, true)?;
        inner.stores.get_mut(&self.path).ok_or_else(|| self.gone())?.set_len(len);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut inner = self.handle.disk.inner();
        let lost_pages = if inner.fail_after == Some(0) { inner.lost_pages } else { None };
        inner.changes(self.handle.process, false)?;

        let store = inner.stores.get_mut(&self.path).ok_or_else(|| self.gone())?;
        if let Some(pages) = lost_pages {
            store.fail_sync(pages);
            inner.counts.lossy_syncs += 1;
            return Err(inner.fail().into());
        }
        store.sync();
        inner.synced();
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        let mut inner = self.handle.disk.inner();
        inner.changes(self.handle.process, true)?;
        Ok(inner.stores.get_mut(&self.path).ok_or_else(|| self.gone())?.write(offset, bytes)?)
    }
}
