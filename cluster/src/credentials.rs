//! Loading and hot reload of this node's cluster mTLS certificate files.
//!
//! The files are read periodically and on request. A complete, valid new set is activated: new connections
//! use it, and existing ones are replaced (`peer::link`). An invalid set is rejected and the previous one
//! stays active; the node's readiness reports the file and the reason until it is fixed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use config::ids::NodeName;
use config::node::{NodeFile, TlsFiles};
use tokio::sync::watch;
use world::{UnixMs, World};

use crate::blocking::blocking;
use crate::context::lifecycle::Lifecycle;
use crate::tls::{CredentialError, Pem, PemFile, Tls, TlsError};

/// How often the files are checked for changes.
pub(crate) const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// A certificate that expires within this time causes a warning.
pub(crate) const EXPIRES_SOON: Duration = Duration::from_hours(14 * 24);
/// How often that warning is logged.
const WARN_INTERVAL: Duration = Duration::from_hours(24);
const PEM_BYTES_MAX: usize = 1 << 20;

/// State of the active certificate, for readiness and metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateStatus {
    /// When this node's certificate expires. `None` without TLS.
    pub expires: Option<UnixMs>,
    /// Why the files on disk were rejected, if they were.
    pub refused: Option<String>,
}

impl CertificateStatus {
    /// Remaining validity, or zero if the certificate has expired. `None` without TLS.
    pub fn remaining(&self, now: UnixMs) -> Option<Duration> {
        self.expires.map(|expires| Duration::from_millis(expires.0.saturating_sub(now.0)))
    }

    /// A problem that requires operator action, if any.
    pub fn problem(&self, now: UnixMs) -> Option<String> {
        self.refused.clone().or_else(|| {
            let left = self.remaining(now).filter(|left| *left < EXPIRES_SOON)?;
            let when = match left.as_secs() {
                0 => "has expired".to_owned(),
                seconds => format!("expires in {} days {} h", seconds / 86_400, seconds % 86_400 / 3_600),
            };
            Some(format!(
                "this node's certificate {when}: renew it; the node reloads the files without a restart"
            ))
        })
    }
}

/// Why the certificate files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateFileError {
    #[error("{}: {error}", path.display())]
    Read { path: PathBuf, error: std::io::Error },
    #[error("{}: no such file", path.display())]
    Missing { path: PathBuf },
    #[error("{}: the file has {len} bytes, but a PEM file may have at most {PEM_BYTES_MAX}", path.display())]
    TooLarge { path: PathBuf, len: usize },
    #[error("{}: {error}", path.display())]
    Invalid { path: PathBuf, error: CredentialError },
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The blocking task that reads the files failed.
    #[error(transparent)]
    Task(std::io::Error),
}

/// Checks that a node could start with these files. Blocks.
pub fn validate(world: &World, me: &NodeName, files: &TlsFiles) -> Result<(), CertificateFileError> {
    Credentials::read(world, me, files, watch::Sender::default()).map(drop)
}

/// The TLS configuration for peer connections, and the certificate files to watch.
pub(crate) type Secured = (watch::Receiver<Tls>, Option<Credentials>);

/// Reads the certificate files, if the node has any. Blocks.
pub(crate) fn secure(
    world: &World,
    file: &NodeFile,
    certificate: watch::Sender<CertificateStatus>,
) -> Result<Secured, CertificateFileError> {
    let Some(files) = &file.cluster.tls else {
        let tls = Tls::plaintext(file.cluster.listen, &file.cluster.advertise)?;
        return Ok((watch::channel(tls).1, None));
    };
    let credentials = Credentials::read(world, &file.certificate_name(), files, certificate)?;
    Ok((credentials.tls(), Some(credentials)))
}

/// The active certificates of one node, and the files that they are reloaded from.
#[derive(Clone)]
pub(crate) struct Credentials {
    world: World,
    me: NodeName,
    files: TlsFiles,
    tls: watch::Sender<Tls>,
    status: watch::Sender<CertificateStatus>,
    active: Arc<Pem>,
}

impl Credentials {
    /// Reads the files at startup. Blocks.
    pub(crate) fn read(
        world: &World,
        me: &NodeName,
        files: &TlsFiles,
        status: watch::Sender<CertificateStatus>,
    ) -> Result<Self, CertificateFileError> {
        let pem = pem(world, files)?;
        let tls = Tls::mutual(world.clock.clone(), me, &pem).map_err(|error| with_path(files, error))?;
        status.send_replace(CertificateStatus { expires: tls.expires(), refused: None });

        if let Err(error) = tls.check_own().map_err(|error| with_path(files, error)) {
            // Not fatal: peers may have other CA files.
            tracing::warn!(
                reason = %error,
                "peers with the same CA file will not accept this node's certificate"
            );
        }

        Ok(Self {
            world: world.clone(),
            me: me.clone(),
            files: files.clone(),
            tls: watch::Sender::new(tls),
            status,
            active: Arc::new(pem),
        })
    }

    /// Subscribes to the active TLS configuration.
    pub(crate) fn tls(&self) -> watch::Receiver<Tls> {
        self.tls.subscribe()
    }

