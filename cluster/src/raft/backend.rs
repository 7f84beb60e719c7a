//! Durable storage for the Raft log: a small trait and its redb implementation.

use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redb::backends::InMemoryBackend;
use redb::{
    BackendError, Database, Durability, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition,
};

use world::World;

/// One change. The changes of a batch are applied in order and atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Writes a record at an index.
    Put(u64, Vec<u8>),
    /// Removes this index. The log never does that.
    Remove(u64),
    /// Removes this index and all that follow.
    RemoveFrom(u64),
    /// Removes this index and all before.
    RemoveThrough(u64),
    /// Replaces a metadata record.
    Set(MetaKey, Vec<u8>),
}

/// The key of a metadata record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetaKey {
    Vote,
    /// The last log id that was purged.
    Purged,
    /// The last log id known to be committed.
    Committed,
}

impl MetaKey {
    fn key(self) -> &'static str {
        match self {
            Self::Vote => "vote",
            Self::Purged => "purged",
            Self::Committed => "committed",
        }
    }
}

/// The contents of a backend.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loaded {
    /// Index and record, in ascending order.
    pub entries: Vec<(u64, Vec<u8>)>,
    /// See [`MetaKey::Vote`].
    pub vote: Option<Vec<u8>>,
    /// See [`MetaKey::Purged`].
    pub(crate) purged: Option<Vec<u8>>,
    /// See [`MetaKey::Committed`].
    pub committed: Option<Vec<u8>>,
}

/// Stores records. Calls block and never overlap.
pub trait Backend: Debug + Send + Sync + 'static {
    /// Reads everything. Called once, at startup.
    ///
    /// # Errors
    /// Any error is fatal.
    fn load(&self) -> io::Result<Loaded>;

    /// Writes a batch; all of it is durable on return.
    ///
    /// # Errors
    /// The contents of the file are then unknown, so it must not be written again.
    fn write(&self, batch: &[Write]) -> io::Result<()>;
}

const ENTRIES: TableDefinition<'static, u64, &'static [u8]> = TableDefinition::new("entries");
const FACTS: TableDefinition<'static, &'static str, &'static [u8]> = TableDefinition::new("facts");
/// The log is read once, at start; a large page cache would only duplicate the in-memory image.
const CACHE_BYTES: usize = 2 << 20;
const COPY_CHUNK_BYTES: u64 = 1 << 20;

/// The magic number of a store. Source: redb's description of its file format, "Super-header".
const MAGIC: [u8; 9] = *b"redb\x1a\x0a\xa9\x0d\x0a";
/// The offset of the header's flags, which that description calls the "god byte".
const FLAGS_OFFSET: u64 = MAGIC.len() as u64;
/// The flag by which redb knows that all pages of the last commit were durable when the flag was written.
const TWO_PHASE_COMMIT: u8 = 4;

/// A redb database on the [`World`]'s disk.
#[derive(Debug)]
pub struct Redb {
    database: Database,
    storage: SharedStorage,
}

impl Redb {
    /// Opens or creates the store at `path`. Blocks.
    ///
    /// # Errors
    /// The disk failed, or the file is corrupt.
    pub fn open(world: &World, path: &Path) -> io::Result<Self> {
        let storage = world.disk.store(path)?;
        rewrite(&*storage)?;
        Self::over(storage)
    }

    /// Opens an existing store. Creating a new one instead would silently lose the vote and the entries that
    /// this node has acknowledged. Blocks.
    ///
    /// # Errors
    /// As [`Redb::open`], and `InvalidData` if the file is missing or empty. An empty file may be left
    /// behind.
    pub fn open_existing(world: &World, path: &Path) -> io::Result<Self> {
        Self::make_durable(world, path)?;
        Self::open_durable(world, path)
    }

    /// Ensures that the disk has what reads of the store at `path` return. This needs space on a
    /// copy-on-write file system. Blocks.
    pub(crate) fn make_durable(world: &World, path: &Path) -> io::Result<()> {
        let storage = world.disk.store(path)?;
        Ok(rewrite(&*storage).and(storage.close())?)
    }

    /// Like [`Redb::open_existing`], for a file that this process has made durable. Blocks.
    pub(crate) fn open_durable(world: &World, path: &Path) -> io::Result<Self> {
        let storage = world.disk.store(path)?;
        if storage.len()? == 0 {
            return Err(missing(path));
        }
        Self::over(storage)
    }

