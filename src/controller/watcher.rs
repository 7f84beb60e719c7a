//! Keeps one collection in the cache up to date.
//!
//! After any error the collection is listed again, because only a list shows when the cache has caught up.

mod metadata;
mod raw_object;
#[cfg(test)]
mod tests;

use std::time::Duration;

use futures_util::StreamExt;
use http::Method;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{APIGroup, APIResourceList};
use kube::core::{ApiResource, GroupVersionKind};
use kube::runtime::watcher::{self, Event};
use kubernetes::{Kind, Object};
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout};

pub use self::metadata::follow_references;
use self::raw_object::RawObject;
use crate::api_server::{ApiServer, JSON, KubeError};
use crate::cache::Cache;
use crate::health::Health;
use crate::scope::Collection;
use crate::system::backoff;

const BACKOFF_MAX: Duration = Duration::from_secs(2);
const CRD_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// After this many responses with 403 in a row, an optional collection keeps its last objects. A starting API
/// server sends fewer.
const DENIALS_MAX: u32 = 8;
const PAGE_TIMEOUT: Duration = Duration::from_mins(1);
/// A watch is renewed after this time, which reveals a connection that broke silently.
const WATCH_TIMEOUT_S: u32 = 30;

pub async fn run(api_server: &ApiServer, cache: &Cache, health: &Health, collection: Collection) {
    let watcher = Watcher { api_server, cache, health, collection };
    let mut invalidations = cache.invalidations.subscribe();
    loop {
        tokio::select! {
            biased;
            _ = invalidations.changed() => {}
            () = watcher.repeat() => {}
        }
    }
}

struct Watcher<'a> {
    api_server: &'a ApiServer,
    cache: &'a Cache,
    health: &'a Health,
    collection: Collection,
}

