//! `quorumgate cluster backup`: downloads a backup from a running node, and verifies it.

pub(super) mod archive;

use std::fs::File;
use std::io::{self, IsTerminal, Write};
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
    /// The file to write, or `-` for standard output. It contains secrets, so only its owner can read it.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Replace FILE if it exists, once the new backup is complete.
    #[arg(long)]
    force: bool,
    /// Treat FILE as a directory: add a backup that is named after its time, and keep only this many backups
    /// of the cluster.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, thiserror::Error)]
enum BackupFailure {
    #[error("{} already exists. Choose another name, or replace it with --force.", .0.display())]
    Exists(PathBuf),
    #[error(
        "{} is not a regular file. Name the file to write, or use --keep with a directory.",
        .0.display()
    )]
    NotFile(PathBuf),
    #[error("--keep needs an existing directory, but {} is none.", .0.display())]
    NotDirectory(PathBuf),
    #[error(
        "Standard output is a terminal, which would damage the backup. Redirect it, and run this command \
         without a TTY."
    )]
    Terminal,
    #[error("The download failed, so there is no new backup: {0}. Check the node's log, and try again.")]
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
        if self.keep.is_none() && ["-", "/dev/stdout"].map(Path::new).contains(&self.file.as_path()) {
            return self.stream().await;
        }
        let cannot_write = || CommandError::io(format!("write {}", self.file.display()));
        let folder = self.target_directory()?;
        // It has mode 0600, and is removed on any error.
        let mut temporary = NamedTempFile::new_in(folder).map_err(cannot_write())?;
        let info = self.download(&mut temporary).await?;
        let file =
            if self.keep.is_some() { folder.join(archive::file_name(&info)) } else { self.file.clone() };
        self.persist(temporary, &file).map_err(cannot_write())?;
        if let Some(keep) = self.keep {
            archive::prune(folder, &info, keep)
                .map_err(CommandError::io(format!("delete the backups before {}", file.display())))?;
        }
        let summary = BackupSummary::new(&file, info);
        print::result(format, &summary, &format!("Wrote {}\n{}", summary.file, summary.details()))?;
        Ok(ExitCode::SUCCESS)
    }

    /// Writes the backup to standard output, and its description to standard error.
    async fn stream(self) -> Result<ExitCode, CommandError> {
        if io::stdout().is_terminal() {
            return Err(BackupFailure::Terminal.into());
        }
        let info = self.download(&mut io::stdout()).await?;
        print::notice(&BackupSummary::new(&self.file, info).details());
        Ok(ExitCode::SUCCESS)
    }

    fn target_directory(&self) -> Result<&Path, BackupFailure> {
        match std::fs::metadata(&self.file) {
            Ok(found) if self.keep.is_some() && found.is_dir() => Ok(&self.file),
            _ if self.keep.is_some() => Err(BackupFailure::NotDirectory(self.file.clone())),
            Ok(found) if !found.is_file() => Err(BackupFailure::NotFile(self.file.clone())),
            Ok(_) if !self.force => Err(BackupFailure::Exists(self.file.clone())),
            _ => Ok(directory(&self.file)),
        }
    }

    async fn download(&self, output: &mut dyn Write) -> Result<BackupInfo, CommandError> {
        let mut download = self.admin.download(&CREATE_BACKUP.call()).await?;
        let mut verifier = Verifier::default();
        while let Some(chunk) = download.next_chunk().await? {
            verifier.push(&chunk).map_err(BackupFailure::from)?;
            let written = output.write_all(&chunk).and_then(|()| output.flush());
            written.map_err(CommandError::io(format!("write the backup to {}", self.file.display())))?;
        }
        Ok(verifier.finish().map_err(BackupFailure::from)?)
    }

    /// Renames the file into place. It is durable on return.
    fn persist(&self, temporary: NamedTempFile, file: &Path) -> io::Result<()> {
        temporary.as_file().sync_all()?;
        if self.force {
            temporary.persist(file)?;
        } else {
            temporary.persist_noclobber(file)?;
        }
        File::open(directory(file))?.sync_all()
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
