//! Counts the regular expressions of a gateway configuration before any is compiled.
//!
//! Reading a route compiles its expressions, at up to 256 KiB each. A file can hold a hundred times more of
//! them than are allowed, so the limit must be checked first.

use crate::diagnostic::Diagnostic;
use crate::pattern::Pattern;
use crate::yaml::{Node, Value, find};

/// # Errors
/// If the routes have more than [`Pattern::ALL_MAX`] regular expressions.
pub(crate) fn check(tree: &Node) -> Result<(), Diagnostic> {
    let routes = values_of(tree, "routes").flat_map(|routes| match &routes.value {
        Value::List(items) => items.as_slice(),
        _ => &[],
    });
    let count: usize = routes.flat_map(|route| values_of(route, "match")).map(count_in_match).sum();
    if count <= Pattern::ALL_MAX {
        return Ok(());
    }
    let found = format!("{count} regular expressions");
    let expected = format!("at most {} in one configuration", Pattern::ALL_MAX);
    Err(Diagnostic::error(find(tree, "routes").value, "routes", found, expected))
}

fn count_in_match(node: &Node) -> usize {
    let maps = ["headers", "query", "cookies"].into_iter().flat_map(|key| values_of(node, key));
    let conditions = maps.flat_map(entries).map(|(_, condition)| condition);
    let expressions = values_of(node, "path").chain(conditions).flat_map(|it| values_of(it, "regex"));
    expressions.filter(|expression| matches!(expression.value, Value::Text(_))).count()
}

fn values_of<'a>(node: &'a Node, key: &'a str) -> impl Iterator<Item = &'a Node> {
    entries(node).filter(move |(found, _)| *found == key).map(|(_, value)| value)
}

fn entries(node: &Node) -> impl Iterator<Item = (&str, &Node)> {
    let entries = match &node.value {
        Value::Map(entries) => entries.as_slice(),
        _ => &[],
    };
    entries.iter().map(|(key, value)| (key.text.as_str(), value))
}
