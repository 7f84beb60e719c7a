//! Kubernetes objects. Each is deserialized once, when it arrives.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;

use crate::cert_manager;
pub(crate) use crate::kind::Kind;
use crate::policy::{SUPPRESSION_ANNOTATION, resembles_annotation};
use crate::spec::{Malformed, Spec};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey {
    pub kind: Kind,
    /// Empty if the kind is cluster-scoped.
    pub namespace: String,
    pub name: String,
}

impl ObjectKey {
    pub fn new(kind: Kind, namespace: &str, name: &str) -> Self {
        let namespace = if kind.is_namespaced() { namespace } else { "" };
        Self { kind, namespace: namespace.to_owned(), name: name.to_owned() }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{} {}{separator}{}", self.kind, self.namespace, self.name)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub uid: String,
    pub resource_version: String,
    pub generation: i64,
    pub creation_timestamp: Option<String>,
    pub deletion_timestamp: Option<String>,
    pub labels: BTreeMap<String, String>,
    /// Only annotations that can have an effect are kept.
    pub annotations: BTreeMap<String, String>,
    pub owner_references: Vec<OwnerReference>,
}

/// Only its presence matters.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct OwnerReference {}

#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    pub key: ObjectKey,
    pub metadata: Metadata,
    /// `Null` if there is none.
    pub status: Value,
    pub(crate) spec: Spec,
}

impl Object {
    /// Reads a whole object. If it is malformed, the translation reports that.
    pub fn new(kind: Kind, mut object: Value) -> Self {
        // In a policy, `scopes: null` is an error instead of no requirement.
        match object.get_mut("metadata") {
            Some(metadata) if kind == Kind::RoutePolicy => remove_nulls(metadata),
            _ => remove_nulls(&mut object),
        }
        let text = |field| object["metadata"][field].as_str().unwrap_or_default();
        let key = ObjectKey::new(kind, text("namespace"), text("name"));
        let (mut metadata, spec) = match Metadata::deserialize(&object["metadata"]) {
            Ok(metadata) => (metadata, Spec::read(kind, &object)),
            Err(error) => (Metadata::default(), Spec::Malformed(Malformed(format!("metadata: {error}")))),
        };
        metadata.annotations.retain(|name, _| match kind {
            Kind::Service | Kind::Ingress | Kind::IngressClass => !name.starts_with("kubectl.kubernetes.io/"),
            Kind::Gateway => resembles_annotation(name) || cert_manager::names_issuer(name),
            Kind::RoutePolicy => name == SUPPRESSION_ANNOTATION,
            _ => Kind::ROUTES.contains(&kind) && resembles_annotation(name),
        });
        let status = object.get_mut("status").map_or_default(Value::take);
        Self { key, metadata, status, spec }
    }

    /// Stands for a Secret or a ConfigMap that the controller has no room for.
    pub fn oversized(key: ObjectKey) -> Self {
        Self { key, metadata: Metadata::default(), status: Value::Null, spec: Spec::Oversized }
    }

    /// The approximate memory for the entries of a Secret or a ConfigMap.
    pub fn entry_bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 96;
        let Spec::Entries(entries) = &self.spec else { return 0 };
        entries.iter().map(|(key, value)| key.len() + value.len() + OVERHEAD_BYTES).sum()
    }

    /// The `spec` of a kind without a type in [`Spec`].
    pub(crate) fn raw_spec(&self) -> &Value {
        match &self.spec {
            Spec::Raw(spec) => spec,
            _ => &Value::Null,
        }
    }

    fn translates_like(&self, other: &Self) -> bool {
        let resource_version = other.metadata.resource_version.clone();
        self.spec == other.spec
            && self.status == other.status
            && other.metadata == Metadata { resource_version, ..self.metadata.clone() }
    }
}

/// The API server requires a DNS subdomain (RFC 1123).
pub fn is_valid_name(name: &str) -> bool {
    name.len() <= 253
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'))
        && name.split('.').all(|label| !label.is_empty() && label.trim_matches('-') == label)
}

/// As the API server does before it applies defaults.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        Value::Object(entries) => {
            entries.retain(|_, value| !value.is_null());
            entries.values_mut().for_each(remove_nulls);
        }
        _ => {}
    }
}

/// A set of objects. A clone shares each kind until that kind changes.
#[derive(Clone, Debug, Default)]
pub struct Objects(BTreeMap<Kind, Arc<BTreeMap<ObjectKey, Arc<Object>>>>);

impl Objects {
    /// Adds or replaces an object. Returns whether that can change the translation.
    pub fn insert(&mut self, object: Object) -> bool {
        let object = Arc::new(object);
        let previous = self.kind_mut(object.key.kind).insert(object.key.clone(), object.clone());
        previous.is_none_or(|previous| !previous.translates_like(&object))
    }

    /// Returns whether the object existed.
    pub fn remove(&mut self, key: &ObjectKey) -> bool {
        self.kind_mut(key.kind).remove(key).is_some()
    }

    /// Replaces all objects of a kind in one namespace, or with `None` in all. Returns false if there were
    /// and are none.
    pub fn replace(&mut self, kind: Kind, namespace: Option<&str>, objects: Vec<Object>) -> bool {
        let by_key = self.kind_mut(kind);
        let len_before = by_key.len();
        by_key.retain(|key, _| namespace.is_some_and(|replaced| key.namespace != replaced));

        let is_changed = by_key.len() < len_before || !objects.is_empty();
        by_key.extend(objects.into_iter().map(|object| (object.key.clone(), Arc::new(object))));
        is_changed
    }

    pub fn insert_if_absent(&mut self, object: &Arc<Object>) {
        self.kind_mut(object.key.kind).entry(object.key.clone()).or_insert_with(|| Arc::clone(object));
    }

    pub fn get(&self, kind: Kind, namespace: &str, name: &str) -> Option<&Arc<Object>> {
        self.0.get(&kind)?.get(&ObjectKey::new(kind, namespace, name))
    }

    /// Sorted by namespace and name.
    pub fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Arc<Object>> {
        self.0.get(&kind).into_iter().flat_map(|objects| objects.values())
    }

    /// In the order by which the Gateway API resolves conflicts. An object that has not been created yet is
    /// the newest.
    pub(crate) fn oldest_first(&self, kinds: &[Kind]) -> Vec<&Arc<Object>> {
        let mut objects: Vec<_> = kinds.iter().flat_map(|kind| self.of_kind(*kind)).collect();
        objects.sort_by_cached_key(|&object| {
            let created = object.metadata.creation_timestamp.as_deref();
            (created.is_none(), created, format!("{}/{}", object.key.namespace, object.key.name))
        });
        objects
    }

    fn kind_mut(&mut self, kind: Kind) -> &mut BTreeMap<ObjectKey, Arc<Object>> {
        Arc::make_mut(self.0.entry(kind).or_default())
    }
}

impl FromIterator<Object> for Objects {
    fn from_iter<I: IntoIterator<Item = Object>>(objects: I) -> Self {
        let mut all = Self::default();
        for object in objects {
            all.insert(object);
        }
        all
    }
}
