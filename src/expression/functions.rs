//! The functions that evaluate all of their arguments, and what each costs.

use std::cmp::Ordering;
use std::sync::{Arc, LazyLock};

use cel::Env;
use cel::common::decls::FunctionDecl;
use cel::common::types::CelType;

use crate::budget::{Budget, CALL, COMPARED_BYTES, STEP};
use crate::error::Reason;
use crate::operators::compare;
use crate::pattern::Pattern;
use crate::types::Type;
use crate::value::Value;

static LIBRARY: LazyLock<Env> = LazyLock::new(|| {
    let mut library = Env::stdlib();
    for extension in [cel::extensions::strings, cel::extensions::math, cel::extensions::network] {
        library.add_extension(extension).expect("the extensions declare different overloads");
    }
    library
});

/// The functions of the library that expressions may call. The library declares their argument types.
pub(crate) const LIBRARY_FUNCTIONS: &[(&[&str], Returns, Cost)] = &[
    (&["bool", "startsWith", "endsWith"], Returns::Always(Type::Bool), Cost::PerByte(1)),
    (&["bytes"], Returns::Always(Type::Bytes), Cost::PerByte(2)),
    (&["double"], Returns::Always(Type::Double), Cost::ParseDouble),
    (&["int"], Returns::Always(Type::Int), Cost::PerByte(4)),
    (&["uint"], Returns::Always(Type::Uint), Cost::PerByte(4)),
    (&["string"], Returns::Always(Type::String), Cost::Print),
    (&["contains"], Returns::Always(Type::Bool), Cost::PerByte(4)),
    (&["lowerAscii", "upperAscii"], Returns::Always(Type::String), Cost::PerByte(3)),
    (&["charAt", "reverse", "substring", "trim"], Returns::Always(Type::String), Cost::PerByte(6)),
    (&["indexOf", "lastIndexOf"], Returns::Always(Type::Int), Cost::Search),
    (&["split"], Returns::Strings, Cost::Split),
    (
        &["math.ceil", "math.floor", "math.round", "math.trunc", "math.sqrt"],
        Returns::Always(Type::Double),
        Cost::PerByte(1),
    ),
    (&["math.isInf", "math.isNaN", "math.isFinite"], Returns::Always(Type::Bool), Cost::PerByte(1)),
    (&["math.abs", "math.sign"], Returns::FirstArgument, Cost::PerByte(1)),
    (&["math.bitAnd", "math.bitOr", "math.bitXor", "math.bitNot"], Returns::FirstArgument, Cost::PerByte(1)),
    (&["math.bitShiftLeft", "math.bitShiftRight"], Returns::FirstArgument, Cost::PerByte(1)),
    (&["ip"], Returns::Always(Type::Ip), Cost::PerByte(16)),
    (&["cidr", "masked"], Returns::Always(Type::Cidr), Cost::PerByte(16)),
    (&["family", "prefixLength"], Returns::Always(Type::Int), Cost::PerByte(1)),
    (&["isIP", "isCIDR", "ip.isCanonical"], Returns::Always(Type::Bool), Cost::PerByte(16)),
    (&["containsIP", "containsCIDR"], Returns::Always(Type::Bool), Cost::PerByte(16)),
    (&["isUnspecified", "isLoopback", "isGlobalUnicast"], Returns::Always(Type::Bool), Cost::PerByte(1)),
    (&["isLinkLocalMulticast", "isLinkLocalUnicast"], Returns::Always(Type::Bool), Cost::PerByte(1)),
];

pub(crate) enum Returns {
    Always(Type),
    FirstArgument,
    Strings,
}

/// How the time of a library function grows with the strings among its arguments.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cost {
    PerByte(usize),
    /// Rounding more than 19 digits can take tens of microseconds.
    ParseDouble,
    /// Doubles and addresses are slow to print.
    Print,
    /// Compares the second string at each position of the first.
    Search,
    /// Allocates each part.
    Split,
}

impl Cost {
    fn charge(self, arguments: &[Value<'_>], budget: &mut Budget) -> Result<(), Reason> {
        let bytes: usize = arguments.iter().map(Value::len_bytes).sum();
        match (self, arguments) {
            (Self::PerByte(units), _) => budget.charge(bytes * units),
            (Self::Print, [Value::Double(_) | Value::Opaque(_)]) => budget.charge(4 * bytes + 10 * CALL),
            (Self::Print, _) => budget.charge(4 * bytes + CALL),
            (Self::ParseDouble, _) => budget.charge(4 * bytes + if bytes > 19 { 150 * CALL } else { 0 }),
            (Self::Search, [_, needle, ..]) => {
                budget.charge(bytes.saturating_mul(12 + needle.len_bytes() / 4))
            }
            (Self::Split, [Value::String(text), Value::String(separator), ..]) => {
                budget.charge(8 * bytes)?;
                text.matches(&**separator).try_for_each(|_| budget.charge(CALL))
            }
            (Self::Search | Self::Split, _) => Err(Reason::WrongType),
        }
    }
}

pub(crate) fn declaration(name: &str) -> Option<&'static FunctionDecl> {
    LIBRARY.function(name)
}

#[derive(Debug)]
pub(crate) enum Function {
    Library {
        is_member: bool,
        cost: Cost,
    },
    /// Builds a list of the arguments that are present.
    List,
    /// Builds a map from alternating keys and values.
    Map,
    /// Joins a list of strings with a separator.
    Join,
    Negate,
    Size,
    TypeOf,
    /// `optional.ofNonZeroValue`.
    NonZero,
    /// The greatest or least number of a list.
    Extreme(Ordering),
    Matches {
        source: Box<str>,
        pattern: Pattern,
        /// See [`Pattern::caseless`].
        caseless: Option<Pattern>,
    },
}

