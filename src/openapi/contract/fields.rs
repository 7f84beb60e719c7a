//! Turns the strings of a parameter or a form into the value that is validated.
//!
//! Keys such as `items[0][price]`, `tags[]` and `address.city` build a tree of fields. The schema's [`Shape`]
//! then decides whether `5` is a number, a string, or an array of one item. Where the shape allows two
//! readings, the input is valid if either of them is.

use std::borrow::Cow;
use std::collections::BTreeMap;

use config::contract::Tolerance;
use message::rejection::InputError;
use serde_json::Number;
use smallvec::SmallVec;

use super::instance::{self, Instance};
use super::shapes::{Shape, Type};
use super::tolerance;

const DEPTH_MAX: usize = 32;
/// Up to this many ambiguous values, every combination of readings is tried. Beyond it, all are read the same
/// way.
const COMBINED_CHOICES_MAX: u32 = 3;

pub(super) enum Content<'t> {
    Text(Cow<'t, str>),
    /// A part of a multipart body that has a file name, or is not UTF-8.
    File(&'t [u8]),
}

#[derive(Default)]
pub(super) struct Field<'t> {
    /// One for each occurrence of its key.
    values: SmallVec<Content<'t>, 1>,
    /// Whether it was written as a list, even with one item or none.
    is_list: bool,
    children: BTreeMap<String, Field<'t>>,
}

/// The name of the property of `object` that `key` belongs to, and the rest of the key.
pub(super) fn split_key<'k>(object: &Shape<'_>, key: &'k str) -> (&'k str, &'k str) {
    let mut starts = key.match_indices(['[', '.']).take(DEPTH_MAX).peekable();
    if starts.peek().is_none() || object.declares(key) {
        return (key, "");
    }

    let is_property = |(name, rest): &(&str, &str)| match rest.starts_with('[') {
        true => object.declares(name) || object.property(name).is_composite(),
        false => object.declares(name) && object.property(name).is_composite(),
    };
    starts.map(|(start, _)| key.split_at(start)).find(is_property).unwrap_or((key, ""))
}

/// `0` and `price` for `[0][price]`, `[0].price` and `[0]price`.
pub(super) fn subscripts(mut rest: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let (name, after) = match rest.strip_prefix('[') {
            _ if rest.is_empty() => return None,
            Some(inner) => inner.split_once(']').unwrap_or((rest, "")),
            None => {
                let inner = rest.trim_prefix('.');
                inner.split_at(inner.find(['[', '.']).unwrap_or(inner.len()))
            }
        };
        rest = after;
        Some(name)
    })
}

impl<'t> Field<'t> {
    pub fn scalar(text: &'t str) -> Self {
        Self { values: SmallVec::from([Content::Text(text.into())]), ..Self::default() }
    }

    pub fn list(items: impl IntoIterator<Item = Cow<'t, str>>) -> Self {
        Self { values: items.into_iter().map(Content::Text).collect(), is_list: true, ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.values.is_empty() && self.children.is_empty()
    }

    /// Adds a value below this field. Each name of `path` takes one of `names_left`, which bounds the memory
    /// of the tree.
    pub fn insert<'k>(
        &mut self,
        path: impl IntoIterator<Item = &'k str>,
        value: Content<'t>,
        names_left: &mut usize,
    ) -> Result<(), InputError> {
        let path: SmallVec<&str, 4> = path.into_iter().take(DEPTH_MAX + 1).collect();
        if path.len() > DEPTH_MAX {
            return Err(InputError::new("", "is nested too deeply"));
        }
        *names_left =
            names_left.checked_sub(path.len()).ok_or_else(|| InputError::new("", "has too many fields"))?;

        let mut field = self;
        for (depth, name) in path.iter().enumerate() {
            let rest = &path[depth + 1..];
            if !name.is_empty() {
                field = field.children.entry((*name).to_owned()).or_default();
            } else if rest.is_empty() {
                field.is_list = true;
            } else {
                // `items[][price]` continues the last item, unless that already has a price.
                let last = field.children.len().saturating_sub(1);
                let item = field.children.get(&last.to_string());
                let is_taken = item
                    .and_then(|item| rest.iter().try_fold(item, |at, name| at.children.get(*name)))
                    .is_some();
                field = field.children.entry((last + usize::from(is_taken)).to_string()).or_default();
            }
        }
        field.values.push(value);
        Ok(())
    }

    /// Empty if `validate` accepts a reading of the field. Otherwise the errors of the first reading.
    ///
    /// `json_values_max` is set for a form. There, an empty string can stand for null, and an object or an
    /// array can be written as JSON.
    pub fn errors(
        &self,
        shape: &Shape<'_>,
        json_values_max: Option<usize>,
        validate: impl Fn(Instance<'_>) -> Vec<InputError>,
    ) -> Vec<InputError> {
        let attempt = |second_readings| {
            let mut reader = Reader {
                is_form: json_values_max.is_some(),
                json_values_left: json_values_max.unwrap_or(0),
                second_readings,
                choices: 0,
            };
            let errors = reader.field(self, shape).map_or_else(|error| vec![error], &validate);
            (errors, reader.choices)
        };

        let (errors, choices) = attempt(0);
        if errors.is_empty() || choices == 0 {
            return errors;
        }

        let combinations = if choices <= COMBINED_CHOICES_MAX { 1 << choices } else { 1 };
        let mut others = std::iter::once(u32::MAX).chain(1..combinations);
        if others.any(|readings| attempt(readings).0.is_empty()) { Vec::new() } else { errors }
    }
}

struct Reader {
    is_form: bool,
    json_values_left: usize,
    /// One bit for each ambiguous value.
    second_readings: u32,
    /// The ambiguous values so far.
    choices: u32,
}

impl Reader {
    /// Decides for the next ambiguous value.
    fn takes_first_reading(&mut self) -> bool {
        self.choices += 1;
        self.second_readings.rotate_right(self.choices - 1) & 1 == 0
    }

