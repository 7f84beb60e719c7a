//! Renders parameters and JSON schemas as Markdown tables, with one row for each nested field. A shared type
//! is a link instead.

use serde_json::Value;

use super::schemas::{Schemas, SharedType, alternatives};
use super::{cell, elements, entries};

/// A recursive schema would otherwise overflow the stack.
const PATH_BYTES_MAX: usize = 200;

/// The fields of one body or shared type.
#[derive(Default)]
struct Table<'a> {
    /// The shared types whose fields it has at its top level.
    included: Vec<&'a str>,
    fields: Vec<Field>,
}

struct Field {
    name: String,
    types: Vec<String>,
    is_required: bool,
    description: String,
}

fn child_path(parent: &str, name: &str) -> String {
    if parent.is_empty() { name.to_owned() } else { format!("{parent}.{name}") }
}

fn join_types(types: &[String]) -> String {
    let mut distinct: Vec<&str> = Vec::new();
    for name in types {
        if !distinct.contains(&name.as_str()) {
            distinct.push(name.as_str());
        }
    }
    if distinct.is_empty() { "any".to_owned() } else { distinct.join(" or ") }
}

fn paragraph(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("\n{text}\n") }
}

fn link(shared_type: &str) -> String {
    format!("[`{shared_type}`](types.md#{})", shared_type.to_lowercase())
}

impl Table<'_> {
    fn render(self) -> String {
        let mut text = String::new();
        if !self.fields.is_empty() {
            text += "\n| Field | Type | Description |\n|---|---|---|\n";
        }
        for Field { name, types, is_required, description } in &self.fields {
            let required = if *is_required { " (required)" } else { "" };
            text += &format!("| `{name}`{required} | {} | {description} |\n", join_types(types));
        }

        if !self.included.is_empty() {
            let links: Vec<String> = self.included.into_iter().map(link).collect();
            let label = if self.fields.is_empty() { "Type" } else { "Alternative type" };
            text += &paragraph(&format!("{label}: {}.", join_types(&links)));
        }
        text
    }
}

impl<'a> Schemas<'a> {
    /// The table of an operation's path and query parameters. Empty if it has none.
    pub(super) fn parameters(&self, operation: &'a Value) -> String {
        let mut rows = String::new();
        for parameter in elements(&operation["parameters"]) {
            let schema = &parameter["schema"];
            let name = cell(&parameter["name"]);
            let required = if parameter["required"] == true { " (required)" } else { "" };
            let location = cell(&parameter["in"]);
            let types = join_types(&self.types(schema));
            let description = cell(parameter.get("description").unwrap_or(&schema["description"]));
            rows += &format!("| `{name}`{required} | {location} | {types} | {description} |\n");
        }

        if rows.is_empty() {
            return rows;
        }
        format!("\n| Parameter | In | Type | Description |\n|---|---|---|---|\n{rows}")
    }

    /// The description and the fields of a body. Only a request marks its required fields.
    pub(super) fn body(&self, schema: &'a Value, is_request: bool) -> String {
        let mut table = Table::default();
        self.collect(schema, "", is_request, &mut table);
        paragraph(&self.description(schema)) + &table.render()
    }

    /// The section of a shared type.
    pub(super) fn definition(&self, shared: &SharedType<'a>) -> String {
        let mut text = format!("\n## `{}`\n", shared.name);
        text += &paragraph(&self.description(shared.schema));

        let types = join_types(&self.own_types(shared.schema));
        if types != "object" {
            text += &paragraph(&format!("Type: {types}."));
        }

        let mut table = Table::default();
        self.collect_own(shared.schema, "", shared.is_in_request, &mut table);
        text + &table.render()
    }

    fn description(&self, schema: &'a Value) -> String {
        cell(schema.get("description").unwrap_or(&self.resolve(schema)["description"]))
    }

    /// The link to a shared type, or else the types or the literal values that a schema allows.
    fn types(&self, schema: &'a Value) -> Vec<String> {
        let schema = self.resolve(schema);
        match self.shared_name(schema) {
            Some(name) => vec![link(name)],
            None => self.own_types(schema),
        }
    }

