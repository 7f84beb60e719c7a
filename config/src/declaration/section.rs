//! The traits behind [`crate::declare`]: sections, choices, and the sources of their fields.

use std::marker::PhantomData;

use crate::findings::{Findings, ValuePath};
use crate::kind::{Kind, Setting, read_name, text};
use crate::reader::{ConfigValue, Diagnostics, Expected, Fields};
use crate::shape::{Key, Presence, Shape};
use crate::yaml::scalar;

/// A section declared with `section!`.
pub(crate) trait Section: Sized {
    /// The section with every field optional. `None`: the key is absent or invalid.
    type Partial: Default;

    fn keys() -> Vec<Key>;

    fn read(value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Self::Partial;

    /// Fills in the defaults.
    ///
    /// # Errors
    /// The name of a required key that is missing.
    fn complete(partial: Self::Partial) -> Result<Self, &'static str>;

    /// The inverse of `complete`: omits the values that equal their defaults.
    fn partial(&self) -> Self::Partial;

    /// Validates the bounds of a section received from another node.
    fn check(&self, path: &ValuePath<'_>, findings: &mut Findings<'_>);
}

pub(crate) type Partial<T> = <T as Section>::Partial;

/// The names of the keys that a file may use.
pub(crate) fn names(keys: &[Key]) -> Vec<&'static str> {
    keys.iter().map(|key| key.name).filter(|name| *name != OWN_NAME).collect()
}

/// A section with all keys at their defaults.
pub(crate) fn defaults<T: Section>() -> T {
    let complete = T::complete(Partial::<T>::default());
    complete.unwrap_or_else(|key| panic!("`{key}` has no default"))
}

/// How a field is read, usually from the key of the same name.
pub(crate) trait Source {
    type Value: Clone + PartialEq;

    fn keys(&self, name: &'static str, about: &'static str) -> Vec<Key>;

    /// `None` if the key is absent or invalid. An invalid value is reported.
    fn read(
        &self,
        name: &'static str,
        fields: &Fields<'_>,
        diagnostics: &mut Diagnostics,
    ) -> Option<Self::Value>;

    /// The value of an absent key. `None`: the key is required.
    fn absent(&self) -> Option<Self::Value> {
        None
    }

    /// Whether [`Source::check`] must run for the default value too.
    fn checks_default(&self) -> bool {
        true
    }

    /// Whether the canonical JSON has the value even if it is the default.
    fn is_always_stored(&self) -> bool {
        false
    }

    fn check(
        &self,
        _name: &'static str,
        _value: &Self::Value,
        _section: &ValuePath<'_>,
        _findings: &mut Findings<'_>,
    ) {
    }
}

/// Pins a source's value type, for type inference.
pub(crate) fn source_of<T, S: Source<Value = T>>(source: S) -> S {
    source
}

impl<K: Kind> Source for Setting<K> {
    type Value = K::Value;

    fn keys(&self, name: &'static str, about: &'static str) -> Vec<Key> {
        vec![Key { name, about, presence: self.presence, shape: self.kind.shape() }]
    }

    fn read(
        &self,
        name: &'static str,
        fields: &Fields<'_>,
        diagnostics: &mut Diagnostics,
    ) -> Option<K::Value> {
        let value = match self.presence {
            Presence::Required => {
                fields.get_required_with_help(diagnostics, name, self.kind.help_if_missing())
            }
            _ => fields.get(name),
        };
        self.kind.read(value?, diagnostics)
    }

    fn absent(&self) -> Option<K::Value> {
        match self.presence {
            Presence::Default(text) => {
                self.kind.read(&ConfigValue::root(&scalar(text)), &mut Diagnostics::default())
            }
            _ => (self.empty)(),
        }
    }

    fn is_always_stored(&self) -> bool {
        self.is_always_stored
    }

    fn checks_default(&self) -> bool {
        false
    }

    fn check(
        &self,
        name: &'static str,
        value: &K::Value,
        section: &ValuePath<'_>,
        findings: &mut Findings<'_>,
    ) {
        // The default may be outside the bounds of an explicit value, such as an empty list.
        if self.absent().as_ref() != Some(value) {
            findings.versioned_keys.extend(self.since_protocol.map(|protocol| (name, protocol)));
            self.kind.check(value, &section.key(name), findings);
        }
    }
}

/// The section's own key in its parent map, such as the name of an upstream.
pub(crate) struct OwnName<T, E>(pub fn(&str) -> Result<T, E>);

/// Placeholder for [`OwnName`] in a section's list of keys.
pub(crate) const OWN_NAME: &str = "";

impl<T: Clone + PartialEq, E: Into<Expected>> Source for OwnName<T, E> {
    type Value = T;

    fn keys(&self, _: &'static str, about: &'static str) -> Vec<Key> {
        vec![Key { name: OWN_NAME, about, presence: Presence::Required, shape: text(self.0).shape() }]
    }

