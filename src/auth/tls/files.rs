//! The TLS certificate files of a listener, and their reload.
//!
//! The files are read every [`RELOAD_INTERVAL`], and on request. A valid new set applies to new connections;
//! open ones are not affected. An invalid set is rejected, with the file and the reason in the log, and the
//! previous one stays active.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use config::node::HttpsFile;
use rustls::server::ProducesTickets;
use tokio::sync::{oneshot, watch};
use tracing::{info, warn};
use world::{UnixMs, World};

use super::sni::StoredSlot;
use super::stored::StoredKeys;
use super::{ActiveTls, FileError, Pem, TlsAcceptor, TlsError, compile, file_error, tickets};

pub const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// The log warns of certificates that expire sooner than this.
const EXPIRES_SOON_MS: u64 = 14 * 24 * 60 * 60 * 1000;
/// How often the log repeats the warning.
const WARN_INTERVAL: Duration = Duration::from_hours(24);
/// The largest PEM file that is accepted.
const PEM_BYTES_MAX: usize = 1 << 20;

/// The files of one listener.
pub struct CertificateStore {
    reloader: Arc<Reloader>,
    read: Arc<Pem>,
    active: watch::Sender<Arc<ActiveTls>>,
}

/// What a reload needs.
struct Reloader {
    world: World,
    file: HttpsFile,
    tickets: Arc<dyn ProducesTickets>,
    stored: StoredSlot,
}

impl CertificateStore {
    /// Reads the files for the first time. Blocking.
    ///
    /// # Errors
    /// If a file is missing or invalid.
    pub fn read(world: &World, file: &HttpsFile) -> Result<Self, TlsError> {
        let reloader = Reloader {
            world: world.clone(),
            file: file.clone(),
            tickets: tickets()?,
            stored: StoredSlot::default(),
        };
        let pem = reloader.pem()?;
        let active = compile(file, &pem, None, &world.clock, &reloader.tickets, &reloader.stored)?;
        Ok(Self {
            reloader: Arc::new(reloader),
            read: Arc::new(pem),
            active: watch::Sender::new(Arc::new(active)),
        })
    }

    /// Also serves the certificates that the cluster stores.
    pub fn serve_stored(&self, stored: Arc<StoredKeys>) {
        self.reloader.stored.get_or_init(|| stored);
    }

    /// The listener's TLS settings, which follow every reload.
    pub fn acceptor(&self, handshakes_max: u32, timeout: Duration) -> TlsAcceptor {
        TlsAcceptor::new(self.active.subscribe(), handshakes_max, timeout)
    }

    /// The certificates in use, which follow every reload.
    pub fn active(&self) -> watch::Receiver<Arc<ActiveTls>> {
        self.active.subscribe()
    }

    /// Reloads the files until it is dropped: periodically, and whenever `reloads` changes. A slow disk never
    /// causes two reloads at once.
    pub async fn reload_forever(&mut self, reloads: &mut watch::Receiver<()>) {
        let clock = self.reloader.world.clock.clone();
        let mut last_error = None;
        let mut warned_at = None;

        loop {
            let now = clock.wall();
            let boot = clock.boot();
            let may_warn = warned_at.is_none_or(|at| boot.since(at) >= WARN_INTERVAL.as_nanos() as u64);
            let left_ms = self.active.borrow().expires.0.saturating_sub(now.0);
            if may_warn && left_ms < EXPIRES_SOON_MS {
                let hours = left_ms / (60 * 60 * 1000);
                warn!(
                    hours,
                    "a listener certificate expires soon or has expired; renew it, and the node will reload \
                     the files"
                );
                warned_at = Some(boot);
            }

            tokio::select! {
                biased;
                Ok(()) = reloads.changed() => last_error = None,
                () = clock.tick(RELOAD_INTERVAL) => {}
            }

            // The same error is logged only once, unless the operator requested the reload.
            let error = self.reload().await.err().map(|error| error.to_string());
            if let Some(reason) = &error
                && last_error != error
            {
                warn!(%reason, "rejected the new listener certificate files; the previous ones stay active");
            }
            last_error = error;
        }
    }

    async fn reload(&mut self) -> Result<(), TlsError> {
        let reloader = self.reloader.clone();
        let read = self.read.clone();
        let (reply, result) = oneshot::channel();
        // On a thread for blocking work: disks can hang, and parsing certificates takes time.
        let work = Box::new(move || {
            // Fails only if the node is stopping.
            let _ = reply.send(reloader.changed(&read));
        });
        self.reloader.world.domains.blocking(work).await;
        let changed = result.await.unwrap_or(Err(TlsError::Panicked))?;
        if let Some((pem, active)) = changed {
            let left_ms = active.expires.0.saturating_sub(self.reloader.world.clock.wall().0);
            let expires_in_days = left_ms / (24 * 60 * 60 * 1000);
            info!(expires_in_days, "reloaded the listener certificate files");
            self.read = Arc::new(pem);
            self.active.send_replace(Arc::new(active));
        }
        Ok(())
    }
}

impl Reloader {
    /// Reads the files again. `None`: they have not changed.
    fn changed(&self, read: &Pem) -> Result<Option<(Pem, ActiveTls)>, TlsError> {
        let pem = self.pem()?;
        if pem == *read {
            return Ok(None);
        }
        let active = compile(&self.file, &pem, Some(read), &self.world.clock, &self.tickets, &self.stored)?;
        let UnixMs(now) = self.world.clock.wall();
        if active.expires.0 <= now {
            return Err(TlsError::Expired);
        }
        Ok(Some((pem, active)))
    }

    fn pem(&self) -> Result<Pem, TlsError> {
        let files = self.file.certificates.iter();
        let certificates = files
            .map(|files| Ok([self.bytes(&files.certificate)?, self.bytes(&files.key)?]))
            .collect::<Result<_, TlsError>>()?;
        let client_ca = self.file.client_ca.as_deref().map(|path| self.bytes(path)).transpose()?;
        Ok(Pem { certificates, client_ca })
    }

    fn bytes(&self, path: &Path) -> Result<Vec<u8>, TlsError> {
        let bytes = self.world.disk.read(path).map_err(|error| file_error(path, error))?;
        let bytes = bytes.ok_or_else(|| file_error(path, FileError::Missing))?;
        if bytes.len() > PEM_BYTES_MAX {
            return Err(file_error(
                path,
                FileError::TooLarge { bytes: bytes.len(), bytes_max: PEM_BYTES_MAX },
            ));
        }
        Ok(bytes)
    }
}
