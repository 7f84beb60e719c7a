//! A directory of scheduled backups. Each is named after its time and its cluster, as in
//! `quorumgate-20260131T020000Z-5f3a9c1e.backup`.

use std::path::Path;
use std::{fs, io};

use cluster::backup::BackupInfo;
use world::UnixMs;

const PREFIX: &str = "quorumgate-";
const EXTENSION: &str = ".backup";

pub fn file_name(info: &BackupInfo) -> String {
    let second = UnixMs(info.created.0 / 1_000 * 1_000);
    format!("{PREFIX}{}{}", api::rfc3339(second).replace(['-', ':'], ""), suffix(info))
}

fn suffix(info: &BackupInfo) -> String {
    format!("-{:08x}{EXTENSION}", info.cluster_id >> 96)
}

/// The file names, newest first.
pub fn list(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name().into_string().ok();
        names.extend(name.filter(|name| name.starts_with(PREFIX) && name.ends_with(EXTENSION)));
    }
    names.sort_by(|one, other| other.cmp(one));
    Ok(names)
}

/// Keeps `written` and the newest others of its cluster, `keep` in all. The backups of other clusters stay,
/// so that a cluster that was reinstalled by mistake does not delete those of its predecessor.
pub fn prune(directory: &Path, written: &BackupInfo, keep: u16) -> io::Result<()> {
    let own = file_name(written);
    let suffix = suffix(written);
    let others = list(directory)?.into_iter().filter(|name| name.ends_with(&suffix) && *name != own);
    others.skip(keep.saturating_sub(1).into()).try_for_each(|name| fs::remove_file(directory.join(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(cluster: u128, second: u64) -> BackupInfo {
        BackupInfo {
            protocol: 4,
            version: String::new(),
            created: UnixMs(second * 1_000 + 7),
            node: String::new(),
            cluster_id: cluster << 96,
            index: 0,
            revision: 0,
        }
    }

    #[test]
    fn pruning_spares_other_clusters_and_the_new_backup_even_if_its_clock_is_behind() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        for backup in [info(0xb, 1), info(0xa, 2), info(0xa, 3), info(0xa, 4), info(0xa, 5)] {
            fs::write(folder.path().join(file_name(&backup)), "").expect("written");
        }
        prune(folder.path(), &info(0xa, 2), 2).expect("pruned");
        let kept = ["05Z-0000000a", "02Z-0000000a", "01Z-0000000b"];
        assert_eq!(
            list(folder.path()).expect("readable"),
            kept.map(|it| format!("quorumgate-19700101T0000{it}.backup"))
        );
    }
}
