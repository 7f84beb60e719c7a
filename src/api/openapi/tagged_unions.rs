//! Describes a struct with a flattened enum as one object, in which the fields of the variants are optional.
//!
//! The derived schema has `oneOf` beside `properties`. That is valid, but client generators then drop the
//! common fields, or emit code that fails.

use serde_json::{Map, Value, json};

/// `schemas` are the named schemas of the document.
pub(super) fn merge_all(mut schemas: Map<String, Value>) -> Map<String, Value> {
    let named = schemas.clone();
    for schema in schemas.values_mut() {
        if schema.get("properties").is_some()
            && let Some(Value::Array(variants)) = schema.as_object_mut().and_then(|it| it.remove("oneOf"))
        {
            for variant in &variants {
                add_variant(schema, variant, &named);
            }
        }
    }
    schemas
}

fn add_variant(schema: &mut Value, variant: &Value, named: &Map<String, Value>) {
    let referenced = variant["$ref"].as_str().and_then(|target| named.get(target.rsplit('/').next()?));
    let parts = std::iter::once(variant).chain(referenced);
    for (name, property) in parts.filter_map(|part| part["properties"].as_object()).flatten() {
        match property.get("const") {
            Some(value) => {
                add_tag_value(schema, name, value, variant["description"].as_str().unwrap_or_default())
            }
            None => schema["properties"][name] = property.clone(),
        }
    }
}

/// An enum's tag cannot have a doc comment, so the description of each variant explains its value.
fn add_tag_value(schema: &mut Value, name: &str, value: &Value, meaning: &str) {
    if schema["properties"].get(name).is_none() {
        schema["properties"][name] = json!({"type": "string"});
        push(&mut schema["required"], json!(name));
    }

    let tag = &mut schema["properties"][name];
    let description = format!("{} `{value}`: {meaning}", tag["description"].as_str().unwrap_or_default());
    tag["description"] = json!(description.trim_start());
    push(&mut tag["enum"], value.clone());
}

fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        _ => *list = Value::Array(vec![item]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitoring::EVENTS;
    use crate::openapi::OpenApi;

    #[test]
    fn an_event_is_one_object_with_the_fields_of_all_kinds() {
        let document = OpenApi::new([EVENTS.description()]);
        let event = &document.components.schemas["TimelineEvent"];

        assert_eq!(event.get("oneOf"), None);
        assert_eq!(event["required"], json!(["at_ms", "ended_ms", "alone", "kind"]));
        assert_eq!(event["properties"]["kind"]["enum"][2], "trouble");
        assert!(event["properties"]["term"].is_object() && event["properties"]["severity"].is_object());
    }
}
