//! `quorumgate cluster restore`: creates a new cluster from a backup file.

mod command_line;
mod credentials;
mod grants;
mod search;
mod tenants;
mod undone;

use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use cluster::backup::{DecodedBackup, LaterData, RestoreError};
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
    /// has recorded after the backup, and list the changes that the restore undoes. Can be repeated. Defaults
    /// to the directories beside or inside the node's own, and the later backups beside the file.
    #[arg(long, value_name = "DIRECTORY")]
    compare: Vec<PathBuf>,
    /// Rename a data directory that is not empty, for example from `node` to `node.old-1`.
    #[arg(long, conflicts_with = "inspect")]
    move_aside: bool,
    /// Restore the backup as it is, so that credentials that were revoked or deleted since work again.
    #[arg(long)]
    allow_data_loss: bool,
    /// Restore even if a peer does not report whether it belongs to a cluster.
    #[arg(long)]
    force: bool,
}

/// The backups of a directory that an error lists.
const LISTED_MAX: usize = 50;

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

        let later = self.later_data(&decoded, node.as_ref()).await?;
        let comparison = if self.allow_data_loss {
            Comparison::new(decoded.state(), None, &later)
        } else {
            let original = decoded.state().clone();
            decoded.carry_over(&later, node.as_ref())?;
            Comparison::new(&original, Some(decoded.state()), &later)
        };
        drop(later);
        let losses = comparison.describe(decoded.state());

        let node_to_restore = if self.inspect { None } else { node };
        let Some(node) = node_to_restore else {
            let text = format!("The backup is intact.\n{}{losses}", backup.details());
            print::result(format, &InspectOutput { backup, comparison }, &text)?;
            return Ok(ExitCode::SUCCESS);
        };

        if self.move_aside && !search::entries(&node.data).is_empty() {
            decoded.check(&real(), &node, self.force).await?;
            let moved = move_aside(&node.data)
                .map_err(|source| RestoreError::MoveAside { data: node.data.clone(), source })?;
            gateway_io::print::notice(&format!("Moved the old data to {}.", moved.display()));
        }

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

    async fn later_data(
        &self,
        backup: &DecodedBackup,
        node: Option<&NodeFile>,
    ) -> Result<LaterData, RestoreError> {
        let mut named = LaterData::default();
        for data in &self.compare {
            named.add(backup.read_old_data(&real(), data).await?);
        }
        let Some(node) = node else { return Ok(named) };
        if self.allow_data_loss {
            return Ok(named);
        }

        let mut found = backup.find_old_data(&real(), node, &search::directories_near(&node.data)).await;
        if self.file != Path::new("-")
            && let Some(later) = search::later_backup(&self.file, &backup.info)
        {
            found.add(later);
        }
        if self.compare.is_empty() {
            return found.checked();
        }

        // The operator has chosen the clusters, but another of their nodes may have newer data.
        named.update(found);
        Ok(named)
    }
}

/// Returns the new path.
fn move_aside(data: &Path) -> io::Result<PathBuf> {
    let mut paths = (1..=u16::MAX).map(|number| data.with_added_extension(format!("old-{number}")));
    let free = paths.find(|path| !path.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
    fs::rename(data, &free)?;
    Ok(free)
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
