//! Generates the admin API reference page and the committed OpenAPI document, and checks that both are up to date.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use super::{all, openapi};

const INTRODUCTION: &str = "\
# Admin API

<!-- Generated from src/api. Update it with `WRITE_SCHEMAS=1 cargo test -p quorumgate-control admin::routes`. -->

Every node serves the admin API, and any node accepts changes. The CLI is a client of it. The same information is available as an
[OpenAPI document](../../config/schema/admin.openapi.json), from which clients can be generated.

```sh
curl http://127.0.0.1:9101/v1/keys
curl http://127.0.0.1:9101/v1/keys -d '{\"name\": \"ci\", \"tenant\": \"acme\"}'
```

- **Authentication.** The loopback listener needs no credentials. The remote listener requires TLS and an operator's token or client
  certificate, with at least the role given below. See [access control](../operate/access-control.md).
- **Changes.** The response is sent once a change is active on every node. `unconfirmed` lists the nodes that did not acknowledge it.
- **Errors** are [`ProblemDetails`](#problemdetails) with the media type `application/problem+json`. After a 504, the change may or
  may not have been made.
- **Request bodies** are limited to 4 MiB for configurations and tenant imports, and to 64 KiB otherwise.
- **Not listed here:** the health checks `/livez`, `/readyz`, `/readyz/tokens` and `/readyz/startup`, and the console with its event stream
  `/v1/overview/live`. See [monitoring](../operate/monitoring.md).
";

fn document() -> Value {
    serde_json::to_value(openapi()).expect("the document serializes")
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// One line that is safe in a table cell.
fn cell(text: &Value) -> String {
    text.as_str().unwrap_or_default().replace('\n', " ").replace('|', "\\|")
}

fn type_name(schema: &Value) -> String {
    let alternatives = |names: Vec<String>| names.join(" or ");
    if let Some(name) = schema["$ref"].as_str().and_then(|target| target.rsplit('/').next()) {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    if let Some(variants) = schema.get("anyOf").or_else(|| schema.get("oneOf")) {
        return alternatives(items(variants).map(type_name).collect());
    }
    if let Some(values) = schema.get("enum") {
        return alternatives(items(values).map(|value| format!("`{value}`")).collect());
    }
    if let Some(value) = schema.get("const") {
        return format!("`{value}`");
    }
    let named = |name: &Value| match name.as_str() {
        Some("array") if schema["items"].is_object() => format!("array of {}", type_name(&schema["items"])),
        Some("object") if schema["additionalProperties"].is_object() => {
            format!("map of {}", type_name(&schema["additionalProperties"]))
        }
        Some("object") if schema["properties"].is_object() => {
            let fields: Vec<&str> = entries(&schema["properties"]).map(|(name, _)| name.as_str()).collect();
            format!("`{{{}}}`", fields.join(", "))
        }
        name => name.unwrap_or("any").to_owned(),
    };
    match &schema["type"] {
        Value::Array(names) => alternatives(names.iter().map(named).collect()),
        name => named(name),
    }
}

fn table(heading: &str, rows: &[String]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    format!("\n| {heading} | Type | Description |\n| --- | --- | --- |\n{}", rows.concat())
}

fn row(name: &str, is_required: bool, schema: &Value, description: &Value) -> String {
    let required = if is_required { " (required)" } else { "" };
    format!("| `{name}`{required} | {} | {} |\n", type_name(schema), cell(description))
}

fn field_rows(object: &Value, marks_required: bool) -> Vec<String> {
    let is_required =
        |name: &str| marks_required && items(&object["required"]).any(|required| required == name);
    entries(&object["properties"])
        .map(|(name, field)| row(name, is_required(name), field, &field["description"]))
        .collect()
}

fn operation_section(title: &str, operation: &Value) -> String {
    let mut section =
        format!("\n### `{title}`\n\n{} {}\n", cell(&operation["summary"]), cell(&operation["description"]));
    let in_query = items(&operation["parameters"]).filter(|parameter| parameter["in"] == "query");
    let rows: Vec<String> = in_query
        .map(|it| row(&cell(&it["name"]), it["required"] == true, &it["schema"], &it["description"]))
        .collect();
    section += &table("Query parameter", &rows);
    for (media_type, body) in entries(&operation["requestBody"]["content"]) {
        if media_type != "application/json" {
            let description = cell(&body["schema"]["description"]);
            section += format!("\nRequest body: `{media_type}`. {description}").trim_end();
            section += "\n";
        }
        section += &table("Body field", &field_rows(&body["schema"], true));
    }
    for (status, response) in entries(&operation["responses"]).filter(|(status, _)| *status != "default") {
        let bodies = entries(&response["content"]).map(|(media_type, body)| match media_type.as_str() {
            "application/json" => type_name(&body["schema"]),
            _ => format!("`{media_type}`"),
        });
        section += &format!("\nResponse {status}: {}.\n", bodies.collect::<Vec<_>>().join(" or "));
    }
    section
}

fn page(document: &Value) -> String {
    let mut page = format!("{INTRODUCTION}\n## Operations\n");
    for operation in all().into_iter().map(|route| route.description) {
        let described = &document["paths"][operation.path][operation.method.as_str().to_lowercase()];
        page += &operation_section(&format!("{} {}", operation.method, operation.path), described);
    }
    page += "\n## Response types\n";
    for (name, schema) in entries(&document["components"]["schemas"]) {
        page += &format!("\n### {name}\n");
        if schema["description"].is_string() {
            page += &format!("\n{}\n", cell(&schema["description"]));
        }
        match field_rows(schema, false).as_slice() {
            [] => page += &format!("\nType: {}.\n", type_name(schema)),
            rows => page += &table("Field", rows),
        }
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
