//! `quorumgate cluster restore`: creates a new cluster from a backup file.

mod command_line;
mod credentials;
mod grants;
mod tenants;
mod undone;

use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use cluster::backup::{DecodedBackup, OldData, RestoreError};
use config::node::NodeFile;
use gateway_io::os::real;
use serde::Serialize;

use self::undone::Comparison;
use super::backup::{BackupSummary, archive};
use crate::command::error::{CommandError, CommandFailure};
use crate::command::input::OverlayArgs;
use crate::command::print::{self, Format};
use crate::command::run::read_node_file;

#[derive(Debug, clap::Args)]
pub struct Restore {
    /// A file that `quorumgate cluster backup` wrote, or `-` for standard input.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The node configuration of a stopped node whose data directory is empty or missing.
    #[arg(long, value_name = "NODE_FILE", required_unless_present = "inspect")]
    config: Option<PathBuf>,
    #[command(flatten)]
    overlays: OverlayArgs,
    /// Only check that this version can restore the backup, and describe it.
    #[arg(long)]
    inspect: bool,
    /// A data directory of the old cluster. Keep the revocations, deleted credentials and suspensions that it
    /// has recorded after the backup, and list the changes that the restore undoes. Defaults to the most recent
    /// one beside or inside the node's data directory.
    #[arg(long, value_name = "DIRECTORY")]
    compare: Option<PathBuf>,
    /// Restore the backup as it is, so that credentials that were revoked or deleted since work again.
    #[arg(long)]
    allow_data_loss: bool,
    /// Restore even if a peer does not report whether it belongs to a cluster.
    #[arg(long)]
    force: bool,
}

/// The backups of a directory that an error lists.
const LISTED_MAX: usize = 50;
/// The entries of one directory that the search for old data visits.
const SEARCHED_MAX: usize = 10_000;

#[derive(Debug, thiserror::Error)]
enum SourceError {
    #[error("Standard input is a terminal. Redirect the backup into this command, and run it without a TTY.")]
    Terminal,
    #[error(
        "{} is a directory. Name one of its backups, listed newest first:\n{}",
        .path.display(),
        .newest.join("\n")
    )]
    Directory { path: PathBuf, newest: Vec<String> },
}

impl CommandFailure for SourceError {}
impl CommandFailure for RestoreError {}

#[derive(Serialize)]
struct InspectOutput {
    #[serde(flatten)]
    backup: BackupSummary,
    #[serde(flatten)]
    comparison: Comparison,
}

#[derive(Serialize)]
struct RestoreOutput {
    cluster_id: String,
    raft_id: u64,
    backup: BackupSummary,
    #[serde(flatten)]
    comparison: Comparison,
}

impl Restore {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let node = self.config.as_ref().map(|config| read_node_file(config, &self.overlays)).transpose()?;
        let mut decoded = read(&self.file)?;
        let backup = BackupSummary::new(&self.file, decoded.info.clone());

        let comparison = match self.old_data(&decoded, node.as_ref()).await? {
            Some(old) if self.allow_data_loss => Comparison::new(decoded.state(), None, &old),
            Some(old) => {
                let original = decoded.state().clone();
                decoded.carry_over(&old, node.as_ref())?;
                Comparison::new(&original, Some(decoded.state()), &old)
            }
            None => Comparison::default(),
        };
        let losses = comparison.describe(decoded.state());

        let node_to_restore = if self.inspect { None } else { node };
        let Some(node) = node_to_restore else {
            let text = format!("The backup is intact.\n{}{losses}", backup.details());
            print::result(format, &InspectOutput { backup, comparison }, &text)?;
            return Ok(ExitCode::SUCCESS);
        };

        let recovered = decoded.restore(&real(), &node, self.force).await?;
        let cluster_id = format!("{:032x}", recovered.cluster_id);
        let raft_id = recovered.raft_id.0;
        let text = format!(
            "{}Restored as cluster {cluster_id}. Only member: {} (Raft ID {raft_id})\n\
             Next, start this node. Do not restore on the others: start them with empty data directories, \
             and they join automatically.\n\
             {losses}",
            backup.details(),
            node.name,
        );
        print::result(format, &RestoreOutput { cluster_id, raft_id, backup, comparison }, &text)?;
        Ok(ExitCode::SUCCESS)
    }

    async fn old_data(
        &self,
        backup: &DecodedBackup,
        node: Option<&NodeFile>,
    ) -> Result<Option<OldData>, RestoreError> {
        match (&self.compare, node) {
            (Some(data), _) => backup.read_old_data(&real(), data).await.map(Some),
            (None, Some(node)) if !self.allow_data_loss => {
                backup.find_old_data(&real(), node, &directories_near(&node.data)).await
            }
            (None, _) => Ok(None),
        }
    }
}

/// Where an operator moves the old data: beside the data directory, into a subdirectory if it is a volume, or
/// with its parent.
fn directories_near(data: &Path) -> Vec<PathBuf> {
    let Ok(data) = std::path::absolute(data) else { return Vec::new() };
    let paths =
        data.ancestors().take(2).flat_map(entries).chain(in_renamed_parents(&data).unwrap_or_default());

    let mut directories = Vec::from_iter(paths.filter(|path| *path != data && path.is_dir()));
    directories.sort();
    directories
}

/// For `data/node-1`, paths such as `data.old/node-1`. An unrelated name may belong to a rehearsal.
fn in_renamed_parents(data: &Path) -> Option<Vec<PathBuf>> {
    let name = data.file_name()?;
    let parent = data.parent()?;
    let parent_name = parent.file_name()?.to_str()?;

    let mut renamed = entries(parent.parent()?);
    renamed.retain(|path| path.file_name().is_some_and(|it| it.to_string_lossy().contains(parent_name)));
    Some(renamed.iter().map(|path| path.join(name)).collect())
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let Ok(listing) = directory.read_dir() else { return Vec::new() };
    listing.flatten().take(SEARCHED_MAX).map(|entry| entry.path()).collect()
}

fn read(path: &Path) -> Result<DecodedBackup, CommandError> {
    let unreadable = |source| RestoreError::Read { path: path.to_owned(), source };
    if path == Path::new("-") {
        if io::stdin().is_terminal() {
            return Err(SourceError::Terminal.into());
        }
        return Ok(DecodedBackup::read(Path::new("standard input"), io::stdin().lock())?);
    }
    if path.is_dir() {
        let mut newest = archive::list(path).map_err(unreadable)?;
        newest.truncate(LISTED_MAX);
        return Err(SourceError::Directory { path: path.to_owned(), newest }.into());
    }
    Ok(DecodedBackup::read(path, File::open(path).map_err(unreadable)?)?)
}
