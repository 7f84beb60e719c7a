//! Disk fault injection.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::SeqCst};

use world::{TempFile, World};

use super::disk_hooks::{Eye, over};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Writes fail with ENOSPC.
    Full = 1,
    /// Syncs fail with EIO.
    Unsynced = 2,
    /// Only writes to a store fail with ENOSPC, as on a copy-on-write file system with little space.
    NearlyFull = 3,
}

/// Controls the faults of one disk.
#[derive(Clone, Debug, Default)]
pub struct Faults(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    fault: AtomicU8,
    /// Calls that failed, and calls of any kind that followed the first of them.
    failed: AtomicU64,
    later: AtomicU64,
}

impl Faults {
    pub fn arm(&self, fault: Fault) {
        self.0.fault.store(fault as u8, SeqCst);
    }

    pub fn repair(&self) {
        self.0.fault.store(0, SeqCst);
    }

    /// Changes and syncs that were tried after one had failed.
    pub fn tried_again(&self) -> u64 {
        self.0.later.load(SeqCst)
    }

    /// `world` with fault injection on its disk.
    pub fn over(&self, world: World) -> World {
        over(world, self.clone())
    }

    fn pass(&self, fails_by: Fault, errno: i32) -> io::Result<()> {
        if self.0.failed.load(SeqCst) > 0 {
            self.0.later.fetch_add(1, SeqCst);
        }
        if self.0.fault.load(SeqCst) != fails_by as u8 {
            return Ok(());
        }
        self.0.failed.fetch_add(1, SeqCst);
        Err(io::Error::from_raw_os_error(errno))
    }

    fn write(&self) -> io::Result<()> {
        self.pass(Fault::Full, 28)
    }

    fn sync(&self) -> io::Result<()> {
        self.pass(Fault::Unsynced, 5)
    }
}

impl Eye for Faults {
    fn writes(&self) -> io::Result<()> {
        self.write()?;
        self.sync()
    }
    fn store(&self, store: Box<dyn redb::StorageBackend>) -> Box<dyn redb::StorageBackend> {
        Box::new(Store { store, faults: self.clone() })
    }
    fn draft(&self, draft: Box<dyn TempFile>) -> Box<dyn TempFile> {
        Box::new(Begun { draft, faults: self.clone() })
    }
}

struct Begun {
    draft: Box<dyn TempFile>,
    faults: Faults,
}

impl TempFile for Begun {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.faults.write()?;
        self.draft.append(bytes)
    }
    fn persist(self: Box<Self>) -> io::Result<()> {
        self.faults.sync()?;
        self.draft.persist()
    }
}

#[derive(Debug)]
struct Store {
    store: Box<dyn redb::StorageBackend>,
    faults: Faults,
}

impl redb::StorageBackend for Store {
    fn len(&self) -> Result<u64, redb::BackendError> {
        self.store.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        self.store.read(offset, out)
    }
    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        self.faults.write()?;
        self.store.set_len(len)
    }
    fn sync_data(&self) -> Result<(), redb::BackendError> {
        self.faults.sync()?;
        self.store.sync_data()
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        self.faults.write()?;
        if self.faults.0.fault.load(SeqCst) == Fault::NearlyFull as u8 {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        self.store.write(offset, data)
    }
}
