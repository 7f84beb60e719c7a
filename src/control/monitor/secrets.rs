//! Compares the secrets of the members, which a rolling restart changes one node at a time.
//!
//! A new secret or TLS file can be used once every running member has it. A replaced HS256 secret gets its
//! new fingerprint once every voter has it. A majority is not enough: after an operator has replaced a leaked
//! secret on one node, the others would bring it back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use auth::secrets;
use config::gateway::GatewayConfiguration;
use config::identity::{Issuer, KeyMaterial, SecretSource};
use config::upstream::UpstreamTls;
use gateway_io::stream::tls_client::TlsClientError;
use state::proposal::ProposeError;
use state::revisions::{ChangeKind, RevisionNote};
use state::view::View;
use tracing::{info, warn};
use world::BoxFuture;

use super::Monitor;
use super::fan_out::MonitorQuery;

const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a member may be unable to use a configuration.
#[derive(Debug, thiserror::Error)]
pub enum SecretGap {
    #[error("{node} cannot read the {}", secrets::describe(secret))]
    Missing { node: String, secret: SecretSource },
    #[error("{node} cannot use the TLS files of an upstream: {error}")]
    InvalidTls { node: String, error: TlsClientError },
    #[error("{node} has not reported its secrets; it may be down")]
    Unknown { node: String },
}

impl SecretGap {
    /// Whether the node is running, and has reported that it lacks the secret or cannot use it.
    pub fn is_certain(&self) -> bool {
        !matches!(self, Self::Unknown { .. })
    }

    /// `missing` is `None` if the node has not reported.
    fn of(node: String, missing: Option<Vec<SecretSource>>) -> Option<Self> {
        match missing {
            Some(missing) => missing.into_iter().next().map(|secret| Self::Missing { node, secret }),
            None => Some(Self::Unknown { node }),
        }
    }
}

impl Monitor {
    /// The members that lack a secret which `next` adds to the active configuration. Only this node also checks
    /// the contents of TLS files.
    pub async fn secret_gaps(&self, view: &View, next: &GatewayConfiguration) -> Vec<SecretGap> {
        let mut gaps = self.members_without_secret(view, next).await;
        if !gaps.iter().any(SecretGap::is_certain) {
            let active = view.configuration.as_deref().map_or_default(tls_with_files);
            let mut changed = tls_with_files(next);
            changed.retain(|tls| !active.contains(tls));
            gaps.extend(self.invalid_tls(changed).await);
        }
        gaps
    }

    async fn members_without_secret(&self, view: &View, next: &GatewayConfiguration) -> Vec<SecretGap> {
        let active = view.configuration.as_deref().map_or_default(sources);
        let added = &sources(next) - &active;
        if added.is_empty() {
            return Vec::new();
        }
        let local = self.missing_secrets(added.clone()).await;
        let responses = self.fan_out(&MonitorQuery::MissingSecrets(added), local).await;
        let mut responses = BTreeMap::from_iter(responses);

        // An overloaded node sends no query at all, so a member may be missing from the responses.
        let gap = |name: String| {
            let missing = responses.remove(&name).and_then(|response| response.ok().flatten());
            SecretGap::of(name, missing)
        };
        view.members.iter().map(|member| member.name.to_string()).filter_map(gap).collect()
    }

    /// A secret of the active configuration that this node lacks, or a TLS file that it cannot use.
    pub(super) async fn own_secret_gap(&self, view: &View) -> Option<SecretGap> {
        let active = view.configuration.as_deref()?;
        let missing = self.missing_secrets(sources(active)).await;
        match SecretGap::of(self.node.name.to_string(), missing) {
            Some(gap) => Some(gap),
            None => self.invalid_tls(tls_with_files(active)).await,
        }
    }

    async fn invalid_tls(&self, settings: Vec<UpstreamTls>) -> Option<SecretGap> {
        let error = self.secrets.tls_error(settings).await?;
        Some(SecretGap::InvalidTls { node: self.node.name.to_string(), error })
    }

    /// Why this node cannot read secrets of the active configuration, one error for each. `None` if the disk
    /// does not respond.
    pub(super) async fn own_secret_errors(&self) -> Option<Vec<String>> {
        let active = self.node.replica.view().configuration.clone().unwrap_or_default();
        let wanted = sources(&active);
        if wanted.is_empty() {
            return Some(Vec::new());
        }

        self.secrets
            .read(move |read| {
                wanted.iter().filter_map(|source| Some(read(source).err()?.to_string())).collect()
            })
            .await
    }

    pub(super) async fn missing_secrets(&self, wanted: BTreeSet<SecretSource>) -> Option<Vec<SecretSource>> {
        self.secrets.read(|read| wanted.into_iter().filter(|source| read(source).is_err()).collect()).await
    }

    /// The fingerprints of this node's HS256 secrets, in the order of the keys of `revision`. `None` unless
    /// that revision is active.
    pub(super) async fn own_fingerprints(&self, revision: u64) -> Option<Vec<Option<String>>> {
        let view = self.node.replica.view();
        if view.revision.0 != revision {
            return None;
        }

        let active = view.configuration.as_deref()?;
        Some(fingerprints(&self.with_own_fingerprints(active).await?))
    }

