//! Compares `anyOf` and `oneOf`. Each branch of the narrow side must fit into one of the wide side, whatever
//! their order.

use std::cmp::Reverse;

use config::contract::Impact::{Breaking, Unclassified};
use serde_json::Value;

use super::definitions::Definitions;
use super::graph::Node;
use super::members::Slot;
use super::schemas::{Comparisons, Mode, Pair};
use super::shape::{Shape, Union};
use super::types::{self, OBJECT, Types};

/// A branch is compared with this many of the most similar ones.
const CANDIDATES_MAX: usize = 4;
/// With more unions on one value, they are compared one by one, and not in every combination of their
/// branches.
const COMBINED_UNIONS_MAX: usize = 3;

impl<'d> Comparisons<'d> {
    /// Compares each branch of the first union of the narrow side.
    pub(super) fn each_branch(&mut self, mut pair: Pair<'d>, node: &mut Node) {
        let definitions = pair.narrow.definitions;
        let union = pair.narrow.open[0];

        let is_unchanged = |other: &Union<'d>| {
            (other.is_exclusive, other.branches.len()) == (union.is_exclusive, union.branches.len())
                && definitions.twins(other.branches, union.branches).iter().all(Option::is_some)
        };
        let by_position = (pair.narrow.open.len() == pair.wide.open.len()).then_some(0);
        if pair.narrow.open.len() > COMBINED_UNIONS_MAX
            && !["unevaluatedProperties", "unevaluatedItems"].iter().any(|keyword| pair.wide.has(keyword))
            && let Some(position) = pair.wide.open.iter().position(is_unchanged).or(by_position)
        {
            let mut single = pair.clone();
            single.narrow.open = vec![pair.narrow.open.remove(0)];
            single.wide.open = vec![pair.wide.open.remove(position)];
            node.include("", [self.number(single)]);
            return node.include("", [self.number(pair)]);
        }

        let ambiguous = if union.is_exclusive && pair.mode != Mode::Response {
            ambiguous_types(definitions, union.branches)
        } else {
            0
        };
        for position in 0..union.branches.len() {
            let branch = pair.narrow.take(position).of_types(!ambiguous);
            node.include("", [self.number(pair.with_narrow(branch))]);
        }
    }

    /// Looks for the branch of the first union of the wide side that accepts the narrow side, which has no
    /// open union.
    pub(super) fn some_branch(&mut self, pair: &Pair<'d>, node: &mut Node) {
        let Pair { mode, narrow, wide } = pair;
        let Union { branches, is_exclusive } = wide.open[0];
        let is_exclusive = is_exclusive && *mode != Mode::Response;

        // Beside an unchanged branch, the others matter only in a `oneOf`, and only if they share a value.
        let (twin, mut others) = unchanged_branches(narrow, branches);
        others.retain(|other| {
            (is_exclusive || twin.is_none()) && narrow.and([&branches[*other]]).possible_types(2) != 0
        });

        let pieces = if twin.is_none() && others.len() > 1 { split(narrow) } else { Vec::new() };
        if pieces.len() > 1 {
            for piece in pieces {
                node.include("", [self.number(pair.with_narrow(piece))]);
            }
            return;
        }

        let candidates = match twin {
            Some(twin) => vec![twin],
            None => most_similar(narrow, branches, others.clone()),
        };
        if candidates.is_empty() {
            return self.no_branch(pair, node);
        }

        let option = |position: usize| {
            let mut option = Node::default();
            option.include("", [self.number(pair.with_wide(wide.take(position)))]);
            for other in others.iter().filter(|other| is_exclusive && **other != position) {
                self.overlap(narrow, &branches[*other], &mut option);
            }
            self.add_node(option)
        };
        node.include("", Vec::from_iter(candidates.into_iter().map(option)));
    }

    /// Describes why no branch shares a value with the narrow side.
    fn no_branch(&mut self, pair: &Pair<'d>, node: &mut Node) {
        let Pair { mode, narrow, wide } = pair;
        let branches = wide.open[0].branches;
        let shape = |position: usize| Shape::new(narrow.definitions, [&branches[position]]);
        let of_same_type =
            Vec::from_iter((0..branches.len()).filter(|position| shape(*position).types & narrow.types != 0));
        if of_same_type.is_empty() {
            return node.add(Breaking, mode.lost_types(narrow.types));
        }

        // A required property with constant values is a tag, which names the branch.
        for name in narrow.strings("required") {
            let slot = Slot::Named(name);
            if let Some((tag, _)) = narrow.member(&slot).values.and_then(|mut tags| tags.pop_first())
                && of_same_type
                    .iter()
                    .all(|position| narrow.and([&branches[*position]]).member(&slot).types == 0)
            {
                return node.add(
                    mode.impact(),
                    format!("the branch with {name} {tag} was {}", mode.word("removed", "added")),
                );
            }
        }

        let closest = most_similar(narrow, branches, of_same_type)[0];
        node.include("", [self.number(pair.with_wide(wide.take(closest)))]);
        if *mode != Mode::Response && narrow.values.is_none() {
            node.add(Breaking, "a branch of `anyOf` or `oneOf` was removed or replaced");
        }
    }

    /// A `oneOf` rejects the values of `narrow` that also match the branch `other`. That is no change if they
    /// were ambiguous before.
    fn overlap(&mut self, narrow: &Shape<'d>, other: &'d Value, node: &mut Node) {
        let definitions = narrow.definitions;
        let mut shared = narrow.and([other]);
        let shared_types = shared.possible_types(3);
        if shared_types == 0 || definitions.is_exhausted() {
            return;
        }

        // The proofs must not rely on the exclusions that they are about.
        shared.taken.iter_mut().for_each(|(union, _)| union.is_exclusive = false);
        let branch = Shape::new(definitions, [other]);
        let mut proofs = Vec::new();
        let mut declared = &narrow.keys("properties") | &narrow.strings("required");
        for (union, taken) in &narrow.taken {
            let siblings = (0..union.branches.len()).filter(|position| position != taken).collect();
            for position in most_similar(&branch, union.branches, siblings) {
                let sibling = Shape::new(definitions, [&union.branches[position]]);
                if union.is_exclusive {
                    proofs.push(self.proof(branch.clone(), sibling.clone()));
                    proofs.push(self.proof(shared.clone(), sibling));
                } else {
                    declared.extend(sibling.keys("properties"));
                }
            }
        }

        match branch.strings("required").difference(&declared).next() {
            Some(name) if shared_types == OBJECT => {
                let text = format!(
                    "a value with the undeclared property {name} can now match two branches of `oneOf`"
                );
                node.add_unless(Unclassified, text, proofs);
            }
            _ => node.add_unless(Breaking, "a value can now match two branches of `oneOf`", proofs),
        }
    }
}

