//! A set of values, described by schemas that all apply. Where the exact set is unknown, each method says in
//! which direction it errs.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::definitions::{Definitions, address};
use super::members::Slot;
use super::types::{self, ANY, ARRAY, BOOLEAN, NULL, OBJECT, STRING, Types};
use super::values::{self, RANGES};
use crate::{elements, members, strings};

static LITERALS: [Value; 3] = [Value::Null, Value::Bool(false), Value::Bool(true)];
/// How deeply [`Shape::unconstrained_types`] looks into unions.
const UNION_DEPTH_MAX: usize = 3;

/// An `anyOf` or a `oneOf`.
#[derive(Clone, Copy)]
pub(super) struct Union<'d> {
    pub branches: &'d [Value],
    pub is_exclusive: bool,
}

#[derive(Clone)]
pub(super) struct Shape<'d> {
    pub definitions: &'d Definitions,
    /// With all that they include through `$ref` and `allOf`.
    pub parts: Vec<&'d Value>,
    /// The unions of `parts` of which no branch was taken yet.
    pub open: Vec<Union<'d>>,
    /// The other unions, each with the position of the branch that is among `parts`.
    pub taken: Vec<(Union<'d>, usize)>,
    pub types: Types,
    /// The allowed values by their canonical JSON. `None`: they are not enumerated.
    pub values: Option<BTreeMap<String, &'d Value>>,
}

/// Equal for shapes that were built from the same schemas in the same way.
pub(super) type Identity = ([Vec<usize>; 4], Types);

impl<'d> Shape<'d> {
    pub fn new(definitions: &'d Definitions, schemas: impl IntoIterator<Item = &'d Value>) -> Self {
        Self { definitions, parts: Vec::new(), open: Vec::new(), taken: Vec::new(), types: ANY, values: None }
            .and(schemas)
    }

    /// The intersection with further schemas.
    pub fn and(&self, schemas: impl IntoIterator<Item = &'d Value>) -> Self {
        let mut shape = self.clone();
        let mut pending = Vec::from_iter(schemas);
        let mut seen: BTreeSet<usize> = self.parts.iter().copied().map(address).collect();

        while let Some(part) = pending.pop() {
            if !seen.insert(address(part)) {
                continue;
            }

            if part == false {
                shape.types = 0;
            }
            for (keyword, value) in members(part) {
                match keyword {
                    "$ref" => pending.extend(self.definitions.target(part)),
                    "allOf" => pending.extend(elements(value)),
                    "anyOf" | "oneOf" => {
                        shape.open.push(Union { branches: elements(value), is_exclusive: keyword == "oneOf" })
                    }
                    "type" => shape.types &= types::declared(value),
                    "enum" => shape.limit_to(elements(value)),
                    "const" => shape.limit_to([value]),
                    _ => {}
                }
            }
            if members(part).any(|(keyword, _)| !matches!(keyword, "$ref" | "allOf")) {
                shape.parts.push(part);
            }
        }

        self.definitions.spend(seen.len() + shape.values.as_ref().map_or(0, BTreeMap::len));
        shape.of_types(ANY)
    }

    pub fn limit_to(&mut self, allowed: impl IntoIterator<Item = &'d Value>) {
        let allowed = allowed.into_iter().map(|value| (values::canonical(value).to_string(), value));
        self.values = Some(
            allowed
                .filter(|(key, _)| self.values.as_ref().is_none_or(|known| known.contains_key(key)))
                .collect(),
        );
    }

    pub fn of_types(mut self, types: Types) -> Self {
        self.types &= types;
        if let Some(mut allowed) = self.values.take() {
            allowed.retain(|_, value| {
                self.types & types::of(value) != 0 && values::is_within_limits(&self, value)
            });
            self.types = allowed.values().fold(0, |all, value| all | types::of(value));
            self.values = Some(allowed);
        }
        self
    }

    /// Lists the values of a boolean or `null` schema, so that it compares to an `enum`.
    pub fn enumerated(mut self) -> Self {
        if self.types & !(BOOLEAN | NULL) == 0 {
            self.limit_to(&LITERALS);
        }
        self.of_types(ANY)
    }

