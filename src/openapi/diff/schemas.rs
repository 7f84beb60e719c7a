//! Compares schemas. A request schema must still accept all that it did, and a response schema must not allow
//! more.
//!
//! Both are the question whether a *wide* schema accepts every value of a *narrow* one. A change is
//! compatible only if that can be shown. Schemas are shared and may be recursive, so each pair is compared
//! once, and becomes a node of a [`Graph`].

use std::collections::{BTreeMap, VecDeque};

use config::contract::Impact::{self, Breaking, Unclassified};

use super::graph::{Graph, Node};
use super::members::Slot;
use super::shape::{Identity, Shape};
use super::types::{self, ANY, ARRAY, NULL, OBJECT, SCALAR, STRING, Types};
use super::values;
use crate::members;

pub(super) const TOO_COMPLEX: &str = "the schemas are too complex to compare";
/// What the memory of one pair counts as in the bound on work.
const PAIR_WORK: usize = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    /// JSON in a request.
    Request,
    /// A form, or a part of a parameter. Its scalars are sent as text, so each of them is also a string.
    Text,
    /// A parameter that was a scalar. As `Text`, and a single value is also a list of one. In a delimited
    /// list, a string may count as several items.
    Parameter { is_delimited: bool },
    /// Such a parameter against the items of the list that it became. The default belongs to the list.
    Item,
    /// The new version is the narrow side.
    Response,
    /// A step of another comparison. Only validity counts, and not defaults or removed declarations.
    Proof,
}

impl Mode {
    /// Of a value that only the narrow side allows. Clients seldom validate responses.
    pub fn impact(self) -> Impact {
        if self == Self::Response { Unclassified } else { Breaking }
    }

    pub fn word(self, request: &'static str, response: &'static str) -> &'static str {
        if self == Self::Response { response } else { request }
    }

    pub fn of_members(self) -> Self {
        if matches!(self, Self::Parameter { .. } | Self::Item) { Self::Text } else { self }
    }

    pub fn lost_types(self, lost: Types) -> String {
        format!("the type {} is {}", types::names(lost), self.word("no longer allowed", "now possible"))
    }
}

#[derive(Clone)]
pub(super) struct Pair<'d> {
    pub mode: Mode,
    pub narrow: Shape<'d>,
    pub wide: Shape<'d>,
}

impl<'d> Pair<'d> {
    pub fn new(mode: Mode, [old, new]: [Shape<'d>; 2]) -> Self {
        match mode {
            Mode::Response => Self { mode, narrow: new, wide: old },
            Mode::Parameter { .. } => Self { mode, narrow: old.of_types(SCALAR), wide: new },
            _ => Self { mode, narrow: old, wide: new },
        }
    }

    /// The old and the new one.
    pub fn versions(&self) -> [&Shape<'d>; 2] {
        if self.mode == Mode::Response { [&self.wide, &self.narrow] } else { [&self.narrow, &self.wide] }
    }

    pub fn with_narrow(&self, narrow: Shape<'d>) -> Self {
        Self { mode: self.mode, narrow, wide: self.wide.clone() }
    }

    pub fn with_wide(&self, wide: Shape<'d>) -> Self {
        Self { mode: self.mode, narrow: self.narrow.clone(), wide }
    }

    fn is_unchanged(&self) -> bool {
        let Self { narrow, wide, .. } = self;
        narrow.types & !wide.types == 0 && narrow.definitions.are_all_equal(&narrow.parts, &wide.parts)
    }
}

#[derive(Default)]
pub(super) struct Comparisons<'d> {
    numbers: BTreeMap<(Mode, [Identity; 2]), usize>,
    pending: VecDeque<(usize, Pair<'d>)>,
    nodes: Vec<Node>,
}

impl<'d> Comparisons<'d> {
    /// The node of a pair, which [`Self::finish`] compares.
    pub fn number(&mut self, pair: Pair<'d>) -> usize {
        *self.numbers.entry((pair.mode, [pair.narrow.identity(), pair.wide.identity()])).or_insert_with(
            || {
                pair.narrow.definitions.spend(PAIR_WORK);
                self.pending.push_back((self.nodes.len(), pair));
                self.nodes.push(Node::default());
                self.nodes.len() - 1
            },
        )
    }

    pub fn proof(&mut self, narrow: Shape<'d>, wide: Shape<'d>) -> usize {
        self.number(Pair { mode: Mode::Proof, narrow, wide })
    }

