//! TLS termination and mTLS for clients: takes a raw stream, and returns the decrypted stream, the negotiated
//! protocol and the client's certificate.
//!
//! Sessions are resumed with tickets of this process, but not if client certificates are used, because a
//! resumed session would skip their verification.

pub mod chain;
pub mod client_certificates;
pub mod files;
mod handshakes;
mod key_exchange;
pub mod selection;
pub mod server_name;
mod sni;
pub mod stored;
#[cfg(test)]
mod tests;
pub mod upstream;
pub mod virtual_hosts;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest;
use config::encoding::{EncryptedKey, normalize_pem, private_key_pem};
use config::node::{ClientCertificate, HttpsFile, TlsVersion};
use data_encoding::HEXLOWER;
use futures_util::FutureExt;
use gateway_io::stream::read_ahead::ReadAhead;
use gateway_io::stream::wall_clock::WallClock;
use http::HeaderValue;
use rustls::crypto::{CryptoProvider, aws_lc_rs as provider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{Accepted, Acceptor, NoServerSessionStorage, ProducesTickets, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{ConfigBuilder, InvalidMessage, RootCertStore, ServerConfig, WantsVerifier};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::StartHandshake;
use world::{BoxFuture, Clock, Stream, UnixMs};
use x509_parser::extensions::GeneralName;

use self::client_certificates::ClientChain;
use self::handshakes::HandshakeSlots;
use self::key_exchange::ServerConfigs;
use self::selection::{FileCertificate, FileCertificates};
use self::sni::{CertificateResolver, StoredSlot};
use self::virtual_hosts::HostClientAuth;
use crate::{PeerCertificate, certificate};

const H2: &[u8] = b"h2";
const HTTP11: &[u8] = b"http/1.1";

/// Why a listener's certificate files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{}: {error}", path.display())]
    File { path: PathBuf, error: FileError },
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
    #[error("one of the new certificates has expired")]
    Expired,
    #[error("reading the files panicked")]
    Panicked,
}

/// What is wrong with one PEM file.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("there is no such file")]
    Missing,
    #[error("found {bytes} bytes, expected a PEM file of at most {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    #[error(transparent)]
    Pem(#[from] rustls::pki_types::pem::Error),
    #[error(transparent)]
    EncryptedKey(#[from] EncryptedKey),
    #[error("found no certificate, expected a PEM CERTIFICATE")]
    NoCertificate,
    #[error(transparent)]
    X509(#[from] x509_parser::nom::Err<x509_parser::error::X509Error>),
    #[error("this private key does not match the certificate {}", certificate.display())]
    KeyMismatch { certificate: PathBuf },
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
    #[error(transparent)]
    ClientCa(#[from] rustls::server::VerifierBuilderError),
}

/// The contents of one listener's PEM files.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Pem {
    /// Certificate and key, in the order of the node configuration.
    pub(crate) certificates: Vec<[Vec<u8>; 2]>,
    /// CA certificates for client certificates.
    pub(crate) client_ca: Option<Vec<u8>>,
}

/// The TLS configuration in use. Replaced when the files change.
#[derive(Debug)]
pub struct ActiveTls {
    servers: ServerConfigs,
    /// When the first of the certificates expires.
    pub expires: UnixMs,
    /// When the certificate in each file expires.
    pub expiries: BTreeMap<PathBuf, UnixMs>,
    pub files: Arc<FileCertificates>,
}

/// A listener's TLS settings. Cheap to clone. Open connections keep the configuration that they began with.
#[derive(Clone, Debug)]
pub struct TlsAcceptor {
    active: watch::Receiver<Arc<ActiveTls>>,
    slots: HandshakeSlots,
    handshake_timeout: Duration,
    is_http1_only: bool,
    /// Set for a listener of the gateway configuration.
    client_auth: Option<Arc<HostClientAuth>>,
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error("the handshake timed out")]
    TimedOut,
    #[error("the handshake stalled and was evicted for another one")]
    Evicted,
    #[error("the client does not speak TLS")]
    Plaintext,
    /// A TLS or socket error.
    #[error("the handshake failed: {0}")]
    Handshake(io::Error),
}

impl HandshakeError {
    /// The label in metrics.
    pub fn slug(&self) -> &'static str {
        match self {
            Self::TimedOut => "tls-handshake-late",
            Self::Evicted => "tls-handshake-displaced",
            Self::Plaintext => "plaintext-on-a-tls-port",
            Self::Handshake(_) => "tls-handshake",
        }
    }
}

/// A client connection after its handshake.
pub struct TlsConnection {
    /// The decrypted stream.
    pub stream: Box<dyn Stream>,
    /// Whether ALPN selected HTTP/2.
    pub is_http2: bool,
    /// The client's verified certificate, if it sent one.
    pub certificate: Option<PeerCertificate>,
    /// The normalized server name (SNI), if the client sent one.
    pub server_name: Option<Box<str>>,
}

impl TlsAcceptor {
    /// - `handshakes_max`: the limit on handshakes after a complete ClientHello.
    pub fn new(
        active: watch::Receiver<Arc<ActiveTls>>,
        handshakes_max: u32,
        handshake_timeout: Duration,
    ) -> Self {
        Self {
            active,
            slots: HandshakeSlots::new(handshakes_max as usize),
            handshake_timeout,
            is_http1_only: false,
            client_auth: None,
        }
    }

    /// Does not offer HTTP/2.
    pub fn http1_only(self) -> Self {
        Self { is_http1_only: true, ..self }
    }

    /// Performs the TLS handshake.
    ///
    /// # Errors
    /// If it fails, times out, or is evicted.
    pub async fn handshake(&self, stream: Box<dyn Stream>) -> Result<TlsConnection, HandshakeError> {
        self.paced_handshake(stream, || None).await
    }

    /// Like [`Self::handshake`], but awaits what `delay` returns between the ClientHello and the key
    /// exchange. A client that has left by then costs no signature.
    ///
    /// # Errors
    /// If it fails, times out, or is evicted.
    pub async fn paced_handshake<'d>(
        &self,
        mut stream: Box<dyn Stream>,
        delay: impl FnOnce() -> Option<BoxFuture<'d, ()>>,
    ) -> Result<TlsConnection, HandshakeError> {
        let handshake = async {
            let hello = read_client_hello(&mut stream).await.map_err(failed)?;
            if let Some(delay) = delay() {
                delay.await;
                stream = require_open(stream).map_err(failed)?;
            }

            let mut slot = self.slots.take().await;
            let mut server = self.active.borrow().servers.select(&hello.client_hello());
            if let Some(client_auth) = &self.client_auth {
                server = client_auth.configure(server, &hello.client_hello()).map_err(failed)?;
            }
            if self.is_http1_only {
                Arc::make_mut(&mut server).alpn_protocols = vec![HTTP11.to_vec()];
            }
            tokio::select! {
                biased;
                handshake = StartHandshake::from_parts(hello, stream).into_stream(server) => {
                    handshake.map_err(failed)
                }
                () = slot.evicted() => Err(HandshakeError::Evicted),
            }
        };
        let stream =
            timeout(self.handshake_timeout, handshake).await.map_err(|_| HandshakeError::TimedOut)??;
        let session = stream.get_ref().1;
        let is_http2 = session.alpn_protocol() == Some(H2);
        let mut certificate = session.peer_certificates().and_then(parse_client_certificate);
        if self.client_auth.is_some()
            && let Some(certificate) = &mut certificate
        {
            certificate.identity = None;
        }
        let server_name = session.server_name().map(normalize_server_name);
        Ok(TlsConnection { stream: Box::new(stream), is_http2, certificate, server_name })
    }
}