    fn field<'f>(&mut self, field: &'f Field<'_>, shape: &Shape<'_>) -> Result<Instance<'f>, InputError> {
        match &field.values[..] {
            [] if !field.is_list => self.children(field, shape),
            _ if !field.children.is_empty() => Err(InputError::new("", "has both a value and nested fields")),
            [only] if !field.is_list && !self.is_item(only, shape) => Ok(self.content(only, shape)),
            values => {
                let item = shape.item();
                Ok(Instance::Array(values.iter().map(|value| self.content(value, &item)).collect()))
            }
        }
    }

    /// Whether a single value stands for an array of one item.
    fn is_item(&mut self, value: &Content<'_>, shape: &Shape<'_>) -> bool {
        if !shape.has(Type::Array) {
            return false;
        }
        let bytes = match value {
            Content::Text(text) => text.as_bytes(),
            Content::File(bytes) => bytes,
        };
        let may_be_whole = shape.has_scalar()
            || shape.has(Type::Object)
            || (shape.has(Type::Null) && matches!(bytes, b"" | b"null"))
            || (self.is_form && bytes.trim_ascii_start().starts_with(b"["));
        !may_be_whole || !self.takes_first_reading()
    }

    fn children<'f>(&mut self, field: &'f Field<'_>, shape: &Shape<'_>) -> Result<Instance<'f>, InputError> {
        let mut children: Vec<_> = field.children.iter().collect();
        let is_array = shape.has(Type::Array)
            && children.iter().all(|(name, _)| name.parse::<u64>().is_ok())
            && (!shape.has(Type::Object) || self.takes_first_reading());
        if is_array {
            children.sort_by_key(|(name, _)| name.parse::<u64>().ok());
        }

        let mut members = Vec::new();
        for (name, child) in children {
            let shape = if is_array { shape.item() } else { shape.property(name) };
            members.push((Cow::from(name), self.field(child, &shape).map_err(|error| error.within(name))?));
        }
        Ok(match is_array {
            true => Instance::Array(members.into_iter().map(|(_, item)| item).collect()),
            false => Instance::object(members).expect("the keys of a map are unique"),
        })
    }

    fn content<'f>(&mut self, value: &'f Content<'_>, shape: &Shape<'_>) -> Instance<'f> {
        match value {
            Content::Text(text) => self.text(text, shape),
            Content::File(_) if shape.has(Type::Uri) => Instance::String("file:///upload".into()),
            Content::File(bytes) => match str::from_utf8(bytes) {
                Ok(text) if !shape.has(Type::File) => self.text(text, shape),
                // Only the length of a file is validated. The second reading is valid base64, for
                // `format: byte`.
                _ if self.takes_first_reading() => Instance::String("A".repeat(bytes.len()).into()),
                _ => Instance::String("AAAA".repeat(bytes.len().div_ceil(4)).into()),
            },
        }
    }

    fn text<'f>(&mut self, text: &'f str, shape: &Shape<'_>) -> Instance<'f> {
        if let Some(typed) = self.typed(text, shape)
            && (!shape.allows_string(text) || self.takes_first_reading())
        {
            return typed;
        }
        Instance::String(text.into())
    }

    /// The value as anything but a string.
    fn typed<'f>(&mut self, text: &'f str, shape: &Shape<'_>) -> Option<Instance<'f>> {
        let has = |kind| shape.has(kind) || shape.is_untyped();
        if has(Type::Integer)
            && (has(Type::Fraction) || !text.contains(['.', 'e', 'E']))
            && let Some(number) = text.parse::<i64>().map(Number::from).ok().or_else(|| text.parse().ok())
        {
            return Some(Instance::Number(number));
        }

        match text {
            "null" if shape.has(Type::Null) => Some(Instance::Null),
            "" if shape.has(Type::Null) && self.is_form => Some(Instance::Null),
            "true" | "false" if has(Type::Boolean) => Some(Instance::Bool(text == "true")),
            "True" | "False" | "1" | "0"
                if shape.has(Type::Boolean) && tolerance::accepts(Tolerance::BooleanSpellings) =>
            {
                Some(Instance::Bool(matches!(text, "True" | "1")))
            }
            _ if self.is_form && shape.is_composite() && text.trim_start().starts_with(['{', '[']) => {
                instance::parse_within(text.as_bytes(), &mut self.json_values_left).ok()
            }
            _ => None,
        }
    }
}
