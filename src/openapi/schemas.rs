//! Translates the schemas of requests into one JSON Schema 2020-12 document.
//!
//! All operations share it, so a component is compiled once however many operations use it. It is an object
//! schema with one property for each parameter and body, named by its number: the instance `{"7": VALUE}`
//! validates `VALUE` against schema 7.
//!
//! The result is always a valid schema. A keyword that cannot be read is skipped with a warning. The
//! comparison of two versions reads the same translation, so it sees what the validator enforces.

mod assertions;
mod discriminator;
mod unchecked;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use config::yaml::quote;
use serde_json::{Map, Value, json};

pub(super) use self::assertions::TYPES;
use self::discriminator::{Discriminator, Subtypes, union_keyword};
use super::pattern::{self, Matcher};
use super::{Api, Findings, Located, describe, members, strings};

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
pub(super) const IN_PLACE: [&str; 8] =
    ["allOf", "anyOf", "oneOf", "not", "if", "then", "else", "dependentSchemas"];
/// The key under which a translated schema keeps its skipped keywords.
pub(super) const UNCHECKED: &str = "x-unchecked";

/// The most references that may lead from one schema to another for the same value. It bounds the validator's
/// stack.
const CHAIN_MAX: usize = 32;
const DEFINITIONS_MAX: usize = 500_000;

/// The schemas in the value of a keyword.
pub(super) fn subschemas<'v>(keyword: &str, value: &'v Value) -> Vec<&'v Value> {
    match value {
        Value::Array(items) if LISTS.contains(&keyword) => items.iter().collect(),
        Value::Object(map) if MAPS.contains(&keyword) => map.values().collect(),
        Value::Object(_) | Value::Bool(_) if SUBSCHEMAS.contains(&keyword) => vec![value],
        _ => Vec::new(),
    }
}

/// The name of the definition that a translated schema refers to.
pub(super) fn referenced(schema: &Value) -> Option<&str> {
    schema.get("$ref")?.as_str()?.strip_prefix("#/$defs/")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Validation,
    RequestComparison {
        tolerates_read_only: bool,
    },
    /// `writeOnly` takes the place of `readOnly`.
    ResponseComparison,
}

/// Names of read-only properties, which a request need not have even if they are `required`.
type ReadOnly<'d> = BTreeSet<&'d str>;

#[derive(Debug)]
pub struct Schemas<'a, 'd> {
    api: &'a Api<'d>,
    purpose: Purpose,
    /// Precedes the number in the name of each definition.
    prefix: &'static str,
    definitions: Vec<Definition<'d>>,
    numbers: BTreeMap<(String, ReadOnly<'d>, bool), usize>,
    entries: Map<String, Value>,
    subtypes: OnceCell<Subtypes<'d>>,
    /// Normalized. `None`: the validator cannot run it.
    patterns: BTreeMap<&'d str, Option<String>>,
}

#[derive(Debug)]
struct Definition<'d> {
    source: Located<'d>,
    context: Context<'d>,
    /// The definitions that it applies to the same value.
    includes: Vec<usize>,
}

/// What the translation of a schema depends on, apart from the schema itself.
#[derive(Clone, Debug, Default)]
struct Context<'d> {
    /// Declared by the schemas that it is combined with.
    read_only: ReadOnly<'d>,
    /// The definition that applies it to its own value, if any.
    within: Option<usize>,
    /// Whether a subtype includes it, so that its discriminator has nothing left to select.
    is_base: bool,
}

impl<'a, 'd> Schemas<'a, 'd> {
    pub fn new(api: &'a Api<'d>) -> Self {
        Self::with_purpose(api, Purpose::Validation, "")
    }

    pub(super) fn with_purpose(api: &'a Api<'d>, purpose: Purpose, prefix: &'static str) -> Self {
        Self {
            api,
            purpose,
            prefix,
            definitions: Vec::new(),
            numbers: BTreeMap::new(),
            entries: Map::new(),
            subtypes: OnceCell::new(),
            patterns: BTreeMap::new(),
        }
    }

