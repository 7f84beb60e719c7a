//! The file that holds a node's journal of local shares. It is created with the first write, so most nodes never have one.

use std::io;
use std::path::Path;

use state::codec::{self, Kind};
use state::holder::{JournalRecord, JournalWrite};
use world::World;

use crate::blocking::blocking;
use crate::raft::backend::{Backend, Redb, Write};

/// The file's name in the data directory.
pub const FILE: &str = "local-usage.redb";

#[derive(Debug)]
pub struct JournalFile {
    world: World,
    /// `None` before the first write, and after a failed one.
    store: Option<Redb>,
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
            let mut records = Vec::new();
            for (key, record) in Redb::open(&world, Path::new(FILE))?.load()?.entries {
                records.push((key, codec::decode_stored(codec::open(Kind::Journal, &record)?)?));
            }
            Ok(records)
        })
        .await
    }

    /// Atomic, and durable on return.
    ///
    /// # Errors
    /// The disk failed. The same write can be tried again.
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
            store.write(&batch)?;
            Ok(store)
        });
        self.store = Some(written.await?);
        Ok(())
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

fn open(world: &World) -> io::Result<Redb> {
    // A crash may have interrupted its creation.
    if !Redb::is_initialized(world, Path::new(FILE))? {
        world.disk.remove(Path::new(FILE))?;
    }
    Redb::open(world, Path::new(FILE))
}