/// Fails if the client has closed the connection. Does not wait, and loses no data.
fn require_open(mut stream: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
    let mut byte = [0];
    match stream.read(&mut byte).now_or_never().transpose()? {
        None => Ok(stream),
        Some(0) => Err(io::ErrorKind::UnexpectedEof.into()),
        Some(_) => Ok(Box::new(ReadAhead::new(stream, byte.to_vec().into()))),
    }
}

fn normalize_server_name(name: &str) -> Box<str> {
    name.trim_end_matches('.').to_ascii_lowercase().into()
}

/// Enough for any ClientHello. A connection can use this much memory before it has a handshake slot.
const HELLO_BYTES_MAX: usize = 16 << 10;

/// Reads a complete ClientHello.
async fn read_client_hello(stream: &mut Box<dyn Stream>) -> io::Result<Accepted> {
    let mut acceptor = Acceptor::default();
    let mut bytes_left = HELLO_BYTES_MAX;
    let mut buffer = [0; 1 << 10];

    loop {
        let count = stream.read(&mut buffer).await?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        bytes_left = bytes_left.checked_sub(count).ok_or(io::ErrorKind::FileTooLarge)?;

        let mut bytes = &buffer[..count];
        while !bytes.is_empty() {
            acceptor.read_tls(&mut bytes)?;
        }

        match acceptor.accept() {
            Ok(Some(hello)) => return Ok(hello),
            Ok(None) => {}
            Err((error, mut alert)) => {
                let mut alert_bytes = Vec::new();
                alert.write_all(&mut alert_bytes)?;
                // The handshake has failed, whether or not the client gets the alert.
                let _ = stream.write_all(&alert_bytes).await;
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
        }
    }
}

fn failed(error: io::Error) -> HandshakeError {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => HandshakeError::Plaintext,
        _ => HandshakeError::Handshake(error),
    }
}

