//! `quorumgate cluster recover`: disaster recovery, which creates a new cluster from one data directory of
//! the old one.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use api::cluster::NodeIdentity;
use cluster::journal_file::FILE as JOURNAL;
use cluster::recover::{FOLDER, IDENTITY, Inspection, Recovered};
use config::node::NodeFile;
use gateway_io::os::{owner, real};
use serde::Serialize;

use crate::command::error::{CommandError, CommandFailure};
use crate::command::input::OverlayArgs;
use crate::command::print::{self, Format};
use crate::command::run::read_node_file;

/// The file in a data directory that the node's process locks.
const LOCK: &str = "lock";
/// The file in the staging directory that holds the name of the backup directory.
const BACKUP_NAME: &str = "aside";
const BACKUP_PREFIX: &str = "before-recovery-";
/// The file in the staging directory that marks the backup as complete.
const BACKUP_DONE: &str = "aside.done";

#[derive(Debug, clap::Args)]
pub struct Recover {
    /// The node configuration of a stopped node.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    #[command(flatten)]
    overlays: OverlayArgs,
    /// Only show what the data directory holds. Run this on every surviving node, and recover the one with
    /// the highest last entry: by term, then by index.
    #[arg(long, conflicts_with = "confirmed")]
    inspect: bool,
    /// Turn the data directory into a new single-node cluster, which the other nodes then join with empty
    /// data directories. The old files are kept in a subdirectory.
    #[arg(long = "i-have-lost-the-majority")]
    confirmed: bool,
}

#[derive(Debug, thiserror::Error)]
enum RecoverError {
    #[error("The data directory {} does not exist, so there is nothing to recover.", .path.display())]
    NoDataDirectory { path: PathBuf },
    #[error(
        "Recovery can lose data. If a majority of the nodes still have their disks, start those instead; a \
         node with an empty data directory rejoins them.\nIf a majority of the disks is permanently lost, \
         stop every node. On each surviving node, run\n  quorumgate cluster recover --config {config} \
         --inspect\nThen, on the node with the highest last entry (by term, then by index), run\n  \
         quorumgate cluster recover --config {config} --i-have-lost-the-majority"
    )]
    NotConfirmed { config: String },
    #[error("{}: {source}. Run this command again to complete the recovery.", .path.display())]
    Interrupted { path: PathBuf, source: io::Error },
}

impl CommandFailure for RecoverError {}

impl Recover {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let file = read_node_file(&self.config, &self.overlays)?;
        if !file.data.is_dir() {
            return Err(RecoverError::NoDataDirectory { path: file.data }.into());
        }

        if self.inspect {
            let inspection = cluster::recover::inspect(&real(), &file).await;
            let inspection = inspection.map_err(CommandError::other)?;
            print::result(format, &InspectOutput::new(&inspection), &inspection.to_string())?;
            return Ok(ExitCode::SUCCESS);
        }
        if !self.confirmed {
            return Err(RecoverError::NotConfirmed { config: self.config.display().to_string() }.into());
        }

        let staging = file.data.join(FOLDER);
        // Nothing is printed before the end, so that a closed pipe cannot interrupt the recovery.
        let is_resumed = staging.join(IDENTITY).exists();
        let recovered = if is_resumed { None } else { Some(prepare(&file, &staging).await?) };

        let world = real();
        let _lock = world.disk.lock(&file.data).map_err(CommandError::other)?;
        let backup = swap(&file.data, &staging)
            .map_err(|source| RecoverError::Interrupted { path: file.data.clone(), source })?;