    fn own_types(&self, schema: &'a Value) -> Vec<String> {
        let literals = elements(&schema["enum"]).chain(schema.get("const"));
        let mut types: Vec<String> = literals.map(|value| format!("`{value}`")).collect();
        for alternative in alternatives(schema) {
            types.extend(self.types(alternative));
        }
        if !types.is_empty() {
            return types;
        }

        let values = &schema["additionalProperties"];
        for name in elements(&schema["type"]).filter_map(Value::as_str).chain(schema["type"].as_str()) {
            types.push(match name {
                "array" => self.collection_type("array", &schema["items"]),
                "object" if values.is_object() => self.collection_type("map", values),
                _ => name.to_owned(),
            });
        }
        types
    }

    fn collection_type(&self, collection: &str, element: &'a Value) -> String {
        let types = join_types(&self.types(element));
        if types.contains(' ') {
            format!("{collection} of ({types})")
        } else {
            format!("{collection} of {types}")
        }
    }

    /// Appends the fields below `path`, except those of shared types.
    fn collect(&self, schema: &'a Value, path: &str, marks_required: bool, table: &mut Table<'a>) {
        match self.shared_name(schema) {
            Some(name) if path.is_empty() => table.included.push(name),
            // The row of `path` links to the type.
            Some(_) => {}
            None => self.collect_own(schema, path, marks_required, table),
        }
    }

    /// Appends the fields below `path`. A field that several alternatives share gets one row.
    fn collect_own(&self, schema: &'a Value, path: &str, marks_required: bool, table: &mut Table<'a>) {
        assert!(path.len() <= PATH_BYTES_MAX, "the schema of {path} is recursive");

        for (key, property) in entries(&schema["properties"]) {
            let name = child_path(path, key);
            let types = self.types(property);
            if let Some(index) = table.fields.iter().position(|field| field.name == name) {
                table.fields[index].types.extend(types);
            } else {
                let is_required = marks_required
                    && elements(&schema["required"]).any(|it| it.as_str() == Some(key.as_str()));
                let description = self.description(property);
                table.fields.push(Field { name: name.clone(), types, is_required, description });
            }
            self.collect(property, &name, marks_required, table);
        }

        if schema.get("$ref").is_some() {
            self.collect(self.resolve(schema), path, marks_required, table);
        }
        if let Some(items) = schema.get("items") {
            self.collect(items, &format!("{path}[]"), marks_required, table);
        }
        if let Some(values) = schema.get("additionalProperties") {
            self.collect(values, &child_path(path, "*"), marks_required, table);
        }

        // What one alternative requires, another may omit.
        for alternative in alternatives(schema) {
            self.collect(alternative, path, false, table);
        }
    }
}

#[test]
fn a_table_follows_references_and_merges_alternatives() {
    let named = serde_json::json!({"Event": {"oneOf": [
        {"type": "object", "properties": {"kind": {"const": "up"}}, "required": ["kind"]},
        {"type": "object", "properties": {"kind": {"const": "down"}}}
    ]}});
    let body = serde_json::json!({"required": ["events"], "properties": {
        "events": {"type": ["array", "null"], "items": {"$ref": "#/components/schemas/Event"}}
    }});
    let document = serde_json::json!({"components": {"schemas": named}});

    let table = Schemas::new(&document).body(&body, true);

    assert!(table.contains("| `events` (required) | array of object or null |"), "{table}");
    assert!(table.contains("| `events[].kind` | `\"up\"` or `\"down\"` |"), "{table}");
}

#[test]
fn a_type_that_occurs_twice_is_a_link_and_has_one_definition() {
    // given a type that a request copies and a response refers to
    let key = serde_json::json!({"type": "object", "properties": {"tenant": {"type": "string"}}});
    let request = serde_json::json!({"properties": {"key": key}});
    let response = serde_json::json!({"$ref": "#/components/schemas/Key"});
    let document = serde_json::json!({
        "components": {"schemas": {"Key": key}},
        "paths": {"/keys": {"post": {
            "requestBody": {"content": {"application/json": {"schema": request}}},
            "responses": {"200": {"content": {"application/json": {"schema": response}}}}
        }}}
    });

    let schemas = Schemas::new(&document);

    assert!(schemas.body(&request, true).ends_with("| `key` | [`Key`](types.md#key) |  |\n"));
    assert_eq!(schemas.body(&response, false), "\nType: [`Key`](types.md#key).\n");
    let definitions: String = schemas.shared_types().map(|shared| schemas.definition(&shared)).collect();
    assert_eq!(definitions.matches("| `tenant` | string |").count(), 1, "{definitions}");
}
