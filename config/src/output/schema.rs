//! JSON Schemas of the gateway configuration and the node file, for editors. They validate individual values.
//! Constraints between sections are checked only by [`crate::gateway::parse`] and [`crate::node::parse`].
//!
//! The generated files are in `config/schema/`; `config/tests/schema.rs` checks and regenerates them.

use serde_json::{Map, Value, json};

use crate::section::OWN_NAME;
use crate::shape::{Key, Presence, Shape};
use crate::{configuration, node};

const DRAFT: &str = "https://json-schema.org/draft/2020-12/schema";

/// The schema of the gateway configuration.
pub fn gateway() -> Value {
    document("quorumgate: gateway configuration", file(&configuration::keys()))
}

/// The schema of the node file.
pub fn node() -> Value {
    document("quorumgate: node file", file(&node::keys()))
}

/// Turns `schema` into a top-level document with a title.
pub fn document(title: &str, mut schema: Value) -> Value {
    schema["$schema"] = DRAFT.into();
    schema["title"] = title.into();
    schema
}

/// A map with these keys and no others.
pub fn object<const N: usize>(required: &[&str], fields: [(&str, Value, &str); N]) -> Value {
    let mut properties = Map::new();
    for (name, mut schema, description) in fields {
        schema["description"] = description.into();
        properties.insert(name.to_owned(), schema);
    }
    json!({"type": "object", "properties": properties, "required": required, "additionalProperties": false})
}

/// The schema of the `tenants` section.
pub fn tenants() -> Value {
    let keys = configuration::keys().into_iter().find(|key| key.name == "tenants");
    keys.map_or_default(|key| value(&key.shape))
}

/// A non-empty string.
pub fn text() -> Value {
    json!({"type": "string", "minLength": 1})
}

/// An integer from `low` to `high`, inclusive.
pub fn integer(low: u64, high: u64) -> Value {
    json!({"type": "integer", "minimum": low, "maximum": high})
}

/// A rate such as `100/s`.
pub fn rate() -> Value {
    json!({"type": "string", "pattern": "^[0-9]+[ A-Za-z]*(/[ 0-9.A-Za-z]+| per [ 0-9.A-Za-z]+|rp[smh])$"})
}

fn file(keys: &[Key]) -> Value {
    with_extensions(section(keys))
}

/// Makes an object the top level of a file, which may also name its schema and hold anchors.
pub fn with_extensions(mut schema: Value) -> Value {
    schema["patternProperties"] = json!({"^(\\$schema$|x-)": {"description": "Ignored."}});
    schema
}

fn section(keys: &[Key]) -> Value {
    let mut properties = Map::new();
    let mut required = Vec::new();
    let mut one_of = Vec::new();
    for key in keys.iter().filter(|key| key.name != OWN_NAME) {
        let mut property = value(&key.shape);
        let about = key.about.trim();
        property["description"] = match key.presence {
            Presence::Required | Presence::OneOf | Presence::Optional("") => about.into(),
            Presence::Default(default) => format!("{about} Default: {default}.").into(),
            Presence::Optional(without) => format!("{about} Default: {without}.").into(),
        };
        properties.insert(key.name.to_owned(), property);

        match key.presence {
            Presence::Required => required.push(key.name),
            Presence::OneOf => one_of.push(json!({"required": [key.name]})),
            Presence::Default(_) | Presence::Optional(_) => {}
        }
    }

    let mut schema = json!({
        "type": "object",
        "properties": properties,
        "required": required,
        "additionalProperties": false,
    });
    if !one_of.is_empty() {
        schema["oneOf"] = one_of.into();
    }
    schema
}

fn value(shape: &Shape) -> Value {
    match shape {
        Shape::Boolean => json!({"type": "boolean"}),
        Shape::Number(low, high) => {
            // Bounds beyond `i64` are of no use to editors.
            let end = |end: &i128| i64::try_from(*end).unwrap_or(i64::MAX);
            json!({"type": "integer", "minimum": end(low), "maximum": end(high)})
        }
        Shape::Decimal => {
            let text = json!({"type": "string", "pattern": "^[0-9][0-9_]*(\\.[0-9]+)?$"});
            json!({"anyOf": [{"type": "number", "minimum": 0}, text]})
        }
        Shape::Numbers(numbers) => json!({"enum": numbers}),
        Shape::Duration(..) => json!({"type": "string", "pattern": "^([0-9]+(\\.[0-9]+)? ?[A-Za-z]+ ?)+$"}),
        Shape::Size(..) => {
            let text = json!({"type": "string", "pattern": "^[0-9]+(\\.[0-9]+)? ?[A-Za-z]*$"});
            json!({"anyOf": [{"type": "integer", "minimum": 0}, text]})
        }
        Shape::Text { pattern: "", .. } => json!({"type": "string"}),
        Shape::Text { pattern, .. } => json!({"type": "string", "pattern": pattern}),
        Shape::Words(words) => json!({"enum": words}),
        Shape::List { item, len: (least, most), or_text } => {
            let item = value(item);
            let list = json!({"type": "array", "items": item, "minItems": least, "maxItems": most});
            if *or_text { json!({"anyOf": [item, list]}) } else { list }
        }
        Shape::Map { name, value: inner, len: (least, most) } => json!({
            "type": "object",
            "propertyNames": value(name),
            "additionalProperties": value(inner),
            "minProperties": least,
            "maxProperties": most,
        }),
        Shape::Section(keys) => section(keys),
        Shape::Either(shapes) => json!({"anyOf": shapes.iter().map(value).collect::<Vec<_>>()}),
        Shape::Named(_, shape) => value(shape),
    }
}
