//! Value types of configuration keys: how each is parsed, bounded and described.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::diagnostic::{Diagnostic, Expected};
use crate::findings::{Findings, ValuePath};
use crate::ids::BadName;
use crate::reader::{ConfigValue, Diagnostics};
use crate::shape::{Presence, Shape};
use crate::units::{show_duration, show_size};
use crate::yaml::{Value, quote};

/// A value type. `required`, `or`, `optional` and their variants turn it into a [`Setting`] by defining what
/// an absent key means.
pub(crate) trait Kind: Sized {
    type Value: Clone + PartialEq;

    /// Reports an invalid value and returns `None`.
    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Self::Value>;

    fn shape(&self) -> Shape;

    /// What to write if a required key of this type is missing.
    fn help_if_missing(&self) -> Option<&'static str> {
        None
    }

    /// Validates the bounds of a value received from another node, whose own validation is not relied on.
    fn check(&self, _value: &Self::Value, _path: &ValuePath<'_>, _findings: &mut Findings<'_>) {}

    fn named(self, name: &'static str) -> Named<Self> {
        Named(self, name)
    }

    /// For a large value that most sections leave out. A node holds several copies of each of up to 10,000
    /// routes.
    fn boxed(self) -> Boxed<Self> {
        Boxed(self)
    }

    fn required(self) -> Setting<Self> {
        Setting::new(self, Presence::Required, || None)
    }

    /// An absent key means `default`, in YAML syntax.
    fn or(self, default: &'static str) -> Setting<Self> {
        Setting::new(self, Presence::Default(default), || None)
    }

    /// An absent key means `None`. `without` describes that case in the reference.
    fn optional(self, without: &'static str) -> Setting<Maybe<Self>> {
        Setting::new(Maybe(self), Presence::Optional(without), || Some(None))
    }

    /// Like [`Kind::optional`], for lists, maps and sections that may be empty.
    fn or_empty(self, without: &'static str) -> Setting<Self>
    where
        Self::Value: Default,
    {
        Setting::new(self, Presence::Optional(without), || Some(Self::Value::default()))
    }

    /// Like [`Kind::optional`], for a default that is not a YAML scalar.
    fn or_else(self, without: &'static str, value: fn() -> Option<Self::Value>) -> Setting<Self> {
        Setting::new(self, Presence::Optional(without), value)
    }

    /// Maps the parsed value. The result is not validated again when it is received from another node.
    fn then<T: Clone + PartialEq>(self, make: fn(Self::Value) -> T) -> Then<Self, T> {
        Then(self, make)
    }
}

pub(crate) struct Boxed<K>(K);

impl<K: Kind> Kind for Boxed<K> {
    type Value = Box<K::Value>;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Self::Value> {
        self.0.read(value, diagnostics).map(Box::new)
    }

    fn shape(&self) -> Shape {
        self.0.shape()
    }

    fn check(&self, value: &Self::Value, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        self.0.check(value, path, findings);
    }
}

pub(crate) struct Then<K: Kind, T>(K, fn(K::Value) -> T);

impl<K: Kind, T: Clone + PartialEq> Kind for Then<K, T> {
    type Value = T;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<T> {
        self.0.read(value, diagnostics).map(self.1)
    }

    fn shape(&self) -> Shape {
        self.0.shape()
    }
}

/// A key: a value type and a default.
pub(crate) struct Setting<K: Kind> {
    pub kind: K,
    pub presence: Presence,
    pub empty: fn() -> Option<K::Value>,
    pub is_always_stored: bool,
    /// The protocol that introduced the key. `None`: every supported version knows it.
    pub since_protocol: Option<u16>,
}

impl<K: Kind> Setting<K> {
    fn new(kind: K, presence: Presence, empty: fn() -> Option<K::Value>) -> Self {
        Self { kind, presence, empty, is_always_stored: false, since_protocol: None }
    }

    /// Declares the protocol that introduced the key. A cluster that uses an older one accepts only the key's
    /// default.
    pub fn since(self, protocol: u16) -> Self {
        Self { since_protocol: Some(protocol), ..self }
    }

    /// Stores the key even if it has its default. Only for keys that released versions store that way.
    pub fn always_stored(self) -> Self {
        Self { is_always_stored: true, ..self }
    }
}

