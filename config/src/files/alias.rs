//! Aliases: the old names of renamed configuration keys.
//!
//! A key declares its old name with `alias "old"` (see `declare`). Old names are replaced in the YAML tree
//! before anything else reads it, so validation, diagnostics and diffs see only the current names. The
//! canonical JSON does not depend on the spelling.

use std::borrow::Cow;

use crate::diagnostic::Position;
use crate::diagnostic::limits::truncate;
use crate::findings::ValuePath;
use crate::protocol::{Feature, ProtocolVersion};
use crate::reader::{Diagnostics, PATH_KEY_CHARS_MAX};
use crate::shape::{Key, Shape};
use crate::yaml::{self, Node, Value};
use crate::{configuration, gateway, spelling};

/// The two names of a renamed key.
#[derive(Clone, Copy)]
struct Names {
    current: &'static str,
    old: &'static str,
}

type Entries = Vec<(yaml::Key, Node)>;

/// Receives the entries of a section, the names of one renamed key that the section may contain, and that
/// key's path.
type Visitor<'a> = dyn FnMut(&mut Entries, Names, &ValuePath<'_>) + 'a;

/// Replaces old names with current ones. If a section uses both names of a key, reports the old one and drops
/// it.
pub(crate) fn normalize(tree: &mut Node, keys: &[Key], diagnostics: &mut Diagnostics) {
    visit_section(tree, keys, &ValuePath::section(""), &mut |entries, Names { current, old }, path| {
        let Some((old_key, _)) = entries.iter().find(|(key, _)| key.text == old) else { return };
        if entries.iter().any(|(key, _)| key.text == current) {
            let path = path.show();
            let path = truncate(&path, PATH_KEY_CHARS_MAX);
            let found = format!("both `{current}` and its alias `{old}`");
            diagnostics.error(old_key.position, &path, found, "only one of them").help =
                Some(format!("`{old}` is the old name of `{current}`"));
            entries.retain(|(key, _)| key.text != old);
            return;
        }
        for (key, _) in entries.iter_mut().filter(|(key, _)| key.text == old) {
            key.text = current.to_owned();
        }
    });
}

/// The source of a gateway configuration, spelled so that every node of a cluster at `protocol` can parse it.
///
/// While older nodes may be members, current names are replaced with their aliases. Comments and layout are
/// kept. Otherwise an older `apply` would reject what `show` prints.
///
/// Returns `None` if the source is invalid, spells a value in a way that older nodes reject, or cannot be
/// respelled without changing its meaning.
pub fn spell_for_protocol(source: &str, protocol: u16) -> Option<Cow<'_, str>> {
    if protocol.supports(Feature::CurrentKeyNames) {
        return Some(Cow::Borrowed(source));
    }
    if !spelling::is_of_protocol_3(source) {
        return None;
    }
    let uses = current_names_in(source)?;
    if uses.is_empty() {
        return Some(Cow::Borrowed(source));
    }
    let respelled = replace_names(source, &uses);
    let is_complete = current_names_in(&respelled)?.is_empty();
    let is_equivalent = gateway::parse(&respelled).ok()?.value == gateway::parse(source).ok()?.value;
    (is_complete && is_equivalent).then_some(Cow::Owned(respelled))
}

/// Where `source` uses the current name of a renamed key, in file order.
fn current_names_in(source: &str) -> Option<Vec<(Position, Names)>> {
    let mut tree = yaml::read_all(source).ok()?;
    let mut uses = Vec::new();
    visit_section(&mut tree, &configuration::keys(), &ValuePath::section(""), &mut |entries, names, _| {
        let keys = entries.iter().filter(|(key, _)| key.text == names.current);
        uses.extend(keys.map(|(key, _)| (key.position, names)));
    });
    uses.sort_by_key(|(position, _)| (position.line, position.column));
    uses.dedup_by_key(|(position, _)| *position);
    Some(uses)
}

/// Writes the old name at each position. A key repeated through a YAML `*alias` is replaced at its anchor
/// only.
fn replace_names(source: &str, uses: &[(Position, Names)]) -> String {
    let mut uses = uses.iter().peekable();
    let mut replaced = String::with_capacity(source.len());
    let mut copied = 0;
    let mut position = Position::START;
    for (offset, c) in source.char_indices() {
        if let Some((_, names)) = uses.next_if(|(next, _)| *next == position) {
            let start = offset + usize::from(matches!(c, '"' | '\''));
            if start >= copied && source[start..].starts_with(names.current) {
                replaced.push_str(&source[copied..start]);
                replaced.push_str(names.old);
                copied = start + names.current.len();
            }
        }
        position = match c {
            '\n' => Position { line: position.line + 1, column: 1 },
            _ => Position { column: position.column + 1, ..position },
        };
    }
    replaced + &source[copied..]
}

fn visit_section(node: &mut Node, keys: &[Key], path: &ValuePath<'_>, visitor: &mut Visitor<'_>) {
    let Value::Map(entries) = &mut node.value else { return };
    for key in keys {
        for &old in key.aliases {
            visitor(entries, Names { current: key.name, old }, &path.key(key.name));
        }
    }
    for (name, value) in entries {
        if let Some(key) =
            keys.iter().find(|key| key.name == name.text || key.aliases.contains(&name.text.as_str()))
        {
            visit_value(value, &key.shape, &path.key(key.name), visitor);
        }
    }
}

/// Follows the declarations, so that a name the operator chose, such as a header called `permission`, is
/// never taken for a key.
fn visit_value(node: &mut Node, shape: &Shape, path: &ValuePath<'_>, visitor: &mut Visitor<'_>) {
    match (shape, &mut node.value) {
        (Shape::Section(keys), _) => visit_section(node, keys, path, visitor),
        (Shape::Named(_, shape), _) => visit_value(node, shape, path, visitor),
        (Shape::Either(shapes), _) => shapes.iter().for_each(|shape| visit_value(node, shape, path, visitor)),
        (Shape::List { item, .. }, Value::List(items)) => {
            for (index, node) in items.iter_mut().enumerate() {
                visit_value(node, item, &path.index(index), visitor);
            }
        }
        (Shape::Map { value, .. }, Value::Map(entries)) => {
            for (name, node) in entries {
                visit_value(node, value, &path.key(&name.text), visitor);
            }
        }
        _ => {}
    }
}
