//! The request headers that Kong always sends, and that the gateway does not send by itself.

use serde_json::{Value, json};

use super::Converter;
use super::paths::KongPath;
use crate::source::Item;

impl Converter<'_> {
    /// Adds them to a route whose `match.path` is set. `stripped` is the path that `strip_path` removes.
    pub(super) fn add_forwarding_headers(
        &mut self,
        source: &Item<'_>,
        stripped: Option<KongPath<'_>>,
        route: &mut Value,
    ) {
        let mut headers = vec![
            ("x-real-ip", variable("client_address", route)),
            ("x-forwarded-path", variable("path", route)),
        ];
        match stripped {
            None | Some(KongPath::Prefix("/")) => {}
            Some(KongPath::Prefix(prefix)) => headers.push(("x-forwarded-prefix", Some(json!(prefix)))),
            Some(KongPath::Regex(regex)) => {
                headers.push(("x-forwarded-prefix", capture_prefix(regex, route)))
            }
        }

        let edits = &mut route["headers"]["request"];
        for (name, value) in headers {
            if is_edited(edits, name) {
                continue;
            }
            match value {
                Some(value) => edits["set"][name] = value,
                None => self.warn(
                    source,
                    format!(
                        "Kong's header {name} cannot be derived from this regular expression. \
                         If the service reads it, set it in `headers`."
                    ),
                ),
            }
        }
    }
}

/// Whether a request-transformer has already decided on the header.
fn is_edited(edits: &Value, name: &str) -> bool {
    let is_removed = edits["remove"].as_array().is_some_and(|names| names.contains(&json!(name)));
    is_removed || !edits["set"][name].is_null() || !edits["add"][name].is_null()
}

fn has_group(route: &Value, name: &str) -> bool {
    route["match"]["path"]["regex"].as_str().is_some_and(|regex| regex.contains(&format!("<{name}>")))
}

/// A template of one variable. `None`: a group of the route's expression has the same name.
fn variable(name: &str, route: &Value) -> Option<Value> {
    (!has_group(route, name)).then(|| json!({"template": format!("{{{name}}}")}))
}

/// Puts a group around the part of the route's expression that is Kong's `regex`, and returns a template of
/// it.
fn capture_prefix(regex: &str, route: &mut Value) -> Option<Value> {
    if !has_group(route, "remainder") {
        return variable("path", route);
    }

    // An expression must start with a slash, which therefore stays outside the group.
    let inner = regex.strip_prefix('/')?;
    if inner.starts_with(['?', '*', '+', '{']) || has_group(route, "stripped") {
        return None;
    }
    let whole = route.pointer_mut("/match/path/regex")?;
    let rest = whole.as_str()?.strip_prefix(regex)?;
    *whole = json!(format!("/(?<stripped>{inner}){rest}"));
    Some(json!({"template": "/{stripped}"}))
}
