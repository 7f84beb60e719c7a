//! Certificates for TLS to upstreams that do not come from a node's files.

use std::fmt;
use std::sync::Arc;

use config::encoding::normalize_pem;
use gateway_io::stream::tls_client::CertificateStore;
use pem::{EncodeConfig, LineEnding, Pem};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;

use super::stored::StoredKeys;

/// The usable CA certificates of a PEM file, without its comments and private keys. Empty if there are none.
pub fn ca_certificates(pem: &str) -> String {
    // Stored configurations have each certificate on one line, and other bytes would be a new revision.
    let layout = EncodeConfig::new().set_line_ending(LineEnding::LF).set_line_wrap(usize::MAX);

    let pem = normalize_pem(pem.as_bytes());
    let mut usable = String::new();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()).flatten() {
        let block = Pem::new("CERTIFICATE", certificate.to_vec());
        if RootCertStore::empty().add(certificate).is_ok() {
            usable += &pem::encode_config(&block, layout);
        }
    }
    usable
}

impl CertificateStore for StoredKeys {
    fn find(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        self.key_of(self.certificates().get(name)?)
    }
}

impl fmt::Debug for StoredKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoredKeys")
    }
}