    /// Like [`Redb::open_existing`], but opens a copy in memory. redb writes whenever it opens a file, and
    /// its read-only mode rejects a file that was not closed. Blocks.
    pub(crate) fn copy_of(world: &World, path: &Path) -> io::Result<Self> {
        let file = world.disk.open(path)?.filter(|file| file.size() > 0).ok_or_else(|| missing(path))?;
        let copy: Box<dyn StorageBackend> = Box::new(InMemoryBackend::new());
        copy.set_len(file.size())?;
        for (offset, mut chunk) in chunks(file.size()) {
            file.read_at(offset, &mut chunk)?;
            copy.write(offset, &chunk)?;
        }
        Self::over(copy)
    }

    /// Atomically replaces the file at `path` with the last commit. Durable on return. Blocks.
    pub(super) fn save_as(&self, world: &World, path: &Path) -> io::Result<()> {
        let mut draft = world.disk.temp_file(path)?;
        for (offset, mut chunk) in chunks(self.storage.len()?) {
            self.storage.read(offset, &mut chunk)?;
            draft.append(&chunk)?;
        }
        draft.persist()
    }

    /// Whether the store at `path` was completely initialized. redb writes its magic number last. Blocks.
    pub fn is_initialized(world: &World, path: &Path) -> io::Result<bool> {
        let Some(file) = world.disk.open(path)? else { return Ok(false) };
        let mut begin = [0; MAGIC.len()];
        if file.size() < begin.len() as u64 {
            return Ok(false);
        }
        file.read_at(0, &mut begin)?;
        Ok(begin == MAGIC)
    }

    /// Opens or creates a store over `storage`. Blocks.
    ///
    /// # Errors
    /// As [`Redb::open`].
    pub fn over(storage: Box<dyn StorageBackend>) -> io::Result<Self> {
        let mut builder = Database::builder();
        builder.set_cache_size(CACHE_BYTES);
        // By default, redb verifies its checksums only after a crash.
        builder.set_check_integrity_on_open(true);
        let storage = SharedStorage { file: storage.into(), has_failed: Arc::default() };
        let database = builder.create_with_backend(storage.clone()).map_err(other)?;
        Ok(Self { database, storage })
    }

    /// Marks the last commit, which must be durable, as complete.
    ///
    /// Without the mark, a damaged commit looks like one that a crash interrupted, and redb silently rolls it
    /// back although it was acknowledged. redb's two-phase commit writes the same mark, but waits for a
    /// second sync. An intact commit is recovered with or without the mark, so this write is not synced.
    fn mark_complete(&self) -> io::Result<()> {
        let mut flags = [0];
        self.storage.read(FLAGS_OFFSET, &mut flags)?;
        Ok(self.storage.write(FLAGS_OFFSET, &[flags[0] | TWO_PHASE_COMMIT])?)
    }
}

impl Backend for Redb {
    fn load(&self) -> io::Result<Loaded> {
        let transaction = self.database.begin_read().map_err(other)?;
        let mut loaded = Loaded::default();
        match transaction.open_table(ENTRIES) {
            Ok(table) => {
                for entry in table.iter().map_err(other)? {
                    let (index, record) = entry.map_err(other)?;
                    loaded.entries.push((index.value(), record.value().to_vec()));
                }
            }
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(loaded),
            Err(e) => return Err(other(e)),
        }

        let facts = transaction.open_table(FACTS).map_err(other)?;
        let fact = |fact: MetaKey| -> io::Result<Option<Vec<u8>>> {
            Ok(facts.get(fact.key()).map_err(other)?.map(|record| record.value().to_vec()))
        };
        loaded.vote = fact(MetaKey::Vote)?;
        loaded.purged = fact(MetaKey::Purged)?;
        loaded.committed = fact(MetaKey::Committed)?;
        Ok(loaded)
    }

