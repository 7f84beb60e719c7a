//! Parses YAML into a tree of nodes with lines and columns.
//!
//! Derived deserializers stop at the first error and know no positions. So this module only builds a tree,
//! and [`crate::reader`] reads the values from it. JSON is a subset of YAML and is parsed in the same way.

pub mod overlay;
pub mod tags;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;
use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::options::{DuplicateKeyPolicy, MergeKeyPolicy, NonFiniteFloatPolicy};

use self::tags::Standardized;
use crate::diagnostic::{Diagnostic, Position};

/// Maximum documents (`---`) in one source.
const DOCUMENTS_MAX: usize = 1_000;
/// The longest file, in bytes.
pub const FILE_BYTES_MAX: usize = 16 << 20;
/// The limit for a list of tenants or API keys. Only the CLI reads one that large.
pub const LIST_BYTES_MAX: usize = 512 << 20;
/// Enough for a million tenants that each have a plan, a billing anchor and ten limits.
const LIST_NODES_MAX: usize = 30_000_000;
/// Maximum nesting of lists and maps.
const DEPTH_MAX: usize = 32;
/// Maximum values in a file, including those that aliases repeat.
const NODES_MAX: usize = 2_000_000;
/// Maximum uses of `*alias`, and maximum anchors.
const ALIASES_MAX: usize = 10_000;

/// A value and its position. An expanded alias has the position of the alias.
#[derive(Clone, Debug)]
pub struct Node {
    pub position: Position,
    pub value: Value,
    /// How the source spells a number, a boolean or an explicit null. The number `1.10` is not the string
    /// `1.1`.
    pub literal: Option<Box<str>>,
    /// The bytes of the source from which `literal` is taken.
    pub(crate) span: Range<u32>,
}

impl Node {
    pub(crate) fn new(position: Position, value: Value) -> Self {
        Self { position, value, literal: None, span: 0..0 }
    }

    /// The value of `key`, if this is a map.
    pub fn get(&self, key: &str) -> Option<&Self> {
        let Value::Map(entries) = &self.value else { return None };
        entries.iter().find(|(found, _)| found.text == key).map(|(_, node)| node)
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        let Value::Map(entries) = &mut self.value else { return None };
        entries.iter_mut().find(|(found, _)| found.text == key).map(|(_, node)| node)
    }

    /// A string, or a number as the source spells it.
    pub(crate) fn as_text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            Value::Integer(_) | Value::Float(_) => self.literal.as_deref(),
            _ => None,
        }
    }
}

/// A map key. Numbers and other scalars keep their source spelling.
#[derive(Clone, Debug)]
pub struct Key {
    pub position: Position,
    pub text: String,
    /// The bytes that spell the key, with its quotes, counted after any byte order mark. For a key that an
    /// alias repeats, they are at the anchor. Empty if the key does not come from YAML.
    pub span: Range<u32>,
}

/// A YAML value. A map keeps its order and its duplicate keys.
#[derive(Clone, Debug)]
pub enum Value {
    /// Nothing, or `null`.
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
    /// Any other scalar, and everything in quotes.
    Text(String),
    List(Vec<Node>),
    /// Entries in file order.
    Map(Vec<(Key, Node)>),
}

impl Value {
    /// The value as diagnostics show it. Long strings are truncated.
    pub fn describe(&self) -> String {
        match self {
            Self::Null => "nothing".to_owned(),
            Self::Bool(value) => value.to_string(),
            Self::Integer(value) => value.to_string(),
            Self::Float(value) => value.to_string(),
            Self::Text(text) => quote(text),
            Self::List(_) => "a list".to_owned(),
            Self::Map(_) => "a map".to_owned(),
        }
    }
}

/// `text` in quotes, with special characters escaped, truncated to 60 characters.
pub fn quote(text: &str) -> String {
    let shown: String = text.chars().take(60).collect();
    let dots = if shown.len() < text.len() { "…" } else { "" };
    format!("{shown:?}{dots}")
}

