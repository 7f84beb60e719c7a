//! Renders the index of the admin API reference, one page per resource, and the page of shared types.

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::resources::{self, RESOURCES};
use super::schemas::Schemas;
use super::{cell, entries};
use crate::routes::all;

const GENERATED: &str = "<!-- Generated from src/api and src/admin/routes/reference. \
                         Update it with `WRITE_SCHEMAS=1 cargo test -p quorumgate-admin routes`. -->";
const INTRODUCTION: &str = include_str!("introduction.md");
const GATEWAY: &str = include_str!("gateway.yaml");

/// A call and its recorded response. `tests/e2e/repository/admin_api.rs` replays all of them in order.
#[derive(Deserialize)]
struct Example {
    /// The heading under which the example is shown, such as `POST /v1/keys`.
    section: String,
    command: String,
    /// Raw, to keep the order of the fields.
    response: Box<RawValue>,
}

/// The text of each page, with its path from the root of the repository.
pub(super) fn render(document: &Value) -> Vec<(String, String)> {
    let schemas = Schemas::new(document);
    let mut examples: Vec<Example> =
        serde_json::from_str(include_str!("examples.json")).expect("valid examples");
    let mut index = format!("# Admin API\n\n{GENERATED}\n\n{INTRODUCTION}\n```yaml\n{GATEWAY}```\n");
    let mut pages = Vec::new();

    for resource in RESOURCES {
        let file = format!("admin-api/{}.md", resource.name);
        let mut contents = "| Operation | Role | Description |\n|---|---|---|\n".to_owned();
        let mut sections = String::new();
        for operation in all().into_iter().map(|route| route.description) {
            if resources::of(operation.path).name != resource.name {
                continue;
            }

            let heading = format!("{} {}", operation.method, operation.path);
            let described = &document["paths"][operation.path][operation.method.as_str().to_lowercase()];
            let role = operation.role;
            let summary = cell(&described["summary"]);
            contents += &format!("| [`{heading}`](#{}) | {role} | {summary} |\n", anchor(&heading));

            sections += &format!("\n## `{heading}`\n\n{summary} {}\n", cell(&described["description"]));
            sections += &take_examples(&mut examples, &heading);
            sections += &tables(&schemas, described, operation.status.as_str());
        }

        let title = resource.title;
        let purpose = resource.purpose;
        index += &format!("\n## {title}\n\n{}", contents.replace("](#", &format!("]({file}#")));
        let page = format!(
            "# Admin API: {title}\n\n{GENERATED}\n\n{purpose}\n\n\
             The [overview](../admin-api.md) covers authentication, errors and the configuration that the \
             examples use.\n\n\
             {contents}{sections}"
        );
        pages.push((format!("docs/reference/{file}"), page));
    }

    let definitions: String = schemas.shared_types().map(|shared| schemas.definition(&shared)).collect();
    let types = format!(
        "# Admin API: Types\n\n{GENERATED}\n\n\
         These types occur in several requests or responses of the [admin API](../admin-api.md).\n{definitions}"
    );
    pages.push(("docs/reference/admin-api/types.md".to_owned(), types));

    index += "\n## Errors\n\nErrors are problem documents (RFC 9457). After a 504, the change may or may not \
              have been made.\n";
    index += &take_examples(&mut examples, "Errors");
    index += &schemas.body(&document["components"]["schemas"]["ProblemDetails"], false);
    pages.push(("docs/reference/admin-api.md".to_owned(), index));

    assert!(examples.is_empty(), "examples.json names the unknown section {}", examples[0].section);
    pages
}

fn anchor(heading: &str) -> String {
    heading.to_lowercase().replace(' ', "-").replace(['/', '{', '}', '.'], "")
}

/// Renders the examples of a section, and removes them from the list.
fn take_examples(examples: &mut Vec<Example>, section: &str) -> String {
    let mut text = String::new();
    for example in examples.iter().filter(|example| example.section == section) {
        // In its file, a response is indented by two levels.
        let response = example.response.get().replace("\n    ", "\n");
        text += &format!("\n```sh\n{}\n```\n\n```json\n{response}\n```\n", example.command);
    }

    examples.retain(|example| example.section != section);
    text
}

/// The parameters, the request body and the successful response of an operation.
fn tables<'a>(schemas: &Schemas<'a>, operation: &'a Value, status: &str) -> String {
    let mut text = schemas.parameters(operation);

    let request = &operation["requestBody"];
    let optional = if request["required"] == true { "" } else { ", optional" };
    for (media_type, content) in entries(&request["content"]) {
        text += &format!("\n**Request body** (`{media_type}`{optional})\n");
        let body = schemas.body(&content["schema"], true);
        let is_repeated = !body.is_empty() && text.contains(&body);
        text += if is_repeated { "\nThe same fields as above.\n" } else { &body };
    }

    for (media_type, content) in entries(&operation["responses"][status]["content"]) {
        text += &format!("\n**Response {status}** (`{media_type}`)\n");
        text += &schemas.body(&content["schema"], false);
    }
    text
}
