//! The client for identity providers: JWKS refresh, introspection calls, and token endpoint calls.
//!
//! One node fetches an issuer's keys for the whole cluster, and stores them in the gateway configuration.
//! Every node therefore has them, even one that starts while the provider is down.
//!
//! ```text
//! apply    the node that receives the configuration fetches the keys of new issuers
//! leader   refreshes every 5 min, 10 s after a failed refresh, and when a node sees an unknown `kid`, but at
//!          most every 10 s; changed keys become a new revision of the configuration
//! failure  the previous keys stay active, and a token with an unknown `kid` gets 503
//! ```

mod fetch;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use auth::actor::{CallError, IdentityProviders};
use auth::jwt::jwks::{self, JwksError, MetadataError};
use auth::jwt::policy::IntrospectionEndpoint;
use auth::login::PostForm;
use bytes::Bytes;
use cluster::replica::Replica;
use config::gateway::GatewayConfiguration;
use config::identity::{Issuer, Key, LoginEndpoints};
use config::ids::IssuerName;
use config::web_url::WebUrl;
use futures_util::future::join_all;
use gateway_io::outbound::{HttpClient, OutboundError, Service};
use parking_lot::Mutex;
use state::proposal::ProposeError;
use state::revisions::{ChangeKind, RevisionNote};
use state::view::View;
use tracing::{info, warn};
use world::hooks::panic_point;
use world::{BootNs, BoxFuture, World};

use crate::secret_reader::SecretReader;

const REFRESH_INTERVAL: Duration = Duration::from_mins(5);
/// Bounds how often tokens with forged key IDs can make the cluster call a provider.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// How often new keys are proposed when concurrent configuration changes conflict with them.
const ATTEMPTS_MAX: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Why an issuer's keys could not be fetched.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error(transparent)]
    Request(#[from] OutboundError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error(
        "the provider's metadata lacks an `authorization_endpoint` or a `token_endpoint`; set both in `login`"
    )]
    NoLoginEndpoints,
    #[error("{url}: {error}")]
    Jwks { url: String, error: JwksError },
}

/// The issuers of a new configuration whose keys could not be fetched. Displays one line for each.
#[derive(Debug, thiserror::Error)]
#[error(
    "{}",
    .0.iter().map(|(issuer, error)| format!("issuers.{issuer}: {error}")).collect::<Vec<_>>().join("\n")
)]
pub struct FillError(pub Vec<(IssuerName, FetchError)>);

/// Calls identity providers. Cheap to clone.
#[derive(Clone)]
pub struct Providers {
    caller: HttpClient,
    secrets: SecretReader,
    replica: Replica,
    statuses: Arc<Mutex<BTreeMap<IssuerName, RefreshStatus>>>,
}

impl std::fmt::Debug for Providers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Providers")
    }
}

/// The outcome of this node's last JWKS refresh for one issuer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RefreshStatus {
    /// The last successful refresh. `None`: there was none since this process started.
    pub last_success: Option<BootNs>,
    /// The error of the last refresh, if it failed.
    pub last_error: Option<String>,
}

impl Providers {
    /// - `folder`: the base of relative paths in the gateway configuration.
    pub fn new(world: World, folder: PathBuf, replica: Replica) -> Self {
        let secrets = SecretReader::new(world.clone(), folder.clone());
        Self { caller: HttpClient { world, folder }, secrets, replica, statuses: Arc::default() }
    }

    /// The refresh status of each issuer. `None`: this node is not the leader, and does not refresh.
    pub fn refresh_statuses(&self) -> Option<BTreeMap<IssuerName, RefreshStatus>> {
        self.replica.view().is_leader.then(|| self.statuses.lock().clone())
    }

    /// The transport for [`TokenEndpoint`](auth::TokenEndpoint).
    pub fn token_endpoint(&self) -> PostForm {
        let caller = self.caller.clone();
        let secrets = self.secrets.clone();
        Box::new(move |login, form| {
            let caller = caller.clone();
            let secrets = secrets.clone();
            Box::pin(async move { Ok(fetch::tokens(&caller, &secrets, &login, form).await?) })
        })
    }