/// Interprets a plain word or integer as a YAML scalar.
pub(crate) fn scalar(text: &str) -> Node {
    let value = match text {
        "true" => Value::Bool(true),
        "false" => Value::Bool(false),
        _ => text.parse().map_or_else(|_| Value::Text(text.to_owned()), Value::Integer),
    };
    Node::new(Position::NONE, value)
}

/// Parses a file. Expands merge keys (`<<`), and drops the top-level keys `$schema` and `x-*`, which are for
/// editors and anchors.
///
/// # Errors
/// The error that stopped the parser: invalid syntax, or an exceeded limit.
pub fn read(text: &str) -> Result<Node, Diagnostic> {
    read_one(text).map(without_extensions)
}

fn read_one(text: &str) -> Result<Node, Diagnostic> {
    parse_document(within_limit(text, FILE_BYTES_MAX)?, NODES_MAX)
}

/// `text`, unless it is too long.
fn within_limit(text: &str, bytes_max: usize) -> Result<&str, Diagnostic> {
    if text.len() > bytes_max {
        let found = format!("a file of {} bytes", text.len());
        return Err(fatal(Position::START, found, format!("at most {bytes_max} bytes")));
    }
    Ok(text)
}

fn parse_document(text: &str, nodes_max: usize) -> Result<Node, Diagnostic> {
    // An empty source has no node, and therefore no position.
    if text.trim().is_empty() {
        return Err(fatal(Position::START, "an empty file", "a map"));
    }

    let source = tags::standardize(text);
    let options = options(text.len(), 1, nodes_max);
    match serde_saphyr::from_str_with_options::<Spanned<Value>>(&source.text, options) {
        Ok(spanned) => Ok(document(spanned, &source)),
        Err(error) => Err(explain(error.without_snippet(), nodes_max)),
    }
}

/// Parses one or more documents (`---`) as one, concatenating their maps and lists. An [`overlay`] overrides
/// the documents before it.
///
/// # Errors
/// As for [`read`], or if a document is not a map.
pub fn read_all(text: &str) -> Result<Node, Diagnostic> {
    read_with_extensions(text).map(without_extensions)
}

/// As [`read_all`], but the file may be as large as a list of all tenants.
pub(crate) fn read_list(text: &str) -> Result<Node, Diagnostic> {
    parse_documents(within_limit(text, LIST_BYTES_MAX)?, LIST_NODES_MAX).map(without_extensions)
}

/// As [`read_all`], but keeps `$schema` and `x-*`.
pub fn read_with_extensions(text: &str) -> Result<Node, Diagnostic> {
    parse_documents(within_limit(text, FILE_BYTES_MAX)?, NODES_MAX)
}

fn parse_documents(text: &str, nodes_max: usize) -> Result<Node, Diagnostic> {
    if !text.split(['\n', '\r']).any(|line| line.starts_with("---")) {
        return parse_document(text, nodes_max);
    }

    let source = tags::standardize(text);
    let options = options(text.len(), DOCUMENTS_MAX, nodes_max);
    let documents = serde_saphyr::from_multiple_with_options::<Spanned<Value>>(&source.text, options);
    let documents = documents.map_err(|error| explain(error.without_snippet(), nodes_max))?;
    let mut documents = documents.into_iter().map(|spanned| document(spanned, &source));
    let empty = || fatal(Position::START, "an empty file", "a map");
    let mut tree = concatenate(&mut documents)?.ok_or_else(empty)?;
    while documents.len() > 0 {
        if let Some(changes) = concatenate(&mut documents)? {
            overlay::apply(&mut tree, changes)?;
        }
    }
    Ok(tree)
}

/// As [`read`], but the file may be followed by overlays.
pub(crate) fn read_with_overlays(text: &str) -> Result<Node, Diagnostic> {
    if text.lines().any(|line| overlay::name_in(line).is_some()) { read_all(text) } else { read(text) }
}

