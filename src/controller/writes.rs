//! Writes Services, statuses and events to Kubernetes, each kind from a queue of its own.
//!
//! A write to an existing object carries the resource version that it was computed from. After a conflict it
//! is not retried: the watch delivers the newer object, and the next translation starts from that.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::Method;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kubernetes::{DesiredService, Event, Kind, OWNER_LABEL, Object, Objects, StatusUpdate, Translation};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, interval, sleep};

use crate::api_server::{JSON, KubeError};
use crate::leader::Channels;
use crate::run::Context;
use crate::system;
use crate::write_queue::WriteQueue;

const MANAGER: &str = "quorumgate-controller";
const CONCURRENT_WRITES: usize = 4;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const OWNER_POLL_INTERVAL: Duration = Duration::from_secs(10);
const REPEAT_AFTER: Duration = Duration::from_secs(10);
/// Kubernetes deletes an event after an hour, and an Ingress has no condition that shows its error. A repeat
/// before then stores nothing.
const REPEAT_ERROR_AFTER: Duration = Duration::from_mins(5);
const EVENT_MESSAGE_BYTES_MAX: usize = 1_024;

#[derive(Clone, Default)]
pub struct Write {
    /// Writes with the same ID have the same effect.
    pub id: String,
    /// The namespace that has caused it.
    pub namespace: String,
    pub repeat_after: Option<Duration>,
    pub method: Method,
    pub path: String,
    pub content_type: &'static str,
    pub body: String,
    /// What to log once it has succeeded.
    pub summary: Option<String>,
    /// The Gateway that gets an event if the API server rejects it.
    pub gateway: Option<Arc<Object>>,
}

pub async fn statuses(context: &Context, channels: &Channels) {
    let plan = |translation: &Translation| {
        let changed = translation.statuses.iter().filter(|update| update.is_changed());
        changed.map(|update| status(update, &context.cache.version(update.object.key.kind))).collect()
    };
    run(context, "write a status", &channels.statuses_to_write, &plan).await;
}

pub async fn events(context: &Context, channels: &Channels) {
    let plan = |translation: &Translation| {
        let events = translation.events.iter().chain(&translation.endpoint_sets.events);
        let with_errors = BTreeSet::from_iter(events.clone().filter(|it| it.is_error).map(|it| &it.object));
        context.health.metrics.lock().objects_with_errors = with_errors.len() as u64;
        let now = api::rfc3339(system::now());
        events.map(|it| event(it, &now)).collect()
    };
    run(context, "create an event", &channels.statuses_to_write, &plan).await;
}

pub async fn services(context: &Context, channels: &Channels) {
    let mut owner = next_owner(context, None).await;
    loop {
        // After the ConfigMap is recreated, Kubernetes deletes each Service that refers to the old one.
        owner = tokio::select! {
            () = services_of(&owner, context, channels) => return,
            next = next_owner(context, Some(&owner)) => next,
        };
    }
}

async fn next_owner(context: &Context, known: Option<&OwnerReference>) -> OwnerReference {
    let Context { options, api_server, health, .. } = context;
    loop {
        let owner = api_server.owner(&options.namespace, &options.name).await;
        match health.leader.record("read the ConfigMap that owns the Services", owner) {
            Some(owner) if Some(&owner) != known => return owner,
            Some(_) => sleep(OWNER_POLL_INTERVAL).await,
            None => sleep(RETRY_INTERVAL).await,
        }
    }
}

async fn services_of(owner: &OwnerReference, context: &Context, channels: &Channels) {
    let Context { options, cache, .. } = context;
    let plan = |translation: &Translation| {
        let outdated = Vec::from_iter(translation.services.iter().filter(|service| !service.is_current));
        if outdated.is_empty() && translation.stale_services.is_empty() {
            return Vec::new();
        }
        let Some(objects) = cache.snapshot(&[Kind::Service]) else { return Vec::new() };

        let services =
            Services { objects: &objects, namespace: &options.namespace, release: &options.release, owner };
        let deletions = translation.stale_services.iter().filter_map(|name| services.delete(name));
        deletions.chain(outdated.into_iter().map(|service| services.apply(service))).collect()
    };
    run(context, "write a Service", &channels.services_to_write, &plan).await;
}

