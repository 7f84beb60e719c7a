//! Searches the file system for data that a cluster has written after a backup.

use std::cmp::Reverse;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use cluster::backup::{BackupInfo, DecodedBackup, OldData, Verifier};

/// The entries of one directory that the search visits.
const SEARCHED_MAX: usize = 10_000;
/// More than the header of any backup.
const HEADER_BYTES_MAX: u64 = 1 << 10;

/// The data directory, and where an operator moves the old data: beside it, into a subdirectory if it is a
/// volume, or with its parent.
pub fn directories_near(data: &Path) -> Vec<PathBuf> {
    let Ok(data) = std::path::absolute(data) else { return Vec::new() };
    let paths =
        data.ancestors().take(2).flat_map(entries).chain(in_renamed_parents(&data).unwrap_or_default());

    let mut directories = Vec::from_iter(paths.filter(|path| path.is_dir()));
    directories.sort();
    directories.dedup();
    directories
}

/// For `data/node-1`, the entries of directories such as `data.old`. An unrelated name may belong to a
/// rehearsal.
fn in_renamed_parents(data: &Path) -> Option<Vec<PathBuf>> {
    let parent = data.parent()?;
    let parent_name = parent.file_name()?.to_str()?;

    let mut renamed = entries(parent.parent()?);
    renamed.retain(|path| path.file_name().is_some_and(|it| it.to_string_lossy().contains(parent_name)));
    Some(renamed.iter().flat_map(|path| entries(path)).collect())
}

/// The newest intact backup beside `file` that the same cluster has written after it.
pub fn later_backup(file: &Path, info: &BackupInfo) -> Option<OldData> {
    let mut later = Vec::new();
    for path in entries(std::path::absolute(file).ok()?.parent()?) {
        if let Some(other) = header(&path)
            && other.cluster_id == info.cluster_id
            && other.index > info.index
        {
            later.push((Reverse(other.index), path));
        }
    }
    later.sort();

    // Damage to the newest backup is a reason to restore an earlier one.
    later.iter().find_map(|(_, path)| {
        let backup = DecodedBackup::read(path, File::open(path).ok()?).ok()?;
        Some(backup.into_old_data(path))
    })
}

fn header(path: &Path) -> Option<BackupInfo> {
    // Opening a pipe would block.
    if !path.is_file() {
        return None;
    }

    let mut start = Vec::new();
    File::open(path).ok()?.take(HEADER_BYTES_MAX).read_to_end(&mut start).ok()?;
    let mut verifier = Verifier::default();
    verifier.push(&start).ok()?;
    verifier.header().cloned()
}

pub fn entries(directory: &Path) -> Vec<PathBuf> {
    let Ok(listing) = directory.read_dir() else { return Vec::new() };
    listing.flatten().take(SEARCHED_MAX).map(|entry| entry.path()).collect()
}
