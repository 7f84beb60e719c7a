//! Keeps one kind in the cache up to date.
//!
//! After any error the kind is listed again, because only a list shows when the cache has caught up.

mod raw_object;
#[cfg(test)]
mod tests;

use std::time::Duration;

use futures_util::StreamExt;
use kube::core::{ApiResource, GroupVersionKind};
use kube::runtime::watcher::{self, Event};
use kubernetes::{Kind, Object};
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout};

use self::raw_object::RawObject;
use crate::api_server::{ApiServer, KubeError};
use crate::cache::Cache;
use crate::health::Health;
use crate::system::backoff;

const BACKOFF_MAX: Duration = Duration::from_secs(2);
const CRD_POLL_INTERVAL: Duration = Duration::from_secs(5);
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// A watch is renewed after this time, which reveals a connection that broke silently.
const WATCH_TIMEOUT_S: u32 = 30;

pub async fn run(api_server: &ApiServer, cache: &Cache, health: &Health, kind: Kind) {
    let watcher = Watcher { api_server, cache, health, kind };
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
    kind: Kind,
}

impl Watcher<'_> {
    async fn repeat(&self) {
        let mut failures = 0;
        let mut was_missing = false;
        loop {
            let started = Instant::now();
            let Err(error) = self.attempt().await else {
                if !std::mem::replace(&mut was_missing, true) {
                    tracing::info!("the CRD of {} is not installed; waiting for it", self.kind);
                }
                sleep(CRD_POLL_INTERVAL).await;
                continue;
            };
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
        let is_custom = matches!(self.kind.group(), "gateway.networking.k8s.io" | "quorumgate.dev");
        // An API server that is starting, or that serves another version of the kind, also responds with 404.
        if is_custom && matches!(error, KubeError::Status { code: 404, .. }) {
            let name = format!("{}.{}", self.kind.plural(), self.kind.group());
            let path = format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{name}");
            match self.api_server.get::<Crd>(&path).await.map(|crd| crd.served_version(self.kind.version())) {
                Ok(Some(version)) => self.cache.set_version(self.kind, version),
                Ok(None) | Err(KubeError::Status { code: 404, .. }) => {
                    self.publish(Vec::new());
                    return Ok(());
                }
                Err(other) => error = other,
            }
        }
        self.cache.mark_stale(self.kind);
        Err(error)
    }

    async fn list_and_watch(&self) -> KubeError {
        let kind = self.kind;
        let gvk = GroupVersionKind::gvk(kind.group(), &self.cache.version(kind), kind.name());
        let resource = ApiResource::from_gvk_with_plural(&gvk, kind.plural());
        let api = kube::Api::<RawObject>::all_with(self.api_server.client(), &resource);
        let mut config = watcher::Config::default().timeout(WATCH_TIMEOUT_S);
        config.field_selector = (kind == Kind::Secret).then(|| "type=kubernetes.io/tls".to_owned());
        let mut events = watcher::watcher(api, config).boxed();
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
        self.cache.replace(self.kind, objects);
        self.health.replica.succeed(&self.task());
        if self.cache.is_synced() && !std::mem::replace(&mut self.health.metrics.lock().is_ready, true) {
            tracing::info!("the caches have synced");
        }
    }

    fn task(&self) -> String {
        format!("watch {}", self.kind.plural())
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
