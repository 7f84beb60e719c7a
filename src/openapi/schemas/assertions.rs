//! Reads the keywords that contain no schemas, including the spellings of older drafts and common mistakes
//! with one evident meaning.

use std::collections::BTreeSet;

use serde_json::{Map, Number, Value};

use crate::{elements, members};

pub(crate) const TYPES: [&str; 7] = ["array", "boolean", "integer", "null", "number", "object", "string"];
const VALIDATED_FORMATS: &str = "int32 int64 byte date date-time time duration email hostname ipv4 ipv6 uri \
    uri-reference uri-template iri iri-reference json-pointer relative-json-pointer regex uuid";

/// Whether a keyword describes a value without constraining it.
pub(super) fn is_annotation(keyword: &str, value: &Value) -> bool {
    match keyword {
        "title" | "summary" | "description" | "default" | "example" | "examples" | "deprecated"
        | "readOnly" => true,
        "writeOnly" | "xml" | "externalDocs" | "contentMediaType" | "contentEncoding" | "contentSchema" => {
            true
        }
        "$schema" | "$id" | "$anchor" | "$dynamicAnchor" | "$recursiveAnchor" | "$comment" | "$defs"
        | "definitions" => true,
        "format" => matches!(value.as_str(), Some("" | "float" | "double" | "password" | "binary")),
        _ => keyword.starts_with("x-"),
    }
}

/// The value of an assertion as JSON Schema 2020-12 spells it, apart from [boolean
/// bounds](convert_boolean_bounds).
///
/// # Errors
/// What was expected instead, or `None` if the validator does not know the keyword or the format.
pub(super) fn read(keyword: &str, value: &Value) -> Result<Value, Option<&'static str>> {
    let (read, expected) = match keyword {
        "const" => return Ok(value.clone()),
        "format" if VALIDATED_FORMATS.split(' ').any(|known| value == known) => return Ok(value.clone()),
        "exclusiveMinimum" | "exclusiveMaximum" if value.is_boolean() => return Ok(value.clone()),
        "type" => (types(value), "a JSON type"),
        "enum" => (value.is_array().then(|| value.clone()), "a list"),
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" => (number(value), "a number"),
        "multipleOf" => (number(value).filter(|step| step.as_f64() > Some(0.0)), "a positive number"),
        "minLength" | "maxLength" | "minItems" | "maxItems" | "minContains" | "maxContains"
        | "minProperties" | "maxProperties" => {
            let is_count =
                |limit: &Value| limit.as_f64().is_some_and(|count| count >= 0.0 && count.fract() == 0.0);
            (number(value).filter(is_count), "a non-negative integer")
        }
        "uniqueItems" => (boolean(value).map(Value::from), "true or false"),
        "required" => (names(value), "a list of property names"),
        "dependentRequired" => (lists_of_names(value), "a map of lists of property names"),
        _ => return Err(None),
    };
    read.ok_or(Some(expected))
}

pub(super) fn boolean(value: &Value) -> Option<bool> {
    value.as_bool().or_else(|| value.as_str()?.to_ascii_lowercase().parse().ok())
}

fn number(value: &Value) -> Option<Value> {
    value.as_number().cloned().or_else(|| value.as_str()?.parse::<Number>().ok()).map(Value::Number)
}

/// Without duplicates. YAML reads an unquoted `200` or `null` as another type.
pub(super) fn names(value: &Value) -> Option<Value> {
    let name = |item: &Value| match item {
        Value::String(name) => Some(name.clone()),
        Value::Array(_) | Value::Object(_) => None,
        scalar => Some(scalar.to_string()),
    };
    let items = if value.is_string() { std::slice::from_ref(value) } else { value.as_array()? };
    let mut names: Vec<String> = items.iter().map(name).collect::<Option<_>>()?;
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    Some(names.into())
}

fn lists_of_names(value: &Value) -> Option<Value> {
    if !value.is_object() {
        return None;
    }
    members(value).map(|(name, list)| Some((name, names(list)?))).collect()
}

fn types(value: &Value) -> Option<Value> {
    let names = names(value)?;
    let is_valid = !elements(&names).is_empty()
        && elements(&names).iter().all(|name| TYPES.iter().any(|known| name == known));
    if !is_valid {
        return None;
    }
    Some(if value.is_string() { value.clone() } else { names })
}

/// Turns `minimum: 0` with `exclusiveMinimum: true` into `exclusiveMinimum: 0`.
pub(super) fn convert_boolean_bounds(schema: &mut Map<String, Value>) {
    for (exclusive, inclusive) in [("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")] {
        if let Some(is_exclusive) = schema.get(exclusive).and_then(Value::as_bool) {
            schema.remove(exclusive);
            if is_exclusive && let Some(bound) = schema.remove(inclusive) {
                schema.insert(exclusive.to_owned(), bound);
            }
        }
    }
}
