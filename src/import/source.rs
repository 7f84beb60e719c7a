//! Reads another program's YAML or JSON, and keeps the position of every value.
//!
//! Messages have no excerpt of the source, because these files contain secrets.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use config::diagnostic::Position;
use config::printable;
use config::reader::nearest;
use config::yaml::{self, Node, Value};

use crate::warning_groups::WarningKind;

/// An error or a warning about a value in a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("{}", self.render("error"))]
pub struct Note {
    /// `None`: the note is printed on its own.
    pub(crate) kind: Option<WarningKind>,
    file: String,
    line: u64,
    column: u64,
    path: String,
    pub(crate) message: String,
    /// What a group of warnings lists for this note. `None`: the last key of `path`.
    subject: Option<Box<str>>,
}

impl Note {
    pub(crate) fn of_kind(self, kind: WarningKind) -> Self {
        Self { kind: Some(kind), ..self }
    }

    pub(crate) fn about(self, subject: &str) -> Self {
        Self { subject: Some(subject.into()), ..self }
    }

    pub(crate) fn subject(&self) -> &str {
        self.subject.as_deref().or(self.path.rsplit('.').next()).unwrap_or_default()
    }

    pub(crate) fn location(&self) -> String {
        format!("{}:{}", self.file, self.line)
    }

    /// One line in the style of a compiler.
    pub fn render(&self, severity: &str) -> String {
        let Self { file, line, column, path, message, .. } = self;
        let separator = if path.is_empty() { "" } else { ": " };
        printable::line(&format!("{file}:{line}:{column}: {severity}: {path}{separator}{message}"))
            .into_owned()
    }
}

pub(crate) type Result<T> = std::result::Result<T, Note>;

/// A parsed file.
pub struct SourceFile {
    name: String,
    tree: Node,
}

impl SourceFile {
    /// # Errors
    /// If the text is not one YAML or JSON map, or repeats a key.
    pub fn parse(name: &str, text: &str) -> Result<Self> {
        let file = Self::read(name, text)?;
        file.root().reject_repeated_keys()?;
        Ok(file)
    }

    /// Keeps the last value of a repeated key, as Python's YAML and JSON parsers do.
    ///
    /// # Errors
    /// If the text is not one YAML or JSON map.
    pub fn parse_like_python(name: &str, text: &str) -> Result<Self> {
        let mut file = Self::read(name, text)?;
        remove_overridden_keys(&mut file.tree);
        Ok(file)
    }

    fn read(name: &str, text: &str) -> Result<Self> {
        let tree = yaml::read(text).map_err(|error| Note {
            file: name.to_owned(),
            line: error.line,
            column: error.column,
            path: String::new(),
            kind: None,
            subject: None,
            message: format!("Found {}. Expected one YAML or JSON document.", error.found),
        })?;
        let file = Self { name: name.to_owned(), tree };
        file.root().entries()?;
        Ok(file)
    }

    pub(crate) fn root(&self) -> Item<'_> {
        Item { file: &self.name, node: Some(&self.tree), position: self.tree.position, path: String::new() }
    }
}

fn remove_overridden_keys(node: &mut Node) {
    match &mut node.value {
        Value::List(nodes) => nodes.iter_mut().for_each(remove_overridden_keys),
        Value::Map(entries) => {
            let mut seen = BTreeSet::new();
            entries.reverse();
            entries.retain(|(key, _)| seen.insert(key.text.clone()));
            entries.reverse();
            entries.iter_mut().for_each(|(_, node)| remove_overridden_keys(node));
        }
        _ => {}
    }
}

/// A value of a file. One that is missing has its parent's position, and reads like `null`.
#[derive(Clone)]
pub(crate) struct Item<'a> {
    file: &'a str,
    node: Option<&'a Node>,
    position: Position,
    path: String,
}

impl<'a> Item<'a> {
    pub fn note(&self, message: impl Into<String>) -> Note {
        let Position { line, column } = self.position;
        Note {
            file: self.file.to_owned(),
            line,
            column,
            path: self.path.clone(),
            message: message.into(),
            kind: None,
            subject: None,
        }
    }

    pub fn expected(&self, what: &str) -> Note {
        self.note(format!("Expected {what}."))
    }

