//! The one type in which every kind is watched.
//!
//! `kube`'s `DynamicObject` fails a whole list if one object is nested too deeply for `serde_json`, and a
//! RoutePolicy can hold any JSON.

use std::borrow::Cow;

use kube::core::{ApiResource, DynamicResourceScope, ObjectMeta, Resource};
use kubernetes::{Kind, Object};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;
use serde_json::value::RawValue;

#[derive(Clone)]
pub struct RawObject {
    /// Has only the resource version, from which a watch resumes.
    metadata: ObjectMeta,
    header: Header,
    json: Box<RawValue>,
}

#[derive(Clone, Deserialize, Serialize)]
struct Header {
    metadata: Identity,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct Identity {
    namespace: String,
    name: String,
    uid: String,
    resource_version: String,
    generation: i64,
}

impl RawObject {
    /// An object that cannot be parsed has no spec, so the translator rejects it. Its status is kept, or it
    /// would be written forever.
    pub fn into_object(self, kind: Kind) -> Object {
        #[derive(Deserialize)]
        struct WithStatus {
            status: serde_json::Value,
        }
        let value = serde_json::from_str(self.json.get()).unwrap_or_else(|_| {
            let status = serde_json::from_str(self.json.get()).ok().map(|it: WithStatus| it.status);
            json!({"metadata": self.header.metadata, "status": status})
        });
        Object::new(kind, value)
    }
}

impl<'de> Deserialize<'de> for RawObject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Box::<RawValue>::deserialize(deserializer)?;
        let header: Header = serde_json::from_str(json.get()).map_err(serde::de::Error::custom)?;
        let resource_version = Some(header.metadata.resource_version.clone());
        Ok(Self { metadata: ObjectMeta { resource_version, ..ObjectMeta::default() }, header, json })
    }
}

/// Omits the content, which may be a private key.
impl std::fmt::Debug for RawObject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.header.metadata.namespace, self.header.metadata.name)
    }
}

impl Resource for RawObject {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn kind(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.kind)
    }

    fn group(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.group)
    }

    fn version(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.version)
    }

    fn plural(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.plural)
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
