//! Handles the words with which other routers match all methods. They are valid as methods, so the route
//! would silently never match.

use crate::diagnostic::Diagnostic;
use crate::diagnostic::limits::push_bounded;
use crate::yaml::{Node, Value, quote};

/// Removes `methods`, with a warning, if it means all methods.
pub(crate) fn normalize(tree: &mut Node, diagnostics: &mut Vec<Diagnostic>) {
    let Some(Value::List(routes)) = tree.get_mut("routes").map(|routes| &mut routes.value) else { return };
    for (index, route) in routes.iter_mut().enumerate() {
        let Some(matches) = route.get_mut("match") else { continue };
        let methods: &[Node] = match matches.get("methods") {
            Some(Node { value: Value::List(items), .. }) => items.as_slice(),
            Some(method) => std::slice::from_ref(method),
            None => &[],
        };

        let mut is_any = false;
        for node in methods {
            let Some(method) = node.as_text().map(str::to_ascii_uppercase) else { continue };
            if matches!(method.as_str(), "ANY" | "ALL" | "*") {
                is_any = true;
                let path = format!("routes[{index}].match.methods");
                let sentence =
                    format!("{} is not an HTTP method, so the route matches all methods.", quote(&method));
                let help = "omit `methods` to match all methods";
                push_bounded(diagnostics, Diagnostic::warning(node.position, path, sentence, help));
            }
        }

        if is_any && let Value::Map(entries) = &mut matches.value {
            entries.retain(|(key, _)| key.text != "methods");
        }
    }
}
