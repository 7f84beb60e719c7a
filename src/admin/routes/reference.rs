//! Generates the admin API reference page and the committed OpenAPI document, and checks that both are up to date.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use super::{all, openapi};

const INTRODUCTION: &str = "\
# Admin API

<!-- Generated from src/api. Update it with `WRITE_SCHEMAS=1 cargo test -p quorumgate-admin routes`. -->

Every node serves the admin API, and any node accepts changes. The CLI is a client of it. This page lists the operations. The
[OpenAPI document](../../config/schema/admin.openapi.json) describes their parameters, bodies and responses.

```sh
curl http://127.0.0.1:9101/v1/keys
curl http://127.0.0.1:9101/v1/keys -d '{\"name\": \"ci\", \"tenant\": \"acme\"}'
```

- **Authentication.** The loopback listener needs no credentials. The remote listener requires TLS and an operator's token or client
  certificate, with at least the role given below. See [access control](../operate/access-control.md).
- **Changes.** The response is sent once a change is active on every node. `unconfirmed` lists the nodes that did not acknowledge it.
- **Errors** are problem documents (RFC 9457). After a 504, the change may or
  may not have been made.
- **Not listed here:** the health checks `/livez`, `/readyz`, `/readyz/tokens` and `/readyz/startup`, and the console with its event stream
  `/v1/overview/live`. See [monitoring](../operate/monitoring.md).
";

fn document() -> Value {
    serde_json::to_value(openapi()).expect("the document serializes")
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// One line that is safe in a table cell.
fn cell(text: &Value) -> String {
    text.as_str().unwrap_or_default().replace('\n', " ").replace('|', "\\|")
}

fn page(document: &Value) -> String {
    let mut page = format!("{INTRODUCTION}\n| Operation | Role | Description |\n|---|---|---|\n");
    for operation in all().into_iter().map(|route| route.description) {
        let described = &document["paths"][operation.path][operation.method.as_str().to_lowercase()];
        let role = super::required_role(operation.method, operation.path);
        page += &format!(
            "| `{} {}` | {role} | {} |\n",
            operation.method,
            operation.path,
            cell(&described["summary"])
        );
    }
    page
}

#[test]
fn the_openapi_document_and_the_reference_page_are_up_to_date() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let document = document();
    let json = serde_json::to_string_pretty(&document).expect("the document serializes") + "\n";
    for (file, expected) in
        [("config/schema/admin.openapi.json", json), ("docs/reference/admin-api.md", page(&document))]
    {
        let path = root.join(file);
        if std::env::var_os("WRITE_SCHEMAS").is_some() {
            std::fs::write(&path, &expected).expect("the file is writable");
        }
        let is_current = std::fs::read_to_string(&path).is_ok_and(|found| found == expected);
        assert!(is_current, "{file} is out of date: run this test with WRITE_SCHEMAS=1");
    }
}

#[test]
fn every_operation_has_a_unique_id_and_a_named_json_response() {
    let document = document();
    let mut ids = BTreeSet::new();
    for (path, operation) in
        entries(&document["paths"]).flat_map(|(path, item)| entries(item).map(move |(_, it)| (path, it)))
    {
        let id = cell(&operation["operationId"]);
        assert!(id.chars().all(|char| char.is_ascii_alphanumeric()) && ids.insert(id), "{path}");
        for (_, response) in entries(&operation["responses"]) {
            let Some(json) = response["content"].get("application/json") else { continue };
            let name = json["schema"]["$ref"].as_str().and_then(|target| target.rsplit('/').next());
            assert!(name.is_some_and(|name| document["components"]["schemas"][name].is_object()), "{path}");
        }
    }
}

#[test]
fn an_alias_requires_the_same_role_as_its_path() {
    for operation in all().into_iter().map(|route| route.description) {
        let role = |path| super::required_role(operation.method, path);
        assert_eq!(
            role(operation.alias.unwrap_or(operation.path)),
            role(operation.path),
            "{}",
            operation.path
        );
    }
}
