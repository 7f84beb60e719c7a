//! Turns TLS Secrets into stored certificates. A renewal keeps the name, so it needs no revision.

use std::fmt;
use std::sync::Arc;

use auth::tls::stored::{self, InvalidCertificate};
use state::certificates::StoredCertificate;
use world::UnixMs;

use crate::budget::{LimitExceeded, Portion, Resource};
use crate::builder::Builder;
use crate::hosts::wildcard_of;
use crate::names;
use crate::object::{Kind, Object, ObjectKey};
use crate::references::ReferenceError;

/// Begins the stored name of each Secret: `k8s_NAMESPACE_NAME`. Kubernetes names have no underscores.
pub const CERTIFICATE_PREFIX: &str = StoredCertificate::CONTROLLER_PREFIX;
/// How far the clock of a CA may be ahead. The admin API allows more.
const NOT_BEFORE_LEEWAY_MS: u64 = 30_000;

/// The entries `tls.crt` and `tls.key` of a Secret of any type.
struct TlsSecret<'a> {
    chain: &'a str,
    key: &'a str,
}

/// A validated chain and its key, in PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Certificate {
    pub chain: String,
    pub key: String,
    /// As the admin API lists it.
    pub chain_fingerprint: String,
    pub secret: ObjectKey,
    hosts: Vec<String>,
    not_before: UnixMs,
    not_after: UnixMs,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificate").field("secret", &self.secret).finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error(transparent)]
    Reference(#[from] ReferenceError),
    #[error("{0}: {1}")]
    Invalid(ObjectKey, Arc<InvalidCertificate>),
    #[error(
        "The certificate in {} is only valid from {} to {}.",
        .0.secret,
        api::rfc3339(.0.not_before),
        api::rfc3339(.0.not_after)
    )]
    OutsideValidity(Arc<Certificate>),
    #[error("The gateway rejected {0}: {1}")]
    Rejected(ObjectKey, String),
    #[error(transparent)]
    Limit(#[from] LimitExceeded),
}

impl Builder<'_> {
    /// Adds the certificate of a Secret that `user` may refer to, and returns its stored name.
    pub(crate) fn certificate(
        &mut self,
        user: &Object,
        namespace: &str,
        secret: &str,
    ) -> Result<String, CertificateError> {
        let key = ObjectKey::new(Kind::Secret, namespace, secret);
        let name = format!("{CERTIFICATE_PREFIX}{namespace}_{secret}");
        let secret = match self.secret(namespace, secret)? {
            Some(entries) => TlsSecret {
                chain: entries.get("tls.crt").unwrap_or_default(),
                key: entries.get("tls.key").unwrap_or_default(),
            },
            // The Secret is only assumed to exist.
            None if config::listener::is_certificate_name(&name) => return Ok(name),
            None => return Err(ReferenceError::NotFound(key).into()),
        };

        let digest = names::digest(&[&name, secret.chain, secret.key]);
        let parsed = self
            .memos
            .certificates
            .get(digest, || parse(&name, &key, &secret).map(Arc::new).map_err(Arc::new));
        let parsed = parsed.map_err(|error| CertificateError::Invalid(key, error));

        let upload = match parsed.and_then(|certificate| self.check_usable(&name, certificate)) {
            Ok(certificate) => Some(certificate),
            Err(error) if self.observed.certificates.contains(&name) => {
                self.warn(
                    user,
                    "InvalidCertificateRef",
                    format_args!("{error} The stored certificate stays in use."),
                );
                None
            }
            Err(error) => return Err(error),
        };

        if !self.certificates.contains_key(&name) {
            // The size of a certificate that stays is unknown, so it counts as the largest that the cluster
            // stores.
            let bytes = if upload.is_some() { secret.chain.len() + secret.key.len() } else { 96 << 10 };
            self.budget.take(
                &user.key.namespace,
                Portion::Half,
                &[(Resource::Certificates, 1), (Resource::CertificateBytes, bytes)],
            )?;
            self.certificates.insert(name.clone(), upload);
        }
        Ok(name)
    }

    fn check_usable(
        &self,
        name: &str,
        certificate: Arc<Certificate>,
    ) -> Result<Arc<Certificate>, CertificateError> {
        let now = self.observed.now;
        if now > certificate.not_after || now.0 + NOT_BEFORE_LEEWAY_MS < certificate.not_before.0 {
            return Err(CertificateError::OutsideValidity(certificate));
        }
        match self.observed.rejected_certificates.get(name) {
            Some(why) => Err(CertificateError::Rejected(certificate.secret.clone(), why.clone())),
            None => Ok(certificate),
        }
    }

    /// The hosts that an added certificate is valid for, if its Secret could be read.
    pub(crate) fn certificate_hosts(&self, name: &str) -> Option<&[String]> {
        Some(&self.certificates.get(name)?.as_ref()?.hosts)
    }

    /// Warns if none of the added certificates with these names is valid for an exact host.
    pub(crate) fn check_certificate_hosts(&mut self, user: &Object, host: &str, names: &[String]) {
        let wildcard = wildcard_of(host);
        let covers = |own: &String| own == host || Some(own) == wildcard.as_ref();
        let lacks_host =
            |name: &String| self.certificate_hosts(name).is_some_and(|all| !all.iter().any(covers));
        if !host.starts_with('*') && !names.is_empty() && names.iter().all(lacks_host) {
            let message = format!(
                "The certificate is not valid for {host}, so clients will reject it. Check the name of the \
                 Secret."
            );
            self.warn(user, "CertificateHostMismatch", message);
        }
    }
}

/// Applies the checks of the admin API that do not depend on the time.
fn parse(name: &str, key: &ObjectKey, secret: &TlsSecret<'_>) -> Result<Certificate, InvalidCertificate> {
    let parsed = stored::parse(name.to_owned(), secret.chain, stored::parse_key(secret.key)?)?;
    stored::validate_for_listeners(name, secret.chain, secret.key, parsed.not_before)?;
    Ok(Certificate {
        chain: secret.chain.to_owned(),
        key: secret.key.to_owned(),
        chain_fingerprint: stored::fingerprint(&parsed.chain),
        secret: key.clone(),
        hosts: parsed.hosts,
        not_before: parsed.not_before,
        not_after: parsed.not_after,
    })
}