/// Sends the writes that `plan` derives from the latest translation in `source`, and retries those that fail.
async fn run(
    context: &Context,
    task: &str,
    source: &watch::Sender<Option<Arc<Translation>>>,
    plan: &dyn Fn(&Translation) -> Vec<Write>,
) {
    let mut translations = source.subscribe();
    translations.mark_changed();
    let mut queue = WriteQueue::default();
    let mut in_flight = FuturesUnordered::new();
    let mut retries = interval(RETRY_INTERVAL);

    loop {
        while in_flight.len() < CONCURRENT_WRITES
            && let Some(write) = queue.pop()
        {
            in_flight.push(async move { (attempt(context, task, &write).await, write.id) });
        }

        tokio::select! {
            Some((is_done, id)) = in_flight.next() => queue.finish(&id, is_done, Instant::now()),
            _ = translations.changed() => {
                queue.replace(translations.borrow().as_deref().map_or_default(plan), Instant::now());
            }
            _ = retries.tick() => {
                if queue.has_failures() {
                    queue.schedule(Instant::now());
                } else {
                    context.health.leader.succeed(task);
                }
            }
        }
    }
}

/// Returns false if the write should be retried.
async fn attempt(context: &Context, task: &str, write: &Write) -> bool {
    let error = match send(context, write).await {
        Ok(()) | Err(KubeError::Status { code: 404 | 409, .. } | KubeError::NamespaceTerminating) => {
            return true;
        }
        Err(error) => error,
    };
    // A Gateway's own annotations or a ResourceQuota can be the cause.
    if let (Some(gateway), KubeError::Status { code: 400 | 403 | 422, message }) = (&write.gateway, &error) {
        let _ = send(context, &service_rejected(gateway, message)).await;
    }
    context.health.leader.fail(task, &format_args!("{}: {error}", write.path));
    false
}

async fn send(context: &Context, write: &Write) -> Result<(), KubeError> {
    context
        .api_server
        .send(write.method.clone(), &write.path, write.content_type, write.body.clone().into())
        .await?;
    context.health.metrics.lock().kubernetes_writes += 1;
    match &write.summary {
        Some(summary) => tracing::info!("{summary}"),
        None => tracing::debug!(path = write.path, "wrote an object"),
    }
    Ok(())
}

fn status(update: &StatusUpdate, version: &str) -> Write {
    let Object { key, metadata, .. } = &*update.object;
    let scope =
        if key.kind.is_namespaced() { format!("/namespaces/{}", key.namespace) } else { String::new() };
    Write {
        id: format!("{key} {}", metadata.resource_version),
        namespace: key.namespace.clone(),
        repeat_after: Some(REPEAT_AFTER),
        method: Method::PATCH,
        path: format!(
            "/apis/{}/{version}{scope}/{}/{}/status",
            key.kind.group(),
            key.kind.plural(),
            key.name
        ),
        content_type: "application/merge-patch+json",
        body: json!({"metadata": {"resourceVersion": metadata.resource_version}, "status": update.status})
            .to_string(),
        ..Write::default()
    }
}

/// Its name is a hash of the problem, so the API server rejects the duplicate that a restarted controller
/// sends.
fn event(event: &Event, now: &str) -> Write {
    let Event { object, uid, generation, reason, message, .. } = event;
    let hash = digest(&SHA256, format!("{object} {uid} {generation} {reason} {message}").as_bytes());
    let hash = HEXLOWER.encode(&hash.as_ref()[..12]);

    let namespace = if object.kind.is_namespaced() { object.namespace.as_str() } else { "default" };
    let body = json!({
        "metadata": {"name": format!("quorumgate.{hash}")},
        "involvedObject": {
            "apiVersion": object.kind.api_version(),
            "kind": object.kind.name(),
            "namespace": object.namespace,
            "name": object.name,
            "uid": uid,
        },
        "type": "Warning",
        "reason": reason,
        "message": message[..message.floor_char_boundary(EVENT_MESSAGE_BYTES_MAX)],
        "source": {"component": MANAGER},
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    });

    Write {
        id: hash,
        namespace: namespace.to_owned(),
        repeat_after: event.is_error.then_some(REPEAT_ERROR_AFTER),
        method: Method::POST,
        path: format!("/api/v1/namespaces/{namespace}/events"),
        content_type: JSON,
        body: body.to_string(),
        summary: Some(format!("{object}: {reason}: {message}")),
        ..Write::default()
    }
}

