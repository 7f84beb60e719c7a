//! Compares the keywords that constrain a value by itself: enumerations, ranges, patterns and formats.

use config::contract::Impact::{Breaking, Unclassified};
use serde_json::{Number, Value};

use super::graph::Node;
use super::schemas::{Mode, Pair};
use super::shape::Shape;
use super::types::{self, ARRAY, FRACTION, NUMBER, OBJECT, STRING, Types};
use crate::elements;
use crate::schemas::UNCHECKED;

/// Pairs of formats, of which the second allows every value of the first.
const WIDER_FORMATS: [(&str, &str); 6] = [
    ("int32", "int64"),
    ("uri", "uri-reference"),
    ("uri", "iri"),
    ("uri", "iri-reference"),
    ("uri-reference", "iri-reference"),
    ("iri", "iri-reference"),
];
/// Below it, every integer is exact as a float.
const EXACT_MAX: f64 = 9e15;

/// The limits of a number, a length or a count.
pub(super) struct Range {
    pub types: Types,
    /// For the lower and the upper side: the inclusive keyword, and the exclusive one.
    keywords: [[&'static str; 2]; 2],
}

const LOWER: usize = 0;
const UPPER: usize = 1;

pub(super) const RANGES: [Range; 4] = [
    Range { types: NUMBER, keywords: [["minimum", "exclusiveMinimum"], ["maximum", "exclusiveMaximum"]] },
    Range { types: STRING, keywords: [["minLength", ""], ["maxLength", ""]] },
    Range { types: ARRAY, keywords: [["minItems", ""], ["maxItems", ""]] },
    Range { types: OBJECT, keywords: [["minProperties", ""], ["maxProperties", ""]] },
];

/// An upper bound is negated, so that a greater bound is always tighter.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct Bound {
    value: f64,
    /// What a large integer loses as a float.
    rounding: i128,
    is_exclusive: bool,
}

impl Bound {
    fn new(number: &Number, side: usize, is_exclusive: bool) -> Self {
        let value = number.as_f64().unwrap_or_default();
        let rounding = number.as_i128().map_or(0, |exact| exact - value as i128);
        Self { value, rounding, is_exclusive }.negated_on(side)
    }

    fn negated_on(self, side: usize) -> Self {
        if side == UPPER { Self { value: -self.value, rounding: -self.rounding, ..self } } else { self }
    }

    /// Of a number, or of the size of another value.
    fn at(value: &Value, side: usize) -> Self {
        let size = match value {
            Value::Number(number) => return Self::new(number, side, false),
            Value::String(text) => text.chars().count(),
            Value::Array(items) => items.len(),
            _ => value.as_object().map_or(0, |members| members.len()),
        };
        Self::new(&size.into(), side, false)
    }

    fn tighter(self, other: Self) -> Self {
        if other > self { other } else { self }
    }

    fn show(self, side: usize) -> String {
        let Self { value, rounding, is_exclusive } = self.negated_on(side);
        let number = if rounding == 0 { value.to_string() } else { (value as i128 + rounding).to_string() };
        if is_exclusive { format!("{number} (exclusive)") } else { number }
    }
}

impl Range {
    fn declared(&self, shape: &Shape<'_>, side: usize) -> Option<Bound> {
        let [inclusive, exclusive] = self.keywords[side];
        let numbers =
            shape.parts.iter().flat_map(|part| [(&part[inclusive], false), (&part[exclusive], true)]);
        numbers
            .filter_map(|(number, is_exclusive)| Some(Bound::new(number.as_number()?, side, is_exclusive)))
            .reduce(Bound::tighter)
    }

