//! Compares schemas. A request schema must still accept all that it did, and a response schema must not allow more.
//!
//! Schemas are shared and may be recursive, so each pair is compared once, and becomes a node of a graph. The changes of an operation
//! are those of the nodes that it reaches.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::Impact::{self, Breaking, Unclassified};
use crate::openapi::schemas::is_constraint;
use crate::openapi::{Api, elements, members, strings};

const PAIRS_MAX: usize = 500_000;
const TYPES: [&str; 7] = ["array", "boolean", "integer", "null", "number", "object", "string"];
/// The keyword of each bound, its exclusive form, and 1 for a lower bound or -1 for an upper one.
const BOUNDS: [(&str, &str, f64); 8] = [
    ("minimum", "exclusiveMinimum", 1.0),
    ("maximum", "exclusiveMaximum", -1.0),
    ("minLength", "", 1.0),
    ("maxLength", "", -1.0),
    ("minItems", "", 1.0),
    ("maxItems", "", -1.0),
    ("minProperties", "", 1.0),
    ("maxProperties", "", -1.0),
];
/// Keywords that restrict a value by their presence, and whose values cannot be ordered.
const RESTRICTIONS: [&str; 4] = ["pattern", "format", "multipleOf", "uniqueItems"];
/// Keywords whose effect is not analyzed.
const OPAQUE: &str = "not if then else contains minContains maxContains prefixItems propertyNames patternProperties \
    dependentSchemas dependentRequired unevaluatedItems unevaluatedProperties";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Direction {
    Request,
    Response,
}

/// Equal for the same schemas of one document: the addresses of their parts, and whether they are nullable.
type Identity = (Vec<usize>, bool);

/// A schema with everything that it extends.
#[derive(Clone)]
struct Merged<'d> {
    /// A value must be valid under all of them.
    parts: Vec<&'d Value>,
    is_nullable: bool,
    /// The branches of `anyOf` and `oneOf`, except `null`.
    branches: Vec<&'d Value>,
}

impl<'d> Merged<'d> {
    fn new(api: &Api<'d>, schemas: impl IntoIterator<Item = &'d Value>) -> Self {
        let branches_of = |parts: &[&'d Value]| -> (Vec<&'d Value>, Vec<&'d Value>) {
            let all =
                parts.iter().flat_map(|part| elements(&part["anyOf"]).iter().chain(elements(&part["oneOf"])));
            all.partition(|branch| branch["type"] == "null")
        };
        let mut parts = api.flatten(schemas, &["allOf"]);
        let (nulls, mut branches) = branches_of(&parts);
        if let [only] = branches[..] {
            let inner = api.flatten([only], &["allOf"]);
            branches = branches_of(&inner).1;
            parts.extend(inner);
        }
        let is_nullable =
            !nulls.is_empty() || (api.is_3_0 && parts.iter().any(|part| part["nullable"] == true));
        parts.retain(|part| **part == false || members(part).any(|(key, _)| is_constraint(key)));
        Self { parts, is_nullable, branches }
    }

    fn identity(&self) -> Identity {
        (self.parts.iter().map(|part| std::ptr::from_ref(*part).addr()).collect(), self.is_nullable)
    }

    fn values(&self, keyword: &str) -> Vec<&'d Value> {
        self.parts.iter().filter_map(|part| part.get(keyword)).collect()
    }

    fn types(&self) -> BTreeSet<&'static str> {
        let allows =
            |types: &Value, name| strings(types).any(|it| it == name || (it, name) == ("number", "integer"));
        let declared = self.values("type");
        let is_allowed = |name: &&'static str| {
            (*name == "null" && self.is_nullable) || declared.iter().all(|types| allows(types, *name))
        };
        TYPES
            .into_iter()
            .filter(is_allowed)
            .filter(|_| !self.parts.iter().any(|part| **part == false))
            .collect()
    }

    fn type_names(&self) -> String {
        let mut types = self.types();
        if types.len() == TYPES.len() {
            return "any".to_owned();
        }
        if types.contains("number") {
            types.remove("integer");
        }
        if types.is_empty() { "none".to_owned() } else { Vec::from_iter(types).join(" or ") }
    }

    /// The allowed values as JSON, apart from `null`. `None`: there is no `enum` or `const`.
    fn enumeration(&self) -> Option<BTreeSet<String>> {
        let lists = self.values("enum").into_iter().map(elements);
        let lists = lists.chain(self.values("const").into_iter().map(std::slice::from_ref));
        let sets = lists.map(|list| {
            list.iter().filter(|it| !it.is_null()).map(Value::to_string).collect::<BTreeSet<_>>()
        });
        sets.reduce(|all, next| &all & &next)
    }

    /// The tightest bound times `sign`, and whether it is exclusive. A greater pair is tighter.
    fn bound(&self, (keyword, exclusive, sign): (&str, &str, f64)) -> Option<(f64, bool)> {
        let bounds = self.parts.iter().flat_map(|part| {
            [
                part[keyword].as_f64().map(|it| (it, part[exclusive] == true)),
                part[exclusive].as_f64().map(|it| (it, true)),
            ]
        });
        // A length is at least 0 anyway.
        let bounds =
            bounds.flatten().filter(|(bound, _)| !(exclusive.is_empty() && sign > 0.0 && *bound == 0.0));
        bounds
            .map(|(bound, is_exclusive)| (bound * sign, is_exclusive))
            .reduce(|a, b| if b > a { b } else { a })
    }

    /// The properties without the keyword `hidden`, each with its schemas, and the names of those with it.
    fn properties(
        &self,
        api: &Api<'d>,
        hidden: &str,
    ) -> (BTreeMap<&'d str, Vec<&'d Value>>, BTreeSet<&'d str>) {
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (name, schema) in self.values("properties").into_iter().flat_map(members) {
            all.entry(name).or_default().push(schema);
        }
        let marked = all.extract_if(.., |_, schemas| schemas.iter().any(|it| api.is_marked(it, hidden)));
        let marked = marked.map(|(name, _)| name).collect();
        (all, marked)
    }

    fn required(&self) -> BTreeSet<&'d str> {
        self.values("required").into_iter().flat_map(strings).collect()
    }

    fn is_closed(&self) -> bool {
        self.values("additionalProperties").iter().any(|it| **it == false)
    }
}

