//! Values during an evaluation. They borrow from the request, and cloning one takes constant time.

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::Arc;

use cel::common::types::{CelBool, CelBytes, CelDouble, CelInt, CelList, CelNull, CelString, CelUInt};
use cel::common::value::{CowVal, Val};

use crate::Pair;
use crate::budget::{Budget, CALL, COMPARED_BYTES, STEP};
use crate::error::Reason;
use crate::json::Children;

#[derive(Clone, Debug)]
pub(crate) enum Value<'a> {
    /// An empty optional. The checker knows which nodes are optional, so any other optional is just its
    /// value.
    Absent,
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Text<'a>),
    List(Arc<[Value<'a>]>),
    /// Sorted by key, so that all nodes iterate in the same order.
    Map(Arc<[MapEntry<'a>]>),
    /// A map in which a name is unreadable if the upstream may take another name for it.
    Query(Arc<[MapEntry<'a>]>),
    /// A list in the body.
    Array(Children<'a>),
    /// A map in the body.
    Object(Children<'a>),
    /// Bytes, an IP address, a network or a type.
    Opaque(Arc<dyn Val + 'a>),
}

/// A key and its value. `None`: reading the value fails.
type MapEntry<'a> = (Value<'a>, Option<Value<'a>>);

#[derive(Clone, Debug)]
pub(crate) enum Text<'a> {
    Borrowed(&'a str),
    Shared(Arc<str>),
}

impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Shared(text) => text,
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum MapKey<'k> {
    Bool(bool),
    Integer(i128),
    String(&'k str),
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Self {
        Self::String(Text::Borrowed(text))
    }
}

impl<'a> From<Cow<'a, str>> for Value<'a> {
    fn from(text: Cow<'a, str>) -> Self {
        match text {
            Cow::Borrowed(text) => text.into(),
            Cow::Owned(text) => Self::copy_of(&text),
        }
    }
}

/// The integer that `value` equals, within the range in which doubles are exact.
pub(crate) fn whole_number(value: f64) -> Option<i64> {
    const EXACT_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
    (value.fract() == 0.0 && value.abs() <= EXACT_MAX).then_some(value as i64)
}

/// How a name is read that is repeated with the same value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum EqualRepeats {
    /// Upstreams read a repeated query parameter as a list.
    Unreadable,
    /// A browser repeats a cookie that is set for two paths or domains.
    OneValue,
}

impl<'a> Value<'a> {
    pub(crate) fn copy_of(text: &str) -> Self {
        Self::String(Text::Shared(text.into()))
    }

    pub(crate) fn from_json_unsigned(value: u64) -> Self {
        i64::try_from(value).map_or(Self::Uint(value), Self::Int)
    }

    /// `3.0` and `3` are the same JSON number, and must give the same quota key.
    pub(crate) fn from_json_double(value: f64) -> Self {
        whole_number(value).map_or(Self::Double(value), Self::Int)
    }

    pub(crate) fn from_claim(claim: &'a serde_json::Value, budget: &mut Budget) -> Result<Self, Reason> {
        budget.charge(STEP)?;
        Ok(match claim {
            serde_json::Value::Null => Self::Null,
            serde_json::Value::Bool(value) => Self::Bool(*value),
            serde_json::Value::Number(number) => match (number.as_i64(), number.as_u64()) {
                (Some(value), _) => Self::Int(value),
                (None, Some(value)) => Self::Uint(value),
                (None, None) => Self::from_json_double(number.as_f64().ok_or(Reason::Overflow)?),
            },
            serde_json::Value::String(text) => text.as_str().into(),
            serde_json::Value::Array(elements) => {
                budget.charge(CALL)?;
                let values = elements.iter().map(|element| Self::from_claim(element, budget));
                Self::List(values.collect::<Result<_, _>>()?)
            }
            serde_json::Value::Object(members) => {
                let mut entries = Vec::with_capacity(members.len());
                for (name, value) in members {
                    entries.push((name.as_str().into(), Some(Self::from_claim(value, budget)?)));
                }
                Self::map(entries, budget)?
            }
        })
    }

    /// A repeated name is unreadable, because the upstream may read either of its values.
    pub(crate) fn entries_of(
        mut pairs: Vec<Pair<'a>>,
        repeats: EqualRepeats,
        budget: &mut Budget,
    ) -> Result<Arc<[MapEntry<'a>]>, Reason> {
        budget.charge_sorting(pairs.len(), pairs.iter().map(|(name, _)| name.len()).sum())?;
        pairs.sort_unstable_by(|left, right| left.0.cmp(&right.0));
        pairs.dedup_by(|next, kept| {
            let is_repeated = next.0 == kept.0;
            if is_repeated && (repeats == EqualRepeats::Unreadable || next.1 != kept.1) {
                kept.1 = None;
            }
            is_repeated
        });
        Ok(pairs.into_iter().map(|(name, value)| (name.into(), value.map(Self::from))).collect())
    }

    pub(crate) fn map(mut entries: Vec<MapEntry<'a>>, budget: &mut Budget) -> Result<Self, Reason> {
        if entries.iter().any(|(key, _)| key.as_key().is_none() || matches!(key, Self::Double(_))) {
            return Err(Reason::WrongType);
        }

        budget.charge_sorting(entries.len(), entries.iter().map(|(key, _)| key.len_bytes()).sum())?;
        entries.sort_unstable_by(|left, right| left.0.as_key().cmp(&right.0.as_key()));
        if entries.windows(2).any(|pair| pair[0].0.as_key() == pair[1].0.as_key()) {
            return Err(Reason::RepeatedKey);
        }
        Ok(Self::Map(entries.into()))
    }

    pub(crate) fn from_library(value: &(dyn Val + 'a)) -> Self {
        if let Some(value) = value.downcast_ref::<CelBool>() {
            Self::Bool(*value.inner())
        } else if let Some(value) = value.downcast_ref::<CelInt>() {
            Self::Int(*value.inner())
        } else if let Some(value) = value.downcast_ref::<CelUInt>() {
            Self::Uint(*value.inner())
        } else if let Some(value) = value.downcast_ref::<CelDouble>() {
            Self::Double(*value.inner())
        } else if let Some(text) = value.downcast_ref::<CelString>() {
            Self::copy_of(text.inner())
        } else if let Some(list) = value.downcast_ref::<CelList>() {
            Self::List(list.inner().iter().map(|element| Self::from_library(element.as_ref())).collect())
        } else if value.downcast_ref::<CelNull>().is_some() {
            Self::Null
        } else {
            Self::Opaque(value.clone_as_boxed().into())
        }
    }

    /// May copy a string. Lists and maps never reach the library, which could not charge for their elements.
    pub(crate) fn to_library(&self) -> Result<CowVal<'_, 'a>, Reason> {
        Ok(match self {
            Self::Null => CowVal::owned(CelNull),
            Self::Bool(value) => CowVal::owned(CelBool::from(*value)),
            Self::Int(value) => CowVal::owned(CelInt::from(*value)),
            Self::Uint(value) => CowVal::owned(CelUInt::from(*value)),
            Self::Double(value) => CowVal::owned(CelDouble::from(*value)),
            Self::String(Text::Borrowed(text)) => CowVal::owned(CelString::from(*text)),
            Self::String(Text::Shared(text)) => CowVal::owned(CelString::from(String::from(&**text))),
            Self::Opaque(value) => CowVal::Borrowed(&**value),
            Self::Absent
            | Self::List(_)
            | Self::Map(_)
            | Self::Query(_)
            | Self::Array(_)
            | Self::Object(_) => {
                return Err(Reason::WrongType);
            }
        })
    }

    /// The length of a string or of bytes, and otherwise 0.
    pub(crate) fn len_bytes(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Opaque(value) => value.downcast_ref::<CelBytes>().map_or(0, |bytes| bytes.inner().len()),
            _ => 0,
        }
    }

    pub(crate) fn is_absent(&self) -> bool {
        matches!(self, Self::Absent)
    }

    pub(crate) fn is_number(&self) -> bool {
        matches!(self, Self::Int(_) | Self::Uint(_) | Self::Double(_))
    }

    pub(crate) fn is_list(&self) -> bool {
        matches!(self, Self::List(_) | Self::Array(_))
    }

    pub(crate) fn is_map(&self) -> bool {
        matches!(self, Self::Map(_) | Self::Query(_) | Self::Object(_))
    }

    fn as_key(&self) -> Option<MapKey<'_>> {
        match self {
            Self::Bool(value) => Some(MapKey::Bool(*value)),
            Self::Int(value) => Some(MapKey::Integer((*value).into())),
            Self::Uint(value) => Some(MapKey::Integer((*value).into())),
            Self::Double(value) => Some(MapKey::Integer(whole_number(*value)?.into())),
            Self::String(text) => Some(MapKey::String(text)),
            _ => None,
        }
    }

    /// An element of a list or map, or [`Value::Absent`].
    pub(crate) fn get(&self, key: &Self, budget: &mut Budget) -> Result<Self, Reason> {
        match (self, key.as_key()) {
            (Self::Object(members), Some(MapKey::String(name))) => members.member(name, budget),
            (Self::Query(entries), Some(MapKey::String(name))) => parameter(entries, name, budget),
            (Self::Map(entries), wanted @ Some(_)) => {
                let rounds = entries.len().max(1).ilog2() as usize + 1;
                budget.charge(rounds * (STEP + key.len_bytes() / COMPARED_BYTES))?;

                match entries.binary_search_by(|(key, _)| key.as_key().cmp(&wanted)) {
                    Ok(index) => entries[index].1.clone().ok_or(Reason::Unreadable),
                    Err(_) => Ok(Self::Absent),
                }
            }
            (Self::Map(_) | Self::Query(_) | Self::Object(_), _) if key.is_number() => Ok(Self::Absent),
            (Self::List(elements), Some(MapKey::Integer(index))) => {
                let element = usize::try_from(index).ok().and_then(|index| elements.get(index));
                Ok(element.cloned().unwrap_or(Self::Absent))
            }
            (Self::Array(elements), Some(MapKey::Integer(index))) => {
                let Ok(index) = usize::try_from(index) else { return Ok(Self::Absent) };
                budget.charge(index.min(elements.len()) * STEP / 2)?;
                Ok(Elements::Array(*elements).nth(index).unwrap_or(Self::Absent))
            }
            _ => Err(Reason::WrongType),
        }
    }

    /// The elements of a list, or the sorted keys of a map. The caller charges for each one that it visits.
    pub(crate) fn elements(&self, budget: &mut Budget) -> Result<Elements<'_, 'a>, Reason> {
        match self {
            Self::List(elements) => Ok(Elements::List(elements.iter())),
            Self::Map(entries) | Self::Query(entries) => Ok(Elements::Map(entries.iter())),
            Self::Array(elements) => Ok(Elements::Array(*elements)),
            Self::Object(members) => Ok(Elements::Object(members.sorted_names(budget)?.into_iter())),
            _ => Err(Reason::WrongType),
        }
    }
}

fn parameter<'a>(entries: &[MapEntry<'a>], wanted: &str, budget: &mut Budget) -> Result<Value<'a>, Reason> {
    let mut found = Value::Absent;
    for (name, value) in entries {
        let Value::String(name) = name else { continue };
        budget.charge(STEP + 2 * name.len())?;
        if **name == *wanted {
            found = value.clone().ok_or(Reason::Unreadable)?;
        } else if may_be_read_as(name, wanted) {
            return Err(Reason::AmbiguousParameter);
        }
    }
    Ok(found)
}

/// ASP.NET ignores letter case, and Rails and Express read `limit[]` as `limit`. PHP also skips leading
/// spaces, stops at a NUL, and replaces some characters with `_`.
fn may_be_read_as(name: &str, wanted: &str) -> bool {
    let fold = |byte: &u8| if matches!(byte, b'.' | b' ' | b'[') { b'_' } else { byte.to_ascii_lowercase() };
    match name.trim_ascii_start().as_bytes().split_at_checked(wanted.len()) {
        Some((start, [] | [b'[' | 0, ..])) => start.iter().map(fold).eq(wanted.as_bytes().iter().map(fold)),
        _ => false,
    }
}

pub(crate) enum Elements<'v, 'a> {
    List(std::slice::Iter<'v, Value<'a>>),
    Map(std::slice::Iter<'v, MapEntry<'a>>),
    Array(Children<'a>),
    Object(std::vec::IntoIter<&'a str>),
}

impl<'a> Iterator for Elements<'_, 'a> {
    type Item = Value<'a>;

    fn next(&mut self) -> Option<Value<'a>> {
        match self {
            Self::List(elements) => elements.next().cloned(),
            Self::Map(entries) => entries.next().map(|(key, _)| key.clone()),
            Self::Array(elements) => elements.next_element(),
            Self::Object(names) => names.next().map(Value::from),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let len = match self {
            Self::List(elements) => elements.len(),
            Self::Map(entries) => entries.len(),
            Self::Array(elements) => elements.len(),
            Self::Object(names) => names.len(),
        };
        (len, Some(len))
    }
}

impl ExactSizeIterator for Elements<'_, '_> {}
