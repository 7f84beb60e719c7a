//! Finds the sections, in either kind of file, that have a key which is unknown where it was written.

use std::cmp::Reverse;

use crate::reader::Diagnostics;
use crate::section::OWN_NAME;
use crate::shape::{Key, Shape};
use crate::{configuration, node};

/// The most sections that one hint names.
const SECTIONS_MAX: usize = 3;

#[derive(Clone, Copy)]
pub(super) enum FileKind {
    Gateway,
    Node,
}

pub(super) fn add_help(kind: FileKind, diagnostics: &mut Diagnostics) {
    if diagnostics.unknown_keys.is_empty() {
        return;
    }
    let files = match kind {
        FileKind::Gateway => [(configuration::keys(), ""), (node::keys(), " of the node file")],
        FileKind::Node => [(node::keys(), ""), (configuration::keys(), " of the gateway configuration")],
    };

    for diagnostic in diagnostics.list.iter_mut().filter(|diagnostic| diagnostic.help.is_none()) {
        let Some(name) = diagnostics.unknown_keys.get(&diagnostic.path) else { continue };
        let places: Vec<String> = files
            .iter()
            .filter_map(|(keys, file)| Some(places(keys, name, &diagnostic.path)? + file))
            .collect();
        if !places.is_empty() {
            diagnostic.help = Some(format!("`{name}` belongs {}", places.join(", or ")));
        }
    }
}

/// Where a file with these top-level keys has the key `name`, starting with the sections nearest to
/// `written_at`.
fn places(keys: &[Key], name: &str, written_at: &str) -> Option<String> {
    let mut sections = Vec::new();
    search_section(keys, "", name, &mut sections);
    if sections.is_empty() {
        return None;
    }

    let is_nearby = |section: &str| section.split(['.', '[']).next() == written_at.split(['.', '[']).next();
    sections.sort_by_key(|section| (Reverse(is_nearby(section)), section.matches('.').count()));
    sections.dedup();

    let places = sections.iter().take(SECTIONS_MAX).map(|section| match section.as_str() {
        "" => "at the top level".to_owned(),
        section => format!("in `{section}`"),
    });
    Some(places.collect::<Vec<_>>().join(" or "))
}

fn search_section(keys: &[Key], path: &str, name: &str, found: &mut Vec<String>) {
    let separator = if path.is_empty() { "" } else { "." };
    for key in keys.iter().filter(|key| key.name != OWN_NAME) {
        if key.name == name {
            found.push(path.to_owned());
        }
        search_value(&key.shape, &format!("{path}{separator}{}", key.name), name, found);
    }
}

fn search_value(shape: &Shape, path: &str, name: &str, found: &mut Vec<String>) {
    match shape {
        Shape::Section(keys) => search_section(keys, path, name, found),
        Shape::Named(_, shape) => search_value(shape, path, name, found),
        Shape::Either(shapes) => shapes.iter().for_each(|shape| search_value(shape, path, name, found)),
        Shape::List { item, .. } => search_value(item, &format!("{path}[]"), name, found),
        Shape::Map { value, .. } => search_value(value, &format!("{path}.NAME"), name, found),
        _ => {}
    }
}
