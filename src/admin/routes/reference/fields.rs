//! Renders parameters and JSON schemas as Markdown tables, with one row for each nested field.

use serde_json::Value;

use super::{cell, entries};

/// A recursive schema would otherwise overflow the stack.
const PATH_BYTES_MAX: usize = 200;

/// The schemas of the OpenAPI document, by name.
pub(super) struct Schemas<'a>(pub(super) &'a Value);

struct Field {
    name: String,
    types: Vec<String>,
    is_required: bool,
    description: String,
}

fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn alternatives(schema: &Value) -> impl Iterator<Item = &Value> {
    elements(&schema["anyOf"]).chain(elements(&schema["oneOf"]))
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
        let mut text = String::new();
        let description = self.description(schema);
        if !description.is_empty() {
            text += &format!("\n{description}\n");
        }

        let mut fields = Vec::new();
        self.collect(schema, "", is_request, &mut fields);
        if !fields.is_empty() {
            text += "\n| Field | Type | Description |\n|---|---|---|\n";
        }
        for Field { name, types, is_required, description } in fields {
            let required = if is_required { " (required)" } else { "" };
            text += &format!("| `{name}`{required} | {} | {description} |\n", join_types(&types));
        }
        text
    }

    fn resolve(&self, schema: &'a Value) -> &'a Value {
        match schema["$ref"].as_str().and_then(|target| target.rsplit('/').next()) {
            Some(name) => self.0.get(name).expect("the document has the referenced schema"),
            None => schema,
        }
    }

    fn description(&self, schema: &'a Value) -> String {
        cell(schema.get("description").unwrap_or(&self.resolve(schema)["description"]))
    }

    /// The types or the literal values that a schema allows.
    fn types(&self, schema: &'a Value) -> Vec<String> {
        let schema = self.resolve(schema);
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

    /// Appends the fields below `path`. A field that several alternatives share gets one row.
    fn collect(&self, schema: &'a Value, path: &str, marks_required: bool, fields: &mut Vec<Field>) {
        assert!(path.len() <= PATH_BYTES_MAX, "the schema of {path} is recursive");

        for (key, property) in entries(&schema["properties"]) {
            let name = child_path(path, key);
            let types = self.types(property);
            if let Some(index) = fields.iter().position(|field| field.name == name) {
                fields[index].types.extend(types);
            } else {
                let is_required = marks_required
                    && elements(&schema["required"]).any(|it| it.as_str() == Some(key.as_str()));
                let description = self.description(property);
                fields.push(Field { name: name.clone(), types, is_required, description });
            }
            self.collect(property, &name, marks_required, fields);
        }

        if schema.get("$ref").is_some() {
            self.collect(self.resolve(schema), path, marks_required, fields);
        }
        if let Some(items) = schema.get("items") {
            self.collect(items, &format!("{path}[]"), marks_required, fields);
        }
        if let Some(values) = schema.get("additionalProperties") {
            self.collect(values, &child_path(path, "*"), marks_required, fields);
        }

        // What one alternative requires, another may omit.
        for alternative in alternatives(schema) {
            self.collect(alternative, path, false, fields);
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

    let table = Schemas(&named).body(&body, true);

    assert!(table.contains("| `events` (required) | array of object or null |"), "{table}");
    assert!(table.contains("| `events[].kind` | `\"up\"` or `\"down\"` |"), "{table}");
}
