//! The Secrets and ConfigMaps that a translation names and the cache does not have.
//!
//! The cache has only Secrets of the type `kubernetes.io/tls`. Any other is fetched when an object first
//! names it, fetched again after it changes, and dropped when no object names it. So the passwords and Helm
//! releases of a cluster stay out of the controller's memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use kubernetes::{Metadata, Object, ObjectKey, Objects};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::api_server::{ApiServer, KubeError};
use crate::health::Failures;
use crate::scope::Collection;

const TASK: &str = "read a Secret or a ConfigMap";
const CONCURRENT_READS: usize = 16;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// One namespace gets at most half of what the others leave.
const BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub struct References(Mutex<BTreeMap<ObjectKey, Reference>>);

#[derive(Default)]
struct Reference {
    /// `None` if it does not exist, or was never read.
    object: Option<Arc<Object>>,
    bytes: usize,
    is_oversized: bool,
    /// Counts invalidations, so that one during a read is not lost.
    changes: u64,
    /// `changes` at the start of the last successful read.
    read_at: Option<u64>,
}

impl References {
    /// `cached`, with the objects that have been fetched.
    pub fn added_to(&self, cached: &Objects) -> Objects {
        let mut objects = cached.clone();
        for object in self.0.lock().values().filter_map(|reference| reference.object.as_ref()) {
            objects.insert_if_absent(object);
        }
        objects
    }

    /// Starts to follow the objects. Returns whether any is new.
    pub fn extend(&self, keys: &BTreeSet<&ObjectKey>) -> bool {
        let mut references = self.0.lock();
        let len_before = references.len();
        for &key in keys {
            references.entry(key.clone()).or_default();
        }
        references.len() > len_before
    }

    pub fn retain(&self, keys: &BTreeSet<&ObjectKey>) {
        let mut references = self.0.lock();
        let removed = references.extract_if(.., |key, _| !keys.contains(key));
        let freed_bytes: usize = removed.map(|(_, reference)| reference.bytes).sum();

        if freed_bytes > 0 {
            for reference in references.values_mut().filter(|reference| reference.is_oversized) {
                reference.changes += 1;
            }
        }
    }

    /// Returns whether the object is followed.
    pub fn invalidate(&self, key: &ObjectKey) -> bool {
        let mut references = self.0.lock();
        let Some(reference) = references.get_mut(key) else { return false };
        reference.changes += 1;
        true
    }

    /// Returns whether any object of the collection is followed.
    pub fn invalidate_all(&self, collection: &Collection) -> bool {
        let mut has_any = false;
        for (key, reference) in self.0.lock().iter_mut() {
            if key.kind == collection.kind
                && collection.namespace.as_ref().is_none_or(|it| *it == key.namespace)
            {
                reference.changes += 1;
                has_any = true;
            }
        }
        has_any
    }

    /// Reads the new and the changed objects. It waits out a failure of the API server, as readers of the
    /// cache do, because an object that could not be read must not count as deleted.
    pub async fn refresh(&self, api_server: &ApiServer, failures: &Failures) {
        while let Err(error) = self.read_outdated(api_server).await {
            failures.fail(TASK, &error);
            sleep(RETRY_INTERVAL).await;
        }
        failures.succeed(TASK);
    }

    async fn read_outdated(&self, api_server: &ApiServer) -> Result<(), KubeError> {
        let reads = stream::iter(self.outdated()).map(|(key, changes)| async move {
            let path = format!("/api/v1/namespaces/{}/{}/{}", key.namespace, key.kind.plural(), key.name);
            (api_server.get(&path).await, key, changes)
        });

        let mut reads = reads.buffer_unordered(CONCURRENT_READS);
        while let Some((result, key, changes)) = reads.next().await {
            match result {
                Ok(value) => self.store(&key, changes, Some(Object::new(key.kind, value))),
                Err(KubeError::Status { code: 404, .. }) => self.store(&key, changes, None),
                // A namespace that has lost its Role must not stall the others.
                Err(error @ KubeError::Status { code: 403, .. }) => {
                    tracing::warn!("cannot read {key}: {error}")
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn outdated(&self) -> Vec<(ObjectKey, u64)> {
        let references = self.0.lock();
        let outdated =
            references.iter().filter(|(_, reference)| reference.read_at != Some(reference.changes));
        outdated.map(|(key, reference)| (key.clone(), reference.changes)).collect()
    }

    fn store(&self, key: &ObjectKey, changes: u64, mut object: Option<Object>) {
        let mut references = self.0.lock();
        let bytes = object.as_ref().map_or(0, Object::entry_bytes);
        let mut own_bytes = bytes;
        let mut other_bytes = 0;
        for (other, reference) in references.iter().filter(|(other, _)| *other != key) {
            if other.namespace == key.namespace {
                own_bytes += reference.bytes;
            } else {
                other_bytes += reference.bytes;
            }
        }

        let Some(reference) = references.get_mut(key) else { return };
        reference.read_at = Some(changes);
        reference.is_oversized = bytes > reference.bytes && 2 * own_bytes + other_bytes > BYTES_MAX;
        if reference.is_oversized {
            reference.bytes = 0;
            reference.object = Some(Arc::new(Object::oversized(key.clone())));
            return;
        }

        // Labels are not used, and would not count towards the bound.
        if let Some(object) = &mut object {
            object.metadata = Metadata::default();
        }
        reference.bytes = bytes;
        reference.object = object.map(Arc::new);
    }
}

#[cfg(test)]
mod tests {
    use kubernetes::Kind;
    use serde_json::json;

    use super::*;

    fn secret(namespace: &str, name: &str, bytes: usize) -> Object {
        let metadata = json!({"namespace": namespace, "name": name});
        Object::new(Kind::Secret, json!({"metadata": metadata, "stringData": {"auth": "x".repeat(bytes)}}))
    }

    #[test]
    fn an_object_is_kept_while_it_is_named_and_read_again_if_it_changed_during_a_read() {
        let references = References::default();
        let object = secret("shop", "users", 1);
        let key = object.key.clone();
        let count = || references.added_to(&Objects::default()).of_kind(Kind::Secret).count();
        assert!(!references.invalidate(&key));

        assert!(references.extend(&[&key].into()));
        assert!(references.invalidate(&key));
        references.store(&key, 0, Some(object.clone()));
        assert_eq!(references.outdated(), [(key.clone(), 1)]);
        references.store(&key, 1, Some(object));
        assert!(references.outdated().is_empty());
        assert_eq!(count(), 1);

        references.retain(&BTreeSet::new());
        assert_eq!(count(), 0);
    }

    #[test]
    fn one_namespace_cannot_take_the_room_of_another() {
        let references = References::default();
        for (namespace, name, fits) in [("shop", "a", true), ("shop", "b", false), ("blog", "a", true)] {
            let object = secret(namespace, name, BYTES_MAX / 4);
            let key = object.key.clone();
            references.extend(&[&key].into());
            references.store(&key, 0, Some(object));
            assert_eq!(references.0.lock()[&key].is_oversized, !fits, "{key}");
        }
    }
}
