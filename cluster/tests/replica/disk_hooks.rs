//! A disk wrapper that lets a test intercept calls.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use redb::{BackendError, StorageBackend};
use world::{Disk, ReadFile, TempFile, World};

/// Hooks for calls that modify the disk. All other calls pass through.
pub trait Eye: Send + Sync + 'static {
    /// Before a small file is replaced.
    fn writes(&self) -> io::Result<()> {
        Ok(())
    }
    /// Wraps an opened store.
    fn store(&self, store: Box<dyn StorageBackend>) -> Box<dyn StorageBackend> {
        store
    }
    /// Wraps a new temporary file.
    fn draft(&self, draft: Box<dyn TempFile>) -> Box<dyn TempFile> {
        draft
    }
}

/// Counts open stores, and delays closing them.
#[derive(Clone, Debug, Default)]
pub struct Open(pub Arc<AtomicU64>);

impl Eye for Open {
    fn store(&self, store: Box<dyn StorageBackend>) -> Box<dyn StorageBackend> {
        self.0.fetch_add(1, SeqCst);
        Box::new(Opened { store, open: self.clone() })
    }
}

#[derive(Debug)]
struct Opened {
    store: Box<dyn StorageBackend>,
    open: Open,
}

impl Drop for Opened {
    fn drop(&mut self) {
        std::thread::sleep(Duration::from_millis(100));
        self.open.0.fetch_sub(1, SeqCst);
    }
}

impl StorageBackend for Opened {
    fn len(&self) -> Result<u64, BackendError> {
        self.store.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.store.read(offset, out)
    }
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.store.set_len(len)
    }
    fn sync_data(&self) -> Result<(), BackendError> {
        self.store.sync_data()
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.store.write(offset, data)
    }
}

/// `world` with hooks on its disk.
pub fn over(world: World, eye: impl Eye) -> World {
    World { disk: Arc::new(Over { disk: world.disk, eye }), ..world }
}

struct Over<E> {
    disk: Arc<dyn Disk>,
    eye: E,
}

impl<E: Eye> Disk for Over<E> {
    fn lock(&self, dir: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.disk.lock(dir)
    }
    fn store(&self, path: &Path) -> io::Result<Box<dyn StorageBackend>> {
        Ok(self.eye.store(self.disk.store(path)?))
    }
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        self.disk.read(path)
    }
    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.eye.writes()?;
        self.disk.write(path, bytes)
    }
    fn open(&self, path: &Path) -> io::Result<Option<Arc<dyn ReadFile>>> {
        self.disk.open(path)
    }
    fn temp_file(&self, path: &Path) -> io::Result<Box<dyn TempFile>> {
        Ok(self.eye.draft(self.disk.temp_file(path)?))
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.disk.list(dir)
    }
}
