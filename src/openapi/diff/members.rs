//! Compares the properties of objects and the items of arrays.

use std::collections::BTreeSet;

use config::contract::Impact::{Breaking, Unclassified};
use serde_json::Value;

use super::definitions::address;
use super::graph::Node;
use super::schemas::{Comparisons, Mode, Pair, TOO_COMPLEX};
use super::shape::Shape;
use super::types::ANY;
use crate::schemas::{IN_PLACE, subschemas};
use crate::{elements, members};

/// The most combinations of overlapping `patternProperties` that are compared.
const COMBINATIONS_MAX: usize = 256;
/// The keywords whose effect on `unevaluatedProperties` and `unevaluatedItems` depends on the value.
const CONDITIONAL: [&str; 6] = ["anyOf", "if", "then", "else", "dependentSchemas", "contains"];

/// Members to which the same schemas apply.
pub(super) enum Slot<'d> {
    Named(&'d str),
    /// The undeclared properties whose names match exactly these patterns.
    Unnamed(Vec<&'d str>),
    Item(usize),
}

impl Slot<'_> {
    fn unevaluated(&self) -> &'static str {
        if matches!(self, Self::Item(_)) { "unevaluatedItems" } else { "unevaluatedProperties" }
    }
}

/// Whether the keywords beside an `unevaluated*` keyword evaluate a slot.
#[derive(PartialEq, Eq)]
enum Evaluated {
    Always,
    Sometimes,
    Never,
}

impl<'d> Shape<'d> {
    /// The values that a slot can have, and possibly more.
    pub fn member(&self, slot: &Slot<'d>) -> Self {
        self.member_with(slot, |_| false)
    }

    /// `applies` decides for a part whose `unevaluated*` keyword applies to the slot only in some values.
    fn member_with(&self, slot: &Slot<'d>, applies: impl Fn(&'d Value) -> bool) -> Self {
        let unevaluated = self.parts.iter().filter_map(|part| {
            let schema = part.get(slot.unevaluated())?;
            match self.evaluated(part, slot) {
                Evaluated::Never => Some(schema),
                Evaluated::Sometimes if applies(part) => Some(schema),
                Evaluated::Sometimes | Evaluated::Always => None,
            }
        });
        Self::new(
            self.definitions,
            self.parts.iter().flat_map(|part| self.applied(part, slot)).chain(unevaluated),
        )
    }

    /// The schemas that `part` itself applies to a slot.
    fn applied(&self, part: &'d Value, slot: &Slot<'d>) -> Vec<&'d Value> {
        let patterns = members(&part["patternProperties"]);
        let (declared, rest): (Vec<_>, _) = match slot {
            Slot::Named(name) => {
                let matching = patterns.filter(|(pattern, _)| self.definitions.is_match(pattern, name));
                (
                    matching.map(|entry| entry.1).chain(part["properties"].get(name)).collect(),
                    "additionalProperties",
                )
            }
            Slot::Unnamed(matching) => (
                patterns.filter(|entry| matching.contains(&entry.0)).map(|entry| entry.1).collect(),
                "additionalProperties",
            ),
            Slot::Item(index) => (part["prefixItems"].get(index).into_iter().collect(), "items"),
        };
        if declared.is_empty() { part.get(rest).into_iter().collect() } else { declared }
    }

    /// `part` and the schemas that it applies to the same value: those that are certain to match, or all that
    /// may.
    fn scope(&self, part: &'d Value, is_certain: bool) -> Vec<&'d Value> {
        let mut scope = Vec::new();
        let mut seen = BTreeSet::new();
        let mut pending = vec![part];
        while let Some(next) = pending.pop() {
            if !seen.insert(address(next)) {
                continue;
            }
            scope.push(next);
            pending.extend(self.definitions.target(next));

            for (keyword, value) in members(next) {
                if !IN_PLACE.contains(&keyword) || keyword == "not" {
                    continue;
                }
                match self.taken.iter().find(|(union, _)| std::ptr::eq(union.branches, elements(value))) {
                    Some((union, position)) if is_certain || union.is_exclusive => {
                        pending.push(&union.branches[*position])
                    }
                    _ if keyword == "allOf" || !is_certain => pending.extend(subschemas(keyword, value)),
                    _ => {}
                }
            }
        }

        self.definitions.spend(scope.len());
        scope
    }

    fn evaluated(&self, part: &'d Value, slot: &Slot<'d>) -> Evaluated {
        let evaluates = |schema: &'d Value| {
            !self.applied(schema, slot).is_empty()
                || (!std::ptr::eq(schema, part) && schema.get(slot.unevaluated()).is_some())
        };
        let may_evaluate = |schema: &'d Value| {
            evaluates(schema) || (matches!(slot, Slot::Item(_)) && schema.get("contains").is_some())
        };
        if self.scope(part, true).into_iter().any(evaluates) {
            Evaluated::Always
        } else if self.scope(part, false).into_iter().any(may_evaluate) {
            Evaluated::Sometimes
        } else {
            Evaluated::Never
        }
    }

    /// The conditional keywords in the scope of `part`, each with the schema that has it.
    fn conditions(&self, part: &'d Value) -> Vec<(&'static str, &'d Value)> {
        let all = self
            .scope(part, true)
            .into_iter()
            .flat_map(|schema| CONDITIONAL.map(|keyword| (keyword, schema)));
        all.filter(|(keyword, schema)| schema.get(keyword).is_some()).collect()
    }
}