impl Function {
    pub(crate) fn call<'a>(
        &self,
        name: &str,
        arguments: &[Value<'a>],
        budget: &mut Budget,
    ) -> Result<Value<'a>, Reason> {
        budget.charge(CALL + STEP * arguments.len())?;

        match (self, arguments) {
            (Self::Library { is_member, cost }, _) => {
                cost.charge(arguments, budget)?;
                match (name, arguments) {
                    ("cidr", [network]) => call_library(name, *is_member, &[with_prefix(network)]),
                    ("containsCIDR", [outer, inner]) => {
                        call_library(name, *is_member, &[outer.clone(), with_prefix(inner)])
                    }
                    _ => call_library(name, *is_member, arguments),
                }
            }
            (Self::List, _) => {
                Ok(Value::List(arguments.iter().filter(|argument| !argument.is_absent()).cloned().collect()))
            }
            (Self::Map, _) => {
                let present = arguments.chunks(2).filter(|entry| !entry[1].is_absent());
                Value::map(present.map(|entry| (entry[0].clone(), Some(entry[1].clone()))).collect(), budget)
            }
            (Self::Negate, [Value::Int(value)]) => {
                value.checked_neg().map(Value::Int).ok_or(Reason::Overflow)
            }
            (Self::Negate, [Value::Double(value)]) => Ok(Value::Double(-value)),
            (Self::Join, [list, Value::String(separator)]) if list.is_list() => join(list, separator, budget),
            (Self::Size, [value]) => size(value, budget).map(Value::Int),
            (Self::TypeOf, [value]) => type_of(value),
            (Self::NonZero, [value]) => {
                Ok(if is_zero(value, budget)? { Value::Absent } else { value.clone() })
            }
            (Self::Extreme(wanted), [numbers]) => extreme(numbers, *wanted, budget),
            (Self::Matches { pattern, .. }, [Value::String(text)]) => {
                pattern.is_match(text, budget).map(Value::Bool)
            }
            _ => Err(Reason::WrongType),
        }
    }
}

fn call_library<'a>(name: &str, is_member: bool, arguments: &[Value<'a>]) -> Result<Value<'a>, Reason> {
    let arguments = arguments.iter().map(Value::to_library).collect::<Result<Vec<_>, _>>()?;
    let overload = declaration(name).and_then(|function| function.find_overload(is_member, &arguments));
    let result = overload.ok_or(Reason::WrongType)?(arguments)?;
    Ok(Value::from_library(&*result))
}

/// A plain address is a network of one, as in `ip_restriction`.
fn with_prefix<'a>(network: &Value<'a>) -> Value<'a> {
    match network {
        Value::String(text) if !text.contains('/') => {
            let bits = if text.contains(':') { 128 } else { 32 };
            Value::copy_of(&format!("{}/{bits}", &**text))
        }
        other => other.clone(),
    }
}

/// Charges for each part before it is copied, because a long separator multiplies the output.
fn join<'a>(list: &Value<'a>, separator: &str, budget: &mut Budget) -> Result<Value<'a>, Reason> {
    let mut joined = String::new();
    for (index, element) in list.elements(budget)?.enumerate() {
        let Value::String(text) = element else { return Err(Reason::WrongType) };
        let separator = if index == 0 { "" } else { separator };
        budget.charge(STEP + 4 * (separator.len() + text.len()))?;
        joined.push_str(separator);
        joined.push_str(&text);
    }
    Ok(Value::copy_of(&joined))
}

fn size(value: &Value<'_>, budget: &mut Budget) -> Result<i64, Reason> {
    budget.charge(value.len_bytes() / COMPARED_BYTES)?;
    match value {
        Value::String(text) => Ok(text.chars().count() as i64),
        Value::Opaque(value) => Ok(value.as_sizer().ok_or(Reason::WrongType)?.size().into()),
        _ => Ok(value.elements(budget)?.len() as i64),
    }
}

pub(crate) fn type_named(name: &str) -> Value<'static> {
    Value::Opaque(Arc::new(CelType::new(name)))
}

fn type_of(value: &Value<'_>) -> Result<Value<'static>, Reason> {
    Ok(match value {
        Value::String(_) => type_named("string"),
        Value::List(_) | Value::Array(_) => type_named("list"),
        Value::Map(_) | Value::Query(_) | Value::Object(_) => type_named("map"),
        _ => type_named(value.to_library()?.get_type().name()),
    })
}

fn is_zero(value: &Value<'_>, budget: &mut Budget) -> Result<bool, Reason> {
    match value {
        Value::String(text) => Ok(text.is_empty()),
        _ if value.is_list() || value.is_map() => Ok(size(value, budget)? == 0),
        _ => Ok(value.to_library()?.as_zeroer().is_some_and(|value| value.is_zero_value())),
    }
}

fn extreme<'a>(numbers: &Value<'a>, wanted: Ordering, budget: &mut Budget) -> Result<Value<'a>, Reason> {
    if numbers.is_number() {
        return Ok(numbers.clone());
    }
    if !numbers.is_list() {
        return Err(Reason::WrongType);
    }

    let mut extreme = None;
    for number in numbers.elements(budget)? {
        budget.charge(STEP)?;
        if !number.is_number() {
            return Err(Reason::WrongType);
        }
        let best = extreme.get_or_insert_with(|| number.clone());
        if compare(&number, best, budget)?.ok_or(Reason::InvalidArgument)? == wanted {
            *best = number;
        }
    }
    extreme.ok_or(Reason::InvalidArgument)
}
