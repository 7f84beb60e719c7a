//! The TLS certificates that the cluster stores: those that operators add, and those from ACME. They are
//! opaque to this crate; the proposing node has validated them.

mod acme;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use world::UnixMs;

pub use self::acme::{AcmeAccount, AcmeClient, AcmeHost, AcmeOrder, Backoff, Renewal};
use super::{EntryContext, Parts, Record};
use crate::blob::Blob;
use crate::codec::encode;
use crate::digest::Digester;
use crate::layouts::records::CertificatesPartV1;
use crate::paged::{PageKey, Paged};
use crate::snapshot::{PartV1, in_parts};

const PAGES: usize = 1 << 10;
const PER_PART: usize = 32;

/// A certificate chain with its private key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCertificate {
    pub name: String,
    /// The distinct DNS names and wildcards for which it is served, in lower case. May include
    /// [`Self::ANY_HOST`].
    pub hosts: Vec<String>,
    pub not_before: UnixMs,
    pub not_after: UnixMs,
    /// In DER, starting with the server's certificate.
    pub chain: Vec<Blob>,
    /// In DER.
    pub key: Blob,
}

impl StoredCertificate {
    /// Marks a certificate for clients whose server name matches no other.
    pub const ANY_HOST: &str = "*";
    /// Begins the names that are reserved for the Kubernetes controller.
    pub const CONTROLLER_PREFIX: &str = "k8s_";
    const ACME_PREFIX: &str = "acme:";

    /// The name of a host's certificate from ACME.
    pub fn acme_name(host: &str) -> String {
        format!("{}{host}", Self::ACME_PREFIX)
    }

    /// The inverse of [`Self::acme_name`].
    pub fn acme_host(name: &str) -> Option<&str> {
        name.strip_prefix(Self::ACME_PREFIX)
    }

    /// Whether it is the copy of a Secret, named `k8s_NAMESPACE_NAME`. A certificate with hosts is an
    /// operator's, whatever its name.
    fn is_from_controller(&self) -> bool {
        self.hosts.is_empty()
            && self.name.strip_prefix(Self::CONTROLLER_PREFIX).is_some_and(|rest| rest.contains('_'))
    }

    pub fn is_valid_at(&self, now: UnixMs) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }

    pub fn lifetime_ms(&self) -> u64 {
        self.not_after.0.saturating_sub(self.not_before.0)
    }

    fn bytes(&self) -> usize {
        self.chain.iter().chain([&self.key]).map(|der| der.0.len()).sum()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateChange {
    /// Adds a certificate, or replaces the one with its name.
    Put(Arc<StoredCertificate>),
    /// Removes a certificate, if it exists.
    Remove(String),
    /// Its version must follow the stored one.
    AcmeClient(Arc<AcmeClient>),
    /// The version of `progress` must follow the stored one.
    AcmeHost { host: String, progress: Arc<AcmeHost>, issued: Option<Arc<StoredCertificate>> },
    /// Removes a host's progress and its certificate, if the progress has this version.
    ForgetAcmeHost { host: String, version: u64 },
}

impl CertificateChange {
    const BYTES_MAX: usize = 96 << 10;

    pub fn is_within_limits(&self) -> bool {
        encode(self).len() <= Self::BYTES_MAX
    }

    /// Whether the proposer must wait until every node has applied the change.
    pub fn needs_activation(&self) -> bool {
        match self {
            Self::Put(_) | Self::Remove(_) => true,
            Self::AcmeHost { progress, .. } => {
                progress.order.as_ref().is_some_and(|order| order.key_authorization.is_some())
            }
            Self::AcmeClient(_) | Self::ForgetAcmeHost { .. } => false,
        }
    }
}

/// Why a change was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateChangeError {
    #[error(
        "The limit of {} certificates or {} MiB is reached. Remove unused ones with `quorumgate certificate \
         remove`.",
        StoredCertificates::COUNT_MAX,
        StoredCertificates::BYTES_MAX >> 20
    )]
    Full,
    #[error("The ACME order changed at the same time. Try again.")]
    Stale,
}

/// The name of a certificate or a host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Name(SmolStr);

impl Name {
    fn new(name: &str) -> Self {
        Self(name.into())
    }
}