/// Consumes the documents up to the start of the next overlay. `None` if there are none.
fn concatenate(documents: &mut impl Iterator<Item = Node>) -> Result<Option<Node>, Diagnostic> {
    let mut all: Option<(Position, Vec<(Key, Node)>)> = None;
    let mut first_of_key = BTreeMap::new();
    for next in documents.take_while(|document| !overlay::is_marker(document)) {
        let Value::Map(added) = next.value else {
            return Err(fatal(next.position, next.value.describe(), "a map"));
        };
        if let Some((_, entries)) = &mut all {
            added.into_iter().for_each(|entry| join(entries, &mut first_of_key, entry));
        } else {
            first_of_key
                .extend(added.iter().enumerate().rev().map(|(index, (key, _))| (key.text.clone(), index)));
            all = Some((next.position, added));
        }
    }
    Ok(all.map(|(position, entries)| Node::new(position, Value::Map(entries))))
}

fn without_extensions(mut tree: Node) -> Node {
    if let Value::Map(entries) = &mut tree.value {
        entries.retain(|(key, _)| key.text != "$schema" && !key.text.starts_with("x-"));
    }
    tree
}

/// Adds an entry from a later document. If it cannot be merged, it is kept as a duplicate key.
///
/// - `first_of_key`: the index in `entries` of the first entry with each key.
fn join(
    entries: &mut Vec<(Key, Node)>,
    first_of_key: &mut BTreeMap<String, usize>,
    (key, added): (Key, Node),
) {
    let index = *first_of_key.entry(key.text.clone()).or_insert(entries.len());
    let existing = entries.get_mut(index).map(|(_, existing)| &mut existing.value);
    match (existing, added.value) {
        (Some(Value::Map(existing)), Value::Map(added)) => existing.extend(added),
        (Some(Value::List(existing)), Value::List(added)) => existing.extend(added),
        (_, value) => entries.push((key, Node { value, ..added })),
    }
}

fn fatal(position: Position, found: impl Into<String>, wanted: impl Into<String>) -> Diagnostic {
    Diagnostic::error(position, "", found, wanted)
}

/// Converts a parser error into a diagnostic.
fn explain(error: &serde_saphyr::Error, nodes_max: usize) -> Diagnostic {
    let position = error.location().map_or(Position::START, position);
    let beyond =
        |found: &str, limit: usize, what: &str| fatal(position, found, format!("at most {limit} {what}"));
    if let serde_saphyr::Error::Budget { breach, .. } = error {
        match breach {
            BudgetBreach::Documents { .. } => {
                let wanted =
                    format!("one in a node file, at most {DOCUMENTS_MAX} in a gateway configuration");
                return fatal(position, "too many documents (`---`)", wanted);
            }
            BudgetBreach::Depth { .. } => {
                return beyond("excessive nesting", DEPTH_MAX, "levels of lists and maps");
            }
            BudgetBreach::Nodes { .. } | BudgetBreach::Events { .. } => {
                return beyond("too many values", nodes_max, "values, counting those that aliases repeat");
            }
            BudgetBreach::Aliases { .. } => {
                return beyond("too many aliases", ALIASES_MAX, "uses of `*alias`");
            }
            BudgetBreach::Anchors { .. } => return beyond("too many anchors", ALIASES_MAX, "anchors"),
            _ => {}
        }
    }

    // Keep the first line and drop the position, which the diagnostic has already.
    let message = error.to_string();
    let first = message.lines().next().unwrap_or_default().trim();
    let reason = first.rfind(" at line ").map_or(first, |at| &first[..at]);
    fatal(position, format!("a syntax error ({reason})"), "valid YAML")
}

fn position(location: serde_saphyr::Location) -> Position {
    Position { line: location.line().max(1), column: location.column().max(1) }
}

/// Where a value and its key begin.
pub(crate) struct Found {
    pub key: Position,
    pub value: Position,
}

/// Finds the value at `path`, or its closest existing ancestor.
pub(crate) fn find(tree: &Node, path: &str) -> Found {
    find_node(tree, path).1
}

