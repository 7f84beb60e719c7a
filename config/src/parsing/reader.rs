//! Reads typed values from a YAML tree and collects diagnostics.
//!
//! Reading never stops at the first error. An invalid value is reported and skipped, and its siblings are
//! still read. To parse another kind of file, call [`crate::yaml::read`], start at [`ConfigValue::root`], and
//! finish with [`crate::diagnostic::conclude`].

#[cfg(any(test, fuzzing))]
pub mod fuzz;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use crate::diagnostic::limits::{is_full, push_bounded, truncate};
use crate::diagnostic::{Diagnostic, Position};
use crate::units::{parse_duration, parse_size, show_duration, show_size};
use crate::yaml::{Key, Node, Value, quote};

pub use crate::diagnostic::Expected;

/// The longest key in a path, in characters. No valid key is longer, and every value below it has a copy of
/// its path.
const PATH_KEY_CHARS_MAX: usize = 256;

/// The diagnostics collected so far.
#[derive(Debug, Default)]
pub struct Diagnostics {
    /// In the order in which they were found.
    pub list: Vec<Diagnostic>,
    /// Invalid items that were dropped from their lists: the list's path and the item's index.
    pub(crate) left_out: BTreeSet<(String, usize)>,
    /// The unknown keys that resemble no key of their section, by their paths.
    pub(crate) unknown_keys: BTreeMap<String, String>,
}

impl Diagnostics {
    /// Adds an error; the caller may add help to it.
    pub(crate) fn error(
        &mut self,
        position: Position,
        path: &str,
        found: impl Into<String>,
        wanted: impl Into<String>,
    ) -> &mut Diagnostic {
        push_bounded(&mut self.list, Diagnostic::error(position, path, found, wanted))
    }
}

/// A value of a configuration file, with its position and its path.
#[derive(Clone, Debug)]
pub struct ConfigValue<'a> {
    node: &'a Node,
    key: Option<&'a Key>,
    folder: &'a Path,
    /// Whether `true` and `false` may stand for strings, as in the value of a header.
    is_data: bool,
    /// Such as `routes[2].upstream`; empty at the root.
    pub path: String,
}

impl<'a> ConfigValue<'a> {
    /// The root of a file.
    pub fn root(node: &'a Node) -> Self {
        Self::root_in(node, Path::new(""))
    }

    /// The root of a file in `folder`.
    pub(crate) fn root_in(node: &'a Node, folder: &'a Path) -> Self {
        Self { node, key: None, folder, is_data: false, path: String::new() }
    }