/// Extracts the identity from a verified certificate, and the header value for upstreams.
fn parse_client_certificate(chain: &[CertificateDer<'static>]) -> Option<PeerCertificate> {
    let certificate = chain.first()?;
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let digest = digest::digest(&digest::SHA256, certificate);

    let common_name = parsed.subject().iter_common_name().find_map(|name| name.as_str().ok());
    let common_name = common_name.filter(|name| is_plain_name(name));
    let names: Vec<&str> =
        dns_names(&parsed).into_iter().filter(|name| is_plain_name(name)).take(NAMES_MAX).collect();
    let description = describe_certificate(digest.as_ref(), common_name, &names);

    let organisation = parsed.subject().iter_organization().find_map(|name| name.as_str().ok());
    let uri = alternative_name(&parsed, |name| match name {
        GeneralName::URI(name) => Some(*name),
        _ => None,
    });
    let email = alternative_name(&parsed, |name| match name {
        GeneralName::RFC822Name(name) => Some(*name),
        _ => None,
    });
    // Such as `spiffe://shop.internal/billing`.
    let name = uri.or(names.first().copied()).or(common_name);

    Some(PeerCertificate {
        description: HeaderValue::try_from(description).ok()?,
        thumbprint: digest.as_ref().try_into().ok()?,
        identity: name
            .map(|name| certificate::identity(name, organisation, unix_ms(parsed.validity().not_before))),
        email: email.map(Box::from),
        chain: Arc::new(ClientChain::new(&parsed, chain)),
        expires: unix_ms(parsed.validity().not_after),
    })
}

/// Only such names are described to upstreams, so that no name can imitate another part of the description.
fn is_plain_name(name: &str) -> bool {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b".-_*@ ".contains(&b);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain)
}

/// The header value for upstreams: `sha256=HEX;cn=NAME;dns=NAME,NAME`.
fn describe_certificate(thumbprint: &[u8], common_name: Option<&str>, names: &[&str]) -> String {
    let mut text = format!("sha256={}", HEXLOWER.encode(thumbprint));
    if let Some(name) = common_name {
        text += &format!(";cn={name}");
    }
    if !names.is_empty() {
        text += &format!(";dns={}", names.join(","));
    }
    text
}

fn unix_ms(time: x509_parser::time::ASN1Time) -> UnixMs {
    UnixMs(u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1_000))
}

/// The first subject alternative name of one type.
fn alternative_name<'a>(
    parsed: &'a x509_parser::certificate::X509Certificate<'_>,
    of_kind: impl Fn(&'a GeneralName<'_>) -> Option<&'a str>,
) -> Option<&'a str> {
    let extension = parsed.subject_alternative_name().ok().flatten()?;
    let mut names = extension.value.general_names.iter().filter_map(of_kind);
    names.find(|name| name.len() <= NAME_BYTES_MAX)
}

/// Limits that keep the header short.
const NAME_BYTES_MAX: usize = 253;
const NAMES_MAX: usize = 16;

fn dns_names<'a>(parsed: &'a x509_parser::certificate::X509Certificate<'_>) -> Vec<&'a str> {
    let extension = parsed.subject_alternative_name().ok().flatten();
    let names = extension.map(|extension| &extension.value.general_names);
    let dns = names.into_iter().flatten().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(*name),
        _ => None,
    });
    dns.collect()
}

/// Creates the session ticket keys, which are kept when the files change.
pub(crate) fn tickets() -> Result<Arc<dyn ProducesTickets>, TlsError> {
    Ok(provider::Ticketer::new()?)
}

