//! The TLS and mTLS client for upstreams, outbound calls and the CLI.
//!
//! Server certificates are verified, by default against the system's CA file and the world's wall
//! clock. A new connection re-reads the certificate files if they were last checked more than 10 s ago, so
//! renewed files are picked up. If the files become unreadable or the disk hangs, the previous configuration
//! stays in use.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use config::encoding::{EncryptedKey, normalize_pem, private_key_pem};
use config::upstream::{Protocol, UpstreamTls};
use parking_lot::Mutex;
use rustls::SignatureScheme;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{ClientConfig, ResolvesClientCert};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, InvalidDnsNameError, PrivateKeyDer, ServerName};
use rustls::sign::CertifiedKey;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tracing::warn;
use world::{Disk, Stream, World};

pub use self::failure::TlsFailure;
use self::unverified::AnyCertificate;
use self::verifier::Verifier;
use super::wall_clock::WallClock;

/// How long the files are assumed to be unchanged.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// How long a connection waits for the disk if a previous configuration is available.
const RELOAD_TIMEOUT: Duration = Duration::from_millis(200);

/// The system CA bundle on Debian, Red Hat, SUSE and Alpine.
const SYSTEM_CA_FILES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The number of calls to [`reload`] in this process.
static RELOADS: AtomicU64 = AtomicU64::new(0);

/// Makes the next connection to each upstream read its certificate files again.
pub fn reload() {
    RELOADS.fetch_add(1, Ordering::Relaxed);
}

/// Checks that a connection could use the files of `tls`. Blocks on the disk.
///
/// # Errors
/// A file is unreadable or has no valid PEM block, or the key does not match the certificate.
pub fn check_files(world: &World, folder: &Path, tls: &UpstreamTls) -> Result<(), TlsClientError> {
    let files = Files::read(world.disk.as_ref(), folder, tls)?;
    TlsClient::new(world.clone(), folder.to_owned(), tls.clone(), Protocol::Http1).compile(&files).map(drop)
}

/// Why a TLS connection could not be established.
#[derive(Debug, thiserror::Error)]
pub enum TlsClientError {
    #[error("{name:?} is not a valid TLS server name")]
    ServerName { name: String, source: InvalidDnsNameError },
    #[error(transparent)]
    Handshake(#[from] TlsFailure),
    #[error("TLS file {}: there is no such file; install it on every node", path.display())]
    MissingFile { path: PathBuf },
    #[error(
        "no system CA bundle exists at {}; set `ca`, or install ca-certificates",
        SYSTEM_CA_FILES.join(", ")
    )]
    NoSystemCa,
    #[error("TLS file {file}: {source}")]
    Read { file: String, source: io::Error },
    #[error("reading the TLS files timed out")]
    ReadTimeout,
    #[error("reading the TLS files was interrupted")]
    ReadInterrupted,
    #[error("CA file {file} contains no valid PEM certificate")]
    NoCa { file: String },
    #[error("the client certificate {name} is not stored; add it with `quorumgate certificate add`")]
    NotStored { name: String },
    #[error("invalid client key: {0}")]
    Key(rustls::pki_types::pem::Error),
    #[error("invalid client key: {0}")]
    EncryptedKey(#[from] EncryptedKey),
    #[error("the client certificate and key are invalid or do not match: {0}")]
    ClientCertificate(rustls::Error),
    #[error(transparent)]
    Config(rustls::Error),
}

/// The certificates that `stored_certificate` can name.
pub trait CertificateStore: std::fmt::Debug + Send + Sync {
    fn find(&self, name: &str) -> Option<Arc<CertifiedKey>>;
}

/// Looks the certificate up in each handshake, so that a renewal applies at once.
#[derive(Debug)]
struct StoredIdentity {
    store: Arc<dyn CertificateStore>,
    name: String,
}

impl ResolvesClientCert for StoredIdentity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.store.find(&self.name)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The TLS settings and cached certificates for one upstream or service.
pub struct TlsClient {
    world: World,
    folder: PathBuf,
    tls: UpstreamTls,
    protocol: Protocol,
    store: Option<Arc<dyn CertificateStore>>,
    loaded: Mutex<Option<Loaded>>,
    /// Held for the whole duration of a read of the files.
    reading: Arc<tokio::sync::Mutex<()>>,
}

