//! The translator's output.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use serde_json::Value;

use crate::budget::NamespaceUsage;
use crate::certificate::Certificate;
use crate::endpoints::{Backends, EndpointSets};
use crate::object::{Kind, Object, ObjectKey};
use crate::ports::PortHistory;
use crate::service::DesiredService;

/// The desired state of the gateway cluster and of the Kubernetes objects.
#[derive(Clone, Debug)]
pub struct Translation {
    /// The base configuration with the generated listeners, upstreams and routes.
    pub configuration: GatewayConfiguration,
    pub endpoint_sets: EndpointSets,
    /// Recomputes `endpoint_sets` if only EndpointSlices have changed.
    pub backends: Backends,
    /// By stored name. `None`: there is nothing to upload, and the stored certificate stays.
    pub certificates: BTreeMap<String, Option<Arc<Certificate>>>,
    /// The Secrets and ConfigMaps that the translation depends on, including the missing ones.
    pub references: BTreeSet<ObjectKey>,
    pub services: Vec<DesiredService>,
    /// The names of the generated Services that are no longer needed.
    pub stale_services: Vec<String>,
    /// Includes unchanged statuses.
    pub statuses: Vec<StatusUpdate>,
    /// All current problems, except those in `endpoint_sets`.
    pub events: Vec<Event>,
    /// This and `usage` are for the next translation.
    pub ports: PortHistory,
    pub usage: NamespaceUsage,
}

impl Translation {
    /// One new error of each object that has more errors than in `before`.
    pub fn regressions(&self, before: &Self) -> Vec<&Event> {
        let earlier = before.errors_by_object();
        let regression = |(object, errors): (_, Vec<_>)| {
            let known = earlier.get(object).map_or(&[][..], Vec::as_slice);
            errors.iter().copied().find(|error| errors.len() > known.len() && !known.contains(error))
        };
        self.errors_by_object().into_iter().filter_map(regression).collect()
    }

    /// Leaves out policies, whose errors matter only through the routes that name them.
    fn errors_by_object(&self) -> BTreeMap<&ObjectKey, Vec<&Event>> {
        let mut errors: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let events = self.events.iter().chain(&self.endpoint_sets.events);
        for event in events.filter(|event| event.is_error && event.object.kind != Kind::RoutePolicy) {
            errors.entry(&event.object).or_default().push(event);
        }
        errors
    }
}

/// The whole `status` of an object, including the entries of other controllers.
#[derive(Clone, Debug, PartialEq)]
pub struct StatusUpdate {
    pub object: Arc<Object>,
    pub status: Value,
}

impl StatusUpdate {
    /// Whether the status must be written.
    pub fn is_changed(&self) -> bool {
        !is_equivalent(&self.status, &self.object.status)
    }
}

/// The API server omits empty lists and maps in built-in kinds.
fn is_equivalent(a: &Value, b: &Value) -> bool {
    match (a, b) {
        _ if a == b => true,
        (Value::Object(left), Value::Object(right)) => {
            let added = right.keys().filter(|key| !left.contains_key(*key));
            left.keys().chain(added).all(|key| is_equivalent(&a[key], &b[key]))
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_equivalent(a, b))
        }
        _ => is_empty(a) && is_empty(b),
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => entries.values().all(is_empty),
        other => other.is_null(),
    }
}

/// A problem of an object, for a Kubernetes event of the type `Warning`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Event {
    pub object: ObjectKey,
    pub uid: String,
    pub generation: i64,
    pub reason: &'static str,
    pub message: String,
    /// Whether a part of the object is not served.
    pub is_error: bool,
}

impl Event {
    pub(crate) fn error(object: &Object, reason: &'static str, message: impl Display) -> Self {
        Self {
            object: object.key.clone(),
            uid: object.metadata.uid.clone(),
            generation: object.metadata.generation,
            reason,
            message: bounded_message(message),
            is_error: true,
        }
    }
}

/// The API server rejects an event whose message exceeds 1 KiB.
pub(crate) fn bounded_message(message: impl Display) -> String {
    const BYTES_MAX: usize = 1_000;
    let mut message = message.to_string();
    if message.len() > BYTES_MAX {
        message.truncate(message.floor_char_boundary(BYTES_MAX));
        message.push('…');
    }
    message
}
