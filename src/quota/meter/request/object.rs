//! Reads and edits single members of a JSON object, and leaves every other byte as the client sent it.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::inspect::Key;
use crate::meter::error::{MeterError, excerpt};

/// Replaces a range of the request body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    range: Range<usize>,
    text: String,
}

impl Edit {
    /// Applies edits whose ranges do not overlap.
    pub fn apply_all(mut edits: Vec<Self>, body: &mut Vec<u8>) {
        edits.sort_by_key(|edit| edit.range.start);
        for Self { range, text } in edits.into_iter().rev() {
            body.splice(range, text.into_bytes());
        }
    }
}

/// The accepted spellings of a key. The first is used in errors and edits.
pub type Spellings = &'static [&'static str];

/// An object inside a validated request body.
pub struct Object<'b> {
    body: &'b str,
    text: &'b str,
    members: BTreeMap<Key<'b>, &'b RawValue>,
}

impl<'b> Object<'b> {
    /// The top-level object.
    pub fn root(body: &'b [u8]) -> Result<Self, MeterError> {
        let body = std::str::from_utf8(body).ok();
        body.and_then(|body| Self::parse(body, body.trim_ascii())).ok_or(MeterError::NotAnObject)
    }

    fn parse(body: &'b str, text: &'b str) -> Option<Self> {
        Some(Self { body, text, members: serde_json::from_str(text).ok()? })
    }

    /// The JSON text of a member, which may be `null`.
    fn raw(&self, names: Spellings) -> Result<Option<&'b str>, MeterError> {
        let mut found = None;
        for (Key(key), &value) in &self.members {
            if names.contains(&&**key) {
                if found.replace(value.get()).is_some() {
                    return Err(MeterError::DuplicateKey { key: names[0].into() });
                }
            } else if let Some(expected) = names.iter().find(|name| fold_case(key).eq(fold_case(name))) {
                return Err(MeterError::MisspelledKey { key: excerpt(key), expected });
            }
        }
        Ok(found)
    }

    /// The value of a member. `None`: it is absent or `null`. `expected` describes `T` for the error.
    pub fn get<T: Deserialize<'b>>(
        &self,
        names: Spellings,
        expected: &'static str,
    ) -> Result<Option<T>, MeterError> {
        let Some(text) = self.raw(names)? else { return Ok(None) };
        serde_json::from_str(text).map_err(|_| MeterError::InvalidField { field: names[0], expected })
    }

    /// A member that is an object. `None`: it is absent or `null`.
    pub fn child(&self, names: Spellings) -> Result<Option<Self>, MeterError> {
        let invalid = MeterError::InvalidField { field: names[0], expected: "an object" };
        let text = self.raw(names)?.filter(|text| *text != "null");
        text.map(|text| Self::parse(self.body, text).ok_or(invalid)).transpose()
    }

    /// The edit that sets a member to the JSON text `value`. An empty object can take only one such edit.
    pub fn set(&self, names: Spellings, value: impl ToString) -> Result<Edit, MeterError> {
        let value = value.to_string();
        if let Some(old) = self.raw(names)? {
            let start = self.offset_of(old);
            return Ok(Edit { range: start..start + old.len(), text: value });
        }
        let closing_brace = self.offset_of(self.text) + self.text.len() - 1;
        let comma = if self.members.is_empty() { "" } else { "," };
        Ok(Edit { range: closing_brace..closing_brace, text: format!("{comma}\"{}\":{value}", names[0]) })
    }

    fn offset_of(&self, part: &str) -> usize {
        part.as_ptr().addr() - self.body.as_ptr().addr()
    }
}

/// Unicode case folding, as far as it can produce ASCII: Go's decoder reads `ſ` as `s`.
fn fold_case(text: &str) -> impl Iterator<Item = char> {
    text.chars().flat_map(char::to_lowercase).flat_map(char::to_uppercase)
}
