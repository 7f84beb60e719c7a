//! `quorumgate cluster restore`: creates a new cluster from a backup file.

use std::path::PathBuf;
use std::process::ExitCode;

use gateway_io::os::real;
use serde::Serialize;

use super::backup::BackupSummary;
use crate::command::error::CommandError;
use crate::command::input::OverlayArgs;
use crate::command::print::{self, Format};
use crate::command::run::read_node_file;

#[derive(Debug, clap::Args)]
pub struct Restore {
    /// A file that `quorumgate cluster backup` wrote.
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
}

#[derive(Serialize)]
struct RestoreOutput {
    cluster_id: String,
    raft_id: u64,
    backup: BackupSummary,
}

impl Restore {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let Some(config) = self.config.as_ref().filter(|_| !self.inspect) else {
            let info = cluster::backup::inspect(&real(), &self.file).await.map_err(CommandError::other)?;
            let summary = BackupSummary::new(&self.file, info);
            print::result(format, &summary, &format!("The backup is intact.\n{}", summary.details()))?;
            return Ok(ExitCode::SUCCESS);
        };
        let node = read_node_file(config, &self.overlays)?;
        let restored = cluster::backup::restore(&real(), &node, &self.file).await;
        let (info, recovered) = restored.map_err(CommandError::other)?;
        let output = RestoreOutput {
            cluster_id: format!("{:032x}", recovered.cluster_id),
            raft_id: recovered.raft_id.0,
            backup: BackupSummary::new(&self.file, info),
        };
        let text = format!(
            "{}Restored as cluster {}. Only member: {} (Raft ID {})\n\
             Next, start this node. Start the others with empty data directories; they join automatically.\n\
             Changes and usage after the backup are lost. Repeat any revocations and grants that were made since.\n",
            output.backup.details(),
            output.cluster_id,
            node.name,
            output.raft_id
        );
        print::result(format, &output, &text)?;
        Ok(ExitCode::SUCCESS)
    }
}
