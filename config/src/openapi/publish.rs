//! The document that clients see: without internal operations, and with the responses and headers that the gateway adds.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::bundle::entry;
use super::model::METHODS;
use super::{Api, Findings, Operation, decode, elements, members, strings};
use crate::contract::Mode;
use crate::response::RateLimitHeaders;
use crate::route::Route;
use crate::units::UnixS;

const PROBLEM: &str = "GatewayProblem";

/// The public form of `document`, without `servers`. `route_of` returns the route that serves an operation, and `default_headers` are
/// the top-level `rate_limit_headers`.
pub fn public_document<'r>(
    mut document: Value,
    default_headers: RateLimitHeaders,
    route_of: impl Fn(&Operation<'_>) -> Option<&'r Route>,
) -> Value {
    remove_internal(&mut document);
    let api = Api::read(&document, &mut Findings::default());
    let edit = |operation: &Operation<'_>| {
        let route = route_of(operation)?;
        Some((operation.at.pointer.clone(), annotated(&api, operation, route, default_headers)))
    };
    let edits: Vec<(String, Value)> = api.operations.iter().filter_map(edit).collect();
    for (pointer, edited) in edits {
        if let Some(operation) = document.pointer_mut(&pointer) {
            *operation = edited;
        }
    }
    let text = json!({"type": "string"});
    let error =
        json!({"type": "object", "properties": {"in": text, "name": text, "pointer": text, "detail": text}});
    *entry(entry(entry(&mut document, "components"), "schemas"), PROBLEM) = json!({
        "type": "object",
        "description": "An error of the gateway (RFC 9457).",
        "required": ["type", "title", "status"],
        "properties": {
            "type": text, "title": text, "status": {"type": "integer"}, "detail": text, "request_id": text,
            "errors": {"type": "array", "items": error}, "violated-policies": {"type": "array", "items": text},
        },
    });
    remove(&mut document, "servers");
    document
}

fn remove(object: &mut Value, key: &str) -> Option<Value> {
    object.as_object_mut()?.remove(key)
}

fn annotated(
    api: &Api<'_>,
    operation: &Operation<'_>,
    route: &Route,
    default_headers: RateLimitHeaders,
) -> Value {
    let mut edited = operation.at.value.clone();
    let responses = members(&operation.at.value["responses"]);
    let mut responses: Map<_, _> =
        responses.map(|(status, it)| (status.to_owned(), api.follow(it).clone())).collect();
    let is_enforced = route.contract.as_ref().is_some_and(|contract| contract.mode == Mode::Enforce);
    let is_protected = route.access.token().is_some();
    let is_limited = !route.charges.is_empty();
    let has_body = !operation.body.content.is_empty();
    let has_scopes = operation.security.iter().any(|requirement| !requirement.scopes.is_empty());
    for (status, description, applies) in [
        ("400", "The request is invalid.", is_enforced && (has_body || !operation.parameters.is_empty())),
        ("401", "The credential is missing or invalid.", is_protected),
        ("403", "The credential lacks a scope.", is_enforced && is_protected && has_scopes),
        ("415", "The media type is not supported.", is_enforced && has_body),
        ("429", "A rate limit or a quota is exhausted.", is_limited),
    ] {
        if applies {
            let response = responses.entry(status).or_insert_with(|| json!({"description": description}));
            let schema = json!({"schema": {"$ref": format!("#/components/schemas/{PROBLEM}")}});
            add(entry(response, "content"), "application/problem+json", schema);
        }
    }
    let limits = route.rate_limit_headers.unwrap_or(default_headers);
    let deprecated = route.lifecycle.as_ref().and_then(|lifecycle| lifecycle.deprecated);
    let sunset = route.lifecycle.as_ref().and_then(|lifecycle| lifecycle.sunset);
    for (status, response) in responses.iter_mut().filter(|(status, _)| !status.starts_with("x-")) {
        for (name, description, applies) in [
            (
                "RateLimit",
                "The remaining quota, and the seconds until it resets.",
                is_limited && limits.ratelimit,
            ),
            ("RateLimit-Policy", "The quotas that apply.", is_limited && limits.ratelimit),
            ("X-RateLimit-Limit", "The limit of the closest quota.", is_limited && limits.x_ratelimit),
            ("X-RateLimit-Remaining", "What is left of that quota.", is_limited && limits.x_ratelimit),
            ("X-RateLimit-Reset", "When that quota resets.", is_limited && limits.x_ratelimit),
            ("Retry-After", "The seconds to wait before a retry.", is_limited && status == "429"),
            ("WWW-Authenticate", "The authentication challenge.", is_protected && status == "401"),
            ("Deprecation", "When this version is deprecated (RFC 9745).", deprecated.is_some()),
            ("Sunset", "When this version is retired (RFC 8594).", sunset.is_some()),
        ] {
            if applies {
                add(
                    entry(response, "headers"),
                    name,
                    json!({"description": description, "schema": {"type": "string"}}),
                );
            }
        }
    }
    *entry(&mut edited, "responses") = responses.into();
    if let Some(date) = deprecated {
        edited["deprecated"] = true.into();
        edited["x-deprecated-at"] = rfc3339(date);
    }
    if let Some(date) = sunset {
        edited["x-sunset"] = rfc3339(date);
    }
    edited
}