    fn write(&self, batch: &[Write]) -> io::Result<()> {
        // Without a reader, redb frees the replaced pages in a second transaction right after the commit.
        // With one, the next commit frees them, which saves that work and one written page.
        let _reader = self.database.begin_read().map_err(other)?;

        let mut transaction = self.database.begin_write().map_err(other)?;
        transaction.set_durability(Durability::Immediate).map_err(other)?;
        {
            let mut entries = transaction.open_table(ENTRIES).map_err(other)?;
            let mut facts = transaction.open_table(FACTS).map_err(other)?;
            for write in batch {
                match write {
                    Write::Put(index, record) => {
                        entries.insert(*index, record.as_slice()).map_err(other)?;
                    }
                    Write::Remove(index) => drop(entries.remove(*index).map_err(other)?),
                    Write::RemoveFrom(first) => entries.retain_in(*first.., |_, _| false).map_err(other)?,
                    Write::RemoveThrough(last) => entries.retain_in(..=*last, |_, _| false).map_err(other)?,
                    Write::Set(fact, record) => {
                        facts.insert(fact.key(), record.as_slice()).map_err(other)?;
                    }
                }
            }
        }
        transaction.commit().map_err(other)?;
        self.mark_complete()
    }
}

/// Writes a file's contents again, and syncs them. No byte changes, so an interruption does no harm.
///
/// After a failed fsync, Linux marks the unwritten pages clean. The next process reads them from the page
/// cache, so its checksums match, and its commits would depend on pages that the disk never had.
///
/// A chunk of zeros is skipped, so that the large holes of the file take no space. A page of zeros is not,
/// because a stored response body may fill several.
fn rewrite(file: &dyn StorageBackend) -> Result<(), BackendError> {
    let size = file.len()?;
    if size == 0 {
        return Ok(());
    }

    let zeros = vec![0; COPY_CHUNK_BYTES as usize];
    for (offset, mut chunk) in chunks(size) {
        file.read(offset, &mut chunk)?;
        if chunk != zeros {
            file.write(offset, &chunk)?;
        }
    }
    file.sync_data()
}

fn missing(path: &Path) -> io::Error {
    let text = format!("{} is missing or empty: this node's vote and log are lost", path.display());
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// The offset of each chunk of a file, and a buffer of its length.
fn chunks(size: u64) -> impl Iterator<Item = (u64, Vec<u8>)> {
    let offsets = (0..size).step_by(COPY_CHUNK_BYTES as usize);
    offsets.map(move |offset| (offset, vec![0; COPY_CHUNK_BYTES.min(size - offset) as usize]))
}

/// Converts a redb error, preserving an underlying I/O error and its kind.
fn other(error: impl Into<redb::Error>) -> io::Error {
    match error.into() {
        redb::Error::Io(error) => error,
        error @ redb::Error::UpgradeRequired(_) => io::Error::new(io::ErrorKind::Unsupported, error),
        // redb has no variant for a newer file format.
        redb::Error::Corrupted(what) if what.starts_with("Expected file format version") => {
            io::Error::new(io::ErrorKind::Unsupported, what)
        }
        redb::Error::Corrupted(what) => io::Error::new(
            io::ErrorKind::InvalidData,
            format!("a checksum or structure check failed (redb: {what})"),
        ),
        error => io::Error::other(error),
    }
}

/// The file that redb and [`Redb::mark_complete`] write to. After one failure it rejects all changes, because
/// redb would otherwise not know of a failed mark, and would write again when it is dropped.
#[derive(Clone, Debug)]
struct SharedStorage {
    file: Arc<dyn StorageBackend>,
    has_failed: Arc<AtomicBool>,
}

impl SharedStorage {
    fn change(&self, change: impl FnOnce() -> Result<(), BackendError>) -> Result<(), BackendError> {
        if self.has_failed.load(Ordering::Relaxed) {
            return Err(io::Error::other("an earlier write has failed").into());
        }
        change().inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))
    }
}

impl StorageBackend for SharedStorage {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.change(|| self.file.set_len(len))
    }
    fn sync_data(&self) -> Result<(), BackendError> {
        self.change(|| self.file.sync_data())
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.change(|| self.file.write(offset, data))
    }
    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }
}

#[cfg(test)]
mod tests {
    use redb::backends::FileBackend;

    use super::*;

    const LAST_RECORD: &[u8] = b"the last acknowledged record";

    fn open(path: &Path) -> io::Result<Redb> {
        let file = std::fs::File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        Redb::over(Box::new(FileBackend::new(file)))
    }

