//! A redb file that is replaced after a failed write.
//!
//! After a failed fsync, the kernel may keep pages in its cache that never reach the disk, and report the
//! next fsync as successful. So that file is never written again. The next write recovers a copy in memory,
//! as after a crash, applies its batch there, and stores the result as a new file.

use std::io;
use std::path::Path;

use parking_lot::Mutex;
use world::World;

use super::backend::{Backend, Loaded, Redb, Write};
use super::disk_health::check_space;

/// After an error, the next write must have the same batch. The copy holds all of that batch or nothing of
/// it, and a batch has the same effect if it is applied twice.
#[derive(Debug)]
pub(crate) struct Store {
    world: World,
    path: &'static Path,
    state: Mutex<StoreState>,
}

#[derive(Debug)]
enum StoreState {
    OnDisk(Redb),
    Failed,
    InMemory(Redb),
}

impl Store {
    /// `file` is the open store at `path`.
    pub fn new(world: &World, path: &'static Path, file: Redb) -> Self {
        Self { world: world.clone(), path, state: Mutex::new(StoreState::OnDisk(file)) }
    }

    /// Opens an existing store without writing to the disk. The first write replaces the file. Blocks.
    pub fn in_memory(world: &World, path: &'static Path) -> io::Result<Self> {
        let copy = Redb::copy_of(world, path)?;
        Ok(Self { world: world.clone(), path, state: Mutex::new(StoreState::InMemory(copy)) })
    }

    fn replace_file(&self, copy: &Redb, batch: &[Write]) -> io::Result<Redb> {
        copy.write(batch)?;
        copy.save_as(&self.world, self.path)?;
        Redb::open_durable(&self.world, self.path)
    }
}

impl Backend for Store {
    fn load(&self) -> io::Result<Loaded> {
        match &*self.state.lock() {
            StoreState::OnDisk(database) | StoreState::InMemory(database) => database.load(),
            StoreState::Failed => Redb::copy_of(&self.world, self.path)?.load(),
        }
    }

    fn write(&self, batch: &[Write]) -> io::Result<()> {
        let mut state = self.state.lock();
        if let StoreState::OnDisk(file) = &*state {
            let result = file.write(batch);
            if result.is_err() {
                *state = StoreState::Failed;
            }
            return result;
        }

        check_space(&self.world, self.world.disk.open(self.path)?.map_or(0, |file| file.size()))?;
        let copy = match std::mem::replace(&mut *state, StoreState::Failed) {
            StoreState::InMemory(copy) => copy,
            _ => Redb::copy_of(&self.world, self.path)?,
        };
        match self.replace_file(&copy, batch) {
            Ok(file) => {
                *state = StoreState::OnDisk(file);
                Ok(())
            }
            Err(error) => {
                *state = StoreState::InMemory(copy);
                Err(error)
            }
        }
    }
}
