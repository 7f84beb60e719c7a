//! Selects the certificate for a client's server name (SNI).
//!
//! An exact name precedes a wildcard, and the default certificates apply only if neither matches. For each of these, the cluster's
//! certificates precede the node's files. A stored certificate that has expired is the last resort.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use rustls::SignatureScheme;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use state::certificates::StoredCertificate;
use world::Clock;

use super::stored::StoredKeys;

/// Set once the replica has started, and only for client listeners.
pub(super) type StoredSlot = Arc<OnceLock<Arc<StoredKeys>>>;

/// Bounds the work of a handshake whose client supports none of the keys.
const CANDIDATES_MAX: usize = 16;

pub(super) struct CertificateResolver {
    /// Exact names, wildcards and [`StoredCertificate::ANY_HOST`] → their certificates, in the order of the node configuration.
    files: BTreeMap<String, Vec<Arc<CertifiedKey>>>,
    stored: StoredSlot,
    is_strict: bool,
    clock: Arc<dyn Clock>,
}

impl std::fmt::Debug for CertificateResolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CertificateResolver")
    }
}

impl CertificateResolver {
    pub fn new(
        keys: Vec<(Vec<String>, Arc<CertifiedKey>)>,
        stored: StoredSlot,
        is_strict: bool,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let mut files: BTreeMap<String, Vec<Arc<CertifiedKey>>> = BTreeMap::new();
        files
            .extend(keys.first().map(|(_, key)| (StoredCertificate::ANY_HOST.to_owned(), vec![key.clone()])));
        for (names, key) in keys {
            for name in names {
                files.entry(name).or_default().push(key.clone());
            }
        }
        Self { files, stored, is_strict, clock }
    }

    /// The first certificate for `hosts` whose signature scheme the client supports, or else the first.
    fn select(&self, hosts: &[&str], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let now = self.clock.wall();
        let keys = self.stored.get();
        let certificates = keys.map(|keys| keys.certificates());
        let stored = |host: &str, is_valid: bool| {
            let all = certificates.as_ref().map_or(&[][..], |all| all.of_host(host));
            let all = all.iter().filter(move |certificate| certificate.is_valid_at(now) == is_valid);
            all.take(CANDIDATES_MAX).filter_map(move |certificate| keys?.key_of(certificate))
        };
        let files = |host: &str| self.files.get(host).into_iter().flatten().cloned();
        let valid = hosts.iter().flat_map(|host| stored(host, true).chain(files(host)));
        let mut candidates = valid.chain(hosts.iter().flat_map(|host| stored(host, false))).peekable();
        let first = candidates.peek().cloned();
        candidates.find(|candidate| candidate.key.choose_scheme(schemes).is_some()).or(first)
    }
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let schemes = hello.signature_schemes();
        let matching = hello.server_name().and_then(|name| {
            let name = super::normalize_server_name(name);
            match name.split_once('.') {
                Some((_, parent)) => self.select(&[&name, &format!("*.{parent}")], schemes),
                None => self.select(&[&name], schemes),
            }
        });
        if matching.is_some() || self.is_strict {
            return matching;
        }
        self.select(&[StoredCertificate::ANY_HOST], schemes)
    }
}