        let output = RecoverOutput {
            cluster_id: recovered.map(|recovered| hex(recovered.cluster_id)),
            raft_id: recovered.map(|recovered| recovered.raft_id.0),
            revision: recovered.map(|recovered| recovered.revision.0),
            backup: backup.display().to_string(),
        };
        print::result(format, &output, &render(&file, recovered, &output.backup))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// `recovered` is `None` if this run only completed an interrupted one.
fn render(file: &NodeFile, recovered: Option<Recovered>, backup: &str) -> String {
    let result = match recovered {
        None => "Completed an interrupted recovery of this data directory.".to_owned(),
        Some(Recovered { old_cluster_id, cluster_id, raft_id, revision }) => format!(
            "Recovered cluster {} as cluster {}.\nOnly member: {} (Raft ID {}), configuration revision {}",
            hex(old_cluster_id),
            hex(cluster_id),
            file.name,
            raft_id.0,
            revision.0
        ),
    };
    format!(
        "{result}\nOld files: {backup}\n\
         Next, start this node. Start the others with empty data directories; they join automatically.\n\
         If another node has the file {JOURNAL}, keep only that file, so that its usage during the outage is \
         billed too.\n\
         Never start a node on another data directory of the old cluster again.\n"
    )
}

/// A cluster ID in the format of `GET /v1/status`.
fn hex(cluster_id: u128) -> String {
    format!("{cluster_id:032x}")
}

/// The JSON output of a recovery. The nullable fields are null if it only completed an interrupted one.
#[derive(Serialize)]
struct RecoverOutput {
    cluster_id: Option<String>,
    raft_id: Option<u64>,
    revision: Option<u64>,
    #[serde(rename = "kept_aside")]
    backup: String,
}

/// The JSON output of `--inspect`.
#[derive(Serialize)]
struct InspectOutput {
    node: NodeIdentity,
    last_entry: Option<LogPosition>,
    committed: Option<LogPosition>,
    vote: Option<StoredVote>,
    revision: StoredRevisions,
    members: Vec<StoredMember>,
}

#[derive(Serialize)]
struct LogPosition {
    term: u64,
    index: u64,
}

#[derive(Serialize)]
struct StoredVote {
    term: u64,
    raft_id: u64,
}

#[derive(Serialize)]
struct StoredRevisions {
    committed: u64,
    with_all_entries: u64,
}

#[derive(Serialize)]
struct StoredMember {
    raft_id: u64,
    name: String,
    address: String,
    voter: bool,
}

impl InspectOutput {
    fn new(inspection: &Inspection) -> Self {
        let position = |(term, index)| LogPosition { term, index };
        let (committed, with_all_entries) = inspection.revisions;
        let members = inspection.members.iter().map(|member| StoredMember {
            raft_id: member.raft_id.0,
            name: member.name.to_string(),
            address: member.address.clone(),
            voter: member.voter,
        });
        Self {
            node: NodeIdentity {
                name: inspection.name.to_string(),
                raft_id: Some(inspection.raft_id.0),
                cluster_id: Some(hex(inspection.cluster_id)),
            },
            last_entry: inspection.last.map(position),
            committed: inspection.committed.map(position),
            vote: inspection.vote.map(|(term, raft_id)| StoredVote { term, raft_id }),
            revision: StoredRevisions { committed: committed.0, with_all_entries: with_all_entries.0 },
            members: members.collect(),
        }
    }
}

/// Writes the new cluster's files into the staging directory `staging`. The identity is written last, and
/// marks them as complete.
async fn prepare(file: &NodeFile, staging: &Path) -> Result<Recovered, CommandError> {
    create_staging_directory(&file.data, staging)
        .map_err(CommandError::io(format!("create {}", staging.display())))?;
    let recovered = cluster::recover::recover(&real(), &real(), file, staging).await;
    recovered.map_err(CommandError::other)
}

fn create_staging_directory(data: &Path, staging: &Path) -> io::Result<()> {
    if staging.exists() {
        // Left by an incomplete attempt, which did not touch the old files.
        fs::remove_dir_all(staging)?;
    }
    owner::create_dir_all(staging)?;
    sync(data)?;
    let entries = fs::read_dir(data)?.flatten();
    let backups =
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(BACKUP_PREFIX)).count();
    write(&staging.join(BACKUP_NAME), &format!("{BACKUP_PREFIX}{}", backups + 1))
}

/// Moves the old files to the backup directory and the new ones into their place. Resumable after a crash.
/// The identity is moved last, and without it no node starts on the directory.
fn swap(data: &Path, staging: &Path) -> io::Result<PathBuf> {
    let backup = data.join(backup_name(&staging.join(BACKUP_NAME))?);
    if !staging.join(BACKUP_DONE).exists() {
        owner::create_dir_all(&backup)?;
        for name in files(data)? {
            fs::rename(data.join(&name), backup.join(&name))?;
        }
        sync(&backup)?;
        sync(data)?;
        write(&staging.join(BACKUP_DONE), "")?;
    }
    for name in files(staging)?
        .into_iter()
        .filter(|name| ![BACKUP_NAME, BACKUP_DONE, IDENTITY].contains(&name.as_str()))
    {
        fs::rename(staging.join(&name), data.join(&name))?;
    }
    sync(data)?;
    fs::rename(staging.join(IDENTITY), data.join(IDENTITY))?;
    sync(data)?;
    fs::remove_dir_all(staging)?;
    Ok(backup)
}