/// The position in `text` of the byte at `offset` of the trimmed string at `path`. If the source spells the
/// string with numeric escapes, that may be only the position of the whole value.
pub fn position_in_string(text: &str, tree: &Node, path: &str, offset: usize) -> Position {
    let (node, found) = find_node(tree, path);
    let start = node.span.start as usize;
    let (Value::Text(string), Some(written)) = (&node.value, text.get(start..node.span.end as usize)) else {
        return found.value;
    };

    // The source has the same characters in the same order, between quotes, escapes and other whitespace.
    let mut written = written.char_indices().skip(usize::from(written.starts_with(['"', '\''])));
    let mut end = start;
    for (index, character) in string.trim().char_indices().filter(|(_, it)| !it.is_whitespace()) {
        let Some((at, _)) = written.find(|(_, it)| *it == character) else { return found.value };
        end = start + at;
        if index >= offset {
            break;
        }
    }

    let before = &text[..end];
    let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
    Position { line: before.matches('\n').count() as u64 + 1, column: column as u64 }
}

fn find_node<'t>(tree: &'t Node, path: &str) -> (&'t Node, Found) {
    let mut node = tree;
    let mut rest = path;
    let mut found = Found { key: tree.position, value: tree.position };
    while !rest.is_empty() {
        let step = match &node.value {
            Value::Map(entries) => follow_key(entries, rest),
            _ => follow_index(node, rest),
        };
        let Some((key, child, after)) = step else { break };

        found = Found { key, value: child.position };
        node = child;
        rest = after;
    }
    (node, found)
}

/// Follows the key at the start of `path`. Returns its position, its value and the rest of the path.
fn follow_key<'t, 'p>(entries: &'t [(Key, Node)], path: &'p str) -> Option<(Position, &'t Node, &'p str)> {
    let path = path.trim_prefix('.');
    let matching = entries.iter().filter_map(|(key, value)| {
        let rest = path.strip_prefix(key.text.as_str())?;
        let is_whole_key = rest.is_empty() || rest.starts_with(['.', '[']);
        is_whole_key.then_some((key, value, rest))
    });

    // Names may contain dots, so the longest matching key wins.
    // Among duplicate keys, which are reported separately, use the first.
    let (key, value, rest) = matching.rev().max_by_key(|(key, ..)| key.text.len())?;
    Some((key.position, value, rest))
}

/// Like [`follow_key`], for an index such as `[2]`.
fn follow_index<'t, 'p>(node: &'t Node, path: &'p str) -> Option<(Position, &'t Node, &'p str)> {
    let (index, rest) = path.strip_prefix('[')?.split_once(']')?;
    let index: usize = index.parse().ok()?;

    let item = match &node.value {
        Value::List(items) => items.get(index)?,
        // A single value counts as a list of one.
        _ if index == 0 => node,
        _ => return None,
    };
    Some((item.position, item, rest))
}

fn options(text_bytes: usize, documents_max: usize, nodes_max: usize) -> serde_saphyr::Options {
    serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_depth: DEPTH_MAX,
            flow_nesting_limit: DEPTH_MAX,
            max_documents: documents_max,
            max_nodes: nodes_max,
            max_events: 3 * nodes_max,
            max_total_scalar_bytes: 4 * text_bytes.max(FILE_BYTES_MAX),
            max_aliases: ALIASES_MAX,
            max_anchors: ALIASES_MAX,
            // Heavy use of an anchor is harmless in itself; the expansion is bounded below.
            enforce_alias_anchor_ratio: false,
        },
        alias_limits: serde_saphyr::alias_limits! {
            max_total_replayed_events: NODES_MAX / 4,
            max_replay_stack_depth: DEPTH_MAX,
        },
        // `crate::reader` reports duplicate keys together with all other errors.
        duplicate_keys: DuplicateKeyPolicy::PassThrough,
        merge_keys: MergeKeyPolicy::AsOrdinary,
        strict_booleans: true,
        null_as_string: true,
        leading_zero_numbers_as_strings: true,
        allow_numeric_underscores: false,
        lowercase_radix_prefixes_only: true,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        with_snippet: false,
    }
}

