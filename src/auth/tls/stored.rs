//! The certificates that the cluster stores: their validation before they are proposed, and their use in
//! handshakes.
//!
//! A key is parsed at its first handshake, so a node with 10,000 certificates starts as fast as one without,
//! and a change is in effect as soon as the node has applied it.

use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

use aws_lc_rs::digest;
use config::encoding::{EncryptedKey, normalize_pem, private_key_pem};
use config::listener::{CERTIFICATE_NAME_BYTES_MAX, is_certificate_name};
use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use rustls::crypto::aws_lc_rs as provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use state::blob::Blob;
use state::certificates::{CertificateChange, StoredCertificate, StoredCertificates};
use state::ids::Revision;
use state::view::View;
use tokio::sync::watch;
use world::UnixMs;
use x509_parser::prelude::X509Certificate;

use super::selection::ActiveAcme;
use super::{dns_names, unix_ms};

/// Why a certificate cannot be stored. Never quotes the input, which may contain a private key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCertificate {
    #[error("The certificate chain is not one or more X.509 certificates in PEM.")]
    Chain,
    #[error("The private key is not an RSA (2,048 to 8,192 bits), ECDSA or Ed25519 key in PEM.")]
    Key,
    #[error(transparent)]
    EncryptedKey(#[from] EncryptedKey),
    #[error("The private key does not match the first certificate of the chain, which must be the server's.")]
    KeyMismatch,
    #[error("The certificate cannot be used for TLS: {0}.")]
    Unusable(String),
    #[error(
        "The name of a certificate must be 1 to {CERTIFICATE_NAME_BYTES_MAX} of a-z, 0-9, '-', '_' and '.', \
         beginning with a letter or a digit."
    )]
    Name,
    #[error(
        "The certificate has no DNS name among its subject alternative names, so it can only be added as \
         the default."
    )]
    NoHosts,
    #[error("The certificate chain is too large. Remove the certificates that clients do not need.")]
    TooLarge,
    #[error("The certificate expired at {}.", rfc3339(*.0))]
    Expired(UnixMs),
    #[error("The certificate is not valid before {}. Add it then.", rfc3339(*.0))]
    NotYetValid(UnixMs),
}

fn rfc3339(at: UnixMs) -> String {
    let Ok(at) = x509_parser::time::ASN1Time::from_timestamp((at.0 / 1_000).cast_signed()) else {
        return String::new();
    };
    let at = at.to_datetime();
    format!("{}T{:02}:{:02}:{:02}Z", at.date(), at.hour(), at.minute(), at.second())
}

/// How far the clock of a CA may be ahead.
const NOT_BEFORE_LEEWAY_MS: u64 = 60_000;

/// Which clients of the node file's listeners get a certificate. A listener of the gateway configuration may
/// name any certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateScope {
    /// Those whose server name it has.
    OwnHosts,
    /// Also those whose server name matches no certificate.
    Default,
    /// None. It is stored without hosts, so that no lookup by server name can find it.
    ListenersOnly,
}

/// All checks of a certificate that an operator adds. `chain` and `key` are in PEM, and `now` spans the
/// clocks of the cluster.
pub fn validate(
    name: &str,
    chain: &str,
    key: &str,
    scope: CertificateScope,
    now: RangeInclusive<UnixMs>,
) -> Result<StoredCertificate, InvalidCertificate> {
    if !is_certificate_name(name) {
        return Err(InvalidCertificate::Name);
    }

    let mut certificate = parse(name.to_owned(), chain, parse_key(key)?)?;
    match scope {
        CertificateScope::OwnHosts if certificate.hosts.is_empty() => {
            return Err(InvalidCertificate::NoHosts);
        }
        CertificateScope::OwnHosts => {}
        CertificateScope::Default => certificate.hosts.push(StoredCertificate::ANY_HOST.to_owned()),
        CertificateScope::ListenersOnly => certificate.hosts.clear(),
    }

    if !CertificateChange::Put(Arc::new(certificate.clone())).is_within_limits() {
        Err(InvalidCertificate::TooLarge)
    } else if certificate.not_after < *now.start() {
        Err(InvalidCertificate::Expired(certificate.not_after))
    } else if certificate.not_before.0 > now.end().0.saturating_add(NOT_BEFORE_LEEWAY_MS) {
        Err(InvalidCertificate::NotYetValid(certificate.not_before))
    } else {
        Ok(certificate)
    }
}

/// What the admin API stores for a request with `listeners_only`, or why it rejects the request.
pub fn validate_for_listeners(
    name: &str,
    chain: &str,
    key: &str,
    now: UnixMs,
) -> Result<StoredCertificate, InvalidCertificate> {
    validate(name, chain, key, CertificateScope::ListenersOnly, now..=now)
}

/// Converts a private key from PEM to DER.
pub fn parse_key(pem: &str) -> Result<Blob, InvalidCertificate> {
    let key = PrivateKeyDer::from_pem_slice(private_key_pem(pem.as_bytes())?.as_bytes());
    Ok(Blob(key.map_err(|_| InvalidCertificate::Key)?.secret_der().to_vec()))
}

