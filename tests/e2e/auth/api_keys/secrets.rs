//! Neither the secret of an API key nor a JWT is recorded, wherever a request has it.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::{GATEWAY, run};
use crate::support::{Cluster, Upstream, assert_fails, request, until_decided, wait_until};

const IMPORTED: &str = "sk_live_0123456789abcdefghij";
const JWT: &str = "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhbm4ifQ.c2lnbmF0dXJl";
/// Also a valid name, path parameter and message, so that a request fails only because of its secret.
const FILLER: &str = "1";

/// One request to the admin API.
struct Probe {
    target: String,
    body: String,
    caller: String,
}

fn resolved<'d>(document: &'d Value, schema: &'d Value) -> &'d Value {
    let target = schema["$ref"].as_str().and_then(|target| document.pointer(target.trim_start_matches('#')));
    target.unwrap_or(schema)
}

/// Values for `schema` that have `secret` in one place each, and in each other required field a filler.
fn bodies(document: &Value, schema: &Value, secret: &str) -> Vec<Value> {
    let schema = resolved(document, schema);
    let mut found = vec![json!(secret)];

    let variants = ["anyOf", "oneOf", "allOf"].into_iter().filter_map(|key| schema[key].as_array()).flatten();
    for variant in variants.filter(|variant| variant["type"] != "null") {
        found.extend(bodies(document, variant, secret));
    }
    if schema["items"].is_object() {
        found.extend(bodies(document, &schema["items"], secret).into_iter().map(|item| json!([item])));
    }
    if schema["additionalProperties"].is_object() || schema["additionalProperties"] == true {
        found.push(json!({secret: FILLER}));
        let values = bodies(document, &schema["additionalProperties"], secret);
        found.extend(values.into_iter().map(|value| json!({FILLER: value})));
    }

    let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let filled: Value = required.map(|name| (name, FILLER)).collect();
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        for value in bodies(document, property, secret) {
            let mut body = filled.clone();
            body[name] = value;
            found.push(body);
        }
    }
    found
}

fn probes(document: &Value, path: &str, operation: &Value, secret: &str) -> Vec<Probe> {
    let with_parameter = |value: &str| match path.split_once('{').zip(path.split_once('}')) {
        Some(((before, _), (_, after))) => format!("{before}{value}{after}"),
        None => path.to_owned(),
    };
    let probe = |target: String, body: String| Probe { target, body, caller: "anna".to_owned() };
    let target = with_parameter(FILLER);

    let mut probes = Vec::new();
    // The client of these tests cannot read a download.
    if operation["operationId"] != "createBackup" {
        probes.push(Probe { caller: secret.to_owned(), ..probe(target.clone(), String::new()) });
    }
    if path.contains('{') {
        probes.push(probe(with_parameter(secret), String::new()));
        probes.push(probe(with_parameter(&secret.replace('_', "%5F")), String::new()));
    }

    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let names = parameters.filter(|it| it["in"] == "query").filter_map(|it| it["name"].as_str());
    probes.extend(names.map(|name| probe(format!("{target}?{name}={secret}"), String::new())));

    // Another test covers a configuration.
    let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
    if schema.is_object() && operation["operationId"] != "applyConfig" {
        let mut bodies = Vec::from_iter(bodies(document, schema, secret).iter().map(Value::to_string));
        bodies.sort_unstable();
        bodies.dedup();
        probes.extend(bodies.into_iter().map(|body| probe(target.clone(), body)));
    }
    probes
}

/// The files below `folder` that contain `text`.
fn files_with(folder: &Path, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).expect("a readable folder") {
        let path = entry.expect("a readable entry").path();
        if path.is_dir() {
            found.extend(files_with(&path, text));
        } else if fs::read(&path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text)) {
            found.push(path.display().to_string());
        }
    }
    found
}

