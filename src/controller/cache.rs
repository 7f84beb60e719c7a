//! The watched objects. A reader gets them only while they are complete, so a missing object is never
//! mistaken for a deleted one.

use std::collections::{BTreeMap, BTreeSet};

use kubernetes::{Kind, Object, ObjectKey, Objects};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::scope::{Collection, WatchScope};

pub struct Cache {
    collections: BTreeSet<Collection>,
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
    /// The collections that were not listed yet, or whose watch has failed since.
    stale: BTreeSet<Collection>,
    /// The API versions of CRDs that do not serve the usual one.
    versions: BTreeMap<Kind, String>,
}

impl Cache {
    pub fn new(scope: &WatchScope) -> Self {
        let collections = scope.cached();
        Self {
            state: Mutex::new(State { stale: collections.clone(), ..State::default() }),
            collections,
            spec_changes: watch::Sender::default(),
            status_changes: watch::Sender::default(),
            endpoint_changes: watch::Sender::default(),
            invalidations: watch::Sender::default(),
        }
    }

    pub fn is_synced(&self) -> bool {
        self.state.lock().stale.is_empty()
    }

    /// `None` unless all of `kinds` are synced.
    pub fn snapshot(&self, kinds: &[Kind]) -> Option<Objects> {
        let state = self.state.lock();
        state.stale.iter().all(|stale| !kinds.contains(&stale.kind)).then(|| state.objects.clone())
    }

    pub fn version(&self, kind: Kind) -> String {
        self.state.lock().versions.get(&kind).map_or(kind.version(), String::as_str).to_owned()
    }

    pub fn set_version(&self, kind: Kind, version: String) {
        self.state.lock().versions.insert(kind, version);
    }

    /// Swaps in a complete list.
    pub fn replace(&self, collection: &Collection, objects: Vec<Object>) {
        if self.state.lock().objects.replace(collection.kind, collection.namespace.as_deref(), objects) {
            self.signal_all();
        }
        self.mark_synced(collection);
    }

    /// Lets readers use the objects that the cache has of a collection.
    pub fn mark_synced(&self, collection: &Collection) {
        if self.state.lock().stale.remove(collection) {
            self.signal_all();
        }
    }

    fn signal_all(&self) {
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

    pub fn mark_stale(&self, collection: &Collection) {
        self.state.lock().stale.insert(collection.clone());
    }

    pub fn invalidate(&self) {
        self.state.lock().stale.clone_from(&self.collections);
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
        let cache = Cache::new(&WatchScope::default());
        for kind in Kind::ALL {
            assert!(cache.snapshot(&Kind::ALL).is_none());
            cache.replace(&kind.into(), Vec::new());
        }
        assert!(cache.snapshot(&Kind::ALL).is_some());
        cache.mark_stale(&Kind::Secret.into());
        assert!(cache.snapshot(&Kind::ALL).is_none());
        assert!(cache.snapshot(&[Kind::EndpointSlice]).is_some());
    }

    #[test]
    fn a_relist_removes_what_was_deleted_during_an_outage() {
        let cache = Cache::new(&WatchScope::default());
        cache.replace(&Kind::HttpRoute.into(), vec![route("kept", 1), route("deleted", 1)]);
        cache.invalidate();
        cache.replace(&Kind::HttpRoute.into(), vec![route("kept", 1)]);
        let objects = cache.snapshot(&[Kind::HttpRoute]).expect("synced");
        assert_eq!(Vec::from_iter(objects.of_kind(Kind::HttpRoute).map(|it| it.key.name.as_str())), ["kept"]);
    }

    #[test]
    fn the_list_of_one_namespace_leaves_the_others_alone() {
        let scope =
            WatchScope { namespaces: ["a".to_owned(), "b".to_owned()].into(), ..WatchScope::default() };
        let cache = Cache::new(&scope);
        let routes = Vec::from_iter(scope.cached().into_iter().filter(|it| it.kind == Kind::HttpRoute));

        cache.replace(&routes[0], vec![route("kept", 1)]);
        assert!(cache.snapshot(&[Kind::HttpRoute]).is_none());
        cache.replace(&routes[1], Vec::new());
        assert_eq!(cache.snapshot(&[Kind::HttpRoute]).expect("synced").of_kind(Kind::HttpRoute).count(), 1);
    }

    #[test]
    fn neither_a_status_write_nor_a_missing_crd_signals_a_spec_change() {
        let cache = Cache::new(&WatchScope::default());
        cache.insert(route("a", 1));
        cache.replace(&Kind::GrpcRoute.into(), Vec::new());
        let changes = cache.spec_changes.subscribe();
        let mut written = route("a", 1);
        written.status = json!({"parents": []});
        cache.insert(written);
        cache.replace(&Kind::GrpcRoute.into(), Vec::new());
        assert!(!changes.has_changed().expect("open"));
        cache.insert(route("a", 2));
        assert!(changes.has_changed().expect("open"));
    }
}
