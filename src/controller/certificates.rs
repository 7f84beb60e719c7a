//! Keeps the cluster's certificates equal to the TLS Secrets that listeners use.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::certificates::{
    CertificateQuery, DELETE_CERTIFICATE, LIST_CERTIFICATES, PUT_CERTIFICATE, PutCertificateRequest,
};
use config::gateway::GatewayConfiguration;
use futures_util::{StreamExt, stream};
use kubernetes::{CERTIFICATE_PREFIX, Translation};
use tokio::time::Instant;

use crate::admin::AdminError;
use crate::garbage::Garbage;
use crate::run::Context;

/// How often the certificates are listed, and rejected ones are tried again.
const AUDIT_INTERVAL: Duration = Duration::from_secs(15);
const CONCURRENT_WRITES: usize = 8;

pub struct Certificates<'a> {
    context: &'a Context,
    /// The chain fingerprints of the controller's certificates, by name.
    stored: BTreeMap<String, String>,
    /// The reasons, by name.
    rejected: BTreeMap<String, String>,
    /// `None` before the first translation.
    wanted: Option<BTreeSet<String>>,
    listed_at: Option<Instant>,
    garbage: Garbage,
}

impl<'a> Certificates<'a> {
    pub fn new(context: &'a Context) -> Self {
        Self {
            context,
            stored: BTreeMap::new(),
            rejected: BTreeMap::new(),
            wanted: None,
            listed_at: None,
            garbage: Garbage::default(),
        }
    }

    pub fn stored(&self) -> BTreeSet<String> {
        self.stored.keys().cloned().collect()
    }

    pub fn rejected(&self) -> BTreeMap<String, String> {
        self.rejected.clone()
    }

    pub fn invalidate(&mut self) {
        self.listed_at = None;
    }

    /// Stores the new and the renewed certificates. Returns false if the cluster has rejected one.
    pub async fn upload(&mut self, translation: &Translation) -> Result<bool, AdminError> {
        let Context { admin, health, .. } = self.context;
        self.wanted = Some(translation.certificates.keys().cloned().collect());
        self.garbage.spare(|name| translation.certificates.contains_key(name));

        let usable = translation
            .certificates
            .iter()
            .filter_map(|(name, certificate)| Some((name, certificate.as_ref()?)));
        let changed = usable.filter(|(name, certificate)| {
            self.stored.get(*name) != Some(&certificate.chain_fingerprint)
                && !self.rejected.contains_key(*name)
        });
        let uploads = stream::iter(Vec::from_iter(changed)).map(|(name, certificate)| async move {
            let request = PutCertificateRequest {
                chain: certificate.chain.clone(),
                key: certificate.key.clone(),
                listeners_only: true,
                ..Default::default()
            };
            (name, certificate, admin.change(PUT_CERTIFICATE.with_body(&request).path(name)).await)
        });
        let mut uploads = uploads.buffer_unordered(CONCURRENT_WRITES);

        let rejected_before = self.rejected.len();
        while let Some((name, certificate, result)) = uploads.next().await {
            match result {
                Ok(_) => {
                    tracing::info!("stored the certificate of {}", certificate.secret);
                    health.metrics.lock().record_writes += 1;
                    self.stored.insert(name.clone(), certificate.chain_fingerprint.clone());
                }
                Err(error) if error.is_rejection() => {
                    self.rejected.insert(name.clone(), error.to_string());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(self.rejected.len() == rejected_before)
    }

    /// Lists the certificates if that is due, and removes some unused ones. Returns whether an upload may be
    /// needed.
    pub async fn audit(&mut self, active: &GatewayConfiguration) -> Result<bool, AdminError> {
        let mut needs_upload = false;
        if self.listed_at.is_none_or(|at| at.elapsed() >= AUDIT_INTERVAL) {
            let listed = self.list().await?;
            needs_upload = listed != self.stored || !self.rejected.is_empty();
            self.stored = listed;
            self.rejected.clear();
            self.listed_at = Some(Instant::now());
        }
        self.remove_unused(active).await;
        Ok(needs_upload)
    }

    async fn list(&self) -> Result<BTreeMap<String, String>, AdminError> {
        let mut listed = BTreeMap::new();
        let mut query = CertificateQuery { after: Some(CERTIFICATE_PREFIX.to_owned()), limit: None };
        while query.after.as_ref().is_some_and(|name| name.starts_with(CERTIFICATE_PREFIX)) {
            let page = self.context.admin.call(LIST_CERTIFICATES.with_query(&query)).await?;
            query.after =
                if page.is_more { page.certificates.last().map(|last| last.name.clone()) } else { None };

            // A certificate with hosts is an operator's, whatever its name.
            let own = page
                .certificates
                .into_iter()
                .filter(|stored| stored.name.starts_with(CERTIFICATE_PREFIX) && stored.hosts.is_empty());
            listed.extend(own.map(|stored| (stored.name, stored.chain_fingerprint.unwrap_or_default())));
        }
        Ok(listed)
    }

    async fn remove_unused(&mut self, active: &GatewayConfiguration) {
        let Context { admin, health, .. } = self.context;
        let Some(wanted) = &self.wanted else { return };

        let hosts = active.listeners.iter().flat_map(|listener| listener.hosts.values());
        let presented =
            active.upstreams.iter().filter_map(|upstream| upstream.tls.as_ref()?.stored_certificate.as_ref());
        let served: BTreeSet<&String> = hosts.flat_map(|host| &host.certificates).chain(presented).collect();
        let unused = self.stored.keys().filter(|name| !wanted.contains(*name) && !served.contains(name));
        let mut expired = self.garbage.collect(unused, Instant::now());
        expired.truncate(CONCURRENT_WRITES);

        let removals = expired.iter().map(|name| admin.change(DELETE_CERTIFICATE.call().path(name)));
        for (name, result) in expired.iter().zip(futures_util::future::join_all(removals).await) {
            // If it is still there, the next list shows it.
            self.stored.remove(name);
            health.metrics.lock().record_writes += 1;
            match result {
                Ok(_) => tracing::info!(name, "removed an unused certificate"),
                Err(error) => tracing::warn!(name, "cannot remove an unused certificate: {error}"),
            }
        }
    }
}