    pub fn value(&self) -> &'a Value {
        &self.node.value
    }

    /// Marks a value under a name that the operator chose. Elsewhere, `file: false` must not name a file.
    pub(crate) fn into_data(self) -> Self {
        Self { is_data: true, ..self }
    }

    /// A string, or another scalar that can stand for one, as the source spells it.
    pub(crate) fn text(&self) -> Option<&'a str> {
        match self.node.value {
            Value::Bool(value) if self.is_data => Some(if value { "true" } else { "false" }),
            _ => self.node.as_text(),
        }
    }

    /// An integer, even if it is quoted or written as `12.0` or `10_000`. A leading zero could mean octal,
    /// and is rejected.
    pub(crate) fn whole_number(&self) -> Option<i128> {
        if let Value::Integer(integer) = self.node.value {
            return Some(integer);
        }
        let text = self.node.as_text()?.trim();
        let digits = text.trim_suffix(".0").replace('_', "");
        digits.parse().ok().filter(|integer: &i128| integer.to_string() == digits)
    }

    /// The value's key, or an empty string unless it is a map entry.
    pub(crate) fn key(&self) -> &'a str {
        self.key.map_or("", |key| &key.text)
    }

    /// The folder of the file, to which relative paths are joined.
    pub(crate) fn folder(&self) -> &'a Path {
        self.folder
    }

    /// Reports an error at this value.
    pub fn report<'m>(
        &self,
        diagnostics: &'m mut Diagnostics,
        wanted: impl Into<String>,
    ) -> &'m mut Diagnostic {
        diagnostics.error(self.node.position, &self.path, self.node.value.describe(), wanted)
    }

    /// Reports an error at this value's key.
    pub fn report_key<'m>(
        &self,
        diagnostics: &'m mut Diagnostics,
        found: impl Into<String>,
        wanted: impl Into<String>,
    ) -> &'m mut Diagnostic {
        diagnostics.error(self.key_position(), &self.path, found, wanted)
    }

    fn key_position(&self) -> Position {
        self.key.map_or(self.node.position, |key| key.position)
    }

    fn path_of(&self, key: &str) -> String {
        let key = truncate(key, PATH_KEY_CHARS_MAX);
        if self.path.is_empty() { key.into_owned() } else { format!("{}.{key}", self.path) }
    }

    /// The entries of a map in file order. Duplicate keys are reported and skipped. Reports an error and
    /// returns `None` if the value is not a map or has an invalid merge key.
    pub(crate) fn entries(&self, diagnostics: &mut Diagnostics) -> Option<Vec<Self>> {
        let Value::Map(entries) = &self.node.value else {
            self.report(diagnostics, "a map");
            return None;
        };
        if let Some((key, node)) = entries.iter().find(|(key, _)| key.text == "<<") {
            // Report nothing else for this map: the merged keys would show up as missing.
            let found = format!("{} after the merge key `<<`", node.value.describe());
            diagnostics.error(
                key.position,
                &self.path,
                found,
                "a map or a list of maps, as in `<<: *defaults`",
            );
            return None;
        }

        let mut seen: BTreeMap<&str, Position> = BTreeMap::new();
        let mut unique = Vec::with_capacity(entries.len());
        for (key, node) in entries {
            let value = Self {
                node,
                key: Some(key),
                folder: self.folder,
                is_data: false,
                path: self.path_of(&key.text),
            };
            if let Some(first) = seen.insert(&key.text, key.position) {
                let wanted = format!("each key once; the first is on line {}", first.line);
                value.report_key(diagnostics, format!("a duplicate {}", quote(&key.text)), wanted);
            } else {
                unique.push(value);
            }
        }
        Some(unique)
    }

    /// The fields of a map. Keys outside `known` are reported. Reports an error and returns `None` if the
    /// value is not a map.
    pub fn fields(&self, diagnostics: &mut Diagnostics, known: &[&'static str]) -> Option<Fields<'a>> {
        let mut fields = Fields { of: self.clone(), values: BTreeMap::new(), is_map: true };
        for value in self.entries(diagnostics)? {
            let key = value.key();
            if known.contains(&key) {
                fields.values.insert(key, value);
            } else if !is_full(&diagnostics.list) {
                let wanted = format!("one of {}", known.join(", "));
                let help = nearest(key, known.iter().copied());
                if help.is_none() && key.len() <= PATH_KEY_CHARS_MAX {
                    diagnostics.unknown_keys.insert(value.path.clone(), key.to_owned());
                }
                value.report_key(diagnostics, format!("the unknown key {}", quote(key)), wanted).help = help;
            }
        }
        Some(fields)
    }

    /// The first `len_max` items of a list. Reports an error and returns nothing if the value is not a list.
    pub fn items(&self, diagnostics: &mut Diagnostics, len_max: usize) -> Vec<Self> {
        let Value::List(list) = &self.node.value else {
            self.report(diagnostics, "a list");
            return Vec::new();
        };
        self.at_most(diagnostics, list.len(), len_max);
        let item = |(index, node)| {
            let path = format!("{}[{index}]", self.path);
            Self { node, key: None, folder: self.folder, is_data: self.is_data, path }
        };
        list.iter().take(len_max).enumerate().map(item).collect()
    }

    pub(crate) fn at_most(&self, diagnostics: &mut Diagnostics, len: usize, len_max: usize) {
        if len > len_max {
            self.report(diagnostics, format!("at most {len_max}")).found = format!("{len} entries");
        }
    }

    /// Parses a string with `parse`. A number stands for its digits. For another scalar, the help suggests
    /// quoting it.
    pub fn parse<T, E: Into<Expected>>(
        &self,
        diagnostics: &mut Diagnostics,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        let Some(text) = self.text() else {
            // Parse an empty string to obtain the parser's description of valid input.
            let wanted = parse("").err().map_or_else(|| "a string".to_owned(), |error| error.into().expected);
            self.report(diagnostics, wanted).help = self.quotes();
            return None;
        };
        parse(text)
            .map_err(|error| {
                let Expected { expected: wanted, help } = error.into();
                self.report(diagnostics, wanted).help = help;
            })
            .ok()
    }

    /// Help for a number or boolean where a string is expected.
    pub(crate) fn quotes(&self) -> Option<String> {
        let quotable = matches!(self.node.value, Value::Bool(_) | Value::Integer(_) | Value::Float(_));
        quotable.then(|| "put it in quotes if it is meant as a string".to_owned())
    }

    /// Reads one of `words`, ignoring case and the difference between `-` and `_`.
    pub fn word<T: Copy>(&self, diagnostics: &mut Diagnostics, words: &[(&str, T)]) -> Option<T> {
        let known = || words.iter().map(|(word, _)| *word);
        self.parse(diagnostics, |text| {
            let is_chosen = |word: &str| word.replace('_', "-").eq_ignore_ascii_case(&text.replace('_', "-"));
            let chosen = words.iter().find(|(word, _)| is_chosen(word)).map(|(_, value)| *value);
            chosen.ok_or_else(|| Expected {
                expected: format!("one of {}", known().collect::<Vec<_>>().join(", ")),
                help: nearest(text, known()),
            })
        })
    }

    /// Also accepts quotes, and the `yes`, `no`, `on` and `off` of YAML 1.1 and nginx.
    pub(crate) fn boolean(&self, diagnostics: &mut Diagnostics) -> Option<bool> {
        match &self.node.value {
            Value::Bool(value) => return Some(*value),
            Value::Text(text) => match text.to_ascii_lowercase().as_str() {
                "true" | "yes" | "on" => return Some(true),
                "false" | "no" | "off" => return Some(false),
                _ => {}
            },
            _ => {}
        }
        self.report(diagnostics, "true or false");
        None
    }

    /// Reads an integer within `range`.
    pub fn integer<T: PartialOrd + Display + TryFrom<i128>>(
        &self,
        diagnostics: &mut Diagnostics,
        range: RangeInclusive<T>,
    ) -> Option<T> {
        let integer = self.whole_number().and_then(|integer| T::try_from(integer).ok());
        let integer = integer.filter(|integer| range.contains(integer));
        if integer.is_none() {
            let has_leading_zero = matches!(self.text().map(str::as_bytes), Some([b'0', b'0'..=b'9', ..]));
            self.report(diagnostics, format!("an integer from {} to {}", range.start(), range.end())).help =
                has_leading_zero.then(|| "a leading zero could mean octal; remove it".to_owned());
        }
        integer
    }

    /// Reads a duration within `range`. The unit is required, except for 0.
    pub(crate) fn duration(
        &self,
        diagnostics: &mut Diagnostics,
        range: &RangeInclusive<Duration>,
    ) -> Option<Duration> {
        let parsed = match self.text().unwrap_or_default() {
            "0" => Ok(Duration::ZERO),
            text => parse_duration(text),
        };
        let fits = parsed.as_ref().ok().copied().filter(|duration| range.contains(duration));
        if fits.is_none() {
            let low = show_duration(*range.start());
            let high = show_duration(*range.end());
            let examples_fit =
                range.contains(&Duration::from_millis(250)) && range.contains(&Duration::from_hours(1));
            let examples = if examples_fit { ", such as 250ms, 10s, 5m or 1h" } else { "" };
            let wanted = format!("a duration from {low} to {high}{examples}");
            self.report(diagnostics, wanted).help = parsed.err().and_then(|bad| Expected::from(bad).help);
        }
        fits
    }

    /// Reads a size in bytes within `range`.
    pub(crate) fn size(&self, diagnostics: &mut Diagnostics, range: RangeInclusive<u64>) -> Option<u64> {
        let parsed = match self.whole_number().map(u64::try_from) {
            Some(Ok(bytes)) => Ok(bytes),
            _ => parse_size(self.text().unwrap_or_default()),
        };
        let fits = parsed.as_ref().ok().copied().filter(|bytes| range.contains(bytes));
        if fits.is_none() {
            let low = show_size(*range.start());
            let high = show_size(*range.end());
            let wanted = format!("a size from {low} to {high}, such as 16KiB, 1MiB or a number of bytes");
            self.report(diagnostics, wanted).help = parsed.err().and_then(|bad| Expected::from(bad).help);
        }
        fits
    }
}

/// The values of a map whose keys are known. `null` counts as absent.
#[derive(Debug)]
pub struct Fields<'a> {
    pub(crate) of: ConfigValue<'a>,
    values: BTreeMap<&'a str, ConfigValue<'a>>,
    /// `false` if the value is not a map. That was already reported, so missing keys are not.
    pub(crate) is_map: bool,
}

