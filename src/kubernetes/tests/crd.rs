//! The chart's schema of a RoutePolicy follows the declarations of a route. `WRITE_SCHEMAS=1` regenerates it.
//!
//! If a CRD does not list a key, the API server drops that key for every client that does not request strict
//! validation. A misspelled restriction would then vanish. So the schema keeps unknown keys, and the CEL
//! rules of an admission policy reject them.

use std::path::Path;

use serde_json::{Map, Value, json};

use crate::condition::items;
use crate::policy::KEYS;

/// As a JSON Schema.
fn policy_spec() -> Value {
    let gateway = config::schema::gateway();
    let route = &gateway["properties"]["routes"]["items"]["properties"];
    let upstream = &gateway["properties"]["upstreams"]["additionalProperties"]["properties"];
    let declared = |key: &str| route.get(key).or(upstream.get(key)).expect("a declared key").clone();
    let mut properties: Map<_, _> = KEYS.into_iter().map(|key| (key.to_owned(), declared(key))).collect();

    // `cache_for: 0` is valid, and is not a string.
    properties["forward_auth"]["properties"]["cache_for"].as_object_mut().expect("a schema").remove("type");
    json!({"type": "object", "properties": properties})
}

/// The subset that a CRD allows, which has no alternative types.
fn structural(schema: &Value) -> Value {
    // Otherwise the API server drops a key without a value, which the controller must report.
    let mut result = json!({"nullable": true});
    for key in ["type", "description", "minimum", "maximum", "maxItems"] {
        if let Some(value) = schema.get(key) {
            result[key] = value.clone();
        }
    }
    if schema["enum"][0].is_string() {
        result["type"] = "string".into();
        result["enum"] = schema["enum"].clone();
    }

    for (key, property) in schema["properties"].as_object().into_iter().flatten() {
        result["properties"][key] = structural(property);
    }
    match result["type"].as_str() {
        Some("array") => result["items"] = structural(&schema["items"]),
        Some("object") | None => result["x-kubernetes-preserve-unknown-fields"] = true.into(),
        Some(_) => {}
    }
    result
}

/// For each section within `schema`: a CEL expression that is false if `value` has an unknown key there, and
/// its message.
fn key_rules(schema: &Value, value: &str, path: &str) -> Vec<(String, String)> {
    let mut rules = Vec::new();
    let alternatives = items(&schema["anyOf"]);
    if alternatives.iter().filter(|it| it["type"] == "object").count() <= 1 {
        rules.extend(alternatives.iter().flat_map(|alternative| key_rules(alternative, value, path)));
    }

    if let Some(item) = schema.get("items") {
        for (rule, message) in key_rules(item, "item", &format!("{path}[]")) {
            rules.push((format!("type({value}) != list || {value}.all(item, {rule})"), message));
        }
    }

    let Some(properties) = schema["properties"].as_object() else { return rules };
    let keys = Vec::from_iter(properties.keys().map(String::as_str));
    rules.push((
        format!("type({value}) != map || {value}.all(key, key in ['{}'])", keys.join("', '")),
        format!("{path} has an unknown key. Its keys are {}.", keys.join(", ")),
    ));
    for (key, property) in properties {
        for (rule, message) in key_rules(property, &format!("{value}['{key}']"), &format!("{path}.{key}")) {
            rules.push((format!("type({value}) != map || !('{key}' in {value}) || {rule}"), message));
        }
    }
    rules
}

#[test]
fn the_schema_of_a_route_policy_matches_the_declarations() {
    let spec = policy_spec();
    let rules = key_rules(&spec, "variables.spec", "spec").into_iter();
    let validations: Value =
        rules.map(|(expression, message)| json!({"expression": expression, "message": message})).collect();
    let generated = json!({"properties": structural(&spec)["properties"], "validations": validations});
    let expected = format!("{generated:#}\n");

    let folder = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let path = Path::new(&folder).join("../../config/deploy/helm/files/routepolicy-spec.json");
    if std::env::var_os("WRITE_SCHEMAS").is_some() {
        std::fs::write(&path, &expected).expect("a writable file");
    }
    let found = std::fs::read_to_string(&path).expect("a readable file");
    assert!(found == expected, "{} is out of date; see the top of this file", path.display());
}