/// Reads the name of the backup directory. Any unexpected name is rejected, because it could name the data
/// directory itself, or a path outside it.
fn backup_name(path: &Path) -> io::Result<String> {
    let name = gateway_io::bounded_read::string(path)?;
    if name.strip_prefix(BACKUP_PREFIX).is_some_and(|number| number.parse::<u32>().is_ok()) {
        return Ok(name);
    }
    let text = format!(
        "{} contains {name:?} instead of {BACKUP_PREFIX}NUMBER, so nothing was moved. Write into it the name \
         of the subdirectory that holds the old files, or an unused name of that form",
        path.display()
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

/// Writes a new file; it is durable on return.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file = owner::open(fs::OpenOptions::new().write(true).create_new(true), path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    sync(path.parent().unwrap_or(Path::new(".")))
}

/// The names of the files in `dir`, without the lock.
fn files(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() && entry.file_name() != LOCK {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    Ok(names)
}

fn sync(dir: &Path) -> io::Result<()> {
    fs::File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(dir: &Path, files: &[(&str, &str)]) {
        fs::create_dir_all(dir).expect("created");
        files.iter().for_each(|(name, text)| fs::write(dir.join(name), text).expect("written"));
    }

    fn read(path: PathBuf) -> String {
        fs::read_to_string(path).expect("the file exists")
    }

    #[test]
    fn interrupted_swap_is_resumed_from_any_point() {
        // Progress of the earlier swap: files backed up, marker written, new files moved.
        for (backup, done, moved) in [(0, false, 0), (1, false, 0), (3, false, 0), (3, true, 0), (3, true, 1)]
        {
            // given an old disk with three files, a new one with two, and an interrupted swap
            let dir = tempfile::tempdir().expect("a temporary directory");
            let data = dir.path().to_owned();
            let staging = data.join(FOLDER);
            let old = [("identity", "old"), ("raft.redb", "old"), ("raft.snapshot", "old")];
            let new = [("raft.redb", "new"), ("identity", "new")];
            let kept = data.join("before-recovery-1");
            fill(&kept, &old[..backup]);
            fill(&data, &old[backup..]);
            fill(&data, &new[..moved]);
            fill(&staging, &new[moved..]);
            fill(&staging, &[(BACKUP_NAME, "before-recovery-1")]);
            fill(&data, &[(LOCK, "")]);
            if done {
                fill(&staging, &[(BACKUP_DONE, "")]);
            }

            // when it is run again
            swap(&data, &staging).expect("the swap succeeds");

            // then the new files are in place, and all old ones are in the backup
            for (name, text) in new {
                assert_eq!(read(data.join(name)), text, "{backup} {done} {moved}");
            }
            for (name, text) in old {
                assert_eq!(read(kept.join(name)), text, "{backup} {done} {moved}");
            }
            assert!(!staging.exists() && !data.join("raft.snapshot").exists());
        }
    }

    #[test]
    fn swap_with_an_invalid_backup_name_moves_nothing() {
        for found in ["", "/", "before-recovery-", "before-recovery-1/../..", "elsewhere"] {
            // given a staging directory with an invalid backup name
            let dir = tempfile::tempdir().expect("a temporary directory");
            let data = dir.path().to_owned();
            let staging = data.join(FOLDER);
            fill(&data, &[("identity", "old"), ("raft.redb", "old")]);
            fill(&staging, &[("identity", "new"), ("raft.redb", "new"), (BACKUP_NAME, found)]);
            // when the swap is run
            let error = swap(&data, &staging).expect_err("the swap fails");
            // then the error quotes the name, and no file has moved
            assert!(
                error.to_string().contains(&format!("contains {found:?} instead of before-recovery-")),
                "{error}"
            );
            for name in ["identity", "raft.redb"] {
                assert_eq!(
                    (read(data.join(name)), read(staging.join(name))),
                    ("old".to_owned(), "new".to_owned())
                );
            }
        }
    }
}