impl PageKey for Name {
    fn number(&self) -> u64 {
        Digester::new().bytes(self.0.as_bytes()).finish()
    }
}

/// Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredCertificates {
    by_name: Paged<Name, Arc<StoredCertificate>>,
    by_host: Paged<Name, Vec<Arc<StoredCertificate>>>,
    acme_client: Arc<AcmeClient>,
    acme_hosts: Paged<Name, Arc<AcmeHost>>,
    count: usize,
    bytes: usize,
    /// The XOR of the digests of all certificates and ACME hosts.
    sum: u64,
    changed_at: u64,
}

impl Default for StoredCertificates {
    fn default() -> Self {
        Self {
            by_name: Paged::new(PAGES),
            by_host: Paged::new(PAGES),
            acme_client: Arc::default(),
            acme_hosts: Paged::new(PAGES),
            count: 0,
            bytes: 0,
            sum: 0,
            changed_at: 0,
        }
    }
}

impl StoredCertificates {
    /// These two limits never reject a certificate from ACME, whose hosts the configuration limits.
    pub const COUNT_MAX: usize = 50_000;
    pub const BYTES_MAX: usize = 256 << 20;

    /// The log index of the last change, or 0 if there was none.
    pub fn changed_at(&self) -> u64 {
        self.changed_at
    }

    pub fn get(&self, name: &str) -> Option<&Arc<StoredCertificate>> {
        self.by_name.get(&Name::new(name))
    }

    /// In no particular order.
    pub fn all(&self) -> impl Iterator<Item = &Arc<StoredCertificate>> {
        self.by_name.iter().map(|(_, certificate)| certificate)
    }

    /// The certificates that list exactly this name or wildcard, most recently issued first.
    pub fn of_host(&self, host: &str) -> &[Arc<StoredCertificate>] {
        self.by_host.get(&Name::new(host)).map_or(&[], Vec::as_slice)
    }

    pub fn acme_client(&self) -> &AcmeClient {
        &self.acme_client
    }

    pub fn acme_host(&self, host: &str) -> Option<&AcmeHost> {
        self.acme_hosts.get(&Name::new(host)).map(Arc::as_ref)
    }

    pub fn acme_hosts(&self) -> impl Iterator<Item = (&str, &AcmeHost)> {
        self.acme_hosts.iter().map(|(host, progress)| (host.0.as_str(), progress.as_ref()))
    }

    pub fn acme_certificate(&self, host: &str) -> Option<&Arc<StoredCertificate>> {
        self.get(&StoredCertificate::acme_name(host))
    }

    /// The response to an HTTP-01 challenge of the order in progress for `host`.
    pub fn key_authorization(&self, host: &str, token: &str) -> Option<&str> {
        let response = self.acme_host(host)?.order.as_ref()?.key_authorization.as_deref()?;
        (response.rsplit_once('.')?.0 == token).then_some(response)
    }

    pub(crate) fn without_those_from_controller(&self) -> Self {
        let mut rest = self.clone();
        for certificate in self.all().filter(|certificate| certificate.is_from_controller()) {
            rest.remove(&certificate.name);
        }
        rest
    }

    fn has_room_for(&self, certificate: &StoredCertificate) -> bool {
        match self.get(&certificate.name) {
            // A renewal fits into a full store, although its size varies by a few bytes.
            Some(old) => self.bytes + certificate.bytes() <= 2 * Self::BYTES_MAX + old.bytes(),
            None => self.count < Self::COUNT_MAX && self.bytes + certificate.bytes() <= Self::BYTES_MAX,
        }
    }

    fn insert(&mut self, certificate: &Arc<StoredCertificate>) {
        self.remove(&certificate.name);
        let rank = (Reverse(certificate.not_before), &certificate.name);
        for host in &certificate.hosts {
            let mut all = self.by_host.remove(&Name::new(host)).unwrap_or_default();
            let position = all.partition_point(|other| (Reverse(other.not_before), &other.name) < rank);
            all.insert(position, certificate.clone());
            self.by_host.set(Name::new(host), all);
        }
        self.count += 1;
        self.bytes += certificate.bytes();
        self.sum ^= digest_of(&certificate.name, certificate.not_after.0);
        self.by_name.set(Name::new(&certificate.name), certificate.clone());
    }

