//! The real file system.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use world::{Disk, ReadFile, TempFile};

use super::owner;

/// The file in a data directory that the node's process locks.
const LOCK_FILE: &str = "lock";
/// Only the node's user may read its data: it contains the cluster's secret.
const MODE_FILE: u32 = 0o600;
/// The maximum unsynced size of a draft. Syncing a large file at once would delay the Raft log's syncs.
const UNSYNCED_BYTES_MAX: usize = 8 << 20;

/// Relative paths are resolved against the most recently locked directory.
#[derive(Default)]
pub(crate) struct Files {
    root: Mutex<PathBuf>,
    /// A counter that gives each draft a unique name.
    drafts: AtomicU64,
}

struct OpenFile {
    file: File,
    size: u64,
}

impl ReadFile for OpenFile {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(into, offset)
    }
}

/// A temporary file that is renamed into place when it is complete.
struct DraftFile {
    file: File,
    /// `None` once the draft has been renamed.
    temporary: Option<PathBuf>,
    /// Its final path.
    path: PathBuf,
    unsynced_bytes: usize,
}

impl TempFile for DraftFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        Ok(())
    }

    fn persist(mut self: Box<Self>) -> io::Result<()> {
        self.file.sync_all()?;
        let temporary = self.temporary.as_ref().expect("a draft is kept once: that consumes it");
        fs::rename(temporary, &self.path)?;
        self.temporary = None;
        sync_dir(parent(&self.path)?)
    }
}

impl Drop for DraftFile {
    fn drop(&mut self) {
        if let Some(temporary) = self.temporary.take() {
            // If this fails, the file is removed the next time the directory is locked.
            let _ = fs::remove_file(temporary);
        }
    }
}

/// Holds the kernel's lock until dropped.
struct LockGuard {
    _file: File,
}

impl Files {
    fn at(&self, path: &Path) -> PathBuf {
        self.root.lock().join(path)
    }
}

impl Disk for Files {
    fn variable(&self, name: &str) -> Option<Vec<u8>> {
        std::env::var_os(name).map(std::ffi::OsString::into_encoded_bytes)
    }

    fn free_bytes(&self) -> Option<u64> {
        // Some network and FUSE file systems report no size at all.
        let stats = rustix::fs::statvfs(self.at(Path::new("."))).ok().filter(|stats| stats.f_blocks > 0)?;
        Some(stats.f_bavail.saturating_mul(stats.f_frsize))
    }

    fn lock(&self, dir: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let dir = std::path::absolute(dir)?;
        make_dir(&dir)?;

        let path = dir.join(LOCK_FILE);
        let mut file = open_or_create(&path)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let text = format!("{} is held by {}", dir.display(), lock_holder(&mut file));
                return Err(io::Error::new(io::ErrorKind::WouldBlock, text));
            }
            Err(TryLockError::Error(error)) => return Err(error),
        }

        remove_drafts(&dir)?;
        file.set_len(0)?;
        // A node may start on a full disk, and only the message above needs the process ID.
        let _ = writeln!(file, "{}", std::process::id());

        *self.root.lock() = dir;
        Ok(Box::new(LockGuard { _file: file }))
    }

    fn store(&self, path: &Path) -> io::Result<Box<dyn redb::StorageBackend>> {
        let path = self.at(path);
        let dir = parent(&path)?;
        make_dir(dir)?;
        let file = open_or_create(&path)?;
        sync_dir(dir)?;
        Ok(Box::new(redb::backends::FileBackend::new(file)))
    }

    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        match crate::bounded_read::bytes(self.at(path)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            // A relative path is in the data directory, which has its own advice.
            Err(error) if path.is_absolute() => Err(owner::with_remedy(error, path)),
            Err(error) => Err(error),
        }
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut draft = self.temp_file(path)?;
        draft.append(bytes)?;
        draft.persist()
    }

    fn open(&self, path: &Path) -> io::Result<Option<Arc<dyn ReadFile>>> {
        match File::open(self.at(path)) {
            Ok(file) => Ok(Some(Arc::new(OpenFile { size: file.metadata()?.len(), file }))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn temp_file(&self, path: &Path) -> io::Result<Box<dyn TempFile>> {
        let path = self.at(path);
        make_dir(parent(&path)?)?;
        let temporary = temporary(&path, self.drafts.fetch_add(1, Ordering::Relaxed))?;
        let file = owner::open(
            OpenOptions::new().write(true).create(true).truncate(true).mode(MODE_FILE),
            &temporary,
        )?;
        Ok(Box::new(DraftFile { file, temporary: Some(temporary), path, unsynced_bytes: 0 }))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let path = self.at(path);
        match fs::remove_file(&path) {
            Ok(()) => sync_dir(parent(&path)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let entries = match fs::read_dir(self.at(dir)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry?;
            let name = PathBuf::from(entry.file_name());
            // Skip drafts left by a crash.
            if entry.file_type()?.is_file() && !is_temporary(&name) {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }
}

fn open_or_create(path: &Path) -> io::Result<File> {
    owner::open(OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(MODE_FILE), path)
}

fn parent(path: &Path) -> io::Result<&Path> {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidInput, format!("{} has no parent directory", path.display()))
    })
}

/// `.NAME.NUMBER.tmp` in the same directory, and thus on the same file system.
fn temporary(path: &Path, number: u64) -> io::Result<PathBuf> {
    let name = path.file_name().and_then(|name| name.to_str()).ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidInput, format!("{} has no file name", path.display()))
    })?;
    Ok(path.with_file_name(format!(".{name}.{number}.tmp")))
}

/// Removes the incomplete drafts of a previous process.
fn remove_drafts(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() && is_temporary(Path::new(&entry.file_name())) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn is_temporary(name: &Path) -> bool {
    name.to_str().is_some_and(|name| name.starts_with('.') && name.ends_with(".tmp"))
}

fn make_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    owner::create_dir_all(dir)?;
    dir.parent().map_or(Ok(()), sync_dir)
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Names the process that holds a lock file, for an error message.
fn lock_holder(file: &mut File) -> String {
    let mut content = String::new();
    // The holder may not have written its process ID yet.
    let _ = file.read_to_string(&mut content);
    match content.trim() {
        "" => "another process".to_owned(),
        pid => format!("process {pid}"),
    }
}