#[test]
fn a_secret_in_any_field_of_any_operation_reaches_no_log_record_or_backup() {
    // given a generated secret, an imported one and a JWT
    let cluster = Cluster::start(1, GATEWAY);
    let admin = cluster.nodes[0].admin;
    let (generated, _) = run(&cluster, "key create ci --tenant acme");
    let import = json!({"name": "old", "tenant": "acme", "key": IMPORTED}).to_string();
    assert_eq!(request(admin, "POST", "/v1/keys", &[], &import).expect("it runs").status, 200);

    // when each is sent in every parameter and field that the OpenAPI document has
    let document = cluster.admin(0, "/v1/openapi.json").json();
    let mut count = 0;
    for (path, operations) in document["paths"].as_object().expect("paths") {
        for (method, operation) in operations.as_object().expect("operations") {
            let probes =
                [generated.as_str(), IMPORTED, JWT].map(|secret| probes(&document, path, operation, secret));
            for Probe { target, body, caller } in probes.into_iter().flatten() {
                let headers = [(api::operators::CALLER_HEADER, caller.as_str())];
                request(admin, &method.to_uppercase(), &target, &headers, &body).expect("it responds");
                count += 1;
            }
        }
    }
    assert!(count > 400, "only {count} requests");

    // then no response shows them, and no file has them: neither the log, the data directory nor a backup
    run(&cluster, "cluster backup cluster.backup");
    let lists = ["audit", "revocations", "keys", "tenants", "operators", "grants", "revisions", "events"];
    let shown = lists.map(|list| cluster.admin(0, &format!("/v1/{list}")).body).concat();
    assert!(shown.contains("name=ci token=(redacted)") || shown.contains("name=ci secret=(redacted)"));
    assert!(files_with(cluster.folder.path(), "acme").iter().any(|file| file.ends_with("cluster.backup")));
    for random_part in [&generated[3..], &IMPORTED[8..], &JWT[21..]] {
        assert!(!shown.contains(random_part) && !cluster.log(0).contains(random_part));
        assert_eq!(files_with(cluster.folder.path(), random_part), [""; 0]);
    }
}

#[test]
fn an_imported_secret_in_a_path_reaches_no_log_or_trace() {
    // given a node that logs and traces every request, and a secret that looks like ordinary words
    const WORDS: &str = "correct-horse-battery";
    let collector = Upstream::responding("{}");
    let traces = format!("traces: {{url: \"http://{}/v1/traces\", sample_rate: 100%}}\n", collector.address);
    let cluster = Cluster::start_with(1, GATEWAY, &format!("access_log: {{file: access.log}}\n{traces}"));
    let import = json!({"name": "old", "key": WORDS, "scopes": ["orders"]}).to_string();
    assert_eq!(
        request(cluster.nodes[0].admin, "POST", "/v1/keys", &[], &import).expect("it runs").status,
        200
    );

    // when it is in the path of a rejected and of a forwarded request
    assert_eq!(cluster.get(0, &format!("/nowhere/{WORDS}"), None).status, 404);
    assert_eq!(until_decided(|| cluster.get(0, &format!("/orders/{WORDS}/7"), Some(WORDS))).status, 200);

    // then each record has the path without it
    let access_log = || fs::read_to_string(cluster.folder.path().join("access.log")).unwrap_or_default();
    let spans = || collector.requests().concat();
    wait_until("both are recorded", || {
        access_log().contains("/orders/.../7") && spans().contains("url.full")
    });
    for records in [access_log(), spans(), cluster.admin(0, "/v1/requests").body] {
        assert!(records.contains("/nowhere/...") && !records.contains(WORDS), "{records}");
    }
}

#[test]
fn a_short_imported_secret_in_a_path_reaches_no_log() {
    // given a key as short as those of another gateway
    const SHORT: &str = "zq-key1";
    let cluster = Cluster::start_with(1, GATEWAY, "access_log: {file: access.log}\n");
    let import = json!({"name": "old", "key": SHORT, "scopes": ["orders"], "migrate": true}).to_string();
    assert_eq!(
        request(cluster.nodes[0].admin, "POST", "/v1/keys", &[], &import).expect("it runs").status,
        200
    );

    // when it is joined to other characters of its client's path, or is in the path instead of a header
    assert_eq!(until_decided(|| cluster.get(0, &format!("/orders/bot{SHORT}x/7"), Some(SHORT))).status, 200);
    assert_eq!(cluster.get(0, &format!("/orders/{SHORT}/8"), None).status, 401);

    // then
    let access_log = || fs::read_to_string(cluster.folder.path().join("access.log")).unwrap_or_default();
    wait_until("both are logged", || {
        ["/orders/bot...x/7", "/orders/.../8"].iter().all(|path| access_log().contains(path))
    });
    for records in [access_log(), cluster.admin(0, "/v1/requests").body] {
        assert!(!records.contains(SHORT), "{records}");
    }
}

