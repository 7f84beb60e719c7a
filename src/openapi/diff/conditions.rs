//! Compares the keywords that apply a schema in some cases only, or that negate one.

use serde_json::Value;

use super::graph::Node;
use super::members::Slot;
use super::schemas::{Comparisons, Mode, Pair};
use super::shape::Shape;
use super::types::{self, OBJECT, STRING};
use crate::{members, strings};

impl<'d> Comparisons<'d> {
    pub(super) fn conditions(&mut self, pair: &Pair<'d>, node: &mut Node) {
        for part in pair.wide.parts.iter().copied() {
            for (keyword, value) in members(part) {
                if types::constrained_by(keyword, value) & pair.narrow.types != 0 {
                    self.condition(pair, part, keyword, value, node);
                }
            }
        }
    }

    /// Requires that the narrow side satisfies one keyword of `part`, which is a schema of the wide side.
    fn condition(
        &mut self,
        Pair { mode, narrow, .. }: &Pair<'d>,
        part: &'d Value,
        keyword: &str,
        value: &'d Value,
        node: &mut Node,
    ) {
        let definitions = narrow.definitions;
        let shape = |schema| Shape::new(definitions, [schema]);
        let can_exist = |name: &'d str| narrow.member(&Slot::Named(name)).types != 0;
        let mut require_any = |proofs: Vec<usize>| {
            node.add_unless(mode.impact(), format!("`{keyword}` {}", verb(*mode, narrow, keyword)), proofs)
        };

        match keyword {
            "not" if narrow.and([value]).possible_types(2) != 0 => {
                let excluded = narrow.all(keyword).into_iter();
                require_any(excluded.map(|ours| self.proof(shape(value), shape(ours))).collect());
            }
            "propertyNames" => {
                let names = Shape::new(definitions, narrow.all(keyword)).of_types(STRING);
                require_any(vec![self.proof(names, shape(value))]);
            }
            "contains" => self.contains(narrow, part).into_iter().for_each(require_any),
            "dependentRequired" => {
                for (name, needed) in members(value).filter(|&(name, _)| can_exist(name)) {
                    let mut known = narrow.strings("required");
                    known.extend(narrow.all(keyword).into_iter().flat_map(|ours| strings(&ours[name])));
                    if strings(needed).any(|other| other != name && !known.contains(other)) {
                        require_any(Vec::new());
                    }
                }
            }
            "dependentSchemas" => {
                for (name, schema) in members(value).filter(|&(name, _)| can_exist(name)) {
                    let known = narrow.all(keyword).into_iter().filter_map(|ours| ours.get(name)).collect();
                    self.consequence(*mode, keyword, narrow.clone().of_types(OBJECT), known, schema, node);
                }
            }
            "then" | "else" if part.get("if").is_some() => {
                let with_same_condition =
                    narrow.parts.iter().filter(|ours| definitions.agree_on("if", ours, part));
                let known = with_same_condition.filter_map(|ours| ours.get(keyword)).collect();
                let condition = if keyword == "then" { part.get("if") } else { None };
                self.consequence(*mode, keyword, narrow.and(condition), known, value, node);
            }
            _ => {}
        }
    }

    /// Requires that the values of `affected`, which satisfy the schemas `known`, also satisfy `schema`.
    fn consequence(
        &mut self,
        mode: Mode,
        keyword: &str,
        affected: Shape<'d>,
        known: Vec<&'d Value>,
        schema: &'d Value,
        node: &mut Node,
    ) {
        if known.iter().any(|ours| affected.definitions.are_equal(ours, schema)) {
            return;
        }

        let proof = self.proof(affected.and(known), Shape::new(affected.definitions, [schema]));
        match mode {
            Mode::Response => node.add_unless(
                mode.impact(),
                format!("`{keyword}` {}", verb(mode, &affected, keyword)),
                vec![proof],
            ),
            _ => node.include(&format!("({keyword})"), [proof]),
        }
    }

    /// For each limit on the items that match the `contains` of `part`: the proofs of which one must hold.
    fn contains(&mut self, narrow: &Shape<'d>, part: &'d Value) -> Vec<Vec<usize>> {
        let least = |part: &Value| part["minContains"].as_f64().unwrap_or(1.0);
        let most = |part: &Value| part["maxContains"].as_f64().unwrap_or(f64::INFINITY);
        let shape = |part: &'d Value| Shape::new(narrow.definitions, part.get("contains"));
        let ours = || narrow.parts.iter().copied().filter(|own| own.get("contains").is_some());

        let mut limits = Vec::new();
        if least(part) > 0.0 {
            limits.push(
                ours()
                    .filter(|own| least(own) >= least(part))
                    .map(|own| self.proof(shape(own), shape(part)))
                    .collect(),
            );
        }
        if most(part).is_finite() {
            limits.push(
                ours()
                    .filter(|own| most(own) <= most(part))
                    .map(|own| self.proof(shape(part), shape(own)))
                    .collect(),
            );
        }
        limits
    }
}

fn verb(mode: Mode, narrow: &Shape<'_>, keyword: &str) -> &'static str {
    if narrow.has(keyword) { "changed" } else { mode.word("was added", "was removed") }
}
