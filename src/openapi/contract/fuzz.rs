//! Fuzz target for the validation of bodies. The input is a request body.

use std::sync::LazyLock;

use http::{HeaderMap, HeaderValue, header};
use serde_json::{Value, json};

use super::{CompiledContract, instance};
use crate::Findings;

const VALUES_MAX: usize = 1_000;

/// Has each kind of keyword that reads the instance in its own way.
fn schema() -> Value {
    let item = json!({
        "type": "object",
        "required": ["sku"],
        "additionalProperties": false,
        "properties": {
            "sku": {"type": "string", "pattern": "^[a-z]+$", "maxLength": 5},
            "count": {"type": "integer", "minimum": 1},
        },
    });
    json!({
        "type": "object",
        "maxProperties": 5,
        "propertyNames": {"minLength": 1},
        "properties": {
            "items": {"type": "array", "items": item, "minItems": 1},
            "state": {"enum": ["new", 2.0, [1], {"a": null}]},
            "tags": {"uniqueItems": true},
            "code": {"minLength": 2, "maxLength": 3},
            "note": {
                "oneOf": [
                    {"type": ["string", "null"]},
                    {"type": "number", "multipleOf": 0.5},
                    {"const": true},
                ],
            },
        },
    })
}

static CONTRACT: LazyLock<CompiledContract> = LazyLock::new(|| {
    let operation = json!({"requestBody": {"content": {"*/*": {"schema": schema()}}}});
    let document = json!({"openapi": "3.1.0", "paths": {"/": {"post": operation}}});
    CompiledContract::compile(&document, String::new(), &mut Findings::default()).expect("a valid contract")
});

static REFERENCE: LazyLock<jsonschema::Validator> =
    LazyLock::new(|| jsonschema::draft202012::new(&schema()).expect("a valid schema"));

/// Checks that a body is read as serde_json reads it, and gets the verdict that `jsonschema` gives to
/// serde_json's value.
///
/// # Panics
/// If a property does not hold.
pub fn check(input: &[u8]) {
    // Forms have no reference, so only a panic counts.
    is_valid("application/x-www-form-urlencoded", input);
    is_valid("multipart/form-data; boundary=b", input);
    let value = match (instance::parse(input, VALUES_MAX), serde_json::from_slice::<Value>(input)) {
        (Ok(instance), expected) => {
            assert_eq!(Some(instance.to_json()), expected.ok());
            instance.to_json()
        }
        (Err(error), expected) => {
            assert!(expected.is_err() || !error.to_string().contains("is not valid"), "{error}");
            return;
        }
    };
    assert_eq!(is_valid("application/json", input), REFERENCE.is_valid(&value), "{value}");
}

fn is_valid(media_type: &'static str, body: &[u8]) -> bool {
    let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(media_type))]);
    let check = CONTRACT.operations[0].body.select(0, &headers).ok().flatten().expect("it has a schema");
    check.run(&CONTRACT, body, VALUES_MAX, &[]).is_ok()
}

/// Valid bodies.
pub fn seeds() -> Vec<Vec<u8>> {
    [
        r#"{"items":[{"sku":"tea","count":2},{"count":10,"sku":"\u0061b"}],"state":"new"}"#,
        r#"{"state":{"a":null},"tags":[[1],[1.5],{"b":1,"a":2},{"a":2,"b":12}],"note":-15e-1}"#,
        r#" { "state" : [ 1.0 ] , "note" : true , "né\n" : "\ud83d\ude00" } "#,
        r#"{"a":1,"ab":{"b":[],"bb":{}},"state":2,"note":null}"#,
        r#"{"code":"é😀a","tags":[]}"#,
        r#"{"code":"😀a"}"#,
        r#"{"code":"abc"}"#,
    ]
    .map(Vec::from)
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_properties_hold_for_the_seeds_with_any_one_byte_removed() {
        for seed in seeds() {
            assert!(serde_json::from_slice(&seed).is_ok_and(|value| REFERENCE.is_valid(&value)));
            check(&seed);
            (0..seed.len()).for_each(|at| check(&[&seed[..at], &seed[at + 1..]].concat()));
        }
    }
}
