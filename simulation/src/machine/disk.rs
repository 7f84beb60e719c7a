//! A simulated disk: files, and the storage backend of redb. It outlives the node's processes.
//!
//! Unsynced writes to a store are cached. A power cut loses the whole cache, keeps it, or keeps some of its
//! 512-byte sectors. Replacing a file is atomic, as `Disk::write` guarantees.
//!
//! A sync can fail as on Linux: its pages never reach the disk, and the next sync succeeds without them.
//!
//! Each process has its own handle, and writes from a process that is being torn down after a power cut are
//! ignored. redb writes when it is dropped, so every crash would otherwise look like a clean shutdown.

mod handle;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

pub use handle::DiskHandle;

const SNAPSHOT_FILE: &str = "raft.snapshot";
use store::Store;

use crate::faults::{LostPages, Unsynced};
use crate::machine::clock::MS_NS;
use crate::machine::random::Random;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounts {
    pub syncs: u64,
    /// Power cuts while something was not synced.
    pub cuts_unsynced: u64,
    /// Writes that a power cut lost, in whole or in part.
    pub lost_writes: u64,
    /// Writes of which a power cut lost some sectors and kept others.
    pub torn_writes: u64,
    /// Operations that failed because the disk was full.
    pub full: u64,
    /// Other operations that failed.
    pub errors: u64,
    /// Those of them that were syncs, and lost pages.
    pub lossy_syncs: u64,
}

/// Clones share the disk.
#[derive(Clone)]
pub struct SimDisk {
    inner: Arc<Mutex<Inner>>,
}

/// A copy of a data directory.
pub struct DiskImage {
    files: BTreeMap<PathBuf, Vec<u8>>,
    stores: BTreeMap<PathBuf, Store>,
}

struct Inner {
    files: BTreeMap<PathBuf, Vec<u8>>,
    stores: BTreeMap<PathBuf, Store>,
    locked: BTreeSet<PathBuf>,
    /// The data directory, to which paths are relative.
    root: PathBuf,
    /// The number of the process that may use the disk.
    process: u64,
    random: Random,
    /// Cuts the power after this many more mutating operations.
    cut_after: Option<u64>,
    /// What happens to unsynced writes in that power cut.
    cut_leaves: Unsynced,
    /// The power was cut in the middle of an operation, and the process has not been killed yet.
    is_cut: bool,
    is_full: bool,
    /// The number of faults that keep syncs from returning.
    hangs: u32,
    /// Fails one operation, after this many more.
    fail_after: Option<u64>,
    /// If set, that operation is the first sync of a store from then on, and loses its pages.
    lost_pages: Option<LostPages>,
    has_failed: bool,
    sync_ms: (u64, u64),
    slower_ms: u64,
    /// The time that writing a temporary file takes. Only snapshots use them.
    temp_file_ms: u64,
    /// How often the snapshot file has been written.
    snapshot_version: u64,
    /// The versions that are read with a flipped bit, also through files that are already open.
    damaged_snapshots: BTreeSet<u64>,
    /// The latency accumulated since this was last read, apart from `slower_ms`.
    owed_ns: u64,
    /// The syncs and file reads since this was last read.
    owed_operations: u64,
    counts: DiskCounts,
}

impl SimDisk {
    /// An empty disk. `random` decides what a power cut leaves, and how long a sync takes within `sync_ms`.
    pub fn new(random: Random, sync_ms: (u64, u64)) -> Self {
        let inner = Inner {
            files: BTreeMap::new(),
            stores: BTreeMap::new(),
            locked: BTreeSet::new(),
            root: PathBuf::new(),
            process: 0,
            random,
            cut_after: None,
            cut_leaves: Unsynced::Lost,
            is_cut: false,
            is_full: false,
            hangs: 0,
            fail_after: None,
            lost_pages: None,
            has_failed: false,
            sync_ms,
            slower_ms: 0,
            temp_file_ms: 0,
            snapshot_version: 0,
            damaged_snapshots: BTreeSet::new(),
            owed_ns: 0,
            owed_operations: 0,
            counts: DiskCounts::default(),
        };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("the lock is not poisoned")
    }

    /// A handle for the next process. The handles of earlier processes stop working.
    pub fn attach(&self) -> DiskHandle {
        let mut inner = self.inner();
        inner.process += 1;
        inner.locked.clear();
        DiskHandle::new(self.clone(), inner.process)
    }

    /// Cuts the power. Must be called before the process is killed.
    pub fn cut(&self, unsynced: Unsynced) {
        let mut inner = self.inner();
        inner.process += 1;
        inner.locked.clear();
        inner.cut_after = None;
        inner.is_cut = false;
        inner.fail_after = None;
        let Inner { stores, random, counts, .. } = &mut *inner;
        let found = stores.values().any(Store::has_unsynced);
        counts.cuts_unsynced += u64::from(found);
        for store in stores.values_mut() {
            store.cut(unsynced, random, counts);
        }
    }

    /// The process has exited, but the machine keeps running, so the page cache is written.
    pub fn process_ended(&self) {
        let mut inner = self.inner();
        inner.process += 1;
        inner.locked.clear();
        inner.cut_after = None;
        inner.fail_after = None;
        inner.stores.values_mut().for_each(Store::sync);
    }

    /// Cuts the power after `count` more mutating operations.
    pub fn cut_after(&self, count: u64, unsynced: Unsynced) {
        let mut inner = self.inner();
        inner.cut_after = Some(count);
        inner.cut_leaves = unsynced;
    }

    pub fn cut_leaves(&self) -> Unsynced {
        self.inner().cut_leaves
    }