impl<'d> Pair<'d> {
    /// Every value of `keyword` that can make one slot differ from another.
    fn declarations(&self, keyword: &str, unevaluated: &str) -> Vec<&'d Value> {
        let schemas = [&self.narrow, &self.wide].into_iter().flat_map(|shape| {
            shape.parts.iter().flat_map(move |part| {
                if part.get(unevaluated).is_some() { shape.scope(part, false) } else { vec![*part] }
            })
        });
        schemas.filter_map(|schema| schema.get(keyword)).collect()
    }

    /// The names under `properties`, or the patterns under `patternProperties`, of both sides.
    fn declared_keys(&self, keyword: &str) -> BTreeSet<&'d str> {
        let declarations = self.declarations(keyword, "unevaluatedProperties");
        declarations.into_iter().flat_map(members).map(|(key, _)| key).collect()
    }

    /// The narrow side may have too many values, and the wide side too few.
    fn member(&self, slot: &Slot<'d>) -> Self {
        let Self { mode, narrow, wide } = self;
        let definitions = narrow.definitions;
        let is_unchanged = |ours: &'d Value, theirs: &'d Value| {
            let before = narrow.conditions(ours);
            let after = wide.conditions(theirs);
            definitions.agree_on(slot.unevaluated(), ours, theirs)
                && narrow.evaluated(ours, slot) == Evaluated::Sometimes
                && before.len() == after.len()
                && before.iter().zip(after).all(|(a, b)| a.0 == b.0 && definitions.agree_on(a.0, a.1, b.1))
        };
        let applies = |theirs| !narrow.parts.iter().any(|ours| is_unchanged(ours, theirs));
        Self { mode: mode.of_members(), narrow: narrow.member(slot), wide: wide.member_with(slot, applies) }
    }
}

impl<'d> Comparisons<'d> {
    pub(super) fn properties(&mut self, pair: &Pair<'d>, node: &mut Node) {
        self.named_properties(pair, node);
        self.unnamed_properties(pair, node);
    }

