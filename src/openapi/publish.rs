//! The document that clients see: without its internal parts, and with the responses and headers that the
//! gateway adds.

mod internal;

use config::contract::Mode;
use config::response::RateLimitHeaders;
use config::route::Route;
use config::units::UnixS;
use serde_json::{Map, Value, json};

use super::bundle::entry;
use super::key_order::KeyOrder;
use super::{Api, Findings, Operation, members};

const PROBLEM: &str = "GatewayProblem";

/// Holds the place of `servers` while the document is written.
const SERVERS: &str = "\0servers";

/// The public form of the document `json`: the JSON before the value of `servers`, and the JSON after it.
/// `route_of` returns the route that serves an operation, and `default_headers` are the top-level
/// `rate_limit_headers`.
pub fn public_document<'r>(
    json: &str,
    default_headers: RateLimitHeaders,
    route_of: impl Fn(&Operation<'_>) -> Option<&'r Route>,
) -> [String; 2] {
    let mut document: Value = serde_json::from_str(json).unwrap_or_default();
    let mut order = KeyOrder::read(json);
    internal::remove_internal(&mut document, &mut order);

    let api = Api::read(&document, &mut Findings::default());
    let edit = |operation: &Operation<'_>| {
        let route = route_of(operation)?;
        // A shared response is copied into the operation.
        for (_, response) in Findings::default().entries(operation.at.get("responses")) {
            if let Some(source) = api.resolve(response.clone(), &mut Findings::default()) {
                *order.at(&response.pointer) = order.at(&source.pointer).clone();
            }
        }
        Some((operation.at.pointer.clone(), annotated(&api, operation, route, default_headers)))
    };
    let edits: Vec<(String, Value)> = api.operations.iter().filter_map(edit).collect();
    for (pointer, edited) in edits {
        if let Some(operation) = document.pointer_mut(&pointer) {
            *operation = edited;
        }
    }

    *entry(entry(entry(&mut document, "components"), "schemas"), PROBLEM) = problem_schema();
    *entry(&mut document, "servers") = SERVERS.into();
    let text = order.write(&document);
    let (before, after) =
        text.split_once(&json!(SERVERS).to_string()).expect("the placeholder was just inserted");
    [before.to_owned(), after.to_owned()]
}

fn problem_schema() -> Value {
    let text = json!({"type": "string"});
    let error =
        json!({"type": "object", "properties": {"in": text, "name": text, "pointer": text, "detail": text}});
    json!({
        "type": "object",
        "description": "An error of the gateway (RFC 9457).",
        "required": ["type", "title", "status"],
        "properties": {
            "type": text, "title": text, "status": {"type": "integer"}, "detail": text, "request_id": text,
            "errors": {"type": "array", "items": error},
            "violated-policies": {"type": "array", "items": text},
        },
    })
}

/// The operation with the responses, headers and dates that `route` adds.
fn annotated(
    api: &Api<'_>,
    operation: &Operation<'_>,
    route: &Route,
    default_headers: RateLimitHeaders,
) -> Value {
    let responses = members(&operation.at.value["responses"]);
    let mut responses: Map<_, _> =
        responses.map(|(status, response)| (status.to_owned(), api.follow(response).clone())).collect();
    add_gateway_responses(&mut responses, operation, route);
    add_gateway_headers(&mut responses, route, default_headers);

    let mut edited = operation.at.value.clone();
    *entry(&mut edited, "responses") = responses.into();

    let Some(lifecycle) = &route.lifecycle else { return edited };
    if let Some(date) = lifecycle.deprecated {
        edited["deprecated"] = true.into();
        edited["x-deprecated-at"] = rfc3339(date);
    }
    if let Some(date) = lifecycle.sunset {
        edited["x-sunset"] = rfc3339(date);
    }
    edited
}

fn add_gateway_responses(responses: &mut Map<String, Value>, operation: &Operation<'_>, route: &Route) {
    let is_enforced = route.contract.as_ref().is_some_and(|contract| contract.mode == Mode::Enforce);
    let is_protected = route.access.credentials().is_some();
    let is_limited = !route.charges.is_empty();
    let has_body = !operation.body.content.is_empty();
    let has_security = operation.security.iter().any(|requirement| !requirement.schemes.is_empty());

    for (status, description, applies) in [
        ("400", "The request is invalid.", is_enforced && (has_body || !operation.parameters.is_empty())),
        ("401", "The credential is missing or invalid.", is_protected),
        ("403", "The credential meets no security requirement.", is_enforced && is_protected && has_security),
        ("415", "The media type is not supported.", is_enforced && has_body),
        ("429", "A rate limit or a quota is exhausted.", is_limited),
    ] {
        if applies {
            let response = responses.entry(status).or_insert_with(|| json!({"description": description}));
            let schema = json!({"schema": {"$ref": format!("#/components/schemas/{PROBLEM}")}});
            add(entry(response, "content"), "application/problem+json", schema);
        }
    }
}

fn add_gateway_headers(responses: &mut Map<String, Value>, route: &Route, default_headers: RateLimitHeaders) {
    let is_protected = route.access.credentials().is_some();
    let is_limited = !route.charges.is_empty();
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
                let header = json!({"description": description, "schema": {"type": "string"}});
                add(entry(response, "headers"), name, header);
            }
        }
    }
}

/// Keeps what the document already defines.
fn add(object: &mut Value, key: &str, value: Value) {
    if !members(object).any(|(known, _)| known.eq_ignore_ascii_case(key)) {
        *entry(object, key) = value;
    }
}

fn rfc3339(date: UnixS) -> Value {
    config::date::rfc3339(u64::from(date) * 1_000).into()
}