    /// Ends all faults.
    pub fn clear_faults(&self) {
        let mut inner = self.inner();
        inner.cut_after = None;
        inner.fail_after = None;
        inner.is_full = false;
        inner.slower_ms = 0;
        inner.temp_file_ms = 0;
    }

    /// Whether the power was cut in the middle of an operation.
    pub fn is_cut(&self) -> bool {
        self.inner().is_cut
    }

    /// Fails one mutating operation, after `count` more. With `lost_pages`, it is the first sync of a store
    /// from then on.
    pub fn fail_after(&self, count: u64, lost_pages: Option<LostPages>) {
        let mut inner = self.inner();
        inner.fail_after = Some(count);
        inner.lost_pages = lost_pages;
    }

    /// Sets whether the disk is full.
    pub fn fill(&self, is_full: bool) {
        self.inner().is_full = is_full;
    }

    /// Keeps syncs from returning until [`SimDisk::end_hang`]. Their data is written, but the process cannot
    /// know that.
    pub fn begin_hang(&self) {
        self.inner().hangs += 1;
    }

    pub fn end_hang(&self) {
        self.inner().hangs -= 1;
    }

    /// Whether it is neither full nor hung.
    pub fn is_writable(&self) -> bool {
        let inner = self.inner();
        !inner.is_full && inner.hangs == 0
    }

    /// Whether the failure of [`SimDisk::fail_after`] has occurred since the last call.
    pub fn take_failure(&self) -> bool {
        std::mem::take(&mut self.inner().has_failed)
    }

    /// Makes every sync and every read of a file take this much longer.
    pub fn slow_down(&self, by_ms: u64) {
        self.inner().slower_ms = by_ms;
    }

    /// Makes each temporary file that is created from now on take this long to write.
    pub fn slow_down_temp_files(&self, by_ms: u64) {
        self.inner().temp_file_ms = by_ms;
    }

    /// Flips a bit in the snapshot file, and returns the version of that file. `None` if there is no such
    /// file, or it is damaged already.
    pub fn damage_snapshot(&self) -> Option<u64> {
        let mut inner = self.inner();
        let version = inner.snapshot_version;
        let exists = inner.files.contains_key(&inner.at(Path::new(SNAPSHOT_FILE)));
        if exists && inner.damaged_snapshots.insert(version) { Some(version) } else { None }
    }

    /// Undoes [`SimDisk::damage_snapshot`].
    pub fn repair_snapshot(&self, version: u64) {
        self.inner().damaged_snapshots.remove(&version);
    }

    /// Replaces the disk by an empty one; only files outside of the data directory stay.
    pub fn wipe(&self) {
        let mut inner = self.inner();
        let root = inner.root.clone();
        inner.files.retain(|path, _| !path.starts_with(&root));
        inner.stores.clear();
    }

    /// Copies the data directory, as a volume snapshot does.
    pub fn image(&self) -> DiskImage {
        let inner = self.inner();
        let mut image = DiskImage { files: inner.files.clone(), stores: inner.stores.clone() };
        image.files.retain(|path, _| path.starts_with(&inner.root));
        image.stores.values_mut().for_each(Store::sync);
        image
    }

    /// Replaces the data directory.
    pub fn restore(&self, image: DiskImage) {
        self.wipe();
        let mut inner = self.inner();
        inner.files.extend(image.files);
        inner.stores = image.stores;
    }

    /// Writes a file, as an operator does.
    pub fn put(&self, path: &Path, bytes: &[u8]) {
        let mut inner = self.inner();
        let path = inner.at(path);
        inner.files.insert(path, bytes.to_owned());
    }

    /// Deletes a file, as an operator does.
    pub fn take(&self, path: &Path) {
        let mut inner = self.inner();
        let path = inner.at(path);
        inner.files.remove(&path);
    }

    pub fn counts(&self) -> DiskCounts {
        self.inner().counts
    }
}

impl Inner {
    /// An absolute path stays as it is.
    fn at(&self, path: &Path) -> PathBuf {
        self.root.join(path)
    }

    /// Checks an operation that reads.
    fn reads(&self, process: u64) -> io::Result<()> {
        if self.process == process && !self.is_cut {
            Ok(())
        } else {
            Err(io::Error::other("the machine is off"))
        }
    }

    /// Checks a mutating operation. `grows`: it needs free space.
    fn changes(&mut self, process: u64, grows: bool) -> io::Result<()> {
        self.reads(process)?;
        if let Some(left) = &mut self.cut_after {
            if *left == 0 {
                self.is_cut = true;
                return self.reads(process);
            }
            *left -= 1;
        }
        if self.fail_after == Some(0) && self.lost_pages.is_none() {
            return Err(self.fail());
        }
        self.fail_after = self.fail_after.map(|left| left.saturating_sub(1));
        if self.is_full && grows {
            self.counts.full += 1;
            return Err(io::Error::new(io::ErrorKind::StorageFull, "no space left on the simulated disk"));
        }
        Ok(())
    }

    fn fail(&mut self) -> io::Error {
        self.fail_after = None;
        self.has_failed = true;
        self.counts.errors += 1;
        io::Error::other("input/output error of the simulated disk")
    }

    fn add_temp_file_latency(&mut self) {
        self.owed_ns += self.temp_file_ms * MS_NS;
    }

    /// Accounts for the latency of a file read.
    fn add_read_latency(&mut self) {
        self.owed_operations += 1;
    }

    fn synced(&mut self) {
        self.counts.syncs += 1;
        let (least, most) = self.sync_ms;
        self.owed_ns += self.random.within(least..=most) * MS_NS;
        self.owed_operations += 1;
    }
}

#[cfg(test)]
mod tests;
