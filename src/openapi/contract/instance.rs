//! The JSON value that is validated. Unlike `serde_json::Value`, it borrows its strings, rejects duplicate
//! keys, and keeps its contents out of validation errors.

use std::borrow::Cow;
use std::cell::Cell;
use std::cmp::Ordering;
use std::{fmt, iter, slice};

use jsonschema::JsonType;
use jsonschema::json::{Array, Json, Node, NodeIdentity, Object, cmp, unique};
use message::rejection::InputError;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Number, Value};

const DEPTH_MAX: usize = 64;
/// The errors that the validator may build for one instance.
const ERRORS_MAX: usize = 256;

pub(super) type Member<'t> = (Cow<'t, str>, Instance<'t>);

#[derive(Debug)]
pub(super) enum Instance<'t> {
    Null,
    Bool(bool),
    Number(Number),
    String(Cow<'t, str>),
    Array(Vec<Instance<'t>>),
    /// Sorted by [`key_order`], without duplicates.
    Object(Vec<Member<'t>>),
}

impl<'t> Instance<'t> {
    /// # Errors
    /// A key that occurs twice.
    pub fn object(mut members: Vec<Member<'t>>) -> Result<Self, Cow<'t, str>> {
        members.sort_unstable_by(|a, b| key_order(&a.0, &b.0));
        match members.windows(2).find(|pair| key_order(&pair[0].0, &pair[1].0).is_eq()) {
            Some(pair) => Err(pair[0].0.clone()),
            None => Ok(Self::Object(members)),
        }
    }

    pub fn to_json(&self) -> Value {
        match self {
            Self::Null => Value::Null,
            Self::Bool(value) => Value::Bool(*value),
            Self::Number(number) => Value::Number(number.clone()),
            Self::String(text) => Value::String(text.to_string()),
            Self::Array(items) => items.iter().map(Self::to_json).collect(),
            Self::Object(members) => members.iter().map(|(key, value)| (&**key, value.to_json())).collect(),
        }
    }
}

/// Lengths first, and then bytes in place, so that keys are compared without a call to `memcmp`.
#[inline]
fn key_order(a: &str, b: &str) -> Ordering {
    a.len().cmp(&b.len()).then_with(|| a.bytes().cmp(b.bytes()))
}

/// Parses JSON with at most `values_max` values and keys.
pub(super) fn parse(json: &[u8], mut values_max: usize) -> Result<Instance<'_>, InputError> {
    parse_within(json, &mut values_max)
}

/// Parses JSON, and subtracts its values and keys from `values_left`.
pub(super) fn parse_within<'t>(json: &'t [u8], values_left: &mut usize) -> Result<Instance<'t>, InputError> {
    let text = str::from_utf8(json).map_err(|_| InputError::new("", "is not valid UTF-8"))?;
    let mut parser = Parser { values_left: *values_left, depth: 0, exceeded: None, pointer: String::new() };
    let mut deserializer = serde_json::Deserializer::from_str(text);
    let parsed =
        parser.deserialize(&mut deserializer).and_then(|instance| deserializer.end().map(|()| instance));
    *values_left = parser.values_left;
    parsed.map_err(|error| match parser.exceeded {
        Some(rule) => InputError::new(&parser.pointer, rule),
        None => InputError::new("", &format!("is not valid JSON: {error}")),
    })
}

struct Parser {
    values_left: usize,
    depth: usize,
    /// Why JSON with a valid syntax is rejected.
    exceeded: Option<&'static str>,
    /// Where, as a JSON pointer. It is built while the error propagates.
    pointer: String,
}

impl Parser {
    fn reject<E: Error>(&mut self, rule: &'static str) -> E {
        self.exceeded = Some(rule);
        E::custom(rule)
    }

    fn within(&mut self, segment: &str) {
        self.pointer.insert_str(0, &format!("/{}", config::contract::escape(segment)));
    }
}

impl<'t> DeserializeSeed<'t> for &mut Parser {
    type Value = Instance<'t>;

    fn deserialize<D: Deserializer<'t>>(self, deserializer: D) -> Result<Instance<'t>, D::Error> {
        if self.values_left == 0 {
            return Err(self.reject("exceeds the number of values that a body may have"));
        }
        if self.depth > DEPTH_MAX {
            return Err(self.reject("is nested too deeply"));
        }
        self.values_left -= 1;
        self.depth += 1;
        let instance = deserializer.deserialize_any(&mut *self);
        self.depth -= 1;
        instance
    }
}

