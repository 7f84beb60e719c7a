//! Random schemas, changes and values. They share a few names and small numbers, so that values often fall on
//! a boundary.

use config::contract::escape;
use serde_json::{Value, json};

use crate::{elements, members};

/// Every keyword that the validator enforces.
pub const KEYWORDS: &str = "type enum const format pattern multipleOf minimum maximum exclusiveMinimum \
    exclusiveMaximum minLength maxLength minItems maxItems uniqueItems minProperties maxProperties required \
    dependentRequired nullable readOnly $ref properties patternProperties additionalProperties \
    propertyNames dependentSchemas dependencies unevaluatedProperties items prefixItems contains \
    minContains maxContains unevaluatedItems allOf anyOf oneOf not if then else discriminator";
/// The keywords before this position contain no schema.
const ASSERTIONS: usize = 22;
const NAMES: [&str; 3] = ["a", "b", "ab"];
const PATTERNS: [&str; 4] = ["^a", "b$", "^[ab]+$", "^.$"];
const TYPES: [&str; 7] = ["array", "boolean", "integer", "null", "number", "object", "string"];

pub struct Generator(pub u64);

pub fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

impl Generator {
    pub fn below(&mut self, count: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % count
    }

    pub fn pick<T: Clone>(&mut self, options: &[T]) -> T {
        options[self.below(options.len())].clone()
    }

    /// From 1 to `most` items.
    pub fn some<T, C: FromIterator<T>>(&mut self, most: usize, mut item: impl FnMut(&mut Self) -> T) -> C {
        (0..=self.below(most)).map(|_| item(self)).collect()
    }

    pub fn value(&mut self, depth: usize) -> Value {
        match self.below(if depth == 0 { 3 } else { 7 }) {
            0 => self.pick(elements(&json!([-1, 0, 1, 2, 3, 4, 0.5, 1.5, 1_u64 << 40]))),
            1 => self.pick(&["", "a", "b", "ab", "A", "B", "abc", "2030-01-01", "a:b"]).into(),
            2 => self.pick(elements(&json!([null, true, false, [], {}, 1, "a"]))),
            3 => self.some(3, |it| it.value(depth - 1)),
            _ => self.some(3, |it| (it.pick(&["a", "a", "b", "ab", "c"]), it.value(depth - 1))),
        }
    }

    /// The components `Root`, `A` and `B`. `Root` has the keyword, directly or behind a reference.
    pub fn components(&mut self, keyword: &str) -> Value {
        let mut all =
            json!({"Root": self.schema(2, true), "A": self.schema(1, false), "B": self.schema(1, false)});
        if self.below(3) == 0 && !matches!(keyword, "$ref" | "discriminator") {
            self.set(&mut all["A"], keyword, 1, false);
            let inner = reference("A");
            all["Root"] = self.pick(elements(
                &json!([inner, {"not": inner}, {"items": inner}, {"oneOf": [inner, reference("B")]}]),
            ));
        } else {
            self.set(&mut all["Root"], keyword, 2, true);
        }
        all
    }

    /// `may_refer` is false where a reference could form a cycle that consumes nothing of the value.
    fn schema(&mut self, depth: usize, may_refer: bool) -> Value {
        let keywords = Vec::from_iter(KEYWORDS.split(' '));
        let mut schema = json!({});
        for _ in 0..self.below(3) {
            let keyword = match (depth, self.below(3)) {
                (0, 0) => "type",
                (0, _) => self.pick(&keywords[..ASSERTIONS]),
                (_, 0) => self.pick(&["type", "properties", "required", "oneOf", "anyOf", "$ref"]),
                _ => self.pick(&keywords),
            };
            self.set(&mut schema, keyword, depth, may_refer);
        }
        schema
    }