struct Loaded {
    files: Files,
    config: Arc<ClientConfig>,
    checked_at: Instant,
    /// [`RELOADS`] at that time.
    reloads: u64,
}

/// The contents of the files.
#[derive(PartialEq, Eq)]
struct Files {
    ca_file: String,
    ca: Vec<u8>,
    /// The client certificate and its key.
    client: Option<(Vec<u8>, Vec<u8>)>,
}

impl std::fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsClient")
    }
}

impl TlsClient {
    /// Relative files are resolved against `folder`. The server must support `protocol`.
    pub fn new(world: World, folder: PathBuf, tls: UpstreamTls, protocol: Protocol) -> Self {
        Self { world, folder, tls, protocol, store: None, loaded: Mutex::new(None), reading: Arc::default() }
    }

    #[must_use]
    pub fn with_store(self, store: Option<Arc<dyn CertificateStore>>) -> Self {
        Self { store, ..self }
    }

    /// Performs the handshake on a connection to `host`. The caller enforces the timeout.
    pub async fn connect(
        &self,
        stream: Box<dyn Stream>,
        host: &str,
    ) -> Result<Box<dyn Stream>, TlsClientError> {
        if let Some(name) = &self.tls.stored_certificate
            && self.store.as_ref().and_then(|store| store.find(name)).is_none()
        {
            return Err(TlsClientError::NotStored { name: name.clone() });
        }

        let config = self.config().await?;
        let name = self.tls.server_name.as_deref().unwrap_or(host);
        let name = ServerName::try_from(name.to_owned())
            .map_err(|source| TlsClientError::ServerName { name: name.to_owned(), source })?;
        let connected = TlsConnector::from(config).connect(name, stream).await;
        let stream = connected.map_err(|error| TlsFailure::of_handshake(&error))?;
        if self.protocol == Protocol::Http2 && stream.get_ref().1.alpn_protocol() != Some(b"h2") {
            return Err(TlsFailure::NoHttp2.into());
        }
        Ok(Box::new(stream))
    }

    /// The current configuration, or the previous one if the files cannot be read in time.
    async fn config(&self) -> Result<Arc<ClientConfig>, TlsClientError> {
        if let Some(config) = self.cached() {
            return Ok(config);
        }
        let old = self.loaded.lock().as_ref().map(|loaded| loaded.config.clone());
        let Some(old) = old else {
            let reading = self.reading.clone().lock_owned().await;
            // Another task may have read the files in the meantime.
            return match self.cached() {
                Some(config) => Ok(config),
                None => self.load(reading).await,
            };
        };
        let Ok(reading) = self.reading.clone().try_lock_owned() else { return Ok(old) };
        let loaded = timeout(RELOAD_TIMEOUT, self.load(reading)).await;
        loaded.unwrap_or(Err(TlsClientError::ReadTimeout)).or_else(|error| {
            warn!(%error, "cannot reload an upstream's TLS files; keeping the previous ones");
            Ok(old)
        })
    }

    /// The cached configuration. Once it is stale, exactly one caller gets `None` and reloads it.
    fn cached(&self) -> Option<Arc<ClientConfig>> {
        let mut loaded = self.loaded.lock();
        let loaded = loaded.as_mut()?;
        let reloads = RELOADS.load(Ordering::Relaxed);
        if loaded.checked_at.elapsed() < RELOAD_INTERVAL && loaded.reloads == reloads {
            return Some(loaded.config.clone());
        }
        loaded.checked_at = Instant::now();
        loaded.reloads = reloads;
        None
    }

    async fn load(&self, reading: OwnedMutexGuard<()>) -> Result<Arc<ClientConfig>, TlsClientError> {
        let checked_at = Instant::now();
        let reloads = RELOADS.load(Ordering::Relaxed);
        let files = self.read(reading).await?;
        let same = self
            .loaded
            .lock()
            .as_ref()
            .filter(|loaded| loaded.files == files)
            .map(|loaded| loaded.config.clone());
        if let Some(config) = same {
            return Ok(config);
        }
        let config = self.compile(&files)?;
        *self.loaded.lock() = Some(Loaded { files, config: config.clone(), checked_at, reloads });
        Ok(config)
    }

