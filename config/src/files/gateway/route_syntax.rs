//! Handles route conditions in the syntax of other routers. They are valid as literals, so the route would
//! silently never match.

use crate::diagnostic::Diagnostic;
use crate::diagnostic::limits::push_bounded;
use crate::reader::nearest;
use crate::yaml::{Node, Value, quote};

/// The methods that a typo is compared with, and the registered ones that resemble them.
const METHODS: [&str; 12] = [
    "GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH", "QUERY", "TRACK", "PURGE",
];

/// Warns of `/users/:id` and of misspelled methods. Removes `methods` if it means all methods.
pub(crate) fn normalize(tree: &mut Node, diagnostics: &mut Vec<Diagnostic>) {
    let Some(Value::List(routes)) = tree.get_mut("routes").map(|routes| &mut routes.value) else { return };
    for (index, route) in routes.iter_mut().enumerate() {
        let Some(matches) = route.get_mut("match") else { continue };
        let mut warn = |node: &Node, key: &str, sentence: String, help: String| {
            let path = format!("routes[{index}].match.{key}");
            push_bounded(diagnostics, Diagnostic::warning(node.position, path, sentence, help));
        };

        let path = matches.get("path").map(|path| path.get("prefix").or(path.get("exact")).unwrap_or(path));
        if let Some(path) = path
            && let Some(template) = path.as_text().and_then(as_template)
        {
            let sentence = "A segment that starts with `:` matches only itself, and captures nothing.";
            warn(path, "path", sentence.to_owned(), format!("write {{template: {}}}", quote(&template)));
        }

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
                let sentence =
                    format!("{} is not an HTTP method, so the route matches all methods.", quote(&method));
                warn(node, "methods", sentence, "omit `methods` to match all methods".to_owned());
            } else if !METHODS.contains(&method.as_str())
                && let Some(help) = nearest(&method, METHODS)
            {
                warn(node, "methods", format!("{} is not a standard HTTP method.", quote(&method)), help);
            }
        }

        if is_any && let Value::Map(entries) = &mut matches.value {
            entries.retain(|(key, _)| key.text != "methods");
        }
    }
}

/// `/users/{id}` for `/users/:id`; `None` if the path has no such segment.
fn as_template(path: &str) -> Option<String> {
    let convert = |segment: &str| match segment.strip_prefix(':') {
        Some(name) if name.starts_with(|c: char| c.is_ascii_alphabetic()) => {
            format!("{{{}}}", name.to_ascii_lowercase().replace('-', "_"))
        }
        _ => segment.to_owned(),
    };
    let template = path.split('/').map(convert).collect::<Vec<_>>().join("/");
    (template != path).then_some(template)
}
