//! Overlays: documents that override the ones before them, for the differences between environments.
//!
//! A base and its overlays form one source, so that diagnostics point into the right file and a revision
//! keeps all comments. The document `--- {$overlay: "NAME"}` starts each overlay.

use std::collections::BTreeMap;

use super::{Key, Node, Value, quote};
use crate::diagnostic::Diagnostic;

const MARKER: &str = "$overlay";
/// In a route of an overlay: removes the route of that name.
const REMOVE: &str = "$remove";

/// Appends the overlay `text`, which diagnostics call `name`, to `source`.
pub fn append(source: &mut String, name: &str, text: &str) {
    if !source.ends_with('\n') {
        source.push('\n');
    }
    source.push_str(&format!("--- {{{MARKER}: {}}}\n---\n{text}", serde_json::json!(name)));
}

/// The name of the overlay that [`append`] started with this line. Its text begins two lines later.
pub(crate) fn name_in(line: &str) -> Option<&str> {
    line.strip_prefix("--- {")?.strip_prefix(MARKER)?.strip_prefix(": \"")?.strip_suffix("\"}")
}

pub(super) fn is_marker(document: &Node) -> bool {
    matches!(&document.value, Value::Map(entries) if entries.len() == 1 && entries[0].0.text == MARKER)
}

/// Merges maps by key and routes by name. `null` removes a key, and any other value replaces the base's.
pub(super) fn apply(base: &mut Node, mut overlay: Node) -> Result<(), Diagnostic> {
    if let (Some(Value::List(routes)), Some(Value::List(changes))) = (routes(base), routes(&mut overlay)) {
        // The merged list takes the overlay's place, and then replaces the base's like any other list.
        *changes = merge_routes(std::mem::take(routes), std::mem::take(changes))?;
    }
    merge(base, overlay);
    Ok(())
}

fn routes(tree: &mut Node) -> Option<&mut Value> {
    tree.get_mut("routes").map(|routes| &mut routes.value)
}

fn merge(base: &mut Node, overlay: Node) {
    match (&mut base.value, overlay.value) {
        (Value::Map(entries), Value::Map(changes)) => merge_entries(entries, changes),
        (_, value) => *base = Node { value, ..overlay },
    }
}

/// Each entry is changed at most once, so a key that the overlay repeats is still reported as a duplicate.
fn merge_entries(entries: &mut Vec<(Key, Node)>, changes: Vec<(Key, Node)>) {
    let mut unchanged: BTreeMap<String, usize> =
        entries.iter().enumerate().map(|(index, (key, _))| (key.text.clone(), index)).collect();
    let mut merged: Vec<_> = entries.drain(..).map(Some).collect();
    for (key, change) in changes {
        match (unchanged.remove(&key.text), &change.value) {
            // A key whose children are all commented out must not remove a setting such as `forward_auth`.
            (Some(_), Value::Null) if change.literal.is_none() => {}
            (Some(index), Value::Null) => merged[index] = None,
            (Some(index), _) => {
                if let Some((_, node)) = &mut merged[index] {
                    merge(node, change);
                }
            }
            (None, _) => merged.push(Some((key, change))),
        }
    }
    entries.extend(merged.into_iter().flatten());
}

fn merge_routes(routes: Vec<Node>, changes: Vec<Node>) -> Result<Vec<Node>, Diagnostic> {
    let name = |route: &Node| route.get("name").and_then(Node::as_text).map(str::to_owned);
    let mut unchanged: BTreeMap<String, usize> =
        routes.iter().enumerate().filter_map(|(index, route)| Some((name(route)?, index))).collect();
    // A removed route leaves `None`, so that the indexes stay valid.
    let mut merged: Vec<_> = routes.into_iter().map(Some).collect();

    for change in changes {
        let is_removal = change.get(REMOVE).is_some_and(|node| matches!(node.value, Value::Bool(true)));
        match name(&change).and_then(|name| unchanged.remove(&name)) {
            Some(index) if is_removal => merged[index] = None,
            Some(index) => {
                if let Some(route) = &mut merged[index] {
                    merge(route, change);
                }
            }
            None if is_removal => {
                let found = format!("`{REMOVE}` for {}", quote(&name(&change).unwrap_or_default()));
                return Err(Diagnostic::error(
                    change.position,
                    "routes",
                    found,
                    "the name of a route of the base",
                ));
            }
            None => merged.push(Some(change)),
        }
    }

    Ok(merged.into_iter().flatten().collect())
}