    fn value(&self) -> &'a Value {
        self.node.map_or(&Value::Null, |node| &node.value)
    }

    fn child(&self, path: String, node: Option<&'a Node>) -> Self {
        Self { file: self.file, node, position: node.map_or(self.position, |node| node.position), path }
    }

    fn member(&self, key: &str, node: Option<&'a Node>) -> Self {
        self.child(if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) }, node)
    }

    pub fn get(&self, key: &str) -> Self {
        self.member(key, self.node.and_then(|node| node.get(key)))
    }

    pub fn or(self, default: Self) -> Self {
        if self.is_null() && !default.is_null() { default } else { self }
    }

    pub fn is_null(&self) -> bool {
        matches!(self.value(), Value::Null)
    }

    pub fn is_map(&self) -> bool {
        matches!(self.value(), Value::Map(_))
    }

    /// Whether it is more than `null`, `false`, 0 or empty. Exports spell out such defaults.
    pub fn is_set(&self) -> bool {
        is_set(self.value())
    }

    pub fn entries(&self) -> Result<Vec<(&'a str, Self)>> {
        match self.value() {
            Value::Null => Ok(Vec::new()),
            Value::Map(entries) => Ok(entries
                .iter()
                .map(|(key, node)| (key.text.as_str(), self.member(&key.text, Some(node))))
                .collect()),
            _ => Err(self.expected("a map")),
        }
    }

    pub fn items(&self) -> Result<Vec<Self>> {
        match self.value() {
            Value::Null => Ok(Vec::new()),
            // Lua writes an empty list as an empty map.
            Value::Map(entries) if entries.is_empty() => Ok(Vec::new()),
            Value::List(nodes) => {
                let item = |(index, node)| self.child(format!("{}[{index}]", self.path), Some(node));
                Ok(nodes.iter().enumerate().map(item).collect())
            }
            _ => Err(self.expected("a list")),
        }
    }

    /// A scalar as the file spells it. An empty string is `None`.
    pub fn text(&self) -> Result<Option<&'a str>> {
        match (self.value(), self.node.and_then(|node| node.literal.as_deref())) {
            (Value::Null, _) => Ok(None),
            (Value::Text(text), _) if text.contains("${{") => {
                Err(self.note("This is a template. Expand it first, for example with `deck file render`."))
            }
            (Value::Text(text), _) => Ok(Some(text.as_str()).filter(|text| !text.is_empty())),
            (_, Some(literal)) => Ok(Some(literal)),
            _ => Err(self.expected("a string")),
        }
    }

    pub fn required_text(&self) -> Result<&'a str> {
        self.text()?.ok_or_else(|| self.expected("a string"))
    }

    pub fn texts(&self) -> Result<Vec<&'a str>> {
        self.items()?.iter().map(Self::required_text).collect()
    }

    pub fn texts_or(&self, default: &[&'a str]) -> Result<Vec<&'a str>> {
        if self.is_null() { Ok(default.to_vec()) } else { self.texts() }
    }

    /// A boolean of YAML 1.1, which all three programs use.
    pub fn flag_or(&self, default: bool) -> Result<bool> {
        match self.text()?.map(str::to_ascii_lowercase).as_deref() {
            None => Ok(default),
            Some("true" | "yes" | "y" | "on") => Ok(true),
            Some("false" | "no" | "n" | "off") => Ok(false),
            Some(_) => Err(self.expected("`true` or `false`")),
        }
    }

    pub fn number(&self) -> Result<Option<f64>> {
        let Some(text) = self.text()? else { return Ok(None) };
        let is_octal = matches!(text.as_bytes(), [b'0', b'0'..=b'9', ..]);
        let number =
            text.replace('_', "").parse::<f64>().ok().filter(|number| number.is_finite() && !is_octal);
        number.map(Some).ok_or_else(|| self.expected("a number without a leading zero"))
    }

    pub fn integer(&self, range: RangeInclusive<i64>) -> Result<Option<i64>> {
        match self.number()? {
            None => Ok(None),
            Some(number) if number.fract() == 0.0 && range.contains(&(number as i64)) => {
                Ok(Some(number as i64))
            }
            Some(_) => {
                Err(self.expected(&format!("a whole number from {} to {}", range.start(), range.end())))
            }
        }
    }

    pub fn count(&self) -> Result<Option<i64>> {
        self.integer(0..=1 << 53)
    }

    /// The entries whose keys are not in `known`, a list of words.
    pub fn others(&self, known: &str) -> Result<Vec<(&'a str, Self)>> {
        let mut entries = self.entries()?;
        entries.retain(|(key, _)| !is_among(key, known));
        Ok(entries)
    }

    /// A note for each of the [others](Self::others) that [is set](Self::is_set).
    pub fn unconverted(&self, known: &str) -> Result<Vec<Note>> {
        let set = self.others(known)?.into_iter().filter(|(_, item)| item.is_set());
        Ok(set.map(|(_, item)| item.note("This setting is not converted.")).collect())
    }

    pub fn reject_others(&self, known: &str) -> Result<()> {
        let Some((key, item)) = self.others(known)?.into_iter().next() else { return Ok(()) };
        let help = nearest(key, known.split_whitespace()).map_or_default(|help| format!(" ({help})"));
        Err(item.note(format!("This key is unknown{help}.")))
    }

    fn reject_repeated_keys(&self) -> Result<()> {
        match self.value() {
            Value::List(_) => self.items()?.iter().try_for_each(Self::reject_repeated_keys),
            Value::Map(_) => {
                let mut seen = BTreeSet::new();
                self.entries()?.iter().try_for_each(|(key, item)| {
                    if seen.insert(*key) {
                        item.reject_repeated_keys()
                    } else {
                        Err(item.note("This key is repeated."))
                    }
                })
            }
            _ => Ok(()),
        }
    }
}

pub(crate) fn is_among(word: &str, words: &str) -> bool {
    words.split_whitespace().any(|other| other == word)
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) | Value::Integer(0) => false,
        Value::Bool(true) | Value::Integer(_) => true,
        Value::Float(number) => *number != 0.0,
        Value::Text(text) => !matches!(text.to_ascii_lowercase().as_str(), "" | "no" | "off" | "false"),
        Value::List(nodes) => !nodes.is_empty(),
        Value::Map(entries) => entries.iter().any(|(_, node)| is_set(&node.value)),
    }
}
