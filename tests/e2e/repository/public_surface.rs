//! Everything that programs could rely on in the previous release is still there, unless `removed.txt` lists
//! it: commands and flags, configuration keys, admin API routes and fields, metrics and problem types.
//!
//! Each test lists one part of this build's surface and compares it with a list in `data/released`. See
//! `released.rs` for how a new release is recorded.

mod billing;
mod flags;
mod released;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use message::rejection::ProblemType;
use serde_json::{Value, json};

use crate::support::{self, Cluster, GATEWAY, TIMEOUT, request, wait_until};

const RECORD_FOR: Duration = Duration::from_secs(15);

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn document(path: &str) -> Value {
    let text = std::fs::read_to_string(root().join(path)).expect(path);
    serde_json::from_str(&text).expect(path)
}

#[test]
fn released_commands_and_flags_are_accepted() {
    flags::assert_accepted(root(), "flags", env!("CARGO_BIN_EXE_quorumgate"));
}

/// Adds the path of each key that `schema` permits, and each word that it permits as a value.
fn add_schema_keys(whole: &Value, schema: &Value, path: &str, found: &mut BTreeSet<String>) {
    let mut descend = |schema: &Value, path: &str| add_schema_keys(whole, schema, path, found);
    if let Some(pointer) = schema["$ref"].as_str() {
        descend(whole.pointer(&pointer[1..]).expect("references are local"), path);
    }
    for choice in ["anyOf", "oneOf", "allOf"].iter().filter_map(|key| schema[key].as_array()).flatten() {
        descend(choice, path);
    }
    for (keyword, suffix) in [("items", "[]"), ("additionalProperties", ".*")] {
        if schema[keyword].is_object() {
            descend(&schema[keyword], &format!("{path}{suffix}"));
        }
    }
    for (key, schema) in schema["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{key}");
        add_schema_keys(whole, schema, &path, found);
        found.insert(path);
    }
    let words = schema["enum"].as_array().into_iter().flatten().chain([&schema["const"]]);
    found.extend(words.filter_map(Value::as_str).map(|word| format!("{path} = {word}")));
}

#[test]
fn released_configuration_and_plan_keys_exist() {
    let mut found = BTreeSet::new();
    for (name, folder) in
        [("gateway", "config"), ("node", "config"), ("plan", "simulation"), ("expect", "simulation")]
    {
        let schema = document(&format!("{folder}/schema/{name}.schema.json"));
        add_schema_keys(&schema, &schema, name, &mut found);
    }
    released::assert_kept(root(), "keys", &found);
}

#[test]
fn released_routes_parameters_and_request_fields_exist() {
    let api = document("config/schema/admin.openapi.json");
    let mut found = BTreeSet::new();
    for (path, operations) in api["paths"].as_object().into_iter().flatten() {
        for (method, operation) in operations.as_object().expect("operations by method") {
            let route = format!("{} {path}", method.to_uppercase());
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let names = parameters.filter_map(|parameter| parameter["name"].as_str());
            found.extend(names.map(|name| format!("{route} parameter {name}")));
            for (media_type, body) in operation["requestBody"]["content"].as_object().into_iter().flatten() {
                add_schema_keys(&api, &body["schema"], &format!("{route} {media_type} "), &mut found);
            }
            found.insert(route);
        }
    }
    released::assert_kept(root(), "requests", &found);
}

#[test]
fn released_problem_types_exist() {
    let found = ProblemType::ALL.iter().map(|problem| problem.slug().to_owned()).collect();
    released::assert_kept(root(), "problem-types", &found);
}

fn add_fields(value: &Value, path: &str, found: &mut BTreeSet<String>) {
    for (key, value) in value.as_object().into_iter().flatten() {
        let path = format!("{path}.{key}");
        add_fields(value, &path, found);
        found.insert(path);
    }
    for item in value.as_array().into_iter().flatten() {
        add_fields(item, &format!("{path}[]"), found);
    }
}

/// Calls the admin API and adds the fields of a successful response.
fn call(cluster: &Cluster, route: &str, body: &str, found: &mut BTreeSet<String>) {
    let (method, target) = route.split_once(' ').expect("a method and a target");
    let mut headers = vec![("accept", "application/json")];
    if body.starts_with('{') {
        headers.push(("content-type", "application/json"));
    }
    let response = request(cluster.nodes[0].admin, method, target, &headers, body).expect("the node runs");
    if (200..300).contains(&response.status) {
        let body = serde_json::from_str(&response.body).unwrap_or_default();
        add_fields(&body, &format!("{route} "), found);
        found.insert(route.to_owned());
    }
}

/// Adds each metric and each of its labels.
fn add_metrics(cluster: &Cluster, found: &mut BTreeSet<String>) {
    for line in cluster.admin(0, "/metrics").body.lines() {
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            found.insert(declared.to_owned());
        } else if !line.starts_with('#')
            && let Some((name, labels)) = line.split_once('{')
        {
            let labels = labels.split('"').step_by(2).filter_map(|label| label.strip_suffix('='));
            found.extend(labels.map(|label| format!("{name} label {}", label.trim_start_matches(','))));
        }
    }
}

