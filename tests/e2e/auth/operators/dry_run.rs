//! A request for a dry run changes nothing, whatever the operation and the spelling.

use std::assert_matches;

use serde_json::Value;

use super::wait_for_audit;
use crate::support::{Cluster, Response, request};

/// Every object is named `acme`, so that one value fits every path parameter.
const GATEWAY: &str = "
upstreams: {acme: {endpoints: ['127.0.0.1:1', '127.0.0.1:2']}}
quotas: {acme: {key: tenant, limit: 100, period: month}}
routes: [{name: acme, match: {path: /}, upstream: acme, access: {api_keys: true}, quotas: [acme]}]
";

const VALID: &[&str] = &["dry_run=true", "dry%5Frun=%74rue"];
const MISSPELLED: &[&str] = &[
    "dry_run",
    "dry_run=",
    "dry_run=1",
    "dry_run=True",
    "dry_run=%FF",
    "dry-run=true",
    "dryRun=All",
    "DRY_RUN=true",
    "dry_run%5B%5D=true",
    "dry_run=false&dry_run=true",
    "dry_run=true&dry_run=false",
];

fn send(cluster: &Cluster, method: &str, target: &str, body: &str) -> Response {
    request(cluster.nodes[0].admin, method, target, &[], body).expect("the node runs")
}

/// A body with which the operation would change [`state`].
fn body_for(id: &str) -> &'static str {
    match id {
        "applyConfig" => GATEWAY,
        "setTenants" | "updateTenants" => r#"{"tenants": {"acme": {"limits": {"acme": "7"}}}}"#,
        "updateTenant" => r#"{"limits": {"acme": "7"}}"#,
        "createKey" => r#"{"name": "new"}"#,
        "importKeys" => {
            r#"{"keys": [{"name": "new", "sha256": "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="}]}"#
        }
        "addOperator" => r#"{"name": "new", "role": "viewer"}"#,
        "grantQuota" => r#"{"id": "new", "key": {"tenant": "acme"}, "amount": "5"}"#,
        "revoke" => r#"{"tenant": "acme"}"#,
        "drainEndpoint" => r#"{"endpoint": "127.0.0.1:1", "drained": true}"#,
        _ => "",
    }
}

fn state(cluster: &Cluster) -> [Value; 7] {
    ["revisions", "tenants", "tenants/acme", "keys", "operators", "grants", "revocations"].map(|resource| {
        let response = cluster.admin(0, &format!("/v1/{resource}"));
        assert_eq!(response.status, 200, "{resource}: {response:?}");
        let mut listed = response.json();
        listed["quorum"] = Value::Null;
        listed["view_age_ms"] = Value::Null;
        listed
    })
}

/// Requests a dry run of one operation of the OpenAPI document in every way.
fn request_dry_runs(cluster: &Cluster, method: &str, path: &str, operation: &Value) {
    let id = operation["operationId"].as_str().expect("an ID").trim_end_matches("Legacy");
    let parameters = operation["parameters"].as_array().expect("a list");
    let has_dry_run = parameters.iter().any(|parameter| parameter["name"] == "dry_run");
    let path = path.replace("{name}", "acme").replace("{id}", "acme");
    let required = if id == "rollBackConfig" { "revision=1&" } else { "" };
    let call = |query: &str, body: &str| send(cluster, method, &format!("{path}?{required}{query}"), body);

    for query in VALID.iter().chain(MISSPELLED) {
        let (status, text) = match (has_dry_run, VALID.contains(query)) {
            (true, true) => (200, ""),
            (true, false) => (400, "send `dry_run=true` once"),
            (false, _) => (422, "has no dry run"),
        };
        let response = call(query, body_for(id));
        assert!(response.status == status && response.body.contains(text), "{id}?{query}: {response:?}");
    }

    for body in [r#"{"dry_run": true}"#, "dry_run=true"] {
        let response = call("", body);
        assert_matches!(response.status, 400 | 422, "{id} with {body}: {response:?}");
    }
}

#[test]
fn a_cookie_key_rotation_ignores_a_body_that_requests_no_dry_run() {
    let cluster = Cluster::start(1, GATEWAY);

    for body in ["null", r#"{"reason": "leaked"}"#, r#"{"dry_run": false}"#, r#"{"dry_run": 0}"#] {
        let response = send(&cluster, "POST", "/v1/cluster/cookie-key/rotate", body);
        assert_eq!(response.status, 200, "{body}: {response:?}");
    }
}

#[test]
fn an_operation_without_a_dry_run_makes_the_change_for_each_spelling_of_no() {
    let cluster = Cluster::start(1, GATEWAY);

    for (index, no) in ["False", "0", "no", "off"].into_iter().enumerate() {
        let body = format!(r#"{{"name": "key-{index}"}}"#);
        let response = send(&cluster, "POST", &format!("/v1/keys?dry_run={no}"), &body);
        assert_eq!(response.status, 200, "{no}: {response:?}");
        cluster.wait(0, "/v1/keys", "the key", |response| response.body.contains(&format!("key-{index}")));
    }
}

#[test]
fn no_request_for_a_dry_run_changes_anything() {
    // given two revisions, a tenant, an API key and an operator
    let cluster = Cluster::start(1, GATEWAY);
    cluster.activate(&GATEWAY.replace("limit: 100", "limit: 200"));
    for (method, path, body) in [
        ("PATCH", "/v1/tenants/acme", r#"{"limits": {"acme": "500"}}"#),
        ("POST", "/v1/keys", r#"{"name": "acme", "tenant": "acme"}"#),
        ("POST", "/v1/operators", r#"{"name": "acme", "role": "viewer"}"#),
    ] {
        let response = send(&cluster, method, &format!("{path}?dry_run=false"), body);
        assert_eq!(response.status, 200, "{path}: {response:?}");
    }
    cluster.wait(0, "/v1/operators", "the operator", |response| response.body.contains("acme"));
    let before = state(&cluster);

    // when a dry run of every operation that writes is requested, then nothing changes
    let document = cluster.admin(0, "/v1/openapi.json").json();
    let mut tried = 0;
    for (path, operations) in document["paths"].as_object().expect("there are paths") {
        for (method, operation) in operations.as_object().expect("there are operations") {
            if method != "get" {
                request_dry_runs(&cluster, &method.to_uppercase(), path, operation);
                assert_eq!(state(&cluster), before, "{method} {path}");
                tried += 1;
            }
        }
    }
    assert!(tried >= 37, "only {tried} were tried");
    wait_for_audit(&cluster, "has no dry run");

    // and reads ignore the parameter, and `false` makes the change
    assert_eq!(cluster.admin(0, "/v1/operators?dry_run=true").status, 200);
    assert_eq!(send(&cluster, "DELETE", "/v1/keys/acme?dry_run=false&other=1", "").status, 200);
    cluster.wait(0, "/v1/keys", "no key", |response| !response.body.contains("acme"));
}
