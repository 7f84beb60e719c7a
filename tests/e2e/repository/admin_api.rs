//! Runs the `curl` examples of the admin API reference in order, and compares the responses with the
//! documented ones.

use std::fs;
use std::process::Command;

use serde::Deserialize;
use serde_json::{Value, json};

use super::tidy::root;
use crate::support::{Cluster, ok, wait_until};

const FIRST_REVISION: &str = "
upstreams: {shop: {endpoints: [\"http://@UPSTREAM@\"]}}
routes: [{name: shop, match: {path: /}, upstream: shop, access: {api_keys: true}}]
";

const CREATE_CERTIFICATE: &str = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
    -keyout shop.key -out shop.crt -days 90 -subj /CN=shop.example.com \
    -addext subjectAltName=DNS:shop.example.com -addext basicConstraints=CA:FALSE";

/// The last words of the names of fields that differ between runs: times, secrets, hashes and the local user.
const VOLATILE: &[&str] =
    &["ms", "at", "period", "start", "end", "key", "token", "id", "version", "fingerprint", "by"];

#[derive(Deserialize)]
struct Example {
    section: String,
    command: String,
    response: Value,
}

/// Whether `actual` has every documented field with its value. A volatile field only needs the same type.
fn agrees(name: &str, documented: &Value, actual: &Value) -> bool {
    let is_volatile = VOLATILE.iter().any(|word| name.rsplit('_').next() == Some(*word));
    match (documented, actual) {
        (Value::Object(documented), Value::Object(actual)) => documented
            .iter()
            .all(|(name, value)| actual.get(name).is_some_and(|found| agrees(name, value, found))),
        // Warnings depend on the date, such as how soon a period ends.
        (Value::Array(_), Value::Array(_)) if name == "warnings" => true,
        (Value::Array(documented), Value::Array(actual)) => {
            documented.len() == actual.len()
                && documented.iter().zip(actual).all(|(value, found)| agrees(name, value, found))
        }
        (Value::String(_), Value::String(_)) | (Value::Number(_), Value::Number(_)) if is_volatile => true,
        _ => documented == actual,
    }
}

fn shell(cluster: &Cluster, command: &str) -> String {
    let output = Command::new("sh")
        .arg("-c")
        .arg(command.replace("127.0.0.1:9101", &cluster.nodes[0].admin.to_string()))
        .env("no_proxy", "127.0.0.1")
        .current_dir(cluster.folder.path())
        .output()
        .expect("the shell starts");
    ok(&output)
}

#[test]
#[ignore = "needs curl, jq and openssl"]
fn every_example_gets_its_documented_response() {
    let sources = root().join("src/admin/routes/reference");
    let text = fs::read_to_string(sources.join("examples.json")).expect("a readable file");
    let examples: Vec<Example> = serde_json::from_str(&text).expect("valid examples");

    let cluster = Cluster::start(1, FIRST_REVISION);
    fs::copy(sources.join("gateway.yaml"), cluster.folder.path().join("gateway.yaml")).expect("copied");
    shell(&cluster, CREATE_CERTIFICATE);

    for Example { section, command, response } in examples {
        let call = || -> Result<(), String> {
            let body = shell(&cluster, &command);
            let actual: Value = serde_json::from_str(&body).unwrap_or_default();
            if agrees("", &response, &actual) { Ok(()) } else { Err(body) }
        };

        if section.starts_with("GET ") {
            wait_until(&format!("{section} responds as in examples.json"), call);
        } else if let Err(body) = call() {
            panic!("{section} responded with\n{body}\nbut examples.json has\n{response}");
        }
    }
}

#[test]
fn a_response_may_differ_in_a_time_but_not_in_an_amount_or_a_missing_field() {
    let documented = json!([{"at_ms": 1, "amount": "5"}]);
    assert!(agrees("", &documented, &json!([{"at_ms": 2, "amount": "5"}])));
    assert!(!agrees("", &documented, &json!([{"at_ms": 1, "amount": "6"}])));
    assert!(!agrees("", &documented, &json!([{"amount": "5"}])));
}