/// Parses a chain in PEM, and checks that a handshake can use it with `key`.
pub fn parse(name: String, chain: &str, key: Blob) -> Result<StoredCertificate, InvalidCertificate> {
    let pem = normalize_pem(chain.as_bytes());
    let is_x509 = |der: &CertificateDer<'_>| x509_parser::parse_x509_certificate(der).is_ok();
    let blocks = CertificateDer::pem_slice_iter(pem.as_bytes());
    let chain: Option<Vec<Blob>> = blocks.map(|der| Some(Blob(der.ok().filter(is_x509)?.to_vec()))).collect();
    let chain = chain.ok_or(InvalidCertificate::Chain)?;
    let leaf = chain.first().and_then(|leaf| x509_parser::parse_x509_certificate(&leaf.0).ok());
    let (_, leaf) = leaf.ok_or(InvalidCertificate::Chain)?;
    let certificate = StoredCertificate {
        name,
        hosts: hosts_of(&leaf),
        not_before: unix_ms(leaf.validity().not_before),
        not_after: unix_ms(leaf.validity().not_after),
        chain: chain.clone(),
        key,
    };
    certified_key(&certificate)?;
    Ok(certificate)
}

/// The DNS names and wildcards for which clients accept a certificate, even if it is stored without hosts.
pub fn valid_hosts(certificate: &StoredCertificate) -> Vec<String> {
    let leaf = certificate.chain.first().and_then(|leaf| x509_parser::parse_x509_certificate(&leaf.0).ok());
    leaf.map_or_default(|(_, leaf)| hosts_of(&leaf))
}

fn hosts_of(leaf: &X509Certificate<'_>) -> Vec<String> {
    let mut hosts: BTreeSet<String> = dns_names(leaf).into_iter().map(str::to_ascii_lowercase).collect();
    hosts.remove(StoredCertificate::ANY_HOST);
    hosts.into_iter().collect()
}

fn certified_key(certificate: &StoredCertificate) -> Result<CertifiedKey, InvalidCertificate> {
    let chain = certificate.chain.iter().map(|der| der.0.clone().into()).collect();
    let key = PrivateKeyDer::try_from(certificate.key.0.clone()).map_err(|_| InvalidCertificate::Key)?;
    CertifiedKey::from_der(chain, key, &provider::default_provider()).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => InvalidCertificate::KeyMismatch,
        rustls::Error::InvalidCertificate(error) => InvalidCertificate::Unusable(error.to_string()),
        _ => InvalidCertificate::Key,
    })
}

/// The SHA-256 of the concatenated certificates, in hexadecimal.
pub fn fingerprint<'a>(certificates: impl IntoIterator<Item = &'a Blob>) -> String {
    let mut context = digest::Context::new(&digest::SHA256);
    certificates.into_iter().for_each(|der| context.update(&der.0));
    HEXLOWER.encode(context.finish().as_ref())
}

#[derive(Debug, thiserror::Error)]
#[error("cannot create the certificate signing request: {0}")]
pub struct SigningRequestError(#[from] rcgen::Error);

/// A new ECDSA P-256 key, as PKCS #8.
pub fn generate_key() -> Result<Blob, SigningRequestError> {
    Ok(Blob(rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_der()))
}

/// A certificate signing request (CSR) in DER.
pub fn signing_request(host: &str, key: &Blob) -> Result<Vec<u8>, SigningRequestError> {
    let mut params = rcgen::CertificateParams::new([host.to_owned()])?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    Ok(params.serialize_request(&rcgen::KeyPair::try_from(key.0.as_slice())?)?.der().to_vec())
}

/// The server's certificate in the type that TLS and ACME libraries share.
pub fn leaf(certificate: &StoredCertificate) -> Option<CertificateDer<'_>> {
    Some(certificate.chain.first()?.0.as_slice().into())
}

/// The stored certificates as a node's listeners see them.
pub struct StoredKeys {
    views: watch::Receiver<Arc<View>>,
    /// By the address of the record, which the weak pointer keeps unique.
    parsed: Mutex<HashMap<usize, ParsedKey>>,
    /// Indexed once per revision.
    acme: Mutex<(Option<Revision>, Arc<ActiveAcme>)>,
}

struct ParsedKey {
    record: Weak<StoredCertificate>,
    key: Arc<CertifiedKey>,
}

impl StoredKeys {
    pub fn new(views: watch::Receiver<Arc<View>>) -> Arc<Self> {
        Arc::new(Self { views, parsed: Mutex::default(), acme: Mutex::default() })
    }

    pub(super) fn acme(&self) -> Arc<ActiveAcme> {
        let view = self.views.borrow().clone();
        let (revision, acme) = &mut *self.acme.lock();
        if *revision != Some(view.revision) {
            *revision = Some(view.revision);
            *acme = Arc::new(ActiveAcme::of(&view));
        }
        acme.clone()
    }

    pub(super) fn certificates(&self) -> Arc<StoredCertificates> {
        self.views.borrow().certificates.clone()
    }

    pub(super) fn key_of(&self, certificate: &Arc<StoredCertificate>) -> Option<Arc<CertifiedKey>> {
        let address = Arc::as_ptr(certificate).addr();
        if let Some(parsed) = self.parsed.lock().get(&address) {
            return Some(parsed.key.clone());
        }
        let key = Arc::new(certified_key(certificate).ok()?);
        let mut parsed = self.parsed.lock();
        if parsed.len() == parsed.capacity() {
            parsed.retain(|_, parsed| parsed.record.strong_count() > 0);
        }
        parsed.insert(address, ParsedKey { record: Arc::downgrade(certificate), key: key.clone() });
        Some(key)
    }
}