impl<'t> Visitor<'t> for &mut Parser {
    type Value = Instance<'t>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Instance<'t>, E> {
        Ok(Instance::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Instance<'t>, E> {
        Ok(Instance::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Instance<'t>, E> {
        Ok(Instance::Number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Instance<'t>, E> {
        Ok(Instance::Number(value.into()))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Instance<'t>, E> {
        Number::from_f64(value).map(Instance::Number).ok_or_else(|| self.reject("is not a finite number"))
    }

    fn visit_borrowed_str<E>(self, text: &'t str) -> Result<Instance<'t>, E> {
        Ok(Instance::String(Cow::Borrowed(text)))
    }

    fn visit_str<E>(self, text: &str) -> Result<Instance<'t>, E> {
        Ok(Instance::String(Cow::Owned(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'t>>(self, mut access: A) -> Result<Instance<'t>, A::Error> {
        let mut items = Vec::new();
        while let Some(item) =
            access.next_element_seed(&mut *self).inspect_err(|_| self.within(&items.len().to_string()))?
        {
            items.push(item);
        }
        Ok(Instance::Array(items))
    }

    fn visit_map<A: MapAccess<'t>>(self, mut access: A) -> Result<Instance<'t>, A::Error> {
        let mut members = Vec::new();
        while let Some(Instance::String(key)) = access.next_key_seed(&mut *self)? {
            let value = access.next_value_seed(&mut *self).inspect_err(|_| self.within(&key))?;
            members.push((key, value));
        }
        Instance::object(members).map_err(|key| {
            self.within(&key);
            self.reject("is a duplicate key")
        })
    }
}

thread_local! {
    /// The validator collects every error of every branch, which for nested `anyOf` is exponential. It has no
    /// limit of its own, so arrays and objects appear empty to it once it has built [`ERRORS_MAX`].
    static ERRORS: Cell<usize> = const { Cell::new(0) };
}

/// Runs a validation. Also returns whether it was cut short, in which case only its first error is reliable.
pub(super) fn with_bounded_errors<T>(validate: impl FnOnce() -> T) -> (T, bool) {
    ERRORS.set(0);
    let result = validate();
    (result, ERRORS.get() >= ERRORS_MAX)
}

/// The elements or members that the validator may still visit.
pub(super) struct Visible<I>(I);

impl<I: Iterator> Iterator for Visible<I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        let item = self.0.next()?;
        if ERRORS.get() < ERRORS_MAX { Some(item) } else { None }
    }
}

pub(super) struct Members<'a>(slice::Iter<'a, Member<'a>>);

impl<'a> Iterator for Members<'a> {
    type Item = (&'a str, &'a Instance<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|(key, value)| (&**key, value))
    }
}

/// Lets `jsonschema` validate an [`Instance`].
pub(super) struct Instances;

impl Json for Instances {
    type Node<'a> = &'a Instance<'a>;
    type PreparedKey = String;
    type StringBuffer = ();

    const ACYCLIC: bool = true;

    fn prepare_key(key: &str) -> String {
        key.to_owned()
    }

    fn with_string_node<T>((): &mut (), string: &str, f: impl FnOnce(Self::Node<'_>) -> T) -> T {
        f(&Instance::String(Cow::Borrowed(string)))
    }
}

impl<'a> Node<'a, Instances> for &'a Instance<'a> {
    type Object = &'a [Member<'a>];
    type Array = &'a [Instance<'a>];
    type Number = &'a Number;

    fn as_object(&self) -> Option<Self::Object> {
        if let Instance::Object(members) = self { Some(members) } else { None }
    }

    fn as_array(&self) -> Option<Self::Array> {
        if let Instance::Array(items) = self { Some(items) } else { None }
    }

    fn as_string(&self) -> Option<Cow<'a, str>> {
        if let Instance::String(text) = self { Some(Cow::Borrowed(text)) } else { None }
    }

    fn as_number(&self) -> Option<Self::Number> {
        if let Instance::Number(number) = self { Some(number) } else { None }
    }

    fn as_boolean(&self) -> Option<bool> {
        if let Instance::Bool(value) = self { Some(*value) } else { None }
    }

    fn is_null(&self) -> bool {
        matches!(self, Instance::Null)
    }

    fn json_type(&self) -> JsonType {
        match self {
            Instance::Null => JsonType::Null,
            Instance::Bool(_) => JsonType::Boolean,
            Instance::Number(_) => JsonType::Number,
            Instance::String(_) => JsonType::String,
            Instance::Array(_) => JsonType::Array,
            Instance::Object(_) => JsonType::Object,
        }
    }

    /// A character has one to four bytes, so the length in bytes usually decides.
    fn string_length_within(&self, min: u64, max: u64) -> Option<bool> {
        let Instance::String(text) = self else { return None };
        let is_within = |length: usize| (min..=max).contains(&(length as u64));
        Some((is_within(text.len()) && is_within(text.len().div_ceil(4))) || is_within(text.chars().count()))
    }

    fn equals_value(&self, expected: &Value) -> bool {
        cmp::equal(&self.to_json(), expected)
    }

    /// Apart from comparisons, which are overridden, the validator calls this once for each error, which
    /// would own the copy.
    fn to_value(&self) -> Cow<'a, Value> {
        ERRORS.set(ERRORS.get() + 1);
        Cow::Owned(Value::Null)
    }

    fn identity(&self) -> Option<NodeIdentity> {
        Some(NodeIdentity::new(std::ptr::from_ref(*self).addr()))
    }
}

impl<'a> Object<'a, Instances> for &'a [Member<'a>] {
    type Node = &'a Instance<'a>;
    type MemberName = &'a str;
    type MembersIter = Visible<Members<'a>>;

    fn len(&self) -> usize {
        <[_]>::len(self)
    }

    fn get(&self, key: &String) -> Option<Self::Node> {
        let index = self.binary_search_by(|(known, _)| key_order(known, key)).ok()?;
        Visible(iter::once(&self[index].1)).next()
    }

    fn members(&self) -> Self::MembersIter {
        Visible(Members(self.iter()))
    }
}

impl<'a> Array<'a, Instances> for &'a [Instance<'a>] {
    type Node = &'a Instance<'a>;
    type ElementsIter = Visible<slice::Iter<'a, Instance<'a>>>;

    fn len(&self) -> usize {
        <[_]>::len(self)
    }

    fn elements(&self) -> Self::ElementsIter {
        Visible(self.iter())
    }

    fn is_unique(&self) -> bool {
        unique::is_unique(&self.iter().map(Instance::to_json).collect::<Vec<_>>())
    }
}
