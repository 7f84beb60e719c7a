//! A flat list of all keys, from which `config/tests/schema.rs` generates the tables in `docs/reference/`.

use std::collections::BTreeSet;

use crate::section::OWN_NAME;
use crate::shape::{Key, Presence, Shape};
use crate::units::{show_duration, show_size};
use crate::{configuration, node};

/// A key of one of the two files.
#[derive(Debug)]
pub struct KeyReference {
    /// Such as `upstreams.NAME.tls.ca` or `routes[].name`. The keys of a shared value type start with the
    /// type's name.
    pub path: String,
    /// The accepted values and their bounds.
    pub value: String,
    /// The default, or whether the key is required.
    pub default: String,
    /// The description.
    pub about: &'static str,
}

/// All keys of the gateway configuration.
pub fn gateway() -> Vec<KeyReference> {
    keys(&configuration::keys())
}

/// All keys of the node file.
pub fn node() -> Vec<KeyReference> {
    keys(&node::keys())
}

fn keys(keys: &[Key]) -> Vec<KeyReference> {
    let mut reference = Reference::default();
    reference.section("", keys);
    reference.keys
}

#[derive(Default)]
struct Reference {
    keys: Vec<KeyReference>,
    /// Shared value types that are already listed.
    named: BTreeSet<&'static str>,
}

impl Reference {
    fn section(&mut self, path: &str, keys: &[Key]) {
        for key in keys {
            let path = match (path, key.name) {
                (path, OWN_NAME) => path.to_owned(),
                ("", name) => name.to_owned(),
                (path, name) => format!("{path}.{name}"),
            };
            let default = match key.presence {
                Presence::Required => "required".to_owned(),
                Presence::OneOf => "exactly one of these".to_owned(),
                Presence::Default(default) => format!("`{default}`"),
                Presence::Optional(without) => without.to_owned(),
            };

            let value = describe(&key.shape);
            self.keys.push(KeyReference { path: path.clone(), value, default, about: key.about.trim() });

            // Its keys are listed under `routes`.
            if path != "route_defaults" {
                self.inside(&path, &key.shape);
            }
        }
    }

    /// Lists the keys nested in a value.
    fn inside(&mut self, path: &str, shape: &Shape) {
        match shape {
            Shape::Section(keys) => self.section(path, keys),
            Shape::List { item, .. } => self.inside(&format!("{path}[]"), item),
            Shape::Map { value, .. } => self.inside(&format!("{path}.NAME"), value),
            Shape::Either(shapes) => shapes.iter().for_each(|shape| self.inside(path, shape)),
            Shape::Named(name, shape) if self.named.insert(name) => self.inside(name, shape),
            _ => {}
        }
    }
}

fn describe(shape: &Shape) -> String {
    let code = |words: &[&str]| words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ");
    match shape {
        Shape::Boolean => "`true` or `false`".to_owned(),
        Shape::Number(low, high) => format!("integer, {low} to {high}"),
        Shape::Decimal => "number".to_owned(),
        Shape::Numbers(numbers) => {
            numbers.iter().map(|number| format!("`{number}`")).collect::<Vec<_>>().join(", ")
        }
        Shape::Duration(low, high) => {
            format!("duration, {} to {}", show_duration(*low), show_duration(*high))
        }
        Shape::Size(low, high) => format!("size, {} to {}", show_size(*low), show_size(*high)),
        Shape::Text { rule, .. } => rule.clone(),
        Shape::Words(words) => code(words),
        Shape::List { item, len, or_text } => {
            let one = if *or_text { "one value or a list" } else { "list" };
            format!("{one} of {}: {}", range(*len), describe(item))
        }
        Shape::Map { value, len, .. } => format!("map of {} names: {}", range(*len), describe(value)),
        Shape::Section(_) => "section".to_owned(),
        Shape::Either(shapes) => shapes.iter().map(describe).collect::<Vec<_>>().join("; or "),
        Shape::Named(name, _) => format!("[{name}](#{name})"),
    }
}

fn range((least, most): (usize, usize)) -> String {
    if least == 0 { format!("up to {most}") } else { format!("{least} to {most}") }
}