    /// The bytes of a store with two commits: as a crash leaves them, and after a clean shutdown.
    fn stores() -> [Vec<u8>; 2] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = folder.path().join("log");
        let store = open(&path).expect("a new store");
        store.write(&[Write::Put(0, b"the first record".to_vec())]).expect("written");
        store.write(&[Write::Put(1, LAST_RECORD.to_vec())]).expect("written");
        let crashed = std::fs::read(&path).expect("readable");
        drop(store);
        [crashed, std::fs::read(&path).expect("readable")]
    }

    fn load(bytes: &[u8]) -> io::Result<Loaded> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, bytes)?;
        open(file.path())?.load()
    }

    #[test]
    fn a_damaged_last_commit_is_an_error() {
        for mut bytes in stores() {
            assert_eq!(load(&bytes).expect("it is intact").entries.len(), 2);
            let position = bytes.windows(LAST_RECORD.len()).position(|window| window == LAST_RECORD);
            bytes[position.expect("the record is in the file")] ^= 1;
            assert_eq!(load(&bytes).expect_err("it is damaged").kind(), io::ErrorKind::InvalidData);
        }
    }

    #[test]
    fn a_commit_survives_the_loss_of_its_mark() {
        let [mut bytes, _] = stores();
        bytes[MAGIC.len()] &= !TWO_PHASE_COMMIT;
        assert_eq!(load(&bytes).expect("it is intact").entries.len(), 2);
    }

    #[test]
    fn an_append_changes_few_pages_and_the_replaced_ones_are_reused() {
        const PAGE_BYTES: usize = 4096;
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let store = open(file.path()).expect("a new store");
        let append = |index| store.write(&[Write::Put(index, vec![7; 100])]).expect("written");
        (0..300).for_each(append);
        let before = std::fs::read(&file).expect("readable");

        append(300);

        // The header, a leaf, its parent, the list of tables, and two pages of redb's own tables.
        let after = std::fs::read(&file).expect("readable");
        let changed = before.chunks(PAGE_BYTES).zip(after.chunks(PAGE_BYTES)).filter(|(a, b)| a != b).count();
        assert!(changed <= 6, "{changed} pages have changed");
        assert!(after.len() < 300 * PAGE_BYTES, "the file has {} bytes", after.len());
    }

    /// A file of which only the writes are durable.
    #[derive(Debug)]
    struct PageCache {
        cached: InMemoryBackend,
        disk: InMemoryBackend,
    }

    impl StorageBackend for PageCache {
        fn len(&self) -> Result<u64, BackendError> {
            self.cached.len()
        }
        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
            self.cached.read(offset, out)
        }
        fn set_len(&self, _: u64) -> Result<(), BackendError> {
            Err(BackendError::Unsupported)
        }
        fn sync_data(&self) -> Result<(), BackendError> {
            Ok(())
        }
        fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
            self.disk.write(offset, data)
        }
    }

    #[test]
    fn a_rewrite_saves_pages_of_zeros_but_leaves_large_holes() {
        const CHUNK: usize = COPY_CHUNK_BYTES as usize;
        let filled = |bytes: &[u8]| {
            let file = InMemoryBackend::new();
            file.set_len(bytes.len() as u64).expect("it grows");
            file.write(0, bytes).expect("written");
            file
        };
        let mut cached = vec![0; 2 * CHUNK + 100];
        cached[0] = 1;
        cached[2 * CHUNK] = 2;
        let file = PageCache { cached: filled(&cached), disk: filled(&vec![9; cached.len()]) };

        rewrite(&file).expect("the disk works");

        let mut on_disk = vec![0; cached.len()];
        file.disk.read(0, &mut on_disk).expect("it is readable");
        let mut expected = cached;
        expected[CHUNK..2 * CHUNK].fill(9);
        assert!(on_disk == expected, "other bytes were written");
    }

    #[test]
    fn a_newer_file_format_is_not_damage() {
        let [_, mut bytes] = stores();
        // The first byte of each of redb's two commit slots is its format version.
        for slot in [64, 192] {
            bytes[slot] += 1;
        }
        assert_eq!(load(&bytes).expect_err("it is too new").kind(), io::ErrorKind::Unsupported);
    }

    #[test]
    fn nothing_is_written_after_a_failure_that_redb_has_not_seen() {
        let store = Redb::over(Box::new(InMemoryBackend::new())).expect("a new store");
        store.write(&[Write::Put(1, vec![1])]).expect("the disk works");
        let file = store.storage.file.clone();
        let contents = || {
            let mut bytes = vec![0; file.len().expect("a length") as usize];
            file.read(0, &mut bytes).expect("it is readable");
            bytes
        };
        let before = contents();
        assert!(store.storage.write(before.len() as u64, &[0]).is_err());
        drop(store);
        assert!(contents() == before, "the file has changed");
    }
}