    fn read(&self, _: &'static str, fields: &Fields<'_>, diagnostics: &mut Diagnostics) -> Option<T> {
        read_name(&fields.of, diagnostics, self.0)
    }
}

/// An enum declared with `choice!`, whose variants are selected by key.
pub(crate) trait Choice: Sized {
    fn keys(presence: Presence) -> Vec<Key>;

    /// Reads the variant that the key of `value` names.
    fn read(value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Self>;

    /// The variant's key, or an empty string if it has none.
    fn key(&self) -> &'static str;

    fn check(&self, path: &ValuePath<'_>, findings: &mut Findings<'_>);

    fn names() -> Vec<&'static str>;

    /// All keys, formatted for a diagnostic.
    fn listed() -> String {
        Self::names().iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
    }
}

/// A choice flattened into its section, which must have exactly one of its keys.
pub(crate) struct ExactlyOne<T>(PhantomData<T>);

pub(crate) fn exactly_one<T: Choice>() -> ExactlyOne<T> {
    ExactlyOne(PhantomData)
}

/// A choice flattened into its section, which may have at most one of its keys.
pub(crate) struct AtMostOne<T>(PhantomData<T>);

pub(crate) fn at_most_one<T: Choice>() -> AtMostOne<T> {
    AtMostOne(PhantomData)
}

/// Returns the first key that is present. Reads the others too, to report their errors.
fn read_first<T: Choice>(fields: &Fields<'_>, diagnostics: &mut Diagnostics, expected: &str) -> Option<T> {
    let given: Vec<_> = T::names().into_iter().filter_map(|name| fields.get(name)).collect();
    for other in given.iter().skip(1) {
        let found = format!("`{}` together with `{}`", other.key(), given[0].key());
        other.report_key(diagnostics, found, expected);
    }
    let read: Vec<_> = given.into_iter().map(|value| T::read(value, diagnostics)).collect();
    read.into_iter().next().flatten()
}

impl<T: Choice + Clone + PartialEq> Source for ExactlyOne<T> {
    type Value = T;

    fn keys(&self, _: &'static str, _: &'static str) -> Vec<Key> {
        T::keys(Presence::OneOf)
    }

    fn read(&self, _: &'static str, fields: &Fields<'_>, diagnostics: &mut Diagnostics) -> Option<T> {
        let expected = format!("exactly one of {}", T::listed());
        if fields.is_map && T::names().into_iter().all(|name| fields.get(name).is_none()) {
            fields.of.report(diagnostics, expected).found = "none of these keys".to_owned();
            return None;
        }
        read_first(fields, diagnostics, &expected)
    }

    fn check(&self, _: &'static str, value: &T, section: &ValuePath<'_>, findings: &mut Findings<'_>) {
        value.check(section, findings);
    }
}

impl<T: Choice + Clone + PartialEq> Source for AtMostOne<T> {
    type Value = Option<T>;

    fn keys(&self, _: &'static str, _: &'static str) -> Vec<Key> {
        T::keys(Presence::Optional(""))
    }

    fn read(&self, _: &'static str, fields: &Fields<'_>, diagnostics: &mut Diagnostics) -> Option<Option<T>> {
        read_first(fields, diagnostics, &format!("at most one of {}", T::listed())).map(Some)
    }

    fn absent(&self) -> Option<Option<T>> {
        Some(None)
    }

    fn check(
        &self,
        _: &'static str,
        value: &Option<T>,
        section: &ValuePath<'_>,
        findings: &mut Findings<'_>,
    ) {
        if let Some(value) = value {
            value.check(section, findings);
        }
    }
}

/// A nested section.
pub(crate) struct Nested<T>(PhantomData<T>);

pub(crate) fn section<T: Section>() -> Nested<T> {
    Nested(PhantomData)
}

impl<T: Section + Clone + PartialEq> Kind for Nested<T> {
    type Value = T;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<T> {
        T::complete(T::read(value, diagnostics)).ok()
    }

    fn shape(&self) -> Shape {
        Shape::Section(T::keys())
    }

    fn check(&self, value: &T, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        value.check(path, findings);
    }
}

/// A map with exactly one of the keys of a choice.
pub(crate) struct OneKey<T>(PhantomData<T>);

pub(crate) fn one_key<T: Choice>() -> OneKey<T> {
    OneKey(PhantomData)
}

impl<T: Choice + Clone + PartialEq> Kind for OneKey<T> {
    type Value = T;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<T> {
        let fields = value.fields(diagnostics, &T::names())?;
        let given: Vec<_> = T::names().into_iter().filter_map(|name| fields.get(name)).collect();
        let [only] = given.as_slice() else {
            value.report(diagnostics, format!("exactly one of {}", T::listed()));
            return None;
        };
        T::read(only, diagnostics)
    }

    fn shape(&self) -> Shape {
        Shape::Section(T::keys(Presence::OneOf))
    }

    fn check(&self, value: &T, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        value.check(path, findings);
    }
}