    fn remove(&mut self, name: &str) {
        let Some(certificate) = self.by_name.remove(&Name::new(name)) else { return };
        for host in &certificate.hosts {
            let mut all = self.by_host.remove(&Name::new(host)).unwrap_or_default();
            all.retain(|other| other.name != name);
            if !all.is_empty() {
                self.by_host.set(Name::new(host), all);
            }
        }
        self.count -= 1;
        self.bytes -= certificate.bytes();
        self.sum ^= digest_of(name, certificate.not_after.0);
    }

    fn set_acme_host(&mut self, host: &str, progress: Option<&Arc<AcmeHost>>) {
        let previous = match progress {
            Some(progress) => self.acme_hosts.set(Name::new(host), progress.clone()),
            None => self.acme_hosts.remove(&Name::new(host)),
        };
        for progress in previous.iter().chain(progress) {
            self.sum ^= digest_of(host, progress.version);
        }
    }
}

/// Leaves out keys and signatures. They come from the crypto library's own randomness, so they differ between
/// two simulations of a seed.
fn digest_of(name: &str, number: u64) -> u64 {
    Digester::new().bytes(name.as_bytes()).number(number).finish()
}

impl Record for StoredCertificates {
    type Change = CertificateChange;
    /// The log index at which the change took effect.
    type Outcome = Result<u64, CertificateChangeError>;

    fn apply(&mut self, change: &CertificateChange, entry: EntryContext) -> Self::Outcome {
        match change {
            CertificateChange::Put(certificate) if self.has_room_for(certificate) => self.insert(certificate),
            CertificateChange::Put(_) => return Err(CertificateChangeError::Full),
            CertificateChange::Remove(name) => self.remove(name),
            CertificateChange::AcmeClient(client) => {
                let is_next = client.version == self.acme_client.version + 1;
                let is_retry = *client == self.acme_client;
                if !is_next && !is_retry {
                    return Err(CertificateChangeError::Stale);
                }
                self.acme_client = client.clone();
            }
            CertificateChange::AcmeHost { host, progress, issued } => {
                let stored = self.acme_host(host);
                let is_next = progress.version == stored.map_or(0, |stored| stored.version) + 1;
                let is_retry = stored == Some(progress.as_ref());
                if !is_next && !is_retry {
                    return Err(CertificateChangeError::Stale);
                }

                self.set_acme_host(host, Some(progress));
                issued.iter().for_each(|certificate| self.insert(certificate));
            }
            CertificateChange::ForgetAcmeHost { host, version } => {
                if self.acme_host(host).is_some_and(|stored| stored.version != *version) {
                    return Err(CertificateChangeError::Stale);
                }

                self.set_acme_host(host, None);
                self.remove(&StoredCertificate::acme_name(host));
            }
        }

        self.changed_at = entry.index;
        Ok(entry.index)
    }

    fn digest(&self, into: &mut Digester) {
        if self.changed_at > 0 {
            into.number(self.changed_at)
                .number(self.sum)
                .number(self.bytes as u64)
                .number(self.acme_client.version);
        }
    }

    fn parts(&self) -> Parts<'_> {
        let head = CertificatesPartV1::Head { changed_at: self.changed_at, client: self.acme_client.clone() };
        let hosts = self.acme_hosts.iter().map(|(host, progress)| (host.0.to_string(), progress.clone()));
        let parts = ((self.changed_at > 0).then_some(head).into_iter())
            .chain(in_parts(self.all().cloned(), PER_PART).map(CertificatesPartV1::Certificates))
            .chain(in_parts(hosts, PER_PART).map(CertificatesPartV1::AcmeHosts));
        Box::new(parts.map(PartV1::Certificates))
    }

    fn restore(&mut self, part: PartV1) -> Option<PartV1> {
        let PartV1::Certificates(part) = part else { return Some(part) };
        match part {
            CertificatesPartV1::Head { changed_at, client } => {
                self.changed_at = changed_at;
                self.acme_client = client;
            }
            CertificatesPartV1::Certificates(all) => {
                all.iter().for_each(|certificate| self.insert(certificate))
            }
            CertificatesPartV1::AcmeHosts(all) => {
                all.iter().for_each(|(host, progress)| self.set_acme_host(host, Some(progress)));
            }
        }
        None
    }
}