    async fn read(&self, reading: OwnedMutexGuard<()>) -> Result<Files, TlsClientError> {
        let (sender, read) = oneshot::channel();
        let disk = self.world.disk.clone();
        let folder = self.folder.clone();
        let tls = self.tls.clone();
        let work = move || {
            // The caller may have timed out.
            let _ = sender.send(Files::read(disk.as_ref(), &folder, &tls));
            drop(reading);
        };
        self.world.domains.blocking(Box::new(work)).await;
        read.await.map_err(|_| TlsClientError::ReadInterrupted)?
    }

    fn compile(&self, files: &Files) -> Result<Arc<ClientConfig>, TlsClientError> {
        let provider = Arc::new(key_exchange::provider());
        let verifier: Arc<dyn ServerCertVerifier> = if self.tls.verify {
            let verifier = Verifier::new(certificates(&files.ca).collect(), provider.clone())
                .ok_or_else(|| TlsClientError::NoCa { file: files.ca_file.clone() })?;
            Arc::new(verifier.with_alt_names(self.tls.subject_alt_names.clone()))
        } else {
            Arc::new(AnyCertificate(provider.clone()))
        };

        let now = Arc::new(WallClock(self.world.clock.clone()));
        let builder = ClientConfig::builder_with_details(provider, now)
            .with_safe_default_protocol_versions()
            .map_err(TlsClientError::Config)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match &files.client {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let key = PrivateKeyDer::from_pem_slice(private_key_pem(key)?.as_bytes())
                    .map_err(TlsClientError::Key)?;
                let chain = certificates(certificate).collect();
                builder.with_client_auth_cert(chain, key).map_err(TlsClientError::ClientCertificate)?
            }
        };
        if let (Some(store), Some(name)) = (self.store.clone(), self.tls.stored_certificate.clone()) {
            config.client_auth_cert_resolver = Arc::new(StoredIdentity { store, name });
        }
        config.kx_selector = &key_exchange::OneKeyShare;
        config.alpn_protocols = match self.protocol {
            Protocol::Http1 => vec![b"http/1.1".to_vec()],
            Protocol::Http2 => vec![b"h2".to_vec()],
            Protocol::Tcp => Vec::new(),
        };
        Ok(Arc::new(config))
    }
}

impl Files {
    /// Blocks on the disk.
    fn read(disk: &dyn Disk, folder: &Path, tls: &UpstreamTls) -> Result<Self, TlsClientError> {
        let read = |file: &str| match disk.read(&folder.join(file)) {
            Ok(Some(bytes)) => Ok(bytes),
            Ok(None) => Err(TlsClientError::MissingFile { path: folder.join(file) }),
            Err(source) => Err(TlsClientError::Read { file: file.to_owned(), source }),
        };
        let client = match &tls.client {
            Some(files) => Some((read(&files.certificate)?, read(&files.key)?)),
            None => None,
        };
        let (ca_file, ca) = match (&tls.ca, &tls.ca_pem) {
            _ if !tls.verify => ("", Vec::new()),
            (Some(file), _) => (file.as_str(), read(file)?),
            (None, Some(pem)) => ("`ca_pem`", pem.clone().into_bytes()),
            (None, None) => {
                let found = SYSTEM_CA_FILES.into_iter().find_map(|file| Some((file, read(file).ok()?)));
                found.ok_or(TlsClientError::NoSystemCa)?
            }
        };
        Ok(Self { ca_file: ca_file.to_owned(), ca, client })
    }
}

/// The valid certificates in a PEM file.
fn certificates(pem: &[u8]) -> impl Iterator<Item = CertificateDer<'static>> {
    let text = normalize_pem(pem);
    let found: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes()).filter_map(Result::ok).collect();
    found.into_iter()
}

mod failure;
mod key_exchange;
#[cfg(test)]
mod tests;
mod unverified;
mod verifier;
