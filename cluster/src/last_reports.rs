//! The file in which a process that stops without a quorum leaves its last account reports for the node's next process.

use std::io;
use std::path::Path;

use state::codec::{self, Kind};
use state::holder::LastReports;
use world::World;

use crate::blocking::blocking;

const FILE: &str = "last-reports";

/// Durable on return.
///
/// # Errors
/// The disk failed, or the reports exceed [`codec::DISK_BYTES_MAX`].
pub async fn store(world: &World, reports: &LastReports) -> io::Result<()> {
    let disk = world.disk.clone();
    let record = codec::seal(Kind::LastReports, &codec::encode(reports))?;
    blocking(world, move || disk.write(Path::new(FILE), &record)).await
}

/// The file stays, because this process may also stop before it has a quorum. Reports that were already delivered have no effect.
///
/// # Errors
/// The disk failed, or the file is damaged.
pub async fn load(world: &World) -> io::Result<Option<LastReports>> {
    let disk = world.disk.clone();
    blocking(world, move || {
        let Some(record) = disk.read(Path::new(FILE))? else { return Ok(None) };
        Ok(Some(codec::decode_stored(codec::open(Kind::LastReports, &record)?)?))
    })
    .await
}
