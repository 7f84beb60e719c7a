//! Reads and edits single members of a JSON object, and leaves every other byte as the client sent it.

use std::borrow::Cow;
use std::fmt::Display;
use std::ops::Range;

use message::body_buffer::Edit;
use message::rejection::{MeterError, excerpt};
use serde::Deserialize;

use super::json;

/// The accepted spellings of a key. The first is used in errors and edits.
pub type Spellings = &'static [&'static str];

/// The value of a member, and its position in the body.
#[derive(Debug)]
pub struct Member<T> {
    /// `None`: it is absent or `null`.
    pub value: Option<T>,
    range: Range<usize>,
    /// The text around a new value, such as the key of an absent member.
    before: String,
    after: &'static str,
}

impl<T> Member<T> {
    /// The edit that sets the member to the JSON text `value`. An empty object can take only one such edit.
    pub fn set(&self, value: impl Display) -> Edit {
        Edit::replace(self.range.clone(), format!("{}{value}{}", self.before, self.after))
    }
}

impl Member<String> {
    /// The edit that replaces the string, if there is one and it differs.
    pub fn replace(&self, new: &str) -> Option<Edit> {
        let old = self.value.as_ref()?;
        if old == new {
            return None;
        }
        Some(self.set(serde_json::Value::from(new)))
    }
}

/// An object inside a validated request body.
pub struct Object<'b> {
    body: &'b str,
    text: &'b str,
    /// Each key with the JSON text of its value.
    pub members: Vec<(Cow<'b, str>, &'b str)>,
}

impl<'b> Object<'b> {
    /// The top-level object.
    pub fn root(body: &'b [u8]) -> Result<Self, MeterError> {
        let body = json::validate(body)?;
        Self::parse(body, body.trim_ascii()).ok_or(MeterError::NotAnObject)
    }

    /// Another value of the same body, if it is an object.
    pub fn nested(&self, text: &'b str) -> Option<Self> {
        Self::parse(self.body, text)
    }

    fn parse(body: &'b str, text: &'b str) -> Option<Self> {
        if !text.starts_with('{') {
            return None;
        }

        // The children of an object alternate between keys and values.
        let mut children = json::children(text);
        let members = std::iter::from_fn(|| Some((json::string(children.next()?)?, children.next()?)));
        Some(Self { body, text, members: members.collect() })
    }

    /// The JSON text of a member, which may be `null`.
    ///
    /// A repeated key, or one in another case, is an error: the provider could read another value than the
    /// meter.
    pub fn raw(&self, names: Spellings) -> Result<Option<&'b str>, MeterError> {
        let mut found = None;
        for (key, value) in &self.members {
            if names.contains(&&**key) {
                if found.replace(*value).is_some() {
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
        match self.raw(names)? {
            None | Some("null") => Ok(None),
            Some(text) => self.nested(text).map(Some).ok_or(invalid),
        }
    }

    /// Like [`Object::get`], for a member that may be edited.
    pub fn member<T: Deserialize<'b>>(
        &self,
        names: Spellings,
        expected: &'static str,
    ) -> Result<Member<T>, MeterError> {
        let value = self.get(names, expected)?;
        if let Some(old) = self.raw(names)? {
            let start = self.offset_of(old);
            return Ok(Member { value, range: start..start + old.len(), before: String::new(), after: "" });
        }

        // The member is absent, so an edit appends it to the object.
        let closing_brace = self.offset_of(self.text) + self.text.len() - 1;
        let comma = if self.members.is_empty() { "" } else { "," };
        let before = format!("{comma}\"{}\":", names[0]);
        Ok(Member { value, range: closing_brace..closing_brace, before, after: "" })
    }

    /// A member of the object `parent`, which an edit creates if necessary.
    pub fn member_of<T: Deserialize<'b>>(
        &self,
        parent: Spellings,
        names: Spellings,
        expected: &'static str,
    ) -> Result<Member<T>, MeterError> {
        if let Some(parent) = self.child(parent)? {
            return parent.member(names, expected);
        }

        // An edit sets the parent to `{"name":value}`.
        let absent = self.member(parent, expected)?;
        Ok(Member { before: format!("{}{{\"{}\":", absent.before, names[0]), after: "}", ..absent })
    }

    /// The edit that removes a member with its comma. `None`: it is absent, or the only member.
    pub fn removal(&self, name: &str) -> Option<Edit> {
        let index = self.members.iter().position(|(key, _)| key == name)?;
        let end_of = |index: usize| self.offset_of(self.members[index].1) + self.members[index].1.len();

        let range = match index {
            0 if self.members.len() == 1 => return None,
            0 => self.offset_of(self.text) + 1..end_of(0) + self.body[end_of(0)..].find(',')? + 1,
            _ => end_of(index - 1)..end_of(index),
        };
        Some(Edit::replace(range, String::new()))
    }

    fn offset_of(&self, part: &str) -> usize {
        part.as_ptr().addr() - self.body.as_ptr().addr()
    }
}

/// Unicode case folding, as far as it can produce ASCII: Go's decoder reads `ſ` as `s`.
pub fn fold_case(text: &str) -> impl Iterator<Item = char> {
    text.chars().flat_map(char::to_uppercase).flat_map(char::to_lowercase)
}
