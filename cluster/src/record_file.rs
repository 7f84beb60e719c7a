//! Small files in the data directory by which a process leaves something to the node's next process. Each
//! holds one record.

use std::io;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use state::codec::{self, Kind};
use world::World;

use crate::blocking::blocking;

#[derive(Clone, Copy, Debug)]
pub struct RecordFile {
    pub(crate) name: &'static str,
    kind: Kind,
}

impl RecordFile {
    /// The account reports that a stopping process could not deliver. The file stays, because the next
    /// process may also stop before it has a quorum. Reports that were already delivered have no effect.
    pub const LAST_REPORTS: Self = Self { name: "last-reports", kind: Kind::LastReports };
    /// What the local shares of rate limits held when the process stopped.
    pub const LOCAL_SHARES: Self = Self { name: "local-shares", kind: Kind::LocalShares };
    /// What the node has admitted in its recent outages.
    pub const OUTAGES: Self = Self { name: "outages", kind: Kind::Outages };
    /// The last uses of API keys that a stopping process could not report. Those of all keys exceed one record.
    pub const KEY_USES: [Self; 4] = [
        Self { name: "key-uses-1", kind: Kind::KeyUses },
        Self { name: "key-uses-2", kind: Kind::KeyUses },
        Self { name: "key-uses-3", kind: Kind::KeyUses },
        Self { name: "key-uses-4", kind: Kind::KeyUses },
    ];
    pub(crate) const VIEW_AGE: Self = Self { name: "view-age", kind: Kind::ViewAge };

    /// Durable on return.
    ///
    /// # Errors
    /// The disk failed, or the record exceeds [`codec::DISK_BYTES_MAX`].
    pub async fn store(self, world: &World, value: &impl Serialize) -> io::Result<()> {
        let disk = world.disk.clone();
        let record = codec::seal(self.kind, &codec::encode(value))?;
        blocking(world, move || disk.write(Path::new(self.name), &record)).await
    }

    /// # Errors
    /// The disk failed, or the file is damaged.
    pub async fn load<T: DeserializeOwned>(self, world: &World) -> io::Result<Option<T>> {
        let disk = world.disk.clone();
        let Some(record) = blocking(world, move || disk.read(Path::new(self.name))).await? else {
            return Ok(None);
        };
        Ok(Some(codec::decode_stored(codec::open(self.kind, &record)?)?))
    }

    /// Durable on return.
    ///
    /// # Errors
    /// The disk failed.
    pub async fn remove(self, world: &World) -> io::Result<()> {
        let disk = world.disk.clone();
        blocking(world, move || disk.remove(Path::new(self.name))).await
    }
}