    /// The declared bound, or a tighter one that follows from other keywords.
    fn effective(&self, shape: &Shape<'_>, side: usize) -> Option<Bound> {
        if let Some(values) = &shape.values {
            let bounds = values
                .values()
                .filter(|value| types::of(value) & self.types != 0)
                .map(|value| Bound::at(value, side));
            return bounds.reduce(|a, b| if b < a { b } else { a });
        }

        let implied = match (self.types, side) {
            (NUMBER, _) => shape.strings("format").into_iter().find_map(|format| format_bound(format, side)),
            (OBJECT, LOWER) => Some(Bound::new(&shape.strings("required").len().into(), side, false)),
            (_, LOWER) => Some(Bound::new(&0.into(), side, false)),
            _ => None,
        };
        let bound = self.declared(shape, side).into_iter().chain(implied).reduce(Bound::tighter)?;

        if shape.types & FRACTION != 0 || bound.value.abs() > EXACT_MAX {
            return Some(bound);
        }
        let value = if bound.is_exclusive { bound.value.floor() + 1.0 } else { bound.value.ceil() };
        Some(Bound { value, rounding: 0, is_exclusive: false })
    }

    pub fn is_empty(&self, shape: &Shape<'_>) -> bool {
        let Some(upper) = self.declared(shape, UPPER).map(|bound| bound.negated_on(UPPER)) else {
            return false;
        };
        self.effective(shape, LOWER).is_some_and(|lower| {
            Bound { is_exclusive: lower.is_exclusive || upper.is_exclusive, ..lower }
                > Bound { is_exclusive: false, ..upper }
        })
    }
}

fn format_bound(format: &str, side: usize) -> Option<Bound> {
    let limits = match format {
        "int32" => [i32::MIN.into(), i32::MAX.into()],
        "int64" => [i64::MIN, i64::MAX],
        _ => return None,
    };
    Some(Bound::new(&limits[side].into(), side, false))
}

/// With `1` for `1.0`, because JSON Schema does not distinguish them.
pub(super) fn canonical(value: &Value) -> Value {
    match (value, value.as_f64()) {
        (Value::Array(items), _) => items.iter().map(canonical).collect(),
        (Value::Object(members), _) => members.iter().map(|(key, value)| (key, canonical(value))).collect(),
        (_, Some(number)) if number.fract() == 0.0 && number.abs() < EXACT_MAX => (number as i64).into(),
        _ => value.clone(),
    }
}

/// Whether the ranges and patterns of `shape` allow `value`.
pub(super) fn is_within_limits(shape: &Shape<'_>, value: &Value) -> bool {
    let is_in = |range: &Range| {
        [LOWER, UPPER].into_iter().all(|side| range.declared(shape, side) <= Some(Bound::at(value, side)))
    };
    RANGES.iter().filter(|range| range.types & types::of(value) != 0).all(is_in)
        && value.as_str().is_none_or(|text| {
            shape.strings("pattern").iter().all(|pattern| shape.definitions.is_match(pattern, text))
        })
}

pub(super) fn compare(pair: &Pair<'_>, node: &mut Node) {
    compare_enums(pair, node);
    compare_ranges(pair, node);
    compare_assertions(pair, node);
    if !matches!(pair.mode, Mode::Proof | Mode::Item) {
        compare_defaults(pair, node);
        compare_unchecked(pair, node);
    }
}

fn compare_enums(Pair { mode, narrow, wide }: &Pair<'_>, node: &mut Node) {
    let impact = mode.impact();
    match (&narrow.values, &wide.values) {
        (Some(ours), Some(theirs)) => {
            for value in ours.keys().filter(|value| !theirs.contains_key(*value)) {
                node.add(impact, format!("the enum value {value} was {}", mode.word("removed", "added")));
            }
        }
        (None, Some(_)) => {
            node.add(impact, format!("the value is {} limited to an enum", mode.word("now", "no longer")))
        }
        _ => {}
    }
}

fn compare_ranges(pair: &Pair<'_>, node: &mut Node) {
    let Pair { mode, narrow, wide } = pair;
    let [old, new] = pair.versions();
    let impact = mode.impact();

    for range in RANGES.iter().filter(|range| narrow.types & range.types != 0) {
        for side in [LOWER, UPPER] {
            if range.declared(wide, side).is_some_and(|bound| Some(bound) > range.effective(narrow, side)) {
                let [was, is] = [old, new].map(|shape| match range.declared(shape, side) {
                    Some(bound) => bound.show(side),
                    None => "none".to_owned(),
                });
                node.add(impact, format!("`{}` changed from {was} to {is}", range.keywords[side][0]));
            }
        }
    }
}

fn compare_assertions(pair: &Pair<'_>, node: &mut Node) {
    let Pair { mode, narrow, wide } = pair;
    let [old, new] = pair.versions();
    let changed = |keyword| {
        let show = |value: &Value| match value.as_str() {
            Some(text) => Value::from(crate::pattern::for_message(text)).to_string(),
            None => value.to_string(),
        };
        let [was, is] =
            [old, new].map(|shape| Vec::from_iter(shape.all(keyword).into_iter().map(show)).join(" and "));
        match (was.is_empty(), is.is_empty()) {
            (true, _) => format!("`{keyword}` was added"),
            (_, true) => format!("`{keyword}` was removed"),
            _ => format!("`{keyword}` changed from {was} to {is}"),
        }
    };

    for keyword in ["pattern", "format", "multipleOf", "uniqueItems"] {
        if !wide.all(keyword).into_iter().all(|value| implies(narrow, keyword, value)) {
            // Generated clients choose their types by the format.
            let impact = if keyword == "format" && narrow.has(keyword) { Breaking } else { mode.impact() };
            node.add(impact, changed(keyword));
        }
    }
}

fn compare_unchecked(pair: &Pair<'_>, node: &mut Node) {
    let [old, new] = pair.versions();
    if new.all(UNCHECKED).iter().any(|skipped| !old.all(UNCHECKED).contains(skipped)) {
        let keywords = Vec::from_iter(new.keys(UNCHECKED)).join(", ");
        node.add(Unclassified, format!("a keyword that is not validated was added or changed ({keywords})"));
    }
}

pub(super) fn compare_defaults(pair: &Pair<'_>, node: &mut Node) {
    match pair.versions().map(|shape| shape.all("default").first().copied().map(canonical)) {
        [Some(was), None] => node.add(Unclassified, format!("the `default` {was} was removed")),
        [Some(was), Some(is)] if was != is && elements(&is) != std::slice::from_ref(&was) => {
            node.add(Unclassified, format!("`default` changed from {was} to {is}"));
        }
        _ => {}
    }
}

/// Whether every value of `shape` is certain to satisfy a keyword.
fn implies(shape: &Shape<'_>, keyword: &str, value: &Value) -> bool {
    if shape.types & types::constrained_by(keyword, value) == 0
        || value == false
        || shape.all(keyword).contains(&value)
    {
        return true;
    }

    let definitions = shape.definitions;
    let text = value.as_str().unwrap_or_default();
    let is_multiple = |number: f64| {
        let quotient = number / value.as_f64().unwrap_or(1.0);
        number.abs() < EXACT_MAX && (quotient - quotient.round()).abs() <= quotient.abs() * f64::EPSILON
    };

    match (keyword, &shape.values) {
        ("pattern", Some(values)) => {
            values.values().filter_map(|own| own.as_str()).all(|own| definitions.is_match(text, own))
        }
        ("pattern", None) => shape
            .strings(keyword)
            .into_iter()
            .chain([""])
            .any(|own| !definitions.may_have_witness(own, text, false)),
        ("multipleOf", Some(values)) => values.values().filter_map(|own| own.as_f64()).all(is_multiple),
        ("multipleOf", None) => {
            let steps = shape.all(keyword).into_iter().filter_map(Value::as_f64);
            steps.chain((shape.types & FRACTION == 0).then_some(1.0)).any(is_multiple)
        }
        ("format", _) => {
            let fits = |side| {
                format_bound(text, side).is_some_and(|bound| Some(bound) <= RANGES[0].effective(shape, side))
            };
            shape.strings(keyword).into_iter().any(|own| WIDER_FORMATS.contains(&(own, text)))
                || (fits(LOWER) && fits(UPPER))
        }
        // `uniqueItems` holds for a list of at most one item.
        _ => shape.all("maxItems").iter().any(|limit| limit.as_f64() <= Some(1.0)),
    }
}