fn service_rejected(gateway: &Object, reason: &str) -> Write {
    let problem = Event {
        object: gateway.key.clone(),
        uid: gateway.metadata.uid.clone(),
        generation: gateway.metadata.generation,
        reason: "ServiceRejected",
        message: format!("The controller cannot write the Gateway's Service: {reason}"),
        is_error: true,
    };
    event(&problem, &api::rfc3339(system::now()))
}

struct Services<'a> {
    objects: &'a Objects,
    namespace: &'a str,
    release: &'a str,
    owner: &'a OwnerReference,
}

impl Services<'_> {
    fn is_own(&self, service: &Object) -> bool {
        service.metadata.labels.get(OWNER_LABEL).is_some_and(|owner| owner == self.release)
    }

    /// Server-side apply keeps the fields that others have set, such as node ports and a cloud provider's
    /// annotations.
    fn apply(&self, service: &DesiredService) -> Write {
        let name = &service.name;
        let gateway =
            service.gateway.as_ref().and_then(|key| self.objects.get(key.kind, &key.namespace, &key.name));

        let mut manifest = service.manifest.clone();
        manifest["metadata"]["ownerReferences"] = json!([self.owner]);
        if let Some(existing) = self.objects.get(Kind::Service, self.namespace, name) {
            if !self.is_own(existing) {
                let reason = format!(
                    "{} already exists, without the label {OWNER_LABEL}={}.",
                    existing.key, self.release
                );
                return service_rejected(gateway.unwrap_or(existing), &reason);
            }
            manifest["metadata"]["resourceVersion"] = existing.metadata.resource_version.as_str().into();
        }

        let mut write = self.write(Method::PATCH, name, &manifest);
        write.path += &format!("?fieldManager={MANAGER}&force=true");
        write.content_type = "application/apply-patch+yaml";
        write.summary = Some(format!("applied Service {name}"));
        write.namespace = gateway.map_or_default(|it| it.key.namespace.clone());
        write.gateway = gateway.cloned();
        write
    }

    fn delete(&self, name: &str) -> Option<Write> {
        let existing = self.objects.get(Kind::Service, self.namespace, name);
        let metadata =
            &existing.filter(|it| self.is_own(it) && it.metadata.deletion_timestamp.is_none())?.metadata;
        let options =
            json!({"preconditions": {"uid": metadata.uid, "resourceVersion": metadata.resource_version}});
        Some(Write {
            summary: Some(format!("deleted Service {name}")),
            ..self.write(Method::DELETE, name, &options)
        })
    }

    fn write(&self, method: Method, name: &str, body: &Value) -> Write {
        Write {
            id: body.to_string(),
            repeat_after: Some(REPEAT_AFTER),
            method,
            path: format!("/api/v1/namespaces/{}/services/{name}", self.namespace),
            content_type: JSON,
            body: body.to_string(),
            ..Write::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_of_another_owner_is_neither_changed_nor_deleted() {
        let mut objects = Objects::default();
        for name in ["ours", "theirs"] {
            let metadata = json!({
                "namespace": "a",
                "name": name,
                "resourceVersion": "7",
                "labels": {OWNER_LABEL: name},
            });
            objects.insert(Object::new(Kind::Service, json!({"metadata": metadata, "spec": {}})));
        }
        let services = Services {
            objects: &objects,
            namespace: "a",
            release: "ours",
            owner: &OwnerReference::default(),
        };
        let apply = |name: &str| {
            services.apply(&DesiredService {
                name: name.to_owned(),
                manifest: json!({}),
                is_current: false,
                gateway: None,
            })
        };

        assert!(apply("ours").body.contains(r#""resourceVersion":"7""#));
        assert!(apply("theirs").path.ends_with("/events"));
        assert!(services.delete("ours").is_some());
        assert!(services.delete("theirs").is_none());
    }

    #[test]
    fn a_problem_has_one_event_for_each_generation_which_only_an_error_renews() {
        let object = kubernetes::ObjectKey::new(Kind::Ingress, "a", "b");
        let first = Event {
            object,
            uid: "1".to_owned(),
            generation: 1,
            reason: "Invalid",
            message: "€".repeat(1_000),
            is_error: true,
        };
        for is_error in [true, false] {
            assert_eq!(event(&Event { is_error, ..first.clone() }, "now").repeat_after.is_some(), is_error);
        }
        assert_eq!(event(&first, "now").id, event(&first, "after a restart").id);
        assert_ne!(event(&first, "now").id, event(&Event { generation: 2, ..first }, "now").id);
    }
}