/// A shared value type, which the reference describes once under this name.
pub(crate) struct Named<K>(K, &'static str);

impl<K: Kind> Kind for Named<K> {
    type Value = K::Value;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<K::Value> {
        self.0.read(value, diagnostics)
    }

    fn shape(&self) -> Shape {
        Shape::Named(self.1, Box::new(self.0.shape()))
    }

    fn check(&self, value: &K::Value, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        self.0.check(value, path, findings);
    }
}

/// A value that may be absent.
pub(crate) struct Maybe<K>(K);

impl<K: Kind> Kind for Maybe<K> {
    type Value = Option<K::Value>;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Self::Value> {
        self.0.read(value, diagnostics).map(Some)
    }

    fn shape(&self) -> Shape {
        self.0.shape()
    }

    fn check(&self, value: &Self::Value, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        if let Some(value) = value {
            self.0.check(value, path, findings);
        }
    }
}

fn check_range<T: PartialOrd>(
    value: &T,
    range: &RangeInclusive<T>,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
    show: impl Fn(&T) -> String,
) {
    if !range.contains(value) {
        findings.error(path, show(value), format!("{} to {}", show(range.start()), show(range.end())));
    }
}

pub(crate) struct Boolean;

impl Kind for Boolean {
    type Value = bool;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<bool> {
        value.boolean(diagnostics)
    }

    fn shape(&self) -> Shape {
        Shape::Boolean
    }
}

/// An integer.
pub(crate) struct Number<T>(pub RangeInclusive<T>);

impl<T> Kind for Number<T>
where
    T: Copy + PartialOrd + Display + TryFrom<i128>,
    i128: TryFrom<T>,
{
    type Value = T;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<T> {
        value.integer(diagnostics, self.0.clone())
    }

    fn shape(&self) -> Shape {
        let end = |end: T| i128::try_from(end).unwrap_or(i128::MAX);
        Shape::Number(end(*self.0.start()), end(*self.0.end()))
    }

    fn check(&self, value: &T, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        check_range(value, &self.0, path, findings, T::to_string);
    }
}

pub(crate) struct DurationIn(pub RangeInclusive<Duration>);

impl Kind for DurationIn {
    type Value = Duration;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Duration> {
        value.duration(diagnostics, &self.0)
    }

    fn shape(&self) -> Shape {
        Shape::Duration(*self.0.start(), *self.0.end())
    }

    fn check(&self, value: &Duration, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        check_range(value, &self.0, path, findings, |it| show_duration(*it));
    }
}

/// A timeout from 1 ms to 1 h.
pub(crate) fn timeout() -> DurationIn {
    DurationIn(Duration::from_millis(1)..=Duration::from_hours(1))
}

/// A size in bytes.
pub(crate) struct Size<T>(pub RangeInclusive<T>);

impl<T> Kind for Size<T>
where
    T: Copy + PartialOrd + TryFrom<u64>,
    u64: TryFrom<T>,
{
    type Value = T;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<T> {
        let (low, high) = self.bytes();
        value.size(diagnostics, low..=high).and_then(|bytes| bytes.try_into().ok())
    }

    fn shape(&self) -> Shape {
        let (low, high) = self.bytes();
        Shape::Size(low, high)
    }

    fn check(&self, value: &T, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        check_range(value, &self.0, path, findings, |it| show_size(bytes(*it)));
    }
}

impl<T: Copy> Size<T>
where
    u64: TryFrom<T>,
{
    fn bytes(&self) -> (u64, u64) {
        (bytes(*self.0.start()), bytes(*self.0.end()))
    }
}

fn bytes<T>(size: T) -> u64
where
    u64: TryFrom<T>,
{
    u64::try_from(size).unwrap_or(u64::MAX)
}

/// One of a fixed set of strings.
pub(crate) struct Words<T: 'static>(pub &'static [(&'static str, T)]);

impl<T: Copy + PartialEq> Kind for Words<T> {
    type Value = T;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<T> {
        value.word(diagnostics, self.0)
    }

    fn shape(&self) -> Shape {
        Shape::Words(self.0.iter().map(|(word, _)| *word).collect())
    }
}

/// A string validated by a parser function.
pub(crate) struct Text<T, E> {
    parse: fn(&str) -> Result<T, E>,
    pattern: &'static str,
    /// The type's name in the reference. If empty, the parser's description is used.
    called: &'static str,
}

pub(crate) fn text<T, E>(parse: fn(&str) -> Result<T, E>) -> Text<T, E> {
    Text { parse, pattern: "", called: "" }
}

/// A name from [`crate::ids`].
pub(crate) fn name<T>(parse: fn(&str) -> Result<T, BadName>) -> Text<T, BadName> {
    Text { parse, pattern: "", called: "name" }
}

/// Any string of 1 to 1024 bytes without control characters.
pub(crate) fn any_text() -> Text<String, Expected> {
    Text { parse: plain_text, pattern: "", called: "string" }
}

pub(crate) fn plain_text(text: &str) -> Result<String, Expected> {
    let fits = (1..=1024).contains(&text.len()) && !text.chars().any(char::is_control);
    if fits {
        Ok(text.to_owned())
    } else {
        Err("a string of 1 to 1024 bytes without control characters".into())
    }
}

impl<T, E> Text<T, E> {
    /// Adds a regular expression that all valid strings match, for the JSON Schema. One that ends in `$`
    /// lists keywords, which are read in any case.
    pub fn like(self, pattern: &'static str) -> Self {
        Self { pattern, ..self }
    }
}

impl<T: Clone + PartialEq, E: Into<Expected>> Kind for Text<T, E> {
    type Value = T;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<T> {
        value.parse(diagnostics, |text| match (self.parse)(text) {
            Err(error) if self.pattern.ends_with('$') => {
                (self.parse)(&text.to_ascii_lowercase()).map_err(|_| error)
            }
            parsed => parsed,
        })
    }

    fn shape(&self) -> Shape {
        let rule = match self.called {
            // Parse an empty string to obtain the parser's description of valid input.
            "" => (self.parse)("").err().map_or_else(|| "string".to_owned(), |error| error.into().expected),
            called => called.to_owned(),
        };
        Shape::Text { rule, pattern: self.pattern }
    }
}

/// The diagnostic for a list or map that is too short.
#[derive(Clone, Copy, Default)]
struct TooShort {
    wanted: &'static str,
    /// `KEY` is replaced with the value's key. May be empty.
    help: &'static str,
}

impl TooShort {
    fn report<'m>(self, value: &ConfigValue<'_>, diagnostics: &'m mut Diagnostics) -> &'m mut Diagnostic {
        let diagnostic = value.report(diagnostics, self.wanted);
        diagnostic.help = (!self.help.is_empty()).then(|| self.help.replace("KEY", value.key()));
        diagnostic
    }
}

/// A list.
pub(crate) struct List<K> {
    item: K,
    len: RangeInclusive<usize>,
    too_short: TooShort,
    /// Whether duplicates are rejected.
    is_of_texts: bool,
}

/// A list of distinct strings. A single string is accepted as a list of one.
pub(crate) fn texts<K: Kind>(item: K, len_max: usize) -> List<K> {
    List { item, len: 0..=len_max, too_short: TooShort::default(), is_of_texts: true }
}

/// A list of sections. If they have a short form, a single string is accepted as a list of one.
pub(crate) fn list<K: Kind>(item: K, len_max: usize) -> List<K> {
    List { item, len: 0..=len_max, too_short: TooShort::default(), is_of_texts: false }
}

impl<K> List<K> {
    /// `wanted` is the expectation reported for a shorter list.
    pub fn at_least(self, len_min: usize, wanted: &'static str) -> Self {
        Self { len: len_min..=*self.len.end(), too_short: TooShort { wanted, help: "" }, ..self }
    }

    pub fn help(self, help: &'static str) -> Self {
        Self { too_short: TooShort { help, ..self.too_short }, ..self }
    }
}

impl<K: Kind> List<K> {
    fn accepts_one_text(&self) -> bool {
        self.is_of_texts || (*self.len.start() <= 1 && matches!(self.item.shape(), Shape::Either(_)))
    }
}

impl<K: Kind> Kind for List<K> {
    type Value = Vec<K::Value>;

    /// Skips invalid items.
    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Self::Value> {
        if value.text().is_some() && self.accepts_one_text() {
            return self.item.read(value, diagnostics).map(|item| vec![item]);
        }

        if let Value::List(list) = value.value()
            && list.len() < *self.len.start()
        {
            let diagnostic = self.too_short.report(value, diagnostics);
            if *self.len.start() > 1 {
                diagnostic.found = format!("only {}", list.len());
            }
        }

        let mut items: Vec<K::Value> = Vec::new();
        for (index, item) in value.items(diagnostics, *self.len.end()).iter().enumerate() {
            match self.item.read(item, diagnostics) {
                Some(parsed) if self.is_of_texts && items.contains(&parsed) => {
                    item.report(diagnostics, "distinct items").found =
                        format!("a duplicate {}", item.value().describe());
                    diagnostics.left_out.insert((value.path.clone(), index));
                }
                Some(parsed) => items.push(parsed),
                None => {
                    diagnostics.left_out.insert((value.path.clone(), index));
                }
            }
        }

        matches!(value.value(), Value::List(_)).then_some(items)
    }

    fn shape(&self) -> Shape {
        let len = (*self.len.start(), *self.len.end());
        Shape::List { item: Box::new(self.item.shape()), len, or_text: self.accepts_one_text() }
    }

    fn check(&self, items: &Self::Value, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        check_len(items.len(), &self.len, path, findings);
        for (index, item) in items.iter().enumerate() {
            self.item.check(item, &path.index(index), findings);
            if self.is_of_texts && items[..index].contains(item) {
                findings.error(&path.index(index), "a duplicate item", "distinct items");
            }
        }
    }
}

fn check_len(len: usize, wanted: &RangeInclusive<usize>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    if !wanted.contains(&len) {
        findings.error(path, format!("{len} entries"), format!("{} to {}", wanted.start(), wanted.end()));
    }
}

/// A map from names to values.
pub(crate) struct Map<N, E, K> {
    name: fn(&str) -> Result<N, E>,
    value: K,
    len: RangeInclusive<usize>,
    too_short: TooShort,
}

pub(crate) fn map<N, E, K>(name: fn(&str) -> Result<N, E>, value: K, len_max: usize) -> Map<N, E, K> {
    Map { name, value, len: 0..=len_max, too_short: TooShort::default() }
}

impl<N, E, K> Map<N, E, K> {
    /// `wanted` is the expectation reported for an empty map.
    pub fn not_empty(self, wanted: &'static str, help: &'static str) -> Self {
        Self { len: 1..=*self.len.end(), too_short: TooShort { wanted, help }, ..self }
    }
}

impl<N: Clone + Ord + AsRef<str>, E: Into<Expected>, K: Kind> Kind for Map<N, E, K> {
    type Value = BTreeMap<N, K::Value>;

    /// Skips invalid entries.
    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Self::Value> {
        let entries = value.entries(diagnostics)?;
        if matches!(value.value(), Value::Map(entries) if entries.len() < *self.len.start()) {
            self.too_short.report(value, diagnostics);
        }
        value.at_most(diagnostics, entries.len(), *self.len.end());
        let mut map = BTreeMap::new();
        for entry in entries.into_iter().take(*self.len.end()) {
            let name = read_name(&entry, diagnostics, self.name);
            if name.as_ref().is_some_and(|name| map.contains_key(name)) {
                entry.report_key(
                    diagnostics,
                    format!("a duplicate {}", quote(entry.key())),
                    "each name once, in any case",
                );
            }
            let value = self.value.read(&entry.into_data(), diagnostics);
            map.extend(name.zip(value));
        }
        Some(map)
    }

    fn shape(&self) -> Shape {
        let name = Box::new(text(self.name).shape());
        let value = Box::new(self.value.shape());
        Shape::Map { name, value, len: (*self.len.start(), *self.len.end()) }
    }

    fn check(&self, map: &Self::Value, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        check_len(map.len(), &self.len, path, findings);
        for (name, value) in map {
            self.value.check(value, &path.key(name.as_ref()), findings);
        }
    }
}

/// Parses a value's key as a name.
pub(crate) fn read_name<N, E: Into<Expected>>(
    value: &ConfigValue<'_>,
    diagnostics: &mut Diagnostics,
    parse: fn(&str) -> Result<N, E>,
) -> Option<N> {
    let report = |error: E| {
        let Expected { expected: wanted, help } = error.into();
        value.report_key(diagnostics, quote(value.key()), wanted).help = help;
    };
    parse(value.key()).map_err(report).ok()
}

/// A scalar short form for the common case, or a map.
pub(crate) struct ShortOr<S, L> {
    short: S,
    long: L,
    /// The expectation reported for a value that is neither. If empty, that of `short` is used.
    wanted: &'static str,
}

pub(crate) fn short_or<S: Kind, L: Kind<Value = S::Value>>(short: S, long: L) -> ShortOr<S, L> {
    ShortOr { short, long, wanted: "" }
}

impl<S, L> ShortOr<S, L> {
    pub fn wanted(self, wanted: &'static str) -> Self {
        Self { wanted, ..self }
    }
}

impl<S: Kind, L: Kind<Value = S::Value>> Kind for ShortOr<S, L> {
    type Value = S::Value;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<S::Value> {
        match value.value() {
            Value::Map(_) => self.long.read(value, diagnostics),
            _ if value.text().is_some() || self.wanted.is_empty() => self.short.read(value, diagnostics),
            _ => {
                value.report(diagnostics, self.wanted).help = value.quotes();
                None
            }
        }
    }

    fn shape(&self) -> Shape {
        Shape::Either(vec![self.short.shape(), self.long.shape()])
    }

    fn check(&self, value: &S::Value, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        self.long.check(value, path, findings);
    }
}
