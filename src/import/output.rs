//! Writes the imported configuration as YAML, and validates it with the gateway's own parser.

use config::diagnostic::Diagnostic;
use config::printable;
use serde_json::{Value, json};

use crate::Imported;
use crate::source::{Item, Note, Result};

/// The key of a section's comment lines.
const COMMENT: &str = "#";
/// These keys come first, in this order. The others follow alphabetically.
const ORDER: [&str; 27] = [
    "name",
    "domain",
    "match",
    "priority",
    COMMENT,
    "upstreams",
    "upstream",
    "respond",
    "access",
    "issuer",
    "issuers",
    "models",
    "quotas",
    "tenants",
    "route_defaults",
    "endpoints",
    "path",
    "status",
    "key",
    "value",
    "limit",
    "tier",
    "input",
    "output",
    "url",
    "provider_model",
    "api",
];

/// Renders the configuration. `root` is blamed if it is invalid.
pub(crate) fn finish(root: &Item<'_>, document: &Value, mut warnings: Vec<Note>) -> Result<Imported> {
    let text = yaml(document);
    if let Err(errors) = config::gateway::parse(&text) {
        let reason = errors.first().map_or_default(Diagnostic::summary);
        return Err(root.note(format!("The converted configuration would be invalid: {reason}")));
    }
    warnings.sort();
    warnings.dedup();
    Ok(Imported { text, warnings })
}

/// Validates a part of a configuration, which was converted from `source`.
pub(crate) fn validate(source: &Item<'_>, mut part: Value) -> Result<()> {
    if part["routes"].is_null() {
        part["routes"] = json!([]);
    }
    let errors = config::gateway::parse(&yaml(&part)).err().unwrap_or_default();
    errors.first().map_or(Ok(()), |error| Err(unsupported(source, error)))
}

pub(crate) fn unsupported(source: &Item<'_>, error: &Diagnostic) -> Note {
    let key = error.path.split_once('.').map_or(error.path.as_str(), |(_, key)| key);
    source.note(format!("This cannot be converted, because `{key}` expects {}.", error.expected))
}

/// A route with the same match that responds with 503. The other settings remain as comments.
pub(crate) fn closed_route(route: &Value, reasons: &[Note]) -> Value {
    let mut closed = json!({"respond": {"status": 503}, "access": "public"});
    let mut comments: Vec<_> = reasons.iter().map(|reason| reason.render("not converted")).collect();
    comments.push("Once that is resolved, replace the route's last two lines with these:".to_owned());
    for (key, value) in entries(route) {
        if matches!(key, "name" | "match" | "priority") {
            closed[key] = value.clone();
        } else {
            comments.push(pair(key, value));
        }
    }
    closed[COMMENT] = json!(comments);
    closed
}

pub(crate) fn yaml(document: &Value) -> String {
    let mut lines = Vec::new();
    for (key, value) in entries(document) {
        match value {
            Value::Array(sections) if !sections.is_empty() => {
                lines.push(format!("{key}:"));
                lines.extend(sections.iter().map(|section| format!("  - {}", block(section))));
            }
            Value::Object(sections) if !sections.is_empty() && sections.values().all(Value::is_object) => {
                lines.push(format!("{key}:"));
                for (name, section) in sections {
                    let line = format!("  {}", pair(name, section));
                    lines.push(if line.len() <= 120 {
                        line
                    } else {
                        format!("  {}:\n    {}", string(name), block(section))
                    });
                }
            }
            _ => lines.push(pair(key, value)),
        }
    }
    lines.join("\n") + "\n"
}

/// The entries of a map that are not `null`.
fn entries(map: &Value) -> Vec<(&str, &Value)> {
    let set = map.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    let mut entries: Vec<_> = set.map(|(key, value)| (key.as_str(), value)).collect();
    entries
        .sort_by_key(|(key, _)| (ORDER.iter().position(|first| first == key).unwrap_or(ORDER.len()), *key));
    entries
}

fn block(section: &Value) -> String {
    let mut lines = Vec::new();
    for (key, value) in entries(section) {
        match value {
            Value::Array(comments) if key == COMMENT => {
                lines.extend(comments.iter().filter_map(Value::as_str).map(|line| format!("# {line}")))
            }
            _ => lines.push(pair(key, value)),
        }
    }
    lines.join("\n    ")
}

fn pair(key: &str, value: &Value) -> String {
    format!("{}: {}", string(key), flow(value))
}

fn flow(value: &Value) -> String {
    match value {
        Value::String(text) => string(text),
        Value::Array(items) => format!("[{}]", items.iter().map(flow).collect::<Vec<_>>().join(", ")),
        Value::Object(_) => {
            let pairs: Vec<_> = entries(value).into_iter().map(|(key, value)| pair(key, value)).collect();
            format!("{{{}}}", pairs.join(", "))
        }
        _ => value.to_string(),
    }
}

fn string(text: &str) -> String {
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
    let keywords = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];
    if is_word && !keywords.contains(&text.to_ascii_lowercase().as_str()) && text.parse::<f64>().is_err() {
        return text.to_owned();
    }
    printable::line(&json!(text).to_string()).into_owned()
}

/// `None` for an empty list, whose key is then left out.
pub(crate) fn non_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    Some(items).filter(|items| !items.is_empty())
}

/// Appends to a list, which may not exist yet.
pub(crate) fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        _ => *list = json!([item]),
    }
}

/// The distinct items, in their order.
pub(crate) fn distinct<T: PartialEq>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut kept = Vec::new();
    for item in items {
        if !kept.contains(&item) {
            kept.push(item);
        }
    }
    kept
}