    /// The values that match a branch of the first open union.
    pub fn take(&self, position: usize) -> Self {
        let mut shape = self.and([&self.open[0].branches[position]]);
        shape.taken.push((shape.open.remove(0), position));
        shape
    }

    pub fn identity(&self) -> Identity {
        let addresses = [
            self.parts.iter().copied().map(address).collect(),
            self.open.iter().map(|union| union.branches.as_ptr().addr()).collect(),
            self.taken
                .iter()
                .map(|(union, position)| {
                    address(&union.branches[*position]) + usize::from(union.is_exclusive)
                })
                .collect(),
            self.values.iter().flatten().map(|(_, value)| address(value)).collect(),
        ];
        let sorted = |mut list: Vec<usize>| {
            list.sort_unstable();
            list
        };
        (addresses.map(sorted), self.types)
    }

    /// The value of `keyword` in each part that has it.
    pub fn all(&self, keyword: &str) -> Vec<&'d Value> {
        self.parts.iter().filter_map(|part| part.get(keyword)).collect()
    }

    pub fn has(&self, keyword: &str) -> bool {
        self.parts.iter().any(|part| part.get(keyword).is_some())
    }

    /// The patterns, formats or required names.
    pub fn strings(&self, keyword: &str) -> BTreeSet<&'d str> {
        self.all(keyword).into_iter().flat_map(strings).collect()
    }

    pub fn keys(&self, keyword: &str) -> BTreeSet<&'d str> {
        self.all(keyword).into_iter().flat_map(members).map(|(key, _)| key).collect()
    }

    /// The types of which a value may be valid. It looks for contradictions in `depth` levels of unions and
    /// members, and may miss some.
    pub fn possible_types(&self, depth: usize) -> Types {
        let mut possible = self.types;
        if possible == 0 || self.definitions.is_exhausted() {
            return possible;
        }

        for range in RANGES.iter().filter(|range| self.types & range.types != 0 && range.is_empty(self)) {
            possible &= !range.types;
        }
        let patterns = self.strings("pattern");
        if patterns
            .iter()
            .any(|a| patterns.iter().any(|b| a < b && !self.definitions.may_have_witness(a, b, true)))
        {
            possible &= !STRING;
        }

        let Some(depth) = depth.checked_sub(1) else { return possible };
        let is_empty = |slot, depth| self.member(&slot).possible_types(depth) == 0;
        let required = self.strings("required");
        // Tags differ at the first level, so that is tried for all properties first.
        let lacks_property = |depth| required.iter().any(|name| is_empty(Slot::Named(name), depth));
        if possible & OBJECT != 0 && (lacks_property(0) || (depth > 0 && lacks_property(depth))) {
            possible &= !OBJECT;
        }
        if self.all("minItems").iter().any(|limit| limit.as_f64() > Some(0.0))
            && is_empty(Slot::Item(0), depth)
        {
            possible &= !ARRAY;
        }

        if possible != 0
            && let Some(union) = self.open.first()
        {
            possible &= (0..union.branches.len())
                .fold(0, |all, position| all | self.take(position).possible_types(depth));
        }
        possible
    }

    /// The types of which every value is valid. It may miss some.
    pub fn unconstrained_types(&self) -> Types {
        self.unconstrained_within(UNION_DEPTH_MAX)
    }

    fn unconstrained_within(&self, depth: usize) -> Types {
        let keywords = self.parts.iter().flat_map(|part| members(part));
        let mut free =
            keywords.fold(self.types, |free, (keyword, value)| free & !types::constrained_by(keyword, value));
        for union in &self.open {
            if depth == 0 || free == 0 || self.definitions.is_exhausted() {
                return 0;
            }
            let mut seen = 0;
            let mut accepted = 0;
            for branch in union.branches.iter().map(|branch| Self::new(self.definitions, [branch])) {
                if union.is_exclusive {
                    free &= !(seen & branch.types);
                }
                seen |= branch.types;
                accepted |= branch.unconstrained_within(depth - 1);
            }
            free &= accepted;
        }
        free
    }
}
