//! Describes stored certificates, and which of them this node serves.

use std::sync::Arc;

use api::certificates::{AcmeStatus, CertificateInfo};
use auth::tls::chain;
use auth::tls::selection::{ActiveAcme, Candidate, FileCertificates, Selection};
use auth::tls::stored::fingerprint;
use control::acme::Schedule;
use state::certificates::{StoredCertificate, StoredCertificates};
use world::UnixMs;

use crate::AdminState;

pub(super) struct Inventory {
    stored: Arc<StoredCertificates>,
    acme: ActiveAcme,
    files: Arc<FileCertificates>,
    now: UnixMs,
}

impl Inventory {
    pub fn of(admin: &AdminState) -> Self {
        let view = admin.replica.view();
        Self {
            stored: view.certificates.clone(),
            acme: ActiveAcme::of(&view),
            files: admin.monitor.file_certificates(),
            now: admin.world.clock.wall(),
        }
    }

    pub fn selection(&self) -> Selection<'_> {
        Selection { stored: Some((&self.stored, &self.acme)), files: &self.files, now: self.now }
    }

    /// The name or the file of the certificate that clients of `host` get.
    pub fn served(&self, host: &str) -> Option<String> {
        Some(match self.selection().candidates(host).first()? {
            Candidate::Stored(certificate) => certificate.name.clone(),
            Candidate::File(file) => file.path.display().to_string(),
        })
    }

    pub fn info(&self, certificate: &StoredCertificate) -> CertificateInfo {
        let served = certificate.hosts.iter().filter_map(|host| Some((host.clone(), self.served(host)?)));
        CertificateInfo {
            name: certificate.name.clone(),
            hosts: certificate.hosts.clone(),
            fingerprint: Some(fingerprint(certificate.chain.first())),
            chain_fingerprint: Some(fingerprint(&certificate.chain)),
            expires_ms: Some(certificate.not_after.0),
            issuer: certificate.chain.first().and_then(|leaf| chain::issuer(&leaf.0)),
            superseded_by: served.filter(|(_, name)| *name != certificate.name).collect(),
            is_retired: self.acme.is_retired(certificate, &self.stored),
            acme: None,
        }
    }

    /// For one of `acme.hosts`, which may have no certificate yet.
    pub fn acme_info(&self, schedule: &Schedule<'_>, host: &str) -> CertificateInfo {
        let next_attempt = Some(schedule.order_at(host, self.now)).filter(|at| *at > self.now);
        CertificateInfo {
            name: StoredCertificate::acme_name(host),
            hosts: vec![host.to_owned()],
            acme: Some(AcmeStatus {
                next_attempt_ms: next_attempt.map(|at| at.0),
                error: schedule.error(host, self.now),
            }),
            ..schedule.stored.acme_certificate(host).map_or_default(|certificate| self.info(certificate))
        }
    }
}