#[test]
fn a_configuration_stores_no_new_secret_of_the_cluster() {
    // given a secret that was imported after a revision had stored it
    let cluster = Cluster::start(1, GATEWAY);
    let with_comment = |text: &str, limit| format!("{GATEWAY}# {text}\n").replace("1000", limit);
    cluster.activate(&with_comment(IMPORTED, "2000"));
    let import = json!({"name": "old", "key": IMPORTED}).to_string();
    assert_eq!(
        request(cluster.nodes[0].admin, "POST", "/v1/keys", &[], &import).expect("it runs").status,
        200
    );

    // then it blocks no change
    let applied = cluster.apply(&with_comment(IMPORTED, "3000"));
    let warnings = String::from_utf8_lossy(&applied.stderr);
    assert!(applied.status.success() && warnings.contains("the secret of API key old"), "{applied:?}");

    // but any other secret does
    for (command, described) in [
        ("key create ci", "the secret of API key ci"),
        ("operator add anna --role owner", "the token of operator anna"),
    ] {
        let (secret, _) = run(&cluster, command);
        assert_fails(&cluster.apply(&with_comment(&format!("{IMPORTED} {secret}"), "4000")), described);
        assert!(!run(&cluster, "show").0.contains(&secret));
    }
}

#[test]
fn an_imported_secret_in_its_own_name_or_after_a_prefix_is_not_recorded() {
    let cluster = Cluster::start(1, GATEWAY);
    let send = |method, body: Value| {
        request(cluster.nodes[0].admin, method, "/v1/keys", &[], &body.to_string()).expect("it runs")
    };
    let hash_of = |secret| auth::api_key::hash(secret).0.map(|byte| format!("{byte:02x}")).concat();
    let sha256 = hash_of(IMPORTED);

    for (method, body) in [
        ("POST", json!({"name": IMPORTED, "key": IMPORTED})),
        ("POST", json!({"name": "a", "tenant": IMPORTED, "sha256": sha256})),
        ("PATCH", json!({"keys": [{"name": format!("key-{IMPORTED}"), "sha256": sha256}]})),
        ("PATCH", json!({"keys": [{"name": "a", "scopes": [IMPORTED], "sha256": sha256}]})),
    ] {
        let response = send(method, body);
        assert!(response.body.contains("the secret that it imports"), "{response:?}");
    }
    assert_eq!(send("POST", json!({"name": "demo", "key": "demo"})).status, 422);
    assert_eq!(send("POST", json!({"name": "demo", "key": "demo", "migrate": true})).status, 200);
    let keys = json!([{"name": "b", "sha256": hash_of("test")}, {"name": "c", "tenant": "test", "sha256": hash_of("other")}]);
    assert_eq!(
        send("PATCH", json!({"keys": keys})).status,
        200,
        "a short secret may be another key's tenant"
    );
    assert_eq!(send("POST", json!({"name": "old", "tenant": "acme", "key": IMPORTED})).status, 200);

    for prefix in ["key-", "old_api_key_"] {
        let suspended =
            cluster.run(&["tenant", "suspend", "acme", "--reason", &format!("{prefix}{IMPORTED}")]);
        assert_fails(&suspended, "the secret of API key old");
    }

    // The secret stays known after its revoked key is deleted.
    run(&cluster, &format!("revoke --token {IMPORTED}"));
    run(&cluster, "key delete old");
    assert_fails(&cluster.run(&["revoke", "--token", IMPORTED]), "revoked earlier");

    assert!(!cluster.log(0).contains(IMPORTED));
    assert_eq!(files_with(cluster.folder.path(), IMPORTED), [""; 0]);
}