    pub fn add_node(&mut self, node: Node) -> usize {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    pub fn finish(mut self) -> Graph {
        while let Some((number, pair)) = self.pending.pop_front() {
            if pair.is_unchanged() {
                continue;
            }
            let definitions = pair.narrow.definitions;
            let impact = pair.mode.impact();
            let mut node = Node::default();
            if !definitions.is_exhausted() {
                self.compare(pair, &mut node);
            }
            if definitions.is_exhausted() {
                node.add(impact, TOO_COMPLEX);
            }
            self.nodes[number] = node;
        }
        Graph::solve(self.nodes)
    }

    fn compare(&mut self, mut pair: Pair<'d>, node: &mut Node) {
        if !pair.narrow.open.is_empty() {
            return self.each_branch(pair, node);
        }

        let mut possible = pair.narrow.possible_types(1);
        if possible == 0 {
            return;
        }
        // Each scalar is sent as a string, so a schema that accepts all strings accepts all scalars.
        if pair.mode.of_members() == Mode::Text && pair.wide.unconstrained_types() & STRING != 0 {
            possible &= !SCALAR;
        }
        pair.narrow = pair.narrow.of_types(possible).enumerated();
        if possible == 0 {
            return values::compare(&pair, node);
        }

        // A scalar parameter may become a list, which reads the old value as an item.
        if let Some(item) = list_item(&pair) {
            values::compare_defaults(&pair, node);
            let null = pair.wide.unconstrained_types() & NULL;
            let as_item = Pair { mode: Mode::Item, narrow: pair.narrow.clone().of_types(!null), wide: item };
            let as_scalar = Pair { mode: Mode::Text, ..pair };
            return node.include("", [self.number(as_scalar), self.number(as_item)]);
        }
        if !pair.wide.open.is_empty() {
            return self.some_branch(&pair, node);
        }

        // Report the types that the wide side lacks, and compare the constraints of the others.
        let lost = possible & !pair.wide.types;
        if lost != 0 {
            let [old, new] = pair.versions().map(|shape| types::names(shape.types));
            let is_whole = pair.narrow.taken.is_empty() && pair.wide.taken.is_empty();
            let text = if is_whole {
                format!("the type changed from {old} to {new}")
            } else {
                pair.mode.lost_types(lost)
            };
            node.add(Breaking, text);
            pair.narrow = pair.narrow.of_types(!lost).enumerated();
        }

        values::compare(&pair, node);
        self.conditions(&pair, node);
        if pair.narrow.types & OBJECT != 0 {
            self.properties(&pair, node);
        }
        if pair.narrow.types & ARRAY != 0 {
            self.items(&pair, node);
        }
    }
}

/// If a scalar parameter became a list that accepts a single value: the schema of its items.
fn list_item<'d>(Pair { mode, narrow, wide }: &Pair<'d>) -> Option<Shape<'d>> {
    let Mode::Parameter { is_delimited } = *mode else { return None };
    let mut lists = match wide.open.first() {
        Some(union) => (0..union.branches.len()).map(|position| wide.take(position)).collect(),
        None => vec![wide.clone()],
    };
    lists.retain(|shape| shape.types & ARRAY != 0);
    let [list] = &lists[..] else { return None };
    let item = list.member(&Slot::Item(0));

    let is_one_item = !is_delimited
        || narrow.types & STRING == 0
        || narrow.values.as_ref().is_some_and(|values| {
            values.keys().all(|value| value != r#""""# && !value.contains([',', ' ', '|']))
        });
    let is_harmless = |(keyword, value): (&str, &serde_json::Value)| match keyword {
        "items" => true,
        "minItems" => is_one_item && value.as_f64() <= Some(1.0),
        "maxItems" => is_one_item && value.as_f64() >= Some(1.0),
        "uniqueItems" => is_one_item,
        _ => types::constrained_by(keyword, value) & ARRAY == 0,
    };
    let is_list = list.types != ANY
        && list.open.is_empty()
        && list.parts.iter().flat_map(|part| members(part)).all(is_harmless);
    if !is_list || narrow.types & !SCALAR != 0 {
        return None;
    }

    // A value that is split into several items stays valid only if an item can be any string.
    if is_one_item || item.unconstrained_types() & STRING != 0 { Some(item) } else { None }
}
