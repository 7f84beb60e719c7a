//! Recognizes the spellings of values that nodes before protocol 4 cannot parse, such as `1m30s`, `get` or a
//! quoted number.
//!
//! The canonical JSON does not depend on the spelling. But a revision also stores its YAML, which older nodes
//! and commands parse.

use crate::configuration;
use crate::cors::ORIGIN_RULE;
use crate::host::NETWORK_RULE;
use crate::http::{HEADER_NAME_RULE, METHOD_RULE, SUBPROTOCOL_RULE};
use crate::path::{PATH_RULE, has_trailing_slash};
use crate::shape::{Key, Shape};
use crate::units::{AT_MOST_RULE, PART_RULE, RATE_RULE};
use crate::upstream::ENDPOINT_RULE;
use crate::yaml::{self, Node, Value, overlay};

/// Keys that leave no trace in the canonical JSON if they have their default, such as `mode: enforce`.
const KEYS_OF_PROTOCOL_4: [&str; 8] =
    ["keep_periods", "mode", "models", "notify_at", "on_crash", "on_disconnect", "time_zone", "unit"];

/// Whether the gateway configuration `source` uses only spellings of protocol 3. Keys may have either of
/// their names.
pub(crate) fn is_of_protocol_3(source: &str) -> bool {
    let has_new_syntax = ["<<:", "<< :", overlay::MARKER].into_iter().any(|syntax| source.contains(syntax));
    !has_new_syntax
        && yaml::read_with_extensions(source).is_ok_and(|tree| fits_section(&tree, &configuration::keys()))
}

fn fits_section(node: &Node, keys: &[Key]) -> bool {
    let Value::Map(entries) = &node.value else { return false };
    entries.iter().all(|(name, value)| {
        let key = keys.iter().find(|key| key.name == name.text || key.aliases.contains(&name.text.as_str()));
        // The two spellings that the shape of a key does not reveal.
        let is_new = match (name.text.as_str(), &value.value) {
            ("quotas", Value::Text(_)) => true,
            ("plan", Value::Text(plan)) => plan.bytes().any(|b| b.is_ascii_uppercase()),
            _ => false,
        };
        !is_new && key.is_some_and(|key| !KEYS_OF_PROTOCOL_4.contains(&key.name) && fits(value, &key.shape))
    })
}

fn fits(node: &Node, shape: &Shape) -> bool {
    match (shape, &node.value) {
        (_, Value::Null) => true,
        (Shape::Named(_, shape), _) => fits(node, shape),
        (Shape::Either(shapes), _) => shapes.iter().any(|shape| fits(node, shape)),
        (Shape::Section(keys), _) => fits_section(node, keys),
        (Shape::List { item, .. }, Value::List(items)) => items.iter().all(|node| fits(node, item)),
        (Shape::List { item, .. }, Value::Text(_)) => fits(node, item),
        (Shape::Map { name, value, .. }, Value::Map(entries)) => {
            entries.iter().all(|(key, node)| fits_text(&key.text, name) && fits(node, value))
        }
        (Shape::Boolean, Value::Bool(_)) => true,
        (Shape::Number(..) | Shape::Decimal | Shape::Numbers(_) | Shape::Size(..), Value::Integer(_)) => true,
        (_, Value::Text(text)) => fits_text(text, shape),
        _ => false,
    }
}

fn fits_text(text: &str, shape: &Shape) -> bool {
    let is_lower_case = || !text.bytes().any(|b| b.is_ascii_uppercase());
    match shape {
        Shape::Duration(..) => is_time(text),
        Shape::Size(..) => ["", "B", "KiB", "MiB", "GiB"].contains(&unit(text)),
        Shape::Words(words) => words.contains(&text),
        Shape::Text { rule, pattern } => match rule.as_str() {
            HEADER_NAME_RULE | SUBPROTOCOL_RULE => is_lower_case(),
            // Older nodes read `ANY` and `ALL` as methods of those names.
            METHOD_RULE => {
                !matches!(text, "*" | "ANY" | "ALL") && !text.bytes().any(|b| b.is_ascii_lowercase())
            }
            ENDPOINT_RULE | ORIGIN_RULE => {
                text == "*" || text.starts_with("http://") || text.starts_with("https://")
            }
            PATH_RULE => !has_trailing_slash(text),
            PART_RULE => !text.contains(char::is_whitespace),
            NETWORK_RULE => text.contains('/'),
            RATE_RULE | AT_MOST_RULE => {
                let parts = ["/", " per ", " in any "].into_iter().find_map(|word| text.split_once(word));
                parts.is_some_and(|(count, period)| unit(count.trim()).is_empty() && is_time(period.trim()))
            }
            _ => !pattern.ends_with('$') || is_lower_case(),
        },
        _ => false,
    }
}

fn is_time(text: &str) -> bool {
    ["ms", "s", "m", "min", "h", "d"].contains(&unit(text))
}

fn unit(text: &str) -> &str {
    text.trim_start_matches(|c: char| c.is_ascii_digit())
}
