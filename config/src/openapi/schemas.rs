//! Translates the schemas of requests into one JSON Schema 2020-12 document.
//!
//! All operations share it, so a component is compiled once however many operations use it. It is an object schema with one property
//! for each parameter and body, named by its number: the instance `{"7": VALUE}` validates `VALUE` against schema 7.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use super::{Api, Findings, Located, members, strings};

/// Keywords whose value is a schema, a list of schemas, or a map of schemas.
pub(super) const SUBSCHEMAS: [&str; 10] = [
    "not",
    "if",
    "then",
    "else",
    "items",
    "contains",
    "additionalProperties",
    "propertyNames",
    "unevaluatedItems",
    "unevaluatedProperties",
];
pub(super) const LISTS: [&str; 4] = ["allOf", "anyOf", "oneOf", "prefixItems"];
pub(super) const MAPS: [&str; 3] = ["properties", "patternProperties", "dependentSchemas"];
/// Those of them that apply to the value itself, and not to a part of it.
const IN_PLACE: [&str; 8] = ["allOf", "anyOf", "oneOf", "not", "if", "then", "else", "dependentSchemas"];
/// The other keywords that constrain a value.
const ASSERTIONS: &str = "type enum const format pattern multipleOf minimum maximum exclusiveMinimum exclusiveMaximum \
    minLength maxLength minItems maxItems uniqueItems minContains maxContains minProperties maxProperties required \
    dependentRequired";

/// The most references that may lead from one schema to another for the same value. It bounds the validator's stack.
const CHAIN_MAX: usize = 32;
const DEFINITIONS_MAX: usize = 500_000;

pub(super) fn is_constraint(keyword: &str) -> bool {
    [&SUBSCHEMAS[..], &LISTS, &MAPS].iter().any(|all| all.contains(&keyword))
        || ASSERTIONS.split(' ').any(|known| known == keyword)
}

/// Names of read-only properties, which a request need not have even if they are `required`.
type ReadOnly<'d> = BTreeSet<&'d str>;

#[derive(Debug)]
pub struct Schemas<'a, 'd> {
    api: &'a Api<'d>,
    definitions: Vec<Definition<'d>>,
    numbers: BTreeMap<(String, ReadOnly<'d>), usize>,
    entries: Map<String, Value>,
}

#[derive(Debug)]
struct Definition<'d> {
    source: Located<'d>,
    /// Declared by the schemas that it is combined with.
    read_only: ReadOnly<'d>,
    /// The definitions that it applies to the same value.
    includes: Vec<usize>,
}

impl<'a, 'd> Schemas<'a, 'd> {
    pub fn new(api: &'a Api<'d>) -> Self {
        Self { api, definitions: Vec::new(), numbers: BTreeMap::new(), entries: Map::new() }
    }

    /// Adds the schema of a parameter or a body, and returns the name of its property.
    pub fn add(&mut self, schema: &Located<'d>) -> String {
        let number = self.define(schema.clone(), ReadOnly::new());
        self.entries.insert(number.to_string(), json!({"$ref": format!("#/$defs/{number}")}));
        number.to_string()
    }

    /// The document with all schemas that were added, and all that they refer to.
    pub fn translate(&mut self, findings: &mut Findings) -> Value {
        let mut translated = Map::new();
        while let Some(Definition { source, read_only, .. }) = self.definitions.get(translated.len()) {
            let number = translated.len();
            if number == DEFINITIONS_MAX {
                findings.error("", format!("found more than {DEFINITIONS_MAX} schemas for requests"));
                break;
            }
            let schema = self.schema(&source.clone(), &read_only.clone(), Some(number), findings);
            translated.insert(number.to_string(), schema);
        }
        let mut heights = vec![None; self.definitions.len()];
        if let Some(number) =
            (0..heights.len()).find(|number| self.height(*number, 0, &mut heights) > CHAIN_MAX)
        {
            let message =
                format!("found a schema that includes others through more than {CHAIN_MAX} references");
            findings.error(&self.definitions[number].source.pointer, message);
        }
        let entries = std::mem::take(&mut self.entries);
        Value::from_iter([("properties", entries), ("$defs", translated)])
    }