    /// Reloads the files periodically. Reads never overlap, however slow the disk is.
    pub(crate) async fn watch(mut self, lifecycle: Arc<Lifecycle>) {
        let mut warned_at = None;
        loop {
            self.reload().await;

            let now = self.world.clock.wall();
            let boot = self.world.clock.boot();
            let status = self.status.borrow().clone();
            let due = warned_at.is_none_or(|at| boot.since(at) >= WARN_INTERVAL.as_nanos() as u64);
            if due
                && status.refused.is_none()
                && let Some(problem) = status.problem(now)
            {
                tracing::warn!(certificate = %self.files.certificate.display(), "{problem}");
                warned_at = Some(boot);
            }

            tokio::select! {
                biased;
                () = lifecycle.reload.notified() => {}
                () = self.world.clock.tick(RELOAD_INTERVAL) => {}
            }
        }
    }

    async fn reload(&mut self) {
        let world = self.world.clone();
        let me = self.me.clone();
        let files = self.files.clone();
        let active = self.active.clone();
        // Not on the Raft thread, because a disk may hang.
        let loaded = blocking(&self.world, move || Ok(load_if_changed(&world, &me, &files, &active))).await;

        match loaded.unwrap_or_else(|error| Err(CertificateFileError::Task(error))) {
            Ok(None) => {
                // The active files may have been put back after a rejected change.
                self.status.send_if_modified(|status| status.refused.take().is_some());
            }
            Ok(Some((pem, tls))) => self.activate(pem, tls),
            Err(reason) => self.report_rejection(&reason),
        }
    }

    fn activate(&mut self, pem: Pem, tls: Tls) {
        let status = CertificateStatus { expires: tls.expires(), refused: None };
        let days = status.remaining(self.world.clock.wall()).unwrap_or_default().as_secs() / 86_400;
        tracing::info!(expires_in_days = days, "loaded new certificate files");

        self.active = Arc::new(pem);
        self.status.send_replace(status);
        self.tls.send_replace(tls);
    }

    /// Publishes why the files were rejected, and logs the reason if it has changed.
    fn report_rejection(&self, reason: &CertificateFileError) {
        let message = format!("{reason}; the previous certificates stay active until this is fixed");
        let has_changed = self.status.send_if_modified(|status| {
            let has_changed = status.refused.as_ref() != Some(&message);
            status.refused = Some(message.clone());
            has_changed
        });

        if has_changed {
            tracing::warn!(%reason, "rejected new certificate files; the previous ones stay active");
        }
    }
}

/// Loads the files. Returns `None` if they equal the active ones.
fn load_if_changed(
    world: &World,
    me: &NodeName,
    files: &TlsFiles,
    active: &Pem,
) -> Result<Option<(Pem, Tls)>, CertificateFileError> {
    let found = pem(world, files)?;
    if found == *active {
        return Ok(None);
    }
    let tls = Tls::mutual(world.clock.clone(), me, &found).map_err(|error| with_path(files, error))?;
    // At startup this is only a warning, but a running node can keep its previous files.
    tls.check_own().map_err(|error| with_path(files, error))?;
    Ok(Some((found, tls)))
}

fn pem(world: &World, TlsFiles { ca, certificate, key }: &TlsFiles) -> Result<Pem, CertificateFileError> {
    let read = |path: &Path| {
        let path = path.to_owned();
        let bytes = match world.disk.read(&path) {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Err(CertificateFileError::Missing { path }),
            Err(error) => return Err(CertificateFileError::Read { path, error }),
        };
        if bytes.len() > PEM_BYTES_MAX {
            return Err(CertificateFileError::TooLarge { path, len: bytes.len() });
        }
        Ok(bytes)
    };
    Ok(Pem { ca: read(ca)?, certificate: read(certificate)?, key: read(key)? })
}

/// Replaces the file's role in `error` with its path.
fn with_path(files: &TlsFiles, error: TlsError) -> CertificateFileError {
    let TlsError::File { file, reason } = error else { return error.into() };
    let path = match file {
        PemFile::Ca => &files.ca,
        PemFile::Key => &files.key,
        PemFile::Certificate => &files.certificate,
    };
    CertificateFileError::Invalid { path: path.clone(), error: reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_is_reported_two_weeks_ahead_and_rejected_files_take_precedence() {
        let day = 86_400_000;
        let mut status = CertificateStatus { expires: Some(UnixMs(100 * day)), refused: None };
        // given a certificate that expires on day 100, there is no warning up to day 86
        assert_eq!(status.problem(UnixMs(86 * day)), None);
        assert_eq!(status.remaining(UnixMs(99 * day)), Some(Duration::from_hours(24)));
        // and there is one afterwards
        let message = status.problem(UnixMs(86 * day + 1)).expect("less than 14 days");
        assert!(message.contains("expires in 13 days 23 h: renew it"), "{message}");
        let message = status.problem(UnixMs(101 * day)).expect("it has expired");
        assert!(message.contains("has expired: renew it"), "{message}");
        assert_eq!(status.remaining(UnixMs(101 * day)), Some(Duration::ZERO));
        // and rejected files take precedence
        status.refused = Some("key.pem: nonsense".to_owned());
        assert_eq!(status.problem(UnixMs(99 * day)), status.refused);
        assert_eq!(CertificateStatus::default().problem(UnixMs(day)), None, "plaintext");
    }
}
