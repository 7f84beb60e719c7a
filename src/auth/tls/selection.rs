//! The order in which certificates are offered for a server name. Pure. Handshakes and `certificate list`
//! share it.
//!
//! An exact name precedes a wildcard, and for each of them the cluster's certificates precede the node's
//! files. A certificate that is retired or has expired follows all others.

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;

use rustls::sign::CertifiedKey;
use state::certificates::{StoredCertificate, StoredCertificates};
use state::view::View;
use world::UnixMs;

/// Bounds the work of a handshake whose client supports none of the keys.
const CANDIDATES_MAX: usize = 16;

/// A certificate of the node file.
#[derive(Debug)]
pub struct FileCertificate {
    pub path: PathBuf,
    pub(super) expires: UnixMs,
    pub(super) key: Arc<CertifiedKey>,
}

/// The certificates of the node file in their order, by name or wildcard. The first one is also the default.
#[derive(Debug, Default)]
pub struct FileCertificates(BTreeMap<String, Vec<Arc<FileCertificate>>>);

impl FileCertificates {
    pub(super) fn add(&mut self, mut hosts: Vec<String>, certificate: FileCertificate) {
        if self.0.is_empty() {
            hosts.push(StoredCertificate::ANY_HOST.to_owned());
        }
        let certificate = Arc::new(certificate);
        for host in hosts {
            self.0.entry(host).or_default().push(certificate.clone());
        }
    }
}

/// The `acme` section of the active revision, indexed by host.
#[derive(Debug, Default)]
pub struct ActiveAcme {
    hosts: HashSet<String>,
    directory: String,
}

impl ActiveAcme {
    pub fn of(view: &View) -> Self {
        let Some(acme) = view.configuration.as_ref().and_then(|active| active.acme.as_ref()) else {
            return Self::default();
        };
        Self { hosts: acme.hosts.iter().cloned().collect(), directory: acme.directory_url().to_owned() }
    }

    /// Whether the certificate is from ACME, and `acme.hosts` no longer lists its host.
    pub fn is_unlisted(&self, certificate: &StoredCertificate) -> bool {
        StoredCertificate::acme_host(&certificate.name).is_some_and(|host| !self.hosts.contains(host))
    }

    /// Whether the certificate is from ACME, and its host or its CA is no longer configured.
    pub fn is_retired(&self, certificate: &StoredCertificate, stored: &StoredCertificates) -> bool {
        let Some(host) = StoredCertificate::acme_host(&certificate.name) else { return false };
        let renewal = stored.acme_host(host).and_then(|progress| progress.renewal.as_ref());
        !self.hosts.contains(host) || renewal.is_some_and(|renewal| renewal.directory != self.directory)
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Candidate<'a> {
    Stored(&'a Arc<StoredCertificate>),
    File(&'a FileCertificate),
}

/// Best first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Valid,
    Retired,
    Expired,
}

/// All certificates from which the HTTPS listeners of a node file select.
pub struct Selection<'a> {
    /// `None` for a listener that serves only its files.
    pub stored: Option<(&'a StoredCertificates, &'a ActiveAcme)>,
    pub files: &'a FileCertificates,
    pub now: UnixMs,
}

impl<'a> Selection<'a> {
    /// The certificates for a server name in lower case, or for [`StoredCertificate::ANY_HOST`]. Best first.
    pub fn candidates(&self, server_name: &str) -> Vec<Candidate<'a>> {
        let wildcard = server_name.split_once('.').map(|(_, parent)| format!("*.{parent}"));
        let mut candidates = Vec::new();
        for host in [server_name].into_iter().chain(wildcard.as_deref()) {
            if let Some((stored, _)) = self.stored {
                candidates.extend(stored.of_host(host).iter().map(Candidate::Stored));
            }
            candidates.extend(self.files.0.get(host).into_iter().flatten().map(|file| Candidate::File(file)));
        }

        candidates.sort_by_key(|candidate| self.standing(*candidate));
        candidates.truncate(CANDIDATES_MAX);
        candidates
    }

    /// Whether an unexpired certificate has the server name, apart from the stored one called `name`.
    pub fn has_other_than(&self, name: &str, server_name: &str) -> bool {
        self.candidates(server_name).into_iter().any(|candidate| {
            self.standing(candidate) != Standing::Expired
                && !matches!(candidate, Candidate::Stored(certificate) if certificate.name == name)
        })
    }

    fn is_retired(&self, certificate: &StoredCertificate) -> bool {
        self.stored.is_some_and(|(stored, acme)| acme.is_retired(certificate, stored))
    }

    fn standing(&self, candidate: Candidate<'_>) -> Standing {
        match candidate {
            Candidate::File(file) if file.expires < self.now => Standing::Expired,
            Candidate::Stored(certificate) if !certificate.is_valid_at(self.now) => Standing::Expired,
            Candidate::Stored(certificate) if self.is_retired(certificate) => Standing::Retired,
            Candidate::File(_) | Candidate::Stored(_) => Standing::Valid,
        }
    }
}