    /// The pointer in the OpenAPI document that corresponds to one in the translated document.
    pub fn source(&self, pointer: &str) -> String {
        let rest = pointer.strip_prefix("/$defs/").unwrap_or_default();
        let (number, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let definition = number.parse().ok().and_then(|number: usize| self.definitions.get(number));
        definition.map(|definition| format!("{}{rest}", definition.source.pointer)).unwrap_or_default()
    }

    fn define(&mut self, source: Located<'d>, read_only: ReadOnly<'d>) -> usize {
        *self.numbers.entry((source.pointer.clone(), read_only.clone())).or_insert_with(|| {
            self.definitions.push(Definition { source, read_only, includes: Vec::new() });
            self.definitions.len() - 1
        })
    }

    /// The longest chain of inclusions from a definition. A cycle ends a chain, as it does in the validator.
    fn height(&self, number: usize, depth: usize, heights: &mut [Option<usize>]) -> usize {
        if heights[number].is_none() && depth <= CHAIN_MAX {
            heights[number] = Some(0);
            let included = self.definitions[number].includes.iter();
            heights[number] =
                included.map(|next| 1 + self.height(*next, depth + 1, heights)).max().or(Some(0));
        }
        heights[number].unwrap_or(0)
    }

    /// `within` is the definition that applies `at` to its own value, if any.
    fn schema(
        &mut self,
        at: &Located<'d>,
        inherited: &ReadOnly<'d>,
        within: Option<usize>,
        findings: &mut Findings,
    ) -> Value {
        if !at.value.is_object() {
            if !at.value.is_boolean() {
                findings.expected(at, "a schema");
            }
            return at.value.clone();
        }
        let api = self.api;
        let is_reference = at.value.get("$ref").is_some();
        let has_siblings =
            !is_reference || (!api.is_3_0 && members(at.value).any(|(key, _)| is_constraint(key)));
        let mut read_only = inherited.clone();
        if has_siblings {
            let properties =
                api.flatten([at.value], &["allOf"]).into_iter().flat_map(|it| members(&it["properties"]));
            read_only
                .extend(properties.filter(|(_, it)| api.is_marked(it, "readOnly")).map(|(name, _)| name));
        }
        let mut schema = Map::new();
        if is_reference
            && api.resolve(at.clone(), findings).is_some()
            && let Some(target) = api.target(at.value)
        {
            let parts = if read_only.is_empty() { Vec::new() } else { api.flatten([target.value], &LISTS) };
            let required = parts.into_iter().flat_map(|part| strings(&part["required"]));
            let number = self.define(target, required.filter(|name| read_only.contains(name)).collect());
            within.into_iter().for_each(|within| self.definitions[within].includes.push(number));
            schema.insert("$ref".to_owned(), format!("#/$defs/{number}").into());
        }
        for (keyword, value) in members(at.value).filter(|(key, _)| has_siblings && is_constraint(key)) {
            let child = at.child(keyword, value);
            let is_in_place = IN_PLACE.contains(&keyword);
            let none = ReadOnly::new();
            let inherited = if is_in_place && !matches!(keyword, "not" | "if") { &read_only } else { &none };
            let mut subschema = |at: &Located<'d>, findings: &mut Findings| {
                self.schema(at, inherited, within.filter(|_| is_in_place), findings)
            };
            let translated = match (keyword, value) {
                _ if SUBSCHEMAS.contains(&keyword) => subschema(&child, findings),
                _ if LISTS.contains(&keyword) => {
                    findings.items(Some(child)).iter().map(|item| subschema(item, findings)).collect()
                }
                _ if MAPS.contains(&keyword) => {
                    let entries = findings.entries(Some(child)).into_iter().map(|(name, at)| {
                        let is_forbidden = keyword == "properties" && read_only.contains(name);
                        (name, if is_forbidden { false.into() } else { subschema(&at, findings) })
                    });
                    entries.collect()
                }
                ("required", Value::Array(names)) => names
                    .iter()
                    .filter(|name| !name.as_str().is_some_and(|it| read_only.contains(it)))
                    .cloned()
                    .collect(),
                ("pattern", Value::String(pattern)) if needs_backtracking(pattern) => {
                    findings.warning(
                        &child.pointer,
                        "A pattern with look-around or back-references is not validated.",
                    );
                    continue;
                }
                _ => value.clone(),
            };
            schema.insert(keyword.to_owned(), translated);
        }
        if api.is_3_0 {
            return from_3_0(schema, at.value["nullable"] == true);
        }
        for keyword in
            ["nullable", "$dynamicRef"].into_iter().filter_map(|keyword| at.get(keyword).map(|_| keyword))
        {
            findings.warning(
                &format!("{}/{keyword}", at.pointer),
                format!("`{keyword}` is ignored in OpenAPI 3.1 documents."),
            );
        }
        schema.into()
    }
}

/// Translates boolean bounds and `nullable`.
fn from_3_0(mut schema: Map<String, Value>, is_nullable: bool) -> Value {
    for (exclusive, inclusive) in [("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")] {
        if let Some(is_exclusive) = schema.get(exclusive).and_then(Value::as_bool) {
            schema.remove(exclusive);
            let bound = is_exclusive.then(|| schema.remove(inclusive)).flatten();
            schema.extend(bound.map(|bound| (exclusive.to_owned(), bound)));
        }
    }
    if !is_nullable {
        return schema.into();
    }
    if schema.keys().any(|key| IN_PLACE.contains(&key.as_str()) || matches!(key.as_str(), "$ref" | "enum")) {
        return json!({"anyOf": [schema, {"type": "null"}]});
    }
    if let Some(name) = schema.get_mut("type").filter(|name| name.is_string()) {
        *name = json!([name, "null"]);
    }
    schema.into()
}

fn needs_backtracking(pattern: &str) -> bool {
    let unescaped = pattern.replace(r"\\", "").replace(r"\(", "");
    ["(?=", "(?!", "(?<=", "(?<!", r"\k<"].iter().any(|syntax| unescaped.contains(syntax))
        || unescaped.split('\\').skip(1).any(|rest| matches!(rest.as_bytes(), [b'1'..=b'9', ..]))
}
