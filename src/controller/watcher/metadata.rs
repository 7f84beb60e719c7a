//! Notices changes of referenced Secrets and ConfigMaps. It receives only metadata, and keeps none.

use futures_util::StreamExt;
use kube::api::{ListParams, WatchEvent, WatchParams};
use kubernetes::ObjectKey;
use tokio::time::{sleep, timeout};

use super::{BACKOFF_MAX, PAGE_TIMEOUT, WATCH_TIMEOUT_S, api_of};
use crate::api_server::KubeError;
use crate::run::Context;
use crate::scope::Collection;

pub async fn follow_references(context: &Context, collection: Collection) {
    let task = format!("watch the metadata of {collection}");
    let mut invalidations = context.cache.invalidations.subscribe();
    loop {
        let Err(error) = tokio::select! {
            _ = invalidations.changed() => continue,
            result = watch(context, &collection, &task) => result,
        };
        if !matches!(error, KubeError::Status { code: 410, .. }) {
            context.health.replica.fail(&task, &error);
        }
        sleep(BACKOFF_MAX).await;
    }
}

async fn watch(context: &Context, collection: &Collection, task: &str) -> Result<!, KubeError> {
    let Context { api_server, cache, references, health, .. } = context;
    let api = api_of(api_server, collection, collection.kind.version());

    // The list only provides a version to start from. Any object may have changed before that.
    let list = in_time(api.list_metadata(&ListParams::default().limit(1))).await??;
    let mut version = list.metadata.resource_version.unwrap_or_default();
    if references.invalidate_all(collection) {
        cache.spec_changes.send_replace(());
    }

    let params = WatchParams::default().timeout(WATCH_TIMEOUT_S);
    loop {
        let mut events = in_time(api.watch_metadata(&params, &version)).await??.boxed_local();
        health.replica.succeed(task);
        while let Some(event) = in_time(events.next()).await? {
            match event? {
                WatchEvent::Added(object) | WatchEvent::Modified(object) | WatchEvent::Deleted(object) => {
                    let metadata = object.metadata;
                    version = metadata.resource_version.unwrap_or_default();
                    let key = ObjectKey {
                        kind: collection.kind,
                        namespace: metadata.namespace.unwrap_or_default(),
                        name: metadata.name.unwrap_or_default(),
                    };
                    if references.invalidate(&key) {
                        cache.spec_changes.send_replace(());
                    }
                }
                WatchEvent::Bookmark(bookmark) => version = bookmark.metadata.resource_version,
                WatchEvent::Error(status) => return Err(kube::Error::Api(status).into()),
            }
            tokio::task::yield_now().await;
        }
    }
}

async fn in_time<T>(future: impl Future<Output = T>) -> Result<T, KubeError> {
    timeout(PAGE_TIMEOUT, future).await.map_err(|_| KubeError::TimedOut)
}