    /// Sets a keyword, and those without which it has no effect.
    fn set(&mut self, schema: &mut Value, keyword: &str, depth: usize, may_refer: bool) {
        let needed = match keyword {
            "then" | "else" => "if",
            "if" => "then",
            "minContains" | "maxContains" => "contains",
            "nullable" => "type",
            _ => keyword,
        };
        let lower = depth.saturating_sub(1);
        let member =
            |random: &mut Self| if random.below(5) == 0 { false.into() } else { random.schema(lower, true) };
        let names = |random: &mut Self| -> Value { random.some(2, |random| random.pick(&NAMES)) };

        schema[keyword] = match keyword {
            "$ref" | "discriminator" if !may_refer => return,
            "$ref" => reference(self.pick(&["A", "B"]))["$ref"].take(),
            "discriminator" => {
                schema["oneOf"] = json!([reference("A"), reference("B")]);
                let mapping: Value = self.some(2, |random| (random.pick(&NAMES), random.pick(&["A", "B"])));
                json!({"propertyName": self.pick(&["a", "a", "b"]), "mapping": mapping})
            }
            "readOnly" => {
                return schema["properties"][self.pick(&NAMES)] = json!({"readOnly": self.below(2) == 0});
            }
            "type" => self.some(3, |random| random.pick(&TYPES)),
            "enum" => self.some(4, |random| random.value(0)),
            "const" => self.value(0),
            "format" => {
                self.pick(&["int32", "int64", "date", "uri", "uri-reference", "byte", "unknown"]).into()
            }
            "pattern" => self.pick(&PATTERNS).into(),
            "multipleOf" => self.pick(&[0.5, 1.0, 2.0, 3.0, 4.0]).into(),
            "uniqueItems" | "nullable" => self.pick(&[true, false]).into(),
            "required" => names(self),
            "dependentRequired" | "dependencies" => {
                self.some(2, |random| (random.pick(&NAMES), names(random)))
            }
            "properties" => self.some(3, |random| (random.pick(&NAMES), member(random))),
            "patternProperties" => self.some(2, |random| (random.pick(&PATTERNS), member(random))),
            "dependentSchemas" => {
                self.some(2, |random| (random.pick(&NAMES), random.schema(lower, may_refer)))
            }
            "prefixItems" => self.some(2, member),
            "allOf" | "anyOf" | "oneOf" => self.some(3, |random| random.schema(lower, may_refer)),
            "not" | "if" | "then" | "else" => self.schema(lower, may_refer),
            _ if ["min", "max", "exclusive"].iter().any(|prefix| keyword.starts_with(prefix)) => {
                self.below(4).into()
            }
            _ => member(self),
        };

        if schema.get(needed).is_none() {
            self.set(schema, needed, depth, may_refer);
        }
    }

    /// Changes or removes one keyword, often `preferred`, and returns it.
    pub fn change(&mut self, components: &mut Value, preferred: &str) -> String {
        let mut places = schemas(components);
        let has_preferred = |it: &String| components.pointer(&format!("{it}/{preferred}")).is_some();
        let is_targeted = self.below(2) == 0 && places.iter().any(has_preferred);
        places.retain(|it| !is_targeted || has_preferred(it));
        let place = self.pick(&places);
        let schema = components.pointer_mut(&place).expect("it exists");
        let any = self.pick(&Vec::from_iter(KEYWORDS.split(' ')));
        let keywords = Vec::from_iter(members(schema).map(|it| it.0).chain([any]));
        let keyword = if is_targeted { preferred } else { self.pick(&keywords) }.to_owned();
        match (self.below(3), schema.get_mut(&keyword)) {
            (0, Some(Value::Array(items))) if items.len() > 1 => drop(items.remove(0)),
            (0 | 1, Some(_)) => drop(schema.as_object_mut().and_then(|it| it.remove(&keyword))),
            _ => self.set(schema, &keyword, 1, place.starts_with("/Root")),
        }
        keyword
    }

    /// A schema as parameters and form fields have them.
    pub fn field(&mut self, depth: usize) -> Value {
        let mut schema = match self.below(if depth == 0 { 4 } else { 7 }) {
            0..4 => json!({"type": self.pick(&["string", "integer", "number", "boolean"])}),
            4 => json!({"type": "array", "items": self.field(depth - 1)}),
            5 => json!({"type": "object", "properties": {"a": self.field(depth - 1)}}),
            _ => json!({"anyOf": [self.field(depth - 1), self.field(depth - 1)]}),
        };
        let keyword =
            self.pick(&["maximum", "minLength", "maxItems", "minItems", "pattern", "required", "nullable"]);
        if schema["type"] == "string" && self.below(3) == 0 {
            schema["enum"] = self.some(2, |it| it.pick(&["", "1", "a", "a,1"]));
        }
        if self.below(2) == 0 && schema.get("type").is_some() {
            self.set(&mut schema, keyword, 0, false);
        }
        schema
    }
}

/// The pointers of all schemas that are objects.
pub fn schemas(components: &Value) -> Vec<String> {
    let mut found = Vec::new();
    let mut pending = Vec::from_iter(members(components).map(|(name, it)| (format!("/{name}"), it)));
    while let Some((pointer, schema)) = pending.pop() {
        for (keyword, value) in members(schema) {
            let at = format!("{pointer}/{keyword}");
            match keyword {
                "const" | "enum" | "discriminator" | "dependentRequired" | "dependencies" => {}
                "properties" | "patternProperties" | "dependentSchemas" => {
                    pending.extend(members(value).map(|(name, it)| (format!("{at}/{}", escape(name)), it)));
                }
                _ if value.is_object() => pending.push((at, value)),
                _ => pending.extend(
                    elements(value).iter().enumerate().map(|(index, it)| (format!("{at}/{index}"), it)),
                ),
            }
        }
        found.extend(schema.is_object().then_some(pointer));
    }
    found
}
