//! The client certificates of a virtual host.
//!
//! The handshake requests a certificate of the host's CA, but each request is checked against the active
//! settings. So a new CA or revocation list also applies to open connections. Such a certificate has no
//! [`Identity`](crate::Identity): the owner of a host chooses its CA, and could otherwise issue itself the
//! name of any tenant.

use std::sync::Arc;
use std::time::Duration;

use config::encoding::normalize_pem;
use config::listener::{HostClientCertificates, Listener};
use gateway_io::unusable::Unusable;
use parking_lot::Mutex;
use pem::{EncodeConfig, LineEnding, Pem};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use world::Clock;
use x509_parser::certificate::X509Certificate;
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use super::{FileError, provider};
use crate::PeerCertificate;

/// A verifier that also lets a client without a certificate finish its handshake.
///
/// # Errors
/// If the CAs or the revocation lists are invalid.
pub fn verifier(settings: &HostClientCertificates) -> Result<Arc<dyn ClientCertVerifier>, FileError> {
    let mut roots = RootCertStore::empty();
    for ca in CertificateDer::pem_slice_iter(normalize_pem(settings.ca.as_bytes()).as_bytes()) {
        roots.add(ca?)?;
    }

    let mut lists = Vec::new();
    if let Some(pem) = &settings.crl {
        let pem = normalize_pem(pem.as_bytes());
        lists = CertificateRevocationListDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>()?;
        if lists.is_empty() {
            return Err(rustls::pki_types::pem::Error::NoItemsFound.into());
        }
    }

    let builder =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::new(provider::default_provider()));
    Ok(builder.with_crls(lists).allow_unauthenticated().build()?)
}

/// The hosts whose handshakes would all fail.
pub fn problems(listeners: &[Listener]) -> Vec<Unusable> {
    let mut problems = Vec::new();
    for listener in listeners {
        for (name, host) in &listener.hosts {
            if let Some(Err(error)) = host.client_certificates.as_deref().map(verifier) {
                let path = format!("listeners.{}.hosts.{name}.client_certificates", listener.name);
                problems.push(Unusable { path, why: error.to_string() });
            }
        }
    }
    problems
}

/// The certificates that a client has presented.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ClientChain {
    /// The client's own comes first.
    certificates: Vec<CertificateDer<'static>>,
    /// This and `issuer` have the form of RFC 4514, in printable ASCII.
    pub subject: String,
    pub issuer: String,
}

impl ClientChain {
    pub(super) fn new(leaf: &X509Certificate<'_>, certificates: &[CertificateDer<'static>]) -> Self {
        Self {
            certificates: certificates.to_vec(),
            subject: distinguished_name(leaf.subject()),
            issuer: distinguished_name(leaf.issuer()),
        }
    }

    /// The client's own certificate.
    pub fn leaf_pem(&self) -> String {
        let leaf = self.certificates.first().map_or_default(|leaf| leaf.to_vec());
        pem::encode_config(
            &Pem::new("CERTIFICATE", leaf),
            EncodeConfig::new().set_line_ending(LineEnding::LF),
        )
    }

    fn meets(&self, settings: &HostClientCertificates, now: UnixTime) -> bool {
        let Some((leaf, intermediates)) = self.certificates.split_first() else { return false };
        let intermediates = &intermediates[..intermediates.len().min(settings.intermediates_max as usize)];
        settings.subject.as_ref().is_none_or(|pattern| pattern.is_match(&self.subject))
            && verifier(settings).is_ok_and(|it| it.verify_client_cert(leaf, intermediates, now).is_ok())
    }
}

fn distinguished_name(name: &X509Name<'_>) -> String {
    let mut parts: Vec<String> =
        name.iter().map(|part| Vec::from_iter(part.iter().map(attribute)).join("+")).collect();
    parts.reverse();
    parts.join(",")
}

/// The escapes keep a value from imitating another attribute.
fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let mut text = match oid2abbrev(attribute.attr_type(), oid_registry()) {
        Ok("Email") => "emailAddress=".to_owned(),
        Ok(name) => format!("{name}="),
        Err(_) => format!("{}=", attribute.attr_type().to_id_string()),
    };
    for &byte in attribute.as_slice() {
        match byte {
            b',' | b'+' | b'"' | b'\\' | b'<' | b'>' | b';' | b'=' => text.extend(['\\', char::from(byte)]),
            b' '..=b'~' => text.push(char::from(byte)),
            _ => text += &format!("\\{byte:02X}"),
        }
    }
    text
}

/// Verifies the certificate of one connection again whenever its host's settings have changed.
pub struct ConnectionVerifier {
    clock: Arc<dyn Clock>,
    /// The last settings, and whether the certificate met them.
    last: Mutex<Option<(HostClientCertificates, bool)>>,
}

impl std::fmt::Debug for ConnectionVerifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ConnectionVerifier")
    }
}

impl ConnectionVerifier {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, last: Mutex::default() }
    }

    pub fn accepts(&self, certificate: &PeerCertificate, settings: &HostClientCertificates) -> bool {
        let now = self.clock.wall();
        if now >= certificate.expires {
            return false;
        }

        let mut last = self.last.lock();
        if let Some((known, is_accepted)) = &*last
            && known == settings
        {
            return *is_accepted;
        }
        let is_accepted =
            certificate.chain.meets(settings, UnixTime::since_unix_epoch(Duration::from_millis(now.0)));
        *last = Some((settings.clone(), is_accepted));
        is_accepted
    }
}
