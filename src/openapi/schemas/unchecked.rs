//! Keeps a skipped keyword from causing a rejection.
//!
//! A schema without one of its keywords accepts too much. Under `not` it would therefore reject too much, and
//! under `oneOf` it could become a second match. Such keywords are replaced by weaker ones if they depend on
//! a skipped keyword, also through references.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use super::{LISTS, MAPS, SUBSCHEMAS, UNCHECKED, add_to_all_of, referenced, subschemas};
use crate::{elements, members};

/// Records the skipped keywords of `schema`, and allows the properties and items that they may have declared.
pub(super) fn mark(schema: &mut Map<String, Value>, skipped: Map<String, Value>) {
    for keyword in skipped.keys() {
        let dependents: &[&str] = match keyword.as_str() {
            "properties" | "patternProperties" => &["additionalProperties"],
            "prefixItems" | "items" => &["items"],
            "$ref" | "$dynamicRef" | "$recursiveRef" | "allOf" | "anyOf" | "oneOf" | "dependentSchemas" => {
                &["unevaluatedProperties", "unevaluatedItems"]
            }
            _ => &[],
        };
        schema.extend(dependents.iter().map(|dependent| ((*dependent).to_owned(), true.into())));
    }
    if !skipped.is_empty() {
        schema.insert(UNCHECKED.to_owned(), skipped.into());
    }
}

/// Returns the name of each definition that was changed, with the keyword.
pub(super) fn weaken(definitions: &mut Map<String, Value>) -> Vec<(String, &'static str)> {
    let mut users: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut pending = Vec::new();
    for (name, definition) in definitions.iter() {
        for schema in descendants(definition) {
            if schema.get(UNCHECKED).is_some() {
                pending.push(name.as_str());
            }
            if let Some(target) = referenced(schema) {
                users.entry(target).or_default().push(name);
            }
        }
    }

    let mut partial = BTreeSet::new();
    while let Some(name) = pending.pop() {
        partial.insert(name.to_owned());
        pending.extend(users.remove(name).unwrap_or_default());
    }

    let mut weakened = Vec::new();
    for name in &partial {
        weaken_schema(&mut definitions[name], &partial, &mut |keyword| {
            weakened.push((name.clone(), keyword))
        });
    }
    weakened
}

fn descendants(schema: &Value) -> impl Iterator<Item = &Value> {
    let mut pending = vec![schema];
    std::iter::from_fn(move || {
        let next = pending.pop()?;
        pending.extend(members(next).flat_map(|(keyword, value)| subschemas(keyword, value)));
        Some(next)
    })
}

fn weaken_schema(schema: &mut Value, partial: &BTreeSet<String>, report: &mut dyn FnMut(&'static str)) {
    let is_partial = |schema: &Value| {
        descendants(schema).any(|part| {
            part.get(UNCHECKED).is_some() || referenced(part).is_some_and(|name| partial.contains(name))
        })
    };
    let affected = [
        ("not", is_partial(&schema["not"])),
        ("if", is_partial(&schema["if"])),
        ("maxContains", is_partial(&schema["contains"])),
        ("oneOf", elements(&schema["oneOf"]).iter().any(is_partial)),
    ];

    let Value::Object(schema) = schema else { return };
    for (keyword, value) in schema.iter_mut() {
        let children: Vec<&mut Value> = match (keyword.as_str(), value) {
            (keyword, value) if SUBSCHEMAS.contains(&keyword) => vec![value],
            (keyword, Value::Array(items)) if LISTS.contains(&keyword) => items.iter_mut().collect(),
            (keyword, Value::Object(map)) if MAPS.contains(&keyword) => map.values_mut().collect(),
            _ => continue,
        };
        children.into_iter().for_each(|child| weaken_schema(child, partial, report));
    }

    for (keyword, is_affected) in affected {
        if !is_affected {
            continue;
        }
        let Some(value) = schema.remove(keyword) else { continue };

        report(keyword);
        match keyword {
            "oneOf" => add_to_all_of(schema, json!({"anyOf": value})),
            "if" => {
                let [then, otherwise] = ["then", "else"].map(|key| schema.remove(key).unwrap_or(true.into()));
                add_to_all_of(schema, json!({"anyOf": [{"allOf": [value, then]}, otherwise]}));
            }
            _ => {}
        }
    }
}
