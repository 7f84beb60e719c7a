//! The watched objects. A reader gets them only while they are complete, so a missing object is never mistaken for a deleted one.

use std::collections::{BTreeMap, BTreeSet};

use kubernetes::{Kind, Object, ObjectKey, Objects};
use parking_lot::Mutex;
use tokio::sync::watch;

#[derive(Default)]
pub struct Cache {
    state: Mutex<State>,
    /// Signals a change that can affect the configuration.
    pub spec_changes: watch::Sender<()>,
    /// Signals a change that can only affect statuses. Most are the controller's own writes.
    pub status_changes: watch::Sender<()>,
    pub endpoint_changes: watch::Sender<()>,
    /// Signals that every kind must be listed again.
    pub invalidations: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    objects: Objects,
    /// The kinds that were listed, and whose watch has not failed since.
    synced: BTreeSet<Kind>,
    /// The API versions of CRDs that do not serve the usual one.
    versions: BTreeMap<Kind, String>,
}

impl Cache {
    pub fn is_synced(&self) -> bool {
        self.state.lock().synced.len() == Kind::ALL.len()
    }

    /// `None` unless all of `kinds` are synced.
    pub fn snapshot(&self, kinds: &[Kind]) -> Option<Objects> {
        let state = self.state.lock();
        kinds.iter().all(|kind| state.synced.contains(kind)).then(|| state.objects.clone())
    }

    pub fn version(&self, kind: Kind) -> String {
        self.state.lock().versions.get(&kind).map_or(kind.version(), String::as_str).to_owned()
    }

    pub fn set_version(&self, kind: Kind, version: String) {
        self.state.lock().versions.insert(kind, version);
    }

    /// Swaps in a complete list.
    pub fn replace(&self, kind: Kind, objects: Vec<Object>) {
        let mut state = self.state.lock();
        let was_synced = !state.synced.insert(kind);
        if was_synced && objects.is_empty() && state.objects.of_kind(kind).next().is_none() {
            return;
        }
        state.objects.replace(kind, objects);
        self.spec_changes.send_replace(());
        self.endpoint_changes.send_replace(());
    }

    pub fn insert(&self, object: Object) {
        let mut state = self.state.lock();
        let kind = object.key.kind;
        let old = state.objects.get(kind, &object.key.namespace, &object.key.name);
        let is_status_change = old.is_some_and(|old| differs_only_in_status(old, &object));
        let is_changed = state.objects.insert(object);
        if is_status_change {
            self.status_changes.send_replace(());
        } else if is_changed {
            self.signal(kind);
        }
    }

    pub fn remove(&self, key: &ObjectKey) {
        if self.state.lock().objects.remove(key) {
            self.signal(key.kind);
        }
    }

    pub fn mark_stale(&self, kind: Kind) {
        self.state.lock().synced.remove(&kind);
    }

    pub fn invalidate(&self) {
        self.state.lock().synced.clear();
        self.invalidations.send_replace(());
    }

    fn signal(&self, kind: Kind) {
        let changes = if kind == Kind::EndpointSlice { &self.endpoint_changes } else { &self.spec_changes };
        changes.send_replace(());
    }
}

fn differs_only_in_status(old: &Object, new: &Object) -> bool {
    // The generation of the core kinds does not count every change.
    !matches!(new.key.kind, Kind::Namespace | Kind::Service | Kind::Secret | Kind::EndpointSlice)
        && old.metadata.uid == new.metadata.uid
        && old.metadata.generation == new.metadata.generation
        && old.metadata.labels == new.metadata.labels
        && old.metadata.annotations == new.metadata.annotations
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn route(name: &str, generation: i64) -> Object {
        Object::new(
            Kind::HttpRoute,
            json!({"metadata": {"namespace": "a", "name": name, "generation": generation}, "spec": {}}),
        )
    }

    #[test]
    fn there_is_no_snapshot_until_every_kind_is_listed_or_while_a_watch_fails() {
        let cache = Cache::default();
        for kind in Kind::ALL {
            assert!(cache.snapshot(&Kind::ALL).is_none());
            cache.replace(kind, Vec::new());
        }
        assert!(cache.snapshot(&Kind::ALL).is_some());
        cache.mark_stale(Kind::Secret);
        assert!(cache.snapshot(&Kind::ALL).is_none());
        assert!(cache.snapshot(&[Kind::EndpointSlice]).is_some());
    }

    #[test]
    fn a_relist_removes_what_was_deleted_during_an_outage() {
        let cache = Cache::default();
        cache.replace(Kind::HttpRoute, vec![route("kept", 1), route("deleted", 1)]);
        cache.invalidate();
        cache.replace(Kind::HttpRoute, vec![route("kept", 1)]);
        let objects = cache.snapshot(&[Kind::HttpRoute]).expect("synced");
        assert_eq!(Vec::from_iter(objects.of_kind(Kind::HttpRoute).map(|it| it.key.name.as_str())), ["kept"]);
    }

    #[test]
    fn neither_a_status_write_nor_a_missing_crd_signals_a_spec_change() {
        let cache = Cache::default();
        cache.insert(route("a", 1));
        cache.replace(Kind::GrpcRoute, Vec::new());
        let changes = cache.spec_changes.subscribe();
        let mut written = route("a", 1);
        written.status = json!({"parents": []});
        cache.insert(written);
        cache.replace(Kind::GrpcRoute, Vec::new());
        assert!(!changes.has_changed().expect("open"));
        cache.insert(route("a", 2));
        assert!(changes.has_changed().expect("open"));
    }
}