fn node(spanned: Spanned<Value>) -> Node {
    let span = byte_range(spanned.defined);
    Node { position: position(spanned.referenced), value: spanned.value, literal: None, span }
}

fn byte_range(location: serde_saphyr::Location) -> Range<u32> {
    let span = location.span();
    let narrow = |bytes: Option<u64>| bytes.and_then(|bytes| u32::try_from(bytes).ok()).unwrap_or(0);
    let start = narrow(span.byte_offset());
    start..start.saturating_add(narrow(span.byte_len()))
}

fn document(spanned: Spanned<Value>, source: &Standardized<'_>) -> Node {
    let mut tree = node(spanned);
    copy_literals(&mut tree, source);
    tree
}

/// Also makes the spans refer to the source, which callers have, instead of the standardized text.
fn copy_literals(node: &mut Node, source: &Standardized<'_>) {
    let written = source.text.get(node.span.start as usize..node.span.end as usize).unwrap_or_default();
    node.span = source.source_range(&node.span);

    let is_literal = match &mut node.value {
        Value::List(items) => return items.iter_mut().for_each(|item| copy_literals(item, source)),
        Value::Map(entries) => {
            for (key, value) in entries {
                key.span = source.source_range(&key.span);
                copy_literals(value, source);
            }
            return;
        }
        Value::Text(_) => false,
        Value::Null => written == "~" || written.eq_ignore_ascii_case("null"),
        Value::Bool(value) => written.to_ascii_lowercase().parse() == Ok(*value),
        Value::Integer(value) => written.parse() == Ok(*value),
        Value::Float(value) => written.parse() == Ok(*value),
    };
    node.literal = is_literal.then(|| written.into());
}

