//! Rejects expressions that YAML would change silently, and explains the syntax errors of unquoted ones.
//!
//! Without quotes, a leading `!` starts a tag, which the parser drops. `! caller.authenticated` would then
//! mean its opposite, and `when: !caller.authenticated` would have no value.

use crate::diagnostic::Diagnostic;
use crate::diagnostic::limits::push_bounded;
use crate::expressions::resembles_expression;
use crate::yaml::{Node, Value};

const HELP: &str = "put an expression that starts with `!` in quotes, as in \"!caller.authenticated\"";

/// Adds help to a syntax error in a line that seems to have an expression.
pub(super) fn with_help(text: &str, mut error: Diagnostic) -> Diagnostic {
    let line = text.lines().nth((error.line as usize).saturating_sub(1)).unwrap_or_default();
    if error.help.is_none() && resembles_expression(line) {
        error.help = Some("put the whole expression in double quotes".to_owned());
    }
    error
}

/// Call it after the sections are read: it adds its help to their errors about the same values.
pub(super) fn check(text: &str, tree: &Node, diagnostics: &mut Vec<Diagnostic>) {
    if let Some(defaults) = tree.get("route_defaults") {
        check_route(text, defaults, "route_defaults", diagnostics);
    }
    for (index, route) in items(tree, "routes").iter().enumerate() {
        check_route(text, route, &format!("routes[{index}]"), diagnostics);
    }
}

fn check_route(text: &str, route: &Node, path: &str, diagnostics: &mut Vec<Diagnostic>) {
    for section in ["require", "values"] {
        match route.get(section).map(|node| &node.value) {
            Some(Value::Map(entries)) => {
                for (name, node) in entries {
                    let path = format!("{path}.{section}.{}", name.text);
                    match node.get("expression") {
                        Some(node) => check_expression(text, node, format!("{path}.expression"), diagnostics),
                        None => check_expression(text, node, path, diagnostics),
                    }
                }
            }
            Some(_) => {
                let help = format!("give each expression a name: `{section}: {{NAME: EXPRESSION}}`");
                add_help(&format!("{path}.{section}"), &help, diagnostics);
            }
            None => {}
        }
    }

    for (index, charge) in items(route, "quotas").iter().enumerate() {
        if let Some(node) = charge.get("when") {
            check_expression(text, node, format!("{path}.quotas[{index}].when"), diagnostics);
        }
    }
}

fn check_expression(text: &str, node: &Node, path: String, diagnostics: &mut Vec<Diagnostic>) {
    let found = if follows_tag(text, node) {
        "a YAML tag"
    } else if matches!(node.value, Value::Null) {
        "nothing"
    } else {
        return;
    };

    if !add_help(&path, HELP, diagnostics) {
        let error = Diagnostic::error(node.position, path, found, "a CEL expression");
        push_bounded(diagnostics, error).help = Some(HELP.to_owned());
    }
}

/// Returns whether there is a diagnostic about `path`.
fn add_help(path: &str, help: &str, diagnostics: &mut [Diagnostic]) -> bool {
    let Some(known) = diagnostics.iter_mut().find(|it| it.path == path) else { return false };
    known.help = Some(help.to_owned());
    true
}

fn follows_tag(text: &str, node: &Node) -> bool {
    // A tag and an anchor are no longer than an expression. A file in JSON may have no whitespace at all.
    const LOOKBEHIND_BYTES: usize = 2 << 10;

    let start = node.span.start as usize;
    let before = text.as_bytes().get(start.saturating_sub(LOOKBEHIND_BYTES)..start).unwrap_or_default();
    let mut words = before.rsplit(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    // In `!a && b`, the `&&` is an anchor. A word that ends in `:` is the key.
    let word = words.find(|word| !word.starts_with(b"&") || word.ends_with(b":")).unwrap_or_default();
    word.starts_with(b"!") && !word.ends_with(b":") && word != b"!!str"
}

fn items<'a>(section: &'a Node, key: &str) -> &'a [Node] {
    match section.get(key).map(|node| &node.value) {
        Some(Value::List(items)) => items,
        _ => &[],
    }
}