/// One pair of schemas.
#[derive(Default)]
struct Node {
    /// Each with its path below the pair.
    changes: Vec<(Impact, String, String)>,
    children: Vec<(String, usize)>,
}

impl Node {
    fn add(&mut self, impact: Impact, text: impl Into<String>) {
        self.changes.push((impact, String::new(), text.into()));
    }

    fn add_at(&mut self, impact: Impact, property: &str, text: &str) {
        self.changes.push((impact, format!("/{property}"), text.to_owned()));
    }
}

pub(super) struct Comparisons<'a, 'd> {
    old: &'a Api<'d>,
    new: &'a Api<'d>,
    numbers: BTreeMap<(Direction, [Identity; 2]), usize>,
    /// All pairs by number. Those beyond `nodes` are yet to be compared.
    pairs: Vec<(Direction, Merged<'d>, Merged<'d>)>,
    nodes: Vec<Node>,
}

impl<'a, 'd> Comparisons<'a, 'd> {
    pub fn new(old: &'a Api<'d>, new: &'a Api<'d>) -> Self {
        Self { old, new, numbers: BTreeMap::new(), pairs: Vec::new(), nodes: Vec::new() }
    }

    /// Adds the changes between two schemas, each at the shortest path that leads to it.
    pub fn compare(
        &mut self,
        place: &str,
        direction: Direction,
        old: &'d Value,
        new: &'d Value,
        changes: &mut Vec<(Impact, String)>,
    ) {
        let root = self.pair(direction, vec![old], vec![new]);
        while let Some((direction, old, new)) = self.pairs.get(self.nodes.len()).cloned() {
            let node = self.node(direction, &old, &new);
            self.nodes.push(node);
        }
        let mut seen = BTreeSet::from([root]);
        // Each node with the position of its parent, and its name there.
        let mut reached = vec![(root, 0, "")];
        for position in 0.. {
            let Some((number, ..)) = reached.get(position) else { break };
            let node = &self.nodes[*number];
            for (impact, below, text) in &node.changes {
                let ancestors =
                    std::iter::successors(Some(position), |at| Some(reached[*at].1)).take_while(|at| *at > 0);
                let path = ancestors.fold(below.clone(), |path, at| format!("{}{path}", reached[at].2));
                changes.push((*impact, format!("{}: {text}", format!("{place} {path}").trim_end())));
            }
            let unseen = node.children.iter().filter(|(_, child)| seen.insert(*child));
            reached.extend(unseen.map(|(name, child)| (*child, position, name.as_str())));
        }
    }

    fn pair(&mut self, direction: Direction, old: Vec<&'d Value>, new: Vec<&'d Value>) -> usize {
        let old = Merged::new(self.old, old);
        let new = Merged::new(self.new, new);
        *self.numbers.entry((direction, [old.identity(), new.identity()])).or_insert_with(|| {
            self.pairs.push((direction, old, new));
            self.pairs.len() - 1
        })
    }

    fn node(&mut self, direction: Direction, old: &Merged<'d>, new: &Merged<'d>) -> Node {
        let mut node = Node::default();
        if self.pairs.len() > PAIRS_MAX {
            node.add(Unclassified, "the schemas are too complex to compare");
            return node;
        }
        if old.branches.is_empty() != new.branches.is_empty() {
            node.add(Unclassified, "`anyOf` or `oneOf` was added or removed");
            return node;
        }
        let (narrow, wide) = if direction == Direction::Request { (old, new) } else { (new, old) };
        if !narrow.types().is_subset(&wide.types()) {
            node.add(Breaking, format!("the type changed from {} to {}", old.type_names(), new.type_names()));
            return node;
        }
        compare_values(direction, old, new, &mut node);
        self.properties(direction, old, new, &mut node);
        self.branches(direction, old, new, &mut node);
        for keyword in ["items", "additionalProperties"] {
            let [before, after] = [old, new].map(|it| it.values(keyword));
            if before.iter().chain(&after).any(|it| it.is_object())
                && !before.iter().chain(&after).any(|it| **it == false)
            {
                node.children.push(("/*".to_owned(), self.pair(direction, before, after)));
            }
        }
        for keyword in OPAQUE.split(' ') {
            let expand = |api: &Api<'d>, schema: &Merged<'d>| api.flatten(schema.values(keyword), &["allOf"]);
            if expand(self.old, old) != expand(self.new, new) {
                node.add(Unclassified, format!("`{keyword}` changed"));
            }
        }
        node
    }