/// Replaces each `<<` with the entries of its map or list of maps. The map's own keys take precedence, then
/// the earlier maps.
///
/// The parser's own expansion is not used, because [`crate::reader`] reports duplicate keys and invalid
/// merges with all other errors.
fn expand_merge_keys(entries: Vec<(Key, Node)>) -> Vec<(Key, Node)> {
    let is_map = |node: &Node| matches!(node.value, Value::Map(_));
    let is_merge = |(key, node): &(Key, Node)| {
        key.text == "<<"
            && (is_map(node) || matches!(&node.value, Value::List(items) if items.iter().all(is_map)))
    };
    if !entries.iter().any(is_merge) {
        return entries;
    }

    let (merges, mut entries): (Vec<_>, Vec<_>) = entries.into_iter().partition(is_merge);
    let mut taken: BTreeSet<String> = entries.iter().map(|(key, _)| key.text.clone()).collect();
    for (_, merge) in merges {
        let maps = match merge.value {
            Value::List(items) => items.into_iter().map(|item| item.value).collect(),
            map => vec![map],
        };
        for map in maps {
            let Value::Map(mut added) = map else { continue };
            added.retain(|(key, _)| !taken.contains(&key.text));
            taken.extend(added.iter().map(|(key, _)| key.text.clone()));
            entries.append(&mut added);
        }
    }
    entries
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        Value::deserialize(deserializer)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Integer(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Integer(value.into()))
    }

    fn visit_i128<E>(self, value: i128) -> Result<Value, E> {
        Ok(Value::Float(value as f64))
    }

    fn visit_u128<E>(self, value: u128) -> Result<Value, E> {
        Ok(Value::Float(value as f64))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Float(value))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Text(text.to_owned()))
    }

    fn visit_string<E>(self, text: String) -> Result<Value, E> {
        Ok(Value::Text(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element::<Spanned<Value>>()? {
            list.push(node(item));
        }
        Ok(Value::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Vec::new();
        while let Some(key) = entries.next_key::<Spanned<String>>()? {
            let value = entries.next_value::<Spanned<Value>>()?;
            let span = byte_range(key.defined);
            map.push((Key { position: position(key.referenced), text: key.value, span }, node(value)));
        }
        Ok(Value::Map(expand_merge_keys(map)))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn every_key_and_value_knows_its_line_and_column() {
        // given a file with a block map, a flow list and a wide character
        let text = "größe: 1\nlist:\n  - [a, {b: true}]\n";
        // when it is read
        let Value::Map(entries) = read(text).unwrap().value else { panic!("a map") };
        // then positions count characters from 1
        let at = |line, column| Position { line, column };
        assert_eq!((entries[0].0.position, entries[0].1.position), (at(1, 1), at(1, 8)));
        assert_eq!(entries[1].0.position, at(2, 1));
        let Value::List(list) = &entries[1].1.value else { panic!("a list") };
        let Value::List(inner) = &list[0].value else { panic!("a list") };
        assert_eq!((list[0].position, inner[0].position, inner[1].position), (at(3, 5), at(3, 6), at(3, 9)));
        let Value::Map(flow) = &inner[1].value else { panic!("a map") };
        assert_eq!((flow[0].0.position, flow[0].1.position), (at(3, 10), at(3, 13)));
    }

    #[test]
    fn what_only_resembles_a_number_keeps_its_spelling() {
        let long = "f".repeat(32);
        for written in
            ["0B1", "0XFF", "1_000", "007", "0x0123456789abcdef01", &format!("0x{long}"), &"9".repeat(25)]
        {
            let tree = read(&format!("a: {written}")).unwrap();
            assert_eq!(tree.get("a").unwrap().as_text(), Some(written));
        }
        assert_matches!(read("a: 0xff").unwrap().get("a").unwrap().value, Value::Integer(255));
    }

    #[test]
    fn a_list_may_be_larger_than_a_configuration_with_or_without_a_document_marker() {
        for marker in ["", "---\n"] {
            let text = format!("{marker}a: 1\n{}\n", " ".repeat(FILE_BYTES_MAX));
            assert!(read_all(&text).is_err() && read_list(&text).is_ok(), "{marker}");
        }
    }

    #[test]
    fn a_value_is_found_by_its_path() {
        let tree = read("a: {b: [x, {c.d: 1}], b.e: 2}\ng: h\n").unwrap();
        for (path, line, key, value) in [
            ("", 1, 1, 1),
            ("a.b[1].c.d", 1, 13, 18),
            ("a.b.e", 1, 23, 28),
            ("a.b[1].x.y", 1, 12, 12),
            ("g[0]", 2, 4, 4),
            ("g[1]", 2, 1, 4),
        ] {
            let found = find(&tree, path);
            let at = |column| Position { line, column };
            assert_eq!((found.key, found.value), (at(key), at(value)), "{path}");
        }
    }

    #[test]
    fn a_syntax_error_has_a_position() {
        let diagnostic = read("a: 1\nb: [1, 2\nc: 3\n").unwrap_err();
        assert!(diagnostic.line >= 2, "{diagnostic:?}");
        assert!(diagnostic.found.starts_with("a syntax error ("), "{diagnostic:?}");
    }

    #[test]
    fn depth_size_and_aliases_are_bounded() {
        // given deep nesting, an oversized file and an alias bomb
        let deep = format!("a: {}1{}", "[".repeat(100), "]".repeat(100));
        let long = format!("a: {}", "x".repeat(FILE_BYTES_MAX));
        let mut bomb = "l0: &l0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..9 {
            let uses = vec![format!("*l{}", level - 1); 10].join(", ");
            bomb.push_str(&format!("l{level}: &l{level} [{uses}]\n"));
        }
        // when, then each is rejected
        for text in [deep, long, bomb, "a: 1\n---\nb: 2\n".to_owned(), " \n".to_owned()] {
            let diagnostic = read(&text).unwrap_err();
            assert!(diagnostic.line > 0 && diagnostic.column > 0, "{diagnostic:?}");
        }
    }
}