/// A `oneOf` rejects the types that two branches accept entirely, such as strings if the branches only have
/// `required`.
fn ambiguous_types<'d>(definitions: &'d Definitions, branches: &'d [Value]) -> Types {
    let mut accepted = 0;
    let mut ambiguous = 0;
    for branch in branches {
        let free = Shape::new(definitions, [branch]).unconstrained_types();
        ambiguous |= accepted & free;
        accepted |= free;
    }
    ambiguous
}

/// The position of the branch that `narrow` is known to match, and the positions of those of which nothing is
/// known.
fn unchanged_branches(narrow: &Shape<'_>, branches: &[Value]) -> (Option<usize>, Vec<usize>) {
    let mut twin = None;
    let mut unknown = Vec::from_iter(0..branches.len());
    for (union, taken) in &narrow.taken {
        let twins = narrow.definitions.twins(branches, union.branches);
        twin = twin.or(twins.iter().position(|other| *other == Some(*taken)));
        unknown.retain(|position| {
            Some(*position) != twin
                && !(union.is_exclusive && twins[*position].is_some_and(|other| other != *taken))
        });
    }
    (twin, unknown)
}

/// One shape for each value or type, because they may belong to different branches.
fn split<'d>(shape: &Shape<'d>) -> Vec<Shape<'d>> {
    let Some(values) = &shape.values else {
        return types::each(shape.types).map(|single| shape.clone().of_types(single)).collect();
    };
    let unlimited = Shape { values: None, ..shape.clone() };
    let only = |value: &&'d Value| {
        let mut piece = unlimited.clone();
        piece.limit_to([*value]);
        piece.of_types(types::of(value))
    };
    values.values().map(only).collect()
}

/// Ranks branches by their property names, and then by their distance from the branch that `shape` has taken.
fn most_similar<'d>(shape: &Shape<'d>, branches: &'d [Value], mut positions: Vec<usize>) -> Vec<usize> {
    let names = |shape: &Shape<'d>| &shape.keys("properties") | &shape.strings("required");
    let ours = names(shape);
    let taken = shape.taken.last().map_or(0, |(_, position)| *position);
    positions.sort_by_cached_key(|position| {
        let branch = Shape::new(shape.definitions, [&branches[*position]]);
        let theirs = names(&branch);
        (
            branch.types & shape.types == 0,
            Reverse(ours.intersection(&theirs).count()),
            theirs.len(),
            position.abs_diff(taken),
        )
    });
    positions.truncate(CANDIDATES_MAX);
    positions
}