/// Reports and metrics lag behind the traffic. Repeats `observe` until it returns that nothing is missing, or
/// for a fixed time when a release is recorded.
fn observe_until_complete(observe: impl FnMut() -> bool) {
    let timeout = if released::recording().is_some() { RECORD_FOR } else { TIMEOUT };
    // The caller reports what is missing.
    let _ = support::poll(timeout, observe);
}

/// Routes whose traffic makes the metrics and reports of optional features appear.
const FEATURES: &str = "  - {name: split, match: {path: /split}, \
                        split: {by: request, branches: [{upstream: echo, weight: 1}, \
                        {upstream: hasty, weight: 1}]}, access: public}
  - {name: mirrored, match: {path: /mirrored}, upstream: echo, mirror: {upstream: hasty, percentage: 100%}, \
     access: public}
  - {name: old, match: {path: /old}, upstream: echo, access: {issuers: [dev], scopes: []}, \
     lifecycle: {version: v1, deprecated: 2020-01-01}}
";
/// A route that the last revision adds.
const SLO_ROUTE: &str = "  - {name: watched, match: {path: /watched}, upstream: echo, access: public, \
    slo: {availability: 99%}}\n";

/// Called last, because it stops a node.
const LEAVE: &str = "POST /v1/cluster/leave";

const READS: [&str; 16] = [
    "GET /readyz",
    "GET /v1/status",
    "GET /v1/overview",
    "GET /v1/events",
    "GET /v1/requests",
    "GET /v1/upstreams",
    "GET /v1/versions",
    "GET /v1/config",
    "GET /v1/revisions",
    "GET /v1/tenants",
    "GET /v1/tenants/acme",
    "GET /v1/keys",
    "GET /v1/revocations",
    "GET /v1/operators",
    "GET /v1/audit",
    "GET /livez",
];

#[test]
fn released_response_fields_and_metrics_appear() {
    // given a cluster that has used each part of the admin API
    let gateway = format!("{GATEWAY}{FEATURES}");
    let cluster = Cluster::start(3, &gateway);
    let gateway = gateway.replace("@UPSTREAM@", &cluster.upstream.address.to_string());
    let changed = gateway.replace("100/s", "200/s");
    let tenants = json!({"acme": {"limits": {"plenty": "50/s"}}, "gone": {"limits": {"plenty": "9/s"}}});
    let mut fields = BTreeSet::new();
    for (route, body) in [
        ("POST /v1/config?dry_run=true", changed.clone()),
        ("POST /v1/config", changed),
        ("POST /v1/config/rollback?revision=1", String::new()),
        ("POST /v1/config?confirm_within=1h", gateway.replace("100/s", "300/s")),
        ("POST /v1/config/confirm", String::new()),
        (
            "POST /v1/upstreams/nobody/drained",
            json!({"endpoint": "http://127.0.0.1:1", "drained": false}).to_string(),
        ),
        ("POST /v1/keys", json!({"name": "kept", "tenant": "acme", "scopes": ["read"]}).to_string()),
        ("POST /v1/keys", json!({"name": "gone"}).to_string()),
        ("POST /v1/keys/kept/rotate", json!({"overlap": "1h"}).to_string()),
        ("DELETE /v1/keys/gone", String::new()),
        ("POST /v1/tenants", json!({"tenants": tenants}).to_string()),
        ("DELETE /v1/tenants/gone", String::new()),
        ("POST /v1/revocations", json!({"subject": "mallory"}).to_string()),
        ("POST /v1/operators", json!({"name": "kept", "role": "owner"}).to_string()),
        ("POST /v1/operators", json!({"name": "gone", "role": "viewer"}).to_string()),
        ("DELETE /v1/operators/gone", String::new()),
        ("POST /v1/config?confirm_within=1h", format!("{gateway}{SLO_ROUTE}")),
    ] {
        call(&cluster, route, &body, &mut fields);
    }

    // when clients send traffic, and reports and metrics catch up with it
    let token = cluster.token("acme", &["orders:read"]);
    let mut metrics = BTreeSet::new();
    observe_until_complete(|| {
        for path in ["/orders", "/many", "/dead", "/split", "/mirrored", "/old", "/watched", "/missing"] {
            cluster.get(0, path, Some(&token));
        }
        for route in READS {
            call(&cluster, route, "", &mut fields);
        }
        add_metrics(&cluster, &mut metrics);
        let mut missing = released::missing(root(), "responses", &fields);
        missing.extend(released::missing(root(), "metrics", &metrics));
        released::recording().is_none() && missing.iter().all(|name| name.starts_with(LEAVE))
    });

    // It is rejected during an election.
    wait_until("the leave operation starts", || {
        call(&cluster, LEAVE, &json!({"node": "node-3"}).to_string(), &mut fields);
        fields.contains(LEAVE)
    });

    // then
    released::assert_kept(root(), "responses", &fields);
    released::assert_kept(root(), "metrics", &metrics);
}
