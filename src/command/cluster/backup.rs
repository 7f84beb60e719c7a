//! `quorumgate cluster backup`: downloads a backup from a running node, and verifies it.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use api::backup::CREATE_BACKUP;
use cluster::backup::{BackupInfo, InvalidBackup, Verifier};
use serde::Serialize;
use tempfile::NamedTempFile;

use crate::command::client::AdminArgs;
use crate::command::error::{CommandError, CommandFailure};
use crate::command::print::{self, Format};

#[derive(Debug, clap::Args)]
pub struct Backup {
    /// The file to write. It contains secrets, so only its owner can read it.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Replace FILE if it exists, once the new backup is complete.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, thiserror::Error)]
enum BackupFailure {
    #[error("{} already exists. Choose another name, or replace it with --force.", .0.display())]
    Exists(PathBuf),
    #[error("{} is not a regular file. Name the file to write.", .0.display())]
    NotFile(PathBuf),
    #[error("The download failed, and nothing was written: {0}. Check the node's log, and try again.")]
    Invalid(#[from] InvalidBackup),
}

impl CommandFailure for BackupFailure {}

/// The description of a backup in JSON output.
#[derive(Serialize)]
pub(super) struct BackupSummary {
    file: String,
    created_ms: u64,
    node: String,
    version: String,
    protocol: u16,
    cluster_id: String,
    index: u64,
    revision: u64,
}

impl Backup {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        match std::fs::metadata(&self.file) {
            Ok(found) if !found.is_file() => return Err(BackupFailure::NotFile(self.file).into()),
            Ok(_) if !self.force => return Err(BackupFailure::Exists(self.file).into()),
            _ => {}
        }
        let cannot_write = || CommandError::io(format!("write {}", self.file.display()));
        // It has mode 0600, and is removed on any error.
        let mut temporary = NamedTempFile::new_in(directory(&self.file)).map_err(cannot_write())?;
        let mut download = self.admin.download(&CREATE_BACKUP.call()).await?;
        let mut verifier = Verifier::default();
        while let Some(chunk) = download.next_chunk().await? {
            verifier.push(&chunk).map_err(BackupFailure::from)?;
            temporary.write_all(&chunk).map_err(cannot_write())?;
        }
        let info = verifier.finish().map_err(BackupFailure::from)?;
        self.persist(temporary).map_err(cannot_write())?;
        let summary = BackupSummary::new(&self.file, info);
        print::result(format, &summary, &format!("Wrote {}\n{}", summary.file, summary.details()))?;
        Ok(ExitCode::SUCCESS)
    }

    /// Renames the file into place. It is durable on return.
    fn persist(&self, temporary: NamedTempFile) -> io::Result<()> {
        temporary.as_file().sync_all()?;
        if self.force {
            temporary.persist(&self.file)?;
        } else {
            temporary.persist_noclobber(&self.file)?;
        }
        File::open(directory(&self.file))?.sync_all()
    }
}

fn directory(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

impl BackupSummary {
    pub(super) fn new(file: &Path, info: BackupInfo) -> Self {
        Self {
            file: file.display().to_string(),
            created_ms: info.created.0,
            node: info.node,
            version: info.version,
            protocol: info.protocol,
            cluster_id: format!("{:032x}", info.cluster_id),
            index: info.index,
            revision: info.revision,
        }
    }

    pub(super) fn details(&self) -> String {
        let Self { node, version, protocol, cluster_id, index, revision, .. } = self;
        format!(
            "created    {}\n\
             node       {node}, version {version}, protocol {protocol}\n\
             cluster    {cluster_id}\n\
             state      log index {index}, configuration revision {revision}\n",
            print::date(self.created_ms)
        )
    }
}