    /// Adds the schema of a parameter or a body, and returns the name of its property and its definition.
    pub fn add(&mut self, schema: &Located<'d>) -> String {
        let reference = self.reference(schema.clone(), &Context::default(), false);
        let name = referenced(&reference).unwrap_or_default().to_owned();
        self.entries.insert(name.clone(), reference);
        name
    }

    /// The document with all schemas that were added, and all that they refer to.
    pub fn translate(&mut self, findings: &mut Findings) -> Value {
        let definitions = self.translate_definitions(findings);
        Value::from_iter([("properties", std::mem::take(&mut self.entries)), ("$defs", definitions)])
    }

    pub(super) fn translate_definitions(&mut self, findings: &mut Findings) -> Map<String, Value> {
        let mut translated = Map::new();
        // Translating one definition can add further ones.
        while let Some(Definition { source, context, .. }) = self.definitions.get(translated.len()) {
            let number = translated.len();
            if number == DEFINITIONS_MAX {
                findings.error("", format!("found more than {DEFINITIONS_MAX} schemas for requests"));
                break;
            }
            let schema = self.schema(&source.clone(), &context.clone(), findings);
            translated.insert(format!("{}{number}", self.prefix), schema);
        }

        let mut heights = vec![None; self.definitions.len()];
        if let Some(number) =
            (0..heights.len()).find(|number| self.height(*number, 0, &mut heights) > CHAIN_MAX)
        {
            let message =
                format!("found a schema that includes others through more than {CHAIN_MAX} references");
            findings.error(&self.definitions[number].source.pointer, message);
        }

        for (name, keyword) in unchecked::weaken(&mut translated) {
            let message = format!(
                "`{keyword}` is not fully validated in this schema, \
                 because it depends on a keyword that is not validated."
            );
            findings.warning(&self.source(&format!("/$defs/{name}")), message);
        }
        translated
    }