    /// Fills in each issuer's published keys: from `view` for known issuers, and from the provider for new
    /// ones.
    ///
    /// The result may replace only the revision of `view`. A later revision may have newer keys, which it
    /// would revert.
    ///
    /// # Errors
    /// If the keys of any new issuer cannot be fetched.
    pub async fn fill_published_keys(
        &self,
        view: &View,
        document: &mut GatewayConfiguration,
    ) -> Result<(), FillError> {
        let filled = join_all(document.issuers.iter_mut().map(|issuer| async {
            // If the cluster has none, an earlier revision keeps its own until the next refresh.
            issuer.update_published(view.configuration.as_ref().map_or(&[], |active| &active.issuers));
            let lacks_endpoints = issuer.discovers_login() && issuer.published_endpoints.is_none();
            if !issuer.has_published_keys() {
                Publication::default().apply_to(issuer);
            } else if issuer.published.is_empty() || lacks_endpoints {
                let fetched = self.fetch(issuer).await;
                fetched.map_err(|error| (issuer.name.clone(), error))?.apply_to(issuer);
            }
            Ok(())
        }));
        let errors: Vec<_> = filled.await.into_iter().filter_map(Result::err).collect();
        if errors.is_empty() { Ok(()) } else { Err(FillError(errors)) }
    }

    /// On the leader, refreshes the keys of all issuers. Returns whether all are up to date.
    async fn refresh_all(&self) -> bool {
        let view = self.replica.view();
        if !view.is_leader {
            return true;
        }
        let Some(document) = &view.configuration else { return true };

        let published: Vec<&Issuer> =
            document.issuers.iter().filter(|issuer| issuer.has_published_keys()).collect();
        self.statuses.lock().retain(|name, _| published.iter().any(|issuer| issuer.name == *name));
        let outcomes = join_all(published.into_iter().map(|issuer| self.refresh(issuer))).await;

        let statuses = self.statuses.lock();
        let failed = statuses.iter().filter(|(_, status)| status.last_error.is_some());
        self.replica.finish_jwks_refresh(failed.map(|(name, _)| name.clone()).collect());
        !outcomes.contains(&false)
    }

    /// Fetches an issuer's keys, and replicates them if they have changed. Returns whether the active keys
    /// are up to date.
    ///
    /// - `issuer`: as it is in the active configuration before the fetch.
    async fn refresh(&self, issuer: &Issuer) -> bool {
        let name = &issuer.name;
        let fetched = self.fetch(issuer).await;
        self.record_status(name, fetched.as_ref().err());

        match fetched {
            Ok(published) => self.activate(issuer, published).await,
            Err(error) => {
                warn!(issuer = %name, %error, "JWKS refresh failed; keeping the previous keys");
                false
            }
        }
    }

    /// Applies a revision with the `published` keys, unless they are active already. Returns whether the
    /// active keys are up to date.
    async fn activate(&self, issuer: &Issuer, published: Publication) -> bool {
        let name = &issuer.name;
        for _ in 0..ATTEMPTS_MAX {
            let view = self.replica.view();
            let mut next = view.configuration.as_deref().cloned().unwrap_or_default();
            let active = next.issuers.iter_mut().find(|active| active.has_keys_for(issuer));
            let Some(active) = active.filter(|active| Publication::of(active) != published) else {
                return true;
            };
            // Another leader has refreshed the keys in the meantime, and its result may be newer.
            if Publication::of(active) != Publication::of(issuer) {
                return false;
            }

            published.clone().apply_to(active);
            let text = view.history.back().and_then(|revision| revision.note.as_ref()?.text.clone());
            let note = RevisionNote {
                at: self.caller.world.clock.wall(),
                by: "quorumgate".to_owned(),
                message: format!("JWKS refresh: issuer {name} has published new keys"),
                text,
                lasting: ChangeKind::KeyRefresh,
            };

            match self.replica.apply_configuration(Arc::new(next), Some(view.revision), Some(note)).await {
                Ok(applied) => {
                    info!(issuer = %name, revision = applied.revision.0, "activated the provider's new keys");
                    return true;
                }
                // The configuration was changed concurrently. A controller may do that continuously, and its
                // next change is furthest away right after this one.
                Err(ProposeError::Rejected(_)) => {
                    let mut views = self.replica.views();
                    let is_newer =
                        async { views.wait_for(|latest| latest.revision > view.revision).await.is_ok() };
                    let _ = tokio::time::timeout(RETRY_DELAY, is_newer).await;
                }
                Err(error) => {
                    warn!(issuer = %name, %error, "the provider's new keys could not be activated yet");
                    return false;
                }
            }
        }
        false
    }

