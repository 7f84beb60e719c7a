//! The file that holds a node's journal of local shares. It is created with the first write, so most nodes
//! never have one.

use std::io;
use std::path::Path;

use state::codec::{self, Kind};
use state::holder::{JournalRecord, JournalWrite};
use world::World;

use crate::blocking::blocking;
use crate::raft::backend::{Backend, Redb, Write};
use crate::raft::store::Store;

/// The file's name in the data directory.
pub const FILE: &str = "local-usage.redb";

#[derive(Debug)]
pub struct JournalFile {
    world: World,
    /// `None` while the file is closed.
    store: Option<Store>,
}

impl JournalFile {
    pub fn new(world: World) -> Self {
        Self { world, store: None }
    }

    /// Reads all records. Must precede the first write.
    ///
    /// # Errors
    /// The disk failed, or the file is damaged.
    pub async fn load(&self) -> io::Result<Vec<(u64, JournalRecord)>> {
        let world = self.world.clone();
        blocking(&self.world, move || {
            if !Redb::is_initialized(&world, Path::new(FILE))? {
                return Ok(Vec::new());
            }
            // Opening the file writes to it, which fails on a full disk.
            let store =
                Redb::open(&world, Path::new(FILE)).or_else(|_| Redb::copy_of(&world, Path::new(FILE)))?;
            let mut records = Vec::new();
            for (key, record) in store.load()?.entries {
                records.push((key, codec::decode_stored(codec::open(Kind::Journal, &record)?)?));
            }
            Ok(records)
        })
        .await
    }

    /// Atomic, and durable on return.
    ///
    /// # Errors
    /// The disk failed. The next write must have the same changes, and goes to a new file.
    pub async fn write(&mut self, changes: JournalWrite) -> io::Result<()> {
        let world = self.world.clone();
        let store = self.store.take();
        let written = blocking(&self.world, move || {
            let store = match store {
                Some(store) => store,
                None => open(&world)?,
            };

            let mut batch = Vec::new();
            for (key, record) in changes.iter() {
                batch.push(match record {
                    Some(record) => Write::Put(*key, codec::seal(Kind::Journal, &codec::encode(record))?),
                    None => Write::Remove(*key),
                });
            }

            let result = store.write(&batch);
            Ok((store, result))
        });

        let (store, result) = written.await?;
        self.store = Some(store);
        result
    }

    /// Closes the file until the next write.
    pub async fn close(&mut self) {
        if let Some(store) = self.store.take() {
            self.world.domains.blocking(Box::new(move || drop(store))).await;
        }
    }
}

impl Drop for JournalFile {
    /// Closing writes to the disk, which may hang, so nothing waits for it.
    fn drop(&mut self) {
        if let Some(store) = self.store.take() {
            drop(self.world.domains.blocking(Box::new(move || drop(store))));
        }
    }
}

fn open(world: &World) -> io::Result<Store> {
    // A crash may have interrupted its creation.
    if !Redb::is_initialized(world, Path::new(FILE))? {
        world.disk.remove(Path::new(FILE))?;
    }
    match Redb::open(world, Path::new(FILE)) {
        Ok(file) => Ok(Store::new(world, Path::new(FILE), file)),
        // Opening the file writes to it, so it must now be replaced.
        Err(error) => Store::in_memory(world, Path::new(FILE)).map_err(|_| error),
    }
}