    fn named_properties(&mut self, pair: &Pair<'d>, node: &mut Node) {
        let Pair { mode, narrow, wide } = pair;
        let [before, after] = pair.versions().map(|shape| shape.keys("properties"));
        let is_removed = |name: &str| before.contains(name) && !after.contains(name);

        let required = narrow.strings("required");
        for name in wide.strings("required").difference(&required) {
            // A removal is reported below.
            if *mode == Mode::Response && is_removed(name) {
                continue;
            }
            let text = format!("the property is now {}", mode.word("required", "optional"));
            node.add_at(Breaking, &format!("/{name}"), text);
        }

        for name in pair.declared_keys("properties") {
            let path = format!("/{name}");
            let member = pair.member(&Slot::Named(name));
            let [old, new] = member.versions();
            let is_undeclared =
                !before.contains(name) && !required.contains(name) && old.unconstrained_types() == ANY;

            let (impact, text) = match mode {
                _ if old.types == 0 => continue,
                Mode::Response if !before.contains(name) => continue,
                Mode::Response if is_removed(name) || new.types == 0 => {
                    (Breaking, "the property was removed")
                }
                _ if is_undeclared && new.unconstrained_types() == ANY => continue,
                _ if is_undeclared && after.contains(name) => {
                    (Unclassified, "the property was added, so its value is now validated")
                }
                _ if new.has("readOnly") && !old.has("readOnly") => {
                    (Breaking, "the property is now read-only")
                }
                _ if is_removed(name) && new.types == 0 => (Breaking, "the property was removed"),
                _ => {
                    if is_removed(name) && *mode != Mode::Proof {
                        node.add_at(Unclassified, &path, "the property was removed");
                    }
                    node.include(&path, [self.number(member)]);
                    continue;
                }
            };
            node.add_at(impact, &path, text);
        }
    }

    /// Compares the undeclared properties, once for each set of patterns that one name can match.
    fn unnamed_properties(&mut self, pair: &Pair<'d>, node: &mut Node) {
        let Pair { mode, narrow, .. } = pair;

        let mut combinations: Vec<Vec<&str>> = vec![Vec::new()];
        for pattern in pair.declared_keys("patternProperties") {
            let overlaps = |others: &&Vec<&str>| {
                others.iter().all(|matched| narrow.definitions.may_have_witness(matched, pattern, true))
            };
            let extended = Vec::from_iter(
                combinations.iter().filter(overlaps).map(|others| [others, &[pattern][..]].concat()),
            );
            combinations.extend(extended);
            if combinations.len() > COMBINATIONS_MAX {
                return node.add(mode.impact(), TOO_COMPLEX);
            }
        }

        // No name matches exactly these patterns if one of them implies a further one.
        let patterns = pair.declared_keys("patternProperties");
        for matching in combinations {
            let is_implied = |other: &&str| {
                matching.iter().any(|matched| !narrow.definitions.may_have_witness(matched, other, false))
            };
            if !patterns.iter().filter(|other| !matching.contains(other)).any(is_implied) {
                self.rest(pair.member(&Slot::Unnamed(matching)), "properties", node);
            }
        }
    }

    pub(super) fn items(&mut self, pair: &Pair<'d>, node: &mut Node) {
        let prefixes = pair.declarations("prefixItems", "unevaluatedItems");
        let prefix = prefixes.into_iter().map(|schemas| elements(schemas).len()).max().unwrap_or(0);
        let can_exist = |index: &usize| {
            pair.narrow.all("maxItems").iter().all(|limit| limit.as_f64() > Some(*index as f64))
        };
        for index in (0..=prefix).take_while(can_exist) {
            let member = pair.member(&Slot::Item(index));
            match index < prefix {
                true => node.include(&format!("/{index}"), [self.number(member)]),
                false => self.rest(member, "items", node),
            }
        }
    }

    /// Compares the members that have no schema of their own.
    fn rest(&mut self, member: Pair<'d>, noun: &str, node: &mut Node) {
        if member.wide.types != 0 {
            node.include("/*", [self.number(member)]);
        } else if member.narrow.types != 0 && member.mode != Mode::Response {
            node.add(Breaking, format!("additional {noun} are no longer allowed"));
        }
    }
}
