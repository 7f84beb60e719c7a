//! Mutual TLS (mTLS) between nodes: secures a stream and identifies its peer.
//!
//! TLS 1.3 only, with an explicit crypto provider. Certificates are validated against the world's wall clock.
//! The cluster's own CA is the only trust root: a certificate that it issued authenticates a node, and its
//! DNS names are the node names that its holder may use. Session resumption is disabled, because a resumed
//! session presents no certificate to validate.
//!
//! Non-voters share one certificate, with the name [`NodeName::NON_VOTER_CERTIFICATE`]. A certificate that
//! has this name is valid for no other, so that its holder cannot act as a voter.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use config::encoding::{EncryptedKey, normalize_pem, private_key_pem};
use config::ids::NodeName;
use rustls::client::{Resumption, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, DnsName, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use world::{Clock, Stream, UnixMs};

/// The contents of one node's PEM files.
#[derive(Clone, PartialEq, Eq)]
pub struct Pem {
    /// The cluster's CA; several while it is being replaced.
    pub ca: Vec<u8>,
    /// This node's certificate, then intermediates.
    pub certificate: Vec<u8>,
    /// This node's private key.
    pub key: Vec<u8>,
}

impl std::fmt::Debug for Pem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pem")
    }
}

/// One of the three files of [`Pem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PemFile {
    Ca,
    Certificate,
    Key,
}

impl std::fmt::Display for PemFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Ca => "ca",
            Self::Certificate => "certificate",
            Self::Key => "key",
        })
    }
}

/// What is wrong with the contents of a PEM file.
#[derive(Debug, thiserror::Error)]
pub enum CredentialError {
    #[error(transparent)]
    Pem(#[from] rustls::pki_types::pem::Error),
    #[error(transparent)]
    EncryptedKey(#[from] EncryptedKey),
    #[error(transparent)]
    X509(#[from] x509_parser::nom::Err<x509_parser::error::X509Error>),
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
    #[error(transparent)]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    #[error("the file contains no certificate (no PEM CERTIFICATE block)")]
    NoCertificate,
    #[error("{error}: this node is {node}, and its certificate must have that DNS name")]
    WrongName { node: NodeName, error: Box<NameError> },
    #[error(
        "the certificate of a non-voter must have the DNS name {}: issue it with \
         `quorumgate pki --non-voter`",
        NodeName::NON_VOTER_CERTIFICATE
    )]
    NotForNonVoters,
    #[error("the private key does not match the certificate; install a matching key and certificate")]
    KeyMismatch,
    #[error("the certificate is not signed by any CA in the CA file")]
    UnknownIssuer,
}

/// Why a certificate is not valid for a node name.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum NameError {
    #[error("node name {0} is not a valid DNS name, so it cannot be used in a certificate")]
    NotDnsName(NodeName),
    #[error("the certificate is that of non-voters ({})", NodeName::NON_VOTER_CERTIFICATE)]
    NonVoter,
    #[error(transparent)]
    Certificate(#[from] rustls::Error),
}

/// Why TLS could not be configured, or a handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{file}: {reason}")]
    File { file: PemFile, reason: CredentialError },
    #[error("plaintext peer connections require a loopback address, found {found}: configure `cluster.tls`")]
    NotLoopback { found: String },
    #[error(transparent)]
    Name(#[from] NameError),
    /// The peer's certificate is invalid, or the peer rejected ours.
    #[error("TLS handshake failed: {0}")]
    Handshake(String),
}

/// The TLS configuration for peer connections. Cheap to clone; rebuilt when the files change.
#[derive(Clone)]
pub struct Tls(Mode);

#[derive(Clone)]
enum Mode {
    Mutual(Arc<Mutual>),
    /// Only for loopback addresses.
    Plain,
}

struct Mutual {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    /// Used for both directions: every node is client and server, so every certificate must be valid for
    /// both.
    verifier: Arc<dyn ClientCertVerifier>,
    now: Arc<dyn TimeProvider>,
    chain: Vec<CertificateDer<'static>>,
    expires: UnixMs,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self.0 {
            Mode::Mutual(_) => "Tls::mutual",
            Mode::Plain => "Tls::plaintext",
        })
    }
}

/// Adapts the world's wall clock for certificate validation.
struct Now(Arc<dyn Clock>);

impl std::fmt::Debug for Now {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Now")
    }
}

impl TimeProvider for Now {
    fn current_time(&self) -> Option<UnixTime> {
        let UnixMs(ms) = self.0.wall();
        Some(UnixTime::since_unix_epoch(Duration::from_millis(ms)))
    }
}