impl<'a> Fields<'a> {
    /// Empty fields, for a value that is not a map.
    pub(crate) fn none(of: &ConfigValue<'a>) -> Self {
        Self { of: of.clone(), values: BTreeMap::new(), is_map: false }
    }

    /// The value of `key`, if the file has one.
    pub(crate) fn get(&self, key: &str) -> Option<&ConfigValue<'a>> {
        self.values.get(key).filter(|value| !matches!(value.node.value, Value::Null))
    }

    /// Like [`Fields::get`], but reports a missing value.
    pub(crate) fn get_required(&self, diagnostics: &mut Diagnostics, key: &str) -> Option<&ConfigValue<'a>> {
        self.get_required_with_help(diagnostics, key, None)
    }

    pub(crate) fn get_required_with_help(
        &self,
        diagnostics: &mut Diagnostics,
        key: &str,
        help: Option<&str>,
    ) -> Option<&ConfigValue<'a>> {
        let value = self.get(key);
        if value.is_none() && self.is_map {
            // Point at the key if it has no value, otherwise at the map that lacks it.
            let position = self.values.get(key).unwrap_or(&self.of).key_position();
            let wanted = format!("a value for `{key}`");
            diagnostics.error(position, &self.of.path_of(key), "nothing", wanted).help =
                help.map(str::to_owned);
        }
        value
    }

    /// Removes and returns the value of `key`.
    pub fn optional(&mut self, key: &str) -> Option<ConfigValue<'a>> {
        self.values.remove(key).filter(|value| !matches!(value.node.value, Value::Null))
    }

    /// Removes and returns the value of `key`. Reports a missing value.
    pub fn required(&mut self, diagnostics: &mut Diagnostics, key: &str) -> Option<ConfigValue<'a>> {
        self.get_required(diagnostics, key)?;
        self.optional(key)
    }

    /// Removes and reads the value of `key`. Returns `default` if it is absent or invalid.
    pub fn or<T>(
        &mut self,
        diagnostics: &mut Diagnostics,
        key: &str,
        default: T,
        read: impl FnOnce(&mut Diagnostics, &ConfigValue<'a>) -> Option<T>,
    ) -> T {
        self.optional(key).and_then(|value| read(diagnostics, &value)).unwrap_or(default)
    }
}

