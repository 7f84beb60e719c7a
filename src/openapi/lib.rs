//! OpenAPI documents: reading, comparing and publishing them, and validating requests against them
//! ([`contract`]).
//!
//! A document stays a JSON value, because it is published again with all that this crate does not know.
//! [`Api`] is a typed view of its operations. Diagnostics name a JSON pointer, which only a [`Bundle`] can
//! turn into a file and a line.

mod bundle;
pub mod contract;
pub mod diff;
pub mod import;
mod key_order;
mod model;
mod pattern;
pub mod publish;
mod schemas;
mod structure;
#[cfg(test)]
mod tests;

use config::contract::escape;
use config::diagnostic::DIAGNOSTICS_MAX;
use config::yaml::quote;
use serde_json::Value;

pub use self::bundle::Bundle;
pub use self::model::{
    Api, Body, Credential, Operation, Parameter, Requirement, ResourceName, Scheme, Style,
};
pub use self::schemas::Schemas;

/// A value of a document, with its JSON pointer (RFC 6901).
#[derive(Clone, Debug)]
pub struct Located<'d> {
    pub value: &'d Value,
    pub pointer: String,
}

impl<'d> Located<'d> {
    fn child(&self, key: &str, value: &'d Value) -> Self {
        Self { value, pointer: format!("{}/{}", self.pointer, escape(key)) }
    }

    /// The members of an object, or the items of an array, whose keys are empty.
    fn children(&self) -> Vec<(&'d str, Self)> {
        let items = elements(self.value)
            .iter()
            .enumerate()
            .map(|(index, item)| ("", self.child(&index.to_string(), item)));
        members(self.value).map(|(key, value)| (key, self.child(key, value))).chain(items).collect()
    }

    /// `null` counts as absent.
    fn get(&self, key: &str) -> Option<Self> {
        self.value.get(key).filter(|value| !value.is_null()).map(|value| self.child(key, value))
    }
}

fn unescape(segment: &str) -> String {
    segment.replace("~1", "/").replace("~0", "~")
}

/// A JSON pointer, and then those of its parents.
fn ancestors(pointer: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(pointer), |it| it.rsplit_once('/').map(|(parent, _)| parent))
}

/// An error or a warning about the value at `pointer`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("#{pointer}: {message}")]
pub struct Finding {
    pub pointer: String,
    pub message: String,
    /// The number of other places with the same warning.
    pub repeats: usize,
}

/// The diagnostics of one document, up to the number that is shown.
#[derive(Debug, Default)]
pub struct Findings {
    pub errors: Vec<Finding>,
    /// Mostly the parts of the document that requests are not validated against.
    pub warnings: Vec<Finding>,
    /// Whether a warning is about a mistake in the document, such as a misspelled reference.
    pub has_mistakes: bool,
}

impl Findings {
    pub fn error(&mut self, pointer: &str, message: impl Into<String>) {
        let finding = Finding { pointer: pointer.to_owned(), message: message.into(), repeats: 0 };
        if self.errors.len() <= DIAGNOSTICS_MAX && !self.errors.contains(&finding) {
            self.errors.push(finding);
        }
    }

    /// Warnings with the same message are merged.
    pub fn warning(&mut self, pointer: &str, message: impl Into<String>) {
        let message = message.into();
        if let Some(known) = self.warnings.iter_mut().find(|known| known.message == message) {
            known.repeats += usize::from(known.pointer != pointer);
        } else if self.warnings.len() <= DIAGNOSTICS_MAX {
            self.warnings.push(Finding { pointer: pointer.to_owned(), message, repeats: 0 });
        }
    }

    /// Warns of a mistake in the document. Each one keeps its position, because the author has to correct
    /// each.
    fn tolerated(&mut self, pointer: &str, message: impl Into<String>) {
        self.has_mistakes = true;
        let finding = Finding { pointer: pointer.to_owned(), message: message.into(), repeats: 0 };
        if self.warnings.len() <= DIAGNOSTICS_MAX && !self.warnings.contains(&finding) {
            self.warnings.push(finding);
        }
    }

    fn skipped(&mut self, at: &Located<'_>, expected: &str) {
        self.tolerated(
            &at.pointer,
            format!("found {}, expected {expected}. This part is not validated.", describe(at.value)),
        );
    }

    fn dangling(&mut self, pointer: &str, reference: &Value) {
        let expected = "a reference that leads to a schema in a local file";
        self.skipped(&Located { value: reference, pointer: pointer.to_owned() }, expected);
    }

    fn expected(&mut self, at: &Located<'_>, expected: &str) {
        self.error(&at.pointer, format!("found {}, expected {expected}", describe(at.value)));
    }

    /// The entries of an optional map. Reports any other value.
    fn entries<'d>(&mut self, map: Option<Located<'d>>) -> Vec<(&'d str, Located<'d>)> {
        let Some(map) = map else { return Vec::new() };
        if !map.value.is_object() {
            self.expected(&map, "a map");
        }
        members(map.value).map(|(key, value)| (key, map.child(key, value))).collect()
    }

    /// The items of an optional list. Reports any other value.
    fn items<'d>(&mut self, list: Option<Located<'d>>) -> Vec<Located<'d>> {
        let Some(list) = list else { return Vec::new() };
        if !list.value.is_array() {
            self.expected(&list, "a list");
        }
        elements(list.value)
            .iter()
            .enumerate()
            .map(|(index, item)| list.child(&index.to_string(), item))
            .collect()
    }
}

/// A value as diagnostics show it.
fn describe(value: &Value) -> String {
    match value {
        Value::Null => "nothing".to_owned(),
        Value::String(text) => quote(text),
        Value::Array(items) if items.is_empty() => "an empty list".to_owned(),
        Value::Array(_) => "a list".to_owned(),
        Value::Object(_) => "a map".to_owned(),
        scalar => scalar.to_string(),
    }
}

fn remove(object: &mut Value, key: &str) -> Option<Value> {
    object.as_object_mut()?.remove(key)
}

/// The members of an object, or none for any other value.
pub fn members(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    value.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

/// The elements of an array, or none for any other value.
pub fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The strings of an array, or a single string.
pub fn strings(value: &Value) -> impl Iterator<Item = &str> {
    elements(value).iter().chain([value]).filter_map(Value::as_str)
}

/// Decodes the percent-encoding of a reference.
fn decode(text: &str) -> std::borrow::Cow<'_, str> {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy()
}
