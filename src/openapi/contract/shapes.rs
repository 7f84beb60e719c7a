//! The types that a schema allows for a value and for its parts. Parameters and forms consist of strings, and
//! need them for conversion.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use smallvec::SmallVec;

use crate::{Api, elements, members, strings};

#[derive(Clone, Copy)]
pub(super) enum Type {
    Null,
    Boolean,
    Integer,
    /// Without it, a number must be written as an integer. An upstream would not parse `1e3` as one.
    Fraction,
    /// Any string, as opposed to those that an `enum` lists.
    String,
    Array,
    Object,
    /// A string with `format: binary`, `format: byte` or `contentMediaType`.
    File,
    /// A string with `format: uri`, which is how drf-spectacular describes an upload.
    Uri,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ShapeId(usize);

/// What one schema names anywhere in its branches.
#[derive(Default)]
struct Node {
    /// One bit for each [`Type`].
    types: u16,
    listed_strings: BTreeSet<String>,
    items: Vec<usize>,
    properties: BTreeMap<String, Vec<usize>>,
    other_properties: Vec<usize>,
}

/// The shapes of one contract. They refer to each other by index, so they can be recursive.
#[derive(Default)]
pub(super) struct Shapes {
    nodes: Vec<Node>,
    /// By the address of the schema, while the contract is compiled.
    indexes: BTreeMap<usize, usize>,
}

impl Shapes {
    pub fn add<'d>(&mut self, api: &Api<'d>, schema: &'d Value) -> ShapeId {
        let mut pending = Vec::new();
        let root = self.index(schema, &mut pending);
        while let Some((index, schema)) = pending.pop() {
            let mut node = Node::default();
            for part in api.flatten([schema], &["allOf", "anyOf", "oneOf"]) {
                node.add_types(part);
                let mut index = |schema| self.index(schema, &mut pending);
                node.items
                    .extend(elements(&part["prefixItems"]).iter().chain(part.get("items")).map(&mut index));
                let others = members(&part["patternProperties"]).map(|(_, it)| it);
                node.other_properties.extend(others.chain(part.get("additionalProperties")).map(&mut index));
                for (name, property) in members(&part["properties"]) {
                    node.properties.entry(name.to_owned()).or_default().push(index(property));
                }
            }
            self.nodes[index] = node;
        }
        ShapeId(root)
    }

    fn index<'d>(&mut self, schema: &'d Value, pending: &mut Vec<(usize, &'d Value)>) -> usize {
        *self.indexes.entry(std::ptr::from_ref(schema).addr()).or_insert_with(|| {
            pending.push((self.nodes.len(), schema));
            self.nodes.push(Node::default());
            self.nodes.len() - 1
        })
    }

    pub fn get(&self, id: ShapeId) -> Shape<'_> {
        Shape { all: &self.nodes, indexes: SmallVec::from([id.0]) }
    }
}

impl Node {
    fn add_types(&mut self, schema: &Value) {
        let listed = || elements(&schema["enum"]).iter().chain(schema.get("const"));
        let has = |name, is_example: fn(&Value) -> bool| {
            strings(&schema["type"]).any(|it| it == name) || listed().any(is_example)
        };
        let has_key = |key| schema.get(key).is_some();
        let format = schema["format"].as_str().unwrap_or_default();
        for (kind, is_named) in [
            (Type::Null, has("null", Value::is_null) || schema["nullable"] == true),
            (Type::Boolean, has("boolean", Value::is_boolean)),
            (Type::Integer, has("integer", Value::is_number) || has("number", Value::is_number)),
            (Type::Fraction, has("number", Value::is_f64)),
            (Type::String, has("string", |_| false) && listed().next().is_none()),
            (Type::Array, has("array", Value::is_array) || has_key("items")),
            (Type::Object, has("object", Value::is_object) || has_key("properties")),
            (Type::File, matches!(format, "binary" | "byte" | "base64") || has_key("contentMediaType")),
            (Type::Uri, format == "uri"),
        ] {
            self.types |= u16::from(is_named) << kind as u16;
        }
        self.listed_strings.extend(listed().filter_map(Value::as_str).map(str::to_owned));
    }
}

/// The union of the schemas that can apply to one value.
pub(super) struct Shape<'s> {
    all: &'s [Node],
    indexes: SmallVec<usize, 2>,
}

impl<'s> Shape<'s> {
    fn nodes(&self) -> impl Iterator<Item = &'s Node> {
        let all = self.all;
        self.indexes.iter().map(move |index| &all[*index])
    }

    fn below(&self, select: impl Fn(&'s Node) -> &'s Vec<usize>) -> Self {
        let mut indexes: SmallVec<usize, 2> = self.nodes().flat_map(select).copied().collect();
        indexes.sort_unstable();
        indexes.dedup();
        Self { all: self.all, indexes }
    }

    pub fn item(&self) -> Self {
        self.below(|node| &node.items)
    }

    pub fn property(&self, name: &str) -> Self {
        self.below(|node| node.properties.get(name).unwrap_or(&node.other_properties))
    }

    /// The items, each property, and the additional properties that have a schema.
    pub fn parts(&self) -> Vec<Self> {
        let properties = self.nodes().flat_map(|node| node.properties.keys()).map(|name| self.property(name));
        let others = [self.item(), self.below(|node| &node.other_properties)];
        properties.chain(others.into_iter().filter(|it| !it.is_untyped())).collect()
    }

    pub fn declares(&self, property: &str) -> bool {
        self.nodes().any(|node| node.properties.contains_key(property))
    }

    pub fn has_properties(&self) -> bool {
        self.nodes().any(|node| !node.properties.is_empty())
    }

    pub fn has(&self, kind: Type) -> bool {
        self.nodes().any(|node| node.types & (1 << kind as u16) != 0)
    }

    pub fn allows_string(&self, text: &str) -> bool {
        self.has(Type::String)
            || self.is_untyped()
            || self.nodes().any(|node| node.listed_strings.contains(text))
    }

    pub fn has_scalar(&self) -> bool {
        [Type::Boolean, Type::Integer, Type::String].into_iter().any(|kind| self.has(kind))
            || self.nodes().any(|node| !node.listed_strings.is_empty())
    }

    pub fn is_composite(&self) -> bool {
        self.has(Type::Array) || self.has(Type::Object)
    }

    pub fn is_untyped(&self) -> bool {
        !self.has_scalar() && !self.is_composite()
    }

    /// Whether it is or contains a field that can hold an upload, at most `depth` levels down.
    pub fn has_file(&self, depth: usize) -> bool {
        self.has(Type::File)
            || self.has(Type::Uri)
            || self.is_untyped()
            || (depth > 0 && self.parts().iter().any(|part| part.has_file(depth - 1)))
    }
}
