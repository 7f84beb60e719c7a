//! Navigates the JSON schemas of the OpenAPI document, and finds the types that occur in several places.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{elements, entries};

/// The named schemas of the OpenAPI document, and how the bodies of its operations use them.
pub(super) struct Schemas<'a> {
    named: &'a Value,
    uses: BTreeMap<&'a str, Uses>,
}

#[derive(Default)]
struct Uses {
    count: usize,
    is_in_request: bool,
}

/// A type with fields that several bodies or other types contain. The reference prints it once.
pub(super) struct SharedType<'a> {
    pub(super) name: &'a str,
    pub(super) schema: &'a Value,
    pub(super) is_in_request: bool,
}

pub(super) fn alternatives(schema: &Value) -> impl Iterator<Item = &Value> {
    elements(&schema["anyOf"]).chain(elements(&schema["oneOf"]))
}

fn has_fields(schema: &Value) -> bool {
    schema.get("properties").is_some() || alternatives(schema).any(has_fields)
}

impl<'a> Schemas<'a> {
    pub(super) fn new(document: &'a Value) -> Self {
        let mut schemas = Self { named: &document["components"]["schemas"], uses: BTreeMap::new() };
        let operations = entries(&document["paths"]).flat_map(|(_, item)| entries(item));
        for (_, operation) in operations {
            for (_, content) in entries(&operation["requestBody"]["content"]) {
                schemas.count_uses(&content["schema"], true);
            }

            let successes = entries(&operation["responses"]).filter(|(status, _)| status.starts_with('2'));
            for (_, content) in successes.flat_map(|(_, response)| entries(&response["content"])) {
                schemas.count_uses(&content["schema"], false);
            }
        }
        schemas
    }

    /// The schema that `schema` refers to, or else `schema` itself.
    pub(super) fn resolve(&self, schema: &'a Value) -> &'a Value {
        match schema["$ref"].as_str().and_then(|target| target.rsplit('/').next()) {
            Some(name) => self.named.get(name).expect("the document has the referenced schema"),
            None => schema,
        }
    }

    /// In alphabetical order.
    pub(super) fn shared_types(&self) -> impl Iterator<Item = SharedType<'a>> {
        let shared = self.uses.iter().filter(|(_, uses)| uses.count > 1);
        shared.map(|(name, uses)| SharedType {
            name,
            schema: &self.named[name],
            is_in_request: uses.is_in_request,
        })
    }

    /// The name of a resolved schema, if it is a shared type.
    pub(super) fn shared_name(&self, schema: &Value) -> Option<&'a str> {
        self.name_of(schema).filter(|name| self.uses.get(name).is_some_and(|uses| uses.count > 1))
    }

    /// The name of a resolved schema that has fields. A request contains copies of its types instead of
    /// references, so a schema with the same fields has the same name.
    fn name_of(&self, schema: &Value) -> Option<&'a str> {
        if !has_fields(schema) {
            return None;
        }

        let has_same_fields = |named: &Value| {
            ["properties", "required", "anyOf", "oneOf"].iter().all(|key| named[key] == schema[key])
        };
        let itself = entries(self.named).find(|(_, named)| std::ptr::eq(*named, schema));
        let (name, _) = itself.or_else(|| entries(self.named).find(|(_, named)| has_same_fields(named)))?;
        Some(name)
    }

    fn count_uses(&mut self, schema: &'a Value, is_request: bool) {
        if let Some(name) = self.name_of(schema) {
            let uses = self.uses.entry(name).or_default();
            uses.count += 1;
            uses.is_in_request |= is_request;
            // The type is printed once, so each of its fields counts once.
            if uses.count > 1 {
                return;
            }
        }

        let referenced = schema.get("$ref").map(|_| self.resolve(schema));
        let fields = entries(&schema["properties"]).map(|(_, field)| field);
        let elements = ["items", "additionalProperties"].into_iter().filter_map(|key| schema.get(key));
        for child in fields.chain(referenced).chain(elements).chain(alternatives(schema)) {
            self.count_uses(child, is_request);
        }
    }
}
