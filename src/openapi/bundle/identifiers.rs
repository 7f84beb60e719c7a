//! Resolves references to `$id` and `$anchor` within one file.

use std::collections::BTreeMap;
use std::path::Path;

use config::contract::escape;
use serde_json::Value;

use super::normalize;
use crate::{ancestors, elements, members};

#[derive(Default)]
pub(super) struct Identifiers {
    /// The URI of each schema with an `$id`, by its pointer.
    bases: BTreeMap<String, String>,
    /// The pointer of each URI, and of each `URI#anchor`.
    pointers: BTreeMap<String, String>,
}

impl Identifiers {
    /// `text` is the source of `file`.
    pub fn of(file: &Value, text: &str) -> Self {
        let mut identifiers = Self::default();
        if ["$id", "$self", "$anchor", "$dynamicAnchor"].iter().any(|keyword| text.contains(keyword)) {
            identifiers.collect(file, "", "");
        }
        identifiers
    }

    fn collect(&mut self, value: &Value, pointer: &str, outer: &str) {
        let id = value["$id"].as_str().or(value["$self"].as_str()).unwrap_or_default();
        // Before draft 2019-09, an anchor was the fragment of an `$id`.
        let (id, fragment) = id.split_once('#').unwrap_or((id, ""));
        let base = join(outer, id);
        if !id.is_empty() {
            self.bases.insert(pointer.to_owned(), base.clone());
            self.pointers.insert(base.clone(), pointer.to_owned());
        }
        let anchors = [value["$anchor"].as_str(), value["$dynamicAnchor"].as_str(), Some(fragment)];
        for anchor in anchors.into_iter().flatten().filter(|anchor| !anchor.is_empty()) {
            self.pointers.insert(format!("{base}#{anchor}"), pointer.to_owned());
        }
        let items = elements(value).iter().enumerate().map(|(index, item)| (index.to_string(), item));
        for (key, child) in members(value).map(|(key, child)| (escape(key), child)).chain(items) {
            self.collect(child, &format!("{pointer}/{key}"), &base);
        }
    }

    /// The pointer that `uri#fragment` names, if it is written at the pointer `from`.
    pub fn resolve(&self, from: &str, uri: &str, fragment: &str) -> Option<String> {
        let base = ancestors(from).find_map(|pointer| self.bases.get(pointer));
        let uri = join(base.map_or("", String::as_str), uri);
        match fragment.is_empty() || fragment.starts_with('/') {
            true => self.pointers.get(&uri).map(|resource| format!("{resource}{fragment}")),
            false => self.pointers.get(&format!("{uri}#{fragment}")).cloned(),
        }
    }
}

/// Resolves a URI reference. The result is only compared, so `https://a/b` may become `https:/a/b`.
fn join(base: &str, reference: &str) -> String {
    let joined = match reference {
        "" => return base.to_owned(),
        _ if reference.contains(':') => reference.to_owned(),
        _ if reference.starts_with('/') && !base.contains(':') => reference.to_owned(),
        _ if reference.starts_with('/') => base.split_inclusive('/').take(2).chain([reference]).collect(),
        _ => format!("{}{reference}", base.trim_end_matches(|character| character != '/')),
    };
    normalize(Path::new(&joined)).to_string_lossy().into_owned()
}