/// Builds the TLS configuration.
///
/// # Errors
/// If a file is invalid, or a key does not match its certificate.
pub(crate) fn compile(
    file: &HttpsFile,
    pem: &Pem,
    previous: Option<&Pem>,
    clock: &Arc<dyn Clock>,
    tickets: &Arc<dyn ProducesTickets>,
    stored: &StoredSlot,
) -> Result<ActiveTls, TlsError> {
    let provider = Arc::new(provider::default_provider());
    let mut expiries = BTreeMap::new();
    let mut files = FileCertificates::default();
    for (paths, [certificate, key]) in file.certificates.iter().zip(&pem.certificates) {
        let chain = certificates(&paths.certificate, certificate)?;
        let key = private_key_pem(key).map_err(|error| file_error(&paths.key, error))?;
        let key =
            PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|error| file_error(&paths.key, error))?;

        let (names, expires) = read(&paths.certificate, &chain[0])?;
        expiries.insert(paths.certificate.clone(), expires);
        if let Some(defect) = chain::file_defect(&chain, previous, clock.wall()) {
            tracing::warn!(file = %paths.certificate.display(), "{defect}");
        }

        let key = CertifiedKey::from_der(chain, key, &provider);
        let key = key.map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                file_error(&paths.key, FileError::KeyMismatch { certificate: paths.certificate.clone() })
            }
            error => file_error(&paths.key, error),
        })?;
        let certificate = FileCertificate { path: paths.certificate.clone(), expires, key: Arc::new(key) };
        files.add(names, certificate);
    }

    let files = Arc::new(files);
    let resolver = Arc::new(CertificateResolver {
        files: files.clone(),
        stored: stored.clone(),
        is_strict: file.strict,
        clock: clock.clone(),
    });
    let verifier = match (&file.client_ca, &pem.client_ca) {
        (Some(path), Some(pem)) => Some(verifier(path, pem, file.client_certificate, provider)?),
        _ => None,
    };

    let servers = ServerConfigs::new(|provider| {
        let builder = server_builder(provider, file.min_version, clock)?;
        let mut server = if let Some(verifier) = verifier.clone() {
            let mut server = builder.with_client_cert_verifier(verifier).with_cert_resolver(resolver.clone());
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
            server
        } else {
            let mut server = builder.with_no_client_auth().with_cert_resolver(resolver.clone());
            server.ticketer = tickets.clone();
            server
        };
        server.alpn_protocols = vec![H2.to_vec(), HTTP11.to_vec()];
        Ok(server)
    })?;

    let expires = expiries.values().copied().min().unwrap_or(UnixMs(u64::MAX));
    Ok(ActiveTls { servers, expires, expiries, files })
}

fn server_builder(
    provider: Arc<CryptoProvider>,
    min_version: TlsVersion,
    clock: &Arc<dyn Clock>,
) -> Result<ConfigBuilder<ServerConfig, WantsVerifier>, rustls::Error> {
    let versions: &[_] = match min_version {
        TlsVersion::Tls12 => &[&rustls::version::TLS13, &rustls::version::TLS12],
        TlsVersion::Tls13 => &[&rustls::version::TLS13],
    };
    ServerConfig::builder_with_details(provider, Arc::new(WallClock(clock.clone())))
        .with_protocol_versions(versions)
}

fn verifier(
    path: &Path,
    pem: &[u8],
    mode: ClientCertificate,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn rustls::server::danger::ClientCertVerifier>, TlsError> {
    let mut roots = RootCertStore::empty();
    for ca in certificates(path, pem)? {
        roots.add(ca).map_err(|error| file_error(path, error))?;
    }
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
    let builder = match mode {
        ClientCertificate::Required => builder,
        ClientCertificate::Optional => builder.allow_unauthenticated(),
    };
    builder.build().map_err(|error| file_error(path, error))
}

fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(normalize_pem(pem).as_bytes()).collect();
    let found = found.map_err(|error| file_error(path, error))?;
    if found.is_empty() {
        return Err(file_error(path, FileError::NoCertificate));
    }
    Ok(found)
}

/// The DNS names of a certificate in lower case, and when it expires.
fn read(path: &Path, certificate: &CertificateDer<'_>) -> Result<(Vec<String>, UnixMs), TlsError> {
    let (_, parsed) =
        x509_parser::parse_x509_certificate(certificate).map_err(|error| file_error(path, error))?;
    let names = dns_names(&parsed).into_iter().map(str::to_ascii_lowercase).collect();
    let seconds = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
    Ok((names, UnixMs(seconds.saturating_mul(1000))))
}

fn file_error(path: &Path, error: impl Into<FileError>) -> TlsError {
    TlsError::File { path: path.to_owned(), error: error.into() }
}