    fn properties(&mut self, direction: Direction, old: &Merged<'d>, new: &Merged<'d>, node: &mut Node) {
        let is_request = direction == Direction::Request;
        let hidden = if is_request { "readOnly" } else { "writeOnly" };
        let (before, hidden_before) = old.properties(self.old, hidden);
        let (mut after, hidden_after) = new.properties(self.new, hidden);
        let was_required = &old.required() - &hidden_before;
        let is_required = &new.required() - &hidden_after;
        if is_request {
            is_required
                .difference(&was_required)
                .for_each(|name| node.add_at(Breaking, name, "the property is now required"));
            if new.is_closed() && !old.is_closed() {
                node.add(Breaking, "additional properties are no longer allowed");
            }
        }
        for (name, schemas) in before {
            match after.remove(name) {
                Some(successors) => {
                    if !is_request && was_required.contains(name) && !is_required.contains(name) {
                        node.add_at(Breaking, name, "the property is now optional");
                    }
                    node.children.push((format!("/{name}"), self.pair(direction, schemas, successors)));
                }
                None if is_request && hidden_after.contains(name) => {
                    node.add_at(Breaking, name, "the property is now read-only")
                }
                None if is_request && !new.is_closed() => {
                    node.add_at(Unclassified, name, "the property was removed")
                }
                None => node.add_at(Breaking, name, "the property was removed"),
            }
        }
    }

    /// Pairs equal branches first, and then those of the same type in their order.
    fn branches(&mut self, direction: Direction, old: &Merged<'d>, new: &Merged<'d>, node: &mut Node) {
        let mut before = old.branches.clone();
        let mut after = new.branches.clone();
        let rules: [fn(&Value, &Value) -> bool; 2] = [|a, b| a == b, |a, b| a["type"] == b["type"]];
        for is_same in rules {
            before.retain(|branch| {
                let Some(position) = after.iter().position(|other| is_same(branch, other)) else {
                    return true;
                };
                node.children
                    .push((String::new(), self.pair(direction, vec![*branch], vec![after.remove(position)])));
                false
            });
        }
        match direction {
            Direction::Request if !before.is_empty() => {
                node.add(Breaking, "a branch of `anyOf` or `oneOf` was removed")
            }
            Direction::Response if !after.is_empty() => {
                node.add(Unclassified, "a branch of `anyOf` or `oneOf` was added")
            }
            _ => {}
        }
    }
}

/// Compares enumerations, bounds and other restrictions.
fn compare_values(direction: Direction, old: &Merged<'_>, new: &Merged<'_>, node: &mut Node) {
    let is_request = direction == Direction::Request;
    match (old.enumeration(), new.enumeration()) {
        (Some(before), Some(after)) => {
            let impact = if is_request { Breaking } else { Unclassified };
            before
                .difference(&after)
                .for_each(|it| node.add(impact, format!("the enum value {it} was removed")));
            let added = after.difference(&before).filter(|_| !is_request);
            added.for_each(|it| node.add(Unclassified, format!("the enum value {it} was added")));
        }
        (None, Some(_)) if is_request => node.add(Breaking, "the value is now limited to an enum"),
        (Some(_), None) if !is_request => node.add(Unclassified, "the value is no longer limited to an enum"),
        _ => {}
    }
    for bound @ (keyword, _, sign) in BOUNDS {
        let show = |bound: Option<(f64, bool)>| match bound {
            Some((bound, true)) => format!("{} (exclusive)", bound * sign),
            Some((bound, false)) => (bound * sign).to_string(),
            None => "none".to_owned(),
        };
        let before = old.bound(bound);
        let after = new.bound(bound);
        if (is_request && after > before) || (!is_request && after < before) {
            let impact = if is_request { Breaking } else { Unclassified };
            node.add(impact, format!("`{keyword}` changed from {} to {}", show(before), show(after)));
        }
    }
    for keyword in RESTRICTIONS {
        let [before, after] =
            [old, new].map(|it| Vec::from_iter(it.values(keyword).into_iter().filter(|it| **it != false)));
        let (narrow, wide) = if is_request { (&before, &after) } else { (&after, &before) };
        if wide.iter().all(|restriction| narrow.contains(restriction)) {
            continue;
        }
        match before.is_empty() {
            true => node.add(Breaking, format!("`{keyword}` was added")),
            false => node.add(Unclassified, format!("`{keyword}` changed")),
        }
    }
}