/// A `did you mean …?` hint, if one of `known` is within a small edit distance of `text`, ignoring case.
pub fn nearest<'k>(text: &str, known: impl IntoIterator<Item = &'k str>) -> Option<String> {
    // Edit distance is quadratic, and longer strings are unlikely to be typos.
    const LEN_MAX: usize = 64;
    if text.len() > LEN_MAX {
        return None;
    }
    let distance_max = (text.chars().count() / 3).clamp(1, 3);
    let known = known.into_iter().filter(|word| word.len() <= LEN_MAX);
    let text = text.to_ascii_lowercase();
    let close = known.map(|word| (strsim::osa_distance(&text, &word.to_ascii_lowercase()), word));
    let (_, word) = close.filter(|(distance, _)| *distance <= distance_max).min()?;
    Some(format!("did you mean `{word}`?"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_get_a_suggestion_and_unrelated_words_do_not() {
        let known = ["upstream", "quotas", "timeout"];
        assert_eq!(nearest("upsteam", known), Some("did you mean `upstream`?".to_owned()));
        assert_eq!(nearest("qoutas", known), Some("did you mean `quotas`?".to_owned()));
        assert_eq!(nearest("timout", known), Some("did you mean `timeout`?".to_owned()));
        assert_eq!(nearest("cost", known), None);
    }
}