impl Tls {
    /// Mutual TLS for a node whose certificate has the name `me`.
    ///
    /// # Errors
    /// [`TlsError::File`] if a file is malformed, the key does not match the certificate, or the certificate
    /// is not valid for `me`. Expiry and issuer are checked by the peers and by [`Tls::check_own`].
    pub fn mutual(clock: Arc<dyn Clock>, me: &NodeName, pem: &Pem) -> Result<Self, TlsError> {
        // Peers use the post-quantum key exchange that rustls prefers. Their connections are few and long.
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let now: Arc<dyn TimeProvider> = Arc::new(Now(clock));
        let bad = |file| move |reason| TlsError::File { file, reason };

        let mut roots = RootCertStore::empty();
        for ca in certificates(&pem.ca).map_err(bad(PemFile::Ca))? {
            roots.add(ca).map_err(|e| bad(PemFile::Ca)(e.into()))?;
        }
        let roots = Arc::new(roots);

        let chain = certificates(&pem.certificate).map_err(bad(PemFile::Certificate))?;
        let expires = expires(&chain).map_err(bad(PemFile::Certificate))?;
        let certified = Certified::Chain(chain.clone());
        certified.check(me).map_err(|error| {
            bad(PemFile::Certificate)(match me.as_str() {
                NodeName::NON_VOTER_CERTIFICATE => CredentialError::NotForNonVoters,
                _ => CredentialError::WrongName { node: me.clone(), error: error.into() },
            })
        })?;
        let key = private_key_pem(&pem.key).map_err(|e| bad(PemFile::Key)(e.into()))?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|e| bad(PemFile::Key)(e.into()))?;

        let key_error = |error| {
            bad(PemFile::Key)(match error {
                rustls::Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch) => {
                    CredentialError::KeyMismatch
                }
                other => other.into(),
            })
        };
        let mut client = ClientConfig::builder_with_details(provider.clone(), now.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the provider has TLS 1.3 suites")
            .with_root_certificates(roots.clone())
            .with_client_auth_cert(chain.clone(), key.clone_key())
            .map_err(key_error)?;
        client.resumption = Resumption::disabled();

        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone())
            .build()
            .map_err(|e| bad(PemFile::Ca)(e.into()))?;
        let mut server = ServerConfig::builder_with_details(provider, now.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the provider has TLS 1.3 suites")
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(chain.clone(), key)
            .map_err(key_error)?;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        let client = Arc::new(client);
        let server = Arc::new(server);
        Ok(Self(Mode::Mutual(Arc::new(Mutual { client, server, verifier, now, chain, expires }))))
    }

    /// The earliest expiry in this node's certificate chain. `None` without TLS.
    pub fn expires(&self) -> Option<UnixMs> {
        match &self.0 {
            Mode::Mutual(mutual) => Some(mutual.expires),
            Mode::Plain => None,
        }
    }

    /// Revalidates a peer's certificate against the current CAs and time.
    pub fn check(&self, certified: &Certified) -> Result<(), TlsError> {
        let (Mode::Mutual(mutual), Certified::Chain(chain)) = (&self.0, certified) else { return Ok(()) };
        mutual.check(chain).map_err(|error| TlsError::Handshake(describe(&error)))
    }

    /// Checks that a peer that trusts the same CAs would accept this node's certificate.
    pub fn check_own(&self) -> Result<(), TlsError> {
        let Mode::Mutual(mutual) = &self.0 else { return Ok(()) };
        mutual.check(&mutual.chain).map_err(|error| TlsError::File {
            file: PemFile::Certificate,
            reason: match error {
                rustls::Error::InvalidCertificate(
                    CertificateError::UnknownIssuer | CertificateError::BadSignature,
                ) => CredentialError::UnknownIssuer,
                other => other.into(),
            },
        })
    }

    /// No TLS. Each connection is checked again to be on loopback.
    ///
    /// # Errors
    /// [`TlsError::NotLoopback`] unless both `listen` and `advertise` (`host:port`) are loopback addresses.
    pub fn plaintext(listen: SocketAddr, advertise: &str) -> Result<Self, TlsError> {
        if !listen.ip().is_loopback() {
            return Err(TlsError::NotLoopback { found: listen.to_string() });
        }
        let host = advertise.rsplit_once(':').map_or(advertise, |(host, _)| host);
        if !is_loopback(host) {
            return Err(TlsError::NotLoopback { found: advertise.to_owned() });
        }
        Ok(Self(Mode::Plain))
    }

    /// Performs the client handshake with node `name` at `host`. The caller sets the timeout.
    ///
    /// # Errors
    /// The peer has no valid certificate of this cluster for `name`.
    pub async fn connect(
        &self,
        stream: Box<dyn Stream>,
        host: &str,
        name: &NodeName,
    ) -> Result<Secured, TlsError> {
        match &self.0 {
            Mode::Plain => {
                if !is_loopback(host) {
                    return Err(TlsError::NotLoopback { found: host.to_owned() });
                }
                Ok(Secured { stream, certified: Certified::Any })
            }
            Mode::Mutual(mutual) => {
                let server_name = ServerName::DnsName(dns_name(name)?).to_owned();
                let stream = TlsConnector::from(mutual.client.clone())
                    .connect(server_name, stream)
                    .await
                    .map_err(|e| TlsError::Handshake(reason(&e)))?;
                let certified = Certified::of(stream.get_ref().1.peer_certificates())?;
                Ok(Secured { stream: Box::new(stream), certified })
            }
        }
    }

    /// Performs the server handshake with `peer`. The caller sets the timeout.
    ///
    /// # Errors
    /// The peer has no valid certificate of this cluster.
    pub async fn accept(&self, stream: Box<dyn Stream>, peer: SocketAddr) -> Result<Secured, TlsError> {
        match &self.0 {
            Mode::Plain => {
                if !peer.ip().is_loopback() {
                    return Err(TlsError::NotLoopback { found: peer.to_string() });
                }
                Ok(Secured { stream, certified: Certified::Any })
            }
            Mode::Mutual(mutual) => {
                let stream = TlsAcceptor::from(mutual.server.clone())
                    .accept(stream)
                    .await
                    .map_err(|e| TlsError::Handshake(reason(&e)))?;
                let certified = Certified::of(stream.get_ref().1.peer_certificates())?;
                Ok(Secured { stream: Box::new(stream), certified })
            }
        }
    }
}