/// Keeps what the document already defines.
fn add(object: &mut Value, key: &str, value: Value) {
    if !members(object).any(|(known, _)| known.eq_ignore_ascii_case(key)) {
        *entry(object, key) = value;
    }
}

fn rfc3339(date: UnixS) -> Value {
    let instant =
        i64::try_from(u64::from(date)).ok().and_then(|s| OffsetDateTime::from_unix_timestamp(s).ok());
    instant.and_then(|instant| instant.format(&Rfc3339).ok()).into()
}

/// Removes the paths and operations with `x-internal`, and the components and tags that only they use.
fn remove_internal(document: &mut Value) {
    let is_internal = |value: &Value| !matches!(value["x-internal"], Value::Null | Value::Bool(false));
    let mut removed = Vec::new();
    let mut public_tags = BTreeSet::new();
    for section in ["/paths", "/webhooks", "/components/pathItems"] {
        let Some(Value::Object(items)) = document.pointer_mut(section) else { continue };
        items.retain(|_, item| {
            let removed_before = removed.len();
            remove(item, "servers");
            for method in METHODS {
                if is_internal(item) || is_internal(&item[method]) {
                    removed.extend(remove(item, method));
                } else if let Some(operation) = item.get_mut(method) {
                    remove(operation, "servers");
                    public_tags.extend(strings(&operation["tags"]).map(str::to_owned));
                }
            }
            let stays =
                removed.len() == removed_before || METHODS.iter().any(|method| item.get(method).is_some());
            removed.extend((!stays).then(|| item.take()));
            stays
        });
    }
    let internal_tags: BTreeSet<&str> =
        removed.iter().flat_map(|operation| strings(&operation["tags"])).collect();
    if let Some(Value::Array(tags)) = document.get_mut("tags") {
        tags.retain(|tag| {
            tag["name"]
                .as_str()
                .is_none_or(|name| public_tags.contains(name) || !internal_tags.contains(name))
        });
    }
    let candidates = reachable(document, removed.iter().collect());
    let mut roots: Vec<&Value> =
        members(document).filter(|(key, _)| *key != "components").map(|(_, it)| it).collect();
    for (section, all) in members(&document["components"]) {
        let others =
            members(all).filter(|(name, _)| !candidates.contains(&[section.to_owned(), (*name).to_owned()]));
        roots.extend(others.map(|(_, component)| component));
    }
    for [section, name] in candidates.difference(&reachable(document, roots)) {
        document.get_mut("components").and_then(|it| it.get_mut(section)).and_then(|all| remove(all, name));
    }
}

/// The section and the name of each component that `pending` refers to, directly or not.
fn reachable<'d>(document: &'d Value, mut pending: Vec<&'d Value>) -> BTreeSet<[String; 2]> {
    let mut found = BTreeSet::new();
    while let Some(value) = pending.pop() {
        pending.extend(members(value).map(|(_, value)| value).chain(elements(value)));
        let Some(reference) = value.as_str().and_then(|text| text.strip_prefix("#/components/")) else {
            continue;
        };
        if let [section, name, ..] = decode(reference).split('/').collect::<Vec<_>>()[..]
            && found.insert([section.to_owned(), name.to_owned()])
        {
            pending.push(&document["components"][section][name]);
        }
    }
    found
}
