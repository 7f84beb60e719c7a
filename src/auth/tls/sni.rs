//! Gives rustls the certificate for a client's server name (SNI). The default certificates apply only if none
//! has that name.

use std::sync::{Arc, OnceLock};

use rustls::SignatureScheme;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use state::certificates::StoredCertificate;
use world::Clock;

use super::selection::{Candidate, FileCertificates, Selection};
use super::stored::StoredKeys;

/// Set once the replica has started, and only for client listeners.
pub(super) type StoredSlot = Arc<OnceLock<Arc<StoredKeys>>>;

pub(super) struct CertificateResolver {
    pub files: Arc<FileCertificates>,
    pub stored: StoredSlot,
    pub is_strict: bool,
    pub clock: Arc<dyn Clock>,
}

impl std::fmt::Debug for CertificateResolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CertificateResolver")
    }
}

impl CertificateResolver {
    /// The best certificate whose signature scheme the client supports, or else the best.
    fn select(&self, server_name: &str, schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let keys = self.stored.get();
        let stored = keys.map(|keys| (keys.certificates(), keys.acme()));
        let selection = Selection {
            stored: stored.as_ref().map(|(certificates, acme)| (certificates.as_ref(), acme.as_ref())),
            files: &self.files,
            now: self.clock.wall(),
        };
        let key_of = |candidate| match candidate {
            Candidate::Stored(certificate) => keys?.key_of(certificate),
            Candidate::File(file) => Some(file.key.clone()),
        };

        let mut candidates = selection.candidates(server_name).into_iter().filter_map(key_of).peekable();
        let best = candidates.peek().cloned();
        candidates.find(|candidate| candidate.key.choose_scheme(schemes).is_some()).or(best)
    }
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let schemes = hello.signature_schemes();
        let matching =
            hello.server_name().and_then(|name| self.select(&super::normalize_server_name(name), schemes));
        if matching.is_some() || self.is_strict {
            return matching;
        }
        self.select(StoredCertificate::ANY_HOST, schemes)
    }
}