    fn record_status(&self, name: &IssuerName, error: Option<&FetchError>) {
        let mut statuses = self.statuses.lock();
        let status = statuses.entry(name.clone()).or_default();
        status.last_error = error.map(FetchError::to_string);
        if error.is_none() {
            status.last_success = Some(self.caller.world.clock.boot());
        }
    }

    async fn fetch(&self, issuer: &Issuer) -> Result<Publication, FetchError> {
        let (url, endpoints) = match &issuer.jwks_url {
            Some(url) if !issuer.discovers_login() => (url.clone(), None),
            own => {
                let metadata = self.get(issuer, &jwks::metadata_url(&issuer.issuer)?).await?;
                let (url, endpoints) = jwks::metadata(&metadata, &issuer.issuer)?;
                (own.clone().unwrap_or(url), endpoints)
            }
        };
        if issuer.discovers_login() && endpoints.is_none() {
            return Err(FetchError::NoLoginEndpoints);
        }
        let jwks = jwks::read(&self.get(issuer, &url).await?);
        let (keys, skipped) = jwks.map_err(|error| FetchError::Jwks { url: url.to_string(), error })?;
        for key in skipped {
            info!(issuer = %issuer.name, %key, "skipping an unusable key of the JWKS");
        }
        Ok(Publication { keys, endpoints })
    }

    async fn get(&self, issuer: &Issuer, url: &WebUrl) -> Result<Bytes, FetchError> {
        let service = Service { url, ca: issuer.ca.as_deref(), credentials: issuer.credentials_for(url) };
        Ok(self.caller.get(service).await?)
    }
}

/// The keys and login endpoints that a provider publishes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Publication {
    keys: Vec<Key>,
    endpoints: Option<LoginEndpoints>,
}

impl Publication {
    fn of(issuer: &Issuer) -> Self {
        Self { keys: issuer.published.clone(), endpoints: issuer.published_endpoints.clone() }
    }

    fn apply_to(self, issuer: &mut Issuer) {
        issuer.published = self.keys;
        issuer.published_endpoints = self.endpoints;
    }
}

impl IdentityProviders for Providers {
    fn introspect<'a>(
        &'a self,
        provider: &'a IntrospectionEndpoint,
        token: &'a str,
    ) -> BoxFuture<'a, Result<Bytes, CallError>> {
        Box::pin(async move { Ok(fetch::introspect(&self.caller, &self.secrets, provider, token).await?) })
    }

    fn refresh_keys(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let clock = &self.caller.world.clock;
            // The keys may have changed while the cluster was down.
            let mut delay = REFRESH_INTERVAL_MIN;
            loop {
                tokio::select! {
                biased;
                () = self.replica.jwks_refresh_requested() => {}
                () = clock.sleep(delay) => {}
                }
                panic_point("jwks-refresh");
                let is_up_to_date = self.refresh_all().await;
                clock.sleep(REFRESH_INTERVAL_MIN).await;
                delay = if is_up_to_date { REFRESH_INTERVAL } else { Duration::ZERO };
            }
        })
    }
}
