//! A description of what a configuration file may contain. It is built from the section declarations, and
//! drives the JSON Schemas, the reference and the YAML export.

use std::time::Duration;

/// A key of a section.
#[derive(Debug)]
pub(crate) struct Key {
    pub name: &'static str,
    /// The description in the reference.
    pub about: &'static str,
    pub presence: Presence,
    pub shape: Shape,
}

/// What an absent key means.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Presence {
    /// An error.
    Required,
    /// This default value, in YAML syntax.
    Default(&'static str),
    /// The behaviour in prose; may be empty.
    Optional(&'static str),
    /// Exactly one of the keys with this presence is required.
    OneOf,
}

/// The values that are accepted.
#[derive(Debug)]
pub(crate) enum Shape {
    Boolean,
    Number(i128, i128),
    /// A number of 0 or more that may have a fraction.
    Decimal,
    /// One of these numbers.
    Numbers(&'static [u16]),
    Duration(Duration, Duration),
    /// In bytes.
    Size(u64, u64),
    Text {
        /// A description of valid values.
        rule: String,
        /// A regular expression; empty: none.
        pattern: &'static str,
    },
    /// One of these strings.
    Words(Vec<&'static str>),
    List {
        item: Box<Shape>,
        len: (usize, usize),
        /// Whether a single string is accepted as a list of one.
        or_text: bool,
    },
    Map {
        name: Box<Shape>,
        value: Box<Shape>,
        len: (usize, usize),
    },
    Section(Vec<Key>),
    /// Any of these shapes.
    Either(Vec<Shape>),
    /// A shape shared by several keys, and documented once under this name.
    Named(&'static str, Box<Shape>),
}