    /// A secret that cannot be used keeps its stored fingerprint.
    async fn with_own_fingerprints(&self, active: &GatewayConfiguration) -> Option<Vec<Issuer>> {
        let mut document = GatewayConfiguration { issuers: active.issuers.clone(), ..Default::default() };
        self.secrets
            .read(|read| {
                secrets::fill_fingerprints(&mut document, read);
                document.issuers
            })
            .await
    }

    /// Activates HS256 secrets that were replaced on every voter, once this node cannot use the previous
    /// ones. Runs until dropped.
    pub fn activate_rotated_secrets(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            loop {
                self.node.world.clock.tick(ROTATION_CHECK_INTERVAL).await;
                let view = self.node.replica.view();
                if self.node.routes.problem().is_some()
                    && let Some(next) = self.rotated_configuration(&view).await
                {
                    self.propose_rotation(&view, next).await;
                }
            }
        })
    }

    async fn rotated_configuration(&self, view: &View) -> Option<GatewayConfiguration> {
        let active = view.configuration.as_deref()?;
        let issuers =
            self.with_own_fingerprints(active).await.filter(|issuers| *issuers != active.issuers)?;
        let own = fingerprints(&issuers);
        let responses = self.fan_out(&MonitorQuery::SecretFingerprints(view.revision.0), own.clone()).await;
        let agrees = |name: &str| {
            responses.iter().any(|(node, found)| node == name && found.as_ref().ok() == Some(&own))
        };
        let mut voters = view.members.iter().filter(|member| member.voter);
        voters
            .all(|voter| agrees(voter.name.as_str()))
            .then(|| GatewayConfiguration { issuers, ..active.clone() })
    }

    async fn propose_rotation(&self, view: &View, next: GatewayConfiguration) {
        let note = RevisionNote {
            at: self.node.world.clock.wall(),
            by: "quorumgate".to_owned(),
            message: "secret rotation: every voter has the same new HS256 secret".to_owned(),
            text: view.history.back().and_then(|revision| revision.note.as_ref()?.text.clone()),
            lasting: ChangeKind::KeyRefresh,
        };
        match self.node.replica.apply_configuration(Arc::new(next), Some(view.revision), Some(note)).await {
            Ok(applied) => info!(revision = applied.revision.0, "activated a rotated secret"),
            // Another voter was faster.
            Err(ProposeError::Rejected(_)) => {}
            Err(error) => warn!(%error, "a rotated secret could not be activated yet"),
        }
    }
}

/// Each HS256 secret with its stored fingerprint.
fn signing_secrets(issuers: &[Issuer]) -> impl Iterator<Item = (&SecretSource, &Option<String>)> {
    issuers.iter().flat_map(|issuer| &issuer.keys).filter_map(|key| match &key.material {
        KeyMaterial::Secret { source, fingerprint } => Some((source, fingerprint)),
        _ => None,
    })
}

fn fingerprints(issuers: &[Issuer]) -> Vec<Option<String>> {
    signing_secrets(issuers).map(|(_, fingerprint)| fingerprint.clone()).collect()
}

/// The distinct combinations of files that upstreams use for TLS, without their other settings.
fn tls_with_files(document: &GatewayConfiguration) -> Vec<UpstreamTls> {
    let mut distinct = Vec::new();
    for tls in document.upstreams.iter().filter_map(|upstream| upstream.tls.as_ref()) {
        let verify = tls.verify && tls.ca.is_some();
        let files =
            UpstreamTls { verify, ca: tls.ca.clone(), client: tls.client.clone(), ..Default::default() };
        if (verify || files.client.is_some()) && !distinct.contains(&files) {
            distinct.push(files);
        }
    }
    distinct
}

/// The files for TLS to upstreams and identity providers.
fn tls_files(document: &GatewayConfiguration) -> impl Iterator<Item = SecretSource> {
    let settings = document.upstreams.iter().filter_map(|upstream| upstream.tls.as_ref());
    let files = settings.flat_map(|tls| {
        let client = tls.client.iter().flat_map(|files| [&files.certificate, &files.key]);
        tls.ca.iter().chain(client)
    });
    let of_issuers = document.issuers.iter().flat_map(|issuer| &issuer.ca);
    files.chain(of_issuers).cloned().map(SecretSource::File)
}

/// Every secret and TLS file that a configuration needs on each node.
fn sources(document: &GatewayConfiguration) -> BTreeSet<SecretSource> {
    let issuers = &document.issuers;
    let clients = issuers.iter().flat_map(|issuer| &issuer.login).flat_map(|login| login.all_clients());
    let mut sources: BTreeSet<_> = clients.filter_map(|(_, client)| client.client_secret.clone()).collect();
    sources.extend(signing_secrets(issuers).map(|(source, _)| source.clone()));
    sources.extend(issuers.iter().flat_map(|it| &it.introspection).map(|it| it.client_secret.clone()));
    sources.extend(document.upstreams.iter().flat_map(|it| &it.credential).map(|it| it.source.clone()));
    sources.extend(document.acme.iter().flat_map(|it| &it.external_account).map(|it| it.hmac_key.clone()));
    for credentials in issuers.iter().flat_map(|issuer| &issuer.credentials) {
        sources.extend(credentials.bearer_token.iter().chain(credentials.headers.values()).cloned());
        sources.extend(credentials.basic_auth.iter().map(|basic| basic.password.clone()));
    }
    sources.extend(tls_files(document));
    sources
}
