//! The header edits of an Ingress's rules: those that ingress-nginx always makes, and those of snippets.

use serde_json::{Value, json};

use super::snippet::{ReplacedHeaders, Snippet};
use super::variables::PathVariables;
use crate::builder::Builder;
use crate::rule::{INGRESS_HEADERS, Rule};

pub(super) fn edit_request(rule: &mut Rule, snippet: &Snippet, path: &PathVariables, builder: &Builder<'_>) {
    for (name, template) in INGRESS_HEADERS {
        if !builder.has_default_request_edit(name) && !snippet.request_headers.contains_key(name) {
            edits(rule, "request")["set"][name] = json!({"template": template});
        }
    }
    replace(rule, "request", "set", &snippet.request_headers, path);
}

/// For a header that both snippets set, or both add, that of the path wins.
pub(super) fn edit_response(rule: &mut Rule, of_host: Option<&Snippet>, own: &Snippet, path: &PathVariables) {
    let mut replaced = ReplacedHeaders::new();
    for snippet in of_host.into_iter().chain([own]) {
        replaced.extend(snippet.response_headers.clone());
        for (name, value) in &snippet.added_headers {
            // It usually describes the body of a `return`.
            let operation = if name == "content-type" { "set" } else { "add" };
            edits(rule, "response")[operation][name] = value.header_value(path);
        }
    }
    replace(rule, "response", "always", &replaced, path);
}

fn replace(
    rule: &mut Rule,
    direction: &str,
    operation: &str,
    headers: &ReplacedHeaders,
    path: &PathVariables,
) {
    for (name, value) in headers {
        match value {
            Some(value) => edits(rule, direction)[operation][name] = value.header_value(path),
            None => remove(edits(rule, direction), name),
        }
    }
}

/// `direction` is `request` or `response`. The caller must add an edit.
pub(super) fn edits<'r>(rule: &'r mut Rule, direction: &str) -> &'r mut Value {
    &mut rule.settings.entry("headers").or_insert(Value::Null)[direction]
}

pub(super) fn remove(edits: &mut Value, name: &str) {
    let name = Value::from(name);
    match &mut edits["remove"] {
        Value::Array(names) if names.contains(&name) => {}
        Value::Array(names) => names.push(name),
        absent => *absent = json!([name]),
    }
}