impl Mutual {
    fn check(&self, chain: &[CertificateDer<'_>]) -> Result<(), rustls::Error> {
        let now = self.now.current_time().ok_or(rustls::Error::FailedToGetCurrentTime)?;
        let (leaf, intermediates) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        self.verifier.verify_client_cert(leaf, intermediates, now).map(drop)
    }
}

/// A stream with an authenticated peer.
pub struct Secured {
    pub stream: Box<dyn Stream>,
    certified: Certified,
}

impl std::fmt::Debug for Secured {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secured").field("certified", &self.certified).finish_non_exhaustive()
    }
}

impl Secured {
    /// The stream, and the names that its peer may use.
    pub fn into_parts(self) -> (Box<dyn Stream>, Certified) {
        (self.stream, self.certified)
    }
}

/// The names that a peer may use.
#[derive(Clone, Debug)]
pub enum Certified {
    /// Without TLS, any name.
    Any,
    /// The DNS names of the leaf of this verified, non-empty chain.
    Chain(Vec<CertificateDer<'static>>),
}

impl Certified {
    fn of(chain: Option<&[CertificateDer<'_>]>) -> Result<Self, TlsError> {
        let chain = chain.filter(|chain| !chain.is_empty());
        let chain = chain.ok_or_else(|| TlsError::Handshake("the peer presented no certificate".into()))?;
        Ok(Self::Chain(chain.iter().map(|certificate| certificate.clone().into_owned()).collect()))
    }

    /// Whether the peer has the certificate of non-voters.
    pub fn is_non_voter(&self) -> bool {
        matches!(self, Self::Chain(_)) && self.has_name(&NodeName::non_voter_certificate()).is_ok()
    }

    /// Checks that the certificate is valid for `name`.
    pub fn check(&self, name: &NodeName) -> Result<(), NameError> {
        if name.as_str() != NodeName::NON_VOTER_CERTIFICATE && self.is_non_voter() {
            return Err(NameError::NonVoter);
        }
        self.has_name(name)
    }

    fn has_name(&self, name: &NodeName) -> Result<(), NameError> {
        match self {
            Self::Any => Ok(()),
            Self::Chain(chain) => {
                let parsed = ParsedCertificate::try_from(&chain[0])?;
                Ok(verify_server_name(&parsed, &ServerName::DnsName(dns_name(name)?))?)
            }
        }
    }
}

/// Describes a handshake failure, replacing obscure rustls messages.
fn reason(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(library) => describe(library),
        None => error.to_string(),
    }
}

fn describe(error: &rustls::Error) -> String {
    use rustls::Error;
    match error {
        // All cluster CAs have the same subject name, so another cluster's certificate fails as a bad
        // signature.
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "the peer's certificate is not signed by this cluster's CA".to_owned()
        }
        Error::AlertReceived(alert) => {
            format!(
                "the peer does not accept this node's certificate, or aborted the handshake ({alert:?}); \
                 see the peer's log"
            )
        }
        Error::InvalidMessage(_) => format!("the peer does not speak TLS: {error}"),
        other => other.to_string(),
    }
}

/// The earliest expiry among these certificates.
fn expires(chain: &[CertificateDer<'_>]) -> Result<UnixMs, CredentialError> {
    let mut first = UnixMs(u64::MAX);
    for certificate in chain {
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate)?;
        let seconds = parsed.validity().not_after.timestamp();
        first = first.min(UnixMs(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)));
    }
    Ok(first)
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, CredentialError> {
    let found: Vec<_> =
        CertificateDer::pem_slice_iter(normalize_pem(pem).as_bytes()).collect::<Result<_, _>>()?;
    if found.is_empty() { Err(CredentialError::NoCertificate) } else { Ok(found) }
}

fn dns_name(name: &NodeName) -> Result<DnsName<'_>, NameError> {
    DnsName::try_from(name.as_str()).map_err(|_| NameError::NotDnsName(name.clone()))
}

fn is_loopback(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    bare == "localhost" || bare.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