impl Watcher<'_> {
    async fn repeat(&self) {
        let mut failures = 0;
        let mut denials = 0;
        let mut was_missing = false;
        loop {
            let started = Instant::now();
            let Err(error) = self.attempt().await else {
                if !std::mem::replace(&mut was_missing, true) {
                    tracing::info!("the CRD of {} is not installed; waiting for it", self.collection.kind);
                }
                sleep(CRD_POLL_INTERVAL).await;
                continue;
            };

            let is_denied =
                self.collection.is_optional && matches!(error, KubeError::Status { code: 403, .. });
            denials = if is_denied { DENIALS_MAX.min(denials + 1) } else { 0 };
            if denials == DENIALS_MAX {
                self.cache.mark_synced(&self.collection);
                self.update_readiness();
            } else {
                self.cache.mark_stale(&self.collection);
            }

            // 410 is routine: the API server no longer has the changes since the last event.
            if !matches!(error, KubeError::Status { code: 410, .. }) {
                self.health.replica.fail(&self.task(), &error);
            }
            failures = if started.elapsed() > PAGE_TIMEOUT { 1 } else { failures + 1 };
            sleep(backoff(failures, BACKOFF_MAX)).await;
        }
    }

    /// Watches until there is an error. Succeeds if the kind's CRD is not installed.
    async fn attempt(&self) -> Result<(), KubeError> {
        let mut error = self.list_and_watch().await;
        let is_custom =
            matches!(self.collection.kind.group(), "gateway.networking.k8s.io" | "quorumgate.dev");
        // An API server that is starting, or that serves another version of the kind, also responds with 404.
        if is_custom && matches!(error, KubeError::Status { code: 404, .. }) {
            let served = if self.collection.namespace.is_some() {
                self.discovered_version().await
            } else {
                self.crd_version().await
            };
            match served {
                Ok(Some(version)) => self.cache.set_version(self.collection.kind, version),
                Ok(None) | Err(KubeError::Status { code: 404, .. }) => {
                    self.publish(Vec::new());
                    return Ok(());
                }
                Err(other) => error = other,
            }
        }
        Err(error)
    }

    async fn crd_version(&self) -> Result<Option<String>, KubeError> {
        let kind = self.collection.kind;
        let path = format!(
            "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{}.{}",
            kind.plural(),
            kind.group()
        );
        Ok(self.api_server.get::<Crd>(&path).await?.served_version(kind.version()))
    }

    /// A Role cannot make a CRD readable. Discovery needs no right, but is complete only once the API server
    /// is ready.
    async fn discovered_version(&self) -> Result<Option<String>, KubeError> {
        let kind = self.collection.kind;
        self.api_server.send(Method::GET, "/readyz", JSON, Vec::new()).await?;

        let group: APIGroup = self.api_server.get(&format!("/apis/{}", kind.group())).await?;
        for version in group.versions {
            let list: APIResourceList =
                self.api_server.get(&format!("/apis/{}", version.group_version)).await?;
            if list.resources.iter().any(|resource| resource.name == kind.plural()) {
                return Ok(Some(version.version));
            }
        }
        Ok(None)
    }

    async fn list_and_watch(&self) -> KubeError {
        let kind = self.collection.kind;
        let api = api_of(self.api_server, &self.collection, &self.cache.version(kind));
        let mut config = watcher::Config::default().timeout(WATCH_TIMEOUT_S);
        config.field_selector = (kind == Kind::Secret).then(|| "type=kubernetes.io/tls".to_owned());
        let mut events = watcher::watcher(api, config).boxed();

        // `Some` while a list is in progress. Only a list can time out, because a watch may have no events.
        let mut listed: Option<Vec<Object>> = None;
        loop {
            let event = match timeout(PAGE_TIMEOUT, events.next()).await {
                Ok(Some(Ok(event))) => event,
                Ok(Some(Err(error))) => return cause_of(error),
                Err(_) if listed.is_none() => continue,
                Err(_) | Ok(None) => return KubeError::TimedOut,
            };

            match event {
                Event::Init => listed = Some(Vec::new()),
                Event::InitApply(raw) => listed.get_or_insert_default().push(raw.into_object(kind)),
                Event::InitDone => self.publish(listed.take().unwrap_or_default()),
                Event::Apply(raw) => self.cache.insert(raw.into_object(kind)),
                Event::Delete(raw) => self.cache.remove(&raw.into_object(kind).key),
            }

            // A flood of events must not starve the other kinds or the Lease.
            tokio::task::yield_now().await;
        }
    }

    fn publish(&self, objects: Vec<Object>) {
        self.cache.replace(&self.collection, objects);
        self.health.replica.succeed(&self.task());
        self.update_readiness();
    }

    fn update_readiness(&self) {
        if self.cache.is_synced() && !std::mem::replace(&mut self.health.metrics.lock().is_ready, true) {
            tracing::info!("the caches have synced");
        }
    }

    fn task(&self) -> String {
        format!("watch {}", self.collection)
    }
}

fn api_of(api_server: &ApiServer, collection: &Collection, version: &str) -> kube::Api<RawObject> {
    let kind = collection.kind;
    let gvk = GroupVersionKind::gvk(kind.group(), version, kind.name());
    let resource = ApiResource::from_gvk_with_plural(&gvk, kind.plural());
    match &collection.namespace {
        Some(namespace) => kube::Api::namespaced_with(api_server.client(), namespace, &resource),
        None => kube::Api::all_with(api_server.client(), &resource),
    }
}

fn cause_of(error: watcher::Error) -> KubeError {
    use watcher::Error::{InitialListFailed, NoResourceVersion, WatchError, WatchFailed, WatchStartFailed};
    match error {
        InitialListFailed(error) | WatchStartFailed(error) | WatchFailed(error) => error.into(),
        WatchError(status) => kube::Error::Api(status).into(),
        NoResourceVersion => KubeError::Transport(error.into()),
    }
}

#[derive(Deserialize)]
struct Crd {
    spec: CrdSpec,
}

#[derive(Deserialize)]
struct CrdSpec {
    versions: Vec<CrdVersion>,
}

#[derive(Deserialize)]
struct CrdVersion {
    name: String,
    served: bool,
    storage: bool,
}

impl Crd {
    fn served_version(self, preferred: &str) -> Option<String> {
        let served = self.spec.versions.into_iter().filter(|version| version.served);
        served.max_by_key(|version| (version.name == preferred, version.storage)).map(|version| version.name)
    }
}
