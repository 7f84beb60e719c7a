//! `quorumgate cluster restore`: creates a new cluster from a backup file.

mod command_line;
mod grants;
mod tenants;
mod undone;

use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use cluster::backup::{DecodedBackup, RestoreError};
use gateway_io::os::real;
use serde::Serialize;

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
    /// A data directory of the old cluster. List the changes to credentials, tenants and grants that the
    /// restore undoes.
    #[arg(long, value_name = "DIRECTORY")]
    compare: Option<PathBuf>,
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
    /// Null without `--compare`.
    undone: Option<Vec<String>>,
}

#[derive(Serialize)]
struct RestoreOutput {
    cluster_id: String,
    raft_id: u64,
    backup: BackupSummary,
    /// Null without `--compare`.
    undone: Option<Vec<String>>,
}

impl Restore {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let node = match &self.config {
            Some(config) if !self.inspect => Some(read_node_file(config, &self.overlays)?),
            _ => None,
        };
        let decoded = read(&self.file)?;
        let backup = BackupSummary::new(&self.file, decoded.info.clone());

        let undone = match &self.compare {
            Some(data) => {
                Some(undone::changes(decoded.state(), &decoded.read_later_state(&real(), data).await?))
            }
            None => None,
        };
        let losses = undone::describe(decoded.state(), undone.as_deref());

        let Some(node) = node else {
            let text = format!("The backup is intact.\n{}{losses}", backup.details());
            print::result(format, &InspectOutput { backup, undone }, &text)?;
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
        print::result(format, &RestoreOutput { cluster_id, raft_id, backup, undone }, &text)?;
        Ok(ExitCode::SUCCESS)
    }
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