    /// The pointer in the OpenAPI document that corresponds to one in the translated document.
    pub fn source(&self, pointer: &str) -> String {
        let rest = pointer.strip_prefix("/$defs/").unwrap_or_default();
        let (number, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let definition = number.parse().ok().and_then(|number: usize| self.definitions.get(number));
        definition.map_or_default(|definition| format!("{}{rest}", definition.source.pointer))
    }

    /// A schema that refers to the definition of `source`, which is added if necessary.
    fn reference(&mut self, source: Located<'d>, from: &Context<'d>, is_base: bool) -> Value {
        let parts =
            if from.read_only.is_empty() { Vec::new() } else { self.api.flatten([source.value], &LISTS) };
        let required = parts.into_iter().flat_map(|part| strings(&part["required"]));
        let read_only: ReadOnly<'d> = required.filter(|name| from.read_only.contains(name)).collect();

        let number =
            *self.numbers.entry((source.pointer.clone(), read_only.clone(), is_base)).or_insert_with(|| {
                let context = Context { read_only, within: Some(self.definitions.len()), is_base };
                self.definitions.push(Definition { source, context, includes: Vec::new() });
                self.definitions.len() - 1
            });
        if let Some(within) = from.within {
            self.definitions[within].includes.push(number);
        }
        json!({"$ref": format!("#/$defs/{}{number}", self.prefix)})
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

    fn subtypes(&self) -> &Subtypes<'d> {
        self.subtypes.get_or_init(|| Subtypes::new(self.api))
    }

    fn schema(&mut self, at: &Located<'d>, outer: &Context<'d>, findings: &mut Findings) -> Value {
        if !at.value.is_object() {
            if let Some(accepts_all) = assertions::boolean(at.value) {
                return accepts_all.into();
            }
            findings.skipped(at, "a schema");
            return json!({UNCHECKED: at.value});
        }

        let is_constraint = |(keyword, value): &(&str, &Value)| {
            !matches!(*keyword, "nullable" | "discriminator") && !assertions::is_annotation(keyword, value)
        };
        let mut keywords: BTreeMap<&str, &Value> = members(at.value).filter(is_constraint).collect();
        let mut schema = Map::new();
        let mut skipped = Map::new();
        if self.api.is_3_0 && keywords.contains_key("$ref") && keywords.len() > 1 {
            findings.warning(
                &at.pointer,
                "Keywords beside `$ref` are not validated in OpenAPI 3.0. Combine them with `allOf`.",
            );
            let siblings = keywords.extract_if(.., |keyword, _| *keyword != "$ref");
            skipped.extend(siblings.map(|(keyword, value)| (keyword.to_owned(), value.clone())));
        }

        let mut context = Context { is_base: false, ..outer.clone() };
        if keywords.keys().any(|keyword| *keyword != "$ref") {
            context.read_only.extend(self.read_only(at.value));
        }

        // A discriminator replaces the union among whose branches it selects.
        if let Some(declared) = at.get("discriminator") {
            let selection = if outer.is_base { Some(true.into()) } else { self.selection(at, &context) };
            if let Some(selection) = selection {
                keywords.remove(union_keyword(at.value).unwrap_or_default());
                add_to_all_of(&mut schema, selection);
            } else {
                findings.warning(
                    &declared.pointer,
                    "A discriminator without `propertyName`, or with a mapping to a missing schema, \
                     is not validated.",
                );
                skipped.insert("discriminator".to_owned(), declared.value.clone());
            }
        }

        for (written, value) in keywords {
            let keyword = match written {
                // Older drafts write a tuple with these two keywords.
                "items" if value.is_array() => "prefixItems",
                "additionalItems" if at.value["items"].is_array() => "items",
                // The branches may differ only in their tags.
                "oneOf" if skipped.contains_key("discriminator") => "anyOf",
                keyword => keyword,
            };
            match (keyword, self.keyword(keyword, &at.child(written, value), &context, findings)) {
                ("allOf" | "dependencies", Some(Value::Array(parts))) => {
                    parts.into_iter().for_each(|part| add_to_all_of(&mut schema, part));
                }
                (_, Some(translated)) => drop(schema.insert(keyword.to_owned(), translated)),
                (_, None) => drop(skipped.insert(keyword.to_owned(), value.clone())),
            }
        }

        unchecked::mark(&mut schema, skipped);
        assertions::convert_boolean_bounds(&mut schema);
        let is_nullable = assertions::boolean(&at.value["nullable"]) == Some(true);
        let mut schema = if is_nullable { with_null(schema) } else { schema.into() };
        if let (Purpose::RequestComparison { .. }, Some(default)) = (self.purpose, at.get("default")) {
            schema["default"] = default.value.clone();
        }
        schema
    }

    fn read_only(&self, schema: &'d Value) -> ReadOnly<'d> {
        let marker = if self.purpose == Purpose::ResponseComparison { "writeOnly" } else { "readOnly" };
        let properties =
            self.api.flatten([schema], &["allOf"]).into_iter().flat_map(|part| members(&part["properties"]));
        properties
            .filter(|(_, property)| self.api.is_marked(property, marker))
            .map(|(name, _)| name)
            .collect()
    }

    /// Translates the value of a keyword. `None`: it is skipped, with a warning.
    fn keyword(
        &mut self,
        keyword: &str,
        at: &Located<'d>,
        context: &Context<'d>,
        findings: &mut Findings,
    ) -> Option<Value> {
        let inner_context = match keyword {
            "not" | "if" => &Context { within: context.within, ..Context::default() },
            _ if IN_PLACE.contains(&keyword) => context,
            _ => &Context::default(),
        };
        let entries = members(at.value).map(|(name, value)| (name, at.child(name, value)));

        let expected = match (keyword, at.value) {
            ("$ref", _) => return self.follow(at, context, findings),
            ("pattern", Value::String(text)) => return self.pattern(text, at, findings).map(Value::from),
            ("pattern", _) => "a string",
            ("properties", Value::Object(_)) => {
                let property =
                    |(name, at)| (name, self.property(&at, context.read_only.contains(name), findings));
                return Some(entries.map(property).collect());
            }
            ("patternProperties", Value::Object(_)) => {
                let entry = |(text, at)| {
                    Some((self.pattern(text, &at, findings)?, self.schema(&at, inner_context, findings)))
                };
                // Each entry is visited for its warnings.
                return Vec::from_iter(entries.map(entry)).into_iter().collect();
            }
            ("dependentSchemas", Value::Object(_)) => {
                return Some(
                    entries.map(|(name, at)| (name, self.schema(&at, inner_context, findings))).collect(),
                );
            }
            ("dependencies", Value::Object(_)) => {
                let part = |(name, at): (&str, Located<'d>)| match assertions::names(at.value) {
                    Some(names) => json!({"dependentRequired": {name: names}}),
                    None => json!({"dependentSchemas": {name: self.schema(&at, context, findings)}}),
                };
                return Some(entries.map(part).collect());
            }
            (_, Value::Array(items)) if LISTS.contains(&keyword) && !items.is_empty() => {
                let mut items = findings.items(Some(at.clone()));
                if self.purpose != Purpose::Validation && keyword != "prefixItems" {
                    items.sort_by_cached_key(|item| sort_key(item.value));
                }
                return Some(items.iter().map(|item| self.schema(item, inner_context, findings)).collect());
            }
            _ if SUBSCHEMAS.contains(&keyword) => return Some(self.schema(at, inner_context, findings)),
            _ if LISTS.contains(&keyword) => "a list of one or more schemas",
            _ if MAPS.contains(&keyword) => "a map of schemas",
            _ => return assertion(keyword, at, &context.read_only, findings),
        };
        findings.skipped(at, expected);
        None
    }

    /// The validator rejects a value under `readOnly`, unless the route tolerates it.
    fn property(&mut self, at: &Located<'d>, is_read_only: bool, findings: &mut Findings) -> Value {
        let is_possible = !is_read_only
            || matches!(
                self.purpose,
                Purpose::Validation | Purpose::RequestComparison { tolerates_read_only: true }
            );
        let schema = if is_possible { self.schema(at, &Context::default(), findings) } else { false.into() };
        if !is_read_only {
            return schema;
        }
        json!({"readOnly": true, "allOf": [schema]})
    }

    /// Translates the value of `$ref`.
    fn follow(&mut self, at: &Located<'d>, context: &Context<'d>, findings: &mut Findings) -> Option<Value> {
        let target = self.api.target(&json!({"$ref": at.value}));
        let Some(target) = target.filter(|target| !self.api.follow(target.value).is_null()) else {
            findings.dangling(&at.pointer, at.value);
            return None;
        };
        let is_selected =
            |within: usize| self.subtypes().selects(self.api, &target, &self.definitions[within].source);
        let is_base = target.value.get("discriminator").is_some() && context.within.is_some_and(is_selected);
        Some(self.reference(target, context, is_base)["$ref"].take())
    }

    fn pattern(&mut self, text: &'d str, at: &Located<'d>, findings: &mut Findings) -> Option<String> {
        let normal = self.patterns.entry(text).or_insert_with(|| {
            Some(pattern::normalize(text)).filter(|normal| Matcher::new(normal).is_some())
        });
        if normal.is_none() && needs_backtracking(text) {
            findings.has_mistakes |= !at.value.is_string();
            findings.warning(&at.pointer, "A pattern with look-around or back-references is not validated.");
        } else if normal.is_none() {
            let message = format!(
                "The pattern {} is not validated, because it is too large or its syntax is not supported.",
                quote(text)
            );
            findings.tolerated(&at.pointer, message);
        }
        normal.clone()
    }

    /// Translates the discriminator of `at` into cases, each of a condition on the tag and the schema that it
    /// selects.
    fn selection(&mut self, at: &Located<'d>, context: &Context<'d>) -> Option<Value> {
        let Discriminator { property, tagged, untagged, default, branches } =
            Discriminator::read(self.api, self.subtypes(), at)?;
        let needs_tag = discriminator::are_ambiguous(self.api, &branches);
        let is_validation = self.purpose == Purpose::Validation;

        let mut union = |keyword: &str, mut schemas: Vec<Located<'d>>| {
            schemas.sort_by_cached_key(|schema| sort_key(schema.value));
            let refer = |branch: Located<'d>| {
                if branch.pointer == at.pointer {
                    true.into()
                } else {
                    self.reference(branch, context, false)
                }
            };
            let mut schemas: Vec<Value> = schemas.into_iter().map(refer).collect();
            if schemas.len() == 1 { schemas.remove(0) } else { json!({keyword: schemas}) }
        };
        let has_tag =
            |tag: Value| json!({"type": "object", "required": [property], "properties": {property: tag}});
        let known_tags =
            json!({"enum": Value::from_iter(tagged.keys().flat_map(|tag| discriminator::values(tag)))});

        // One case for each known tag, then one for any other tag, and one for a value without a tag.
        let mut cases = Vec::new();
        for (tag, schemas) in tagged {
            let values = Value::from_iter(discriminator::values(&tag));
            cases.push([has_tag(json!({"enum": values})), union("anyOf", schemas)]);
        }
        if !untagged.is_empty() {
            cases.push([has_tag(json!({"not": known_tags})), union("anyOf", untagged)]);
        } else if is_validation {
            // No schema serves another tag, so every value must have a known tag or none.
            cases.push([true.into(), json!({"properties": {property: known_tags}})]);
        }

        let without_tag = match (default, union_keyword(at.value)) {
            (Some(default), _) => union("anyOf", vec![default]),
            (None, Some("oneOf")) if needs_tag => {
                json!({"required": [property], "allOf": [union("oneOf", branches)]})
            }
            (None, Some(keyword)) => union(keyword, branches),
            (None, None) => true.into(),
        };
        cases.push([json!({"properties": {property: false}}), without_tag]);

        // The two forms are equivalent. The first reports the errors of the selected schema, and the second
        // is easier to compare.
        if is_validation {
            let conditionals = cases.iter().map(|[tag, schema]| json!({"if": tag, "then": schema}));
            Some(json!({"allOf": Value::from_iter(conditionals)}))
        } else {
            let alternatives = cases.iter().map(|case| json!({"allOf": case}));
            Some(json!({"anyOf": Value::from_iter(alternatives)}))
        }
    }
}

fn assertion(
    keyword: &str,
    at: &Located<'_>,
    read_only: &ReadOnly<'_>,
    findings: &mut Findings,
) -> Option<Value> {
    match assertions::read(keyword, at.value) {
        Ok(mut value) => {
            if keyword == "required" {
                value = strings(&value).filter(|name| !read_only.contains(name)).collect();
            }
            return Some(value);
        }
        Err(Some(expected)) => findings.skipped(at, expected),
        Err(None) if keyword == "format" => {
            findings.has_mistakes |= !at.value.is_string();
            findings.warning(&at.pointer, format!("The format {} is not validated.", describe(at.value)));
        }
        Err(None) => {
            findings.warning(&at.pointer, format!("The keyword {} is not validated.", quote(keyword)))
        }
    }
    None
}

/// Orders the branches of a union, so that a reordered union has the same translation.
fn sort_key(value: &Value) -> String {
    let mut parts: Vec<String> = match value {
        Value::Array(items) => items.iter().map(sort_key).collect(),
        Value::Object(_) => {
            let constraints = members(value).filter(|(key, value)| !assertions::is_annotation(key, value));
            constraints.map(|(key, value)| format!("{key}:{}", sort_key(value))).collect()
        }
        scalar => return scalar.to_string(),
    };
    parts.sort();
    format!("[{}]", parts.join(","))
}

fn add_to_all_of(schema: &mut Map<String, Value>, part: Value) {
    if let Value::Array(parts) = schema.entry("allOf").or_insert_with(|| json!([])) {
        parts.push(part);
    }
}

/// Translates `nullable: true`.
fn with_null(mut schema: Map<String, Value>) -> Value {
    if schema
        .keys()
        .any(|key| IN_PLACE.contains(&key.as_str()) || matches!(key.as_str(), "$ref" | "enum" | "const"))
    {
        return json!({"anyOf": [schema, {"type": "null"}]});
    }
    if let Some(types) = schema.get_mut("type") {
        *types = strings(types).filter(|name| *name != "null").chain(["null"]).collect();
    }
    schema.into()
}

fn needs_backtracking(pattern: &str) -> bool {
    let unescaped = pattern.replace(r"\\", "").replace(r"\(", "");
    ["(?=", "(?!", "(?<=", "(?<!", r"\k<"].iter().any(|syntax| unescaped.contains(syntax))
        || unescaped.split('\\').skip(1).any(|rest| matches!(rest.as_bytes(), [b'1'..=b'9', ..]))
}
